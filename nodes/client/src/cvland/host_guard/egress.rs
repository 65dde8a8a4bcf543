//! Applies the host's egress firewall to the DNS queries of its containers.
//!
//! ```text
//!  bridge ─► mark ─► the firewall, as a packet for the uplink ─┬─ a copy ─► the tunnel's device ─► cvland
//!                                                              └─ conntrack records it ─► dropped at the uplink
//! ```
//! The response needs that conntrack entry, and only the egress hook (Linux 5.16) comes after it. Without these tables
//! the routing rules capture the query, and the firewall sees a packet for the tunnel.

use crate::cvland::dns::CONTAINER_NETWORKS_MAX;
use cvlan_system::dns_capture::{RESPONSE_MARK, UNCAPTURED_MARK};
use cvlan_system::interfaces::{Interfaces, interface_index};
use cvlan_system::packet_filter::{FilterError, FilterTable, PacketFilter};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// Skips the capture's routing rules.
const QUERY_MARK: u32 = UNCAPTURED_MARK | 3;
const UPLINKS_MAX: usize = 32;

/// One table of this name in each of the families `ip`, `ip6` and `netdev`. The family `inet` cannot copy packets.
pub(super) struct EgressTables {
    table: FilterTable,
    /// The rules in force; `None` if they are unknown.
    pub applied: Option<String>,
}

impl EgressTables {
    pub fn new(port: u16) -> Self {
        Self { table: FilterTable::new(format!("cvlan-egress-{port}")), applied: None }
    }

    pub async fn install(
        &mut self,
        ifname: &str,
        interfaces: &Interfaces,
    ) -> Result<(), FilterError> {
        let Some(path) = QueryPath::new(ifname, interfaces) else {
            self.remove().await;
            return Ok(());
        };
        let result = self.replace(path.script(self.table.name())).await;
        if result.is_err() {
            self.remove().await;
        }
        result
    }

    pub async fn remove(&mut self) {
        // If this fails, nftables is missing and has no table.
        let _ = self.replace(String::new()).await;
    }

    async fn replace(&mut self, rules: String) -> Result<(), FilterError> {
        if self.applied.as_ref() != Some(&rules) {
            let name = self.table.name();
            let deletions = ["ip", "ip6", "netdev"]
                .map(|family| format!("add table {family} {name}\ndelete table {family} {name}\n"));
            self.table.apply(&(deletions.concat() + &rules)).await?;
            self.applied = Some(rules);
        }
        Ok(())
    }
}

/// The rules name devices by index, so they never match a new device that lacks the egress chain.
struct QueryPath {
    tunnel: u32,
    uplinks: Vec<(String, u32)>,
    containers: Vec<(u32, IpNet)>,
}

impl QueryPath {
    fn new(ifname: &str, interfaces: &Interfaces) -> Option<Self> {
        let bridges = interfaces.container_networks();
        let addresses = [interfaces.networks(ifname), interfaces.tunnels(ifname)].concat();
        let mut uplinks =
            BTreeSet::from_iter(addresses.iter().flat_map(|own| interfaces.names_with(own.addr())));
        uplinks.retain(|name| name != ifname && bridges.iter().all(|(bridge, _)| bridge != name));
        // With two CVLANs, the order of the routing rules decides which one receives a query.
        if bridges.is_empty()
            || uplinks.is_empty()
            || uplinks.iter().any(|name| name.starts_with("cvlan"))
        {
            return None;
        }

        let uplinks =
            uplinks.iter().filter(|name| !name.contains(['"', '\\', ':'])).take(UPLINKS_MAX);
        let bridges = bridges.iter().take(CONTAINER_NETWORKS_MAX);
        Some(Self {
            tunnel: interface_index(ifname)?,
            uplinks: uplinks
                .filter_map(|name| Some((name.clone(), interface_index(name)?)))
                .collect(),
            containers: bridges
                .filter_map(|(name, network)| Some((interface_index(name)?, *network)))
                .collect(),
        })
    }

    fn script(&self, table: &str) -> String {
        let chains = Vec::from_iter(self.uplinks.iter().map(|(name, index)| {
            format!("  chain uplink{index} {{ type filter hook egress device \"{name}\" priority 0; meta mark {QUERY_MARK:#x} drop; }}\n")
        }));
        let copies = [false, true].map(|ipv6| self.family_table(table, ipv6));
        format!("{}table netdev {table} {{\n{}}}\n", copies.concat(), chains.concat())
    }

    /// A lookup with `RESPONSE_MARK` finds the capture's routes, which disappear with the process.
    fn family_table(&self, table: &str, ipv6: bool) -> String {
        // The next hop only has to be on the link.
        let (ip, next_hop) = if ipv6 { ("ip6", "ff02::1") } else { ("ip", "169.254.0.1") };
        let tunnel = self.tunnel;
        let uplinks =
            Vec::from_iter(self.uplinks.iter().map(|(_, index)| index.to_string())).join(", ");
        let containers =
            self.containers.iter().filter(|(_, network)| network.addr().is_ipv6() == ipv6);
        let clients = Vec::from_iter(containers.map(|(bridge, network)| {
            format!("    iif {bridge} {ip} saddr {network} goto select\n")
        }))
        .concat();
        if clients.is_empty() {
            return String::new();
        }
        format!(
            "table {ip} {table} {{
  chain select {{
    meta mark set {RESPONSE_MARK:#x}
    fib daddr . mark oif {tunnel} meta mark set {QUERY_MARK:#x} accept
    meta mark set 0
  }}
  chain clients {{
{clients}  }}
  chain prerouting {{
    type filter hook prerouting priority -90;
    meta l4proto {{ tcp, udp }} th dport 53 meta mark 0 fib daddr oif {{ {uplinks} }} goto clients
  }}
  chain postrouting {{
    type filter hook postrouting priority 97;
    meta mark != {QUERY_MARK:#x} accept
    oif {tunnel} accept
    dup to {next_hop} device {tunnel}
    oif != {{ {uplinks} }} drop
  }}
  chain keep_source {{
    type nat hook postrouting priority 98;
    meta mark {QUERY_MARK:#x} snat to {ip} saddr
  }}
}}
"
        )
    }
}
