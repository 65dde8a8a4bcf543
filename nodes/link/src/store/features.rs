//! Records the feature set with which the peers were synced, and up to which checkpoint. Another
//! agent version may have received less data, which deltas would not fill in, so this version then
//! asks for a resync.

use super::{Store, StoreError};
use crate::sync::Effect;
use cvlan_base::id::Checkpoint;
use cvlan_base::sync::SUPPORTED_FEATURES;
use rusqlite::{Connection, OptionalExtension, Transaction};

/// Change it if stored peers are outdated although no feature is new. Version 0.5 stored `trusts_address` for machines too.
const PEERS_REVISION: &str = "peers-2";

fn current_features() -> String {
    format!("{},{PEERS_REVISION}", SUPPORTED_FEATURES.join(","))
}

/// Returns true if another version synced the peers. An older version leaves this table unchanged.
pub(super) fn needs_resync(sql: &Connection) -> Result<bool, StoreError> {
    sql.execute_batch("CREATE TABLE IF NOT EXISTS knows (features TEXT NOT NULL) STRICT")?;
    Ok(synced_features(sql)? != Some(current_features()))
}

/// Returns true if a version with this feature synced up to the stored checkpoint.
pub(super) fn is_synced_with(sql: &Connection, feature: &str) -> Result<bool, StoreError> {
    Ok(synced_features(sql)?.is_some_and(|list| list.split(',').any(|it| it == feature)))
}

/// The features of the version that wrote the checkpoint, if it recorded them.
fn synced_features(sql: &Connection) -> Result<Option<String>, StoreError> {
    let stamp = sql.query_row("SELECT features FROM knows", [], |row| row.get::<_, String>(0));
    let at = sql.query_row("SELECT checkpoint FROM position", [], |row| row.get::<_, String>(0))?;
    Ok(stamp.optional()?.and_then(|stamp| Some(stamp.strip_suffix(&format!(" {at}"))?.to_owned())))
}

/// Records that this version is fully synced up to this checkpoint.
pub(super) fn mark_synced(tx: &Transaction<'_>, at: &Checkpoint) -> rusqlite::Result<()> {
    tx.execute("DELETE FROM knows", [])?;
    tx.execute("INSERT INTO knows VALUES (?)", [feature_stamp(&at.to_string())]).map(drop)
}

fn feature_stamp(checkpoint: &str) -> String {
    format!("{} {checkpoint}", current_features())
}

impl Store {
    /// Returns true until a controller has fully synced this version of the agent.
    pub fn needs_resync(&self) -> bool {
        self.learns
    }

    /// Returns true if the version that synced last has this feature.
    pub fn was_synced_with(&self, feature: &str) -> Result<bool, StoreError> {
        is_synced_with(&self.sql, feature)
    }

    /// Returns true if a stored peer has no `must_vouch`, because an older agent received it or an older controller sent it.
    pub fn lacks_vouch_flags(&self) -> Result<bool, StoreError> {
        if let Some(is_lacking) = self.lacks_vouch_flags.get() {
            return Ok(is_lacking);
        }
        let is_lacking = self.peers()?.iter().any(|peer| peer.must_vouch.is_none());
        self.lacks_vouch_flags.set(Some(is_lacking));
        Ok(is_lacking)
    }

    pub(super) fn track_vouch_flags(&self, effect: &Effect) {
        match effect {
            Effect::Replace { .. } => self.lacks_vouch_flags.set(None),
            Effect::Patch { upserts, .. } if upserts.iter().any(|it| it.must_vouch.is_none()) => {
                self.lacks_vouch_flags.set(Some(true));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{cp, peer};
    use super::*;

    #[test]
    fn a_peer_without_the_vouch_flag_is_noticed_until_a_full_map_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        for must_vouch in [None, Some(false), None, Some(true)] {
            let peers = vec![cvlan_proto::v1::Peer { must_vouch, ..peer(1, "db") }];
            let map =
                Effect::Replace { checkpoint: cp(5), own: None, peers, names: Default::default() };
            store.apply_effect(&map).unwrap();
            assert_eq!(store.lacks_vouch_flags().unwrap(), must_vouch.is_none());
        }
    }

    #[test]
    fn upgraded_agent_needs_a_resync_until_a_controller_responds() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        assert!(store.needs_resync());
        store.apply_effect(&Effect::Advance(cp(5))).unwrap();
        assert!(!store.needs_resync());
        drop(store);
        let store = Store::open(dir.path()).unwrap();
        assert!(!store.needs_resync());
        let stamp_of_0_5 = format!("{} {}", SUPPORTED_FEATURES.join(","), cp(5));
        store.sql.execute("UPDATE knows SET features = ?", [stamp_of_0_5]).unwrap();
        drop(store);
        let mut store = Store::open(dir.path()).unwrap();
        assert_eq!(
            (store.needs_resync(), store.position().unwrap().checkpoint),
            (true, Some(cp(5)))
        );
        store.apply_effect(&Effect::Redirect { urls: Vec::new(), after_ms: 0 }).unwrap();
        assert!(store.needs_resync());
        store.apply_effect(&Effect::Advance(cp(6))).unwrap();
        assert!(!store.needs_resync());
        // The machine is downgraded to a version that does not know the table, and upgraded again.
        store.sql.execute("UPDATE position SET checkpoint = ?", [cp(7).to_string()]).unwrap();
        drop(store);
        assert!(Store::open(dir.path()).unwrap().needs_resync());
    }
}
