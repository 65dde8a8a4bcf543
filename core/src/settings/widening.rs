//! Undoes an edit whose exact earlier state is unknown.
//!
//! The result allows at least what any version before the edit allowed. If the ledger lacks a version, each edited field gets
//! its widest value: a rule whose ports were edited allows all ports, but only between its own ends.
//! As in `edit_target.rs`, the result must never be stored.

use crate::id::NodeId;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::{End, Pairs, Selector, Term};
use crate::policy::ssh_rule::SshRule;
use crate::policy::subnet::Routers;
use crate::settings::edit_target::{EditTarget, route};
use crate::state::TenantState;
use crate::state::ledger::{Entry, Setting};
use cvlan_proto::v1;
use ipnet::IpNet;
use std::sync::Arc;

/// Returns true if the version is a rule for a group that the tenant lacks.
pub(super) fn names_deleted_group(version: &v1::FormerVersion, tenant: &TenantState) -> bool {
    let rule = version.rule.iter().map(|it| Rule::of(it).pairs);
    let mut all = rule.chain(version.ssh_rule.iter().map(|it| SshRule::of(it).pairs));
    all.any(|pairs| pairs.terms().any(|term| is_deleted_group(term, tenant)))
}

fn is_deleted_group(term: &Term, tenant: &TenantState) -> bool {
    matches!(term, Term::Group(id) if !tenant.groups.contains_key(id))
}

/// Assumes the widest earlier version of settings.
pub(super) struct WorstCase<'w> {
    pub current: &'w TenantState,
    /// It supplies the routes that commands have deleted.
    pub wanted: &'w TenantState,
    /// Only the SSH accounts of this policy can be gained, so they stand for all accounts.
    pub result: &'w Policy,
}

impl WorstCase<'_> {
    pub fn add(&self, target: &EditTarget, edit: &Entry, tenant: &mut TenantState) {
        let policy = Arc::make_mut(tenant.policy.get_or_insert_default());
        if edit.has_all_versions() && !matches!(target, EditTarget::Route(..)) {
            return edit.former_versions().for_each(|it| self.add_version(target, it, policy));
        }
        match target {
            EditTarget::Rule(name) => {
                remove_denies(policy, |it| *it.name == **name);
                if let Some(rule) = self.widest_rule(name) {
                    add_rule(policy, rule);
                }
            }
            EditTarget::SshRule(name) => add_ssh_rule(policy, self.widest_ssh_rule(name)),
            EditTarget::Service(name) if edit.values.is_empty() => {
                add_ports(policy, name, &["all".to_owned()]);
            }
            EditTarget::Subnet(name) if edit.values.is_empty() => {
                add_prefixes(policy, name, &["0.0.0.0/0", "::/0"].map(str::to_owned));
            }
            // Appended values restrict only through denies and exceptions.
            EditTarget::Service(name) => add_ports(policy, name, &[]),
            EditTarget::Subnet(name) => add_prefixes(policy, name, &[]),
            EditTarget::Routers => {
                policy.routers = match self.current.policy().routers {
                    Routers::IncludeSubnets => Routers::Separate,
                    Routers::Separate => Routers::IncludeSubnets,
                };
            }
            EditTarget::Addresses(node) => match_any_address(policy, *node),
            EditTarget::Route(router, subnet) if edit.key.detail != "masquerade" => {
                if !target.is_in(tenant) {
                    target.copy(self.wanted, tenant);
                }
                let id = route(tenant, *router, subnet).map(|it| it.id);
                if let Some(route) = id.and_then(|it| tenant.routes.get_mut(&it)) {
                    Arc::make_mut(route).inbound = true;
                }
            }
            // Masquerading opens no port, and a membership needs no earlier version.
            EditTarget::Route(..) | EditTarget::Tag(..) | EditTarget::Member(..) => {}
        }
    }

    fn add_version(&self, target: &EditTarget, version: &v1::FormerVersion, policy: &mut Policy) {
        if let Some(rule) = version.rule.as_ref().map(Rule::of) {
            remove_denies(policy, |it| it.name == rule.name);
            if rule.effect == Effect::Allow {
                add_rule(policy, Rule { pairs: self.widen_deleted_groups(rule.pairs), ..rule });
            }
        }
        if let Some(rule) = version.ssh_rule.as_ref().map(SshRule::of) {
            add_ssh_rule(policy, SshRule { pairs: self.widen_deleted_groups(rule.pairs), ..rule });
        }
        match target {
            EditTarget::Service(name) => add_ports(policy, name, &version.values),
            EditTarget::Subnet(name) => add_prefixes(policy, name, &version.values),
            _ => {}
        }
    }

    /// Any node may have been a member.
    fn widen_deleted_groups(&self, mut pairs: Pairs) -> Pairs {
        let selectors = pairs.from.any_of.iter_mut().chain(&mut pairs.to.any_of);
        let terms = selectors.flat_map(|it| &mut it.0);
        terms.filter(|it| is_deleted_group(it, self.current)).for_each(|it| *it = Term::Any);
        pairs
    }

    /// Returns true if the field may have allowed more. The deletion of a rule counts for each field.
    fn is_narrowed(&self, setting: &Setting, field: &str) -> bool {
        let edits = ["", field].map(|it| self.current.ledger.edit(&setting.field(it)));
        edits.into_iter().flatten().any(|edit| {
            let extends = ["", "allow", "as", "from", "to"].contains(&edit.key.detail.as_str());
            edit.values.is_empty() || !extends
        })
    }

    /// `None` if each version was a deny rule.
    fn widest_rule(&self, name: &str) -> Option<Rule> {
        let setting = Setting::new("rule", name);
        let policy = self.current.policy();
        let current = policy.all_rules().find(|it| *it.name == *name);
        let mut rule = self.widen(&setting, current.map(|it| Rule::clone(it)).unwrap_or_default());
        if current.is_none() || self.is_narrowed(&setting, "allow") {
            rule.effect = Effect::Allow;
            rule.ports = vec!["all".to_owned()];
        }
        (rule.effect == Effect::Allow).then_some(rule)
    }

    fn widest_ssh_rule(&self, name: &str) -> SshRule {
        let setting = Setting::new("ssh_rule", name);
        let policy = self.current.policy();
        let mut rule = policy.all_ssh().find(|it| *it.name == *name).cloned().unwrap_or_default();
        if rule.accounts.is_empty() || self.is_narrowed(&setting, "as") {
            rule.accounts.extend(self.result.ssh.iter().flat_map(|it| it.accounts.clone()));
        }
        rule.check_ms.take_if(|_| self.is_narrowed(&setting, "check"));
        let Rule { pairs, until_ms, is_disabled, .. } = self.widen(&setting, Rule::from(&rule));
        SshRule { pairs, until_ms, is_disabled, ..rule }
    }

    /// Widens the fields that both kinds of rule have. A rule that has expired comes with empty fields.
    fn widen(&self, setting: &Setting, mut rule: Rule) -> Rule {
        let Pairs { from, to } = &mut rule.pairs;
        for (end, any_of, except) in [(from, "from", "except"), (to, "to", "toExcept")] {
            if end.any_of.is_empty() || self.is_narrowed(setting, any_of) {
                end.any_of = vec![Selector(vec![Term::Any])];
            }
            if self.is_narrowed(setting, except) {
                end.except.clear();
            }
        }
        rule.until_ms.take_if(|_| self.is_narrowed(setting, "until"));
        rule.is_disabled &= !self.is_narrowed(setting, "disabled");
        rule
    }
}

