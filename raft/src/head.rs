//! The head of the log: everything that folding the events yields, including the state machine's
//! state.
//!
//! ```text
//! entry ─► is_continued_by(epoch, first_seq, prev_root)? ─ no ─► skipped, on every replica alike
//!                      │ yes
//!                      ▼
//!          fold(event) for each: sessions, time, machine ─► append_leaves: tree, root ─► the next entry's prev_root
//! ```
//! Invariants: between entries, `seq` is the number of leaves in `tree`; equal histories give equal
//! bytes from [`Head::save`]; a clone is O(1) in the state's size.

use crate::saved_fields::{Reader, YieldCounter, put_len, unreadable};
use crate::sessions::Sessions;
use crate::types::Membership;
use cvlan_base::id::{Checkpoint, Epoch, Seq};
use cvlan_base::log::{CompactRange, Hash};
use cvlan_base::machine::{DedupId, StateMachine, SystemFact, Unreadable};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Format version of [`Head::save`].
pub const HEAD_FORMAT: u8 = 1;

/// The membership: openraft's voters (two sets during joint consensus) and every member's address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Sets of voters; a decision needs a majority of each.
    pub voters: Vec<BTreeSet<u64>>,
    /// Address of each voter and learner.
    pub addresses: BTreeMap<u64, String>,
}

impl Members {
    /// Whether the member is reported as a voter. During joint consensus that is the old set: the cluster cannot lose
    /// that set's majority yet, whatever the new set is.
    pub fn is_settled_voter(&self, id: u64) -> bool {
        self.voters.first().is_some_and(|old| old.contains(&id))
    }
}

impl From<&Membership> for Members {
    fn from(membership: &Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            addresses: membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
        }
    }
}

/// The result of the log up to event `seq`.
#[derive(Clone, Debug)]
pub struct Head<S> {
    /// The log's incarnation; all zero before the bootstrap.
    pub epoch: Epoch,
    /// Events so far.
    pub seq: Seq,
    /// Time of the last event, milliseconds since 1970 (UTC).
    pub time_ms: u64,
    /// Merkle tree over the events.
    pub tree: CompactRange,
    /// Root of `tree`.
    pub root: [u8; 32],
    /// Outcomes of numbered commands.
    pub sessions: Sessions,
    /// The cluster members.
    pub members: Arc<Members>,
    /// The log contains no event of a higher feature level.
    pub feature_level: u32,
    /// The state machine's state.
    pub state: S,
}

impl<S: Default> Default for Head<S> {
    fn default() -> Self {
        let tree = CompactRange::default();
        Self {
            epoch: Epoch::default(),
            seq: Seq(0),
            time_ms: 0,
            root: tree.root(),
            tree,
            sessions: Sessions::default(),
            members: Arc::default(),
            feature_level: 1,
            state: S::default(),
        }
    }
}

/// Facts in the events that concern the log itself.
#[derive(Clone, Debug)]
pub(crate) enum LogFact<S> {
    /// A `CheckpointOpened`: the head right after it, once the tree has grown.
    Opened(Head<S>),
    /// A `Checkpointed`: the root and digest that the leader computed.
    Checkpointed { seq: Seq, root: [u8; 32], digest: [u8; 32] },
}

impl<S> Head<S> {
    /// This head's position in the log.
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint { epoch: self.epoch, seq: self.seq }
    }

    /// Returns true if an entry continues exactly this history in `epoch`, that is, unless it lost
    /// a race. The very first entry sets the epoch; the first entry of a later epoch names the one
    /// that it continues.
    pub(crate) fn is_continued_by(&self, epoch: Epoch, first_seq: Seq, prev_root: &[u8]) -> bool {
        let is_empty = self.seq.0 == 0 && self.epoch == Epoch::default();
        (self.epoch == epoch || is_empty) && first_seq.0 == self.seq.0 + 1 && prev_root == self.root
    }
}

impl<S: Clone> Head<S> {
    /// Folds the events of one entry that [`Head::is_continued_by`], each with its leaf hash.
    pub(crate) fn fold_entry<'e, M>(
        &mut self,
        epoch: Epoch,
        events: impl Iterator<Item = (&'e M::Event, Hash)>,
    ) -> Vec<LogFact<S>>
    where
        M: StateMachine<State = S>,
    {
        self.epoch = epoch;
        let (mut facts, mut leaves) = (Vec::new(), Vec::new());
        let mut before: Option<(&M::Event, Option<DedupId>)> = None;
        for (event, leaf) in events {
            let once = self.fold::<M>(event, before, &mut facts);
            before = Some((event, once));
            leaves.push(leaf);
        }
        self.append_leaves(leaves, &mut facts);
        facts
    }

    /// Appends the leaves of the events just folded to the tree. A head captured at one of them
    /// gets the tree as of that event.
    pub(crate) fn append_leaves(&mut self, leaves: Vec<Hash>, facts: &mut [LogFact<S>]) {
        let opened = facts.iter_mut().filter_map(|note| match note {
            LogFact::Opened(head) => Some(head),
            LogFact::Checkpointed { .. } => None,
        });
        let mut opened = opened.peekable();
        for leaf in leaves {
            self.tree.push_hash(leaf);
            if let Some(head) = opened.next_if(|head| head.seq.0 == self.tree.size()) {
                head.tree = self.tree.clone();
                head.root = head.tree.root();
            }
        }
        self.root = self.tree.root();
    }

