//! The parts of the access rules. They change together, so `policy_parts.rs` reads them and `policy.rs` writes them as a whole.

use crate::auth::access::Permission;
use crate::id::Key;
use crate::settings::fields::Action;
use crate::settings::resource::no_restrictions;
use crate::settings::resource::not_deletable;
use crate::settings::resource::not_writable;
use crate::settings::resource::{Field, Lookup, Reference, Resource, TenantRevert, new_values};
use crate::state::ledger::{Entry, EntryKind};
use cvlan_proto::v1::ResourceChange;
use std::sync::Arc;

pub(super) const POLICY: Resource = Resource {
    title: "policy",
    noun: "policy",
    fields: &[Field::value("routers")],
    permission: Permission::PolicyWrite,
    is_read_only: false,
    has_secret: false,
    tenant_revert: TenantRevert::Restore,
    find: Some(|_, _| Ok(Some(String::new()))),
    key: |tenant, _| Key::Policy(tenant),
    candidates: |_| Vec::new(),
    read: |_, _| None,
    write: not_writable,
    delete: not_deletable,
    rename: None,
    undoes: no_restrictions,
};

pub(super) const SERVICE: Resource = Resource {
    title: "service",
    fields: &[Field::value("ports")],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().services.contains_key(name).then(|| name.to_owned()))
    }),
    ..POLICY
};

pub(super) const SUBNET: Resource = Resource {
    title: "subnet",
    fields: &[Field::value("prefixes")],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().subnets.contains_key(name).then(|| name.to_owned()))
    }),
    ..POLICY
};

pub(super) const TAG_OWNERS: Resource = Resource {
    title: "tag_owners",
    fields: &[Field::value("owners").referring_to(Reference::Selector)],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().tag_owners.contains_key(name).then(|| name.to_owned()))
    }),
    ..POLICY
};

pub(super) const RULE: Resource = Resource {
    title: "rule",
    fields: &[
        Field::value("allow"),
        Field::value("deny"),
        Field::value("from").referring_to(Reference::Selector),
        Field::value("except").referring_to(Reference::Selector),
        Field::value("to").referring_to(Reference::Selector),
        Field::value("toExcept").referring_to(Reference::Selector),
        Field::value("until"),
    ],
    find: Some(|lookup, name| {
        Ok(lookup
            .tenant
            .policy()
            .rules
            .values()
            .any(|it| *it.name == *name)
            .then(|| name.to_owned()))
    }),
    undoes,
    ..POLICY
};

pub(super) const TEST: Resource = Resource {
    title: "test",
    fields: &[
        Field::value("expect"),
        Field::value("ports"),
        Field::value("from").referring_to(Reference::Selector),
        Field::value("to").referring_to(Reference::Selector),
    ],
    find: None,
    ..POLICY
};

fn undoes(lookup: Lookup<'_>, change: &ResourceChange) -> Vec<Arc<Entry>> {
    let kinds: &[EntryKind] = match Action::parse(&change.action) {
        Some(Action::Create) if new_values(change, "allow").is_empty() => &[],
        Some(Action::Create) => &[EntryKind::AllowDeleted],
        Some(Action::Update) => &[EntryKind::DenyAdded, EntryKind::AllowNarrowed],
        Some(Action::Delete) | None => &[EntryKind::DenyAdded],
    };
    lookup.entries(kinds.iter().map(|kind| kind.key(&change.id, "")))
}
