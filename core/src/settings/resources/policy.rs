//! The parts of the access rules. They change together, so `policy_parts.rs` reads them and `policy.rs` writes them as a whole.

use crate::auth::access::Permission;
use crate::id::Key;
use crate::policy::selector::Term;
use crate::settings::fields::{Action, subtract};
use crate::settings::grants::{Grants, Outlook, Usage, no_grants};
use crate::settings::resource::not_deletable;
use crate::settings::resource::not_writable;
use crate::settings::resource::{Field, Reference, Resource, TenantRevert};
use cvlan_proto::v1::{FieldChange, ResourceChange};
use ipnet::IpNet;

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
    grants: |_, change| Grants::whole_if(change, true),
};

pub(super) const SERVICE: Resource = Resource {
    title: "service",
    fields: &[Field::value("ports")],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().services.contains_key(name).then(|| name.to_owned()))
    }),
    grants: service_grants,
    ..POLICY
};

pub(super) const SUBNET: Resource = Resource {
    title: "subnet",
    fields: &[Field::value("prefixes")],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().subnets.contains_key(name).then(|| name.to_owned()))
    }),
    grants: subnet_grants,
    ..POLICY
};

pub(super) const TAG_OWNERS: Resource = Resource {
    title: "tag_owners",
    fields: &[Field::value("owners").referring_to(Reference::Selector)],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().tag_owners.contains_key(name).then(|| name.to_owned()))
    }),
    grants: |_, change| {
        let adds_owner = |it: &FieldChange| !subtract(&it.after, &it.before).is_empty();
        Grants::whole_if(change, change.fields.iter().any(adds_owner))
    },
    ..POLICY
};

pub(super) const AUTO_APPROVERS: Resource = Resource {
    title: "auto_approvers",
    fields: &[Field::value("approvers").referring_to(Reference::Selector)],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().auto_approvers.contains_key(name).then(|| name.to_owned()))
    }),
    ..TAG_OWNERS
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
        Field::value("disabled"),
        Field::value("description"),
    ],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().all_rules().any(|it| *it.name == *name).then(|| name.to_owned()))
    }),
    grants: |outlook, change| Grants::whole_if(change, outlook.rule_gives_access(&change.id)),
    ..POLICY
};

pub(super) const SSH_RULE: Resource = Resource {
    title: "SSH rule",
    fields: &[
        Field::value("from").referring_to(Reference::Selector),
        Field::value("except").referring_to(Reference::Selector),
        Field::value("to").referring_to(Reference::Selector),
        Field::value("toExcept").referring_to(Reference::Selector),
        Field::value("as"),
        Field::value("check"),
        Field::value("until"),
        Field::value("disabled"),
        Field::value("description"),
    ],
    find: Some(|lookup, name| {
        Ok(lookup.tenant.policy().all_ssh().any(|it| *it.name == *name).then(|| name.to_owned()))
    }),
    grants: |outlook, change| Grants::whole_if(change, outlook.ssh_rule_gives_access(&change.id)),
    ..POLICY
};

pub(super) const TEST: Resource = Resource {
    title: "test",
    fields: &[
        Field::value("expect"),
        Field::value("ports"),
        Field::value("ssh"),
        Field::value("from").referring_to(Reference::Selector),
        Field::value("to").referring_to(Reference::Selector),
    ],
    find: None,
    grants: no_grants,
    ..POLICY
};

fn service_grants(outlook: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let covers = |wide: &[String], narrow: &[String]| {
        outlook.policy.ports(wide).covers(&outlook.policy.ports(narrow))
    };
    definition_grants(change, outlook.usage_of_service(&change.id), covers)
}

fn subnet_grants(outlook: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let parse =
        |texts: &[String]| Vec::<IpNet>::from_iter(texts.iter().filter_map(|it| it.parse().ok()));
    let covers = |wide: &[String], narrow: &[String]| {
        let wide = parse(wide);
        parse(narrow).iter().all(|narrow| wide.iter().any(|wide| wide.contains(narrow)))
    };
    definition_grants(change, outlook.usage_of(&Term::Subnet(change.id.as_str().into())), covers)
}

/// A definition that is created or deleted has an effect only through the rules that change with it.
fn definition_grants(
    change: &ResourceChange,
    usage: Usage,
    covers: impl Fn(&[String], &[String]) -> bool,
) -> Grants {
    let gives_access = |FieldChange { before, after, .. }: &FieldChange| {
        !covers(before, after) && usage.gives_access(true)
            || !covers(after, before) && usage.gives_access(false)
    };
    let is_update = change.action == Action::Update.as_str();
    Grants::whole_if(change, is_update && change.fields.iter().any(gives_access))
}
