//! Records how far the removals of peers are ahead of the checkpoint, so that a lagging controller cannot undo them after a restart.

use super::{Store, StoreError};
use cvlan_base::id::Checkpoint;
use rusqlite::{OptionalExtension, Transaction};

/// An older version ignores the table. A row that it leaves behind has no effect once the checkpoint has passed it.
pub(super) fn prepare(tx: &Transaction<'_>) -> rusqlite::Result<()> {
    let table = "CREATE TABLE IF NOT EXISTS revoked_through (checkpoint TEXT NOT NULL) STRICT";
    tx.execute_batch(table)
}

pub(super) fn write(tx: &Transaction<'_>, through: &Checkpoint) -> rusqlite::Result<()> {
    clear(tx)?;
    tx.execute("INSERT INTO revoked_through VALUES (?)", [through.to_string()]).map(drop)
}

pub(super) fn clear(tx: &Transaction<'_>) -> rusqlite::Result<()> {
    tx.execute("DELETE FROM revoked_through", []).map(drop)
}

impl Store {
    /// Returns the newest event whose revocations were applied ahead of the checkpoint.
    pub fn revoked_through(&self) -> Result<Option<Checkpoint>, StoreError> {
        let query = "SELECT checkpoint FROM revoked_through";
        let text: Option<String> = self.sql.query_row(query, [], |row| row.get(0)).optional()?;
        text.map(|text| text.parse().map_err(|_| StoreError::Corrupt("revoked_through")))
            .transpose()
    }
}
