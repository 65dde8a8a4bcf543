//! Finds the peers that a machine gains or loses between two visibilities.
//!
//! Every stream of a CVLAN asks after a change of the rules, so visiting each machine would take
//! quadratic time. The machines are partitioned once. A stream then visits only the parts that the change
//! can affect for it and, if the rules compare owners, the machines of its own owner.

use super::Member;
use super::PeerVisibility;
use super::peer_set::Candidates;
use crate::id::{NodeId, UserId};
use crate::policy::classes::Bits;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Beyond this number of affected parts, one pass over the rule index is faster than evaluating each pair.
const PAIRWISE_PARTS_MAX: usize = if cfg!(test) { 3 } else { 64 };

/// A part has the machines with the same member in each visibility. All lists are indexed by part.
#[derive(Debug, Default)]
struct Parts {
    later_members: Vec<usize>,
    earlier_members: Vec<usize>,
    /// Positions in [`Partition::machines`].
    machines: Vec<Vec<usize>>,
}

/// The peers that a machine gains and loses. It counts them without listing them, because a full map needs no list.
#[derive(Default)]
pub(crate) struct PeerChanges {
    partition: Option<Arc<Partition>>,
    /// Positions in [`Partition::machines`].
    changed: Bits,
    gained: Bits,
}

impl PeerChanges {
    pub(crate) fn gained_count(&self) -> usize {
        self.gained.count()
    }

    /// Sorted by id; true for a gained peer.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.changed.iter().filter_map(move |at| {
            Some((*self.partition.as_ref()?.machines.get(at)?, self.gained.contains(at)))
        })
    }

    fn set(&mut self, position: usize, was_visible: bool, is_visible: bool) {
        self.changed.set(position, was_visible != is_visible);
        self.gained.set(position, is_visible && !was_visible);
    }
}

/// How a change bears on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exposure {
    /// The same unchanged rules match it. The flags show at which ends an added or removed rule does.
    Stable { is_source: bool, is_destination: bool },
    /// It was classified differently.
    Unstable,
}

impl Exposure {
    fn may_change_with(self, other: Self) -> bool {
        match (self, other) {
            (
                Self::Stable { is_source, is_destination },
                Self::Stable { is_source: other_is_source, is_destination: other_is_destination },
            ) => is_source && other_is_destination || is_destination && other_is_source,
            _ => true,
        }
    }
}

/// Relates the compiled rules of two visibilities.
#[derive(Debug, Default)]
struct RuleChanges {
    /// For each later rule, the index of the equal earlier one.
    earlier_indexes: Vec<Option<usize>>,
    /// The later rules and the earlier rules that are unchanged.
    kept: [Bits; 2],
    /// The later rules that are new, and the earlier rules that are gone.
    changed: [Bits; 2],
    /// Every unchanged rule has kept its index.
    is_aligned: bool,
}

impl RuleChanges {
    fn between(both: [&PeerVisibility; 2]) -> Self {
        let [later, earlier] = both.map(|it| &it.compiled.exact().rules);
        let mut kept = [later, earlier].map(|rules| Bits::with_capacity(rules.len()));
        let mut earlier_indexes = Vec::with_capacity(later.len());
        // Both lists are sorted by number.
        let mut candidates = earlier.iter().enumerate().peekable();
        for (at, rule) in later.iter().enumerate() {
            while candidates.next_if(|(_, it)| it.number < rule.number).is_some() {}
            let equal = candidates.next_if(|(_, it)| *it == rule).map(|(index, _)| index);
            if let Some(index) = equal {
                kept[0].insert(at);
                kept[1].insert(index);
            }
            earlier_indexes.push(equal);
        }

        let changed = [(later, &kept[0]), (earlier, &kept[1])].map(|(rules, kept)| {
            let mut changed = Bits::with_capacity(rules.len());
            (0..rules.len()).filter(|at| !kept.contains(*at)).for_each(|at| changed.insert(at));
            changed
        });
        Self { is_aligned: kept[0] == kept[1], earlier_indexes, kept, changed }
    }

    /// Whether a changed rule is in either set; `None` if their unchanged rules differ.
    fn has_changed_rule(&self, now: &Bits, before: &Bits) -> Option<bool> {
        let is_stable = if self.is_aligned {
            now == before || now.and(&self.kept[0]) == before.and(&self.kept[1])
        } else {
            now.iter()
                .filter_map(|at| *self.earlier_indexes.get(at)?)
                .eq(before.common(&self.kept[1]))
        };
        is_stable.then(|| {
            now.intersects(now, &self.changed[0]) || before.intersects(before, &self.changed[1])
        })
    }

