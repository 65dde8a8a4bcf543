//! The settings of API keys and trusts, which cannot be edited.

use crate::auth::access::Permission;
use crate::id::{ApiKeyId, Key};
use crate::nouns::Command;
use crate::nouns::api_key::ApiKeyCommand;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::grants::no_grants;
use crate::settings::resource::not_writable;
use crate::settings::resource::{Field, Lookup, Record, Resource, TenantRevert, time_text};

pub(super) const RESOURCE: Resource = Resource {
    title: "API key",
    noun: "api_key",
    fields: &[
        Field::unique("name", ResourceKind::ApiKey),
        Field::value("role"),
        Field::value("expires"),
        Field::value("scopes"),
        Field::read_only("issuer"),
        Field::read_only("claims"),
    ],
    permission: Permission::UsersWrite,
    is_read_only: false,
    has_secret: true,
    tenant_revert: TenantRevert::NoteUpdates(
        "reverting a whole tenant leaves API keys unchanged; if needed, use `cvlanctl \
         api-key create` or `cvlanctl api-key delete`",
    ),
    find: None,
    key: |tenant, id| Key::ApiKey(tenant, ApiKeyId::of(id)),
    candidates: |sides| {
        sides.listed(
            |a, b| a.api_keys.ptr_eq(&b.api_keys),
            |state, tenant| state.api_keys.of(tenant).map(|it| it.id.text()).collect(),
        )
    },
    read,
    write: not_writable,
    delete: |tenant, step| {
        let id = ApiKeyId::of(&step.item.id);
        Ok(Command::ApiKey(ApiKeyCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: None,
    grants: no_grants,
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let key = lookup
        .state
        .api_keys
        .get(ApiKeyId::of(id))
        .filter(|it| it.tenant == lookup.tenant.record.id)?;
    let claims =
        key.trust.iter().flat_map(|it| &it.claims).map(|(name, value)| format!("{name}={value}"));
    let fields = Fields::default()
        .with("name", &key.name)
        .with("role", key.role.as_str())
        .with("expires", time_text(key.expires_ms))
        .with_list("scopes", key.scopes.texts())
        .with_list("issuer", key.trust.as_ref().map(|it| &it.issuer))
        .with_list("claims", claims);
    Some(Record::new(&key.name, fields))
}
