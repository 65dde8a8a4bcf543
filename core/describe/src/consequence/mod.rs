//! What a deletion does to the resources that refer to the deleted one. `consequence.proto` defines
//! the effects.
//!
//! The list only advises the administrator; no decision in the log depends on it.

#[cfg(test)]
mod dns_tests;

use crate::lock_notes::{LOCK_OUTDATED, locked_machines};
use cvlan_core::gateway::hosted_gateways;
use cvlan_core::id::{CvlanId, GroupId, Key, NodeId, TokenId, VRouterId};
use cvlan_core::policy::names::Names;
use cvlan_core::policy::selector::{Pairs, Term};
use cvlan_core::rules::timestamp;
use cvlan_core::state::name_table::NameKind;
use cvlan_core::state::{
    Admission, Cvlan, Gateway, Group, Node, Reached, Route, State, Status, TenantState, User,
};
use cvlan_proto::v1::{Consequence, ConsequenceList};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use uuid::Uuid;

/// Maximum number of items for each pair of effect and kind. A long list of nodes therefore never
/// crowds out a rule.
pub const CONSEQUENCES_MAX: usize = 1_000;

/// Collects the consequences of one deletion.
pub struct Consequences<'s> {
    state: &'s State,
    now_ms: u64,
    /// By effect and kind.
    items: BTreeMap<(String, String), Vec<Consequence>>,
    omitted: u32,
    /// Those that are listed.
    offline_vrouters: BTreeSet<VRouterId>,
}

fn item(tenant: Option<&TenantState>, kind: &str, id: String, name: &str) -> Consequence {
    let tenant = tenant.map(|tenant| tenant.record.slug.to_string()).unwrap_or_default();
    Consequence { kind: kind.into(), id, name: name.into(), tenant, ..Consequence::default() }
}

fn cvlan_name(tenant: &TenantState, id: CvlanId) -> String {
    tenant.cvlans.get(&id).map(|cvlan| cvlan.record.name.to_string()).unwrap_or_default()
}

fn node_item(tenant: &TenantState, node: &Node) -> Consequence {
    let cvlan = cvlan_name(tenant, node.cvlan);
    Consequence { cvlan, ..item(Some(tenant), "node", node.id.text(), &node.name) }
}

/// Sets the resource's path below the API root, and `remedy` as the action that revokes it.
fn revocable(item: Consequence, remedy: &str, collection: &str) -> Consequence {
    let path = match item.tenant.as_str() {
        "" => format!("/{collection}/{}", item.id),
        tenant => format!("/tenants/{tenant}/{collection}/{}", item.id),
    };
    Consequence { remedy: remedy.into(), path, ..item }
}

impl<'s> Consequences<'s> {
    /// Creates an empty list. The expiry of tokens and API keys is evaluated at `now_ms`.
    pub fn new(state: &'s State, now_ms: u64) -> Self {
        Self {
            state,
            now_ms,
            items: BTreeMap::new(),
            omitted: 0,
            offline_vrouters: BTreeSet::new(),
        }
    }

    /// Adds an item, or counts it as omitted.
    pub fn add(&mut self, effect: &str, item: Consequence) {
        let same_kind = self.items.entry((effect.to_owned(), item.kind.clone())).or_default();
        if same_kind.len() < CONSEQUENCES_MAX {
            same_kind.push(Consequence { effect: effect.to_owned(), ..item });
        } else {
            self.omitted = self.omitted.saturating_add(1);
        }
    }

    /// The list, sorted by effect, kind and name.
    pub fn finish(self) -> ConsequenceList {
        let sorted = |mut same_kind: Vec<Consequence>| {
            same_kind.sort_by(|a, b| a.name.cmp(&b.name));
            same_kind
        };
        let items = self.items.into_values().flat_map(sorted).collect();
        ConsequenceList { items, omitted: self.omitted, ..ConsequenceList::default() }
    }

