//! Compares a tenant's settings between two states.

use crate::id::{NodeId, TenantId};
use crate::nouns::node::subject_of;
use crate::policy::rule::Policy;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::policy_parts::differing_parts;
use crate::settings::resource::{Lookup, Record, Sides};
use crate::settings::resources::node::{
    has_obvious_change, has_only_reported_changes, node_record,
};
use crate::settings::revocation_fields::RevocationField;
use crate::state::ledger::EntryKind;
use crate::state::{Node, Reached, State, TenantState};
use cvlan_proto::v1::{
    self, Event, ResourceChange, change_event, event::Body, node_event, user_event,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The change set that leads from `before` to `after`. Swap the states to get its rollback.
pub fn diff(before: &State, after: &State, tenant: TenantId) -> Vec<ResourceChange> {
    let sides = Sides::new(before, after, tenant);
    sides.changes(|kind| (kind.resource().candidates)(&sides), &[])
}

/// Like [`diff`], where only `events` lie between the states. It skips the nodes that they do not touch, and
/// also shows the revocations that they add or remove without another effect.
pub fn diff_events(
    before: &State,
    after: &State,
    tenant: TenantId,
    events: &[Event],
) -> Vec<ResourceChange> {
    let nodes: BTreeSet<&String> = events.iter().filter_map(node_of).collect();
    let sides = Sides::new(before, after, tenant);
    let candidates = |kind: ResourceKind| match kind {
        ResourceKind::Node => nodes.iter().copied().cloned().collect(),
        _ => (kind.resource().candidates)(&sides),
    };
    sides.changes(candidates, events)
}

/// Like [`diff`], for one page. Formatting every changed node would take most of its time.
///
/// It skips the nodes that are unwanted in both states. Revertible changes of nodes after the first `count` may be
/// left out, and their number is returned too.
pub fn diff_first_nodes(
    before: &State,
    after: &State,
    tenant: TenantId,
    is_wanted: impl Fn(&Node) -> bool,
    count: usize,
) -> (Vec<ResourceChange>, usize) {
    let sides = Sides::new(before, after, tenant);
    let mut compared = Vec::new();
    let mut changed = Vec::new();
    for text in (ResourceKind::Node.resource().candidates)(&sides) {
        let id = NodeId::of(&text);
        let [old, new] = sides.tenants().map(|tenant| tenant.zip(tenant?.nodes.get(&id)));
        let Some((tenant, node)) = new.or(old) else { continue };
        if !old.iter().chain(&new).any(|(_, node)| is_wanted(node)) {
            continue;
        }

        let is_changed = match old.zip(new) {
            Some((old, new)) if has_only_reported_changes(old, new) => continue,
            Some(((_, old), (_, new))) => has_obvious_change(old, new),
            None => node.reached != Reached::AsGateway,
        };
        if is_changed {
            let cvlan = tenant.cvlans.get(&node.cvlan).map(|cvlan| &*cvlan.record.name);
            changed.push((cvlan, &*node.name, text));
        } else {
            compared.push(text);
        }
    }

    let omitted = changed.len().saturating_sub(count);
    if omitted > 0 {
        changed.select_nth_unstable(count);
    }
    compared.extend(changed.into_iter().take(count).map(|(_, _, id)| id));
    let candidates = |kind: ResourceKind| match kind {
        ResourceKind::Node => compared.clone(),
        _ => (kind.resource().candidates)(&sides),
    };
    (sides.changes(candidates, &[]), omitted)
}

fn node_of(event: &Event) -> Option<&String> {
    let Some(Body::Node(event)) = &event.body else { return None };
    event.kind.as_ref().map(subject_of)
}

/// The nodes and users whose revocations the event may change.
fn revoked_by(event: &Event) -> Vec<(ResourceKind, String)> {
    match &event.body {
        Some(Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Updated(e)) }))
            if e.status.is_some() || e.lifted_revocation.is_some() =>
        {
            vec![(ResourceKind::Node, e.node_id.clone())]
        }
        Some(Body::User(v1::UserEvent {
            kind:
                Some(
                    user_event::Kind::Disabled(v1::UserDisabled { user_id, .. })
                    | user_event::Kind::RoleChanged(v1::UserRoleChanged { user_id, .. })
                    | user_event::Kind::RevocationLifted(v1::UserRevocationLifted {
                        user_id, ..
                    }),
                ),
        })) => vec![(ResourceKind::User, user_id.clone())],
        Some(Body::Change(v1::ChangeEvent { kind: Some(change_event::Kind::Applied(e)) })) => {
            let references = e.acknowledged.iter().flat_map(|it| &it.items);
            let revoked = references.filter_map(|it| match EntryKind::parse(&it.kind)? {
                EntryKind::Disabled => Some((ResourceKind::Node, it.subject.clone())),
                EntryKind::Demoted => Some((ResourceKind::User, it.subject.clone())),
                _ => None,
            });
            revoked.collect()
        }
        _ => Vec::new(),
    }
}

