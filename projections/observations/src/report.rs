//! What one node has reported for an hour, or the summary of its day.

use crate::node_numbers::NodeNumbers;
use crate::record::{Counters, Record, RecordKey, Service, Vantage};
use crate::time::Window;
use cvlan_base::flows::HOUR_MS;
use cvlan_proto::v1;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Report {
    /// Sorted by key.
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
    pub fn merge(&mut self, other: &v1::FlowReport, nodes: &NodeNumbers, position: u64) -> bool {
        let records = other.records.iter().filter_map(|record| {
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
                time: time_of(record, hour_of(other)),
                changed: position,
            })
        });
        let mut added = Vec::new();
        for record in records {
            let index = self.records.binary_search_by(|kept| kept.key.cmp(&record.key)).ok();
            match index.and_then(|index| self.records.get_mut(index)) {
                Some(kept) => kept.merge(&record),
                None => added.push(record),
            }
        }
        self.records.extend(added);
        self.records.sort_by_key(|record| record.key);
        self.records.dedup_by(|later, kept| {
            let is_copy = later.key == kept.key;
            if is_copy {
                kept.merge(later);
            }
            is_copy
        });

        let earlier_losses = self.losses.clone();
        for loss in &other.losses {
            let Some(kept) = self.losses.iter_mut().find(|kept| kept.cause == loss.cause) else {
                self.losses.push(loss.clone());
                continue;
            };
            kept.since_ms = kept.since_ms.min(loss.since_ms);
            kept.until_ms = kept.until_ms.max(loss.until_ms);
            kept.connections = kept.connections.max(loss.connections);
        }
        self.losses != earlier_losses || self.records.iter().any(|it| it.changed == position)
    }

    pub fn into_proto(self, run: u64, hour: Window, nodes: &NodeNumbers) -> v1::FlowReport {
        let second = |time_ms: u64| ((time_ms - hour.since_ms) / 1000) as u32;
        let record = |Record { key, counters, time, vantage, .. }| v1::FlowRecord {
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
        };
        v1::FlowReport {
            run,
            hour: (hour.since_ms / HOUR_MS) as u32,
            records: self.records.into_iter().map(record).collect(),
            losses: self.losses,
        }
    }
}
