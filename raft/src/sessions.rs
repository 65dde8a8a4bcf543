//! Deduplication: records the outcomes of numbered commands, so that a retried command is not
//! executed twice.
//!
//! ```text
//! (session, n) ─► never seen: decide │ within the window: its outcome │ older than the window: unknown, never run again
//! ```
//! This is part of the head. It is folded from the log's events and identical on every replica.

use crate::saved_fields::{Reader, put_len, unreadable};
use cvlan_base::id::Seq;
use cvlan_base::machine::{DedupId, Unreadable};
use imbl::OrdMap;
use std::sync::Arc;

/// Size of the window, below a session's highest number, in which outcomes are kept.
pub const WINDOW: u64 = 1024;

/// Maximum number of sessions; the least recently used is evicted first. Known limitation: a member
/// that creates many sessions can evict those of others.
pub const MAX_SESSIONS: usize = 4096;

/// The position of a command's events in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub first_seq: Seq,
    pub count: u32,
}

/// The result of looking up a numbered command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The command has no events in the log.
    No,
    /// The command was executed.
    Done(Outcome),
    /// The command is older than the window, so its outcome is unknown.
    Forgotten,
}

/// A command's number and outcome.
type Numbered = (u64, Outcome);

/// Number of outcomes that are copied on every change to their session. Older outcomes are shared.
const RECENT: usize = 16;

/// Outcomes in arrival order, which is roughly numeric order. Outcomes below the window are ignored
/// even if still stored.
#[derive(Clone, Debug)]
struct Session {
    highest: u64,
    last_used: Seq,
    recent: [Numbered; RECENT],
    len: usize,
    older: Arc<Vec<Arc<OutcomeChunk>>>,
}

#[derive(Debug)]
struct OutcomeChunk {
    /// The lowest and highest number in `outcomes`.
    min_number: u64,
    max_number: u64,
    outcomes: Vec<Numbered>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions(OrdMap<u64, Arc<Session>>);

impl Session {
    fn new(last_used: Seq) -> Self {
        let none = (0, Outcome { first_seq: Seq(0), count: 0 });
        Self { highest: 0, last_used, recent: [none; RECENT], len: 0, older: Arc::default() }
    }

    fn recent(&self) -> &[Numbered] {
        self.recent.get(..self.len).unwrap_or_default()
    }

    fn is_old(&self, n: u64) -> bool {
        n.saturating_add(WINDOW) <= self.highest
    }

    /// Searches newest first, in case a number occurs twice.
    fn find(&self, n: u64) -> Option<Outcome> {
        let among = |outcomes: &[Numbered]| {
            outcomes.iter().rfind(|(other, _)| *other == n).map(|(_, outcome)| *outcome)
        };
        let older = || {
            self.older
                .iter()
                .rev()
                .filter(|older| (older.min_number..=older.max_number).contains(&n))
        };
        among(self.recent()).or_else(|| older().find_map(|older| among(&older.outcomes)))
    }

    fn push(&mut self, numbered: Numbered) {
        self.highest = self.highest.max(numbered.0);
        if self.len == RECENT {
            let outcomes = self.recent.to_vec();
            let numbers = || outcomes.iter().map(|(n, _)| *n);
            let (min_number, max_number) =
                (numbers().min().unwrap_or_default(), numbers().max().unwrap_or_default());
            let highest = self.highest;
            let older = Arc::make_mut(&mut self.older);
            older.retain(|older| older.max_number.saturating_add(WINDOW) > highest);
            older.push(Arc::new(OutcomeChunk { min_number, max_number, outcomes }));
            self.len = 0;
        }
        if let Some(free) = self.recent.get_mut(self.len) {
            *free = numbered;
            self.len += 1;
        }
    }

