//! Finds the peers that a machine gains or loses between two visibilities.
//!
//! Every stream of a CVLAN asks after a change of the rules, so visiting each machine would take
//! quadratic time. The machines are partitioned once. A stream then visits only the parts and, if
//! the rules compare owners, the machines of its own owner.

use super::PeerVisibility;
use crate::id::{NodeId, UserId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// The machines that exist in both visibilities.
#[derive(Debug, Default)]
struct Partition {
    /// By their later and their earlier index in `members`.
    parts: BTreeMap<(usize, usize), Vec<NodeId>>,
    /// By their owner in either.
    by_owner: BTreeMap<UserId, Vec<NodeId>>,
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
        let (seen_now, seen_before) = (self.members_seen_by(node), previous.members_seen_by(node));
        for ((now, before), nodes) in &partition.parts {
            let is_visible = seen_now.get(*now) == Some(&true);
            if is_visible != (seen_before.get(*before) == Some(&true)) {
                let others = nodes.iter().filter(|id| !same_owner.contains(id));
                differs.extend(others.map(|id| (*id, is_visible)));
            }
        }
        differs.retain(|(id, _)| *id != node);
        differs.sort_unstable();
        differs
    }

    fn members_seen_by(&self, node: NodeId) -> Vec<bool> {
        let own = self.member(node);
        self.members.iter().map(|other| own.is_some_and(|own| own.sees(other, self))).collect()
    }

    fn partition(&self, later: &Arc<Self>) -> Arc<Partition> {
        // The lock is held while computing, so that concurrent callers share the result.
        let mut cache = self.partition.0.lock();
        if cache.0.as_ptr() != Arc::as_ptr(later) {
            let mut partition = Partition::default();
            let mut earlier = self.nodes.iter().peekable();
            for (id, index) in &later.nodes {
                while earlier.next_if(|(other, _)| other < id).is_some() {}
                if let Some((_, before)) = earlier.next_if(|(other, _)| other == id) {
                    partition.parts.entry((*index, *before)).or_default().push(*id);
                    for owner in owners([later, self], *id) {
                        partition.by_owner.entry(owner).or_default().push(*id);
                    }
                }
            }
            *cache = (Arc::downgrade(later), Arc::new(partition));
        }
        cache.1.clone()
    }
}

/// The distinct owners of a machine, in those visibilities whose rules compare owners.
fn owners(both: [&PeerVisibility; 2], node: NodeId) -> impl Iterator<Item = UserId> {
    let [one, other] = both.map(|visibility| visibility.owned.get(&node).map(|(owner, _)| *owner));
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
                    by_owner +=
                        expected.iter().filter(|(id, _)| now.sees_own(own, *id).is_some()).count();
                }
                assert!(Arc::ptr_eq(&before.partition(&now), &before.partition(&now)));
            }
        }
        assert!(changed > 500 && by_owner > 20, "{changed} {by_owner}: too few cases");
    }
}
