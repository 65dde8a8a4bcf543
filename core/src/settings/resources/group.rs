//! The settings of groups.

use crate::auth::access::Permission;
use crate::id::{GroupId, Key, NodeId};
use crate::nouns::Command;
use crate::nouns::group::GroupCommand;
use crate::nouns::group::REQUEST_MEMBERS_MAX;
use crate::policy::selector::Term;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::grants::{Grants, Outlook, member_parts};
use crate::settings::resource::{Field, Lookup, Record, Reference, Resource, TenantRevert};
use crate::settings::step::{Step, note};
use crate::settings::write::Writer;
use crate::state::ledger::Setting;
use cvlan_proto::v1;
use cvlan_proto::v1::ResourceChange;

pub(super) const RESOURCE: Resource = Resource {
    title: "group",
    noun: "group",
    fields: &[
        Field::unique("name", ResourceKind::Group),
        Field::incidental("description"),
        Field::set("nodes").referring_to(Reference::Node),
        Field::set("users").referring_to(Reference::User),
        Field::value("source"),
    ],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: false,
    tenant_revert: TenantRevert::Restore,
    find: Some(|lookup, name| Ok(lookup.tenant.group_find(name).map(|it| it.id.text()))),
    key: |tenant, id| Key::Group(tenant, GroupId::of(id)),
    // A deleted node leaves its groups without changing their revision.
    candidates: |sides| sides.differing(|tenant| &tenant.groups, PartialEq::eq),
    read,
    write: write_group,
    delete: |tenant, step| {
        let id = GroupId::of(&step.item.id);
        Ok(Command::Group(GroupCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: Some(|tenant, id, name| {
        let request = v1::GroupUpdateRequest { name: Some(name), ..Default::default() };
        Command::Group(GroupCommand::Update { tenant, id: GroupId::of(id), request })
    }),
    grants,
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let group = lookup.tenant.groups.get(&GroupId::of(id))?;
    let fields = Fields::default()
        .with("name", &group.name)
        .with("description", &group.description)
        .with_list("nodes", &group.nodes)
        .with_list("users", &group.users)
        .with_list("source", group.source_text(lookup.state));
    Some(Record::new(&group.name, fields))
}

fn write_group(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    let target = &step.target();
    let (tenant, id) = (writer.tenant, GroupId::of(&step.item.id));
    let [add_nodes, add_users] = [("nodes", ResourceKind::Node), ("users", ResourceKind::User)]
        .map(|(field, kind)| added_members(writer, step, field, kind));
    let removed = |field| step.change(field).map(|it| it.before.clone()).unwrap_or_default();
    let mut lists = [removed("nodes"), removed("users"), add_nodes?, add_users?];
    let restored_source = step.new_text("source").filter(|source| !source.is_empty());
    if restored_source.is_some() {
        // The provider may have removed users since. The others return when they log in.
        let [.., add_users] = &mut lists;
        add_users.clear();
    }
    let mut is_first = true;
    while is_first || lists.iter().any(|list| !list.is_empty()) {
        let mut capacity = REQUEST_MEMBERS_MAX;
        let [remove_nodes, remove_users, add_nodes, add_users] = lists.each_mut().map(|list| {
            let chunk: Vec<_> = list.drain(..list.len().min(capacity)).collect();
            capacity -= chunk.len();
            chunk
        });
        let command = if is_first && step.action == Action::Create {
            let [name, description] = ["name", "description"].map(|f| target.text(f).to_owned());
            let (nodes, users) = (add_nodes, add_users);
            let request = v1::GroupCreateRequest { name, description, nodes, users };
            GroupCommand::Create { tenant, id, request }
        } else {
            let request = v1::GroupUpdateRequest {
                name: step.new_text("name"),
                description: step.new_text("description"),
                add_nodes,
                remove_nodes,
                add_users,
                remove_users,
                source: step.new_text("source").filter(|_| is_first),
            };
            GroupCommand::Update { tenant, id, request }
        };
        writer.scratch.run(Command::Group(command))?;
        is_first = false;
    }
    if restored_source.is_some() && step.action == Action::Create {
        let request = v1::GroupUpdateRequest { source: restored_source, ..Default::default() };
        writer.scratch.run(Command::Group(GroupCommand::Update { tenant, id, request }))?;
    }
    Ok(())
}

fn added_members(
    writer: &mut Writer,
    step: &Step<'_>,
    field: &str,
    kind: ResourceKind,
) -> Result<Vec<String>, Rejection> {
    let mut added = step.change(field).map(|it| it.after.clone()).unwrap_or_default();
    let count = added.len();
    if writer.is_lenient && writer.allows_fallback {
        added.retain(|id| writer.exists(kind, id).unwrap_or_default());
    }
    if added.len() < count {
        let detail = format!(
            "{} of the {field} no longer exist, so the group does not get these members",
            count - added.len()
        );
        writer.notes.push(note(step.item, field, "member_gone", &detail));
    }
    Ok(added)
}

fn grants(outlook: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let id = GroupId::of(&change.id);
    let usage = outlook.usage_of(&Term::Group(id));
    // A node that the set creates or deletes takes its memberships along.
    let nodes = &outlook.lookup.tenant.nodes;
    let stays =
        |id: &str| nodes.contains_key(&NodeId::of(id)) && !outlook.deleted_nodes.contains(id);
    let mut parts = Grants::fields(change, |it| it.field == "source" && !it.after.is_empty()).parts;
    for members in change.fields.iter().filter(|it| it.is_set) {
        parts.extend(member_parts(members, |member, is_joining| {
            usage.gives_access(is_joining) && (members.field == "users" || stays(member))
        }));
    }

    let current = outlook.lookup.tenant.groups.get(&id);
    let name = current.map_or(change.name.as_str(), |it| &it.name);
    Grants { setting: Setting::new(&change.kind, name), parts }
}
