//! Replays entries onto a standalone head, for recovery and log verification. As everywhere else,
//! [`Head::is_continued_by`] decides which entries are skipped.

use crate::head::{Head, LogFact, Members};
use crate::types::{Entry, Frame, LogId, Membership};
use bytes::Bytes;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::log::{EntryError, Hash, entry_decode, leaf_hash};
use cvlan_base::machine::{StateMachine, SystemFact, Unreadable};
use cvlan_base::released_text::FEATURE_LEVEL;
use openraft::{BasicNode, EntryPayload, StoredMembership};
use std::sync::Arc;

/// The position of a head in the Raft log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogPosition {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: Membership,
    /// Indexes of the skipped entries.
    pub(crate) skipped: Vec<u64>,
}

/// Why an entry cannot be applied. The member must stop.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    /// The frame is corrupt.
    #[error("{0}")]
    Frame(EntryError),
    #[error("the epoch is not 16 bytes long")]
    Epoch,
    /// The event type is unknown to this version.
    #[error("event {seq}: {source}")]
    Event { seq: u64, source: Unreadable },
    /// The log continues at a feature level that this version does not support.
    #[error(
        "it raises the {FEATURE_LEVEL} to {level}, and this version knows level {known}: upgrade \
         this controller first"
    )]
    Level { level: u32, known: u32 },
    /// An event's sequence number does not match its entry.
    #[error("event {seq} has sequence number {found}")]
    Number { seq: u64, found: Seq },
}

/// A decoded entry frame.
pub(crate) struct DecodedEntry<E> {
    pub(crate) epoch: Epoch,
    /// The epoch of the history that the entry continues. This is its own epoch, unless it starts a
    /// new one.
    pub(crate) continues: Epoch,
    pub(crate) first_seq: Seq,
    pub(crate) prev_root: Vec<u8>,
    pub(crate) events: Vec<E>,
    pub(crate) raw: Vec<Bytes>,
    pub(crate) leaves: Vec<Hash>,
    /// The feature level that the entry raises the log to.
    level: u32,
}

impl<E> DecodedEntry<E> {
    /// Fails if the entry raises the feature level above `known`.
    pub(crate) fn check_level(&self, known: u32) -> Result<(), ReplayError> {
        if self.level > known {
            Err(ReplayError::Level { level: self.level, known })
        } else {
            Ok(())
        }
    }
}

/// Decodes an entry's frame.
pub(crate) fn decode_frame<M: StateMachine>(
    frame: &Frame,
) -> Result<DecodedEntry<M::Event>, ReplayError> {
    let entry = entry_decode(&frame.0).map_err(ReplayError::Frame)?;
    let epoch = entry.epoch.as_slice().try_into().map_err(|_| ReplayError::Epoch)?;
    let raw = entry.events;
    let mut events = Vec::with_capacity(raw.len());
    for (bytes, seq) in raw.iter().zip(entry.first_seq..) {
        let event = M::decode(bytes).map_err(|source| ReplayError::Event { seq, source })?;
        if M::seq(&event).0 != seq {
            return Err(ReplayError::Number { seq, found: M::seq(&event) });
        }
        events.push(event);
    }
    let leaves = raw.iter().map(|bytes| leaf_hash(bytes)).collect();
    let epoch = Epoch(epoch);
    let continues = match events.first().and_then(M::event_fact) {
        Some(SystemFact::EpochBegun { previous, .. }) => previous,
        Some(_) | None => epoch,
    };
    let level = events.iter().filter_map(M::event_level).max().unwrap_or(1);
    let first_seq = Seq(entry.first_seq);
    Ok(DecodedEntry {
        epoch,
        continues,
        first_seq,
        prev_root: entry.prev_root,
        events,
        raw,
        leaves,
        level,
    })
}

/// Returns the sequence number and time of a frame's first event.
pub(crate) fn probe<M: StateMachine>(frame: &Frame) -> Option<(Seq, u64)> {
    let entry = entry_decode(&frame.0).ok()?;
    let event = M::decode(entry.events.first()?).ok()?;
    Some((Seq(entry.first_seq), M::time_ms(&event)))
}

pub(crate) enum Step<E> {
    Blank,
    Membership(openraft::Membership<u64, BasicNode>),
    DecodedEntry(DecodedEntry<E>),
}

/// Decodes an entry. This does not depend on earlier entries, so it can run ahead of applying them.
pub(crate) fn decode_entry<M: StateMachine>(
    entry: &Entry,
) -> Result<(LogId, Step<M::Event>), ReplayError> {
    let step = match &entry.payload {
        EntryPayload::Blank => Step::Blank,
        EntryPayload::Membership(membership) => Step::Membership(membership.clone()),
        EntryPayload::Normal(frame) => Step::DecodedEntry(decode_frame::<M>(frame)?),
    };
    Ok((entry.log_id, step))
}

/// The effect of an entry on a head.
pub(crate) enum Replayed<M: StateMachine> {
    /// The entry has no events.
    Nothing,
    /// The entry continues a different history.
    Skipped,
    /// The entry's events were applied.
    Folded { events: usize, noted: Vec<LogFact<M::State>> },
}

/// A head that is being folded in place.
pub(crate) struct Replay<M: StateMachine> {
    pub(crate) head: Head<M::State>,
    pub(crate) position: LogPosition,
    /// Events after this one are ignored.
    pub(crate) to: Option<Seq>,
}

impl<M: StateMachine> Default for Replay<M> {
    fn default() -> Self {
        Self { head: Head::default(), position: LogPosition::default(), to: None }
    }
}

impl<M: StateMachine> Replay<M> {
    /// Applies the next entry.
    pub(crate) fn entry(&mut self, entry: &Entry) -> Result<Replayed<M>, ReplayError> {
        decode_entry::<M>(entry).map(|step| self.step(&step))
    }

    /// Applies the next entry, already decoded.
    pub(crate) fn step(&mut self, (id, step): &(LogId, Step<M::Event>)) -> Replayed<M> {
        let id = *id;
        let done = match step {
            Step::Blank => Replayed::Nothing,
            Step::Membership(membership) => {
                self.position.membership = StoredMembership::new(Some(id), membership.clone());
                self.head.members = Arc::new(Members::from(&self.position.membership));
                Replayed::Nothing
            }
            Step::DecodedEntry(read) => self.fold(read),
        };
        if let Replayed::Skipped = done {
            tracing::warn!(
                entry = %id,
                "skipped a log entry that was prepared for a different history; it changes \
                 nothing, so no action is needed"
            );
            self.position.skipped.push(id.index);
        }
        self.position.last = Some(id);
        done
    }

    fn fold(&mut self, read: &DecodedEntry<M::Event>) -> Replayed<M> {
        if !self.head.is_continued_by(read.continues, read.first_seq, &read.prev_root) {
            return Replayed::Skipped;
        }
        let wanted =
            self.to.map_or(usize::MAX, |to| (to.0 + 1).saturating_sub(read.first_seq.0) as usize);
        let events = read.events.len().min(wanted);
        let folded = read.events.iter().zip(read.leaves.iter().copied()).take(events);
        let noted = self.head.fold_entry::<M>(read.epoch, folded);
        Replayed::Folded { events, noted }
    }
}
