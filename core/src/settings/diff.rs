//! Compares a tenant's settings between two states.

use crate::id::{NodeId, TenantId};
use crate::nouns::node::subject_of;
use crate::policy::rule::Policy;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::read::{PolicyParts, Resource, node_record, policy_parts, read};
use crate::state::{Node, Reached, State, TenantState};
use cvlan_proto::v1::{Event, ResourceChange, event::Body};
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The change set that leads from `before` to `after`. Swap the states to get its rollback.
pub fn diff(before: &State, after: &State, tenant: TenantId) -> Vec<ResourceChange> {
    let sides = Sides::new(before, after, tenant);
    sides.changes(sides.differing(|tenant| &tenant.nodes, |a, b| a.revision == b.revision))
}

/// Like [`diff`], where only `events` lie between the states. It skips the nodes that they do not touch.
pub fn diff_events(
    before: &State,
    after: &State,
    tenant: TenantId,
    events: &[Event],
) -> Vec<ResourceChange> {
    let nodes: BTreeSet<&String> = events.iter().filter_map(node_of).collect();
    Sides::new(before, after, tenant).changes(nodes.into_iter().cloned().collect())
}

fn node_of(event: &Event) -> Option<&String> {
    let Some(Body::Node(event)) = &event.body else { return None };
    event.kind.as_ref().map(subject_of)
}

/// The state before and the state after. A side is `None` if the tenant does not exist in it.
struct Sides<'a> {
    tenant: TenantId,
    sides: [Option<(&'a State, &'a TenantState)>; 2],
}

impl<'a> Sides<'a> {
    fn new(before: &'a State, after: &'a State, tenant: TenantId) -> Self {
        let side = |state: &'a State| Some((state, &**state.tenants.get(&tenant)?));
        Self { tenant, sides: [side(before), side(after)] }
    }

    fn tenants(&self) -> [Option<&'a TenantState>; 2] {
        self.sides.map(|side| side.map(|(_, tenant)| tenant))
    }