    fn exposure(&self, members: [Option<&Arc<Member>>; 2]) -> Exposure {
        let [Some(now), Some(before)] = members else { return Exposure::Unstable };
        if now.carried.len() != before.carried.len() {
            return Exposure::Unstable;
        }

        let mut is_source = false;
        let mut is_destination = false;
        for (now, before) in now.endpoints().zip(before.endpoints()) {
            let ends = self
                .has_changed_rule(&now.from, &before.from)
                .zip(self.has_changed_rule(&now.to, &before.to));
            let Some((from, to)) = ends else { return Exposure::Unstable };
            is_source |= from;
            is_destination |= to;
        }
        Exposure::Stable { is_source, is_destination }
    }
}

/// The machines that exist in both visibilities.
#[derive(Debug, Default)]
struct Partition {
    rules: RuleChanges,
    /// Sorted.
    machines: Vec<NodeId>,
    parts: BTreeMap<Exposure, Parts>,
    /// With their positions, by their owner in either.
    by_owner: HashMap<UserId, Vec<(usize, NodeId)>>,
    has_same_addresses: bool,
}

impl Partition {
    fn between(later: &PeerVisibility, earlier: &PeerVisibility) -> Self {
        let mut partition = Self {
            rules: RuleChanges::between([later, earlier]),
            has_same_addresses: later.compiled.has_same_addresses(&earlier.compiled),
            ..Self::default()
        };
        let mut common = Vec::from_iter(
            later
                .nodes
                .iter()
                .filter_map(|(id, now)| Some((*id, (now.index, earlier.nodes.get(id)?.index)))),
        );
        common.sort_unstable();

        let mut by_members = BTreeMap::<(usize, usize), Vec<usize>>::new();
        for (position, (id, members)) in common.into_iter().enumerate() {
            partition.machines.push(id);
            by_members.entry(members).or_default().push(position);
            for owner in owners([later, earlier], id) {
                partition.by_owner.entry(owner).or_default().push((position, id));
            }
        }
        for ((now, before), machines) in by_members {
            let exposure =
                partition.rules.exposure([later.members.get(now), earlier.members.get(before)]);
            let parts = partition.parts.entry(exposure).or_default();
            parts.later_members.push(now);
            parts.earlier_members.push(before);
            parts.machines.push(machines);
        }
        partition
    }
}

/// The partition for the visibility that this one was last compared with.
#[derive(Debug, Default)]
pub(super) struct PartitionCache(Mutex<(Weak<PeerVisibility>, Arc<Partition>)>);

impl PeerVisibility {
    /// The machines that are visible to `node` in only one of the two. Skips machines that exist in only one.
    pub(crate) fn difference(self: &Arc<Self>, previous: &Self, node: NodeId) -> PeerChanges {
        let partition = previous.partition(self);
        let own = [self.member(node), previous.member(node)];
        let exposure = if self.viewer == previous.viewer {
            partition.rules.exposure(own)
        } else {
            Exposure::Unstable
        };
        let affected =
            partition.parts.iter().filter(|(other, _)| exposure.may_change_with(**other));
        let affected = affected.map(|(_, parts)| parts);
        let part_count: usize = affected.clone().map(|parts| parts.machines.len()).sum();
        let is_large = part_count > PAIRWISE_PARTS_MAX;
        let later = own[0].filter(|_| is_large).map(|own| self.candidates(own));
        let earlier = own[1].filter(|_| is_large).map(|own| previous.candidates(own));

        let none = Bits::with_capacity(partition.machines.len());
        let mut changes =
            PeerChanges { partition: Some(partition.clone()), changed: none.clone(), gained: none };
        for parts in affected {
            let now = self.visible_among(own[0], later.as_ref(), &parts.later_members);
            let before = previous.visible_among(own[1], earlier.as_ref(), &parts.earlier_members);
            for part in now.xor(&before).iter() {
                let is_visible = now.contains(part);
                for position in parts.machines.get(part).into_iter().flatten() {
                    changes.set(*position, !is_visible, is_visible);
                }
            }
        }

        for owner in owners([self, previous], node) {
            for (position, id) in partition.by_owner.get(&owner).into_iter().flatten() {
                changes.set(*position, previous.sees(node, *id), self.sees(node, *id));
            }
        }
        if let Ok(position) = partition.machines.binary_search(&node) {
            changes.set(position, false, false);
        }
        changes
    }

    /// Does the work that all calls of [`Self::difference`] share, if the rules or routes differ.
    pub(crate) fn prepare_difference(self: &Arc<Self>, previous: &Self) {
        if !Arc::ptr_eq(&self.compiled, &previous.compiled) {
            previous.partition(self);
            previous.prepare_peer_sets();
            self.prepare_peer_sets();
        }
    }

