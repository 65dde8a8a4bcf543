//! Finds the peers that a machine gains or loses between two visibilities.
//!
//! Every stream of a CVLAN asks after a change of the rules, so visiting each machine would take
//! quadratic time. The machines are partitioned once, and each stream visits only the parts.

use super::PeerVisibility;
use crate::id::{NodeId, UserId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Everything that decides who sees a machine: its index in `members`, and its entry in `owned`.
type Position = (usize, Option<(UserId, usize)>);
/// The machines of both visibilities, by their later and their earlier position.
type Partition = Vec<((Position, Position), Vec<NodeId>)>;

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
        let (sees_now, saw_before) = (self.seen_by(node), previous.seen_by(node));
        let mut differs = Vec::new();
        for ((now, before), nodes) in &*previous.partition(self) {
            let is_visible = sees_now(now);
            if is_visible != saw_before(before) {
                differs.extend(nodes.iter().filter(|id| **id != node).map(|id| (*id, is_visible)));
            }
        }
        differs.sort_unstable();
        differs
    }

    /// Returns a test of whether `node` sees the machines at a position.
    fn seen_by(&self, node: NodeId) -> impl Fn(&Position) -> bool + '_ {
        let (own, own_entry) = (self.member(node), self.owned.get(&node));
        let sees = |other| own.is_some_and(|own| own.sees(other, self));
        let seen: Vec<bool> = self.members.iter().map(sees).collect();
        move |(index, entry)| {
            let as_own = own_entry.zip(entry.as_ref()).and_then(|(a, b)| self.sees_owned(a, b));
            as_own.or(seen.get(*index).copied()) == Some(true)
        }
    }

    fn partition(&self, later: &Arc<Self>) -> Arc<Partition> {
        // The lock is held while computing, so that concurrent callers share the result.
        let mut cache = self.partition.0.lock();
        if cache.0.as_ptr() != Arc::as_ptr(later) {
            let mut parts = BTreeMap::<_, Vec<NodeId>>::new();
            let mut earlier = self.nodes.iter().peekable();
            for (id, index) in &later.nodes {
                while earlier.next_if(|(other, _)| other < id).is_some() {}
                if let Some((_, before)) = earlier.next_if(|(other, _)| other == id) {
                    let now = (*index, later.owned.get(id).copied());
                    let before = (*before, self.owned.get(id).copied());
                    parts.entry((now, before)).or_default().push(*id);
                }
            }
            *cache = (Arc::downgrade(later), Arc::new(parts.into_iter().collect()));
        }
        cache.1.clone()
    }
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
