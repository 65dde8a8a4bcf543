//! Owners, approval and key expiry. A node that one of them cuts off keeps its key, name, addresses and sync stream.

use crate::auth::login_expiry::LOCAL_KEY_LIFETIME_DAYS;
use crate::event::{Stamp, timestamp, timestamp_ms};
use crate::id::{CvlanId, NodeId, ProviderId, Seq, TenantId, UserId};
use crate::machine::Context;
use crate::nouns::node::index::{change, index_authorization, unindex_authorization};
use crate::nouns::route::choice::select_router;
use crate::rejection::{Rejection, check_limit};
use crate::state::authorization::Authorization;
use crate::state::{Node, Reached, State, Status, TenantState};
use cvlan_proto::v1::{self, event::Body, node_event::Kind, user_event};
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of keys that expire in one command.
pub const EXPIRIES_MAX: usize = 1_000;
/// Maximum number of nodes that one user owns.
pub const OWNED_NODES_MAX: usize = 1_000;
/// Among the values of a deleted node's ledger entry. A revert does not renew such a key.
pub(crate) const KEY_EXPIRED: &str = "key_expired";
/// The leader records an expiry within this time, or else postpones it.
const EXPIRY_WINDOW_MS: u64 = 3_600_000;
/// A whole day, so that a postponed key also expires at night.
pub const POSTPONEMENT_MS: u64 = 24 * 3_600_000;
/// An expiry is announced this long before it is due. Machines show their warning for the same time.
const EXPIRY_NOTICE_MS: u64 = 3 * 24 * 3_600_000;

impl TenantState {
    /// The nodes whose expiry is near and not yet announced, each with its time.
    pub fn keys_to_announce(&self, now_ms: u64) -> impl Iterator<Item = (u64, &Arc<Node>)> {
        self.keys_due(now_ms.saturating_add(EXPIRY_NOTICE_MS)).filter(|(_, node)| {
            node.status == Status::Active && !node.details.authorization().is_expiry_announced
        })
    }

    /// The nodes of a user, oldest first. The user may have been deleted.
    pub fn nodes_owned_by(&self, user: UserId) -> impl Iterator<Item = &Arc<Node>> {
        let all = (user, NodeId(Uuid::nil()))..=(user, NodeId(Uuid::max()));
        self.owned_nodes.range(all).filter_map(|(_, id)| self.nodes.get(id))
    }

    /// The nodes whose expiry is due and not yet recorded, each with its time, earliest first.
    pub fn keys_due(&self, now_ms: u64) -> impl Iterator<Item = (u64, &Arc<Node>)> {
        let due = self.key_expiries.iter().take_while(move |(ms, _)| *ms <= now_ms);
        due.filter_map(|(ms, id)| Some((*ms, self.nodes.get(id)?)))
    }
}

/// The providers whose outage would postpone an expiry at this time.
pub fn providers_to_probe(state: &State, now_ms: u64) -> BTreeSet<ProviderId> {
    let due = state.tenants.values().flat_map(|tenant| tenant.keys_due(now_ms));
    let due = due.filter(|(expires_ms, _)| now_ms - expires_ms < EXPIRY_WINDOW_MS);
    due.filter_map(|(_, node)| owner_provider(state, node)).collect()
}

fn owner_provider(state: &State, node: &Node) -> Option<ProviderId> {
    state.users.get(&node.owner?)?.provider()
}

/// The nodes whose keys expire at this time. An owner cannot renew a key while their provider is unreachable.
pub fn expiring_nodes(
    state: &State,
    tenant: &TenantState,
    now_ms: u64,
    unreachable: &BTreeSet<ProviderId>,
) -> Vec<NodeId> {
    let expires = |(expires_ms, node): &(u64, &Arc<Node>)| match now_ms - expires_ms {
        ..EXPIRY_WINDOW_MS => {
            owner_provider(state, node).is_none_or(|it| !unreachable.contains(&it))
        }
        late_ms => late_ms >= POSTPONEMENT_MS,
    };
    tenant.keys_due(now_ms).filter(expires).map(|(_, node)| node.id).collect()
}

