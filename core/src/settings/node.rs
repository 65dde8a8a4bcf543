//! Creates, restores and updates the nodes of a change set.

use crate::auth::access::{Permission, permit};
use crate::cvlan::cvlan_unknown;
use crate::event::timestamp_ms;
use crate::id::{CvlanId, NodeId, TenantId};
use crate::machine::Context;
use crate::name::description_check;
use crate::net::address::{Pool, ipv4_of, ipv4_text, ipv6_of, ipv6_text};
use crate::nouns::Command;
use crate::nouns::device::issue::IssueConfig;
use crate::nouns::device::{self, Device, exit, fact, wg_key_parse};
use crate::nouns::node::address::Pools;
use crate::nouns::node::app::restored_identity;
use crate::nouns::node::authorization::KEY_EXPIRED;
use crate::nouns::node::replacement::check_restorable;
use crate::nouns::node::{NodeCommand, node_unknown};
use crate::rejection::Rejection;
use crate::settings::fields::Fields;
use crate::settings::scratch::Scratch;
use crate::settings::step::{Step, note};
use crate::state::{Status, TenantState};
use cvlan_proto::v1::{self, ChangeNote, node_event::Kind};

/// Creates a plain device from its fields, or restores any node from its record. An error changes nothing.
pub(super) fn create_node(
    scratch: &mut Scratch,
    tenant_id: TenantId,
    step: &Step<'_>,
    allows_other_address: bool,
) -> Result<Vec<ChangeNote>, Rejection> {
    let Scratch { state, context, meta, .. } = &*scratch;
    permit(state, &meta.actor, Permission::NetworkWrite, tenant_id)?;
    let (tenant, target) = (scratch.tenant(tenant_id)?, step.target());
    let record = step.item.record.clone().unwrap_or_default();
    if target.flag("ephemeral") {
        let detail = "an ephemeral node is not restored; register its machine again";
        return Err(Rejection::conflict("not_restorable", detail));
    }
    check_restorable(tenant, NodeId::of(&step.item.id), record.enrolment.as_ref())?;
    let device = device_of(&step.item.id, &target, &record)?;
    description_check(target.text("description"))?;
    let kinds = device::create(state, context, tenant, std::slice::from_ref(&device))?;
    let Some(Kind::Created(mut created)) = kinds.into_iter().next() else { return Ok(Vec::new()) };

    let mut notes = Vec::new();
    for (field, detail) in
        claim_addresses(tenant, &target, &mut created, context, record.app.is_some())
    {
        if !allows_other_address {
            return Err(Rejection::conflict("address_changed", detail));
        }
        notes.push(note(step.item, field, "address_changed", &detail));
    }
    let app = restored_identity(state, tenant, device.id, &record);
    let optional = |field| target.list(field).first().cloned();
    let v1::NodeAbout { hostname, os, agent_version } = record.about.unwrap_or_default();
    let deletion = tenant.ledger.of_wg_key(&record.wg_public_key);
    let was_expired = deletion.is_some_and(|it| it.values.iter().any(|value| value == KEY_EXPIRED));
    let authorization = record.authorization.map(|it| {
        let is_due =
            it.key_expires_at.as_ref().is_some_and(|at| timestamp_ms(at) <= context.present_ms());
        v1::NodeAuthorization { expired: it.expired || is_due || was_expired, ..it }
    });
    *created = v1::NodeCreated {
        hostname,
        os,
        agent_version,
        enrolment: record.enrolment,
        app,
        description: optional("description"),
        through_gateway: target.flag("throughGateway").then_some(true),
        exit_id: optional("exit"),
        restored: record.restored,
        authorization,
        ..*created.clone()
    };
    if created.exit_id.is_some() && created.through_gateway() {
        exit::check_gateway(state, tenant, device.cvlan)?;
    }
    if created.enrolment.is_some() {
        let detail = "the machine's agent stopped when the node was deleted; start cvlan-ctrl on \
            the machine";
        notes.push(note(step.item, "", "restart_agent", detail));
    }

    if let Some(app) = &created.app {
        let detail = match app.logged_out {
            true => "the restored node's key is no longer valid; log in again in the Tailscale app",
            false => {
                "if the restored node's Tailscale app does not reconnect, restart the app or log \
                 in again"
            }
        };
        notes.push(note(step.item, "", "restart_agent", detail));
    }
    let mut kinds = vec![Kind::Created(created)];
    if Status::of(target.text("status")) == Some(Status::Disabled) {
        let (node_id, status) = (device.id.text(), optional("status"));
        kinds.push(Kind::Updated(v1::NodeUpdated { node_id, status, ..Default::default() }));
    }
    if let config @ Some(_) = record.config {
        let issued =
            v1::NodeConfigIssued { node_id: device.id.text(), config, wg_public_key: None };
        kinds.push(Kind::ConfigIssued(issued.into()));
    }
    scratch.record(kinds.into_iter().map(|kind| fact(tenant_id, kind)).collect());
    Ok(notes)
}

fn device_of(id: &str, target: &Fields, record: &v1::NodeRecord) -> Result<Device, Rejection> {
    let (wg_key, endpoints) = match record.wg_public_key.as_slice().try_into() {
        Ok(wg_key) => (wg_key, record.endpoints.clone()),
        Err(_) => (wg_key_parse(target.text("key"))?, target.list("endpoints").to_vec()),
    };
    Ok(Device {
        id: NodeId::of(id),
        cvlan: CvlanId::of(target.text("cvlan")),
        name: target.text("name").to_owned(),
        wg_key,
        tags: target.list("tags").to_vec(),
        endpoints,
    })
}

