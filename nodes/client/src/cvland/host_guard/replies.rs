//! Renders the rules that send a reply the way that its connection came. No I/O.
//!
//! A host in a routed subnet may reach this machine outside the tunnel, for example from the next VLAN. The routes would
//! send the reply into the tunnel. These rules give it the mark of the tunnel's own packets, which skips those routes.
//!
//! ```text
//!  TCP and ICMP from an address outside the CVLAN   a reply by its flags or its type
//!  UDP                                              a reply if the request is in a set
//!  forwarded packets, and a subnet router's own     a reply by connection tracking
//! ```
//! One `ct` expression would make the kernel track all connections of the host, so only a host that does so anyway gets one.
//! A new connection never gets the mark, even if its socket is bound to a local address.

use super::syntax::{chain, family};
use cvlan_system::routing::MARK;
use ipnet::IpNet;
use std::ops::RangeInclusive;

/// Maximum number of UDP flows in each set. The replies of further flows enter the tunnel.
const FLOWS_MAX: usize = 65_535;
/// The least timeout of a UDP mapping (RFC 4787, REQ-5).
const FLOW_TIMEOUT: &str = "2m";

/// The part of the daemon's state that the rules depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplyState {
    /// The machine's CVLAN addresses, with their ranges.
    pub ranges: Vec<IpNet>,
    /// The aggregated prefixes whose hosts get replies outside the tunnel.
    pub clients: Vec<IpNet>,
    /// The subnets that this machine routes. The tunnel delivers packets to its addresses there too.
    pub served: Vec<IpNet>,
    /// A UDP reply may leave the tunnel although the kernel has given it the CVLAN address.
    pub rewrites_sources: bool,
}

pub(super) struct ReplyRules<'a> {
    pub ifname: &'a str,
    pub state: &'a ReplyState,
    pub ephemeral_ports: RangeInclusive<u16>,
    /// The kernel tracks connections for other rules.
    pub is_tracking: bool,
}

#[derive(Default)]
struct Chains {
    arrival: Vec<String>,
    departure: Vec<String>,
    tracking: Vec<String>,
}

