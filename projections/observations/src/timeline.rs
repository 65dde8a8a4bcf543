//! What a tenant's nodes, rules and CVLANs were at each time. The log has the same facts, but each time costs a replay there.

use crate::time::Window;
use cvlan_base::flows::End;
use cvlan_base::id::{CvlanId, NodeId};
use cvlan_proto::v1::FlowSubject;
use imbl::{OrdMap, OrdSet};
use std::net::IpAddr;
use std::sync::Arc;
use uuid::Uuid;

/// `FlowSubject.key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubjectKey {
    Node(NodeId),
    /// Number 0 allows the traffic of a tenant without rules of its own.
    Rule(u32),
    Cvlan(CvlanId),
}

impl SubjectKey {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (1, id) => Some(Self::Node(NodeId(Uuid::from_slice(id).ok()?))),
            (2, number) => Some(Self::Rule(u32::from_be_bytes(number.try_into().ok()?))),
            (3, id) => Some(Self::Cvlan(CvlanId(Uuid::from_slice(id).ok()?))),
            _ => None,
        }
    }

    pub fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::Node(id) => [&[1][..], id.0.as_bytes()].concat(),
            Self::Rule(number) => [&[2][..], &number.to_be_bytes()].concat(),
            Self::Cvlan(id) => [&[3][..], id.0.as_bytes()].concat(),
        }
    }
}

/// A clone is cheap.
#[derive(Clone, Default)]
pub struct Timeline {
    /// Oldest first. An entry without a name ends the one before it.
    subjects: OrdMap<SubjectKey, Vec<Arc<FlowSubject>>>,
    /// The nodes that have had each address.
    holders: OrdMap<IpAddr, OrdSet<NodeId>>,
}

fn addresses(subject: &FlowSubject) -> impl Iterator<Item = IpAddr> {
    [&subject.ipv4, &subject.ipv6].into_iter().filter_map(|text| text.parse().ok())
}

impl Timeline {
    pub fn insert(&mut self, subject: Arc<FlowSubject>) {
        let Some(key) = SubjectKey::parse(&subject.key) else { return };
        if let SubjectKey::Node(id) = key {
            for address in addresses(&subject) {
                self.holders.entry(address).or_default().insert(id);
            }
        }

        let entries = self.subjects.entry(key).or_default();
        entries.retain(|entry| entry.since_ms != subject.since_ms);
        let index = entries.partition_point(|entry| entry.since_ms < subject.since_ms);
        entries.insert(index, subject);
    }

    pub fn keys(&self) -> impl Iterator<Item = SubjectKey> {
        self.subjects.keys().copied()
    }

    pub fn entries(&self, key: SubjectKey) -> &[Arc<FlowSubject>] {
        self.subjects.get(&key).map_or(&[], Vec::as_slice)
    }

    /// The descriptions that overlap the window, each with its part of it.
    pub fn spans(
        &self,
        key: SubjectKey,
        window: Window,
    ) -> impl Iterator<Item = (Window, &Arc<FlowSubject>)> {
        let entries = self.entries(key);
        let ends = entries.iter().skip(1).map(|next| next.since_ms - 1).chain([u64::MAX]);
        let described = entries.iter().zip(ends).filter(|(entry, _)| !entry.name.is_empty());
        described.filter_map(move |(entry, until_ms)| {
            Some((window.intersection(Window { since_ms: entry.since_ms, until_ms })?, entry))
        })
    }

    /// The last description up to that time, or else the first. Clocks differ, and packets outlive a deletion.
    pub fn nearest(&self, key: SubjectKey, time_ms: u64) -> Option<&Arc<FlowSubject>> {
        let mut described = self.entries(key).iter().filter(|entry| !entry.name.is_empty());
        described.clone().rfind(|entry| entry.since_ms <= time_ms).or_else(|| described.next())
    }

    /// Replaces an address with the node that had it then. A reporter lacks the peers that the rules hide from it.
    pub fn resolve(&self, end: End, time_ms: u64) -> End {
        let End::Address(address) = end else { return end };
        let moment = Window { since_ms: time_ms, until_ms: time_ms };
        let holder = self.holders.get(&address).into_iter().flatten().find(|id| {
            let mut spans = self.spans(SubjectKey::Node(**id), moment);
            spans.any(|(_, subject)| addresses(subject).any(|own| own == address))
        });
        holder.map_or(end, |id| End::Node(*id))
    }

    /// Returns true if a node has had the address at any time.
    pub(crate) fn was_assigned(&self, address: IpAddr) -> bool {
        self.holders.contains_key(&address)
    }

    pub(crate) fn rule_name(&self, number: u32, is_denied: bool, time_ms: u64) -> String {
        match self.nearest(SubjectKey::Rule(number), time_ms) {
            _ if number == 0 && is_denied => String::new(),
            Some(rule) => rule.name.clone(),
            None => format!("#{number}"),
        }
    }

    /// The number of a subject's first entries that describe no time from `since_ms` on.
    pub(crate) fn expired_count(&self, key: SubjectKey, since_ms: u64) -> usize {
        let mut earlier = self.entries(key).iter().enumerate();
        let last = earlier.rfind(|(_, entry)| entry.since_ms < since_ms);
        last.map_or(0, |(index, entry)| index + usize::from(entry.name.is_empty()))
    }
}
