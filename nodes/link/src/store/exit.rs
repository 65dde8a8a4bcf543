//! Stores the exit nodes that this machine's user has selected.

use super::{Store, StoreError, Uuid16};
use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS exit (
  one     INTEGER PRIMARY KEY CHECK (one = 1),
  node_id BLOB NOT NULL,
  name    TEXT NOT NULL
) STRICT;
";

/// The column holds the standbys as JSON, and is added with the first of them. Version 0.6 replaces or deletes the whole
/// row, so its selection never inherits them.
pub(super) const ADD_STANDBYS: &str = "ALTER TABLE exit ADD COLUMN standbys TEXT";

/// An exit node through which this machine may send its internet traffic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    pub node_id: Uuid,
    /// Its name at the time of selection.
    pub name: String,
}

/// Creates the table, which databases of older versions lack.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    Ok(sql.execute_batch(SCHEMA)?)
}

impl Store {
    /// Returns the selected exit nodes, the preferred one first. Without any, internet traffic uses the local network.
    pub fn exits(&self) -> Result<Vec<Exit>, StoreError> {
        let tables = "SELECT count(*) FROM sqlite_schema WHERE name = 'exit'";
        if self.sql.query_row(tables, [], |row| row.get::<_, i64>(0))? == 0 {
            return Ok(Vec::new());
        }
        let row = self.sql.query_row("SELECT * FROM exit", [], |row| {
            let first =
                Exit { node_id: row.get::<_, Uuid16>("node_id")?.0, name: row.get("name")? };
            let json: String = row.get("standbys").unwrap_or_default();
            Ok([vec![first], serde_json::from_str(&json).unwrap_or_default()].concat())
        });
        Ok(row.optional()?.unwrap_or_default())
    }

    /// Replaces the selected exit nodes.
    pub fn set_exits(&mut self, exits: &[Exit]) -> Result<(), StoreError> {
        self.change(|tx| {
            tx.execute("DELETE FROM exit", [])?;
            let Some((Exit { node_id, name }, standbys)) = exits.split_first() else {
                return Ok(());
            };
            let insert = "INSERT INTO exit (one, node_id, name) VALUES (1, ?, ?)";
            tx.execute(insert, params![node_id.as_bytes(), name])?;
            if standbys.is_empty() {
                return Ok(());
            }
            if !tx.column_exists(None, "exit", "standbys")? {
                tx.execute(ADD_STANDBYS, [])?;
            }
            let json = serde_json::json!(standbys).to_string();
            tx.execute("UPDATE exit SET standbys = ?", [json]).map(drop)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exits() -> [Exit; 3] {
        [7, 3, 5].map(|n| Exit { node_id: Uuid::from_bytes([n; 16]), name: format!("gw{n}") })
    }

    #[test]
    fn selection_persists_until_cleared_or_the_machine_leaves() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let reader = Store::open_read_only(dir.path()).unwrap().unwrap();
        for count in [0, 1, 3, 1, 2, 0, 3] {
            store.set_exits(&exits()[..count]).unwrap();
            drop(store);
            store = Store::open(dir.path()).unwrap();
            assert_eq!(reader.exits().unwrap(), exits()[..count]);
        }
        store.leave().unwrap();
        assert_eq!(store.exits().unwrap(), []);
        // A database of an older version, before its daemon is upgraded.
        store.sql.execute("DROP TABLE exit", []).unwrap();
        assert_eq!(reader.exits().unwrap(), []);
    }

    #[test]
    fn version_0_6_reads_the_first_exit_node_and_its_selection_has_no_standbys() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        store.set_exits(&exits()).unwrap();
        let name = store.sql.query_row("SELECT node_id, name FROM exit", [], |row| row.get(1));
        assert_eq!(name, Ok("gw7".to_owned()));

        let [_, other, _] = exits();
        let set = "INSERT OR REPLACE INTO exit (one, node_id, name) VALUES (1, ?, ?)";
        store.sql.execute(set, params![other.node_id.as_bytes(), other.name]).unwrap();
        assert_eq!(store.exits().unwrap(), [other]);
    }
}
