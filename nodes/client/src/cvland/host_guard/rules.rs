//! Renders the rules of the host guard. No I/O.
//!
//! One `ct` expression makes the kernel track all connections of the host, so the filter uses one only if it does so anyway.

use super::replies::{ReplyRules, ReplyState};
use super::syntax::{accept_on, chain, family};
use crate::cvland::dns::is_user_defined_bridge;
use crate::preferences::InterfacePattern;
use cvlan_system::dns_capture::RESPONSE_MARK;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::routing::{MARK, RouteTarget};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Among the trusted interfaces, this name turns the guard off.
pub(super) const ALL_INTERFACES: &str = "*";
/// The interfaces of Calico and Cilium. Their pods are on no bridge.
pub(in crate::cvland) const POD_INTERFACES: [&str; 6] =
    ["cali*", "lxc*", "cilium_*", "eni*", "gke*", "azv*"];
/// The interface type of WireGuard and TUN devices.
const ARPHRD_NONE: u16 = 65_534;

/// The connection mark of the DNS queries that keep a container's source address. A firewall may copy it to the packets, so
/// it shares no bit with the marks of the tunnel, Kubernetes or Calico.
pub(super) const CONTAINER_DNS_MARK: u32 = 0x208b;
/// The set of interfaces on which packets were dropped recently.
pub(super) const DROPPED: &str = "dropped";
/// The set of untrusted interfaces whose hosts have recently connected through the tunnel.
pub(super) const FORWARDED: &str = "forwarded";
/// The same for the connections that were dropped instead.
pub(super) const NOT_FORWARDED: &str = "not_forwarded";

/// The part of the daemon's state that the rules depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GuardedState {
    /// This machine's CVLAN addresses; empty while it is in no CVLAN.
    pub addresses: Vec<IpAddr>,
    /// The subnets whose hosts may connect to the CVLAN through this machine.
    pub inbound: Vec<IpNet>,
    /// The subnets that the CVLAN knows by another prefix. They have their own source NAT.
    pub translated: Vec<IpNet>,
    pub routes: Arc<BTreeMap<IpNet, RouteTarget>>,
    pub dns_address: Option<IpAddr>,
    /// The interfaces that the administrator exempts.
    pub trusted: Vec<InterfacePattern>,
    pub forward_trusted_only: bool,
    /// The machine is a subnet router or an exit node.
    pub is_router: bool,
    pub replies: ReplyState,
    /// The addresses outlive this process, so the rules must too.
    pub is_handed_over: bool,
}

impl GuardedState {
    pub fn guards_host(&self) -> bool {
        !self.addresses.is_empty() && self.trusted_names().all(|name| name != ALL_INTERFACES)
    }

    pub fn trusted_names(&self) -> impl Iterator<Item = &str> {
        self.trusted.iter().map(InterfacePattern::as_str)
    }
}

pub(super) struct GuardRules<'a> {
    pub ifname: &'a str,
    pub state: &'a GuardedState,
    /// The addresses whose queries `cvland` answers.
    pub dns_servers: &'a [IpAddr],
    pub interfaces: &'a Interfaces,
    /// The kernel tracks connections for other rules.
    pub is_tracking: bool,
}