    /// Folds one event, without its leaf, and returns its command's number. `before` is the
    /// previous event in the entry, with its command's number.
    pub(crate) fn fold<M>(
        &mut self,
        event: &M::Event,
        before: Option<(&M::Event, Option<DedupId>)>,
        facts: &mut Vec<LogFact<S>>,
    ) -> Option<DedupId>
    where
        M: StateMachine<State = S>,
    {
        self.seq.0 += 1;
        self.time_ms = self.time_ms.max(M::time_ms(event));
        let once = match (M::event_dedup_id(event), before) {
            (Some(once), _) => {
                self.sessions.record(once, self.seq);
                Some(once)
            }
            (None, Some((previous, once))) if M::same_command(previous, event) => {
                if let Some(once) = once {
                    self.sessions.extend(once);
                }
                once
            }
            (None, _) => None,
        };
        M::apply(&mut self.state, event);
        match M::event_fact(event) {
            Some(SystemFact::CheckpointOpened) => facts.push(LogFact::Opened(self.clone())),
            Some(SystemFact::Checkpointed { seq, root, digest }) => {
                facts.push(LogFact::Checkpointed { seq, root, digest });
            }
            Some(SystemFact::TimeSetBack { to_ms }) => self.time_ms = to_ms,
            Some(_) | None => {}
        }
        if let Some(level) = M::event_level(event) {
            self.feature_level = self.feature_level.max(level);
        }
        once
    }

    /// The canonical bytes, in the format of [`Head::write_chunks`].
    pub fn save<M: StateMachine<State = S>>(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_chunks::<M>(&mut |chunk| out.extend_from_slice(chunk));
        out
    }

    /// Streams the canonical bytes to `put` in chunks. Equal heads yield equal bytes on every
    /// replica. All numbers are little-endian.
    ///
    /// ```text
    /// u8 format │ 16 epoch │ u64 seq │ u64 time │ u32 feature level │ tree: u64 size, roots │ members │ sessions │ machine
    /// ```
    pub(crate) fn write_chunks<M: StateMachine<State = S>>(&self, put: &mut dyn FnMut(&[u8])) {
        let mut out = vec![HEAD_FORMAT];
        out.extend_from_slice(&self.epoch.0);
        out.extend_from_slice(&self.seq.0.to_le_bytes());
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        out.extend_from_slice(&self.feature_level.to_le_bytes());
        out.extend_from_slice(&self.tree.size().to_le_bytes());
        for root in self.tree.roots() {
            out.extend_from_slice(root);
        }
        put_len(&mut out, self.members.voters.len());
        for set in &self.members.voters {
            put_len(&mut out, set.len());
            for id in set {
                out.extend_from_slice(&id.to_le_bytes());
            }
        }
        put_len(&mut out, self.members.addresses.len());
        for (id, address) in &self.members.addresses {
            out.extend_from_slice(&id.to_le_bytes());
            put_len(&mut out, address.len());
            out.extend_from_slice(address.as_bytes());
        }
        put(&out);
        self.sessions.save(put);
        M::save(&self.state, put);
    }

    /// Reads what [`Head::save`] wrote.
    pub fn load<M: StateMachine<State = S>>(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut from = Reader(bytes);
        let format = from.read_array::<1>()?[0];
        if format != HEAD_FORMAT {
            return Err(unreadable(format!("format {format} is not supported by this version")));
        }
        let epoch = Epoch(from.read_array()?);
        let seq = Seq(from.u64()?);
        let time_ms = from.u64()?;
        let feature_level = u32::from_le_bytes(from.read_array()?);
        let size = from.u64()?;
        let roots = (0..size.count_ones())
            .map(|_| from.read_array::<32>())
            .collect::<Result<Vec<_>, _>>()?;
        let tree =
            CompactRange::new(size, roots).ok_or_else(|| unreadable("the tree's roots".into()))?;
        if size != seq.0 {
            return Err(unreadable(format!("{size} leaves for {seq} events")));
        }
        let voters = from.list(|from| Ok(from.list(Reader::u64)?.into_iter().collect()))?;
        let addresses = from.list(|from| Ok((from.u64()?, from.text()?)))?.into_iter().collect();
        let sessions = Sessions::load(&mut from)?;
        let mut state = M::load(from.0)?;
        M::set_loaded_at(&mut state, seq);
        let members = Arc::new(Members { voters, addresses });
        Ok(Self {
            epoch,
            seq,
            time_ms,
            root: tree.root(),
            tree,
            sessions,
            members,
            feature_level,
            state,
        })
    }

    /// SHA-256 of [`Head::save`]: equal on every replica at the same event.
    pub fn digest<M: StateMachine<State = S>>(&self) -> [u8; 32] {
        self.digest_yielding::<M>(&mut || ())
    }

    /// Like `digest`, but yields the CPU periodically; see [`crate::Files::yield_cpu`].
    pub(crate) fn digest_yielding<M: StateMachine<State = S>>(
        &self,
        yield_cpu: &mut dyn FnMut(),
    ) -> [u8; 32] {
        let (mut digest, mut strides) = (Sha256::new(), YieldCounter::default());
        self.write_chunks::<M>(&mut |chunk| {
            digest.update(chunk);
            strides.add_bytes(chunk.len(), yield_cpu);
        });
        digest.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_membership_change_is_reported_once_joint_consensus_has_ended() {
        let voters = |sets: &[&[u64]]| -> Vec<u64> {
            let voters = sets.iter().map(|set| set.iter().copied().collect()).collect();
            let members = Members { voters, addresses: BTreeMap::new() };
            (1..=3).filter(|id| members.is_settled_voter(*id)).collect()
        };
        assert_eq!(voters(&[&[1], &[1, 2, 3]]), [1], "the loss of member 1 would end the quorum");
        assert_eq!(voters(&[&[1, 2, 3]]), [1, 2, 3]);
        assert_eq!(voters(&[&[1, 2, 3], &[1, 2]]), [1, 2, 3]);
    }
}
