//! Classifies all machines of a CVLAN without scanning every group for each of them.

use crate::id::{NodeId, UserId};
use crate::policy::access::{Class, Label, group_label, labels_with, restriction_label, tag_label};
use crate::policy::compiled::RuleSet;
use crate::state::{Node, TenantState};
use foldhash::HashMap;

pub(super) struct Classifier<'r> {
    rules: &'r RuleSet,
    /// Those seen so far. Many machines share a tag, and a label is a hash.
    tag_labels: HashMap<&'r str, Label>,
    groups_of_nodes: HashMap<NodeId, Vec<Label>>,
    groups_of_users: HashMap<UserId, Vec<Label>>,
}

impl<'r> Classifier<'r> {
    pub(super) fn new(tenant: &TenantState, rules: &'r RuleSet) -> Self {
        let mut groups_of_nodes: HashMap<NodeId, Vec<Label>> = HashMap::default();
        let mut groups_of_users: HashMap<UserId, Vec<Label>> = HashMap::default();
        for group in tenant.groups.values() {
            let restricted = restriction_label(group);
            let labels = [Some(group_label(group)), restricted].into_iter().flatten();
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

        Self { rules, tag_labels: HashMap::default(), groups_of_nodes, groups_of_users }
    }

    /// Equals [`RuleSet::class`].
    pub(super) fn class(&mut self, node: &'r Node) -> Class {
        let of_owner = node.owner.and_then(|owner| self.groups_of_users.get(&owner));
        let groups = self.groups_of_nodes.get(&node.id).into_iter().chain(of_owner).flatten();
        let tag_labels = &mut self.tag_labels;
        let tags = node
            .tags
            .iter()
            .map(|tag| *tag_labels.entry(tag.as_str()).or_insert_with(|| tag_label(tag)));
        self.rules.class_with_labels(node, &labels_with(node, tags, groups.copied()))
    }
}
