//! The settings of an app's resolver. The app derives the names of its peers itself, and supports no wildcards.

use crate::peer::{addresses, dns_name, zone};
use crate::response::{DnsConfig, DnsRecord, Resolver};
use cvlan_core::id::NodeId;
use cvlan_core::name::DOMAIN;
use cvlan_core::state::Node;
use cvlan_core::state::name_table::{NameEntry, NameKind};
use cvlan_core::sync::network_map::NodeView;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

const ROOT: &str = ".";
/// Every `cvland` that is an exit node answers DNS queries at the IPv4 dummy address (RFC 7600).
const EXIT_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8));

fn resolver(addr: IpAddr) -> Resolver {
    Resolver { addr, use_with_exit_node: true }
}

/// `devices` are the visible nodes behind the gateway.
pub(crate) fn dns_config(
    view: &NodeView,
    devices: &[Arc<Node>],
    exit_node: Option<u64>,
) -> DnsConfig {
    let cvlan = &view.cvlan.record;
    // The second zone has no names here, but its queries must not reach the local network.
    let zones = [zone(cvlan), format!("{}.{}.{DOMAIN}", cvlan.name, view.tenant.record.slug)];
    let mut config = DnsConfig {
        proxied: true,
        domains: vec![zone(cvlan)],
        routes: zones.map(|zone| (zone, Vec::new())).into(),
        fallback_resolvers: exit_resolvers(view, exit_node),
        cert_domains: view.tenant.app_certificate_names(&view.node),
        ..DnsConfig::default()
    };

    let entries = |kind| view.tenant.names.in_cvlan(cvlan.id).filter(move |it| it.kind() == kind);
    entries(NameKind::Domain).for_each(|domain| add_domain(&mut config, view, domain));
    entries(NameKind::Record).for_each(|record| add_record(&mut config, view, record));

    // An app derives no name for devices. It derives only the public name for itself, if it has one.
    let renamed = view.tenant.app_public_name(&view.node).map(|_| &view.node);
    for node in devices.iter().chain(renamed) {
        let record = |value| DnsRecord { name: dns_name(cvlan, node), value };
        config.extra_records.extend(addresses(&view.tenant, node).map(record));
    }
    config
}

/// An app reports its selection late, or never before capability 122. Its queries must not leak meanwhile.
fn exit_resolvers(view: &NodeView, selected: Option<u64>) -> Vec<Resolver> {
    let mut exits = view.tenant.dns_exits.iter().filter_map(|id| view.tenant.nodes.get(id));
    let answers_dns = selected.is_none_or(|number| exits.any(|exit| exit.number() == number));
    Vec::from_iter(answers_dns.then(|| resolver(EXIT_RESOLVER)))
}

fn add_domain(config: &mut DnsConfig, view: &NodeView, domain: &NameEntry) {
    let servers = domain.data.servers();
    let resolvers = servers.iter().copied().map(resolver).collect();
    let name = domain.to_row(&view.cvlan.record).name;

    if name != ROOT {
        config.routes.entry(name).or_insert(resolvers);
    } else if !addresses(&view.tenant, &view.node).any(|own| servers.contains(&own)) {
        // On one of the servers, its own upstream queries would loop.
        config.resolvers = resolvers;
    }
}

fn add_record(config: &mut DnsConfig, view: &NodeView, record: &NameEntry) {
    let row = record.to_row(&view.cvlan.record);
    if row.name.starts_with('*') {
        return;
    }

    let visible = |id: &NodeId| view.peer_node(*id).or((*id == view.node.id).then_some(&view.node));
    let mut targets: Vec<_> = record.data.nodes().iter().filter_map(visible).collect();
    let mut values = record.data.addresses().to_vec();
    let is_online = |node: &&Arc<Node>| !row.offline.contains(&node.id.text());
    if !values.is_empty() || targets.iter().any(is_online) {
        targets.retain(is_online);
    }
    values.extend(targets.iter().flat_map(|node| addresses(&view.tenant, node)));

    // The host sends only routed names to the app. A record without targets must not fall through to another server.
    let mut suffixes =
        std::iter::successors(Some(row.name.as_str()), |name| Some(name.split_once('.')?.1));
    let is_routed =
        !config.resolvers.is_empty() || suffixes.any(|it| config.routes.contains_key(it));
    if !is_routed || values.is_empty() {
        config.routes.entry(row.name.clone()).or_default();
    }

    config
        .extra_records
        .extend(values.into_iter().map(|value| DnsRecord { name: row.name.clone(), value }));
}
