//! Validates the deletion of a node, and each field of an update request. A request is applied atomically.

use crate::auth::access::{Permission, permit};
use crate::event::{EDITS_LEVEL, GATEWAYS_LEVEL, LEVEL_7, LEVEL_9, check_revision};
use crate::machine::Context;
use crate::meta::{Actor, Meta};
use crate::name::{endpoints_check, name_check, tags_check};
use crate::nouns::device::exit;
use crate::nouns::device::normalize_tags;
use crate::nouns::gateway::lookup::no_gateway;
use crate::nouns::node::address::change_address;
use crate::nouns::node::authorization::{change_expiry, change_owner, renew_for_owner};
use crate::rejection::{Rejection, level_needed};
use crate::state::pending_change::check_not_provisional;
use crate::state::{Node, Reached, State, Status, TenantState};
use cvlan_proto::v1::{self, node_event::Kind};

/// Maximum length of a version in bytes.
const VERSION_MAX: usize = 64;

/// Returns the facts that apply the request to the node. Unchanged fields produce none.
pub(crate) fn decide_update(
    state: &State,
    tenant: &TenantState,
    ctx: &Context,
    meta: &Meta,
    node: &Node,
    request: &v1::NodeUpdateRequest,
) -> Result<Vec<Kind>, Rejection> {
    check_revision(meta, node.revision)?;
    let v1::NodeUpdateRequest {
        name,
        status,
        tags,
        endpoints,
        through_gateway,
        exit,
        upgrade_to,
        owner,
        address,
        key_expiry,
        description: _,
    } = request;
    let (node_id, mut kinds) = (node.id.text(), Vec::new());
    let name = name.as_deref().map_or(Ok(None), |name| new_name(tenant, node, name))?;
    // A timer removes only its own revocation, so this one outlasts it.
    let is_revocation =
        request.status() == Status::Disabled.as_str() && state.keeps_each_revocation(node.tenant);
    if let Some(status) = status.as_ref().filter(|_| !is_revocation) {
        check_not_provisional(&tenant.pending_changes, &meta.actor, &node.id, ("status", status))?;
    }
    let status = status.as_deref().map_or(Ok(None), |status| new_status(ctx, node, status))?;
    let through_gateway = through_gateway
        .map_or(Ok(None), |through| new_through_gateway(tenant, ctx, node, through))?;
    let exit = exit.as_deref().map_or(Ok(None), |exit| exit::change(ctx, tenant, node, exit))?;
    let upgrade_to =
        upgrade_to.as_deref().map_or(Ok(None), |version| new_version(ctx, node, version))?;
    let path_changed = through_gateway.is_some() || exit.is_some();
    let has_exit = exit.as_ref().map_or(node.details.exit().is_some(), |exit| !exit.is_empty());
    let uses_gateway = through_gateway.unwrap_or(node.reached == Reached::ThroughGateway);
    if path_changed && has_exit && uses_gateway {
        exit::check_gateway(state, tenant, node.cvlan)?;
    }
    let changed = name.is_some() || status.is_some() || path_changed || upgrade_to.is_some();
    let mut updated = v1::NodeUpdated {
        node_id: node_id.clone(),
        name,
        status,
        through_gateway,
        exit_id: exit,
        upgrade_to,
        ..v1::NodeUpdated::default()
    };
    if node.details.update(ctx, request, &mut updated)? || changed {
        kinds.push(Kind::Updated(updated));
    }
    if let Some(owner) = owner {
        kinds.extend(change_owner(state, tenant, node, owner)?);
    }
    if request.key_expiry() == "renew" {
        permit(state, &meta.actor, Permission::UsersSupport, node.tenant)?;
        if owner.is_some() {
            let detail = "the period of a renewal depends on the owner; change the owner first, then renew the key";
            return Err(Rejection::invalid("key_expiry_invalid", detail));
        }
        kinds.extend(renew_for_owner(state, node, ctx.present_ms())?);
    } else if let Some(expiry) = key_expiry {
        kinds.extend(change_expiry(node, expiry)?);
    }
    if let Some(address) = address {
        kinds.extend(change_address(tenant, ctx, node, address)?);
    }
    if let Some(tags) = tags {
        let tags: Vec<String> = tags.clone().into();
        tags_check(&tags)?;
        let tags = normalize_tags(tags);
        if *node.tags != *tags {
            level_needed(ctx.level, EDITS_LEVEL)?;
            kinds.push(Kind::TagsChanged(v1::NodeTagsChanged { node_id: node_id.clone(), tags }));
        }
    }
    if let Some(endpoints) = endpoints {
        let endpoints: Vec<String> = endpoints.clone().into();
        endpoints_check(&endpoints)?;
        if *node.endpoints != *endpoints {
            check_endpoints_editable(meta, node)?;
            kinds.push(Kind::EndpointsChanged(v1::NodeEndpointsChanged { node_id, endpoints }));
        }
    }
    Ok(kinds)
}

/// The rejection for a node that does not exist in the tenant.
pub fn node_unknown() -> Rejection {
    Rejection::not_found(
        "node_not_found",
        "node not found in this tenant; `cvlanctl node list` shows the nodes",
    )
}

/// Builds the event that deletes a node.
pub(crate) fn deleted(node: &Node) -> Kind {
    deleted_for(node, None)
}

pub(super) fn deleted_for(node: &Node, cause: Option<&str>) -> Kind {
    let (node_id, cvlan_id) = (node.id.text(), node.cvlan.text());
    Kind::Deleted(v1::NodeDeleted {
        node_id,
        cvlan_id,
        cause: cause.map(str::to_owned),
        lost: None,
    })
}