/// `owner` is the id or name of a user of the tenant, or empty.
pub(super) fn change_owner(
    state: &State,
    tenant: &TenantState,
    node: &Node,
    owner: &str,
) -> Result<Option<Kind>, Rejection> {
    let by_id = owner.parse().ok().and_then(|id: UserId| state.users.get(&id));
    let user = by_id.filter(|user| user.tenant == node.tenant);
    let user = user.or_else(|| state.user_find(node.tenant, owner));
    if user.is_none() && !owner.is_empty() {
        let detail =
            format!("this tenant has no user {owner:?}; `cvlanctl user list` shows the users");
        return Err(Rejection::not_found("user_not_found", detail));
    }
    if user.map(|user| user.id) == node.owner {
        return Ok(None);
    }
    if node.reached == Reached::AsGateway {
        let detail = format!("{} is a gateway, which serves all users and has no owner", node.name);
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    if let Some(user) = user {
        check_limit("nodes", "user", tenant.nodes_owned_by(user.id).count() + 1, OWNED_NODES_MAX)?;
    }
    let owner_id = user.map(|user| user.id.text()).unwrap_or_default();
    Ok(Some(Kind::OwnerChanged(v1::NodeOwnerChanged { node_id: node.id.text(), owner_id })))
}

/// An approval also accepts the name that a machine chose.
pub(super) fn approve(tenant: &TenantState, node: &Node) -> Option<Kind> {
    let approved = || Kind::Approved(v1::NodeApproved { node_id: node.id.text() });
    (node.details.authorization().awaits_approval || tenant.unaccepted_name(node).is_some())
        .then(approved)
}

/// A renewal never shortens a key's life, and gives no expiry to a key without one.
pub(super) fn renew(node: &Node, expires_ms: u64) -> Option<Kind> {
    let current = node.details.authorization();
    current.key_expires_ms.filter(|ms| *ms < expires_ms || current.is_expired)?;
    let (node_id, key_expires_at) = (node.id.text(), Some(timestamp(expires_ms)));
    Some(Kind::KeyRenewed(v1::NodeKeyRenewed { node_id, key_expires_at }))
}

/// Renews a key without a login of its owner, for the period that a login would give.
pub(super) fn renew_for_owner(
    state: &State,
    node: &Node,
    now_ms: u64,
) -> Result<Option<Kind>, Rejection> {
    const DAY_MS: u64 = 24 * 3_600_000;
    let name = &node.name;
    if node.details.authorization().is_logged_out {
        let detail =
            format!("{name} has logged out and discarded its key; log in again in the app");
        return Err(Rejection::conflict("app_logged_out", detail));
    }
    let Some(current_ms) = node.details.authorization().key_expires_ms else {
        let detail = format!("the key of {name} has no expiry date, so it needs no renewal");
        return Err(Rejection::conflict("key_expiry_invalid", detail));
    };

    let provider = owner_provider(state, node).and_then(|id| state.providers.get(&id));
    let period_ms =
        u64::from(provider.map_or(LOCAL_KEY_LIFETIME_DAYS, |it| it.lifetime_days)) * DAY_MS;
    let latest_ms = now_ms + period_ms;
    // The key keeps its time of day, which is night for its owner, unless that would halve the period.
    let excess_ms = latest_ms.saturating_sub(current_ms) % DAY_MS;
    Ok(renew(node, if excess_ms > period_ms / 2 { latest_ms } else { latest_ms - excess_ms }))
}

/// `expiry` is `now` or `off`.
pub(super) fn change_expiry(node: &Node, expiry: &str) -> Result<Option<Kind>, Rejection> {
    let (node_id, current) = (node.id.text(), node.details.authorization());
    match expiry {
        "now" if node.owner.is_none() && !node.is_app() => {
            let name = &node.name;
            let detail = format!(
                "{name} has no owner who could renew its key, so you cannot expire the key; to \
                 cut the node off, run `cvlanctl node disable {name}`"
            );
            Err(Rejection::conflict("key_expiry_invalid", detail))
        }
        "now" => {
            let expired = Kind::KeyExpired(v1::NodeKeyExpired { node_id, early: Some(true) });
            // A help desk may renew a key that has expired on schedule, until this event.
            Ok((!current.is_expired || current.is_expiry_announced).then_some(expired))
        }
        "off" => {
            let renewed = Kind::KeyRenewed(v1::NodeKeyRenewed { node_id, key_expires_at: None });
            Ok((current.is_expired || current.key_expires_ms.is_some()).then_some(renewed))
        }
        _ => {
            let detail = format!("unknown key expiry {expiry:?}; use now, off or renew");
            Err(Rejection::invalid("key_expiry_invalid", detail))
        }
    }
}

pub(super) fn expire(tenant: &TenantState, ctx: &Context, ids: &[NodeId]) -> Vec<Kind> {
    let is_due = |id: &&NodeId| {
        tenant.nodes.get(*id).map(|node| node.details.authorization()).is_some_and(|it| {
            !it.is_expired && it.key_expires_ms.is_some_and(|ms| ms <= ctx.present_ms())
        })
    };
    let due: BTreeSet<&NodeId> = ids.iter().take(EXPIRIES_MAX).filter(is_due).collect();
    due.into_iter()
        .map(|id| Kind::KeyExpired(v1::NodeKeyExpired { node_id: id.text(), early: None }))
        .collect()
}

pub(super) fn announce_expiries(tenant: &TenantState, ctx: &Context) -> Vec<Kind> {
    let announce = |(expires_ms, node): (u64, &Arc<Node>)| {
        Kind::KeyExpiring(v1::NodeKeyExpiring {
            node_id: node.id.text(),
            key_expires_at: Some(timestamp(expires_ms)),
            owner_id: node.owner.map(|it| it.text()).unwrap_or_default(),
        })
    };
    tenant.keys_to_announce(ctx.present_ms()).take(EXPIRIES_MAX).map(announce).collect()
}

/// An announcement is no edit, so the node keeps its revision and its peers get no delta.
fn record_announcement(state: &mut State, tenant: TenantId, id: NodeId) {
    if let Some(node) = state.tenant_mut(tenant).and_then(|it| it.nodes.get_mut(&id)) {
        let announced = Authorization { is_expiry_announced: true, ..node.details.authorization() };
        Arc::make_mut(node).details.set_authorization(announced);
    }
}

fn is_owner_disabled(state: &State, owner: Option<UserId>) -> bool {
    owner.is_some_and(|id| state.users.get(&id).is_none_or(|user| user.disabled))
}

pub(super) fn set_authorization(node: &mut Node, mut authorization: Authorization) {
    authorization.is_expiry_announced &=
        authorization.key_expires_ms == node.details.authorization().key_expires_ms;
    node.details.set_authorization(authorization);
    node.status = authorization.status(node.status == Status::Disabled);
}

/// The owner of a restored node may have been disabled or deleted meanwhile, and its CVLAN may no longer accept apps.
pub(super) fn adopt_status(state: &State, node: &mut Node) {
    let is_owner_disabled = is_owner_disabled(state, node.owner);
    let are_apps_off = node.is_app()
        && state.tenants.get(&node.tenant).is_none_or(|it| !it.app_cvlans.contains(&node.cvlan));
    if is_owner_disabled || are_apps_off {
        let authorization = node.details.authorization();
        set_authorization(node, Authorization { is_owner_disabled, are_apps_off, ..authorization });
    }
}

pub(super) fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, kind: &Kind) {
    match kind {
        Kind::OwnerChanged(e) => {
            let owner = (!e.owner_id.is_empty()).then(|| UserId::of(&e.owner_id));
            let is_disabled = is_owner_disabled(state, owner);
            update(state, stamp, (tenant, NodeId::of(&e.node_id)), |current, it| {
                (*current, it.is_owner_disabled) = (owner, is_disabled);
                // Only an owner can renew a key.
                if owner.is_none() {
                    (it.key_expires_ms, it.is_expired) = (None, false);
                }
            });
        }
        Kind::Approved(e) => update(state, stamp, (tenant, NodeId::of(&e.node_id)), |_, it| {
            it.awaits_approval = false;
        }),
        Kind::KeyRenewed(e) => update(state, stamp, (tenant, NodeId::of(&e.node_id)), |_, it| {
            (it.key_expires_ms, it.is_expired) =
                (e.key_expires_at.as_ref().map(timestamp_ms), false);
        }),
        Kind::KeyExpiring(e) => record_announcement(state, tenant, NodeId::of(&e.node_id)),
        Kind::LoggedOut(e) => update(state, stamp, (tenant, NodeId::of(&e.node_id)), |_, it| {
            it.is_logged_out = true;
        }),
        Kind::KeyExpired(e) => {
            update(state, stamp, (tenant, NodeId::of(&e.node_id)), |owner, it| {
                it.is_expired = true;
                // An owner renews only a key that has an expiry.
                if e.early() {
                    it.key_expires_ms = owner.map(|_| stamp.time_ms);
                }
            })
        }
        _ => {}
    }
}

