//! Selects one node's share of the compiled rules. It copies nothing, because every agent of a CVLAN asks after a change.

use super::{Compiled, Exact, RuleSet};
use crate::policy::access::{Label, labels, owner_label, pack_labels, unpack_labels};
use crate::policy::classes::Bits;
use crate::policy::same_user::{compared_owners, has_common_owner, substitute_owner};
use crate::state::{Node, Reached, TenantState};
use cvlan_base::policy::external::LOCAL_ROUTER;
use cvlan_base::sync::self_delta::{Digest, digest};
use cvlan_proto::{Message, v1};
use std::collections::BTreeMap;

/// One list of a node's own entry.
pub(crate) struct List<'a, T> {
    pub(crate) digests: Vec<Digest>,
    items: Vec<Item<'a, T>>,
}

enum Item<'a, T> {
    Shared(&'a T),
    Adapted(Box<T>),
}

impl<T> Default for List<'_, T> {
    fn default() -> Self {
        Self { digests: Vec::new(), items: Vec::new() }
    }
}

impl<'a, T: Message + Clone> List<'a, T> {
    pub(crate) fn of(items: &'a [T], digests: &[Digest]) -> Self {
        Self { digests: digests.to_vec(), items: items.iter().map(Item::Shared).collect() }
    }

    fn with_capacity(capacity: usize) -> Self {
        Self { digests: Vec::with_capacity(capacity), items: Vec::with_capacity(capacity) }
    }

    fn push_shared(&mut self, item: &'a T, digest: Digest) {
        self.digests.push(digest);
        self.items.push(Item::Shared(item));
    }

    fn push_adapted(&mut self, item: T) {
        self.digests.push(digest(&item));
        self.items.push(Item::Adapted(Box::new(item)));
    }

    /// Copies the items at these indexes.
    pub(crate) fn copy(&self, indexes: impl IntoIterator<Item = usize>) -> Vec<T> {
        let items = indexes.into_iter().filter_map(|at| self.items.get(at));
        let copies = items.map(|item| match item {
            Item::Shared(item) => T::clone(item),
            Item::Adapted(item) => T::clone(item),
        });
        copies.collect()
    }

    pub(crate) fn to_vec(&self) -> Vec<T> {
        self.copy(0..self.items.len())
    }
}

/// The lists of `AccessRules`.
#[derive(Default)]
pub(crate) struct AccessLists<'a> {
    pub(crate) rules: List<'a, v1::AccessRule>,
    pub(crate) subnet_rules: List<'a, v1::AccessRule>,
    pub(crate) subnet_prefixes: List<'a, v1::AccessPrefix>,
}

/// What a [`RuleSet`] computes once for all nodes.
#[derive(Debug)]
pub(super) struct RuleDigests {
    digests: Vec<Digest>,
    /// The rules that differ for each owner.
    comparing: Bits,
}

/// A prefix of the table, in the forms that most nodes get.
#[derive(Debug)]
pub(super) struct PrefixForms {
    /// Each of its labels, with the indexes of the rules that name it.
    labels: Vec<(Label, Vec<usize>)>,
    digest: Digest,
    unlabelled: v1::AccessPrefix,
    unlabelled_digest: Digest,
}

/// The rules that the agent of one node enforces.
pub(crate) struct NodeRules<'a> {
    shared: &'a Compiled,
    node: &'a Node,
    labels: Vec<u8>,
    /// The agent supports the feature `subnets`.
    supports_subnets: bool,
    /// Replaces `shared` for a gateway, if the rules compare owners.
    for_gateway: Option<Compiled>,
    /// Replaces the shared fallback rules for the owner of a router.
    for_owner: Option<RuleSet>,
}

impl<'a> NodeRules<'a> {
    pub(crate) fn of(
        shared: &'a Compiled,
        tenant: &TenantState,
        node: &'a Node,
        supports_subnets: bool,
    ) -> Self {
        let comparing = shared.comparing.as_ref().filter(|_| node.reached == Reached::AsGateway);
        let for_gateway = comparing.zip(tenant.cvlans.get(&node.cvlan)).map(|(it, cvlan)| {
            Compiled::for_owners(tenant, cvlan, &it.policy, &compared_owners(tenant, node))
        });
        let labels = labels(tenant, node);
        let mut rules =
            Self { shared, node, labels, supports_subnets, for_gateway, for_owner: None };
        rules.for_owner = rules.fallback_of_router_owner();
        rules
    }

    fn compiled(&self) -> &Compiled {
        self.for_gateway.as_ref().unwrap_or(self.shared)
    }

    fn exact(&self) -> Option<&Exact> {
        self.compiled().exact.as_ref().filter(|_| self.supports_subnets)
    }

    fn is_router(&self) -> bool {
        self.compiled().carried(self.node.id).is_some() && self.node.reached != Reached::AsGateway
    }

    /// `None` unless the rules compare owners, and the node's owner has an active router or an exit node.
    fn fallback_of_router_owner(&self) -> Option<RuleSet> {
        let comparing = self.compiled().comparing.as_ref()?;
        let owner = self.node.owner.filter(|owner| comparing.routers.has_owner(*owner))?;
        let nested = comparing.nested_routers.as_ref().filter(|_| self.is_router());
        let routers = nested.unwrap_or(&comparing.routers);
        let own = self.compiled().exact().widest_sides(self.node, &self.labels);
        let rules = routers.fallback_rules(&comparing.machine_rules, (owner, self.node.id), &own);
        Some(RuleSet::new(rules))
    }

    /// The message without its lists.
    pub(crate) fn head(&self) -> v1::AccessRules {
        let subnets = self.exact().map(|exact| v1::AccessSubnets {
            exits: exact.table.exits.clone(),
            separate: exact.table.separate,
            ..v1::AccessSubnets::default()
        });
        v1::AccessRules { labels: self.labels.clone(), rules: Vec::new(), subnets }
    }