    /// The positions in `members` of those that `own` sees. Without its candidates, each pair is evaluated.
    fn visible_among(
        &self,
        own: Option<&Arc<Member>>,
        candidates: Option<&Candidates>,
        members: &[usize],
    ) -> Bits {
        let mut visible = match candidates {
            Some(candidates) => candidates.visible.gather(members),
            None => Bits::with_capacity(members.len()),
        };
        let evaluate = |position: usize| {
            let other = members.get(position).and_then(|index| self.members.get(*index));
            visible.set(position, own.zip(other).is_some_and(|(own, other)| own.sees(other, self)));
        };
        match candidates {
            Some(candidates) if candidates.undecided.count() == 0 => {}
            Some(candidates) => candidates.undecided.gather(members).iter().for_each(evaluate),
            None => (0..members.len()).for_each(evaluate),
        }
        visible
    }

    /// Returns true if no changed rule matches the machine or an address behind it. Both visibilities must have the same routes.
    pub(crate) fn has_same_rules(self: &Arc<Self>, previous: &Self, node: NodeId) -> bool {
        let Some((now, before)) = self.nodes.get(&node).zip(previous.nodes.get(&node)) else {
            return false;
        };
        let partition = previous.partition(self);
        let is_unaffected = |(now, before): (usize, usize)| {
            partition.rules.exposure([self.members.get(now), previous.members.get(before)])
                == Exposure::Stable { is_source: false, is_destination: false }
        };
        let is_unowned = now.owned.is_none() && before.owned.is_none();

        partition.has_same_addresses
            && !self.compiled.has_router_fallback(node)
            && !previous.compiled.has_router_fallback(node)
            && is_unaffected((now.index, before.index))
            && (is_unowned || now.with_common_owner(before).is_some_and(is_unaffected))
    }

    fn partition(&self, later: &Arc<Self>) -> Arc<Partition> {
        // The lock is held while computing, so that concurrent callers share the result.
        let mut cache = self.partition.0.lock();
        if cache.0.as_ptr() != Arc::as_ptr(later) {
            *cache = (Arc::downgrade(later), Arc::new(Partition::between(later, self)));
        }
        cache.1.clone()
    }
}

/// The distinct owners of a machine, in those visibilities whose rules compare owners.
fn owners(both: [&PeerVisibility; 2], node: NodeId) -> impl Iterator<Item = UserId> {
    let [one, other] =
        both.map(|visibility| visibility.nodes.get(&node)?.owned.map(|(owner, _)| owner));
    one.into_iter().chain(other.filter(|_| other != one))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::node::NodeCommand;
    use crate::policy::compiled::Compiled;
    use crate::policy::tests::{empty_world, random_policy, shuffle};
    use crate::policy::visibility::Viewer;
    use crate::rng::Rng;
    use crate::state::State;
    use crate::testing::{cvlan, node, node_create, tenant};

    fn random_visibility(mut state: State, rng: &mut Rng) -> Arc<PeerVisibility> {
        shuffle(&mut state, rng);
        let tenant = &state.tenants[&tenant(1)];
        let cvlan = &tenant.cvlans[&cvlan(1)];
        let compiled = Arc::new(Compiled::of(tenant, cvlan, &random_policy(&state, rng)));
        Arc::new(PeerVisibility::of((tenant, cvlan), compiled, Viewer::Filtering))
    }

    #[test]
    fn equals_a_comparison_of_every_pair() {
        let (mut w, mut rng) = (empty_world(), Rng(17));
        let earlier_state = w.state.clone();
        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(4) }));
        w.ok(node_create(1, 1, 10, "n10"));
        let common = [1, 2, 5, 7, 8].map(node);
        let (mut changed, mut by_owner) = (0, 0);
        for round in 0..150 {
            let before = random_visibility(earlier_state.clone(), &mut rng);
            // The second comparison must not reuse the partition of the first.
            for _ in 0..2 {
                let now = random_visibility(w.state.clone(), &mut rng);
                for own in common {
                    let others = common.into_iter().filter(|other| *other != own);
                    let expected: Vec<(NodeId, bool)> = others
                        .map(|other| (other, now.sees(own, other)))
                        .filter(|(other, sees)| *sees != before.sees(own, *other))
                        .collect();
                    let found = Vec::from_iter(now.difference(&before, own).iter());
                    assert_eq!(found, expected, "round {round}");
                    changed += expected.len();
                    by_owner += expected
                        .iter()
                        .filter(|(id, _)| {
                            now.nodes[&own].with_common_owner(&now.nodes[id]).is_some()
                        })
                        .count();
                }
                assert!(Arc::ptr_eq(&before.partition(&now), &before.partition(&now)));
            }
        }
        assert!(changed > 500 && by_owner > 20, "{changed} {by_owner}: too few cases");
    }
}
