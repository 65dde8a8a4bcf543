//! The interface to raft/: a deterministic state machine with commands, events and a canonical
//! serialization.
//!
//! ```text
//! command ─► decide(&state, &context, command) ─► events ─► log ─► apply(&mut state, &event) on every replica
//! ```
//! `decide` may reject a command and may change between versions; `apply` cannot fail and, for an
//! event that was ever written, never changes. Neither may read a clock, randomness, or anything
//! but its arguments.

use crate::id::{Epoch, Seq};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::{Debug, Display};

/// Maximum tolerated clock skew in milliseconds: five minutes, as in Kerberos (RFC 4120, section
/// 5.2.3).
pub const CLOCK_SKEW_MAX_MS: u64 = 5 * 60_000;

/// The current time: the later of log time and the clock. If a leader's fast clock has put log time
/// far ahead, the clock is used.
pub fn present_ms(log_ms: u64, clock_ms: u64) -> u64 {
    if log_ms > clock_ms.saturating_add(CLOCK_SKEW_MAX_MS) {
        clock_ms
    } else {
        log_ms.max(clock_ms)
    }
}

/// What the leader adds to a command: facts that must not come from a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// The log's incarnation; all zero before the bootstrap.
    pub epoch: Epoch,
    /// Sequence number of this command's first event.
    pub next_seq: Seq,
    /// Event time, milliseconds since 1970 (UTC); never less than the previous event's.
    pub time_ms: u64,
    /// The leader's clock. It is behind `time_ms` after a leader whose clock was ahead.
    pub clock_ms: u64,
    /// The log's feature level. No event of a higher level is written.
    pub level: u32,
    /// The highest level that the leader supports. A new log starts at it.
    pub supported_level: u32,
}

impl Context {
    /// The time against which user-set expiries are checked.
    pub fn present_ms(&self) -> u64 {
        present_ms(self.time_ms, self.clock_ms)
    }
}

/// A number that a listener's process assigns to a command, so that it executes exactly once
/// however often it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DedupId {
    /// Random ID of the listener's process; never 0.
    pub session: u64,
    /// Number of the command in that session, from 1.
    pub n: u64,
}

/// Facts that raft/ itself puts into the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemFact {
    /// Every replica computes a digest of its state at this event.
    CheckpointOpened,
    /// The leader's root and digest at the checkpoint.
    Checkpointed {
        /// Number of the `CheckpointOpened` event.
        seq: Seq,
        /// Merkle root after it.
        root: [u8; 32],
        /// SHA-256 of the canonical state after it.
        digest: [u8; 32],
    },
    /// The log continues in a new epoch without the other members. This is the first event of that
    /// epoch's first entry.
    EpochBegun {
        /// The previous epoch.
        previous: Epoch,
        /// The only member.
        member: u64,
    },
    /// Earlier events may be pruned.
    HistoryTrimmed {
        /// The first retained event.
        first: Seq,
    },
    /// Every member supports the event kinds up to this level.
    LevelRaised { level: u32 },
    /// An administrator reset the log's time, which was ahead of the clocks.
    TimeSetBack {
        /// Milliseconds since 1970 (UTC).
        to_ms: u64,
    },
}

/// A member that forwards a command to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The member ID from its certificate.
    pub member: u64,
    /// True if it is a voter in the membership under which the command is decided.
    pub is_voter: bool,
}

/// Log or snapshot data that this version cannot read. The member must stop, or its state would
/// diverge from the others'.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {detail}")]
pub struct Unreadable {
    /// What was read.
    pub what: &'static str,
    /// What is wrong with it.
    pub detail: String,
}

