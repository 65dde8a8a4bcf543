//! The names that resources had at the time of an event.
//!
//! A caller handles events in log order. For each it supplies the [`Names::missing`] names, from a state or from earlier
//! events, and then calls [`Names::describe`].

use super::parts::{named, resource, short_id};
use super::policy::{EarlierRules, ended_rules_shown};
use super::{render, render_with};
use cvlan_core::id::{Key, MemberId, NodeId, RouteId, Seq, TenantId};
use cvlan_core::kind::KeyKind;
use cvlan_core::rules::tenant_of;
use cvlan_core::state::State;
use cvlan_proto::v1::{self, Event, Sentence, SentencePart, event::Body};
use std::collections::BTreeMap;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of cached names. A full cache is emptied, and its names are looked up again.
const NAMES_MAX: usize = 20_000;
/// Maximum number of cached rules. A full cache is emptied.
const RULES_MAX: usize = 2_000;

#[derive(Debug)]
struct Entry {
    /// Nil for a resource of the cluster.
    owner: TenantId,
    /// Empty if a lookup found nothing.
    name: Arc<str>,
}

#[derive(Debug, Default)]
pub struct Names {
    entries: BTreeMap<Uuid, Entry>,
    /// The subnet router of each route, because several routes may have one prefix.
    routers: BTreeMap<Uuid, NodeId>,
    /// An event that edits or removes a rule lacks the rule's previous values.
    rules: BTreeMap<TenantId, EarlierRules>,
}

/// A cluster member's id is a number.
fn parse_id(id: &str) -> Option<Uuid> {
    Uuid::parse_str(id).ok().or_else(|| id.parse().ok().map(MemberId::uuid))
}

/// The resource that an event creates or renames, with its new name. A tenant is known by its slug.
pub fn name_in(event: &Event) -> Option<(Uuid, &str)> {
    use v1::{
        api_key_event, cvlan_event, group_event, member_event, node_event, route_event, site_event,
        tenant_event, user_event, v_router_event,
    };
    let (id, name) = match event.body.as_ref()? {
        Body::Node(e) => match e.kind.as_ref()? {
            node_event::Kind::Created(e) => (&e.node_id, &e.name),
            node_event::Kind::Updated(e) => (&e.node_id, e.name.as_ref()?),
            _ => return None,
        },
        Body::Cvlan(e) => match e.kind.as_ref()? {
            cvlan_event::Kind::Created(e) => (&e.cvlan_id, &e.name),
            cvlan_event::Kind::Updated(e) => (&e.cvlan_id, e.name.as_ref()?),
            cvlan_event::Kind::Deleted(_) => return None,
        },
        Body::Group(e) => match e.kind.as_ref()? {
            group_event::Kind::Created(e) => (&e.group_id, &e.name),
            group_event::Kind::Updated(e) => (&e.group_id, e.name.as_ref()?),
            group_event::Kind::Deleted(_) => return None,
        },
        Body::Tenant(v1::TenantEvent { kind: Some(tenant_event::Kind::Created(e)) }) => {
            (&e.tenant_id, &e.slug)
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Created(e)) }) => {
            (&e.user_id, &e.name)
        }
        Body::Provider(v1::ProviderEvent { kind: Some(v1::provider_event::Kind::Created(e)) }) => {
            (&e.provider_id, &e.name)
        }
        Body::Webhook(v1::WebhookEvent { kind: Some(v1::webhook_event::Kind::Created(e)) }) => {
            e.settings.as_ref().map(|it| (&it.webhook_id, &it.name))?
        }
        Body::ApiKey(v1::ApiKeyEvent { kind: Some(api_key_event::Kind::Created(e)) }) => {
            (&e.api_key_id, &e.name)
        }
        Body::Route(v1::RouteEvent { kind: Some(route_event::Kind::Created(e)) }) => {
            (&e.route_id, &e.prefix)
        }
        Body::Site(v1::SiteEvent { kind: Some(site_event::Kind::Created(e)) }) => {
            (&e.site_id, &e.name)
        }
        Body::Name(v1::NameEvent { kind: Some(v1::name_event::Kind::Set(e)) }) => {
            (&e.name_id, &e.name)
        }
        Body::Vrouter(v1::VRouterEvent { kind: Some(v_router_event::Kind::Admitted(e)) }) => {
            (&e.vrouter_id, &e.name)
        }
        Body::Member(v1::MemberEvent { kind: Some(member_event::Kind::Admitted(e)) }) => {
            return Some((MemberId(e.member_id).uuid(), &e.name));
        }
        Body::Relay(v1::RelayEvent { kind: Some(v1::relay_event::Kind::Added(e)) }) => {
            return Some((Key::Relay(e.relay_id).uuid(), &e.name));
        }
        // The other events of these nouns keep the name.
        Body::Tenant(_)
        | Body::User(_)
        | Body::Provider(_)
        | Body::Webhook(_)
        | Body::ApiKey(_)
        | Body::Route(_)
        | Body::Site(_)
        | Body::Name(_)
        | Body::Vrouter(_)
        | Body::Relay(_)
        | Body::Member(_) => return None,
        // These have no name of their own.
        Body::System(_)
        | Body::Token(_)
        | Body::Presence(_)
        | Body::Gateway(_)
        | Body::Policy(_)
        | Body::Rollout(_)
        | Body::Change(_)
        | Body::Totp(_) => return None,
    };
    Some((parse_id(id)?, name))
}