    /// Describes a resource that grants access. Returns `None` if it is deleted, expired or disabled.
    pub fn access(&self, key: Key) -> Option<Consequence> {
        let (state, path) = (self.state, key.kind().path());
        let tenant = state.tenants.get(&key.tenant()).map(|tenant| &**tenant);
        match key {
            Key::User(_, id) => {
                let user = state.users.get(&id)?;
                let found = item(tenant, "user", id.text(), &user.name);
                let role = user.role.as_str().into();
                Some(revocable(Consequence { role, ..found }, "delete", path))
            }
            Key::ApiKey(_, id) => {
                let key = state.api_keys.get(id).filter(|key| !key.has_expired(self.now_ms))?;
                let found = item(tenant, "api_key", id.text(), &key.name);
                let (role, expires_at) =
                    (key.role.as_str().into(), Some(timestamp(key.expires_ms)));
                Some(revocable(Consequence { role, expires_at, ..found }, "delete", path))
            }
            Key::Provider(_, id) => {
                Some(item(tenant, "provider", id.text(), &state.providers.get(&id)?.name))
            }
            Key::Webhook(owner, id) => {
                let settings = &state.webhooks.get(&(owner, id))?.settings;
                let found = item(tenant, "webhook", id.text(), &settings.name);
                Some(revocable(
                    Consequence { cause: settings.origin.clone(), ..found },
                    "delete",
                    path,
                ))
            }
            Key::Token(_, id) => self.active_token(tenant?, id),
            Key::Node(_, id) => {
                let node = tenant?.nodes.get(&id).filter(|node| node.status != Status::Disabled)?;
                Some(revocable(node_item(tenant?, node), "disable", path))
            }
            Key::Site(_, id) => {
                let site = tenant?.sites.get(&id)?;
                let cvlan = cvlan_name(tenant?, site.cvlan);
                Some(Consequence { cvlan, ..item(tenant, "site", id.text(), &site.name) })
            }
            Key::Vrouter(id) => {
                let vrouter = state.vrouters.get(&id)?;
                let unused = Some(&vrouter.admission).filter(|_| vrouter.joined.is_none());
                self.joining(item(None, "vrouter", id.text(), &vrouter.name), unused, path)
            }
            Key::Member(id) => {
                let member = state.members.get(&id)?;
                let unused = member.admission.as_ref().filter(|_| !member.has_joined());
                let found = item(None, "member", id.to_string(), &member.name);
                self.joining(found, unused, path)
            }
            Key::Tenant(_)
            | Key::Cvlan(..)
            | Key::Group(..)
            | Key::Gateway(..)
            | Key::Route(..)
            | Key::Policy(_)
            | Key::Rollout(..)
            | Key::Relay(_)
            | Key::Name(..) => None,
        }
    }

    /// An unused join token can be revoked. A vrouter or controller that has joined has no remedy,
    /// because its removal may cause an outage.
    fn joining(
        &self,
        found: Consequence,
        unused: Option<&Admission>,
        collection: &str,
    ) -> Option<Consequence> {
        let Some(admission) = unused else { return Some(found) };
        let found = Consequence { expires_at: Some(timestamp(admission.expires_ms)), ..found };
        (admission.expires_ms > self.now_ms).then(|| revocable(found, "delete", collection))
    }

    fn active_token(&self, tenant: &TenantState, id: TokenId) -> Option<Consequence> {
        let token =
            tenant.tokens.get(&id).filter(|token| tenant.is_token_active(token, self.now_ms))?;
        let found = Consequence {
            cvlan: cvlan_name(tenant, token.cvlan),
            uses_left: token.max_uses.saturating_sub(token.uses),
            expires_at: Some(timestamp(token.expires_ms)),
            ..item(Some(tenant), "token", id.text(), &id.text())
        };
        Some(revocable(found, "delete", "tokens"))
    }

    /// The deletion of nodes. The node of a gateway is skipped: only [`Self::delete_gateway`]
    /// removes it.
    pub fn delete_nodes(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>) {
        let nodes = ids.iter().filter_map(|id| tenant.nodes.get(id));
        let ids = nodes.filter(|node| node.reached != Reached::AsGateway).map(|n| n.id).collect();
        self.enrolment_tokens(tenant, &ids);
        self.remove_nodes(tenant, &ids, None);
        self.offline_vpps(tenant, &ids);
    }

    /// Disabling nodes keeps all references to them, but stops their forwarding.
    pub fn disable_nodes(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>) {
        self.enrolment_tokens(tenant, ids);
        self.routes(tenant, ids, "suspended");
        self.devices(tenant, ids);
        self.offline_vpps(tenant, ids);
    }

    /// The vrouters that would not learn of the nodes' revocation.
    fn offline_vpps(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>) {
        let nodes = ids.iter().filter_map(|id| tenant.nodes.get(id));
        for gateway in nodes.filter_map(|node| tenant.gateways.get(&node.cvlan)) {
            self.offline_vpps_of(gateway);
        }
    }

