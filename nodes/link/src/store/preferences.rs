//! Stores the control daemon's part of `cvlancli set`.

use super::{Store, StoreError};
use rusqlite::{Connection, OptionalExtension};

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS preferences (
  one  INTEGER PRIMARY KEY CHECK (one = 1),
  json TEXT NOT NULL
) STRICT;
";

/// Creates the table, which databases of older versions lack.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    Ok(sql.execute_batch(SCHEMA)?)
}

impl Store {
    /// Returns the stored JSON document, if there is one.
    pub fn preferences(&self) -> Result<Option<String>, StoreError> {
        Ok(self.sql.query_row("SELECT json FROM preferences", [], |row| row.get(0)).optional()?)
    }

    pub fn set_preferences(&mut self, json: &str) -> Result<(), StoreError> {
        let set = "INSERT OR REPLACE INTO preferences (one, json) VALUES (1, ?)";
        self.change(|tx| tx.execute(set, [json]).map(drop))
    }
}