fn add_rule(policy: &mut Policy, rule: Rule) {
    policy.last_number += 1;
    policy.insert_rule(policy.last_number, rule);
}

fn add_ssh_rule(policy: &mut Policy, rule: SshRule) {
    if !rule.is_disabled {
        policy.ssh = policy.ssh.iter().cloned().chain([rule]).collect();
    }
}

fn remove_denies(policy: &mut Policy, is_removed: impl Fn(&Rule) -> bool) {
    let denies = policy.rules.iter().filter(|(_, it)| it.effect == Effect::Deny && is_removed(it));
    for number in Vec::from_iter(denies.map(|(number, _)| *number)) {
        policy.remove_rule(number);
    }
}

/// A wider service would also deny more, so its deny rules go.
fn add_ports(policy: &mut Policy, service: &str, ports: &[String]) {
    let services = Arc::make_mut(&mut policy.services);
    services.entry(service.to_owned()).or_default().extend_from_slice(ports);
    remove_denies(policy, |rule| rule.ports.iter().any(|it| it == service));
}

fn add_prefixes(policy: &mut Policy, subnet: &str, texts: &[String]) {
    let prefixes = texts.iter().filter_map(|it| it.parse::<IpNet>().ok());
    Arc::make_mut(&mut policy.subnets).entry(subnet.to_owned()).or_default().extend(prefixes);
    let term = Term::Subnet(subnet.into());
    remove_denies(policy, |rule| rule.restricts(&term));
    edit_allowed_ends(policy, |end| end.except.retain(|it| !it.0.contains(&term)));
}

/// Gives the node the access that any of its former addresses may have had.
fn match_any_address(policy: &mut Policy, node: NodeId) {
    let is_network = |term: &Term| matches!(term, Term::Network(_));
    let has_network = |selector: &Selector| selector.0.iter().any(is_network);
    remove_denies(policy, |rule| rule.pairs.terms().any(is_network));
    edit_allowed_ends(policy, |end| {
        end.except.retain(|it| !has_network(it));
        if end.any_of.iter().any(has_network) {
            end.any_of.push(Selector(vec![Term::Node(node)]));
        }
    });
}

fn edit_allowed_ends(policy: &mut Policy, edit: impl Fn(&mut End)) {
    let edit_both =
        |pairs: &mut Pairs| [&mut pairs.from, &mut pairs.to].into_iter().for_each(&edit);
    let allows = policy.rules.iter().filter(|(_, it)| it.effect == Effect::Allow);
    for number in Vec::from_iter(allows.map(|(number, _)| *number)) {
        if let Some(rule) = policy.rules.get_mut(&number) {
            edit_both(&mut Arc::make_mut(rule).pairs);
        }
    }
    Arc::make_mut(&mut policy.ssh).iter_mut().for_each(|rule| edit_both(&mut rule.pairs));
}