/// The user whom an event disables, enables or deletes.
pub fn switched_user(event: &v1::Event) -> Option<UserId> {
    let Some(Body::User(v1::UserEvent { kind: Some(kind) })) = &event.body else { return None };
    match kind {
        user_event::Kind::Disabled(e) => Some(UserId::of(&e.user_id)),
        user_event::Kind::Enabled(e) => Some(UserId::of(&e.user_id)),
        user_event::Kind::Deleted(e) => Some(UserId::of(&e.user_id)),
        _ => None,
    }
}

/// The CVLAN in which an event turns apps on or off.
fn switched_cvlan(event: &v1::Event) -> Option<CvlanId> {
    let Some(Body::Cvlan(v1::CvlanEvent { kind: Some(v1::cvlan_event::Kind::Updated(e)) })) =
        &event.body
    else {
        return None;
    };
    e.apps.map(|_| CvlanId::of(&e.cvlan_id))
}

/// The nodes that follow their owner or their CVLAN in this event. The event itself does not name them.
pub fn switched_nodes<'t>(
    tenant: &'t TenantState,
    event: &v1::Event,
) -> impl Iterator<Item = &'t Arc<Node>> + use<'t> {
    let owned = switched_user(event).into_iter().flat_map(|user| tenant.nodes_owned_by(user));
    let apps_in = |cvlan| tenant.nodes.values().filter(move |it| it.cvlan == cvlan && it.is_app());
    owned.chain(switched_cvlan(event).into_iter().flat_map(apps_in))
}

