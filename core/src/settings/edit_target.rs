//! The settings that decide which pairs may connect. `baselines/` copies them between versions of a tenant.
//!
//! A copy validates nothing, and maintains only what the analysis reads. Its result must never be stored.

use crate::id::{GroupId, NodeId, UserId};
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::Term;
use crate::policy::ssh_rule::SshRule;
use crate::settings::address_moves::is_address_field;
use crate::settings::fields::ResourceKind;
use crate::settings::resource::Lookup;
use crate::state::ledger::{EntryKey, Setting};
use crate::state::{Route, TenantState};
use cvlan_proto::v1;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::sync::Arc;
use uuid::Uuid;

#[derive(Clone)]
pub(super) enum EditTarget {
    Rule(String),
    SshRule(String),
    Service(String),
    Subnet(String),
    Routers,
    Route(NodeId, IpNet),
    Addresses(NodeId),
    Tag(NodeId, String),
    /// A node or a user.
    Member(GroupId, Uuid),
}

impl EditTarget {
    pub fn of(key: &EntryKey, lookup: Lookup<'_>) -> Option<Self> {
        let (kind, name) = Setting::parts_of(key)?;
        let member = key.detail.strip_prefix('/');
        Some(match ResourceKind::parse(kind)? {
            ResourceKind::Rule => Self::Rule(name.to_owned()),
            ResourceKind::SshRule => Self::SshRule(name.to_owned()),
            ResourceKind::Service => Self::Service(name.to_owned()),
            ResourceKind::Subnet => Self::Subnet(name.to_owned()),
            ResourceKind::Policy => Self::Routers,
            ResourceKind::Route => {
                let (router, subnet) = name.split_once('/')?;
                Self::Route(NodeId::of(router), subnet.parse().ok()?)
            }
            ResourceKind::Node if is_address_field(&key.detail) => {
                Self::Addresses(NodeId::of(name))
            }
            ResourceKind::Node => Self::Tag(NodeId::of(name), member?.to_owned()),
            ResourceKind::Group => {
                Self::Member(lookup.tenant.group_find(name)?.id, member?.parse().ok()?)
            }
            _ => return None,
        })
    }

    pub fn is_in(&self, tenant: &TenantState) -> bool {
        match self {
            Self::Rule(name) => rule_named(&tenant.policy(), name).is_some(),
            Self::SshRule(name) => tenant.policy().ssh.iter().any(|it| *it.name == **name),
            Self::Service(name) => tenant.policy().services.contains_key(name),
            Self::Subnet(name) => tenant.policy().subnets.contains_key(name),
            Self::Routers | Self::Addresses(_) => true,
            Self::Route(router, subnet) => route(tenant, *router, subnet).is_some(),
            Self::Tag(node, tag) => tenant.nodes.get(node).is_some_and(|it| it.tags.contains(tag)),
            Self::Member(group, id) => tenant.groups.get(group).is_some_and(|it| {
                it.nodes.contains(&NodeId(*id)) || it.users.contains(&UserId(*id))
            }),
        }
    }

    pub fn is_deny_in(&self, policy: &Policy) -> bool {
        let Self::Rule(name) = self else { return false };
        rule_named(policy, name).is_some_and(|it| it.effect == Effect::Deny)
    }

    /// Returns true for a tag or a member whose [`Self::toggle`] may give access under this policy.
    pub fn is_restricting_member(&self, tenant: &TenantState, policy: &Policy) -> bool {
        let term = match self {
            Self::Tag(_, tag) => Term::Tag(tag.as_str().into()),
            Self::Member(group, _) => Term::Group(*group),
            _ => return false,
        };
        if self.is_in(tenant) { policy.restricts(&term) } else { policy.grants(&term) }
    }

    pub fn toggle(&self, tenant: &mut TenantState) {
        self.set_member(!self.is_in(tenant), tenant);
    }

    pub fn set_member(&self, is_member: bool, tenant: &mut TenantState) {
        if let Self::Tag(node, tag) = self
            && let Some(node) = tenant.nodes.get_mut(node).map(Arc::make_mut)
        {
            let others = node.tags.iter().filter(|it| *it != tag);
            node.tags = others.chain(is_member.then_some(tag)).cloned().collect();
        }
        if let Self::Member(group, id) = self
            && let Some(group) = tenant.groups.get_mut(group).map(Arc::make_mut)
        {
            // The id matches nothing in the set of the other kind.
            group.nodes.remove(&NodeId(*id));
            group.users.remove(&UserId(*id));
            group.nodes.extend(is_member.then_some(NodeId(*id)));
            group.users.extend(is_member.then_some(UserId(*id)));
        }
    }

