//! The result of a seed.

use crate::ledger::Violation;
use crate::trace::Mark;
use std::collections::BTreeMap;

/// Events of a simulation, counted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(BTreeMap<&'static str, u64>);

impl Tally {
    /// Increments a counter.
    pub fn increment(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Adds `n` to a counter.
    pub fn add(&mut self, what: &'static str, n: u64) {
        if n > 0 {
            *self.0.entry(what).or_default() += n;
        }
    }

    /// Keeps the largest value of a measurement.
    pub fn record_max(&mut self, what: &'static str, n: u64) {
        let current_max = self.0.entry(what).or_default();
        *current_max = n.max(*current_max);
    }

    /// Returns a count, or 0 if it never happened.
    pub fn get(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or_default()
    }

    /// Adds another seed's counts.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, n)| self.add(what, *n));
    }

    /// Formats all counts on one line, sorted by name.
    pub fn line(&self) -> String {
        let all: Vec<String> = self.0.iter().map(|(what, n)| format!("{what} {n}")).collect();
        all.join(", ")
    }
}

/// The result of one seed.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// Hash over the trace.
    pub digest: [u8; 32],
    /// Number of trace lines.
    pub lines: u64,
    /// The trace, if it was kept.
    pub text: Option<String>,
    /// The marks of the diagram, if the trace was kept.
    pub marks: Vec<Mark>,
    /// The fault schedule, one line per fault.
    pub faults: Vec<String>,
    /// Virtual time, ms.
    pub virtual_ms: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    /// Counts of its events.
    pub counts: Tally,
}
