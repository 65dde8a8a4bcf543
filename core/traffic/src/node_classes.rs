//! Groups the nodes that no rule distinguishes, so that each group is evaluated once.

use cvlan_core::id::{CvlanId, GroupId, NodeId, UserId};
use cvlan_core::policy::Policy;
use cvlan_core::policy::selector::Term;
use cvlan_core::state::{Node, TenantState};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The resources that a policy names.
#[derive(Default)]
pub(crate) struct NodeClasses {
    nodes: BTreeSet<NodeId>,
    users: BTreeSet<UserId>,
    groups: BTreeSet<GroupId>,
    networks: BTreeSet<IpNet>,
}

/// Everything that the policy's selectors read of a node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeClass {
    cvlan: CvlanId,
    tags: Arc<[String]>,
    id: Option<NodeId>,
    has_owner: bool,
    owner: Option<UserId>,
    /// Each with whether the membership is confirmed.
    groups: Vec<(GroupId, bool)>,
    networks: Vec<IpNet>,
}

impl NodeClasses {
    pub(crate) fn of(policy: &Policy) -> Self {
        let mut named = Self::default();
        for term in policy.terms() {
            match term {
                Term::Node(id) => named.nodes.insert(*id),
                Term::User(id) => named.users.insert(*id),
                Term::Group(id) => named.groups.insert(*id),
                Term::Network(network) => named.networks.insert(*network),
                // Every class has the fields that these read.
                Term::Cvlan(_) | Term::SameCvlan | Term::SameUser => continue,
                Term::Tag(_) | Term::Personal | Term::Any => continue,
                // These match no node.
                Term::Subnet(_) | Term::Prefix(_) | Term::Internet => continue,
            };
        }
        named
    }

    pub(crate) fn former_class(
        &self,
        tenant: &TenantState,
        node: &Node,
        groups: &BTreeSet<GroupId>,
    ) -> NodeClass {
        let groups = self.groups.intersection(groups).map(|id| (*id, true)).collect();
        NodeClass { groups, ..self.class(tenant, node) }
    }

    pub(crate) fn class(&self, tenant: &TenantState, node: &Node) -> NodeClass {
        let groups = self.groups.iter().filter_map(|id| {
            let group = tenant.groups.get(id)?;
            let is_confirmed = group.contains(node);
            let is_unconfirmed = node.owner.is_some_and(|it| group.unconfirmed_users.contains(&it));
            (is_confirmed || is_unconfirmed).then_some((*id, is_confirmed))
        });
        let addresses = [Some(IpAddr::V4(node.ipv4)), node.ipv6.map(IpAddr::V6)];
        let has_node = |network: &IpNet| addresses.iter().flatten().any(|it| network.contains(it));
        NodeClass {
            cvlan: node.cvlan,
            tags: node.tags.clone(),
            id: self.nodes.get(&node.id).copied(),
            has_owner: node.owner.is_some(),
            owner: node.owner.filter(|owner| self.users.contains(owner)),
            groups: groups.collect(),
            networks: self.networks.iter().copied().filter(has_node).collect(),
        }
    }
}
