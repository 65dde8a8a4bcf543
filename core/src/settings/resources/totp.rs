//! The roles that need a second factor. A revert only reports them, because it could otherwise lift the requirement.

use crate::auth::access::Permission;
use crate::id::Key;
use crate::settings::fields::Fields;
use crate::settings::grants::no_grants;
use crate::settings::resource::not_deletable;
use crate::settings::resource::not_writable;
use crate::settings::resource::{Field, Lookup, Record, Resource, TenantRevert};

pub(super) const RESOURCE: Resource = Resource {
    title: "TOTP requirement",
    noun: "totp",
    fields: &[Field::value("roles")],
    permission: Permission::UsersWrite,
    is_read_only: true,
    has_secret: false,
    tenant_revert: TenantRevert::Keep(
        "a revert does not change which roles need a second factor (TOTP); set the roles with \
         `cvlanctl totp require`",
    ),
    find: None,
    key: |tenant, _| Key::Tenant(tenant),
    candidates: |sides| vec![sides.tenant.text()],
    read,
    write: not_writable,
    delete: not_deletable,
    rename: None,
    grants: no_grants,
};

fn read(lookup: Lookup<'_>, _: &str) -> Option<Record> {
    let tenant = &lookup.tenant.record;
    let roles = lookup.state.totp_roles.get(&tenant.id).into_iter().flatten();
    Some(Record::new(
        &tenant.slug,
        Fields::default().with_list("roles", roles.map(|it| it.as_str())),
    ))
}
