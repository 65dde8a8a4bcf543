//! The settings of webhooks. A revert only reports them, so it never sends events to a former receiver.

use crate::auth::access::Permission;
use crate::id::{Key, WebhookId};
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::grants::no_grants;
use crate::settings::resource::{Field, Lookup, Record, Resource, TenantRevert};
use crate::settings::resource::{not_deletable, not_writable};
use sha2::{Digest as _, Sha256};

pub(super) const RESOURCE: Resource = Resource {
    title: "webhook",
    noun: "webhook",
    fields: &[
        Field::unique("name", ResourceKind::Webhook),
        Field::value("origin"),
        Field::value("types"),
        Field::value("tags"),
        Field::value("offlineAfterSeconds"),
        Field::value("allowsPrivateAddresses"),
        Field::value("caCertificateSha256"),
        Field::value("urlRevision"),
        Field::value("secretRevision"),
    ],
    permission: Permission::UsersWrite,
    is_read_only: true,
    has_secret: true,
    tenant_revert: TenantRevert::Keep(
        "a webhook is not restored by a revert; undo the change with `cvlanctl webhook \
         create`, `update` or `delete`",
    ),
    find: None,
    key: |tenant, id| Key::Webhook(tenant, WebhookId::of(id)),
    candidates: |sides| {
        sides.listed(
            |a, b| a.webhooks.ptr_eq(&b.webhooks),
            |state, tenant| state.webhooks_of(tenant).map(|it| it.id.text()).collect(),
        )
    },
    read,
    write: not_writable,
    delete: not_deletable,
    rename: None,
    grants: no_grants,
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let webhook = lookup.state.webhooks.get(&(lookup.tenant.record.id, WebhookId::of(id)))?;
    let settings = &webhook.settings;
    let pem = &settings.ca_certificate;
    let fingerprint = (!pem.is_empty()).then(|| hex::encode(Sha256::digest(pem)));

    let fields = Fields::default()
        .with("name", &settings.name)
        .with("origin", &settings.origin)
        .with_list("types", &settings.types)
        .with_list("tags", &settings.tags)
        .with("offlineAfterSeconds", settings.offline_after_seconds)
        .with("allowsPrivateAddresses", settings.allows_private_addresses)
        .with_list("caCertificateSha256", fingerprint)
        .with("urlRevision", webhook.url_seq)
        .with("secretRevision", webhook.secret_seq);
    Some(Record::new(&settings.name, fields))
}
