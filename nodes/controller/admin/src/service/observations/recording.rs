//! Converts the conversations of the store for the analyses of `cvlan-traffic`.

use crate::service::observations::flows::Recorded;
use cvlan_core::flows::End;
use cvlan_core::id::NodeId;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::state::TenantState;
use cvlan_observations::{Conversation, SubjectKey, Traffic, end_of_second};
use cvlan_proto::v1::FlowSubject;
use cvlan_traffic::recording::{Exchange, Host, Recording, Target, departed_node};
use std::collections::HashMap;

/// Its exchanges have the order of the conversations.
pub fn take_recording(recorded: &mut Recorded) -> Recording {
    let Recorded { traffic, tenant, missing, window, .. } = recorded;
    let mut builder =
        Builder { tenant, traffic, recording: std::mem::take(missing), hosts: HashMap::new() };
    let erased =
        traffic.timeline.erased(*window).map(|(id, _, then)| builder.identify(id, then)).collect();
    let conversations = traffic.conversations.iter().enumerate();
    let exchanges = conversations.map(|(index, it)| builder.exchange(index, it)).collect();
    Recording { exchanges, erased, ..builder.recording }
}

struct Builder<'r> {
    tenant: &'r TenantState,
    traffic: &'r Traffic,
    recording: Recording,
    /// By node, and the time of its description.
    hosts: HashMap<(NodeId, u64), Host>,
}

impl Builder<'_> {
    fn exchange(&mut self, index: usize, conversation: &Conversation) -> Exchange {
        let Conversation { from, to, service, is_denied, counters, first_ms, last_ms, .. } =
            *conversation;
        let target = if service.is_folded {
            Target::Folded
        } else {
            Target::of(service.protocol, service.port)
        };
        Exchange {
            from: self.host(from, first_ms),
            to: self.host(to, first_ms),
            last_pair: [from, to].map(|party| self.host(party, last_ms)),
            target,
            is_denied,
            is_answered: conversation
                .reports()
                .any(|it| target.is_answered(it.connections, it.packets_received)),
            reporters: conversation.vantages(),
            rules: self.traffic.deciding_rules(index),
            connections: counters.connections,
            packets_sent: counters.packets_sent,
            first_ms,
            last_ms,
        }
    }

    fn host(&mut self, party: usize, time_ms: u64) -> Host {
        let party = self.traffic.party(party);
        match party.end {
            End::Node(id) => {
                let then =
                    self.traffic.timeline.nearest(SubjectKey::Node(id), end_of_second(time_ms));
                then.map_or(Host::Node(id), |then| self.identify(id, then))
            }
            End::Address(address) => Host::Address(party.cvlan, address),
            End::Internet => Host::Internet(party.cvlan),
        }
    }

    fn identify(&mut self, id: NodeId, then: &FlowSubject) -> Host {
        *self.hosts.entry((id, then.since_ms)).or_insert_with(|| {
            yield_point();
            if !self.tenant.nodes.contains_key(&id) {
                let last = self
                    .traffic
                    .timeline
                    .nearest(SubjectKey::Node(id), u64::MAX)
                    .map_or(then, |it| it);
                self.recording.departed.insert(id, departed_node(self.tenant.record.id, id, last));
            }
            self.recording.identify(self.tenant, id, then)
        })
    }
}
