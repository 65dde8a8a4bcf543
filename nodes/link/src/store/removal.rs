//! Records that a controller removed this machine's node on request, for `cvlancli leave` after the daemon has exited.

use super::{Store, StoreError};
use rusqlite::Connection;
use uuid::Uuid;

/// Creates the table, which databases of older versions lack.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    let table = "CREATE TABLE IF NOT EXISTS removed_node (node_id BLOB NOT NULL) STRICT";
    Ok(sql.execute_batch(table)?)
}

impl Store {
    /// Keeps only the latest node.
    pub fn record_removal(&mut self, node: Uuid) -> Result<(), StoreError> {
        self.change(|tx| {
            tx.execute("DELETE FROM removed_node", [])?;
            tx.execute("INSERT INTO removed_node VALUES (?)", [node.as_bytes()]).map(drop)
        })
    }

    /// Fails for the database of an older version.
    pub fn is_removed(&self, node: Uuid) -> Result<bool, StoreError> {
        let query = "SELECT EXISTS (SELECT 1 FROM removed_node WHERE node_id = ?)";
        Ok(self.sql.query_row(query, [node.as_bytes()], |row| row.get(0))?)
    }
}
