//! Reads and writes the custom DNS records and split DNS domains of a change set.

use crate::dns::{DnsName, NameCommand, NameData, NameEntry, NameKind};
use crate::id::{CvlanId, NameId, NodeId, TenantId};
use crate::name::{DOMAIN, RESERVED_LABELS};
use crate::nouns::Command;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::step::Step;
use cvlan_proto::v1::ResourceChange;
use std::net::IpAddr;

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
pub(super) fn name_fields(entry: &NameEntry) -> Fields {
    let fields = Fields::default().with("name", entry.name.stored()).with("cvlan", entry.cvlan);
    let nodes = entry.data.nodes().iter().map(NodeId::text);
    let to = nodes.chain(entry.data.addresses().iter().map(IpAddr::to_string));
    fields
        .with_list("to", to)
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
pub(super) fn set_name(tenant: TenantId, step: &Step<'_>) -> Command {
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