fn router_in(event: &Event) -> Option<(Uuid, NodeId)> {
    let Body::Route(route) = event.body.as_ref()? else { return None };
    let (route, router) = match route.kind.as_ref()? {
        v1::route_event::Kind::Created(e) => (&e.route_id, &e.node_id),
        v1::route_event::Kind::Updated(e) => (&e.route_id, e.node_id.as_ref()?),
        v1::route_event::Kind::Deleted(_) => return None,
    };
    Some((parse_id(route)?, NodeId::of(router)))
}

/// A resource in a state, with its revision if its name or router can change.
fn find(state: &State, tenant: TenantId, id: Uuid) -> Option<(Entry, Option<Seq>)> {
    let found = |owner, name: &Arc<str>, revision| (Entry { owner, name: name.clone() }, revision);
    let (cluster, current) = (TenantId::default(), state.tenants.get(&tenant));
    KeyKind::ALL.iter().find_map(|kind| match kind.key(tenant, id)? {
        Key::Tenant(id) => state.tenants.get(&id).map(|it| found(id, &it.record.slug, None)),
        Key::Cvlan(_, id) => {
            let cvlan = &current?.cvlans.get(&id)?.record;
            Some(found(tenant, &cvlan.name, Some(cvlan.revision)))
        }
        Key::Node(_, id) => {
            state.node_find(id).map(|(_, it)| found(it.tenant, &it.name, Some(it.revision)))
        }
        Key::User(_, id) => state.users.get(&id).map(|it| found(it.tenant, &it.name, None)),
        Key::Group(_, id) => {
            current?.groups.get(&id).map(|it| found(tenant, &it.name, Some(it.revision)))
        }
        Key::Member(id) => state.members.get(&id).map(|it| found(cluster, &it.name, None)),
        Key::Vrouter(id) => state.vrouters.get(&id).map(|it| found(cluster, &it.name, None)),
        Key::Relay(id) => {
            state.relays.get(&id).map(|it| found(cluster, &it.name.as_str().into(), None))
        }
        Key::Route(_, id) => {
            let route = current?.routes.get(&id)?;
            Some(found(tenant, &route.prefix.to_string().into(), Some(route.revision)))
        }
        Key::Site(_, id) => current?.sites.get(&id).map(|it| found(tenant, &it.name, None)),
        Key::ApiKey(_, id) => state.api_keys.get(id).map(|it| found(it.tenant, &it.name, None)),
        Key::Provider(_, id) => state.providers.get(&id).map(|it| found(it.tenant, &it.name, None)),
        Key::Name(_, id) => {
            current?.names.get(id).map(|it| found(tenant, &it.name.labels().into(), None))
        }
        Key::Webhook(_, id) => {
            let webhook = state.webhooks.get(&(tenant, id))?;
            Some(found(tenant, &webhook.settings.name.as_str().into(), None))
        }
        // These have no name of their own.
        Key::Token(..) | Key::Gateway(..) | Key::Policy(_) | Key::Rollout(..) => None,
    })
}

/// The name of a resource in a state.
pub fn name_of(state: &State, tenant: TenantId, id: &str) -> Option<Arc<str>> {
    let (entry, _) = find(state, tenant, parse_id(id)?)?;
    (entry.owner == tenant).then_some(entry.name)
}

fn policy_change(event: &Event) -> Option<&v1::PolicyChanged> {
    let Body::Policy(policy) = event.body.as_ref()? else { return None };
    let v1::policy_event::Kind::Changed(changed) = policy.kind.as_ref()?;
    Some(changed)
}

impl Names {
    /// The sentence of a single event. The first of `states` that has a resource gives its name.
    pub fn describe_in(states: &[&State], event: &Event) -> Sentence {
        let mut names = Self::default();
        while let Some(id) = names.missing(event) {
            let has_resource = |state: &&State| find(state, tenant_of(event), id).is_some();
            names.give_up(states.iter().copied().find(has_resource), event, id);
        }
        names.describe(event)
    }