impl<'a> Sides<'a> {
    fn changes(
        &self,
        candidates: impl Fn(ResourceKind) -> Vec<String>,
        events: &[Event],
    ) -> Vec<ResourceChange> {
        let revoked = BTreeSet::from_iter(events.iter().flat_map(revoked_by));
        let mut changes = Vec::new();
        for &kind in ResourceKind::ALL {
            let others = candidates(kind)
                .into_iter()
                .map(|id| (kind, id))
                .filter(|it| !revoked.contains(it));
            changes
                .extend(others.filter_map(|(_, id)| Some((kind, self.change(kind, &id, false)?))));
        }
        changes.extend(
            revoked.iter().filter_map(|(kind, id)| Some((*kind, self.change(*kind, id, true)?))),
        );
        changes.extend(self.policy_changes());
        changes.sort_by(|(a_kind, a), (b_kind, b)| {
            (a_kind, &a.cvlan, &a.name, &a.id).cmp(&(b_kind, &b.cvlan, &b.name, &b.id))
        });
        changes.into_iter().map(|(_, change)| change).collect()
    }

    /// Adds the revocations behind each setting that is equal on both sides.
    fn add_revocations(&self, kind: ResourceKind, id: &str, [old, new]: [&mut Fields; 2]) {
        let [Some((before, _)), Some((after, _))] = self.sides else { return };
        for field in RevocationField::all_of(kind.as_str()) {
            if before.keeps_each_revocation(self.tenant)
                && old.list(field.setting) == new.list(field.setting)
            {
                old.set(field.name, field.events(before, self.tenant, id));
                new.set(field.name, field.events(after, self.tenant, id));
            }
        }
    }

    fn change(
        &self,
        kind: ResourceKind,
        id: &str,
        shows_revocations: bool,
    ) -> Option<ResourceChange> {
        let read = |(state, tenant)| kind.read(Lookup { state, tenant }, id);
        let [mut before, mut after] = self.sides.map(|side| side.and_then(read));
        if let Some((old, new)) = before.as_mut().zip(after.as_mut()).filter(|_| shows_revocations)
        {
            self.add_revocations(kind, id, [&mut old.fields, &mut new.fields]);
        }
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
            policy.as_ref().map(|it| differing_parts(it, other.as_deref())).unwrap_or_default()
        };
        let (before, after) = (parts(&before, &after), parts(&after, &before));
        let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
        let change = |key: &(ResourceKind, String)| {
            let (kind, id) = key;
            let resource = |fields: &Fields| Record {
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
    before: Option<Record>,
    after: Option<Record>,
) -> Option<ResourceChange> {
    let none = Fields::default();
    let [old, new] = [&before, &after].map(|side| side.as_ref().map_or(&none, |it| &it.fields));
    let fields = Some(old.compare(new, kind)).filter(|fields| !fields.is_empty())?;
    let action = match (&before, &after) {
        (None, _) => Action::Create,
        (_, None) => Action::Delete,
        _ => Action::Update,
    };
    let Record { name, cvlan, .. } = after.or(before)?;
    let (kind, action) = (kind.as_str().to_owned(), action.as_str().to_owned());
    Some(ResourceChange { kind, id: id.to_owned(), name, cvlan, action, fields, record: None })
}