/// A deterministic state machine whose every change is an event in the log.
pub trait StateMachine: Send + Sync + 'static {
    /// Cheap to clone (persistent data structures): a copy is O(1).
    type State: Clone + Default + Send + Sync + 'static;
    /// A command, including the IDs and secret hashes that the listener chose, so that deciding it
    /// is deterministic. Sent between members of the same protocol version.
    type Command: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// A fact, complete with its envelope.
    type Event: Clone + Debug + Send + Sync + 'static;
    /// Why a command was rejected.
    type Rejection: Clone + Debug + Display + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// Identifies a resource that an event affected. Views and deltas are keyed by it.
    type Key: Clone + Debug + Ord + Send + Sync + 'static;

    /// The highest feature level that this version supports. An event kind is written only once the
    /// log has reached its level, which requires every member to support it.
    const LEVEL: u32 = 1;

    /// Returns the events that execute the command against this state, numbered from
    /// `context.next_seq`; empty if it changes nothing.
    fn decide(
        state: &Self::State,
        context: &Context,
        command: &Self::Command,
    ) -> Result<Vec<Self::Event>, Self::Rejection>;

    /// Estimated number of events that a command produces, as a measure of its cost.
    fn weight(command: &Self::Command) -> usize {
        let _ = command;
        1
    }

    /// Checks that this member may forward this command to the leader. Local commands are not
    /// checked. The error names the kind of command. By default every forwarded command is
    /// rejected.
    fn check_forwarded(command: &Self::Command, from: Sender) -> Result<(), &'static str> {
        let (_, _) = (command, from);
        Err("command")
    }

    /// Folds one event into the state.
    fn apply(state: &mut Self::State, event: &Self::Event);

    /// The bytes that are stored, hashed and served: written once, never re-encoded.
    fn encode(event: &Self::Event, into: &mut Vec<u8>);

    /// How many bytes [`StateMachine::encode`] writes.
    fn encoded_len(event: &Self::Event) -> usize;

    /// Decodes an event. An event kind unknown to this version is an error.
    fn decode(bytes: &[u8]) -> Result<Self::Event, Unreadable>;

    /// The sequence number in the event's envelope.
    fn seq(event: &Self::Event) -> Seq;

    /// The event's time, milliseconds since 1970 (UTC).
    fn time_ms(event: &Self::Event) -> u64;

    /// The command's deduplication number.
    fn dedup_id(command: &Self::Command) -> Option<DedupId>;

    /// Assigns a deduplication number to a command that has none, so that it can be retried safely.
    fn set_dedup_id(command: &mut Self::Command, dedup_id: DedupId);

    /// The deduplication number on a command's first event.
    fn event_dedup_id(event: &Self::Event) -> Option<DedupId>;

    /// Returns true if `next`, which follows `previous` in an entry and has no deduplication
    /// number, belongs to the same command.
    fn same_command(previous: &Self::Event, next: &Self::Event) -> bool {
        let _ = previous;
        Self::event_dedup_id(next).is_none()
    }

    /// Builds the command that records one of raft/'s own facts. `id` is random.
    fn system(fact: SystemFact, id: [u8; 16]) -> Self::Command;

    /// Extracts such a fact from an event.
    fn event_fact(event: &Self::Event) -> Option<SystemFact>;

    /// The new feature level, if this event sets one.
    fn event_level(event: &Self::Event) -> Option<u32> {
        match Self::event_fact(event) {
            Some(SystemFact::LevelRaised { level }) => Some(level),
            _ => None,
        }
    }

    /// The first event that must be retained.
    fn history_from(state: &Self::State) -> Seq {
        let _ = state;
        Seq(1)
    }

    /// The resources that the event affects.
    fn touched(event: &Self::Event) -> Vec<Self::Key>;

    /// Passes the state's canonical bytes to `put` in chunks. Equal states yield equal bytes on
    /// every replica and in every version with the same features.
    fn save(state: &Self::State, put: &mut dyn FnMut(&[u8]));

    /// Reads what [`StateMachine::save`] wrote.
    fn load(bytes: &[u8]) -> Result<Self::State, Unreadable>;

    /// Records the last event that a loaded state contains. It must not change what
    /// [`StateMachine::save`] writes.
    fn set_loaded_at(_state: &mut Self::State, _seq: Seq) {}
}
