//! Generates commands for records and domains. Their names collide with each other and with generated node names.

use super::NameCommand;
use crate::id::NameId;
use crate::rng::Rng;
use crate::state::TenantState;
use cvlan_proto::v1;

const RECORDS: [&str; 6] = ["wiki", "*.apps", "n1", "n2", "wiki.corp.example", "db.c1.internal"];
const DOMAINS: [&str; 4] = ["corp.example", "wiki.corp.example", ".", "com"];

pub(crate) fn name_command(rng: &mut Rng, state: &TenantState) -> Option<NameCommand> {
    let tenant = state.record.id;
    let entries: Vec<_> = state.names.iter().collect();
    let existing = rng.pick(entries.iter()).filter(|_| rng.one_in(2));
    let cvlan = match existing {
        Some(entry) => entry.cvlan,
        None => rng.pick(state.nodes.values())?.cvlan,
    };
    let nodes = state.nodes.values().filter(|node| node.cvlan == cvlan && rng.one_in(2));
    let mut to: Vec<String> = nodes.take(3).map(|node| node.id.text()).collect();
    to.extend(rng.one_in(3).then(|| format!("192.168.1.{}", rng.below(3))));
    let servers = (0..=rng.below(2)).map(|_| format!("192.168.1.{}", rng.below(4))).collect();
    let description = rng.one_in(3).then(|| format!("note {}", rng.below(3)));
    let Some(entry) = existing else {
        let (id, cvlan, description) =
            (NameId(rng.uuid()), cvlan.text(), description.unwrap_or_default());
        if rng.one_in(4) {
            let name = (*rng.pick(DOMAINS.iter())?).to_owned();
            let request = v1::DnsDomainCreateRequest { cvlan, name, servers, description };
            return Some(NameCommand::CreateDomain { tenant, id, request });
        }
        let name = (*rng.pick(RECORDS.iter())?).to_owned();
        let request = v1::DnsNameCreateRequest { cvlan, name, to, description };
        return Some(NameCommand::CreateRecord { tenant, id, request });
    };
    let id = entry.id;
    Some(if rng.one_in(3) {
        NameCommand::Delete { tenant, id }
    } else if entry.data.servers().is_empty() {
        NameCommand::UpdateRecord {
            tenant,
            id,
            request: v1::DnsNameUpdateRequest { to, description },
        }
    } else {
        let request = v1::DnsDomainUpdateRequest { servers, description };
        NameCommand::UpdateDomain { tenant, id, request }
    })
}
