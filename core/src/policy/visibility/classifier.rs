//! Classifies all machines of a CVLAN without scanning every group and every rule for each of them.

use crate::id::{NodeId, UserId};
use crate::policy::access::{
    Class, Label, Sides, group_label, labels_with, tag_label, unpack_labels,
};
use crate::policy::classes::Bits;
use crate::policy::compiled::RuleSet;
use crate::state::{Node, TenantState};
use foldhash::HashMap;

/// The rules that have one selector, in `from`, `to`, `except` and `toExcept`.
type Uses = [Vec<usize>; 4];

pub(super) struct Classifier<'r> {
    rules: &'r RuleSet,
    /// Those seen so far. Many machines share a tag, and a label is a hash.
    tag_labels: HashMap<&'r str, Label>,
    groups_of_nodes: HashMap<NodeId, Vec<Label>>,
    groups_of_users: HashMap<UserId, Vec<Label>>,
    /// The distinct selectors, by their first label.
    selectors: HashMap<Option<Label>, HashMap<&'r [u8], Uses>>,
    /// The uses of `any`, which matches every class.
    universal: [Bits; 4],
}

impl<'r> Classifier<'r> {
    pub(super) fn new(tenant: &TenantState, rules: &'r RuleSet) -> Self {
        let mut groups_of_nodes: HashMap<NodeId, Vec<Label>> = HashMap::default();
        let mut groups_of_users: HashMap<UserId, Vec<Label>> = HashMap::default();
        for group in tenant.groups.values() {
            let label = group_label(group);
            group.nodes.iter().for_each(|id| groups_of_nodes.entry(*id).or_default().push(label));
            group.users.iter().for_each(|id| groups_of_users.entry(*id).or_default().push(label));
        }

        let mut selectors: HashMap<_, HashMap<&[u8], Uses>> = HashMap::default();
        for (at, rule) in rules.rules.iter().enumerate() {
            let Some((from, to)) = rule.from.as_ref().zip(rule.to.as_ref()) else { continue };
            let lists = [&from.any_of, &to.any_of, &from.except, &to.except];
            for (list, listed) in lists.into_iter().enumerate() {
                for selector in listed {
                    let similar = selectors.entry(unpack_labels(selector).next()).or_default();
                    if let Some(uses) =
                        similar.entry(selector.as_slice()).or_default().get_mut(list)
                    {
                        uses.push(at);
                    }
                }
            }
        }

        let mut universal = [(); 4].map(|()| Bits::with_capacity(rules.rules.len()));
        for uses in selectors.remove(&None).unwrap_or_default().values() {
            insert_uses(&mut universal, uses);
        }
        Self {
            rules,
            tag_labels: HashMap::default(),
            groups_of_nodes,
            groups_of_users,
            selectors,
            universal,
        }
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

    /// Equals `Access::sides`.
    pub(super) fn sides(&self, class: &Class) -> Sides {
        let mut matched = self.universal.clone();
        let keys = class.labels().map(Some);
        for (selector, uses) in keys.filter_map(|key| self.selectors.get(&key)).flatten() {
            if unpack_labels(selector).all(|required| class.labels().any(|it| it == required)) {
                insert_uses(&mut matched, uses);
            }
        }

        let [mut from, mut to, not_from, not_to] = matched;
        from.remove(&not_from);
        to.remove(&not_to);
        Sides { from, to }
    }
}

fn insert_uses(matched: &mut [Bits; 4], uses: &Uses) {
    for (bits, rules) in matched.iter_mut().zip(uses) {
        rules.iter().for_each(|at| bits.insert(*at));
    }
}