impl ReplyRules<'_> {
    /// Declares the sets. Their elements outlive a flush of the table. nft 1.0.6 cannot update a map by an IPv6 flow, so
    /// `asked` has the last address that each client has sent to.
    pub fn sets(&self, table: &str) -> String {
        let mut script = String::new();
        for (ip, address) in [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")] {
            let flow = format!("{address} . inet_service . inet_service");
            let options =
                format!("size {FLOWS_MAX}; flags dynamic,timeout; timeout {FLOW_TIMEOUT};");
            script += &format!(
                "add set inet {table} clients_{ip} {{ type {address}; flags interval; }}
flush set inet {table} clients_{ip}
add map inet {table} asked_{ip} {{ type {address} : {address}; {options} }}
add set inet {table} outside_{ip} {{ type {flow}; {options} }}
add set inet {table} inside_{ip} {{ type {flow}; {options} }}\n"
            );
            if let Some(clients) = prefixes(&self.state.clients, ip) {
                script += &format!("add element inet {table} clients_{ip} {clients}\n");
            }
        }
        script
    }

    /// The first two hooks precede connection tracking and the reverse-path filter of firewalld.
    pub fn chains(&self) -> String {
        let mut chains = Chains::default();
        for ip in ["ip", "ip6"].into_iter().filter(|ip| prefixes(&self.state.clients, ip).is_some())
        {
            self.add_family(&mut chains, ip);
        }

        let ifname = self.ifname;
        let from_outside = format!("iifname {{ \"{ifname}\", \"lo\" }} accept");
        let base = |name: &str, hook: &str, skipped: &[&str], rules: &[String]| {
            let mut lines = vec![format!("type {hook};")];
            lines.extend(skipped.iter().map(|rule| (*rule).to_owned()));
            lines.extend_from_slice(rules);
            chain(name, &lines)
        };
        let to_tunnel = format!("oifname != \"{ifname}\" accept");
        // Queries to the host's name servers enter the device too.
        let dns = "meta l4proto { tcp, udp } th dport 53 accept";
        let mut script = base(
            "arrival",
            "filter hook prerouting priority -305",
            &[&from_outside],
            &chains.arrival,
        );
        script += &base(
            "departure",
            "route hook output priority -305",
            &[&to_tunnel, dns],
            &chains.departure,
        );
        if self.is_tracking {
            let restore = [format!("ct mark {MARK:#x} meta mark 0 meta mark set {MARK:#x}")];
            chains.tracking.extend(restore.clone());
            // This follows destination NAT, which may lead a connection into the tunnel.
            script += &base(
                "tracked_arrival",
                "filter hook prerouting priority -90",
                &[&from_outside],
                &chains.tracking,
            );
            script += &base(
                "tracked_departure",
                "route hook output priority -140",
                &[&to_tunnel],
                &restore,
            );
        }
        script
    }

    fn add_family(&self, chains: &mut Chains, ip: &str) {
        let ifname = self.ifname;
        let mark = format!("meta mark 0 meta mark set {MARK:#x}");
        let ranges = Vec::from_iter(self.state.ranges.iter().map(IpNet::trunc));
        if let Some(ranges) = prefixes(&ranges, ip) {
            chains.arrival.push(format!("{ip} saddr {ranges} accept"));
            chains.tracking.push(format!("{ip} saddr {ranges} accept"));
            chains.departure.push(format!("{ip} daddr {ranges} accept"));
        }

        let from_client = format!("{ip} saddr @clients_{ip} fib saddr oifname \"{ifname}\"");
        let request = format!("{ip} saddr . udp sport . udp dport");
        let to_host = format!("{from_client} fib daddr type local");
        chains.arrival.push(format!("{to_host} update @outside_{ip} {{ {request} }} update @asked_{ip} {{ {ip} saddr : {ip} daddr }}"));
        chains.arrival.push(format!("{to_host} {mark}"));
        chains.tracking.push(format!(
            "ct direction original ct mark 0 {from_client} fib daddr oifname != \"{ifname}\" ct mark set {MARK:#x}"
        ));

        let rules = &mut chains.departure;
        rules.push(format!("{ip} daddr != @clients_{ip} accept"));
        let reply = format!("{ip} daddr . udp dport . udp sport");
        for own in self.state.ranges.iter().map(IpNet::addr).filter(|own| family(*own) == ip) {
            // The kernel chooses the source for a socket that is bound to no address. Nothing else tells its reply from
            // a request, so this requires the ports of a server and of a client, and a flow that the tunnel has not seen.
            if self.state.rewrites_sources {
                let (first, last) = (self.ephemeral_ports.start(), self.ephemeral_ports.end());
                let from_server =
                    format!("{ip} saddr {own} udp sport != {first}-{last} udp dport >= 1024");
                rules.push(format!(
                    "{from_server} {reply} @outside_{ip} {reply} != @inside_{ip} {ip} saddr set {ip} daddr map @asked_{ip}"
                ));
                rules.push(format!("{from_server} update @inside_{ip} {{ {reply} }}"));
            }
            rules.push(format!("{ip} saddr {own} accept"));
        }
        rules.push(format!("{reply} @outside_{ip} {mark}"));
        rules.extend(
            prefixes(&self.state.served, ip).map(|served| format!("{ip} saddr {served} accept")),
        );
        let icmp = if ip == "ip" { "icmp" } else { "icmpv6" };
        for kind in
            ["tcp flags & (syn | ack) != syn".to_owned(), format!("{icmp} type != echo-request")]
        {
            rules.push(format!("{ip} daddr @clients_{ip} {kind} {mark}"));
        }
    }
}

/// The prefixes of one family as a set; `None` if there are none.
fn prefixes(all: &[IpNet], ip: &str) -> Option<String> {
    let all = Vec::from_iter(all.iter().copied().filter(|it| family(it.addr()) == ip));
    let texts = Vec::from_iter(IpNet::aggregate(&all).iter().map(IpNet::to_string));
    (!texts.is_empty()).then(|| format!("{{ {} }}", texts.join(", ")))
}
