//! The endpoints of one CVLAN that some version of a tenant can tell apart.

use crate::id::{CvlanId, GroupId, NodeId, UserId};
use crate::policy::analysis::future_nodes::blank_node;
use crate::policy::interrupt::yield_point;
use crate::policy::names::Names;
use crate::policy::segments::Space;
use crate::policy::selector::{Selector, Term};
use crate::policy::subject::{Relation, node_meets};
use crate::state::{Node, TenantState};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

pub(super) enum Endpoint<'e> {
    /// Nodes that meet the same terms in each version. Disabled nodes count too.
    Nodes { first: NodeId, second: Option<NodeId>, owners: BTreeSet<UserId> },
    /// A node that enrols later, and meets only the terms of this selector.
    Later { selector: &'e Selector, node: Box<Node>, groups: Vec<GroupId> },
    /// A block of addresses, with the routes that each version has.
    Routed(usize),
    /// A block that a rule names, and that may get a route later.
    Named(usize),
}

impl<'e> Endpoint<'e> {
    /// The nodes that all versions have.
    pub fn of_nodes(
        versions: &[&TenantState],
        cvlan: CvlanId,
        selectors: &BTreeSet<&Selector>,
    ) -> Vec<Self> {
        let terms = BTreeSet::from_iter(selectors.iter().flat_map(|it| &it.0));
        let mut versions = versions.to_vec();
        versions.dedup_by(|a, b| a.nodes.ptr_eq(&b.nodes) && a.groups.ptr_eq(&b.groups));
        let met_terms = |tenant: &TenantState, id: NodeId| {
            let node = tenant.nodes.get(&id)?;
            let peer = Relation { is_same_cvlan: true, is_same_user: false };
            let met = terms.iter().filter_map(|term| match term {
                Term::Group(id) => {
                    let group = tenant.groups.get(id).filter(|it| it.restricts(node))?;
                    Some((*term, group.contains(node)))
                }
                _ => node_meets(node, term, peer, |_| false).then_some((*term, true)),
            });
            Some(Vec::from_iter(met))
        };

        let mut classes = BTreeMap::<_, Vec<&Node>>::new();
        for node in
            versions.iter().take(1).flat_map(|it| it.nodes.values()).filter(|it| it.cvlan == cvlan)
        {
            yield_point();
            let key: Option<Vec<_>> = versions.iter().map(|it| met_terms(it, node.id)).collect();
            if let Some(key) = key {
                classes.entry((node.owner.is_some(), key)).or_default().push(node);
            }
        }
        let class = |nodes: Vec<&Node>| {
            Some(Self::Nodes {
                first: nodes.first()?.id,
                second: nodes.get(1).map(|it| it.id),
                owners: nodes.iter().filter_map(|it| it.owner).collect(),
            })
        };
        classes.into_values().filter_map(class).collect()
    }

    /// `None` if no new node of the CVLAN could match the selector.
    pub fn later(selector: &'e Selector, cvlan: CvlanId) -> Option<Self> {
        let mut node = Box::new(blank_node(cvlan));
        let mut groups = Vec::new();
        for term in &selector.0 {
            match term {
                Term::Any | Term::SameCvlan => {}
                Term::Cvlan(id) if *id == cvlan => {}
                Term::Group(id) => groups.push(*id),
                Term::Tag(tag) => {
                    node.tags = node.tags.iter().cloned().chain([tag.to_string()]).collect()
                }
                Term::User(id) => node.owner = Some(*id),
                Term::Personal | Term::SameUser => {
                    node.owner = Some(node.owner.unwrap_or_default())
                }
                Term::Network(IpNet::V4(network)) => node.ipv4 = network.network(),
                Term::Network(IpNet::V6(network)) => node.ipv6 = Some(network.network()),
                Term::Cvlan(_)
                | Term::Node(_)
                | Term::Subnet(_)
                | Term::Prefix(_)
                | Term::Internet => return None,
            }
        }
        Some(Self::Later { selector, node, groups })
    }

    pub fn is_external(&self) -> bool {
        matches!(self, Self::Routed(_) | Self::Named(_))
    }

    pub fn is_routed(&self) -> bool {
        matches!(self, Self::Routed(_))
    }

    pub fn may_share_owner(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nodes { owners, .. }, Self::Nodes { owners: others, .. }) => {
                !owners.is_disjoint(others)
            }
            (Self::Later { node, .. }, Self::Later { node: other, .. }) => {
                node.owner.is_some() && node.owner == other.owner
            }
            _ => false,
        }
    }

    /// The two ends of a pair name different nodes of one class.
    pub fn describe(&self, names: &Names<'_>, space: &Space, is_source: bool) -> String {
        match self {
            Self::Nodes { first, second, .. } => {
                names.text(&Term::Node(second.filter(|_| !is_source).unwrap_or(*first)))
            }
            Self::Later { selector, .. } => {
                format!("a future node that matches {}", selector.text(|it| names.text(it)))
            }
            Self::Routed(block) | Self::Named(block) => match space.enclosing(*block).next() {
                Some(prefix) if prefix.prefix_len() > 0 => format!("addresses in {prefix}"),
                _ => "the internet".to_owned(),
            },
        }
    }
}
