//! Replaces a node's machine. The node keeps its id, so its groups, routes and rules stay.
//!
//! ```text
//!  token create --node web ─► bound to the machine that is web at that moment, if any
//!  registration: web is still that machine ─► NodeReplaced
//!                the name is free ──────────► NodeCreated
//!                another machine has it ────► node_exists
//! ```

use crate::event::{Fact, Stamp};
use crate::id::{NodeId, TenantId, TokenId};
use crate::machine::Unreadable;
use crate::nouns::device::{MachineInfo, TENANT_NODES_MAX, check_machine, fact};
use crate::nouns::node::authorization::set_authorization;
use crate::nouns::node::details::Lifecycle;
use crate::nouns::node::index::{change, enrolment_of, list, reindex_wg_key};
use crate::nouns::node::register_request::Register;
use crate::nouns::route::offer;
use crate::nouns::token::usage::record_use;
use crate::presence;
use crate::rejection::{Rejection, check_limit};
use crate::state::authorization::Authorization;
use crate::state::saved_row::{self, Rows, id, raw};
use crate::state::{
    Approval, Cvlan, CvlanState, Enrolment, Node, Reached, State, TenantState, Token,
};
use cvlan_proto::v1::{self, event::Body, node_event::Kind, saved_row::Row};
use std::sync::Arc;

pub(crate) fn not_replaceable(node: &Node, cause: &str) -> Rejection {
    Rejection::conflict(
        "node_not_replaceable",
        format!("{} cannot be replaced: {cause}", node.name),
    )
}

/// Returns the enrolment of the node's current machine. A disabled node may be replaced and stays disabled, so that a
/// stolen machine never regains its access.
pub(crate) fn check_replaceable(node: &Node, as_ephemeral: bool) -> Result<&Enrolment, Rejection> {
    let name = &node.name;
    if node.reached == Reached::AsGateway {
        let detail = format!("{name} is the gateway of its CVLAN; choose another name");
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    if node.is_app() {
        return Err(not_replaceable(
            node,
            "it runs a Tailscale app; delete it, or choose another name",
        ));
    }
    let Some(enrolment) = &node.enrolment else {
        let detail = format!(
            "{name} is a plain WireGuard device, which a machine cannot replace; delete it, or choose another name"
        );
        return Err(Rejection::conflict("node_without_agent", detail));
    };
    // A user can choose any free name, and the new machine would get that user's access.
    let cause = if node.owner.is_some() {
        "it belongs to a user; remove its owner, or choose another name"
    } else if as_ephemeral && !node.is_ephemeral() {
        "it is permanent, and the token is ephemeral; create a token without --ephemeral, or \
         delete the node"
    } else {
        return Ok(enrolment);
    };
    Err(not_replaceable(node, cause))
}

/// The node that the token's machine replaces; `None` if the machine gets a new one.
pub(super) fn find_replaced<'t>(
    tenant: &'t TenantState,
    cvlan: &CvlanState,
    token: &Token,
) -> Result<Option<&'t Arc<Node>>, Rejection> {
    let Some(node) = token.node_name().and_then(|name| tenant.node_named(cvlan, name)) else {
        return Ok(None);
    };
    let machine = node.enrolment.as_ref().map(|enrolment| (node.id, enrolment.token));
    if machine.is_none() || machine != token.replaced_machine() {
        let detail = format!(
            "another machine or device took the name {} after this token was created; ask for a \
             new token",
            node.name
        );
        return Err(Rejection::conflict("node_exists", detail));
    }
    check_replaceable(node, token.is_ephemeral())?;
    Ok(Some(node))
}