    fn offline_vpps_of(&mut self, gateway: &Gateway) {
        for vrouter in gateway.offline_vpps(self.state) {
            if self.offline_vrouters.insert(vrouter.id) {
                self.add("still_forwards", item(None, "vrouter", vrouter.id.text(), &vrouter.name));
            }
        }
    }

    /// The apps that keep these nodes as peers, because no controller reaches them.
    pub fn unreached_apps<'n>(
        &mut self,
        tenant: &TenantState,
        apps: impl IntoIterator<Item = &'n Node>,
    ) {
        for app in apps {
            self.add("keeps_map", node_item(tenant, app));
        }
    }

    /// A new key or address for each of these nodes.
    pub fn change_identities(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>) {
        let mut by_cvlan = BTreeMap::<CvlanId, Vec<&Node>>::new();
        for node in ids.iter().filter_map(|id| tenant.nodes.get(id)) {
            let locked = by_cvlan
                .entry(node.cvlan)
                .or_insert_with(|| locked_machines(tenant, node.cvlan).collect());
            for machine in locked {
                let cause = node.name.to_string();
                self.add(LOCK_OUTDATED, Consequence { cause, ..node_item(tenant, machine) });
            }
        }
    }

    /// The deletion of a CVLAN together with all its nodes, which are not listed.
    pub fn delete_cvlan(&mut self, tenant: &TenantState, cvlan: &Cvlan) {
        let ids = tenant.nodes.values().filter(|node| node.cvlan == cvlan.id).map(|node| node.id);
        self.remove_nodes(tenant, &ids.collect(), Some(cvlan));
        if let Some(gateway) = tenant.gateways.get(&cvlan.id) {
            self.gateway(tenant, cvlan.id);
            self.offline_vpps_of(gateway);
        }
        for token in tenant.tokens.values().filter(|token| token.cvlan == cvlan.id) {
            if let Some(found) = self.active_token(tenant, token.id) {
                self.add("unusable", found);
            }
        }
    }

    /// The deletion of a gateway, and of its node.
    pub fn delete_gateway(&mut self, tenant: &TenantState, gateway: &Gateway) {
        let node = gateway.node.into_iter().collect();
        self.remove_nodes(tenant, &node, None);
        // The next gateway has another key, and locks list the devices under that key.
        self.change_identities(tenant, &node);
        self.offline_vpps_of(gateway);
    }

    /// The removal of a vrouter deletes each gateway that no other vrouter can host.
    pub fn delete_vrouter(&mut self, id: VRouterId) {
        for (tenant, gateway) in hosted_gateways(self.state, id) {
            let mut others = gateway.vrouters.iter().filter(|other| **other != id);
            if !others.any(|other| gateway.can_be_hosted_by(*other)) {
                self.gateway(tenant, gateway.cvlan);
                self.delete_gateway(tenant, gateway);
            }
            self.offline_vpps_of(gateway);
        }
    }

    pub fn delete_route(&mut self, tenant: &TenantState, route: &Route) {
        if route.prefix.prefix_len() > 0 || route.awaits_approval {
            return;
        }
        for device in tenant.nodes.values().filter(|node| node.details.exit() == Some(route.via)) {
            self.add("loses_exit", node_item(tenant, device));
        }
    }

    /// The deletion of a group, which rules and tests prevent.
    pub fn delete_group(&mut self, tenant: &TenantState, id: GroupId) {
        self.rules(tenant, |term| (*term == Term::Group(id)).then_some("blocks"));
    }

    /// The pending changes of these users and API keys, whose rollback may restore access.
    pub fn pending_changes(&mut self, authors: &BTreeSet<Uuid>) {
        let is_author = |id: &str| id.parse().is_ok_and(|id: Uuid| authors.contains(&id));
        let state = self.state;
        for tenant in state.tenants.values() {
            for change in &tenant.pending_changes {
                if change.actor.as_ref().is_some_and(|actor| is_author(&actor.id)) {
                    let id = change.id.to_string();
                    let found = item(Some(tenant), "pending_change", id.clone(), &id);
                    let expires_at = Some(timestamp(change.confirm_by_ms));
                    self.add("outlives", Consequence { expires_at, ..found });
                }
            }
        }
    }

    /// The references to a deleted user. Resources that the user created are in the audit log.
    pub fn delete_user(&mut self, user: &User) {
        let state = self.state;
        let Some(tenant) = state.tenants.get(&user.tenant) else { return };
        for node in tenant.nodes_owned_by(user.id) {
            self.add(
                "cut_off",
                Consequence { cause: user.name.to_string(), ..node_item(tenant, node) },
            );
        }
        let owned = tenant.nodes_owned_by(user.id).map(|node| node.id).collect();
        self.routes(tenant, &owned, "suspended");
        self.devices(tenant, &owned);
        let member = |group: &Group| group.users.contains(&user.id).then(|| user.name.to_string());
        let groups = self.groups(tenant, member);
        self.rules(tenant, |term| match term {
            Term::User(id) if *id == user.id => Some("unmatched"),
            Term::Group(id) if groups.contains(id) => Some("loses_member"),
            _ => None,
        });
    }

    /// The deletion of a tenant. The list is empty while CVLANs or users prevent it.
    pub fn delete_tenant(&mut self, tenant_state: &TenantState) {
        let (state, tenant) = (self.state, tenant_state.record.id);
        if !tenant_state.cvlans.is_empty() || state.users.values().any(|user| user.tenant == tenant)
        {
            return;
        }
        for provider in state.providers_of(tenant) {
            let id = provider.id.text();
            self.add("deleted", item(Some(tenant_state), "provider", id, &provider.name));
        }
        for key in state.api_keys.of(tenant) {
            self.add("deleted", item(Some(tenant_state), "api_key", key.id.text(), &key.name));
        }
        for group in tenant_state.groups.values() {
            self.add("deleted", item(Some(tenant_state), "group", group.id.text(), &group.name));
        }
        for rule in tenant_state.policy.iter().flat_map(|policy| policy.all_rules()) {
            self.add("deleted", item(Some(tenant_state), "rule", String::new(), &rule.name));
        }
        for rule in tenant_state.policy.iter().flat_map(|policy| policy.all_ssh()) {
            self.add("deleted", item(Some(tenant_state), "ssh_rule", String::new(), &rule.name));
        }
    }

    fn gateway(&mut self, tenant: &TenantState, id: CvlanId) {
        let cvlan = cvlan_name(tenant, id);
        let found = item(Some(tenant), "gateway", id.text(), &cvlan);
        self.add("deleted", Consequence { cvlan, ..found });
    }

    /// The records and domains of a deleted CVLAN, or those that lose a target or a server.
    fn dns_names(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>, deleted: Option<&Cvlan>) {
        let mut by_address = BTreeMap::<IpAddr, NodeId>::new();
        for node in ids.iter().filter_map(|id| tenant.nodes.get(id)) {
            by_address.insert(node.ipv4.into(), node.id);
            by_address.extend(node.ipv6.map(|address| (address.into(), node.id)));
        }
        for entry in tenant.names.iter() {
            let Some(cvlan) = tenant.cvlans.get(&entry.cvlan).map(|it| &it.record) else {
                continue;
            };
            let kind = if entry.kind() == NameKind::Record { "name" } else { "domain" };
            let found = item(Some(tenant), kind, entry.id.text(), &entry.name.absolute(cvlan));
            let found = Consequence { cvlan: cvlan.name.to_string(), ..found };
            let mut addresses = entry.data.addresses().iter().chain(entry.data.servers());
            let lost = entry.data.nodes().iter().find(|id| ids.contains(id));
            let lost = lost.or_else(|| addresses.find_map(|address| by_address.get(address)));
            if deleted.is_some_and(|deleted| deleted.id == cvlan.id) {
                self.add("deleted", found);
            } else if let Some(node) = lost.and_then(|id| tenant.nodes.get(id)) {
                let effect = if kind == "name" { "loses_target" } else { "loses_server" };
                self.add(effect, Consequence { cause: node.name.to_string(), ..found });
            }
        }
    }

    /// `cvlan` is deleted with the nodes.
    fn remove_nodes(
        &mut self,
        tenant: &TenantState,
        ids: &BTreeSet<NodeId>,
        cvlan: Option<&Cvlan>,
    ) {
        self.routes(tenant, ids, "deleted");
        self.dns_names(tenant, ids, cvlan);
        self.devices(tenant, ids);
        let member = |group: &Group| {
            let id = group.nodes.iter().find(|id| ids.contains(id))?;
            tenant.nodes.get(id).map(|node| node.name.to_string())
        };
        let groups = self.groups(tenant, member);
        // A replacement gets a different address, so a rule for the old address misses it too.
        let nodes = ids.iter().filter_map(|id| tenant.nodes.get(id));
        let hosts = nodes.flat_map(|node| [Some(IpAddr::V4(node.ipv4)), node.ipv6.map(IpAddr::V6)]);
        let hosts: BTreeSet<IpNet> = hosts.flatten().map(IpNet::from).collect();
        let ranges = cvlan.iter().flat_map(|c| [Some(IpNet::V4(c.ipv4)), c.ipv6.map(IpNet::V6)]);
        let ranges: Vec<IpNet> = ranges.flatten().collect();
        let is_freed = |net: &IpNet| hosts.contains(net) || ranges.iter().any(|r| r.contains(net));
        self.rules(tenant, |term| match term {
            Term::Node(id) if ids.contains(id) => Some("unmatched"),
            Term::Cvlan(id) if cvlan.is_some_and(|cvlan| cvlan.id == *id) => Some("unmatched"),
            Term::Network(net) if is_freed(net) => Some("unmatched"),
            Term::Group(id) if groups.contains(id) => Some("loses_member"),
            _ => None,
        });
    }

    fn enrolment_tokens(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>) {
        let mut seen = BTreeSet::new();
        for node in ids.iter().filter_map(|id| tenant.nodes.get(id)) {
            let token = node.token();
            let token = token.filter(|token| seen.insert(*token));
            if let Some(found) = token.and_then(|token| self.active_token(tenant, token)) {
                self.add("enrols_again", Consequence { cause: node.name.to_string(), ..found });
            }
        }
    }

    /// The routes through the nodes. The route of a site is listed as that site.
    fn routes(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>, effect: &str) {
        for (route, _) in ids.iter().flat_map(|id| tenant.routes_via(*id)) {
            let found = match tenant.sites.values().find(|site| site.route == route.id) {
                Some(site) => item(Some(tenant), "site", site.id.text(), &site.name),
                None => item(Some(tenant), "route", route.id.text(), &route.prefix.to_string()),
            };
            self.add(effect, Consequence { cvlan: cvlan_name(tenant, route.cvlan), ..found });
        }
    }

    /// The remaining devices whose gateway or exit node is among the nodes.
    fn devices(&mut self, tenant: &TenantState, ids: &BTreeSet<NodeId>) {
        let is_lost = |node: Option<NodeId>| node.is_some_and(|id| ids.contains(&id));
        for device in tenant.nodes.values().filter(|node| !ids.contains(&node.id)) {
            let gateway = || tenant.gateways.get(&device.cvlan).and_then(|gateway| gateway.node);
            if device.reached == Reached::ThroughGateway && is_lost(gateway()) {
                self.add("loses_gateway", node_item(tenant, device));
            } else if is_lost(device.details.exit()) {
                self.add("loses_exit", node_item(tenant, device));
            }
        }
    }

    /// Adds and returns the groups for which `member` returns a departing group member.
    fn groups(
        &mut self,
        tenant: &TenantState,
        member: impl Fn(&Group) -> Option<String>,
    ) -> BTreeSet<GroupId> {
        let mut ids = BTreeSet::new();
        for group in tenant.groups.values() {
            let Some(cause) = member(group) else { continue };
            let found = item(Some(tenant), "group", group.id.text(), &group.name);
            self.add("loses_member", Consequence { cause, ..found });
            ids.insert(group.id);
        }
        ids
    }

    /// Adds the rules and tests that have a term for which `effect` returns an effect.
    fn rules(&mut self, tenant: &TenantState, effect: impl Fn(&Term) -> Option<&'static str>) {
        let Some(policy) = tenant.policy.as_deref() else { return };
        let names = Names { state: self.state, tenant, policy, shows_users: true };
        let mut seen = BTreeSet::new();
        let mut check = |kind: &'static str, name: String, action: &str, pairs: &Pairs| {
            for term in pairs.terms() {
                let Some(effect) = effect(term) else { continue };
                if seen.insert((effect, kind, name.clone())) {
                    let found = item(Some(tenant), kind, String::new(), &name);
                    let (cause, action) = (names.text(term), action.to_owned());
                    self.add(effect, Consequence { cause, action, ..found });
                }
            }
        };
        // A rollback of an unconfirmed change restores the earlier rules.
        for policy in [policy]
            .into_iter()
            .chain(policy.pending.as_ref().map(|unconfirmed| &unconfirmed.before))
        {
            for rule in policy.all_rules() {
                check("rule", rule.name.to_string(), rule.effect.as_str(), &rule.pairs);
            }
            for rule in policy.all_ssh() {
                check("ssh_rule", rule.name.to_string(), "allow", &rule.pairs);
            }
            for (index, test) in policy.tests.iter().enumerate() {
                check("test", (index + 1).to_string(), test.expect.as_str(), &test.pairs);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::policy::rule::PendingRules;
    use cvlan_core::testing::policy::{DBA, policy, world};
    use cvlan_core::testing::{World, cvlan, machine, node, tenant, token};
    use std::sync::Arc;

    fn lines(w: &World, ask: impl Fn(&mut Consequences<'_>, &TenantState)) -> Vec<String> {
        let mut found = Consequences::new(&w.state, w.now_ms);
        ask(&mut found, &w.state.tenants[&tenant(1)]);
        let line = |c: &Consequence| format!("{} {} {} {}", c.effect, c.kind, c.name, c.cause);
        found.finish().items.iter().map(|c| line(c).trim_end().to_owned()).collect()
    }

    #[test]
    fn rules_are_found_by_name_address_group_and_cvlan_also_before_a_rollback() {
        let mut w = world();
        let address = w.state.tenants[&tenant(1)].nodes[&node(4)].ipv4;
        let mut rules = policy(&[
            "by-name deny all from any to node:db",
            &format!("by-address deny all from any to {address}"),
            "by-range allow all from any to 10.0.0.0/25",
            "by-group allow all from group:dba to tag:db",
            "by-cvlan allow all from cvlan:lab to any",
            "excepted deny all from any except node:ci to tag:db",
        ]);
        let before = policy(&["earlier deny all from any to node:ci"]);
        rules.pending = Some(Arc::new(PendingRules { until_ms: u64::MAX, before }));
        w.state.tenants.get_mut(&tenant(1)).map(Arc::make_mut).unwrap().policy =
            Some(Arc::new(rules));
        let of_node = |n| lines(&w, |c, tenant| c.delete_nodes(tenant, &[node(n)].into()));
        let by_address = format!("unmatched rule by-address {address}/32");
        assert_eq!(of_node(4), [by_address.as_str(), "unmatched rule by-name node:db"]);
        assert_eq!(
            of_node(3),
            ["unmatched rule earlier node:ci", "unmatched rule excepted node:ci"]
        );
        assert_eq!(
            of_node(1),
            ["loses_member group dba ann-1", "loses_member rule by-group group:dba"]
        );
        assert!(of_node(5).is_empty());
        assert!(lines(&w, |c, tenant| c.disable_nodes(tenant, &[node(4)].into())).is_empty());
        assert_eq!(
            lines(&w, |c, tenant| c.delete_group(tenant, DBA)),
            ["blocks rule by-group group:dba"]
        );
        let of_cvlan =
            |n| lines(&w, |c, tenant| c.delete_cvlan(tenant, &tenant.cvlans[&cvlan(n)].record));
        assert_eq!(of_cvlan(11), ["unmatched rule by-cvlan cvlan:lab"]);
        for line in ["unmatched rule by-range 10.0.0.0/25", &format!("unusable token {}", token(1))]
        {
            assert!(of_cvlan(1).iter().any(|found| found == line), "{line}");
        }
    }

    #[test]
    fn token_is_listed_while_the_machine_can_re_enrol_with_it() {
        let mut w = world();
        let named = |w: &World| {
            let deleted = lines(w, |c, tenant| c.delete_nodes(tenant, &[node(20)].into()));
            assert_eq!(lines(w, |c, tenant| c.disable_nodes(tenant, &[node(20)].into())), deleted);
            deleted
        };
        assert_eq!(w.register(machine(20)), Ok(1));
        assert_eq!(named(&w), [format!("enrols_again token {} web", token(1))]);
        w.now_ms += 3_600_000;
        assert!(named(&w).is_empty(), "expired");
        w.now_ms -= 3_600_000;
        assert_eq!(w.register(machine(21)), Ok(1));
        assert!(named(&w).is_empty(), "used up");
    }

    #[test]
    fn many_items_of_one_kind_hide_no_other_kind() {
        let w = world();
        let mut found = Consequences::new(&w.state, w.now_ms);
        for _ in 0..CONSEQUENCES_MAX + 2 {
            found.add("outlives", item(None, "node", String::new(), "n"));
        }
        found.add("outlives", item(None, "user", String::new(), "u"));
        let list = found.finish();
        assert_eq!((list.items.len(), list.omitted), (CONSEQUENCES_MAX + 1, 2));
        assert_eq!(list.items.last().unwrap().kind, "user");
    }
}
