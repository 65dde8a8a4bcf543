//! The settings of custom DNS records and split DNS domains.

use crate::auth::access::Permission;
use crate::dns::{DnsName, NameCommand, NameData, NameEntry, NameKind};
use crate::id::{CvlanId, Key, NameId, NodeId, TenantId};
use crate::name::{DOMAIN, RESERVED_LABELS};
use crate::nouns::Command;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::grants::{Grants, Outlook};
use crate::settings::record_targets::{certificate_grants, changed_name};
use crate::settings::resource::{Field, Lookup, Record, Reference, Resource, TenantRevert};
use crate::settings::step::Step;
use crate::state::ledger::Setting;
use crate::state::{Ambiguous, TenantState};
use cvlan_proto::v1::ResourceChange;
use std::net::IpAddr;

pub(super) const RECORD: Resource = Resource {
    title: "DNS record",
    noun: "name",
    fields: &[
        Field::unique("name", ResourceKind::Node).referring_to(Reference::DnsName),
        Field::value("cvlan").referring_to(Reference::Cvlan),
        Field::value("to").referring_to(Reference::Target),
        Field::value("servers"),
        Field::incidental("description"),
    ],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: false,
    tenant_revert: TenantRevert::Restore,
    find: Some(|lookup, name| find(lookup, NameKind::Record, name)),
    key: |tenant, id| Key::Name(tenant, NameId::of(id)),
    candidates: |sides| {
        sides.differing(|tenant| tenant.names.by_id(), |a, b| a.revision == b.revision)
    },
    read: |lookup, id| read(lookup, NameKind::Record, id),
    write: |writer, step| writer.scratch.run(set_name(writer.tenant, step)),
    delete: |tenant, step| {
        let id = NameId::of(&step.item.id);
        Ok(Command::Name(NameCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: None,
    grants,
};

pub(super) const SPLIT_DOMAIN: Resource = Resource {
    title: "split DNS domain",
    fields: &[
        Field::unique("name", ResourceKind::Domain).referring_to(Reference::DnsName),
        Field::value("cvlan").referring_to(Reference::Cvlan),
        Field::value("to"),
        Field::value("servers"),
        Field::incidental("description"),
    ],
    permission: Permission::DnsRedirect,
    find: Some(|lookup, name| find(lookup, NameKind::Domain, name)),
    read: |lookup, id| read(lookup, NameKind::Domain, id),
    ..RECORD
};

impl NameEntry {
    /// The ids of a record's nodes, and then its addresses.
    pub(crate) fn targets(&self) -> impl Iterator<Item = String> {
        let nodes = self.data.nodes().iter().map(NodeId::text);
        nodes.chain(self.data.addresses().iter().map(IpAddr::to_string))
    }

    /// Returns true if the text is the entry's id, or its name in any form that a request may use. `CVLAN/` may
    /// precede the name.
    pub fn is_named(&self, tenant: &TenantState, text: &str) -> bool {
        let parse = match self.kind() {
            NameKind::Record => DnsName::parse_record,
            NameKind::Domain => DnsName::parse_domain,
        };
        self.id == NameId::of(text)
            || tenant.cvlans.get(&self.cvlan).is_some_and(|cvlan| {
                let name = text.strip_prefix(&format!("{}/", cvlan.record.name)).unwrap_or(text);
                parse(name, tenant, &cvlan.record).is_ok_and(|name| name == self.name)
            })
    }
}

fn find(lookup: Lookup<'_>, kind: NameKind, text: &str) -> Result<Option<String>, Ambiguous> {
    let mut named = lookup
        .tenant
        .names
        .iter()
        .filter(|it| it.kind() == kind && it.is_named(lookup.tenant, text));
    let first = named.next().map(|it| it.id.text());
    if named.next().is_some() { Err(Ambiguous) } else { Ok(first) }
}

fn read(lookup: Lookup<'_>, kind: NameKind, id: &str) -> Option<Record> {
    let entry = lookup.tenant.names.get(NameId::of(id)).filter(|it| it.kind() == kind)?;
    let name = entry.name.absolute(&lookup.tenant.cvlans.get(&entry.cvlan)?.record);
    Some(Record::new(name, name_fields(entry)).in_cvlan(lookup, entry.cvlan))
}

fn grants(outlook: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let tenant = outlook.lookup.tenant;
    let (cvlan, name) = changed_name(tenant, change);
    let mut parts = Grants::whole_if(change, change.action == Action::Create.as_str()).parts;
    parts.extend(certificate_grants(tenant, change));
    Grants { setting: Setting::dns_name(&change.kind, cvlan, &name.stored()), parts }
}

impl From<NameKind> for ResourceKind {
    fn from(kind: NameKind) -> Self {
        match kind {
            NameKind::Record => Self::Name,
            NameKind::Domain => Self::Domain,
        }
    }
}

/// `name` does not depend on the CVLAN's name. `to` is a single value, so a revert never mixes two lists of targets. It
/// keeps the ids of deleted nodes, as the record does.
fn name_fields(entry: &NameEntry) -> Fields {
    let fields = Fields::default().with("name", entry.name.stored()).with("cvlan", entry.cvlan);
    fields
        .with_list("to", entry.targets())
        .with_list("servers", entry.data.servers())
        .with("description", &entry.description)
}

/// Returns true for a change of a domain, of a record outside its CVLAN's zone, or of a record such as `wpad`.
pub(crate) fn redirects_traffic(change: &ResourceChange) -> bool {
    let zone = format!(".{}.{DOMAIN}", change.cvlan);
    ResourceKind::parse(&change.kind).is_some_and(ResourceKind::is_dns)
        && change.name.strip_suffix(&zone).is_none_or(|label| RESERVED_LABELS.contains(&label))
}

/// The command that gives a record or a domain the step's settings.
fn set_name(tenant: TenantId, step: &Step<'_>) -> Command {
    let target = step.target();
    let addresses = |field| target.list(field).iter().filter_map(|it| it.parse().ok()).collect();
    let data = match step.kind {
        ResourceKind::Domain => NameData::Domain { servers: addresses("servers") },
        _ => {
            let nodes = target.list("to").iter().filter_map(|id| id.parse().ok()).collect();
            NameData::Record { nodes, addresses: addresses("to") }
        }
    };
    Command::Name(NameCommand::Set {
        tenant,
        id: NameId::of(&step.item.id),
        cvlan: CvlanId::of(target.text("cvlan")),
        name: DnsName::from_stored(target.text("name")),
        data,
        description: target.text("description").to_owned(),
    })
}
