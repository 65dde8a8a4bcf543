//! Records the epoch that this agent follows, so that it refuses the epochs which that one [replaces](Epoch::replaces).
//! The host of a replaced epoch may return, with valid keys and without the later revocations.

use super::{Store, StoreError};
use cvlan_base::id::Epoch;
use parking_lot::Mutex;
use rusqlite::OptionalExtension;
use std::sync::Arc;

/// The only row outlasts the checkpoint, which a disabled node loses.
const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS last_epoch (
    id INTEGER PRIMARY KEY CHECK (id = 1), epoch TEXT NOT NULL, is_enforced INTEGER NOT NULL
) STRICT;
";

/// The epochs that an agent refuses, given as the epoch that replaces them. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LeftEpochs(Arc<Mutex<Option<Epoch>>>);

impl LeftEpochs {
    pub fn before(current: Option<Epoch>) -> Self {
        Self(Arc::new(Mutex::new(current)))
    }

    pub fn current(&self) -> Option<Epoch> {
        *self.0.lock()
    }

    /// Returns the current epoch if the agent refuses `epoch`.
    pub fn replacement_of(&self, epoch: Epoch) -> Option<Epoch> {
        self.current().filter(|current| current.replaces(epoch))
    }
}

impl Store {
    /// The result follows later changes of this store.
    pub fn left_epochs(&self) -> LeftEpochs {
        self.left_epochs.clone()
    }

    /// Version 0.6 ignores the table, so the stored checkpoint may be in a later epoch.
    pub(super) fn prepare_epochs(&mut self) -> Result<(), StoreError> {
        self.change(|tx| tx.execute_batch(SCHEMA))?;
        self.load_epoch()?;
        let stored = self.epoch().ok().and_then(|epoch| epoch.parse().ok());
        stored.map_or(Ok(()), |epoch| self.enter_epoch(epoch))
    }

    /// Neither the current epoch nor a refused one changes anything.
    pub fn enter_epoch(&mut self, epoch: Epoch) -> Result<(), StoreError> {
        if self.load_epoch()? != Some(epoch) && self.left_epochs.replacement_of(epoch).is_none() {
            let enter = "REPLACE INTO last_epoch VALUES (1, ?, 1)";
            self.change(|tx| tx.execute(enter, [epoch.to_string()]).map(drop))?;
            self.load_epoch()?;
        }
        Ok(())
    }

    /// Accepts any next epoch, because an administrator has supplied a new token.
    pub(crate) fn forget_left_epochs(&mut self) -> Result<(), StoreError> {
        self.change(|tx| tx.execute("UPDATE last_epoch SET is_enforced = 0", []).map(drop))?;
        self.load_epoch().map(drop)
    }

    /// Updates `left_epochs`, and returns the stored epoch.
    fn load_epoch(&self) -> Result<Option<Epoch>, StoreError> {
        let query = "SELECT epoch, is_enforced FROM last_epoch";
        let row = self.sql.query_row(query, [], |row| row.try_into()).optional()?;
        let (text, is_enforced): (String, bool) = row.unwrap_or_default();
        let epoch = text.parse().ok();
        *self.left_epochs.0.lock() = epoch.filter(|_| is_enforced);
        Ok(epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::Effect;
    use cvlan_base::id::{Checkpoint, Seq};

    enum Step {
        Map(usize),
        /// A map that version 0.6 stores.
        OldMap(usize),
        /// A gateway list that version 0.6 stores.
        OldList(usize),
        Disabled,
        Token,
    }

    #[test]
    fn left_epochs_survive_restarts() {
        use Step::*;
        // Epoch 1 is restored from 0, and 2 from 1 with a clock that is behind. Epochs 3 and 4 are later restores from 0,
        // at one time. Version 0.6 has restored epoch 5.
        let first = Epoch(std::array::from_fn(|at| at as u8));
        let second = first.successor([21; 4], 1_000);
        let [third, fourth] = [23, 24].map(|random| first.successor([random; 4], 2_000));
        let epochs = [first, second, second.successor([22; 4], 0), third, fourth, Epoch([25; 16])];
        let at = |n: usize| Checkpoint { epoch: epochs[n], seq: Seq(1) };
        for (case, steps, expected) in [
            ("no restore", vec![Map(0), Map(0)], vec![]),
            ("restores in a row", vec![Map(0), Map(1), Map(2), Map(3)], vec![0, 1, 2, 4]),
            ("off during a restore", vec![Map(0), Map(2)], vec![0, 1]),
            ("off during an abandoned restore", vec![Map(0), Map(3), Map(1)], vec![0, 1, 2, 4]),
            ("enrolled after two restores", vec![Map(2)], vec![0, 1]),
            ("disabled after a restore", vec![Map(1), Disabled], vec![0]),
            ("disabled between restores", vec![Map(1), Disabled, Map(2)], vec![0, 1]),
            ("an upgraded machine", vec![OldMap(2), Disabled], vec![0, 1]),
            ("an upgraded vrouter", vec![OldList(2)], vec![0, 1]),
            ("a restore during a rollback", vec![Map(1), OldMap(2)], vec![0, 1]),
            ("the gateway list lags", vec![OldList(1), Map(2), Disabled], vec![0, 1]),
            ("a restore by 0.6", vec![Map(3), Map(5)], vec![]),
            ("a new token", vec![Map(0), Map(1), Token], vec![]),
            ("back with a new token", vec![Map(0), Map(1), Token, Map(0)], vec![]),
            ("and forth", vec![Map(0), Map(1), Token, Map(0), Map(1)], vec![0]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let left = |left: LeftEpochs| {
                Vec::from_iter((0..6).filter(|n| left.replacement_of(epochs[*n]).is_some()))
            };
            for step in steps {
                let mut store = Store::open_vrouter(dir.path()).unwrap();
                match step {
                    Map(n) => {
                        let (checkpoint, (own, peers, names)) = (at(n), Default::default());
                        let map = Effect::Replace { checkpoint, own, peers, names };
                        store.apply_effect(&map).unwrap();
                    }
                    OldMap(n) => {
                        let set = "UPDATE position SET checkpoint = ?";
                        store.sql.execute(set, [at(n).to_string()]).unwrap();
                    }
                    OldList(n) => store.set_gateways_revision(&format!("{}-0f", at(n))).unwrap(),
                    Disabled => store.wipe().unwrap(),
                    Token => crate::enrol::trust_token(&mut store, &[], &[]).unwrap(),
                }
            }
            assert_eq!(left(Store::open(dir.path()).unwrap().left_epochs()), expected, "{case}");
        }
    }
}
