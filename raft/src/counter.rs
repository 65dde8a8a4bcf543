//! A counter: the smallest state machine that implements everything the log requires. Used by this
//! crate's tests, the simulation, and as the baseline in benchmarks.

use bytes::Bytes;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::machine::{Context, DedupId, Sender, StateMachine, SystemFact, Unreadable};
use serde::{Deserialize, Serialize};

/// The state machine.
#[derive(Clone, Copy, Debug)]
pub struct Counter;

/// The state of the counter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The number of additions.
    pub count: u64,
    /// Their sum.
    pub sum: u64,
    /// Events before this one need not be retained; 0 retains all.
    pub history_from: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds `by`, `times` times, in as many events.
    Add {
        by: u64,
        /// The number of events.
        times: u32,
        /// An opaque payload.
        note: Bytes,
        /// The deduplication number.
        once: Option<DedupId>,
    },
    /// Always rejected. Only voters may forward it.
    Refuse,
    /// A system fact. No other member may forward it.
    System(SystemFact),
}

impl Command {
    /// A single addition without a note or a deduplication number.
    pub fn add(by: u64) -> Self {
        Self::Add { by, times: 1, note: Bytes::new(), once: None }
    }

    /// A single addition with a deduplication number.
    pub fn add_once(by: u64, session: u64, n: u64) -> Self {
        Self::Add { by, times: 1, note: Bytes::new(), once: Some(DedupId { session, n }) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub seq: Seq,
    pub time_ms: u64,
    /// The index of this event within its command, from 0.
    pub nth: u32,
    /// The command's deduplication number; set on the first event only.
    pub once: Option<DedupId>,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    Added {
        by: u64,
        /// An opaque payload.
        note: Bytes,
    },
    /// A system fact of the log.
    System(SystemFact),
}

/// The rejection of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("refused")]
pub struct Refused;

impl StateMachine for Counter {
    type State = Count;
    type Command = Command;
    type Event = Event;
    type Rejection = Refused;
    type Key = ();

    fn decide(_: &Count, context: &Context, command: &Command) -> Result<Vec<Event>, Refused> {
        let (bodies, once) = match command {
            Command::Add { by, times, note, once } => {
                (vec![Body::Added { by: *by, note: note.clone() }; *times as usize], *once)
            }
            Command::Refuse => return Err(Refused),
            Command::System(SystemFact::LevelRaised { level }) if *level <= context.level => {
                (Vec::new(), None)
            }
            Command::System(fact) => (vec![Body::System(fact.clone())], None),
        };
        let event = |(body, nth): (Body, u32)| Event {
            seq: Seq(context.next_seq.0 + u64::from(nth)),
            time_ms: context.time_ms,
            nth,
            once: once.filter(|_| nth == 0),
            body,
        };
        Ok(bodies.into_iter().zip(0..).map(event).collect())
    }

    fn weight(command: &Command) -> usize {
        match command {
            Command::Add { times, .. } => *times as usize,
            Command::Refuse | Command::System(_) => 1,
        }
    }

    fn check_forwarded(command: &Command, from: Sender) -> Result<(), &'static str> {
        match command {
            Command::Add { .. } => Ok(()),
            Command::Refuse if from.is_voter => Ok(()),
            Command::Refuse => Err("refuse"),
            Command::System(_) => Err("system"),
        }
    }

    fn apply(state: &mut Count, event: &Event) {
        match &event.body {
            Body::Added { by, .. } => {
                state.count += 1;
                state.sum = state.sum.wrapping_add(*by);
            }
            Body::System(SystemFact::HistoryTrimmed { first }) => state.history_from = first.0,
            Body::System(_) => {}
        }
    }

    fn history_from(state: &Count) -> Seq {
        Seq(state.history_from.max(1))
    }

    fn encode(event: &Event, into: &mut Vec<u8>) {
        let once = event.once.unwrap_or(DedupId { session: 0, n: 0 });
        for number in [event.seq.0, event.time_ms, u64::from(event.nth), once.session, once.n] {
            into.extend_from_slice(&number.to_le_bytes());
        }
        match &event.body {
            Body::Added { by, note } => {
                into.push(1);
                into.extend_from_slice(&by.to_le_bytes());
                into.extend_from_slice(note);
            }
            Body::System(SystemFact::CheckpointOpened) => into.push(2),
            Body::System(SystemFact::Checkpointed { seq, root, digest }) => {
                into.push(3);
                into.extend_from_slice(&seq.0.to_le_bytes());
                into.extend_from_slice(root);
                into.extend_from_slice(digest);
            }
            Body::System(SystemFact::EpochBegun { previous, member }) => {
                into.push(4);
                into.extend_from_slice(&member.to_le_bytes());
                into.extend_from_slice(&previous.0);
            }
            Body::System(SystemFact::HistoryTrimmed { first }) => {
                into.push(5);
                into.extend_from_slice(&first.0.to_le_bytes());
            }
            Body::System(SystemFact::LevelRaised { level }) => {
                into.push(6);
                into.extend_from_slice(&u64::from(*level).to_le_bytes());
            }
            Body::System(SystemFact::TimeSetBack { to_ms }) => {
                into.push(7);
                into.extend_from_slice(&to_ms.to_le_bytes());
            }
        }
    }

    fn encoded_len(event: &Event) -> usize {
        let body = match &event.body {
            Body::Added { note, .. } => 8 + note.len(),
            Body::System(SystemFact::CheckpointOpened) => 0,
            Body::System(SystemFact::Checkpointed { .. }) => 72,
            Body::System(SystemFact::EpochBegun { .. }) => 24,
            Body::System(
                SystemFact::HistoryTrimmed { .. }
                | SystemFact::LevelRaised { .. }
                | SystemFact::TimeSetBack { .. },
            ) => 8,
        };
        41 + body
    }

    fn decode(bytes: &[u8]) -> Result<Event, Unreadable> {
        read(bytes).ok_or_else(|| Unreadable { what: "count event", detail: hex::encode(bytes) })
    }

    fn seq(event: &Event) -> Seq {
        event.seq
    }

    fn time_ms(event: &Event) -> u64 {
        event.time_ms
    }

    fn dedup_id(command: &Command) -> Option<DedupId> {
        match command {
            Command::Add { once, .. } => *once,
            Command::Refuse | Command::System(_) => None,
        }
    }

    fn set_dedup_id(command: &mut Command, number: DedupId) {
        match command {
            Command::Add { once, .. } => {
                once.get_or_insert(number);
            }
            Command::Refuse | Command::System(_) => {}
        }
    }

    fn event_dedup_id(event: &Event) -> Option<DedupId> {
        event.once
    }

    fn same_command(_: &Event, next: &Event) -> bool {
        next.nth > 0
    }

    fn system(fact: SystemFact, _: [u8; 16]) -> Command {
        Command::System(fact)
    }

    fn event_fact(event: &Event) -> Option<SystemFact> {
        match &event.body {
            Body::System(fact) => Some(fact.clone()),
            Body::Added { .. } => None,
        }
    }

    fn touched(_: &Event) -> Vec<()> {
        Vec::new()
    }

    fn save(state: &Count, put: &mut dyn FnMut(&[u8])) {
        put(&state.count.to_le_bytes());
        put(&state.sum.to_le_bytes());
        if state.history_from > 0 {
            put(&state.history_from.to_le_bytes());
        }
    }

    fn load(bytes: &[u8]) -> Result<Count, Unreadable> {
        let mut from = Numbers(bytes);
        let count = from.next().zip(from.next());
        let history_from = if from.0.is_empty() { 0 } else { from.next().unwrap_or_default() };
        let unreadable = || Unreadable { what: "count", detail: hex::encode(bytes) };
        let count = count.filter(|_| from.0.is_empty());
        count.map(|(count, sum)| Count { count, sum, history_from }).ok_or_else(unreadable)
    }
}

fn read(bytes: &[u8]) -> Option<Event> {
    let mut from = Numbers(bytes);
    let (seq, time_ms, nth) = (Seq(from.next()?), from.next()?, from.next()? as u32);
    let once = DedupId { session: from.next()?, n: from.next()? };
    let (kind, rest) = from.0.split_first()?;
    let mut from = Numbers(rest);
    let body = match kind {
        1 => Body::Added { by: from.next()?, note: Bytes::copy_from_slice(from.0) },
        2 => Body::System(SystemFact::CheckpointOpened),
        3 => {
            let seq = Seq(from.next()?);
            let (root, digest) = from.0.split_first_chunk()?;
            Body::System(SystemFact::Checkpointed {
                seq,
                root: *root,
                digest: digest.try_into().ok()?,
            })
        }
        4 => {
            let member = from.next()?;
            Body::System(SystemFact::EpochBegun {
                previous: Epoch(from.0.try_into().ok()?),
                member,
            })
        }
        5 => Body::System(SystemFact::HistoryTrimmed { first: Seq(from.next()?) }),
        6 => Body::System(SystemFact::LevelRaised { level: u32::try_from(from.next()?).ok()? }),
        7 => Body::System(SystemFact::TimeSetBack { to_ms: from.next()? }),
        _ => return None,
    };
    Some(Event { seq, time_ms, nth, once: Some(once).filter(|once| once.session > 0), body })
}

struct Numbers<'a>(&'a [u8]);

impl Numbers<'_> {
    fn next(&mut self) -> Option<u64> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*number))
    }
}