    pub(crate) fn lists(&self) -> AccessLists<'_> {
        let compiled = self.compiled();
        let for_router = compiled.router_fallback.as_ref().filter(|_| self.is_router());
        let fallback = self.for_owner.as_ref().or(for_router).unwrap_or(&compiled.fallback);
        let rules = self.select(fallback, &self.relevant(fallback));
        let Some(exact) = self.exact() else {
            return AccessLists { rules, ..AccessLists::default() };
        };

        // The exact rules also cover the addresses that the node forwards to.
        let mut relevant = self.relevant(&exact.rules);
        for sides in compiled.carried(self.node.id).into_iter().flat_map(|all| all.iter()) {
            relevant.add(&sides.from);
            relevant.add(&sides.to);
        }
        AccessLists {
            rules,
            subnet_rules: self.select(&exact.rules, &relevant),
            subnet_prefixes: self.select_prefixes(exact, &relevant),
        }
    }

    /// The rules that match the machine. A gateway needs all rules, for its devices.
    fn relevant(&self, set: &RuleSet) -> Bits {
        let mut relevant = Bits::with_capacity(set.rules.len());
        if self.node.reached == Reached::AsGateway {
            (0..set.rules.len()).for_each(|at| relevant.insert(at));
        } else {
            let own = set.widest_sides(self.node, &self.labels);
            relevant.add(&own.from);
            relevant.add(&own.to);
        }
        relevant
    }

    fn select<'s>(&self, set: &'s RuleSet, relevant: &Bits) -> List<'s, v1::AccessRule> {
        let RuleDigests { digests, comparing } = set.digests.get_or_init(|| RuleDigests::of(set));
        let mut list = List::with_capacity(relevant.iter().count());
        for at in relevant.iter() {
            let Some((rule, digest)) = set.rules.get(at).zip(digests.get(at)) else { continue };
            match self.node.owner.filter(|_| comparing.contains(at)) {
                Some(owner) => {
                    let mut rule = rule.clone();
                    substitute_owner(&mut rule, owner_label(owner));
                    list.push_adapted(rule);
                }
                None => list.push_shared(rule, *digest),
            }
        }
        list
    }

    /// A node gets all routes, but only the `subnet:` prefixes of its own rules.
    fn select_prefixes<'s>(&self, exact: &'s Exact, rules: &Bits) -> List<'s, v1::AccessPrefix> {
        let forms = exact.forms.get_or_init(|| PrefixForms::of_table(exact));
        let mut list = List::with_capacity(forms.len());
        for ((entry, active), forms) in exact.table.prefixes.iter().zip(&exact.active).zip(forms) {
            let named =
                forms.labels.iter().filter(|(_, by)| by.iter().any(|at| rules.contains(*at)));
            let is_local = *active == Some(self.node.id);
            match named.clone().count() {
                0 if entry.route.is_empty() => {}
                0 if !is_local => list.push_shared(&forms.unlabelled, forms.unlabelled_digest),
                count if count == forms.labels.len() && !is_local => {
                    list.push_shared(entry, forms.digest)
                }
                _ => list.push_adapted(v1::AccessPrefix {
                    labels: pack_labels(named.map(|(label, _)| *label)),
                    route: if is_local { LOCAL_ROUTER } else { &entry.route }.to_owned(),
                    ..entry.clone()
                }),
            }
        }
        list
    }
}

impl RuleDigests {
    fn of(set: &RuleSet) -> Self {
        let mut comparing = Bits::with_capacity(set.rules.len());
        for (at, _) in set.rules.iter().enumerate().filter(|(_, rule)| has_common_owner(rule)) {
            comparing.insert(at);
        }
        Self { digests: set.rules.iter().map(digest).collect(), comparing }
    }
}

impl PrefixForms {
    fn of_table(exact: &Exact) -> Vec<Self> {
        let labels = exact.table.prefixes.iter().flat_map(|entry| unpack_labels(&entry.labels));
        let mut naming: BTreeMap<Label, Vec<usize>> = labels.map(|it| (it, Vec::new())).collect();
        for (at, rule) in exact.rules.rules.iter().enumerate() {
            let ends = rule.from.iter().chain(&rule.to);
            let selectors = ends.flat_map(|end| end.any_of.iter().chain(&end.except));
            for label in selectors.flat_map(|labels| unpack_labels(labels)) {
                naming.entry(label).and_modify(|rules| rules.push(at));
            }
        }

        let with_rules = |label| (label, naming.get(&label).cloned().unwrap_or_default());
        let forms = exact.table.prefixes.iter().map(|entry| {
            let unlabelled = v1::AccessPrefix { labels: Vec::new(), ..entry.clone() };
            Self {
                labels: unpack_labels(&entry.labels).map(with_rules).collect(),
                digest: digest(entry),
                unlabelled_digest: digest(&unlabelled),
                unlabelled,
            }
        });
        forms.collect()
    }
}

#[cfg(test)]
impl Compiled {
    /// The whole message.
    pub(crate) fn access_rules(
        &self,
        tenant: &TenantState,
        node: &Node,
        supports_subnets: bool,
    ) -> v1::AccessRules {
        let selected = NodeRules::of(self, tenant, node, supports_subnets);
        let lists = selected.lists();
        let mut access = v1::AccessRules { rules: lists.rules.to_vec(), ..selected.head() };
        if let Some(subnets) = &mut access.subnets {
            subnets.rules = lists.subnet_rules.to_vec();
            subnets.prefixes = lists.subnet_prefixes.to_vec();
        }
        access
    }
}
