//! Parses and checks the targets of a record and the servers of a domain.

use crate::id::NodeId;
use crate::name::NAME_MAX;
use crate::rejection::Rejection;
use crate::state::name_table::{DnsName, NameData};
use crate::state::{CvlanState, State, TenantState};
use std::net::IpAddr;

/// Maximum number of targets per record.
pub const TARGETS_MAX: usize = 8;
/// Maximum number of servers per domain.
pub const SERVERS_MAX: usize = 3;

fn target_invalid(detail: String) -> Rejection {
    Rejection::invalid("dns_target_invalid", detail).at_field("to")
}

fn server_invalid(detail: String) -> Rejection {
    Rejection::invalid("dns_server_invalid", detail).at_field("servers")
}

fn shortened(text: &str) -> String {
    text.chars().take(2 * NAME_MAX).collect()
}

fn target_unknown(text: &str, cvlan: &CvlanState) -> Rejection {
    let (text, cvlan) = (shortened(text), &cvlan.record.name);
    let detail = format!("{text:?} is neither an IP address nor a node of CVLAN {cvlan}");
    Rejection::not_found("node_not_found", detail).at_field("to")
}

fn check_target_count(count: usize, min: usize) -> Result<(), Rejection> {
    if (min..=TARGETS_MAX).contains(&count) {
        return Ok(());
    }
    Err(target_invalid(format!("a record needs 1 to {TARGETS_MAX} targets, not {count}")))
}

fn check_server_count(count: usize) -> Result<(), Rejection> {
    if (1..=SERVERS_MAX).contains(&count) {
        return Ok(());
    }
    Err(server_invalid(format!("a domain needs 1 to {SERVERS_MAX} servers, not {count}")))
}

/// Parses IP addresses, and nodes of the CVLAN by id or name.
pub(super) fn parse_targets(
    state: &State,
    tenant: &TenantState,
    cvlan: &CvlanState,
    record: &DnsName,
    to: &[String],
) -> Result<NameData, Rejection> {
    check_target_count(to.len(), 1)?;
    let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
    for text in to {
        if let Ok(address) = text.parse() {
            addresses.push(address);
            continue;
        }
        let by_id = text.parse().ok().and_then(|id: NodeId| tenant.nodes.get(&id));
        let node =
            by_id.or_else(|| tenant.node_named(cvlan, text)).or_else(|| tenant.node_in_dns(text));
        let node = node.filter(|node| node.cvlan == cvlan.record.id);
        let node = node.ok_or_else(|| target_unknown(text, cvlan))?;
        node.check_grant_target(state, text).map_err(|error| error.at_field("to"))?;
        tenant.check_new_target(record, node)?;
        nodes.push(node.id);
    }
    Ok(canonical(&NameData::Record { nodes, addresses }))
}

pub fn parse_servers(texts: &[String]) -> Result<NameData, Rejection> {
    check_server_count(texts.len())?;
    let parse = |text: &String| {
        text.parse().map_err(|_| {
            let text = shortened(text);
            server_invalid(format!("{text:?} is not an IP address; servers are queried on port 53"))
        })
    };
    let servers = texts.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(canonical(&NameData::Domain { servers }))
}

/// Removes duplicates, sorts targets and unwraps IPv4-mapped addresses.
pub(super) fn canonical(data: &NameData) -> NameData {
    fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
        items.collect::<std::collections::BTreeSet<T>>().into_iter().collect()
    }
    match data {
        NameData::Record { nodes, addresses } => NameData::Record {
            nodes: sorted(nodes.iter().copied()),
            addresses: sorted(addresses.iter().map(IpAddr::to_canonical)),
        },
        NameData::Domain { servers } => {
            let mut seen = std::collections::BTreeSet::new();
            let servers = servers.iter().map(IpAddr::to_canonical);
            NameData::Domain { servers: servers.filter(|server| seen.insert(*server)).collect() }
        }
    }
}

fn address_error(address: IpAddr) -> Option<&'static str> {
    match address {
        _ if address.is_unspecified() || address.is_multicast() => Some("is not a unicast address"),
        IpAddr::V4(v4) if v4.is_broadcast() => Some("is not a unicast address"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => {
            Some("is link-local, so it needs an interface; use a routable address")
        }
        _ => None,
    }
}

pub(super) fn has_node_at(tenant: &TenantState, address: IpAddr) -> bool {
    tenant.nodes.values().any(|node| node.has_address(address))
}

/// The CVLAN's own DNS servers have the last two host addresses, unless a node has them.
fn loop_error(tenant: &TenantState, cvlan: &CvlanState, server: IpAddr) -> Option<&'static str> {
    let is_own = cvlan.record.ipv4_ranges().map(|range| range.broadcast().to_bits()).any(|broadcast| {
        matches!(server, IpAddr::V4(v4) if matches!(broadcast.wrapping_sub(v4.to_bits()), 1 | 2))
    });
    if server.is_loopback() {
        Some("is a loopback address, so each machine would query itself")
    } else if is_own && !has_node_at(tenant, server) {
        Some("is the CVLAN's own DNS server, so queries would loop")
    } else {
        None
    }
}

/// Accepts a record without targets, and the ids of deleted nodes, because a revert may restore such a record.
pub(super) fn check(
    tenant: &TenantState,
    cvlan: &CvlanState,
    data: &NameData,
) -> Result<(), Rejection> {
    match data {
        NameData::Record { nodes, addresses } => {
            check_target_count(nodes.len() + addresses.len(), 0)?
        }
        NameData::Domain { servers } => check_server_count(servers.len())?,
    }
    let mut nodes = data.nodes().iter().filter_map(|id| tenant.nodes.get(id));
    if let Some(node) = nodes.find(|node| node.cvlan != cvlan.record.id) {
        return Err(target_unknown(&node.name, cvlan));
    }
    for address in data.addresses() {
        if let Some(cause) = address_error(*address) {
            return Err(target_invalid(format!("{address} {cause}")));
        }
    }
    for server in data.servers() {
        if let Some(cause) = address_error(*server).or_else(|| loop_error(tenant, cvlan, *server)) {
            return Err(server_invalid(format!("{server} {cause}")));
        }
    }
    Ok(())
}
