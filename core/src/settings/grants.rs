//! Finds the parts of a change that give access, to a node that exists or to one that enrols later. Each resource declares its
//! own; this file has what they share. A part counts as a grant unless the rules prove that it is none.

use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::{End, Selector, Term};
use crate::policy::ssh_rule::SshRule;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::policy::{rule_of, ssh_rule_of};
use crate::settings::policy_parts::{rule_fields, ssh_rule_fields};
use crate::settings::resource::{Lookup, new_value};
use crate::state::ledger::Setting;
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1::{FieldChange, ResourceChange};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What a change set writes or leaves alone as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Whole,
    Field(String),
    /// A tag, a group's node or user, or a DNS record's target.
    Member {
        field: String,
        member: String,
    },
}

/// The parts of one change that give access.
pub(super) struct Grants {
    pub setting: Setting,
    pub parts: Vec<Part>,
}

impl Grants {
    /// For a resource that a file identifies by its id in the change.
    pub fn new(change: &ResourceChange, parts: Vec<Part>) -> Self {
        Self { setting: Setting::new(&change.kind, &change.id), parts }
    }

    pub fn whole_if(change: &ResourceChange, gives_access: bool) -> Self {
        Self::new(change, Vec::from_iter(gives_access.then_some(Part::Whole)))
    }

    pub fn fields(change: &ResourceChange, gives_access: impl Fn(&FieldChange) -> bool) -> Self {
        let fields = change.fields.iter().filter(|it| !it.is_set && gives_access(it));
        Self::new(change, fields.map(|it| Part::Field(it.field.clone())).collect())
    }
}

/// For a kind that no change set creates or widens.
pub(super) fn no_grants(_: &Outlook<'_>, change: &ResourceChange) -> Grants {
    Grants::new(change, Vec::new())
}

/// The members of a set whose joining or leaving gives access. `gives_access` gets the member, and true if it joins.
pub(super) fn member_parts(
    change: &FieldChange,
    gives_access: impl Fn(&str, bool) -> bool,
) -> Vec<Part> {
    let joining = change.after.iter().filter(|it| gives_access(it, true));
    let leaving = change.before.iter().filter(|it| gives_access(it, false));
    let part = |it: &String| Part::Member { field: change.field.clone(), member: it.clone() };
    joining.chain(leaving).map(part).collect()
}

/// A rule that is switched counts as created or deleted. One that stays disabled, or is deleted while disabled, counts as
/// enabled: otherwise a stale file could change what `policy enable` allows later.
fn compared_versions<R>(versions: [Option<R>; 2], is_disabled: fn(&R) -> bool) -> [Option<R>; 2] {
    let [old, new] = &versions;
    if old.as_ref().is_some_and(is_disabled) && new.as_ref().is_none_or(is_disabled) {
        return versions;
    }
    versions.map(|rule| rule.filter(|it| !is_disabled(it)))
}

/// How the rules use a term or a service, including the disabled ones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// An allow has it, or a deny excepts it.
    pub grants: bool,
    /// A deny has it, or an allow excepts it.
    pub restricts: bool,
}

impl Usage {
    fn add(&mut self, grants: bool) {
        self.grants |= grants;
        self.restricts |= !grants;
    }

    /// An unused tag or group is there for a later allow.
    pub fn gives_access(self, is_joining: bool) -> bool {
        if is_joining { self.grants || !self.restricts } else { self.restricts }
    }
}

/// A tenant, and what a change set makes of it. Any part of the set may be left out, so both sides count.
pub(super) struct Outlook<'s> {
    pub lookup: Lookup<'s>,
    pub policy: Arc<Policy>,
    /// The rules that the set changes, before and after, by name.
    rules: BTreeMap<String, [Option<Rule>; 2]>,
    ssh_rules: BTreeMap<String, [Option<SshRule>; 2]>,
    terms: BTreeMap<Term, Usage>,
    services: BTreeMap<String, Usage>,
    pub new_prefixes: Vec<IpNet>,
    pub deleted_nodes: BTreeSet<String>,
}

impl<'s> Outlook<'s> {
    pub fn new(lookup: Lookup<'s>, items: &[ResourceChange]) -> Self {
        let policy = lookup.tenant.policy();
        let select = |kind: ResourceKind, action: Action| {
            items.iter().filter(move |it| it.kind == kind.as_str() && it.action == action.as_str())
        };
        let new_routes = select(ResourceKind::Route, Action::Create);
        let mut outlook = Self {
            lookup,
            policy: policy.clone(),
            rules: BTreeMap::new(),
            ssh_rules: BTreeMap::new(),
            terms: BTreeMap::new(),
            services: BTreeMap::new(),
            new_prefixes: new_routes
                .filter_map(|it| new_value(it, "prefix").parse().ok())
                .collect(),
            deleted_nodes: select(ResourceKind::Node, Action::Delete)
                .map(|it| it.id.clone())
                .collect(),
        };

        let current: BTreeMap<&str, &Rule> =
            policy.all_rules().map(|rule| (&*rule.name, &**rule)).collect();
        current.values().for_each(|rule| outlook.add_usage(rule));
        for item in items.iter().filter(|it| it.kind == ResourceKind::Rule.as_str()) {
            let old = current.get(item.id.as_str()).copied();
            let mut fields = old.map(rule_fields).unwrap_or_default();
            item.fields.iter().for_each(|field| fields.apply(field));
            let new = (item.action != Action::Delete.as_str()).then(|| rule_of(&item.id, &fields));
            new.iter().for_each(|rule| outlook.add_usage(rule));
            outlook.rules.insert(
                item.id.clone(),
                compared_versions([old.cloned(), new], |it| it.is_disabled),
            );
        }
        outlook.add_ssh_rules(&policy, items);
        for term in policy.delegates() {
            outlook.terms.entry(term.clone()).or_default().add(true);
        }
        outlook
    }

