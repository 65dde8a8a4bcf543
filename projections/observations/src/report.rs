//! What one node has reported for an hour, or the summary of its day.

use crate::clock;
use crate::division::{Division, Step, encode_parts};
use crate::node_numbers::NodeNumbers;
use crate::record::{Counters, Record, RecordKey, Service, Vantage, end_of_second};
use crate::time::Window;
use crate::timeline::Timeline;
use cvlan_base::flows::{End, HOUR_MS};
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::ops::Range;

/// What the ends of a tenant's records stand for.
#[derive(Clone, Copy)]
pub(crate) struct Names<'s> {
    pub nodes: &'s NodeNumbers,
    pub timeline: &'s Timeline,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Report {
    /// Sorted by key. The parts of a divided record share theirs, and have the oldest first.
    pub records: Vec<Record>,
    pub losses: Vec<v1::FlowLoss>,
}

pub fn hour_of(report: &v1::FlowReport) -> Window {
    Window::period(u64::from(report.hour) * HOUR_MS, HOUR_MS)
}

pub(crate) fn time_of(record: &v1::FlowRecord, hour: Window) -> Window {
    let time_ms = |second: u32| hour.since_ms + (u64::from(second) * 1000).min(HOUR_MS - 1000);
    Window { since_ms: time_ms(record.first_s), until_ms: time_ms(record.last_s) }
}

impl Report {
    /// Merges another copy. No total shrinks, so a reporter cannot erase what it has reported. Returns true if a total
    /// has grown.
    pub fn merge(&mut self, other: &v1::FlowReport, names: Names, position: u64) -> bool {
        let has_new_loss = self.merge_losses(&other.losses);
        let hour = hour_of(other);
        let offset_ms = clock::offset_ms(&self.losses, hour);
        let mut added = Vec::new();
        let mut divided = BTreeMap::<RecordKey, Vec<Record>>::new();
        for copy in &other.records {
            let Some(record) = parse_record(copy, hour, names.nodes, position) else { continue };
            let ends =
                [&copy.initiator, &copy.responder].into_iter().filter_map(|it| End::parse(it));
            let changes =
                ends.flat_map(|end| names.timeline.changes_ms(end, hour.shifted(offset_ms)));
            let mut changes_ms =
                Vec::from_iter(changes.map(|ms| ms.saturating_add_signed(-offset_ms)));
            let range = self.parts_of(record.key);
            match self.records.get_mut(range).unwrap_or_default() {
                [] if changes_ms.is_empty() => added.push(record),
                [kept] if changes_ms.is_empty() => kept.merge(&record),
                kept => {
                    changes_ms.sort_unstable();
                    let parts = divided.entry(record.key).or_insert_with(|| kept.to_vec());
                    let division = Division { hour, changes_ms };
                    let merged = division.merge(parts, record, Step::all_of(copy, hour));
                    if parts
                        .iter()
                        .map(|it| Record { changed: position, ..*it })
                        .ne(merged.iter().copied())
                    {
                        *parts = merged;
                    }
                }
            }
        }
        added.sort_by_key(|record| record.key);
        added.dedup_by(|later, kept| {
            let is_copy = later.key == kept.key;
            if is_copy {
                kept.merge(later);
            }
            is_copy
        });

        self.records.retain(|record| !divided.contains_key(&record.key));
        self.records.extend(added.into_iter().chain(divided.into_values().flatten()));
        self.records.sort_by_key(|record| record.key);
        self.remove_erased(hour, names);
        has_new_loss || self.records.iter().any(|it| it.changed == position)
    }

    fn parts_of(&self, key: RecordKey) -> Range<usize> {
        let start = self.records.partition_point(|record| record.key < key);
        start..start + self.records.iter().skip(start).take_while(|it| it.key == key).count()
    }

    /// An erased part stays beside another owner's, whose running totals include it. No reader shows it.
    pub fn remove_erased(&mut self, hour: Window, Names { nodes, timeline }: Names) {
        if !timeline.has_erased() {
            return;
        }
        let offset_ms = clock::offset_ms(&self.losses, hour);
        let is_erased = |part: &Record| {
            let time = part.time.shifted(offset_ms);
            let times = [time.since_ms, time.until_ms].map(end_of_second);
            let mut ends = [part.key.from, part.key.to].into_iter().map(|end| nodes.end(end));
            ends.any(|end| times.iter().all(|ms| timeline.is_erased(end, *ms)))
        };
        let records = self.records.chunk_by(|a, b| a.key == b.key);
        self.records =
            records.filter(|parts| !parts.iter().all(is_erased)).flatten().copied().collect();
    }

    /// Returns true if a loss has grown.
    fn merge_losses(&mut self, losses: &[v1::FlowLoss]) -> bool {
        let earlier_losses = self.losses.clone();
        let is_new = *self == Self::default();
        for loss in losses.iter().filter(|loss| is_new || !clock::is_offset(loss)) {
            let Some(kept) = self.losses.iter_mut().find(|kept| kept.cause == loss.cause) else {
                self.losses.push(loss.clone());
                continue;
            };
            kept.since_ms = kept.since_ms.min(loss.since_ms);
            kept.until_ms = kept.until_ms.max(loss.until_ms);
            kept.connections = kept.connections.max(loss.connections);
        }
        self.losses != earlier_losses
    }

    pub fn into_proto(self, run: u64, hour: Window, nodes: &NodeNumbers) -> v1::FlowReport {
        let second = |time_ms: u64| ((time_ms - hour.since_ms) / 1000) as u32;
        let record = |Record { key, counters, time, vantage, .. }, steps| v1::FlowRecord {
            initiator: nodes.end(key.from).to_bytes(),
            responder: nodes.end(key.to).to_bytes(),
            protocol: key.service.protocol.into(),
            port: key.service.port.into(),
            folded: key.service.is_folded,
            denied: key.is_denied,
            rule: key.rule,
            connections: counters.connections,
            packets_sent: counters.packets_sent,
            bytes_sent: counters.bytes_sent,
            packets_received: counters.packets_received,
            bytes_received: counters.bytes_received,
            first_s: second(time.since_ms),
            last_s: second(time.until_ms),
            vantage: vantage as u32,
            steps,
        };
        let records = self.records.chunk_by(|a, b| a.key == b.key).filter_map(|parts| {
            Some(record(parts.iter().copied().reduce(Record::sum)?, encode_parts(parts, hour)))
        });
        v1::FlowReport {
            run,
            hour: (hour.since_ms / HOUR_MS) as u32,
            records: records.collect(),
            losses: self.losses,
        }
    }
}

fn parse_record(
    record: &v1::FlowRecord,
    hour: Window,
    nodes: &NodeNumbers,
    position: u64,
) -> Option<Record> {
    Some(Record {
        key: RecordKey {
            service: Service::of(record),
            from: nodes.stored_end(&record.initiator)?,
            to: nodes.stored_end(&record.responder)?,
            is_denied: record.denied,
            rule: record.rule,
        },
        vantage: Vantage::of(record.vantage),
        counters: Counters::of(record),
        time: time_of(record, hour),
        changed: position,
    })
}
