//! Finds the peers that a machine gains or loses between two visibilities.
//!
//! Every stream of a CVLAN asks after a change of the rules, so visiting each machine would take
//! quadratic time. The machines are partitioned once. A stream then visits only the parts that the change
//! can affect for it and, if the rules compare owners, the machines of its own owner.

use super::Member;
use super::PeerVisibility;
use crate::id::{NodeId, UserId};
use crate::policy::classes::Bits;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// Beyond this number of affected parts, one pass over the rule index is faster than evaluating each pair.
const PAIRWISE_PARTS_MAX: usize = if cfg!(test) { 3 } else { 64 };

/// Machines with their later and their earlier index in `members`.
type Parts = Vec<((usize, usize), Vec<NodeId>)>;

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
    parts: BTreeMap<Exposure, Parts>,
    /// By their owner in either.
    by_owner: HashMap<UserId, Vec<NodeId>>,
    has_same_addresses: bool,
}

/// The partition for the visibility that this one was last compared with.
#[derive(Debug, Default)]
pub(super) struct PartitionCache(Mutex<(Weak<PeerVisibility>, Arc<Partition>)>);

impl PeerVisibility {
    /// The machines that are visible to `node` in only one of the two, by id; true if that is
    /// `self`. Skips machines that exist in only one.
    pub(crate) fn difference(
        self: &Arc<Self>,
        previous: &Self,
        node: NodeId,
    ) -> Vec<(NodeId, bool)> {
        let partition = previous.partition(self);
        let same_owner: BTreeSet<NodeId> = owners([self, previous], node)
            .filter_map(|owner| partition.by_owner.get(&owner))
            .flatten()
            .copied()
            .collect();
        let mut differs: Vec<(NodeId, bool)> = same_owner
            .iter()
            .map(|id| (*id, self.sees(node, *id)))
            .filter(|(id, is_visible)| *is_visible != previous.sees(node, *id))
            .collect();
        let own = [self.member(node), previous.member(node)];
        let exposure = if self.viewer == previous.viewer {
            partition.rules.exposure(own)
        } else {
            Exposure::Unstable
        };
        let affected =
            partition.parts.iter().filter(|(other, _)| exposure.may_change_with(**other));
        let affected = affected.map(|(_, parts)| parts);
        let is_large = affected.clone().map(Vec::len).sum::<usize>() > PAIRWISE_PARTS_MAX;
        let sees_now = self.member_filter(own[0], is_large);
        let saw_before = previous.member_filter(own[1], is_large);
        for ((now, before), nodes) in affected.flatten() {
            let is_visible = sees_now(*now);
            if is_visible != saw_before(*before) {
                let others = nodes.iter().filter(|id| !same_owner.contains(id));
                differs.extend(others.map(|id| (*id, is_visible)));
            }
        }
        differs.retain(|(id, _)| *id != node);
        differs.sort_unstable();
        differs
    }

    /// Does the work that all calls of [`Self::difference`] share, if the rules or routes differ.
    pub(crate) fn prepare_difference(self: &Arc<Self>, previous: &Self) {
        if !Arc::ptr_eq(&self.compiled, &previous.compiled) {
            previous.partition(self);
            previous.prepare_peer_sets();
            self.prepare_peer_sets();
        }
    }

    /// Returns a test of whether `own` sees the member at an index.
    fn member_filter(&self, own: Option<&Arc<Member>>, uses_index: bool) -> impl Fn(usize) -> bool {
        let candidates = own.filter(|_| uses_index).map(|own| self.candidates(own));
        move |index| {
            candidates.as_ref().and_then(|it| it.is_visible(index)).unwrap_or_else(|| {
                own.zip(self.members.get(index)).is_some_and(|(own, other)| own.sees(other, self))
            })
        }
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
            let mut partition = Partition {
                rules: RuleChanges::between([later, self]),
                has_same_addresses: later.compiled.has_same_addresses(&self.compiled),
                ..Partition::default()
            };
            let mut parts = HashMap::<_, Vec<NodeId>>::default();
            for (id, now) in &later.nodes {
                if let Some(before) = self.nodes.get(id) {
                    parts.entry((now.index, before.index)).or_default().push(*id);
                    for owner in owners([later, self], *id) {
                        partition.by_owner.entry(owner).or_default().push(*id);
                    }
                }
            }
            for ((now, before), nodes) in parts {
                let exposure =
                    partition.rules.exposure([later.members.get(now), self.members.get(before)]);
                partition.parts.entry(exposure).or_default().push(((now, before), nodes));
            }
            *cache = (Arc::downgrade(later), Arc::new(partition));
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
                    assert_eq!(now.difference(&before, own), expected, "round {round}");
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