pub(super) fn decide_delete(
    tenant: &TenantState,
    meta: &Meta,
    node: &Node,
    is_lost: bool,
) -> Result<Vec<Kind>, Rejection> {
    check_revision(meta, node.revision)?;
    if node.reached == Reached::AsGateway {
        return Err(gateway_not_deletable(tenant, node));
    }
    Ok(vec![Kind::Deleted(v1::NodeDeleted {
        node_id: node.id.text(),
        cvlan_id: node.cvlan.text(),
        cause: None,
        lost: is_lost.then_some(true),
    })])
}

fn gateway_not_deletable(tenant: &TenantState, node: &Node) -> Rejection {
    let cvlan = tenant.cvlans.get(&node.cvlan).map_or("", |cvlan| &cvlan.record.name);
    let detail = format!(
        "{} is the gateway of CVLAN {cvlan}; remove the gateway from the CVLAN instead, with \
         `cvlanctl gateway unset`",
        node.name
    );
    Rejection::conflict("node_is_gateway", detail)
}

/// Returns true if the event contains only a machine's report about itself.
pub(crate) fn is_about_only(event: &v1::NodeUpdated) -> bool {
    let v1::NodeUpdated { name, status, description, about, through_gateway, exit_id, .. } = event;
    let texts = name.is_some() || status.is_some() || description.is_some();
    about.is_some() && !texts && through_gateway.is_none() && exit_id.is_none()
}

fn new_name(tenant: &TenantState, node: &Node, name: &str) -> Result<Option<String>, Rejection> {
    if name == &*node.name {
        return Ok(None);
    }
    name_check("node", name)?;
    tenant.check_no_record(node.cvlan, name)?;
    let cvlan = tenant.cvlans.get(&node.cvlan);
    if cvlan.is_some_and(|cvlan| tenant.node_named(cvlan, name).is_some()) {
        return Err(Rejection::conflict(
            "node_exists",
            format!("node {name:?} already exists in this CVLAN"),
        ));
    }
    Ok(Some(name.to_owned()))
}

/// A repeated `disabled` is a revocation of its own, so it has an event once there is a ledger.
fn new_status(ctx: &Context, node: &Node, status: &str) -> Result<Option<String>, Rejection> {
    let requested = Status::of(status).ok_or_else(|| {
        Rejection::invalid(
            "status_invalid",
            format!("unknown status {status:?}; use active or disabled"),
        )
    })?;
    let is_revocation = requested == Status::Disabled && ctx.level >= LEVEL_9;
    Ok((requested != node.status.setting() || is_revocation).then(|| status.to_owned()))
}

/// Validates a machine's desired version. Requesting the same version again retries the update.
fn new_version(ctx: &Context, node: &Node, version: &str) -> Result<Option<String>, Rejection> {
    let [.., running] = node.about();
    if node.details.upgrade().is_none() && [running, ""].contains(&version) {
        return Ok(None);
    }
    if !node.runs_agent() {
        let detail =
            format!("{} does not run cvlan-ctrl, so it has no version to upgrade", node.name);
        return Err(Rejection::conflict("node_without_agent", detail));
    }
    version_check(version)?;
    level_needed(ctx.level, LEVEL_7)?;
    Ok(Some(version.to_owned()))
}

pub(crate) fn version_check(version: &str) -> Result<(), Rejection> {
    let is_valid_char = |c: char| c.is_ascii_alphanumeric() || "+-.~".contains(c);
    if version.len() > VERSION_MAX || !version.chars().all(is_valid_char) {
        let detail = format!(
            "{version:?} is not a valid version; `cvlanctl node list` shows examples, such as \
             0.2.0+c0ffee12"
        );
        return Err(Rejection::invalid("version_invalid", detail));
    }
    Ok(())
}

/// Returns whether peers reach the node through the gateway, if that changes. A machine connects to
/// its peers itself and never uses the gateway.
fn new_through_gateway(
    tenant: &TenantState,
    ctx: &Context,
    node: &Node,
    through: bool,
) -> Result<Option<bool>, Rejection> {
    if through == (node.reached == Reached::ThroughGateway) {
        return Ok(None);
    }
    let name = &node.name;
    if node.reached == Reached::AsGateway {
        let detail = format!("{name} is the gateway itself; specify a plain WireGuard device");
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    if let Some(client) = node.client_name() {
        let detail = format!(
            "{name} runs {client}, which connects to every machine itself; only plain WireGuard devices go \
             through the gateway"
        );
        return Err(Rejection::conflict("node_runs_agent", detail));
    }
    if through && !tenant.gateways.contains_key(&node.cvlan) {
        let cvlan = tenant.cvlans.get(&node.cvlan).map_or("", |cvlan| &cvlan.record.name);
        return Err(no_gateway(cvlan));
    }
    level_needed(ctx.level, GATEWAYS_LEVEL)?;
    Ok(Some(through))
}

/// A machine that runs the agent reports its own endpoints, and a vrouter those of its gateways.
/// Users cannot change them.
fn check_endpoints_editable(meta: &Meta, node: &Node) -> Result<(), Rejection> {
    if node.reached == Reached::AsGateway && !matches!(meta.actor, Actor::Node(..)) {
        let detail = "this gateway's endpoint is reported by its vrouter; to change it, start vrouterd \
             with another --endpoint";
        return Err(Rejection::conflict("endpoints_reported", detail));
    }
    if node.is_app() {
        return Err(Rejection::conflict(
            "endpoints_reported",
            "a Tailscale app finds its own endpoints, so you cannot set them",
        ));
    }
    if !node.runs_agent() || matches!(meta.actor, Actor::Node(..)) {
        return Ok(());
    }
    let detail = "this machine runs cvlan-ctrl, which reports its own endpoints; to add an \
        endpoint, start cvlan-ctrl with --endpoint";
    Err(Rejection::conflict("endpoints_reported", detail))
}
