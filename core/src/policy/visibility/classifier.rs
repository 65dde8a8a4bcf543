//! Classifies all machines of a CVLAN without scanning every group for each of them.

use crate::id::{GroupId, NodeId, UserId};
use crate::policy::access::{Class, Label, group_label, labels_with, restriction_label, tag_label};
use crate::policy::compiled::RuleSet;
use crate::state::{Group, Node, TenantState};
use foldhash::HashMap;
use imbl::OrdMap;
use std::sync::Arc;

/// With at most this many groups, a scan is too cheap to spend memory on [`KnownLabels`].
const SCANNED_GROUPS_MAX: usize = if cfg!(test) { 0 } else { 8 };

/// A group's label, after its rank in a machine's list of labels.
type RankedLabel = (usize, Label);

/// The labels of the classified machines, for their peer entries.
#[derive(Debug)]
pub(crate) struct KnownLabels {
    groups: OrdMap<GroupId, Arc<Group>>,
    by_node: HashMap<NodeId, (Arc<Node>, Vec<u8>)>,
}

impl KnownLabels {
    /// `None` unless they were computed from the same groups, tags and owner.
    pub(crate) fn get(&self, tenant: &TenantState, node: &Node) -> Option<Vec<u8>> {
        let (known, labels) = self.by_node.get(&node.id)?;
        let is_current = self.groups.ptr_eq(&tenant.groups)
            && known.owner == node.owner
            && known.tags == node.tags;
        is_current.then(|| labels.clone())
    }
}

pub(super) struct Classifier<'r> {
    rules: &'r RuleSet,
    /// Those seen so far. Many machines share a tag, and a label is a hash.
    tag_labels: HashMap<&'r str, Label>,
    groups_of_nodes: HashMap<NodeId, Vec<RankedLabel>>,
    groups_of_users: HashMap<UserId, Vec<RankedLabel>>,
    pub(super) known: KnownLabels,
}

impl<'r> Classifier<'r> {
    pub(super) fn new(tenant: &TenantState, rules: &'r RuleSet) -> Self {
        let mut groups_of_nodes: HashMap<NodeId, Vec<RankedLabel>> = HashMap::default();
        let mut groups_of_users: HashMap<UserId, Vec<RankedLabel>> = HashMap::default();
        for (at, group) in tenant.groups.values().enumerate() {
            let restricted = restriction_label(group).map(|label| (2 * at + 1, label));
            let labels = [Some((2 * at, group_label(group))), restricted].into_iter().flatten();
            for id in &group.nodes {
                groups_of_nodes.entry(*id).or_default().extend(labels.clone());
            }
            for id in &group.users {
                groups_of_users.entry(*id).or_default().extend(labels.clone());
            }
            for id in &group.unconfirmed_users {
                groups_of_users.entry(*id).or_default().extend(restricted);
            }
        }

        let known = KnownLabels { groups: tenant.groups.clone(), by_node: HashMap::default() };
        Self { rules, tag_labels: HashMap::default(), groups_of_nodes, groups_of_users, known }
    }

    /// Equals [`RuleSet::class`].
    pub(super) fn class(&mut self, node: &'r Arc<Node>) -> Class {
        let of_owner = node.owner.and_then(|owner| self.groups_of_users.get(&owner));
        let groups = self.groups_of_nodes.get(&node.id).into_iter().chain(of_owner).flatten();
        let mut groups = Vec::from_iter(groups.copied());
        groups.sort_unstable();
        groups.dedup();

        let tag_labels = &mut self.tag_labels;
        let tags = node
            .tags
            .iter()
            .map(|tag| *tag_labels.entry(tag.as_str()).or_insert_with(|| tag_label(tag)));
        let labels = labels_with(node, tags, groups.into_iter().map(|(_, label)| label));
        let class = self.rules.class_with_labels(node, &labels);
        if self.known.groups.len() > SCANNED_GROUPS_MAX {
            self.known.by_node.insert(node.id, (node.clone(), labels));
        }
        class
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::access::labels;
    use crate::policy::tests::{empty_world, shuffle};
    use crate::rng::Rng;
    use crate::testing::{tenant, user};

    #[test]
    fn known_labels_equal_a_scan_of_all_groups_until_an_input_changes() {
        let mut state = empty_world().state;
        let mut rng = Rng(5);
        let rules = RuleSet::new(Vec::new());
        for round in 0..50 {
            let earlier = state.tenants[&tenant(1)].clone();
            shuffle(&mut state, &mut rng);
            let tenant = &state.tenants[&tenant(1)];
            let mut classifier = Classifier::new(tenant, &rules);
            for node in tenant.nodes.values() {
                classifier.class(node);
                let known = &classifier.known;
                assert_eq!(known.get(tenant, node), Some(labels(tenant, node)), "round {round}");

                let retagged = Node { tags: ["new".to_owned()].into(), ..Node::clone(node) };
                let reassigned = Node { owner: Some(user(9)), ..Node::clone(node) };
                assert_eq!(known.get(tenant, &retagged), None);
                assert_eq!(known.get(tenant, &reassigned), None);
                assert_eq!(known.get(&earlier, node), None);
            }
        }
    }
}