    fn add_ssh_rules(&mut self, policy: &Policy, items: &[ResourceChange]) {
        policy.all_ssh().for_each(|rule| self.add_usage(&rule.into()));
        for item in items.iter().filter(|it| it.kind == ResourceKind::SshRule.as_str()) {
            let old = policy.all_ssh().find(|rule| *rule.name == *item.id);
            let mut fields = old.map(ssh_rule_fields).unwrap_or_default();
            item.fields.iter().for_each(|field| fields.apply(field));
            let new =
                (item.action != Action::Delete.as_str()).then(|| ssh_rule_of(&item.id, &fields));
            new.iter().for_each(|rule| self.add_usage(&rule.into()));
            self.ssh_rules.insert(
                item.id.clone(),
                compared_versions([old.cloned(), new], |it| it.is_disabled),
            );
        }
    }

    fn add_usage(&mut self, rule: &Rule) {
        let is_allow = rule.effect == Effect::Allow;
        for End { any_of, except } in [&rule.pairs.from, &rule.pairs.to] {
            for (selectors, grants) in [(any_of, is_allow), (except, !is_allow)] {
                for term in selectors.iter().flat_map(|it| &it.0) {
                    self.terms.entry(term.clone()).or_default().add(grants);
                }
            }
        }
        for name in &rule.ports {
            self.services.entry(name.clone()).or_default().add(is_allow);
        }
    }

    pub fn grants_of(&self, item: &ResourceChange) -> Grants {
        match ResourceKind::parse(&item.kind) {
            Some(kind) => (kind.resource().grants)(self, item),
            None => no_grants(self, item),
        }
    }

    pub fn usage_of(&self, term: &Term) -> Usage {
        self.terms.get(term).copied().unwrap_or_default()
    }

    pub fn usage_of_service(&self, name: &str) -> Usage {
        self.services.get(name).copied().unwrap_or_default()
    }

    pub fn terms(&self) -> impl Iterator<Item = &Term> {
        self.terms.keys()
    }

    /// Returns false only if the rule's new version allows nothing more, and denies nothing less.
    pub fn rule_gives_access(&self, name: &str) -> bool {
        self.rules.get(name).is_none_or(|[old, new]| self.is_wider_rule(old, new))
    }

    fn is_wider_rule(&self, old: &Option<Rule>, new: &Option<Rule>) -> bool {
        let exceeds = |effect: Effect, rule: &Option<Rule>, other: &Option<Rule>| {
            let is_covered = |rule: &Rule| other.as_ref().is_some_and(|it| self.covers(it, rule));
            rule.as_ref().is_some_and(|rule| rule.effect == effect && !is_covered(rule))
        };
        exceeds(Effect::Allow, new, old) || exceeds(Effect::Deny, old, new)
    }

    /// Returns false only if the rule's new version allows no further login. `non-root` covers no name, which may have uid 0.
    pub fn ssh_rule_gives_access(&self, name: &str) -> bool {
        self.ssh_rules.get(name).is_none_or(|[old, new]| self.is_wider_ssh_rule(old, new))
    }

    fn is_wider_ssh_rule(&self, old: &Option<SshRule>, new: &Option<SshRule>) -> bool {
        match (old, new) {
            (_, None) => false,
            (Some(old), Some(new)) => {
                !self.covers(&old.into(), &new.into())
                    || new.accounts.iter().any(|account| !old.accounts.contains(account))
                    || new.check_ms.unwrap_or(u64::MAX) > old.check_ms.unwrap_or(u64::MAX)
            }
            (None, Some(_)) => true,
        }
    }

    /// Returns true if `wide` has the same effect on all that `narrow` matches, for at least as long.
    fn covers(&self, wide: &Rule, narrow: &Rule) -> bool {
        // A service counts only by its name, because the set may also change its ports.
        let is_service = |name: &&String| Ports::parse(name).is_err();
        let literal_ports = |rule: &Rule| {
            let names: Vec<String> =
                rule.ports.iter().filter(|it| !is_service(it)).cloned().collect();
            self.policy.ports(&names)
        };
        let has_all_ports = wide.ports.iter().any(|it| it == "all")
            || literal_ports(wide).covers(&literal_ports(narrow))
                && narrow.ports.iter().filter(is_service).all(|it| wide.ports.contains(it));

        let covers_end = |wide: &End, narrow: &End| {
            covers_selectors(&wide.any_of, &narrow.any_of)
                && covers_selectors(&narrow.except, &wide.except)
        };
        wide.effect == narrow.effect
            && has_all_ports
            && wide.until_ms.unwrap_or(u64::MAX) >= narrow.until_ms.unwrap_or(u64::MAX)
            && covers_end(&wide.pairs.from, &narrow.pairs.from)
            && covers_end(&wide.pairs.to, &narrow.pairs.to)
    }
}

/// A selector with more terms matches less, unless one of them selects external addresses instead.
fn covers_selectors(wide: &[Selector], narrow: &[Selector]) -> bool {
    let covers = |wide: &Selector, narrow: &Selector| {
        wide.is_any()
            || wide.is_external() == narrow.is_external()
                && !wide.0.is_empty()
                && wide.0.iter().all(|term| narrow.0.contains(term))
    };
    narrow.iter().all(|narrow| wide.iter().any(|wide| covers(wide, narrow)))
}
