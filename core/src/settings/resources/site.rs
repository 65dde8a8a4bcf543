//! The settings of sites, which cannot be edited.

use crate::auth::access::Permission;
use crate::id::{Key, SiteId};
use crate::nouns::Command;
use crate::nouns::site::SiteCommand;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::grants::no_grants;
use crate::settings::resource::not_writable;
use crate::settings::resource::{Field, Lookup, Record, Reference, Resource, TenantRevert};

pub(super) const RESOURCE: Resource = Resource {
    title: "site",
    noun: "site",
    fields: &[
        Field::unique("name", ResourceKind::Site),
        Field::value("cvlan").referring_to(Reference::Cvlan),
        Field::value("remote"),
        Field::value("network"),
    ],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: true,
    tenant_revert: TenantRevert::Restore,
    find: Some(|lookup, name| Ok(lookup.tenant.site_find(name).map(|it| it.id.text()))),
    key: |tenant, id| Key::Site(tenant, SiteId::of(id)),
    candidates: |sides| sides.differing(|tenant| &tenant.sites, |_, _| true),
    read,
    write: not_writable,
    delete: |tenant, step| {
        let id = SiteId::of(&step.item.id);
        Ok(Command::Site(SiteCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: None,
    grants: no_grants,
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let site = lookup.tenant.sites.get(&SiteId::of(id))?;
    let network = lookup.tenant.routes.get(&site.route).map(|route| route.prefix);
    let fields = Fields::default()
        .with("name", &site.name)
        .with("cvlan", site.cvlan)
        .with("remote", site.remote)
        .with_list("network", network);
    Some(Record::new(&site.name, fields).in_cvlan(lookup, site.cvlan))
}
