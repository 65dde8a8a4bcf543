//! Fixtures for DNS records and domains.

use crate::Command;
use crate::cvlan::CvlanCommand;
use crate::dns::NameCommand;
use crate::id::MemberId;
use crate::id::{NameId, WgKey};
use crate::node::NodeCommand;
use crate::system::SystemCommand;
use crate::tenant::TenantCommand;
use crate::testing::{World, cvlan, cvlan_create, given, machine, node, node_create, tenant};
use cvlan_proto::v1;
use uuid::Uuid;

pub fn name_id(n: u128) -> NameId {
    NameId(Uuid::from_u128(0x8000 + n))
}

pub fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

pub fn record(n: u128, name: &str, to: &str) -> Command {
    let (cvlan, name, to) = (cvlan(1).text(), name.to_owned(), words(to));
    let request = v1::DnsNameCreateRequest { cvlan, name, to, ..Default::default() };
    Command::Name(NameCommand::CreateRecord { tenant: tenant(1), id: name_id(n), request })
}

pub fn domain(n: u128, name: &str, servers: &str) -> Command {
    let (cvlan, name, servers) = (cvlan(1).text(), name.to_owned(), words(servers));
    let request = v1::DnsDomainCreateRequest { cvlan, name, servers, ..Default::default() };
    Command::Name(NameCommand::CreateDomain { tenant: tenant(1), id: name_id(n), request })
}

pub fn edit(n: u128, to: &str, description: Option<&str>) -> Command {
    let request =
        v1::DnsNameUpdateRequest { to: words(to), description: description.map(Into::into) };
    Command::Name(NameCommand::UpdateRecord { tenant: tenant(1), id: name_id(n), request })
}

pub fn delete(n: u128) -> Command {
    Command::Name(NameCommand::Delete { tenant: tenant(1), id: name_id(n) })
}

pub fn set_zone(t: u128, name: &str) -> Command {
    let request =
        v1::ZoneSetRequest { name: name.to_owned(), name_servers: words("ns.example.org") };
    Command::Tenant(TenantCommand::SetZone { id: tenant(t), request })
}

/// A valid value of a challenge.
pub fn digest(n: u64) -> String {
    format!("{n:_>43}")
}

pub fn challenge(node_key: WgKey, name: &str, value: u64) -> Command {
    let name = format!("_acme-challenge.{name}");
    let request = v1::AcmeChallengeRequest { name, value: digest(value) };
    Command::Name(NameCommand::Challenge { node_key, request })
}

pub fn rename_cvlan(name: &str) -> Command {
    Command::Cvlan(CvlanCommand::Update {
        tenant: tenant(1),
        id: cvlan(1),
        name: Some(name.into()),
    })
}

pub fn delete_node(n: u128) -> Command {
    Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(n) })
}

/// CVLAN net has the machine web and the device db. CVLAN lab has the device scope.
pub fn world() -> World {
    let mut w = given();
    w.register(machine(1)).unwrap();
    w.ok(node_create(1, 1, 2, "db"));
    w.ok(cvlan_create(1, 3, "lab", "10.3.0.0/24", "fd03::/64"));
    w.ok(node_create(1, 3, 3, "scope"));
    let node_urls = words("https://Agents.eu.vpn.example:8444");
    let (member, api_urls) = (MemberId::FOUNDER, words("https://ctl.net.internal"));
    w.ok(Command::System(SystemCommand::Advertise { member, node_urls, api_urls }));
    w
}
