//! Divides a record's totals where one of its ends changes its name, owner, tags or address.
//!
//! ```text
//!  running totals:   2    3  │  4    8      of all copies, and of their steps
//!                          change
//!  parts:                 3  │       5      the growth up to the highest total of each identity
//! ```
//! The parts follow from the set of totals, so neither the order of the copies nor a repeat matters. A reporter before version 0.5
//! sends no steps, and its totals are divided between two of its reports.

use crate::record::{Counters, Record, end_of_second};
use crate::report::time_of;
use crate::time::Window;
use cvlan_proto::{Message, v1};

/// An increment of a record's counters. Its times are in milliseconds.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    pub time: Window,
    pub counters: Counters,
}

impl Step {
    fn of(part: &Record) -> Self {
        Self { time: part.time.shifted(999), counters: part.counters }
    }

    /// Steps that contradict their record are ignored.
    pub fn all_of(record: &v1::FlowRecord, hour: Window) -> Vec<Self> {
        let time = time_of(record, hour);
        let whole = Self { time: time.shifted(999), counters: Counters::of(record) };
        let items = v1::FlowSteps::decode(&*record.steps).unwrap_or_default().items;
        let steps = Vec::from_iter(items.iter().map(|step| Self::from_proto(step, hour)));

        let times = steps.iter().flat_map(|step| [step.time.since_ms, step.time.until_ms]);
        let is_ordered =
            [time.since_ms].into_iter().chain(times).chain([whole.time.until_ms]).is_sorted();
        let sum = steps.iter().map(|step| step.counters).reduce(Counters::sum);
        if is_ordered && sum == Some(whole.counters) { steps } else { vec![whole] }
    }

    fn from_proto(step: &v1::FlowStep, hour: Window) -> Self {
        let [since_ms, until_ms] =
            [step.first_ms, step.last_ms].map(|ms| hour.since_ms + u64::from(ms));
        let counters = Counters {
            connections: step.connections,
            packets_sent: step.packets_sent,
            bytes_sent: step.bytes_sent,
            packets_received: step.packets_received,
            bytes_received: step.bytes_received,
        };
        Self { time: Window { since_ms, until_ms }, counters }
    }

    fn to_proto(self, hour: Window) -> v1::FlowStep {
        let Self { time, counters } = self;
        v1::FlowStep {
            first_ms: (time.since_ms - hour.since_ms) as u32,
            last_ms: (time.until_ms - hour.since_ms) as u32,
            connections: counters.connections,
            packets_sent: counters.packets_sent,
            bytes_sent: counters.bytes_sent,
            packets_received: counters.packets_received,
            bytes_received: counters.bytes_received,
        }
    }
}

/// `FlowRecord.steps` for the parts of one record.
pub(crate) fn encode_parts(parts: &[Record], hour: Window) -> Vec<u8> {
    let steps = parts.iter().filter(|_| parts.len() > 1).map(|part| Step::of(part).to_proto(hour));
    v1::FlowSteps { items: steps.collect() }.encode_to_vec()
}

/// A running total. Its times are whole seconds.
#[derive(Clone, Copy)]
struct Total {
    counters: Counters,
    /// From the first packet of its identity, as far as that is known, to its last packet.
    time: Window,
}

/// The changes of one record's ends, on the reporter's clock.
pub(crate) struct Division {
    pub hour: Window,
    /// Sorted.
    pub changes_ms: Vec<u64>,
}

impl Division {
    /// The parts after another copy of the record.
    pub fn merge(&self, parts: &[Record], copy: Record, steps: Vec<Step>) -> Vec<Record> {
        let mut totals = self.totals(parts.iter().map(Step::of));
        totals.extend(self.totals(steps.into_iter()));
        totals.sort_by_key(|total| total.time.until_ms);
        let first_ms = totals.iter().map(|total| total.time.since_ms).min().unwrap_or_default();
        let vantage = parts.iter().map(|part| part.vantage).fold(copy.vantage, Ord::min);

        // If even the earliest total spans a change, it stays apart, so that later packets have their own identity.
        let earliest_ms = totals.first().map(|total| total.time.until_ms);
        let undivided_ms = earliest_ms.filter(|ms| self.start_ms(*ms) > first_ms);
        let part_of =
            |it: &Total| (self.start_ms(it.time.until_ms), Some(it.time.until_ms) == undivided_ms);

        let mut merged = Vec::<Record>::new();
        let mut counted = Counters::default();
        for group in totals.chunk_by(|a, b| part_of(a) == part_of(b)) {
            let highest = group.iter().map(|total| total.counters).fold(counted, Counters::max);
            let until_ms = group.last().map_or(first_ms, |total| total.time.until_ms);
            let since_ms = merged.last().map_or(first_ms, |before| {
                let earliest_ms = self.start_ms(until_ms).max(before.time.until_ms + 1000);
                group.iter().map(|total| total.time.since_ms).fold(earliest_ms, u64::max)
            });
            if highest != counted {
                let time = Window { since_ms, until_ms };
                merged.push(Record { counters: highest.without(counted), time, vantage, ..copy });
            }
            counted = highest;
        }
        merged
    }

    fn totals(&self, steps: impl Iterator<Item = Step>) -> Vec<Total> {
        let mut totals = Vec::<Total>::new();
        for Step { time, mut counters } in steps {
            let until_ms = self.second_of(time.until_ms);
            let mut since_ms = self.second_of(time.since_ms);
            if let Some(before) = totals.last() {
                counters = counters.sum(before.counters);
                if before.time.until_ms >= self.start_ms(until_ms) {
                    since_ms = before.time.since_ms;
                }
            }
            totals.push(Total { counters, time: Window { since_ms, until_ms } });
        }
        totals
    }

    /// A second has the identity of its end, so a packet before a change counts for the second before.
    fn second_of(&self, time_ms: u64) -> u64 {
        let second = Window::period(time_ms, 1000);
        let precedes_change =
            self.changes_ms.iter().any(|ms| time_ms < *ms && *ms <= second.until_ms);
        second
            .since_ms
            .saturating_sub(if precedes_change { 1000 } else { 0 })
            .max(self.hour.since_ms)
    }

    /// The first second with the identity of this one.
    fn start_ms(&self, second_ms: u64) -> u64 {
        let change = self.changes_ms.iter().rfind(|ms| **ms <= end_of_second(second_ms));
        change.map_or(0, |ms| Window::period(*ms, 1000).since_ms)
    }
}
