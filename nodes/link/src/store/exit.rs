//! Stores the exit node that this machine's user has selected.

use super::{Store, StoreError, Uuid16};
use rusqlite::{Connection, OptionalExtension, params};
use uuid::Uuid;

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS exit (
  one     INTEGER PRIMARY KEY CHECK (one = 1),
  node_id BLOB NOT NULL,
  name    TEXT NOT NULL
) STRICT;
";

/// The exit node through which this machine sends its internet traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// Returns the selected exit node, or `None` if internet traffic uses the local network.
    pub fn exit(&self) -> Result<Option<Exit>, StoreError> {
        let tables = "SELECT count(*) FROM sqlite_schema WHERE name = 'exit'";
        if self.sql.query_row(tables, [], |row| row.get::<_, i64>(0))? == 0 {
            return Ok(None);
        }
        let row = self.sql.query_row("SELECT node_id, name FROM exit", [], |row| {
            Ok(Exit { node_id: row.get::<_, Uuid16>(0)?.0, name: row.get(1)? })
        });
        Ok(row.optional()?)
    }

    /// Sets or clears the exit node.
    pub fn set_exit(&mut self, exit: Option<&Exit>) -> Result<(), StoreError> {
        self.change(|tx| match exit {
            Some(Exit { node_id, name }) => {
                let set = "INSERT OR REPLACE INTO exit (one, node_id, name) VALUES (1, ?, ?)";
                tx.execute(set, params![node_id.as_bytes(), name]).map(drop)
            }
            None => tx.execute("DELETE FROM exit", []).map(drop),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_persists_until_cleared_or_the_machine_leaves() {
        let dir = tempfile::tempdir().unwrap();
        let exit = Exit { node_id: Uuid::from_bytes([7; 16]), name: "gw".into() };
        let mut store = Store::open(dir.path()).unwrap();
        assert_eq!(store.exit().unwrap(), None);
        store.set_exit(Some(&exit)).unwrap();
        drop(store);
        let mut store = Store::open(dir.path()).unwrap();
        let reader = Store::open_read_only(dir.path()).unwrap().unwrap();
        assert_eq!(reader.exit().unwrap().as_ref(), Some(&exit));
        store.set_exit(None).unwrap();
        assert_eq!(reader.exit().unwrap(), None);
        store.set_exit(Some(&exit)).unwrap();
        store.leave().unwrap();
        assert_eq!(store.exit().unwrap(), None);
        // A database of an older version, before its daemon is upgraded.
        store.sql.execute("DROP TABLE exit", []).unwrap();
        assert_eq!(reader.exit().unwrap(), None);
    }
}
