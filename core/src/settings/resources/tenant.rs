//! The settings of the tenant itself.

use crate::auth::access::Permission;
use crate::id::Key;
use crate::nouns::Command;
use crate::nouns::tenant::TenantCommand;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::grants::no_grants;
use crate::settings::resource::not_deletable;
use crate::settings::resource::{Field, Lookup, Record, Resource, TenantRevert};
use crate::settings::step::{Step, not_restorable};
use crate::settings::write::Writer;

pub(super) const RESOURCE: Resource = Resource {
    title: "tenant",
    noun: "tenant",
    fields: &[Field::unique("name", ResourceKind::Tenant)],
    permission: Permission::ClusterWrite,
    is_read_only: false,
    has_secret: true,
    tenant_revert: TenantRevert::Keep(
        "reverting a whole tenant leaves its display name unchanged; to restore the name, use \
         `cvlanctl revert tenant NAME --to MOMENT`",
    ),
    find: Some(|lookup, _| Ok(Some(lookup.tenant.record.id.text()))),
    key: |tenant, _| Key::Tenant(tenant),
    candidates: |sides| vec![sides.tenant.text()],
    read,
    write,
    delete: not_deletable,
    rename: None,
    grants: no_grants,
};

fn read(lookup: Lookup<'_>, _: &str) -> Option<Record> {
    let tenant = &lookup.tenant.record;
    Some(Record::new(&tenant.slug, Fields::default().with("name", &tenant.name)))
}

fn write(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    if step.action != Action::Update {
        return Err(not_restorable(step.kind));
    }
    let name = Some(step.target().text("name").to_owned());
    writer.scratch.run(Command::Tenant(TenantCommand::Update { id: writer.tenant, name }))
}
