//! Pins history for its readers, so that events they have yet to read are not trimmed.
//!
//! ```text
//! a reader: pin ─► is the event here? ─ no: history_gone ─ yes: it stays      a trim: no pin before it? ─► marked gone ─► files deleted
//!                                                                                     └─ atomic, under one lock ─┘
//! ```

use crate::sync::lock;
use cvlan_base::id::Seq;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The positions of all readers.
#[derive(Debug, Default)]
pub(crate) struct HistoryPins(Mutex<BTreeMap<u64, Seq>>);

impl HistoryPins {
    /// Adds a reader that starts at event `from`.
    pub(crate) fn pin(self: &Arc<Self>, from: Seq) -> HistoryPin {
        let mut all = lock(&self.0);
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(number, before(from));
        HistoryPin { readers: self.clone(), number }
    }

    /// Runs `then` unless a reader still needs an event before this one. Returns true if it ran.
    pub(crate) fn run_if_unpinned(&self, event: Seq, then: impl FnOnce()) -> bool {
        let all = lock(&self.0);
        let free = all.values().all(|from| *from >= event);
        if free {
            then();
        }
        free
    }

    /// The first event that a reader still needs.
    pub(crate) fn from(&self) -> Seq {
        lock(&self.0).values().min().copied().unwrap_or(Seq(u64::MAX))
    }
}

/// The preceding event, because membership entries may lie between it and the next.
fn before(event: Seq) -> Seq {
    Seq(event.0.saturating_sub(1))
}

/// A reader's pin. Events that it has yet to read are kept until it is dropped.
#[derive(Debug)]
pub struct HistoryPin {
    readers: Arc<HistoryPins>,
    number: u64,
}

impl HistoryPin {
    /// Advances the pin: all events before `next` have been read.
    pub fn advance(&self, next: Seq) {
        lock(&self.readers.0).insert(self.number, before(next));
    }
}

impl Drop for HistoryPin {
    fn drop(&mut self) {
        lock(&self.readers.0).remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowest_reader_pins_history_until_it_finishes() {
        let readers = Arc::new(HistoryPins::default());
        assert_eq!(readers.from(), Seq(u64::MAX));
        let (slow, fast) = (readers.pin(Seq(5)), readers.pin(Seq(1)));
        assert_eq!(readers.from(), Seq(0));
        fast.advance(Seq(90));
        assert_eq!(readers.from(), Seq(4));
        drop(slow);
        let late = readers.pin(Seq(70));
        assert_eq!(readers.from(), Seq(69));
        let mut done = 0;
        assert!(
            !readers.run_if_unpinned(Seq(70), || done += 1)
                && readers.run_if_unpinned(Seq(69), || done += 1)
        );
        assert_eq!(done, 1);
        drop((fast, late));
        assert_eq!(readers.from(), Seq(u64::MAX));
    }
}
