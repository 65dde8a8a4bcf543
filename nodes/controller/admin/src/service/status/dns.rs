//! The DNS servers that do not respond to a tenant's machines or gateways.

use super::Snapshot;
use super::condition::Condition;
use super::report::name_some;
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::node::server::Servers;
use cvlan_core::policy::analysis::reach::{Direction, Endpoint, reach};
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::selector::{Selector, Term};
use cvlan_core::policy::topology::Topology;
use cvlan_core::state::{Node, Reached, TenantState};
use cvlan_proto::v1::StatusItem;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(super) fn items(snapshot: &Snapshot<'_>, tenant: &TenantState) -> Vec<StatusItem> {
    let mut silent = BTreeMap::<(CvlanId, IpAddr), BTreeMap<&str, &Node>>::new();
    for (id, health) in snapshot.dns_reports {
        let Some(node) = tenant.nodes.get(id) else { continue };
        for server in health.silent_dns_servers.iter().filter_map(|it| it.parse().ok()) {
            silent.entry((node.cvlan, server)).or_default().insert(&node.name, node);
        }
    }
    let items = silent.into_iter().filter_map(|((cvlan, server), nodes)| {
        let nodes = Vec::from_iter(nodes.into_values());
        match server.is_unspecified() {
            true => resolver_item(tenant, nodes.into_iter().find(|it| is_gateway(it))?),
            false => SplitServer { tenant, cvlan, address: server }.item(nodes, snapshot.now_ms),
        }
    });
    items.collect()
}

fn is_gateway(node: &Node) -> bool {
    node.reached == Reached::AsGateway
}

fn resolver_item(tenant: &TenantState, gateway: &Node) -> Option<StatusItem> {
    Some(Condition::DnsServerSilent.item(format!(
        "a resolver of the gateway of CVLAN {} does not respond, so devices may fail to resolve \
         internet names; check /etc/resolv.conf on the vrouter's host, or CVLAN_DNS",
        tenant.cvlans.get(&gateway.cvlan)?.record.name
    )))
}

struct SplitServer<'a> {
    tenant: &'a TenantState,
    cvlan: CvlanId,
    address: IpAddr,
}

impl SplitServer<'_> {
    fn item(&self, mut nodes: Vec<&Node>, now_ms: u64) -> Option<StatusItem> {
        let mut names = self.tenant.names.in_cvlan(self.cvlan);
        let domain = names.find(|it| it.data.servers().contains(&self.address))?;
        let entitled = self.entitled_machines(now_ms);
        nodes.retain(|node| is_gateway(node) || entitled.contains(&node.id));

        let condition = match nodes.as_slice() {
            [] => return None,
            [node] if !is_gateway(node) && !Servers::new(self.tenant).contains(node) => {
                Condition::PersonalDns
            }
            _ => Condition::DnsServerSilent,
        };
        let name = domain.to_row(&self.tenant.cvlans.get(&self.cvlan)?.record).name;
        let detail = format!(
            "the DNS server {} of the domain \"{name}\" does not respond to {}; check that it runs, \
             and that no firewall blocks UDP port 53",
            self.address,
            name_some(&Vec::from_iter(nodes.iter().map(|node| &*node.name)))
        );
        Some(condition.item_with(detail, "cvlanctl domain list"))
    }

    /// The server's host or router, and the machines that the rules let query it. The others are meant to get no
    /// response, and a gateway sends no query that the rules deny.
    fn entitled_machines(&self, now_ms: u64) -> BTreeSet<NodeId> {
        let Self { tenant, cvlan, address } = *self;
        let has_address = |node: &Node| {
            node.cvlan == cvlan
                && (address == node.ipv4 || node.ipv6.is_some_and(|it| address == it))
        };
        let prefix = Selector(vec![Term::Prefix(address.into())]);
        let (own, endpoint) = match tenant.nodes.values().find(|it| has_address(it)) {
            Some(host) => (vec![host.id], Endpoint::Machine(host)),
            None => (Topology::of(tenant, cvlan).carriers(address), Endpoint::External(&prefix)),
        };
        let dns = Ports::parse("udp/53").unwrap_or_default();
        let sources = reach(tenant, &tenant.policy(), endpoint, Direction::To, now_ms).machines;
        let allowed = sources.into_iter().filter(|(_, open)| open.all.covers(&dns));
        allowed.map(|(node, _)| node.id).chain(own).collect()
    }
}
