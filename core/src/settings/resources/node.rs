//! The settings of nodes. `settings/node.rs` writes them.

use crate::auth::access::Permission;
use crate::event::timestamp;
use crate::id::{Key, NodeId};
use crate::nouns::Command;
use crate::nouns::node::NodeCommand;
use crate::policy::selector::Term;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::grants::{Grants, Outlook, member_parts};
use crate::settings::node::{create_node, update_node};
use crate::settings::resource::{Field, Lookup, Record, Reference, Resource, TenantRevert};
use crate::settings::revocation_fields::DISABLED_BY;
use crate::settings::step::Step;
use crate::settings::write::Writer;
use crate::state::{Ambiguous, Node, Reached, Status, TenantState};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;
use cvlan_proto::v1::ResourceChange;
use std::net::IpAddr;
use std::sync::Arc;

pub(super) const RESOURCE: Resource = Resource {
    title: "node",
    noun: "node",
    fields: &[
        Field::unique("name", ResourceKind::Node),
        Field::value("cvlan").referring_to(Reference::Cvlan),
        Field::unique("ipv4", ResourceKind::Node),
        Field::unique("ipv6", ResourceKind::Node),
        Field::value("status"),
        Field::set(DISABLED_BY),
        Field::value("owner").referring_to(Reference::User),
        Field::value("ephemeral"),
        Field::read_only("awaitsApproval"),
        Field::incidental("description"),
        Field::set("tags"),
        Field::unique("key", ResourceKind::Node),
        Field::value("endpoints"),
        Field::value("throughGateway"),
        Field::value("exit").referring_to(Reference::Node),
        Field::value("replacedByToken"),
    ],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: false,
    tenant_revert: TenantRevert::Restore,
    find: Some(find),
    key: |tenant, id| Key::Node(tenant, NodeId::of(id)),
    candidates: |sides| sides.differing(|tenant| &tenant.nodes, |a, b| a.revision == b.revision),
    read,
    write,
    delete: |tenant, step| {
        let id = NodeId::of(&step.item.id);
        Ok(Command::Node(NodeCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: Some(|tenant, id, name| {
        Command::Node(NodeCommand::Update {
            tenant,
            id: NodeId::of(id),
            name: Some(name),
            status: None,
        })
    }),
    grants,
};

fn find(lookup: Lookup<'_>, text: &str) -> Result<Option<String>, Ambiguous> {
    let node = match text.split_once('/') {
        Some((cvlan, name)) => lookup.tenant.node_in_dns(&format!("{name}.{cvlan}")),
        None if text.contains('.') => lookup.tenant.node_in_dns(text),
        None => lookup.tenant.node_find(text)?,
    };
    Ok(node.map(|it| it.id.text()))
}

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let node = lookup.tenant.nodes.get(&NodeId::of(id))?;
    let fields = node_fields(node)
        .with_list("replacedByToken", lookup.tenant.replacements.get(&node.id))
        .with_list("awaitsApproval", node.details.authorization().awaits_approval.then_some(true));
    Some(Record::new(&node.name, fields).in_cvlan(lookup, node.cvlan))
}

fn node_fields(node: &Node) -> Fields {
    let fields = Fields::default()
        .with("name", &node.name)
        .with("cvlan", node.cvlan)
        .with("ipv4", node.ipv4)
        .with_list("ipv6", node.ipv6)
        .with("status", node.status.setting().as_str())
        .with_list("owner", node.owner)
        .with_list("ephemeral", node.is_ephemeral().then_some(true))
        .with("description", node.details.description())
        .with_list("tags", &*node.tags);
    // A machine reports its own key and endpoints, and a vrouter those of a gateway.
    if !node.is_device() {
        return fields;
    }
    fields
        .with("key", BASE64.encode(node.wg_key))
        .with_list("endpoints", &*node.endpoints)
        .with("throughGateway", node.reached == Reached::ThroughGateway)
        .with_list("exit", node.details.exit())
}

/// Returns true only if a revertible setting differs. It covers those that often change in many nodes.
pub(in crate::settings) fn has_obvious_change(old: &Node, new: &Node) -> bool {
    let has_more_tags =
        |one: &Node, other: &Node| one.tags.iter().any(|tag| !other.tags.contains(tag));
    old.name != new.name
        || old.owner != new.owner
        || old.status.setting() != new.status.setting()
        || old.details.description() != new.details.description()
        || has_more_tags(old, new)
        || has_more_tags(new, old)
        || old.is_device() && new.is_device() && old.endpoints != new.endpoints
}

/// Returns true only if all settings are equal. It covers a machine that has reported new endpoints.
pub(in crate::settings) fn has_only_reported_changes(
    (old_tenant, old): (&TenantState, &Arc<Node>),
    (new_tenant, new): (&TenantState, &Arc<Node>),
) -> bool {
    let after_report = || Node {
        endpoints: new.endpoints.clone(),
        updated_ms: new.updated_ms,
        revision: new.revision,
        peer_revision: new.peer_revision,
        described_revision: new.described_revision,
        full_map_before: new.full_map_before,
        ..Node::clone(old)
    };
    !new.is_device()
        && old_tenant.replacements.get(&old.id) == new_tenant.replacements.get(&new.id)
        && after_report() == **new
}

/// The parts of a node that a restore needs besides its settings.
pub(in crate::settings) fn node_record(node: &Node) -> v1::NodeRecord {
    let [hostname, os, agent_version] = node.about().map(str::to_owned);
    let current = node.details.authorization();
    let authorization = v1::NodeAuthorization {
        owner_id: node.owner.map(|owner| owner.text()).unwrap_or_default(),
        key_expires_at: current.key_expires_ms.map(timestamp),
        awaits_approval: current.awaits_approval,
        expired: current.is_expired,
    };
    v1::NodeRecord {
        restored: Some(v1::NodeRestored {
            created_at: Some(timestamp(node.created_ms)),
            certs_valid_from: Some(timestamp(node.certs_valid_from_ms)),
        }),
        wg_public_key: node.wg_key.to_vec(),
        endpoints: node.endpoints.to_vec(),
        enrolment: node.enrolment.as_ref().map(|enrolment| v1::Enrolment {
            token_id: enrolment.token.text(),
            csr_key_hash: enrolment.csr_key_hash.to_vec(),
            nonce: Vec::new(),
            device_binding: enrolment.device_binding.to_vec(),
        }),
        about: Some(v1::NodeAbout { hostname, os, agent_version }),
        app: node.details.app_to_proto(),
        config: node.details.config().map(|issued| issued.config.clone()),
        authorization: Some(authorization).filter(|it| *it != v1::NodeAuthorization::default()),
    }
}

fn write(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    if step.action == Action::Update {
        return update_node(&mut writer.scratch, writer.tenant, step);
    }
    let notes = create_node(&mut writer.scratch, writer.tenant, step, writer.allows_fallback)?;
    writer.notes.extend(notes);
    Ok(())
}

fn grants(outlook: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let node = outlook.lookup.tenant.nodes.get(&NodeId::of(&change.id));
    let Some(node) = node.filter(|_| change.action == Action::Update.as_str()) else {
        let is_permanent = change.fields.iter().all(|it| it.field != "ephemeral");
        return Grants::whole_if(change, node.is_none() && is_permanent);
    };

    let is_selected = |address: &String| {
        let contains = |term: &Term| match term {
            Term::Network(network) => address.parse().is_ok_and(|it: IpAddr| network.contains(&it)),
            _ => false,
        };
        outlook.terms().any(contains)
    };
    let mut grants = Grants::fields(change, |it| match it.field.as_str() {
        "name" | "description" | "endpoints" | "awaitsApproval" | "ephemeral" => false,
        "ipv4" | "ipv6" => it.before.iter().chain(&it.after).any(is_selected),
        "status" => it.after == [Status::Active.as_str()],
        "throughGateway" => it.after == ["true"],
        "exit" => !it.after.is_empty(),
        _ => true,
    });

    // A user's node is personal while it has no tag.
    let personal = node.owner.map(|_| outlook.usage_of(&Term::Personal)).unwrap_or_default();
    let gives_access = |tag: &str, is_added: bool| {
        outlook.usage_of(&Term::Tag(tag.into())).gives_access(is_added)
            || if is_added { personal.restricts } else { personal.grants }
    };
    for tags in change.fields.iter().filter(|it| it.field == "tags") {
        grants.parts.extend(member_parts(tags, gives_access));
    }
    grants
}