impl GuardRules<'_> {
    /// Renders a script that replaces the rules atomically. It keeps the chains, because removing a hook drops queued packets.
    pub fn script(&self, table: &str, replies: Option<&ReplyRules<'_>>) -> String {
        let sets = replies.map(|replies| replies.sets(table)).unwrap_or_default();
        let mut chains = replies.map(ReplyRules::chains).unwrap_or_default();
        if self.state.guards_host() {
            chains += &self.host_chains();
        }
        format!(
            "add table inet {table}
add set inet {table} {DROPPED} {{ type ifname; size 16; flags dynamic,timeout; timeout 10m; }}
add set inet {table} {FORWARDED} {{ type ifname; size 16; flags dynamic,timeout; timeout 10m; }}
add set inet {table} {NOT_FORWARDED} {{ type ifname; size 16; flags dynamic,timeout; timeout 10m; }}
flush table inet {table}
flush set inet {table} {DROPPED}
flush set inet {table} {FORWARDED}
flush set inet {table} {NOT_FORWARDED}
{sets}table inet {table} {{\n{chains}}}\n"
        )
    }

    fn host_chains(&self) -> String {
        let chains = [
            self.docker_dns_chain(),
            chain("from_trusted", &self.trusted_rules()),
            chain("from_outside", &self.outside_rules()),
            chain("prerouting", &self.prerouting_rules()),
            self.forwarding_chains(),
            chain("postrouting", &self.postrouting_rules()),
            chain("mark_dns", &self.response_mark_rules(-310, 0, RESPONSE_MARK)),
            chain("unmark_dns", &self.response_mark_rules(300, RESPONSE_MARK, 0)),
            self.outside_mark_chain("mark_outside", -80, 0, MARK),
            self.outside_mark_chain("unmark_outside", 300, MARK, 0),
        ];
        chains.concat()
    }

    /// Preempts Docker's masquerading, which would hide from the DNS server that a container asks.
    fn docker_dns_chain(&self) -> String {
        let mut networks = self.interfaces.container_networks();
        networks.retain(|(bridge, _)| is_user_defined_bridge(bridge));
        if networks.is_empty() {
            return String::new();
        }

        let queries =
            format!("oifname \"{}\" meta l4proto {{ tcp, udp }} th dport 53", self.ifname);
        let mut rules = vec!["type nat hook postrouting priority 99;".to_owned()];
        for (_, network) in networks {
            let ip = family(network.addr());
            for server in self.dns_servers.iter().filter(|server| family(**server) == ip) {
                rules.push(format!(
                    "{queries} {ip} saddr {network} {ip} daddr {server} \
                     ct mark set {CONTAINER_DNS_MARK:#x} snat {ip} to {ip} saddr"
                ));
            }
        }
        chain("docker_dns", &rules)
    }

    /// The hook precedes destination NAT, so it also covers the published ports of containers.
    fn prerouting_rules(&self) -> Vec<String> {
        let mut rules = vec!["type filter hook prerouting priority -310;".to_owned()];
        rules.extend(accept_on("iifname", [self.ifname, "lo"]));
        for address in &self.state.addresses {
            rules.push(format!("{} daddr {address} jump from_outside", family(*address)));
        }
        rules
    }

    /// Keeps the CVLAN's packets out of another VPN, whatever its routing rules are.
    fn postrouting_rules(&self) -> Vec<String> {
        let mut rules = vec![
            "type filter hook postrouting priority 0;".to_owned(),
            format!("meta oiftype != {ARPHRD_NONE} accept"),
            format!("meta mark {MARK:#x} accept"),
        ];
        // Two CVLANs of a machine may route the same prefix. Each would otherwise block the other.
        rules.extend(accept_on("oifname", [self.ifname, "cvlan*"]));
        rules.extend(accept_on("oifname", self.state.trusted_names()));
        // Replies from the machine's address on another VPN, such as those of SSH. A SYN is still dropped.
        for own in self.interfaces.tunnels(self.ifname).iter().map(IpNet::addr) {
            rules.push(format!("{} saddr {own} tcp flags & ack == ack accept", family(own)));
        }

        // One set for each prefix length bounds the number of rules.
        let mut sets = BTreeMap::<_, Vec<String>>::new();
        for (prefix, target) in self.state.routes.iter() {
            let verdict = if *target == RouteTarget::Outside { "accept" } else { "counter drop" };
            let key = (prefix.prefix_len(), family(prefix.addr()), verdict);
            sets.entry(key).or_default().push(prefix.to_string());
        }
        for ((_, family, verdict), prefixes) in sets.iter().rev() {
            rules.push(format!("{family} daddr {{ {} }} {verdict}", prefixes.join(", ")));
        }
        rules
    }

    /// Lets DNS responses pass firewalld's IPv6 reverse-path filter. They lose the mark before they are routed.
    fn response_mark_rules(&self, priority: i32, from: u32, to: u32) -> Vec<String> {
        let responses = "meta l4proto { tcp, udp } th sport 53";
        vec![
            format!("type filter hook prerouting priority {priority};"),
            format!(
                "meta nfproto ipv6 iifname \"{}\" {responses} meta mark {from} meta mark set {to}",
                self.ifname
            ),
        ]
    }

    /// Lets packets for the machine's other IPv6 addresses pass firewalld's reverse-path filter. The mark hides the tunnel's
    /// routes, which would make the filter drop packets from the LAN, the controllers and the exit node itself.
    ///
    /// Both hooks follow destination NAT, so a forwarded packet keeps its mark.
    fn outside_mark_chain(&self, name: &str, priority: i32, from: u32, to: u32) -> String {
        let ifname = self.ifname;
        let networks = self.interfaces.networks(ifname);
        let own = networks.iter().map(IpNet::addr).filter(IpAddr::is_ipv6);
        let own = Vec::from_iter(BTreeSet::from_iter(own).iter().map(IpAddr::to_string));
        if own.is_empty() {
            return String::new();
        }

        let mut rules = vec![format!("type filter hook prerouting priority {priority};")];
        // The filter must still drop a packet that claims a peer's address.
        let ranges = self.state.replies.ranges.iter().filter(|range| range.addr().is_ipv6());
        rules.extend(ranges.map(|range| format!("ip6 saddr {} accept", range.trunc())));
        rules.push(format!(
            "iifname != \"{ifname}\" ip6 daddr {{ {} }} meta mark {from} meta mark set {to}",
            own.join(", ")
        ));
        chain(name, &rules)
    }

    fn trusted_rules(&self) -> Vec<String> {
        let bridges = self.interfaces.container_networks().into_iter().map(|(name, _)| name);
        let mut rules = accept_on("iifname", bridges);
        rules.extend(accept_on("iifname", POD_INTERFACES));
        rules.extend(accept_on("iifname", self.state.trusted_names()));
        rules
    }

    fn outside_rules(&self) -> Vec<String> {
        let mut rules = vec!["jump from_trusted".to_owned()];
        // An overlapping network may have given the machine the same address.
        for address in &self.state.addresses {
            let mut owners = self.interfaces.names_with(*address);
            owners.remove(self.ifname);
            rules.extend(accept_on(
                &format!("{} daddr {address} iifname", family(*address)),
                owners,
            ));
        }
        for subnet in &self.state.inbound {
            let selector = format!("{} saddr {subnet} iifname", family(subnet.addr()));
            rules.extend(accept_on(
                &selector,
                self.interfaces.egress_interfaces(subnet, self.ifname),
            ));
        }

        rules.push(format!("update @{DROPPED} {{ iifname }}"));
        rules.push("counter drop".to_owned());
        rules
    }
}
