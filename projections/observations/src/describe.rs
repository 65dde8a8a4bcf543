//! Gives records the names and owners of their time.

use crate::clock;
use crate::division::Step;
use crate::record::{Counters, Service, Vantage, end_of_second};
use crate::report::hour_of;
use crate::store::Store;
use crate::time::{Window, timestamp};
use crate::timeline::{SubjectKey, Timeline, identity};
use cvlan_base::flows::{End, Family};
use cvlan_base::id::{CvlanId, NodeId, TenantId};
use cvlan_proto::v1::{self, FlowSubject};
use std::net::IpAddr;
use std::sync::Arc;
use uuid::Uuid;

/// An end of conversations. A node is another party after a change of its name, owner, tags or address.
#[derive(Clone, Debug, PartialEq)]
pub struct Party {
    pub end: End,
    /// For an external address, that of its reporter.
    pub cvlan: CvlanId,
    /// The node at that time.
    pub then: Option<Arc<FlowSubject>>,
}

impl Party {
    pub(crate) fn at(timeline: &Timeline, end: End, cvlan: CvlanId, time_ms: u64) -> Self {
        let end = timeline.resolve(end, time_ms);
        let End::Node(id) = end else { return Self { end, cvlan, then: None } };
        let key = SubjectKey::Node(id);
        // Equal descriptions share their first entry, whose time then identifies the party.
        let then = timeline.nearest(key, time_ms).and_then(|then| {
            timeline.entries(key).iter().find(|entry| identity(entry) == identity(then))
        });
        Self {
            end,
            cvlan: then.map_or(cvlan, |then| CvlanId::of(&then.cvlan_id)),
            then: then.cloned(),
        }
    }

    pub fn is_erased(&self) -> bool {
        self.then.as_ref().is_some_and(|then| then.erased)
    }

    pub fn address(&self, family: Family) -> Option<IpAddr> {
        match (self.end, family) {
            (End::Address(address), _) => (Family::of(address) == family).then_some(address),
            (_, Family::Ipv4) => self.then.as_ref()?.ipv4.parse().ok(),
            (_, Family::Ipv6) => self.then.as_ref()?.ipv6.parse().ok(),
        }
    }

    /// It has the address of this family.
    pub(crate) fn to_proto_for(&self, family: Option<Family>) -> v1::FlowEnd {
        let end = self.to_proto();
        match family.and_then(|family| self.address(family)) {
            Some(address) => v1::FlowEnd { address: address.to_string(), ..end },
            None => end,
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
    /// The parts of each record. An erased one is `None`.
    pub flows: Vec<Vec<Option<v1::Flow>>>,
    /// One for each loss.
    pub gaps: Vec<v1::FlowGap>,
}

/// The totals of a record for one identity of its ends.
#[derive(Clone, Debug)]
pub struct Part {
    pub from: Party,
    pub to: Party,
    pub service: Service,
    pub is_denied: bool,
    pub rule: String,
    pub vantage: Vantage,
    /// `None` if a reporter before version 0.5 may have summed both families.
    pub family: Option<Family>,
    pub counters: Counters,
    pub time: Window,
}

impl Part {
    fn of(
        timeline: &Timeline,
        report: &v1::FlowReport,
        record: &v1::FlowRecord,
        step: Step,
    ) -> Self {
        let time = step.time.shifted(clock::offset_ms(&report.losses, hour_of(report)));
        let [since_ms, until_ms] = [time.since_ms, time.until_ms].map(|ms| ms - ms % 1000);
        let at_ms = end_of_second(since_ms);
        let ends = [&record.initiator, &record.responder]
            .map(|it| End::parse(it).unwrap_or(End::Internet));
        let [from, to] = ends.map(|end| Party::at(timeline, end, CvlanId::default(), at_ms));

        let of_address = ends.iter().find_map(|end| match end {
            End::Address(address) => Some(Family::of(*address)),
            End::Node(_) | End::Internet => None,
        });
        let lacks_ipv6 = from.then.iter().chain(&to.then).any(|node| node.ipv6.is_empty());
        let service = Service::of(record);
        Self {
            from,
            to,
            service,
            is_denied: record.denied,
            rule: timeline.rule_name(record.rule, record.denied, service, at_ms),
            vantage: Vantage::of(record.vantage),
            family: of_address
                .or(Family::of_run(report.run))
                .or(lacks_ipv6.then_some(Family::Ipv4)),
            counters: step.counters,
            time: Window { since_ms, until_ms },
        }
    }

    pub fn is_erased(&self) -> bool {
        self.from.is_erased() || self.to.is_erased()
    }

    fn to_proto(&self) -> v1::Flow {
        v1::Flow {
            from: Some(self.from.to_proto_for(self.family)),
            to: Some(self.to.to_proto_for(self.family)),
            rule: self.rule.clone(),
            reported_by: vec![self.vantage.as_str().to_owned()],
            ..flow(self.service, self.is_denied, self.counters, self.time)
        }
    }
}

impl Store {
    /// The parts of each record of a report from [`Self::changes`], oldest first.
    pub(crate) fn parts(&self, tenant: TenantId, flows: &v1::ObservedFlows) -> Vec<Vec<Part>> {
        let Some(report) = &flows.report else { return Vec::new() };
        let timeline = self.timeline(tenant);
        let parts = report.records.iter().map(|record| {
            let steps = Step::all_of(record, hour_of(report)).into_iter();
            steps.map(|step| Part::of(&timeline, report, record, step)).collect()
        });
        parts.collect()
    }

    pub fn describe(&self, tenant: TenantId, flows: &v1::ObservedFlows) -> Described {
        let Some(report) = &flows.report else { return Described::default() };
        let timeline = self.timeline(tenant);
        let hour = hour_of(report);
        let reporter = NodeId(Uuid::from_slice(&flows.reporter).unwrap_or_default());
        let named =
            |end, time_ms| Party::at(&timeline, end, CvlanId::default(), time_ms).to_proto();

        let flow = |part: &Part| (!part.is_erased()).then(|| part.to_proto());
        let flows =
            self.parts(tenant, flows).into_iter().map(|parts| parts.iter().map(flow).collect());
        let gaps = report.losses.iter().filter(|loss| !clock::is_offset(loss)).map(|loss| Gap {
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