    /// Puts a version from the ledger in place of the current one.
    pub fn restore(&self, version: &v1::FormerVersion, tenant: &mut TenantState) {
        if let Self::Route(router, subnet) = self {
            let earlier =
                version.route.clone().and_then(|it| Route::from_row(tenant.record.id, it).ok());
            return replace_route(tenant, *router, subnet, earlier.map(Arc::new).as_ref());
        }
        tenant.policy = Some(Arc::new(self.with_version(version, &tenant.policy())));
    }

    /// Returns the policy with a version from the ledger in place of the current one.
    fn with_version(&self, version: &v1::FormerVersion, current: &Policy) -> Policy {
        let mut policy = current.clone();
        match self {
            Self::Rule(name) => {
                let existing = current.numbered_rules().find(|(_, it)| *it.name == **name);
                policy.last_number += 1;
                let number = existing.map_or(policy.last_number, |(number, _)| *number);
                version.rule.iter().for_each(|it| policy.insert_rule(number, Rule::of(it)));
            }
            Self::SshRule(name) => {
                let others = current.all_ssh().filter(|it| *it.name != **name).cloned();
                policy.set_ssh(others.chain(version.ssh_rule.as_ref().map(SshRule::of)));
            }
            Self::Service(name) => {
                Arc::make_mut(&mut policy.services).insert(name.clone(), version.values.clone());
            }
            Self::Subnet(name) => {
                let prefixes = version.values.iter().filter_map(|it| it.parse().ok()).collect();
                Arc::make_mut(&mut policy.subnets).insert(name.clone(), prefixes);
            }
            _ => {}
        }
        policy
    }

    pub fn copy(&self, source: &TenantState, tenant: &mut TenantState) {
        let old = source.policy();
        let policy = Arc::make_mut(tenant.policy.get_or_insert_default());
        match self {
            Self::Rule(name) => {
                let number = policy.rules.iter().find(|(_, it)| *it.name == **name).map(|it| *it.0);
                policy.last_number += 1;
                let number = number.unwrap_or(policy.last_number);
                policy.rules.remove(&number);
                policy.rules.extend(rule_named(&old, name).map(|it| (number, it.clone())));
            }
            Self::SshRule(name) => {
                let others = policy.ssh.iter().filter(|it| *it.name != **name);
                policy.ssh =
                    others.chain(old.ssh.iter().filter(|it| *it.name == **name)).cloned().collect();
            }
            Self::Service(name) => copy_definition(name, &old.services, &mut policy.services),
            Self::Subnet(name) => copy_definition(name, &old.subnets, &mut policy.subnets),
            Self::Routers => policy.routers = old.routers,
            Self::Route(router, subnet) => {
                replace_route(tenant, *router, subnet, route(source, *router, subnet));
            }
            Self::Addresses(id) => {
                if let Some((node, old)) =
                    tenant.nodes.get_mut(id).map(Arc::make_mut).zip(source.nodes.get(id))
                {
                    node.ipv4 = old.ipv4;
                    node.ipv6 = old.ipv6;
                }
            }
            Self::Tag(..) | Self::Member(..) => self.set_member(self.is_in(source), tenant),
        }
    }
}

fn rule_named<'p>(policy: &'p Policy, name: &str) -> Option<&'p Arc<Rule>> {
    policy.rules.values().find(|it| *it.name == *name)
}

pub(super) fn route<'t>(
    tenant: &'t TenantState,
    router: NodeId,
    subnet: &IpNet,
) -> Option<&'t Arc<Route>> {
    tenant.routes_via(router).map(|(route, _)| route).find(|it| it.subnet() == *subnet)
}

fn replace_route(
    tenant: &mut TenantState,
    router: NodeId,
    subnet: &IpNet,
    earlier: Option<&Arc<Route>>,
) {
    let ids = route(tenant, router, subnet).into_iter().chain(earlier).map(|it| it.id);
    for id in Vec::from_iter(ids) {
        let Some(it) = tenant.routes.remove(&id) else { continue };
        tenant.route_prefixes.remove(&(it.cvlan, it.prefix, it.created));
        tenant.route_machines.remove(&(it.via, id));
    }
    if let Some(it) = earlier {
        tenant.routes.insert(it.id, it.clone());
        tenant.route_prefixes.insert((it.cvlan, it.prefix, it.created), it.id);
        tenant.route_machines.insert((it.via, it.id), true);
    }
}

/// A definition is never removed, because rules may still name it.
fn copy_definition<T: Clone>(
    name: &str,
    source: &BTreeMap<String, T>,
    target: &mut Arc<BTreeMap<String, T>>,
) {
    Arc::make_mut(target).extend(source.get(name).map(|it| (name.to_owned(), it.clone())));
}
