//! Stores why enrolment was rejected or that the node was deleted, for status queries after the
//! daemon has exited.

use super::{Store, StoreError};
use rusqlite::{Connection, OptionalExtension};

/// Creates the table, which databases of older versions lack.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    Ok(sql.execute_batch("CREATE TABLE IF NOT EXISTS refusal (detail TEXT NOT NULL) STRICT")?)
}

impl Store {
    /// Returns why the controllers reject this machine; `None` if they accept it or were never
    /// asked.
    pub fn refusal(&self) -> Result<Option<String>, StoreError> {
        let tables = "SELECT count(*) FROM sqlite_schema WHERE name = 'refusal'";
        if self.sql.query_row(tables, [], |row| row.get::<_, i64>(0))? == 0 {
            return Ok(None);
        }
        Ok(self.sql.query_row("SELECT detail FROM refusal", [], |row| row.get(0)).optional()?)
    }

    /// Records why enrolment was rejected, or that the node was deleted. The next map clears it.
    pub fn set_refusal(&mut self, detail: Option<&str>) -> Result<(), StoreError> {
        self.change(|tx| {
            tx.execute("DELETE FROM refusal", [])?;
            match detail {
                Some(detail) => tx.execute("INSERT INTO refusal VALUES (?)", [detail]).map(drop),
                None => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{cp, own};
    use super::*;
    use crate::sync::Effect;

    #[test]
    fn rejection_is_stored_until_the_machine_enrols() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let reader = Store::open_read_only(dir.path()).unwrap().unwrap();
        for detail in [None, Some("the token is used up"), Some("it is over"), None] {
            store.set_refusal(detail).unwrap();
            assert_eq!(reader.refusal().unwrap().as_deref(), detail);
        }
        store.set_refusal(Some("this node was deleted")).unwrap();
        store.apply_effect(&Effect::Advance(cp(4))).unwrap();
        assert!(reader.refusal().unwrap().is_some());
        store
            .apply_effect(&Effect::Replace {
                checkpoint: cp(5),
                own: own("me"),
                peers: vec![],
                names: Default::default(),
            })
            .unwrap();
        assert_eq!(reader.refusal().unwrap(), None);
        // A database of an older version, before its daemon is upgraded.
        store.sql.execute("DROP TABLE refusal", []).unwrap();
        assert_eq!(reader.refusal().unwrap(), None);
    }
}
