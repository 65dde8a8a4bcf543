//! Gives records the names and owners of their time.

use crate::record::{Counters, Service, Vantage, end_of_second};
use crate::report::{hour_of, time_of};
use crate::store::Store;
use crate::time::{Window, timestamp};
use crate::timeline::{SubjectKey, Timeline};
use cvlan_base::flows::End;
use cvlan_base::id::{CvlanId, NodeId, TenantId};
use cvlan_proto::v1::{self, FlowSubject};
use std::sync::Arc;
use uuid::Uuid;

/// An end of conversations. A node is another party after a change of its name, owner, tags or address.
#[derive(Clone, Debug, PartialEq)]
pub struct Party {
    pub end: End,
    /// For an external address, that of its reporter.
    pub cvlan: CvlanId,
    /// The node at that time, and as it was last seen.
    pub then: Option<Arc<FlowSubject>>,
    pub last: Option<Arc<FlowSubject>>,
}

impl Party {
    pub(crate) fn at(timeline: &Timeline, end: End, cvlan: CvlanId, time_ms: u64) -> Self {
        let end = timeline.resolve(end, time_ms);
        let End::Node(id) = end else { return Self { end, cvlan, then: None, last: None } };
        let key = SubjectKey::Node(id);
        // Equal descriptions share their first entry, whose time then identifies the party.
        let then = timeline.nearest(key, time_ms).and_then(|then| {
            timeline.entries(key).iter().find(|entry| identity(entry) == identity(then))
        });
        Self {
            end,
            cvlan: then.map_or(cvlan, |then| CvlanId::of(&then.cvlan_id)),
            then: then.cloned(),
            last: timeline.nearest(key, u64::MAX).cloned(),
        }
    }

    pub fn to_proto(&self) -> v1::FlowEnd {
        let named = |name: String| v1::FlowEnd { name, ..Default::default() };
        match (self.end, &self.then) {
            (End::Internet, _) => named("internet".to_owned()),
            (End::Address(it), _) => {
                v1::FlowEnd { address: it.to_string(), ..named(it.to_string()) }
            }
            (End::Node(id), None) => v1::FlowEnd { node_id: id.text(), ..named(id.text()) },
            (End::Node(id), Some(then)) => v1::FlowEnd {
                node_id: id.text(),
                cvlan: then.cvlan.clone(),
                owner: then.owner.clone(),
                owner_id: then.owner_id.clone(),
                tags: then.tags.clone(),
                address: then.ipv4.clone(),
                ..named(then.name.clone())
            },
        }
    }
}

fn identity(node: &FlowSubject) -> impl PartialEq {
    (&node.name, &node.cvlan, &node.owner, &node.owner_id, &node.tags, &node.ipv4, &node.ipv6)
}

/// A time in which a reporter's records are incomplete.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    pub reporter: NodeId,
    /// As in `FlowGap`.
    pub cause: String,
    pub time: Window,
    pub connections: u64,
}

impl Gap {
    pub fn to_proto(&self, timeline: &Timeline) -> v1::FlowGap {
        let node = timeline.nearest(SubjectKey::Node(self.reporter), self.time.since_ms);
        v1::FlowGap {
            node_id: self.reporter.text(),
            name: node.map_or_else(|| self.reporter.text(), |node| node.name.clone()),
            cause: self.cause.clone(),
            since: Some(timestamp(self.time.since_ms)),
            until: Some(timestamp(self.time.until_ms)),
            connections: self.connections,
        }
    }
}

/// A flow without its ends, its rule and its reporters.
pub(crate) fn flow(
    service: Service,
    is_denied: bool,
    counters: Counters,
    time: Window,
) -> v1::Flow {
    v1::Flow {
        port: service.to_string(),
        verdict: if is_denied { "deny" } else { "allow" }.to_owned(),
        connections: counters.connections,
        packets_sent: counters.packets_sent,
        bytes_sent: counters.bytes_sent,
        packets_received: counters.packets_received,
        bytes_received: counters.bytes_received,
        first_at: Some(timestamp(time.since_ms)),
        last_at: Some(timestamp(time.until_ms)),
        ..Default::default()
    }
}

/// One report, for a sink.
#[derive(Debug, Default)]
pub struct Described {
    pub reporter: v1::FlowEnd,
    /// One for each record.
    pub flows: Vec<v1::Flow>,
    /// One for each loss.
    pub gaps: Vec<v1::FlowGap>,
}

impl Store {
    pub fn describe(&self, tenant: TenantId, flows: &v1::ObservedFlows) -> Described {
        let Some(report) = &flows.report else { return Described::default() };
        let timeline = self.timeline(tenant);
        let hour = hour_of(report);
        let reporter = NodeId(Uuid::from_slice(&flows.reporter).unwrap_or_default());
        let named =
            |end, time_ms| Party::at(&timeline, end, CvlanId::default(), time_ms).to_proto();

        let flows = report.records.iter().map(|record| {
            let time = time_of(record, hour);
            let at_ms = end_of_second(time.since_ms);
            v1::Flow {
                from: End::parse(&record.initiator).map(|end| named(end, at_ms)),
                to: End::parse(&record.responder).map(|end| named(end, at_ms)),
                rule: timeline.rule_name(record.rule, record.denied, at_ms),
                reported_by: vec![Vantage::of(record.vantage).as_str().to_owned()],
                ..flow(Service::of(record), record.denied, Counters::of(record), time)
            }
        });
        let gaps = report.losses.iter().map(|loss| Gap {
            reporter,
            cause: loss.cause.clone(),
            time: Window { since_ms: loss.since_ms, until_ms: loss.until_ms },
            connections: loss.connections,
        });
        Described {
            reporter: named(End::Node(reporter), hour.until_ms),
            flows: flows.collect(),
            gaps: gaps.map(|gap| gap.to_proto(&timeline)).collect(),
        }
    }
}