pub(crate) fn switched_scopes(tenant: &TenantState, event: &v1::Event) -> BTreeSet<CvlanId> {
    switched_nodes(tenant, event).map(|node| node.cvlan).collect()
}

pub(super) fn follow_owner(state: &mut State, tenant: TenantId, event: &v1::Event) {
    let Some(user) = switched_user(event) else { return };
    let Some(tenant_state) = state.tenants.get(&tenant) else { return };
    let ids: Vec<NodeId> = tenant_state.nodes_owned_by(user).map(|node| node.id).collect();
    let is_disabled = is_owner_disabled(state, Some(user));
    let stamp = Stamp { seq: Seq(event.seq), time_ms: event.time.as_ref().map_or(0, timestamp_ms) };
    for id in ids {
        update(state, stamp, (tenant, id), |_, it| it.is_owner_disabled = is_disabled);
    }
}

pub(super) fn follow_cvlan(state: &mut State, tenant: TenantId, event: &v1::Event) {
    let Some(cvlan) = switched_cvlan(event) else { return };
    let Some(tenant_state) = state.tenants.get(&tenant) else { return };
    let ids: Vec<NodeId> = switched_nodes(tenant_state, event).map(|node| node.id).collect();
    let are_off = !tenant_state.app_cvlans.contains(&cvlan);

    let stamp = Stamp { seq: Seq(event.seq), time_ms: event.time.as_ref().map_or(0, timestamp_ms) };
    for id in ids {
        update(state, stamp, (tenant, id), |_, it| it.are_apps_off = are_off);
    }
}

/// Changes a node's owner and authorization, and all that depends on them: status, indexes, deltas and subnet routers.
pub(super) fn update(
    state: &mut State,
    stamp: Stamp,
    (tenant, id): (TenantId, NodeId),
    edit: impl FnOnce(&mut Option<UserId>, &mut Authorization),
) {
    let find = |state: &State| state.tenants.get(&tenant)?.nodes.get(&id).cloned();
    let Some(before) = find(state) else { return };
    change(state, stamp, tenant, (id, true), |node, _| {
        let mut authorization = node.details.authorization();
        let status_before = authorization.status(false);
        edit(&mut node.owner, &mut authorization);
        set_authorization(node, authorization);
        // The agent gains or loses all peers. If it is disabled, this happens when it reconnects.
        if authorization.status(false) != status_before {
            node.full_map_before = stamp.seq;
        }
    });
    let Some(after) = find(state) else { return };
    let Some(tenant) = state.tenant_mut(tenant) else { return };
    unindex_authorization(tenant, &before);
    index_authorization(tenant, &after);
    let routes: Vec<_> =
        tenant.routes_via(id).map(|(route, _)| (route.cvlan, route.prefix)).collect();
    for (cvlan, prefix) in routes {
        select_router(tenant, cvlan, prefix, Some(stamp.seq));
    }
}

#[cfg(feature = "test-support")]
pub(super) fn check_invariants(state: &State, tenant: &TenantState) -> Result<(), String> {
    for (owner, id) in &tenant.owned_nodes {
        let is_consistent = tenant.nodes.get(id).is_some_and(|node| {
            let authorization = node.details.authorization();
            let is_indexed = |ms| tenant.key_expiries.contains(&(ms, *id));
            node.owner == Some(*owner)
                && authorization.is_owner_disabled == is_owner_disabled(state, node.owner)
                && node.status == authorization.status(node.status == Status::Disabled)
                && authorization
                    .key_expires_ms
                    .is_none_or(|ms| is_indexed(ms) != authorization.is_expired)
        });
        if !is_consistent {
            return Err(format!("node {id} does not match its owner or its key expiry"));
        }
    }
    Ok(())
}
