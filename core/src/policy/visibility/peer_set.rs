//! Finds all peers of one machine at once, for a full map or a large change of the rules.
//!
//! Evaluating the rules for each pair would take minutes for the maps of 10,000 distinct machines. An index from each rule to the
//! members at its ends reduces most pairs to one bit of a union.

use super::{Member, Membership, PeerVisibility, Viewer};
use crate::id::NodeId;
use crate::policy::classes::Bits;
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1::AccessRule;
use std::sync::Arc;

#[derive(Debug)]
struct IndexedAllow {
    sources: Bits,
    destinations: Bits,
    /// It opens a port that no rule denies, so its sources and destinations see each other.
    is_decisive: bool,
}

/// By the rule's index; `None` for a deny.
#[derive(Debug)]
pub(super) struct RuleIndex(Vec<Option<IndexedAllow>>);

/// Fails closed, as `Access` does.
fn ports_of<'r>(rules: impl IntoIterator<Item = &'r AccessRule>) -> Ports {
    let mut ports = Ports::default();
    for rule in rules {
        let unknown = |_| if rule.deny { Ports::all() } else { Ports::default() };
        rule.ports.iter().for_each(|text| ports.add(&Ports::parse(text).unwrap_or_else(unknown)));
    }
    ports
}

impl RuleIndex {
    fn of(visibility: &PeerVisibility) -> Self {
        let rules = &visibility.compiled.exact().rules;
        let denied = ports_of(rules.iter().filter(|rule| rule.deny));
        let mut allows = Vec::from_iter(rules.iter().map(|rule| {
            (!rule.deny).then(|| IndexedAllow {
                sources: Bits::with_capacity(visibility.members.len()),
                destinations: Bits::with_capacity(visibility.members.len()),
                is_decisive: visibility.viewer == Viewer::Filtering
                    && !denied.covers(&ports_of([rule])),
            })
        }));

        for (index, member) in visibility.members.iter().enumerate() {
            for sides in member.endpoints() {
                for rule in sides.from.iter() {
                    if let Some(Some(allow)) = allows.get_mut(rule) {
                        allow.sources.insert(index);
                    }
                }
                for rule in sides.to.iter() {
                    if let Some(Some(allow)) = allows.get_mut(rule) {
                        allow.destinations.insert(index);
                    }
                }
            }
        }
        Self(allows)
    }

    fn allows<'i>(&'i self, rules: &'i Bits) -> impl Iterator<Item = &'i IndexedAllow> {
        rules.iter().filter_map(|rule| self.0.get(rule)?.as_ref())
    }
}

impl PeerVisibility {
    /// The indexes of the members that `own` sees.
    pub(super) fn visible_members(&self, own: &Member) -> Bits {
        let index = self.rule_index.get_or_init(|| RuleIndex::of(self));
        let mut rules = own.own.clone();
        for sides in own.carried.iter() {
            rules.from.add(&sides.from);
            rules.to.add(&sides.to);
        }

        let mut visible = Bits::with_capacity(self.members.len());
        let mut undecided = visible.clone();
        let outbound = index.allows(&rules.from).map(|allow| (allow, &allow.destinations));
        let inbound = index.allows(&rules.to).map(|allow| (allow, &allow.sources));
        for (allow, others) in outbound.chain(inbound) {
            if allow.is_decisive { visible.add(others) } else { undecided.add(others) }
        }

        undecided.remove(&visible);
        for other in undecided.iter() {
            if self.members.get(other).is_some_and(|other| own.sees(other, self)) {
                visible.insert(other);
            }
        }
        visible
    }

    pub(crate) fn peer_set(self: &Arc<Self>, node: NodeId) -> PeerSet {
        PeerSet {
            visibility: self.clone(),
            own: self.nodes.get(&node).copied(),
            members: self.member(node).map(|own| self.visible_members(own)).unwrap_or_default(),
        }
    }
}

/// The machines that one machine sees. It may include that machine.
pub(crate) struct PeerSet {
    visibility: Arc<PeerVisibility>,
    own: Option<Membership>,
    members: Bits,
}

impl PeerSet {
    /// Equals [`PeerVisibility::sees`].
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.visibility.nodes.get(&node).is_some_and(|other| self.includes(other))
    }

    pub(crate) fn count(&self) -> usize {
        self.visibility.nodes.values().filter(|other| self.includes(other)).count()
    }

    fn includes(&self, other: &Membership) -> bool {
        match self.own.and_then(|own| own.with_common_owner(other)) {
            Some(pair) => self.visibility.members_see(pair),
            None => self.members.contains(other.index),
        }
    }
}
