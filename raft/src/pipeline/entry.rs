//! Entries in the pipeline, from the decision of their events to their application.

use crate::head::{Head, LogFact};
use crate::peer::limits::transfer_time;
use crate::pipeline::command::{DecidedCommands, PendingCommand};
use crate::types::{Frame, Leader};
use bytes::Bytes;
use cvlan_base::id::Seq;
use cvlan_base::log::{CompactRange, EntryWriter, Hash, leaf_hash};
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use std::collections::VecDeque;
use std::sync::Arc;

/// A batch of commands, and the head to decide them against.
pub(crate) struct Turn<M: StateMachine, RT: AsyncRuntime> {
    pub(crate) generation: u64,
    pub(crate) head: Head<M::State>,
    /// The leader's time, which may be behind the head's.
    pub(crate) clock_ms: u64,
    pub(crate) commands: VecDeque<PendingCommand<M, RT>>,
}

/// The result of a turn.
pub(crate) struct Decision<M: StateMachine, RT: AsyncRuntime> {
    /// Without events if the commands change nothing.
    pub(crate) draft: Draft<M>,
    pub(crate) decided: DecidedCommands<M, RT>,
    /// Commands that did not fit into the entry.
    pub(crate) rest: VecDeque<PendingCommand<M, RT>>,
}

/// Events that were decided together and will be one entry.
pub(crate) struct Draft<M: StateMachine> {
    /// Number of the first event.
    pub(crate) first_seq: Seq,
    /// The head after the events. Its Merkle tree is not yet updated.
    pub(crate) head: Head<M::State>,
    pub(crate) noted: Vec<LogFact<M::State>>,
    pub(crate) events: Vec<M::Event>,
    /// Bytes of the events in the entry.
    pub(crate) bytes: usize,
}

/// An entry that can be proposed to Raft.
pub(crate) struct PreparedEntry<M: StateMachine> {
    pub(crate) frame: Frame,
    pub(crate) first_seq: Seq,
    pub(crate) prev_root: Hash,
    /// The head after the entry.
    pub(crate) head: Head<M::State>,
    pub(crate) noted: Vec<LogFact<M::State>>,
    pub(crate) events: Arc<Vec<M::Event>>,
    /// The encoded events.
    pub(crate) raw: Vec<Bytes>,
}

impl<M: StateMachine> Draft<M> {
    /// Encodes the entry. `newest_tree` is the tree after the entry that was prepared last, with
    /// its root; afterwards it is the tree after this entry.
    pub(crate) fn prepare(self, newest_tree: &mut (CompactRange, Hash)) -> PreparedEntry<M> {
        let Self { first_seq, mut head, mut noted, events, bytes } = self;
        // The first entry of a term comes with a head whose tree is complete.
        if head.tree.size() + 1 != first_seq.0 {
            (head.tree, head.root) = newest_tree.clone();
        }
        let prev_root = head.root;
        let mut entry = EntryWriter::new(head.epoch, first_seq, prev_root, events.len(), bytes);
        let leaves =
            events.iter().map(|event| leaf_hash(entry.push(|out| M::encode(event, out)))).collect();
        let (frame, raw) = entry.finish();
        head.append_leaves(leaves, &mut noted);
        *newest_tree = (head.tree.clone(), head.root);
        let (frame, events) = (Frame(frame), Arc::new(events));
        PreparedEntry { frame, first_seq, prev_root, head, noted, events, raw }
    }
}

/// An entry between its decision and its application.
pub(crate) struct InFlight<M: StateMachine, RT: AsyncRuntime> {
    pub(super) leader: Leader,
    pub(super) serial: u64,
    /// When the entry was proposed, or until then when it was decided, on the local monotonic
    /// clock.
    pub(crate) proposed_us: u64,
    pub(crate) decided: DecidedCommands<M, RT>,
    /// Raft rejected the entry before appending it, or never received it.
    pub(super) rejected: bool,
    pub(super) stage: Stage<M>,
}

/// The progress of an entry in flight.
pub(super) enum Stage<M: StateMachine> {
    Draft(Draft<M>),
    /// The proposer is encoding it.
    Preparing,
    Prepared(PreparedEntry<M>),
}

impl<M: StateMachine, RT: AsyncRuntime> InFlight<M, RT> {
    /// Extra time that this entry may take because of its size, in µs.
    pub(super) fn extra_time_us(&self) -> u64 {
        match &self.stage {
            Stage::Draft(_) | Stage::Preparing => 0,
            Stage::Prepared(entry) => transfer_time(entry.frame.0.len()).as_micros() as u64,
        }
    }
}