    /// The ids of the entries that may differ between the two sides.
    fn differing<K: Ord + Clone + ToString + 'a, V: 'a>(
        &self,
        map: impl Fn(&'a TenantState) -> &'a OrdMap<K, Arc<V>>,
        is_same: impl Fn(&V, &V) -> bool,
    ) -> Vec<String> {
        let [before, after] = self.tenants().map(|tenant| tenant.map(&map));
        if before.zip(after).is_some_and(|(before, after)| before.ptr_eq(after)) {
            return Vec::new();
        }
        let mut before = before.into_iter().flatten().peekable();
        let mut ids = Vec::new();
        for (id, new) in after.into_iter().flatten() {
            while let Some((deleted, _)) = before.next_if(|(old, _)| *old < id) {
                ids.push(deleted.to_string());
            }
            let old = before.next_if(|(old, _)| *old == id);
            if !old.is_some_and(|(_, old)| Arc::ptr_eq(old, new) || is_same(old, new)) {
                ids.push(id.to_string());
            }
        }
        ids.extend(before.map(|(deleted, _)| deleted.to_string()));
        ids
    }

    /// The ids of the tenant's users and of its API keys, on either side.
    fn accounts(&self) -> [Vec<String>; 2] {
        // A search compares the states around thousands of commands, and few of those touch an account.
        if let [Some((before, _)), Some((after, _))] = self.sides
            && before.users.ptr_eq(&after.users)
            && before.api_keys.ptr_eq(&after.api_keys)
        {
            return Default::default();
        }
        let (mut users, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for (state, _) in self.sides.into_iter().flatten() {
            let names = state.user_names.range((self.tenant, Arc::<str>::from(""))..);
            let names = names.take_while(|((tenant, _), _)| *tenant == self.tenant);
            users.extend(names.map(|(_, id)| id.text()));
            keys.extend(state.api_keys.of(self.tenant).map(|key| key.id.text()));
        }
        [users, keys].map(|ids| ids.into_iter().collect())
    }

    fn changes(&self, nodes: Vec<String>) -> Vec<ResourceChange> {
        use ResourceKind as K;
        let sites = self.tenants().into_iter().flatten().flat_map(|tenant| tenant.sites.values());
        let site_routes: BTreeSet<String> = sites.map(|site| site.route.text()).collect();
        let mut routes = self.differing(|tenant| &tenant.routes, PartialEq::eq);
        routes.retain(|id| !site_routes.contains(id));
        let [users, api_keys] = self.accounts();
        let names = self.differing(|tenant| tenant.names.by_id(), |a, b| a.revision == b.revision);
        let candidates = [
            (K::Tenant, vec![self.tenant.text()]),
            (K::Cvlan, self.differing(|tenant| &tenant.cvlans, |a, b| a.record == b.record)),
            (K::Gateway, self.differing(|t| &t.gateways, |a, b| a.vrouters == b.vrouters)),
            (K::Node, nodes),
            // A deleted node leaves its groups without changing their revision.
            (K::Group, self.differing(|tenant| &tenant.groups, PartialEq::eq)),
            (K::Route, routes),
            (K::Name, names.clone()),
            (K::Domain, names),
            // Sites and tokens cannot be edited.
            (K::Site, self.differing(|tenant| &tenant.sites, |_, _| true)),
            (K::Token, self.differing(|tenant| &tenant.tokens, |_, _| true)),
            (K::User, users),
            (K::ApiKey, api_keys),
        ];
        let candidates = candidates.iter().flat_map(|(k, ids)| ids.iter().map(move |id| (*k, id)));
        let mut changes: Vec<_> =
            candidates.filter_map(|(kind, id)| Some((kind, self.change(kind, id)?))).collect();
        changes.extend(self.policy_changes());
        changes.sort_by(|(a_kind, a), (b_kind, b)| {
            (a_kind, &a.cvlan, &a.name, &a.id).cmp(&(b_kind, &b.cvlan, &b.name, &b.id))
        });
        changes.into_iter().map(|(_, change)| change).collect()
    }

    fn change(&self, kind: ResourceKind, id: &str) -> Option<ResourceChange> {
        let read = |(state, tenant)| read(state, tenant, kind, id);
        let [before, after] = self.sides.map(|side| side.and_then(read));
        let mut change = compare(kind, id, before, after)?;
        if kind != ResourceKind::Node {
            return Some(change);
        }
        let node = |tenant: Option<&'a TenantState>| tenant?.nodes.get(&NodeId::of(id));
        let [before, after] = self.tenants().map(node);
        // A gateway's node is created and deleted with the gateway.
        let is_gateway = |node: &Arc<Node>| node.reached == Reached::AsGateway;
        if before.xor(after).is_some_and(is_gateway) {
            return None;
        }
        let has_new_key = |node: &&Arc<Node>| before.is_none_or(|old| old.wg_key != node.wg_key);
        if self.is_backwards() {
            change.record = after.filter(has_new_key).map(|node| node_record(node));
        }
        Some(change)
    }

    /// Returns true if `after` is the earlier state, so that its nodes are restored rather than new.
    fn is_backwards(&self) -> bool {
        let [before, after] = self.tenants();
        before.zip(after).is_some_and(|(before, after)| after.events < before.events)
    }

    fn policy_changes(&self) -> Vec<(ResourceKind, ResourceChange)> {
        let [before, after] = self.tenants().map(|tenant| tenant.map(TenantState::policy));
        if before.as_ref().zip(after.as_ref()).is_some_and(|(a, b)| a.revision == b.revision) {
            return Vec::new();
        }
        let parts = |policy: &Option<Arc<Policy>>, other: &Option<Arc<Policy>>| {
            let Some(policy) = policy else { return PolicyParts::new() };
            policy_parts(policy, |number, rule| {
                let other = other.as_ref().and_then(|other| other.rules.get(&number));
                other.is_none_or(|other| **other != *rule)
            })
        };
        let (before, after) = (parts(&before, &after), parts(&after, &before));
        let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
        let change = |key: &(ResourceKind, String)| {
            let (kind, id) = key;
            let resource = |fields: &Fields| Resource {
                name: id.clone(),
                cvlan: String::new(),
                fields: fields.clone(),
            };
            let [before, after] = [&before, &after].map(|parts| parts.get(key).map(resource));
            Some((*kind, compare(*kind, id, before, after)?))
        };
        keys.into_iter().filter_map(change).collect()
    }
}

fn compare(
    kind: ResourceKind,
    id: &str,
    before: Option<Resource>,
    after: Option<Resource>,
) -> Option<ResourceChange> {
    let none = Fields::default();
    let [old, new] = [&before, &after].map(|side| side.as_ref().map_or(&none, |it| &it.fields));
    let fields = Some(old.compare(new, kind)).filter(|fields| !fields.is_empty())?;
    let action = match (&before, &after) {
        (None, _) => Action::Create,
        (_, None) => Action::Delete,
        _ => Action::Update,
    };
    let Resource { name, cvlan, .. } = after.or(before)?;
    let (kind, action) = (kind.as_str().to_owned(), action.as_str().to_owned());
    Some(ResourceChange { kind, id: id.to_owned(), name, cvlan, action, fields, record: None })
}
