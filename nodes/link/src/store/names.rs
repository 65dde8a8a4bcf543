//! Stores the custom records and split DNS domains. They change in the transaction of the peers.

use super::{Store, StoreError, features};
use crate::NAMES_MAX;
use cvlan_base::sync::agent_feature::NAMES;
use cvlan_proto::{Message, v1};
use rusqlite::{Connection, Transaction, params};

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS name (id TEXT PRIMARY KEY, body BLOB NOT NULL) STRICT, WITHOUT ROWID";

/// Creates the table, which databases of older versions lack.
///
/// After a rollback, an older version advances the checkpoint and ignores this table. No delta
/// would correct the rows, so they are deleted. The resync then delivers the current ones.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    sql.execute_batch(SCHEMA)?;
    let has_rows = sql.query_row("SELECT EXISTS (SELECT 1 FROM name)", [], |row| row.get(0))?;
    if has_rows && !features::is_synced_with(sql, NAMES)? {
        clear(sql)?;
    }
    Ok(())
}

pub(super) fn clear(sql: &Connection) -> rusqlite::Result<()> {
    sql.execute("DELETE FROM name", []).map(drop)
}

/// Applies the removals, then the upserts.
pub(super) fn write(tx: &Transaction<'_>, names: &v1::Names) -> rusqlite::Result<()> {
    for id in &names.removed {
        tx.prepare_cached("DELETE FROM name WHERE id = ?")?.execute([id])?;
    }
    for row in &names.upserts {
        let mut insert = tx.prepare_cached("INSERT OR REPLACE INTO name VALUES (?, ?)")?;
        insert.execute(params![row.id, row.encode_to_vec()])?;
    }
    if !names.upserts.is_empty() {
        let trim =
            "DELETE FROM name WHERE id IN (SELECT id FROM name ORDER BY id LIMIT -1 OFFSET ?)";
        tx.execute(trim, [NAMES_MAX as i64])?;
    }
    Ok(())
}

impl Store {
    /// Returns all records and domains as upserts, ordered by id. Only a daemon may call it: a
    /// read-only store may lack the table.
    pub fn names(&self) -> Result<v1::Names, StoreError> {
        let mut query = self.sql.prepare_cached("SELECT body FROM name ORDER BY id")?;
        let bodies = query.query_map([], |row| row.get::<_, Vec<u8>>(0))?;
        let rows = bodies.map(|body| {
            v1::Name::decode(body?.as_slice()).map_err(|_| StoreError::Corrupt("name"))
        });
        Ok(v1::Names { upserts: rows.collect::<Result<_, _>>()?, removed: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::cp;
    use super::*;
    use crate::network_map::names::tests::{delta, record};
    use crate::sync::Effect;

    fn replace(names: v1::Names) -> Effect {
        Effect::Replace { checkpoint: cp(5), own: None, peers: vec![], names }
    }

    fn patch(names: v1::Names) -> Effect {
        Effect::Patch {
            checkpoint: cp(6),
            own: None,
            upserts: vec![],
            removed: vec![],
            names,
            revoked_through: None,
        }
    }

    fn stored(store: &Store) -> Vec<String> {
        store.names().unwrap().upserts.into_iter().map(|row| row.name).collect()
    }

    #[test]
    fn names_survive_a_restart_and_go_with_the_peers() {
        let dir = tempfile::tempdir().unwrap();
        for (effect, expected) in [
            (replace(delta(&[record(1, "a.test"), record(2, "b.test")], &[])), "a.test b.test"),
            (patch(delta(&[record(2, "c.test"), record(3, "d.test")], &[1])), "c.test d.test"),
            (Effect::Advance(cp(7)), "c.test d.test"),
            (replace(delta(&[record(4, "e.test")], &[])), "e.test"),
        ] {
            Store::open(dir.path()).unwrap().apply_effect(&effect).unwrap();
            assert_eq!(stored(&Store::open(dir.path()).unwrap()).join(" "), expected);
        }
        let mut store = Store::open(dir.path()).unwrap();
        for end in [Store::wipe, Store::leave, Store::delete_identity] {
            store.apply_effect(&replace(delta(&[record(1, "a.test")], &[]))).unwrap();
            end(&mut store).unwrap();
            assert!(stored(&store).is_empty());
        }
    }

    #[test]
    fn names_are_dropped_if_a_version_without_them_has_synced() {
        let advance = format!("UPDATE position SET checkpoint = '{}';", cp(9));
        let stamp =
            |features: &str, seq| format!("UPDATE knows SET features = '{features} {}';", cp(seq));
        for (other_version, count) in [
            // A release without the table `knows`, a release with it, and the state that they leave.
            (advance.clone(), 0),
            (advance + &stamp("relay,policy", 9), 0),
            (stamp("relay,policy", 5) + "DROP TABLE name", 0),
            // This version keeps the table current, although its features differ.
            (stamp("relay,names,later", 5), 1),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut store = Store::open(dir.path()).unwrap();
            store.apply_effect(&replace(delta(&[record(1, "a.test")], &[]))).unwrap();
            store.sql.execute_batch(&other_version).unwrap();
            drop(store);
            let store = Store::open(dir.path()).unwrap();
            assert_eq!(
                (stored(&store).len(), store.needs_resync()),
                (count, true),
                "{other_version}"
            );
        }
    }

    #[test]
    fn deltas_cannot_exceed_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let rows: Vec<_> = (0..=NAMES_MAX as u128).map(|id| record(id, "a.test")).collect();
        for part in rows.chunks(NAMES_MAX) {
            store.apply_effect(&patch(delta(part, &[]))).unwrap();
        }
        assert_eq!(stored(&store).len(), NAMES_MAX);
    }
}