    /// Returns true if the event ends a rule whose values [`Self::learn_rules`] has not seen.
    pub fn lacks_rules(&self, event: &Event) -> bool {
        let known = self.rules.get(&tenant_of(event));
        let mut ended = policy_change(event).into_iter().flat_map(ended_rules_shown);
        ended.any(|number| known.is_none_or(|rules| !rules.contains_key(&number)))
    }

    /// Learns the rules that an event adds. Rule numbers are never reused, so the order of events does not matter.
    pub fn learn_rules(&mut self, event: &Event) {
        let Some(changed) = policy_change(event) else { return };
        if self.rules.values().map(BTreeMap::len).sum::<usize>() >= RULES_MAX {
            self.rules.clear();
        }
        let added = changed.added.iter().filter_map(|it| Some((it.number, it.rule.clone()?)));
        self.rules.entry(tenant_of(event)).or_default().extend(added);
    }

    fn render_event(&self, event: &Event) -> Sentence {
        match self.rules.get(&tenant_of(event)) {
            Some(rules) => render_with(event, rules),
            None => render(event),
        }
    }

    /// The next resource of this event that has not been looked up. The caller has to learn or [`Self::give_up`] its name.
    pub fn missing(&self, event: &Event) -> Option<Uuid> {
        let parts = self.with_routers(self.render_event(event).parts);
        let ids = parts.iter().filter(|part| part.text.is_empty()).map(|part| &part.id);
        let mut ids = ids.chain([&event.tenant_id]).filter_map(|id| parse_id(id));
        ids.find(|id| !self.entries.contains_key(id))
    }

    /// Learns the name that an event gives. Returns the resource if it gives one.
    pub fn learn(&mut self, event: &Event) -> Option<Uuid> {
        self.routers.extend(router_in(event));
        let (id, name) = name_in(event)?;
        self.entries.insert(id, Entry { owner: tenant_of(event), name: name.into() });
        Some(id)
    }

    /// Learns a name from a state, unless it may differ from the name before `event`. Returns true if it did.
    pub fn learn_unchanged(&mut self, state: &State, event: &Event, id: Uuid) -> bool {
        let is_changed_by_event = name_in(event).is_some_and(|(renamed, _)| renamed == id)
            || router_in(event).is_some_and(|(moved, _)| moved == id);
        let is_unchanged = find(state, tenant_of(event), id).is_some_and(|(_, revision)| {
            revision.is_none_or(|it| it.0 < event.seq || it.0 == event.seq && !is_changed_by_event)
        });
        if is_unchanged {
            self.give_up(Some(state), event, id);
        }
        is_unchanged
    }

    /// Ends the search for a name. The resource gets its name in `state`, or is shown by its id.
    pub fn give_up(&mut self, state: Option<&State>, event: &Event, id: Uuid) {
        let tenant = tenant_of(event);
        let route = state.and_then(|state| state.tenants.get(&tenant)?.routes.get(&RouteId(id)));
        self.routers.extend(route.map(|route| (id, route.via)));
        let found = state.and_then(|state| find(state, tenant, id)).map(|(entry, _)| entry);
        self.entries.entry(id).or_insert(found.unwrap_or(Entry { owner: tenant, name: "".into() }));
    }

    /// The sentence with its names. Later events get the name that this event gives.
    pub fn describe(&mut self, event: &Event) -> Sentence {
        let mut sentence = self.render_event(event);
        sentence.parts = self.with_routers(sentence.parts);
        for part in sentence.parts.iter_mut().filter(|part| part.text.is_empty()) {
            part.text = self.name(tenant_of(event), &part.kind, &part.id);
        }
        self.learn(event);
        self.learn_rules(event);
        sentence.tenant = self.name(tenant_of(event), "tenant", &event.tenant_id);
        if self.entries.len() >= NAMES_MAX {
            *self = Self::default();
        }
        sentence
    }

    /// A tenant's event shows only that tenant's names, and those of vrouters, which its gateways list anyway.
    fn name(&self, tenant: TenantId, kind: &str, id: &str) -> String {
        let is_visible = |entry: &&Entry| {
            tenant.is_nil() || entry.owner == tenant || kind == "vrouter" && entry.owner.is_nil()
        };
        let entry = parse_id(id).and_then(|id| self.entries.get(&id)).filter(is_visible);
        let name = entry.map(|entry| &*entry.name).filter(|name| !name.is_empty());
        name.unwrap_or(short_id(id)).to_owned()
    }

    fn with_routers(&self, parts: Vec<SentencePart>) -> Vec<SentencePart> {
        let expand = |part: SentencePart| {
            let route = parse_id(&part.id).filter(|_| part.text.is_empty());
            match route.and_then(|id| self.routers.get(&id)) {
                Some(router) => {
                    vec![part, named("", "", " via "), resource("node", &router.text())]
                }
                None => vec![part],
            }
        };
        parts.into_iter().flat_map(expand).collect()
    }
}
