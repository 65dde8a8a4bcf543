//! Bounds the work of a graph. It counts steps and not time, so all controllers return the same graph.

use crate::policy::interrupt::yield_point;
use cvlan_base::policy::port::Ports;
use std::cell::Cell;

/// A step is about one allocation and one lookup in a map.
const STEPS_MAX: usize = 10_000_000;
/// The cost of one port range. It also bounds the text of all edges.
const RANGE_STEPS: usize = 4;
/// One step copies this many port ranges.
const RANGES_PER_STEP: usize = 16;

pub(super) struct WorkBudget(Cell<usize>);

impl WorkBudget {
    pub(super) fn new() -> Self {
        Self(Cell::new(STEPS_MAX))
    }

    /// Returns `None` and spends nothing if the work needs more than half of the rest. Cheaper work can then continue.
    pub(super) fn spend(&self, steps: usize) -> Option<()> {
        yield_point();
        let left = self.0.get();
        (steps <= left / 2).then(|| self.0.set(left - steps))
    }

    /// Pays for combining these sets one by one. Each operation copies the ranges of the earlier ones.
    pub(super) fn spend_on_ports<'p>(&self, sets: impl Iterator<Item = &'p Ports>) -> Option<()> {
        let mut ranges = 0;
        let mut copied: usize = 0;
        for ports in sets {
            ranges += ports.tcp().len() + ports.udp().len();
            copied = copied.saturating_add(ranges);
        }
        self.spend(RANGE_STEPS * ranges + copied / RANGES_PER_STEP)
    }
}