/// The previous machine's advertised routes end with it, unless they were approved.
pub(super) fn replace(
    tenant: &TenantState,
    cvlan: &Cvlan,
    (token, node): (&Token, &Node),
    register: &Register,
) -> Result<Vec<Fact>, Rejection> {
    check_machine(&register.machine, &register.wg_key)?;
    if !node.is_ephemeral() && !tenant.replacements.contains_key(&node.id) {
        check_limit("replaced nodes", "tenant", tenant.replacements.len() + 1, TENANT_NODES_MAX)?;
    }
    let MachineInfo { hostname, os, agent_version, endpoints } = register.machine.clone();
    let replaced = v1::NodeReplaced {
        node_id: node.id.text(),
        wg_public_key: register.wg_key.to_vec(),
        enrolment: Some(register.enrolment()),
        about: Some(v1::NodeAbout { hostname, os, agent_version }),
        endpoints,
        awaits_approval: cvlan.approval == Approval::All
            || node.details.authorization().awaits_approval,
        ephemeral: token.is_ephemeral(),
    };
    let offers = tenant.routes_via(node.id).filter(|(route, _)| route.awaits_approval);
    let withdrawals = offers.map(|(route, _)| Fact {
        tenant: node.tenant,
        body: Body::Route(v1::RouteEvent { kind: Some(offer::deleted(route)) }),
    });
    Ok([fact(node.tenant, Kind::Replaced(replaced.into()))]
        .into_iter()
        .chain(withdrawals)
        .collect())
}

pub(super) fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::NodeReplaced) {
    let id = NodeId::of(&event.node_id);
    let Some(enrolment) = &event.enrolment else { return };
    let Some(before) = state.node_find(id).map(|(_, node)| node.clone()) else { return };
    presence::remove(state, tenant, id);
    change(state, stamp, tenant, (id, true), |node, _| set_machine(node, stamp, enrolment, event));
    if event.wg_public_key != before.wg_key {
        reindex_wg_key(state, id);
    }
    // The new machine trusts the CA of its token, which may be the former one.
    if state.system.ca.learned.contains(&id.0) {
        Arc::make_mut(&mut state.system).ca.learned.remove(&id.0);
    }
    let Some(tenant) = state.tenant_mut(tenant) else { return };
    record_use(tenant, stamp, enrolment, id);
    if !event.ephemeral {
        tenant.ephemeral_nodes.remove(&id);
    }
    if !before.is_ephemeral() {
        tenant.replacements.insert(id, TokenId::of(&enrolment.token_id));
    }
}

fn set_machine(node: &mut Node, stamp: Stamp, enrolment: &v1::Enrolment, event: &v1::NodeReplaced) {
    let v1::NodeAbout { hostname, os, agent_version } = event.about.clone().unwrap_or_default();
    node.wg_key = event.wg_public_key.as_slice().try_into().unwrap_or_default();
    node.endpoints = list(&*event.endpoints);
    node.enrolment = Some(Arc::new(enrolment_of(enrolment, [&hostname, &os, &agent_version])));
    node.full_map_before = stamp.seq;
    node.details.record_running_version(&agent_version);
    node.details.set_lifecycle(Lifecycle {
        is_ephemeral: event.ephemeral,
        replaced_ms: stamp.time_ms,
        ..node.details.lifecycle()
    });
    let awaits_approval = event.awaits_approval;
    set_authorization(node, Authorization { awaits_approval, ..node.details.authorization() });
}

/// Rejects the restore of a deleted node with the keys of a machine that was replaced.
pub(crate) fn check_restorable(
    tenant: &TenantState,
    id: NodeId,
    enrolment: Option<&v1::Enrolment>,
) -> Result<(), Rejection> {
    let restored = enrolment.map(|it| TokenId::of(&it.token_id));
    if tenant.replacements.get(&id).is_none_or(|last| Some(*last) == restored) {
        return Ok(());
    }
    let detail = "another machine replaced this node later, so the earlier machine's keys are \
        not restored; to restore the node with the later machine, revert the node's deletion \
        instead";
    Err(Rejection::conflict("not_restorable", detail))
}

pub(super) fn save(tenant: &TenantState, rows: &mut Rows<'_>) {
    for (node, token) in &tenant.replacements {
        let (node_id, token_id) = (raw(node.0), raw(token.0));
        rows.put(Row::Replacement(v1::SavedReplacement { node_id, token_id }));
    }
}

pub(crate) fn load(
    state: &mut State,
    tenant: TenantId,
    row: &v1::SavedReplacement,
) -> Result<(), Unreadable> {
    let (node, token) = (NodeId(id(&row.node_id)?), TokenId(id(&row.token_id)?));
    saved_row::tenant(state, tenant)?.replacements.insert(node, token);
    Ok(())
}
