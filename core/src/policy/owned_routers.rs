//! The fallback rules for the machines of a user who owns a subnet router or an exit node.
//!
//! `same-user` matches such a router, but not the addresses behind it, so these machines cannot use the rules of all others.
//! Compiling the whole policy for each of them would be too slow. Only the rules that match the machine are derived again.

use crate::id::{NodeId, UserId};
use crate::policy::access::Sides;
use crate::policy::fallback::{Router, fallback_rules_among};
use cvlan_proto::v1::AccessRule;
use std::collections::BTreeMap;

/// A CVLAN's active routers and exit nodes.
#[derive(Debug)]
pub(super) struct OwnedRouters {
    /// As the machines of other owners see them.
    pub(super) all: Vec<Router>,
    /// Those with an owner, with the label of the common owner.
    pub(super) owned: BTreeMap<(UserId, NodeId), Router>,
}

impl OwnedRouters {
    pub(super) fn has_owner(&self, owner: UserId) -> bool {
        let mut from_owner = self.owned.range((owner, NodeId::default())..);
        from_owner.next().is_some_and(|((first, _), _)| *first == owner)
    }

    /// Includes every fallback rule that matches the machine. `own` has the exact rules that match it towards its owner's machines.
    pub(super) fn fallback_rules(
        &self,
        machine_rules: &[AccessRule],
        (owner, node): (UserId, NodeId),
        own: &Sides,
    ) -> Vec<AccessRule> {
        let routers = self.all.iter().map(|it| self.owned.get(&(owner, it.node)).unwrap_or(it));
        let routers = Vec::from_iter(routers);

        let mut needed = own.from.clone();
        needed.add(&own.to);
        for sides in self.owned.get(&(owner, node)).iter().flat_map(|router| &router.targets) {
            needed.add(&sides.from);
            needed.add(&sides.to);
        }
        fallback_rules_among(machine_rules, &routers, |index| needed.contains(index))
    }
}
