//! What a tenant's nodes, rules and CVLANs were at each time. The log has the same facts, but each time costs a replay there.

use crate::record::Service;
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
    /// The nodes that have an erased entry.
    erased: OrdSet<NodeId>,
}

/// The fields whose change starts new totals.
pub(crate) fn identity(node: &FlowSubject) -> impl PartialEq {
    (&node.name, &node.cvlan, &node.owner, &node.owner_id, &node.tags, &node.ipv4, &node.ipv6)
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
            self.erased.extend(subject.erased.then_some(id));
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

    /// The node that an end was at that time.
    fn node_at(&self, end: End, time_ms: u64) -> Option<&FlowSubject> {
        let End::Node(id) = self.resolve(end, time_ms) else { return None };
        Some(self.nearest(SubjectKey::Node(id), time_ms)?)
    }

    /// The times within the window at which an end got another identity.
    pub(crate) fn changes_ms(&self, end: End, window: Window) -> impl Iterator<Item = u64> {
        let node = if let End::Node(id) = end { Some(id) } else { None };
        let holders =
            if let End::Address(address) = end { self.holders.get(&address) } else { None };
        let nodes = node.into_iter().chain(holders.into_iter().flatten().copied());
        let times = nodes.flat_map(|id| self.entries(SubjectKey::Node(id))).map(|it| it.since_ms);
        let at = move |ms| self.node_at(end, ms).map(|node| (&node.key, identity(node)));
        times.filter(move |ms| {
            window.since_ms < *ms && *ms <= window.until_ms && at(ms - 1) != at(*ms)
        })
    }

    pub(crate) fn has_erased(&self) -> bool {
        !self.erased.is_empty()
    }

    pub(crate) fn is_erased(&self, end: End, time_ms: u64) -> bool {
        !matches!(end, End::Node(id) if !self.erased.contains(&id))
            && self.node_at(end, time_ms).is_some_and(|node| node.erased)
    }

    /// The descriptions whose flows were erased, each with its part of the window.
    pub fn erased(&self, window: Window) -> impl Iterator<Item = (NodeId, Window, &FlowSubject)> {
        self.erased.iter().flat_map(move |id| {
            let spans = self.spans(SubjectKey::Node(*id), window).filter(|(_, node)| node.erased);
            spans.map(move |(time, node)| (*id, time, &**node))
        })
    }

    /// The time up to which a CVLAN's flows were lost with their store. A store that saw the switch refutes a newer one.
    pub fn lost_until_ms(&self, cvlan: CvlanId) -> Option<u64> {
        let entries =
            self.entries(SubjectKey::Cvlan(cvlan)).iter().filter(|it| !it.name.is_empty());
        let until_ms =
            entries.clone().map(|entry| entry.lost_until_ms).filter(|ms| *ms > 0).min()?;
        let mut earlier = entries.filter(|entry| entry.since_ms < until_ms);
        earlier.all(|entry| entry.lost_until_ms > 0).then_some(until_ms)
    }

    /// Returns true if a node has had the address at any time.
    pub(crate) fn was_assigned(&self, address: IpAddr) -> bool {
        self.holders.contains_key(&address)
    }

    pub(crate) fn rule_name(
        &self,
        number: u32,
        is_denied: bool,
        service: Service,
        time_ms: u64,
    ) -> String {
        match self.nearest(SubjectKey::Rule(number), time_ms) {
            _ if number == 0 && is_denied => String::new(),
            // A folded record has the number 0, whichever rules allowed it.
            Some(rule) if service.is_folded && !self.had_rule(&rule.name, time_ms) => String::new(),
            Some(rule) => rule.name.clone(),
            None => format!("#{number}"),
        }
    }

    fn had_rule(&self, name: &str, time_ms: u64) -> bool {
        let moment = Window { since_ms: time_ms, until_ms: time_ms };
        let rules = self.subjects.range(SubjectKey::Rule(1)..=SubjectKey::Rule(u32::MAX));
        let mut named = rules.filter(|(_, entries)| entries.iter().any(|rule| rule.name == name));
        named.any(|(key, _)| self.spans(*key, moment).any(|(_, rule)| rule.name == name))
    }

    /// The number of a subject's first entries that describe no time from `since_ms` on.
    pub(crate) fn expired_count(&self, key: SubjectKey, since_ms: u64) -> usize {
        let mut earlier = self.entries(key).iter().enumerate();
        let last = earlier.rfind(|(_, entry)| entry.since_ms < since_ms);
        last.map_or(0, |(index, entry)| index + usize::from(entry.name.is_empty()))
    }
}