/// Replaces the event's next free addresses with the requested ones. Returns the fields for which that is impossible, each
/// with an explanation.
fn claim_addresses(
    tenant: &TenantState,
    target: &Fields,
    created: &mut v1::NodeCreated,
    context: &Context,
    is_app: bool,
) -> Vec<(&'static str, String)> {
    let Some(cvlan) = tenant.cvlans.get(&CvlanId::of(&created.cvlan_id)) else { return Vec::new() };
    let ipv4 = ipv4_of(target.text("ipv4")).map(|address| u128::from(u32::from(address)));
    let ipv6 = ipv6_of(target.text("ipv6")).map(u128::from);
    let claim = |field, pool: &Pool, wanted: Option<u128>, assigned: &mut String| {
        let text = target.text(field);
        let is_lent = is_app
            && text.parse().is_ok_and(|it| tenant.is_free_gateway_address(&cvlan.record, it));
        if *assigned == text || is_lent || pool.clone().allocate(wanted?, context.time_ms) {
            text.clone_into(assigned);
            return None;
        }
        let remedy = if target.text("key").is_empty() {
            ""
        } else {
            " and needs a new file from `cvlanctl node config`"
        };
        Some((field, format!("{text} is not available, so the node gets {assigned}{remedy}")))
    };
    let (pool4, pool6) = Pools::parts(tenant, cvlan, context);
    let ipv4 = claim("ipv4", &pool4, ipv4, &mut created.ipv4);
    ipv4.into_iter().chain(claim("ipv6", &pool6, ipv6, &mut created.ipv6)).collect()
}

/// Gives the node the next free address of the field's family.
pub(super) fn move_aside(
    scratch: &mut Scratch,
    tenant: TenantId,
    step: &Step<'_>,
    field: &str,
) -> Result<(), Rejection> {
    let (current, id) = (scratch.tenant(tenant)?, NodeId::of(&step.item.id));
    let node = current.nodes.get(&id).ok_or_else(node_unknown)?;
    let cvlan = current.cvlans.get(&node.cvlan).ok_or_else(cvlan_unknown)?;
    let (ipv4, ipv6) = Pools::new(current, cvlan, &scratch.context).next(&scratch.context, None)?;
    let address = if field == "ipv4" { Some(ipv4_text(ipv4)) } else { ipv6.map(ipv6_text) };
    let request = v1::NodeUpdateRequest { address, ..Default::default() };
    scratch.run(Command::Node(NodeCommand::Change { tenant, id, request }))
}

pub(super) fn update_node(
    scratch: &mut Scratch,
    tenant: TenantId,
    step: &Step<'_>,
) -> Result<(), Rejection> {
    let (id, target) = (NodeId::of(&step.item.id), step.target());
    if step.change("replacedByToken").is_some() {
        let detail = "a revert cannot bring back a machine that was replaced by another machine; \
            enrol the earlier machine with a token from `cvlanctl token create --node NAME`";
        return Err(Rejection::conflict("not_restorable", detail));
    }
    if step.change("ephemeral").is_some() {
        let detail = "a permanent node cannot become ephemeral again; if the node is no longer \
            needed, run `cvlanctl node delete`";
        return Err(Rejection::conflict("not_restorable", detail));
    }
    if step.change("awaitsApproval").is_some() {
        let detail = "a node's approval is not reverted; cut the node off with `cvlanctl node \
            disable`, or admit it with `cvlanctl node approve`";
        return Err(Rejection::conflict("not_restorable", detail));
    }
    // Another owner could lift a cut-off or an expiry.
    if step.change("owner").is_some() {
        let detail = "a node's owner is not restored; to change the owner, run `cvlanctl node \
            update NAME --owner USER`";
        return Err(Rejection::conflict("not_restorable", detail));
    }
    if let Some(key) = step.new_text("key") {
        let record = step.item.record.as_ref();
        let config = record.and_then(|record| record.config.clone()).unwrap_or_default();
        let issue = IssueConfig { tenant, id, config, wg_key: Some(wg_key_parse(&key)?) };
        scratch.run(Command::Node(NodeCommand::IssueConfig(Box::new(issue))))?;
    }
    // Only the CVLAN's step removes an IPv6 address.
    let addresses = ["ipv4", "ipv6"].map(|field| step.new_text(field).filter(|it| !it.is_empty()));
    for address in addresses.into_iter().flatten() {
        let request = v1::NodeUpdateRequest { address: Some(address), ..Default::default() };
        scratch.run(Command::Node(NodeCommand::Change { tenant, id, request }))?;
    }
    let new_list = |field| step.change(field).map(|_| target.list(field).to_vec().into());
    let request = v1::NodeUpdateRequest {
        key_expiry: None,
        name: step.new_text("name"),
        status: step.new_text("status"),
        description: step.new_text("description"),
        tags: new_list("tags"),
        endpoints: new_list("endpoints"),
        through_gateway: step.new_flag("throughGateway"),
        exit: step.new_text("exit"),
        upgrade_to: None,
        owner: None,
        address: None,
    };
    scratch.run(Command::Node(NodeCommand::Change { tenant, id, request }))
}