    /// Returns the newest outcome of each number within the window, sorted by number.
    fn outcomes(&self) -> Vec<Numbered> {
        let older = self.older.iter().rev().flat_map(|older| older.outcomes.iter().rev());
        let newest_first = self.recent().iter().rev().chain(older);
        let mut outcomes: Vec<_> =
            newest_first.filter(|(n, _)| !self.is_old(*n)).copied().collect();
        outcomes.sort_by_key(|(n, _)| *n);
        outcomes.dedup_by_key(|(n, _)| *n);
        outcomes
    }
}

impl PartialEq for Session {
    fn eq(&self, other: &Self) -> bool {
        (self.highest, self.last_used, self.outcomes())
            == (other.highest, other.last_used, other.outcomes())
    }
}

impl Eq for Session {}

impl Sessions {
    /// Looks up a numbered command.
    pub fn lookup(&self, once: DedupId) -> Seen {
        let Some(session) = self.0.get(&once.session) else { return Seen::No };
        if once.n > session.highest {
            return Seen::No;
        }
        if session.is_old(once.n) {
            return Seen::Forgotten;
        }
        session.find(once.n).map_or(Seen::No, Seen::Done)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if no numbered command has been recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a command's first event.
    pub(crate) fn record(&mut self, once: DedupId, seq: Seq) {
        let numbered = (once.n, Outcome { first_seq: seq, count: 1 });
        if let Some(session) = self.0.get_mut(&once.session) {
            let session = Arc::make_mut(session);
            session.last_used = seq;
            session.push(numbered);
            return;
        }
        self.evict_if_full();
        let mut session = Session::new(seq);
        session.push(numbered);
        self.0.insert(once.session, Arc::new(session));
    }

    /// Counts one more event for the most recently recorded command.
    pub(crate) fn extend(&mut self, once: DedupId) {
        if let Some(session) = self.0.get_mut(&once.session).map(Arc::make_mut)
            && let Some(last) = session.len.checked_sub(1)
            && let Some((n, outcome)) = session.recent.get_mut(last)
            && *n == once.n
        {
            outcome.count += 1;
        }
    }

    /// New sessions are rare (one per start of a listener's process), so scanning for the oldest is
    /// cheap enough.
    fn evict_if_full(&mut self) {
        if self.0.len() >= MAX_SESSIONS
            && let Some(oldest) =
                self.0.iter().min_by_key(|(_, session)| session.last_used).map(|(id, _)| *id)
        {
            self.0.remove(&oldest);
        }
    }

    /// Passes the serialized bytes to `put`, one session at a time.
    pub(crate) fn save(&self, put: &mut dyn FnMut(&[u8])) {
        let mut out = Vec::new();
        put_len(&mut out, self.0.len());
        put(&out);
        for (id, session) in &self.0 {
            out.clear();
            for number in [*id, session.highest, session.last_used.0] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            let outcomes = session.outcomes();
            put_len(&mut out, outcomes.len());
            for (n, outcome) in outcomes {
                out.extend_from_slice(&n.to_le_bytes());
                out.extend_from_slice(&outcome.first_seq.0.to_le_bytes());
                out.extend_from_slice(&outcome.count.to_le_bytes());
            }
            put(&out);
        }
    }

    pub(crate) fn load(from: &mut Reader<'_>) -> Result<Self, Unreadable> {
        let sessions = from.list(|from| {
            let (id, highest, last_used) = (from.u64()?, from.u64()?, Seq(from.u64()?));
            let outcomes = from.list(|from| {
                Ok((
                    from.u64()?,
                    Outcome {
                        first_seq: Seq(from.u64()?),
                        count: u32::from_le_bytes(from.read_array()?),
                    },
                ))
            })?;
            let mut session = Session { highest, ..Session::new(last_used) };
            outcomes.into_iter().for_each(|numbered| session.push(numbered));
            Ok((id, Arc::new(session)))
        })?;
        if sessions.len() > MAX_SESSIONS {
            return Err(unreadable(format!("{} sessions", sessions.len())));
        }
        Ok(Self(sessions.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn saved(sessions: &Sessions) -> Vec<u8> {
        let mut bytes = Vec::new();
        sessions.save(&mut |chunk| bytes.extend_from_slice(chunk));
        bytes
    }

    fn once(session: u64, n: u64) -> DedupId {
        DedupId { session, n }
    }

    #[test]
    fn an_outcome_is_kept_within_the_window_and_forgotten_below_it() {
        let mut sessions = Sessions::default();
        for n in 1..=WINDOW + 10 {
            sessions.record(once(7, n), Seq(n * 2));
        }
        sessions.extend(once(7, WINDOW + 10));
        let highest = WINDOW + 10;
        assert_eq!(
            sessions.lookup(once(7, highest)),
            Seen::Done(Outcome { first_seq: Seq(highest * 2), count: 2 })
        );
        assert_eq!(
            sessions.lookup(once(7, 11)),
            Seen::Done(Outcome { first_seq: Seq(22), count: 1 })
        );
        assert_eq!(sessions.lookup(once(7, 10)), Seen::Forgotten);
        assert_eq!(sessions.lookup(once(7, highest + 1)), Seen::No);
        assert_eq!(sessions.lookup(once(8, 1)), Seen::No);
    }

    #[test]
    fn numbers_may_arrive_out_of_order() {
        let mut sessions = Sessions::default();
        sessions.record(once(1, 5), Seq(1));
        assert_eq!(sessions.lookup(once(1, 4)), Seen::No);
        sessions.record(once(1, 4), Seq(2));
        assert_eq!(
            sessions.lookup(once(1, 4)),
            Seen::Done(Outcome { first_seq: Seq(2), count: 1 })
        );
    }

    #[test]
    fn least_recently_used_session_is_evicted() {
        let mut sessions = Sessions::default();
        for id in 1..=MAX_SESSIONS as u64 {
            sessions.record(once(id, 1), Seq(id));
        }
        sessions.record(once(1, 2), Seq(5000));
        sessions.record(once(99_999, 1), Seq(5001));
        assert_eq!(sessions.len(), MAX_SESSIONS);
        assert_eq!(sessions.lookup(once(2, 1)), Seen::No, "the oldest went");
        assert!(matches!(sessions.lookup(once(1, 1)), Seen::Done(_)));
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(
            if std::env::var_os("CVLAN_SOAK").is_some() { 256 } else { 32 }
        ))]

        /// With numbers that are early, late, missing or too late, the session keeps what a plain
        /// map keeps and little more.
        #[test]
        fn window_is_kept_in_any_arrival_order_at_scale(steps in proptest::collection::vec((0u64..40, 0u64..1300, 0u32..3), 1..3000)) {
            let (mut sessions, mut all, mut highest) = (Sessions::default(), BTreeMap::new(), 1u64);
            for ((ahead, late, more), seq) in steps.into_iter().zip(1..) {
                let n = if late < 1200 { highest + ahead } else { (highest + 1).saturating_sub(late - 1200).max(1) };
                if sessions.lookup(once(1, n)) != Seen::No {
                    continue;
                }
                sessions.record(once(1, n), Seq(seq));
                (0..more).for_each(|_| sessions.extend(once(1, n)));
                all.insert(n, Outcome { first_seq: Seq(seq), count: 1 + more });
                highest = highest.max(n);
                all.retain(|n, _| n + WINDOW > highest);
                let wanted = all.get(&n).map_or(Seen::Forgotten, |outcome| Seen::Done(*outcome));
                proptest::prop_assert_eq!(sessions.lookup(once(1, n)), wanted);
            }
            for n in 1..=highest + 2 {
                let wanted = match all.get(&n) {
                    Some(outcome) => Seen::Done(*outcome),
                    None if n + WINDOW <= highest => Seen::Forgotten,
                    None => Seen::No,
                };
                proptest::prop_assert_eq!(sessions.lookup(once(1, n)), wanted, "{}", n);
            }
            proptest::prop_assert_eq!(sessions.0.get(&1).unwrap().outcomes(), Vec::from_iter(all));
            proptest::prop_assert!(sessions.0.get(&1).unwrap().older.len() <= 2 * WINDOW as usize / RECENT + 1);
            let bytes = saved(&sessions);
            let loaded = Sessions::load(&mut Reader(&bytes)).unwrap();
            proptest::prop_assert_eq!(&loaded, &sessions);
            proptest::prop_assert_eq!(saved(&loaded), bytes);
        }
    }

    #[test]
    fn save_and_load_round_trip() {
        let mut sessions = Sessions::default();
        for (session, n) in [(3, 1), (3, 2), (1, 9), (u64::MAX, 1)] {
            sessions.record(once(session, n), Seq(n + session % 1000));
        }
        let bytes = saved(&sessions);
        assert_eq!(Sessions::load(&mut Reader(&bytes)).unwrap(), sessions);
        for cut in 0..bytes.len() {
            assert!(Sessions::load(&mut Reader(&bytes[..cut])).is_err(), "cut at {cut}");
        }
    }
}
