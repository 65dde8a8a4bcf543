//! Renders the rules that send a reply the way that its connection came. No I/O.
//!
//! A host in a routed subnet may reach this machine outside the tunnel, for example from the next VLAN. The routes would
//! send the reply into the tunnel. These rules give it the mark of the tunnel's own packets, which skips those routes.
//!
//! Connection tracking tells a reply exactly, also through NAT. But one `ct` expression makes the kernel track all
//! connections of the host, so a host that does not do so anyway gets stateless rules instead.
//!
//! A new connection of the machine never gets the mark, even from a bound socket. Neither does an older one from an
//! ephemeral port.

use super::syntax::{chain, family};
use cvlan_system::routing::MARK;
use ipnet::IpNet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// It shares no bit with the marks that skip the DNS capture.
const SYN_MARK: u32 = 0x2002;
const FAMILIES: [&str; 2] = ["ip", "ip6"];
/// Maximum number of elements in each set. The replies to further clients enter the tunnel.
const ELEMENTS_MAX: usize = 65_535;
/// The least timeout of a UDP mapping (RFC 4787, REQ-5).
const TIMEOUT: &str = "2m";
const TCP_TIMEOUT: &str = "1d";

/// The part of the daemon's state that the rules depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplyState {
    /// The machine's CVLAN addresses, with their ranges.
    pub ranges: Vec<IpNet>,
    /// The aggregated prefixes whose hosts get replies outside the tunnel.
    pub clients: Vec<IpNet>,
    /// The subnets that this machine routes, also as a standby. The tunnel delivers packets to its addresses there too.
    pub served: Vec<IpNet>,
    /// The parts of subnets that the machine reaches by its own routes.
    pub local: Vec<IpNet>,
    /// A UDP reply may leave the tunnel although the kernel has given it the CVLAN address.
    pub rewrites_sources: bool,
}

pub(super) struct ReplyRules<'a> {
    pub ifname: &'a str,
    pub state: &'a ReplyState,
    pub ephemeral_ports: RangeInclusive<u16>,
    /// The kernel tracks connections for other rules.
    pub is_tracking: bool,
    pub is_forwarding: bool,
}

impl ReplyRules<'_> {
    /// Declares the sets, whose dynamic elements outlive a flush of the table:
    ///
    /// - `outside`: each client with the UDP port that it has sent to. A set of flows would overflow on a name server.
    /// - `asked`: the address that each client has last sent to. nft 1.0.6 cannot update a map with a longer IPv6 key.
    /// - `accepted`: the same as `outside` for TCP servers on ephemeral ports, which look like clients after their SYN-ACK.
    /// - `inside`: the UDP flows in the tunnel that could otherwise pass for such a client's.
    pub fn sets(&self, table: &str) -> String {
        let mut script = String::new();
        for (ip, address) in [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")] {
            let options = format!("size {ELEMENTS_MAX}; flags dynamic,timeout; timeout {TIMEOUT};");
            script += &format!(
                "add set inet {table} clients_{ip} {{ type {address}; flags interval; }}
flush set inet {table} clients_{ip}
add set inet {table} outside_{ip} {{ type {address} . inet_service; {options} }}
add map inet {table} asked_{ip} {{ type {address} : {address}; {options} }}
add set inet {table} accepted_{ip} {{ type {address} . inet_service; size {ELEMENTS_MAX}; flags dynamic,timeout; timeout {TCP_TIMEOUT}; }}
add set inet {table} inside_{ip} {{ type {address} . inet_service . inet_service; {options} }}\n"
            );
            if let Some(clients) = prefixes(&self.state.clients, ip) {
                script += &format!("add element inet {table} clients_{ip} {clients}\n");
            }
        }
        script
    }

    /// The first two hooks precede connection tracking and the reverse-path filter of firewalld.
    pub fn chains(&self) -> String {
        let mut script = chain("arrival", &self.arrival_rules());
        let mut departure = self.rewrite_rules();
        if self.is_tracking {
            script += &chain("tracked_arrival", &self.tracked_arrival_rules());
            script += &chain("tracked_departure", &self.tracked_departure_rules());
            script += &self.service_chain();
        } else {
            departure.extend(self.stateless_rules());
        }
        script + &chain("departure", &departure)
    }

    /// Marks a client's packets too, because a strict reverse-path filter would expect them on the tunnel.
    fn arrival_rules(&self) -> Vec<String> {
        let ifname = self.ifname;
        let mut rules = vec!["type filter hook prerouting priority -305;".to_owned()];
        for own in self.rewritten_addresses() {
            let ip = family(own);
            rules.push(format!(
                "{ip} daddr {own} {ip} saddr @clients_{ip} {} update @inside_{ip} {{ {ip} saddr . udp sport . udp dport }}",
                self.server_port("udp dport")
            ));
        }
        rules.extend(self.skip_tunnel());
        for ip in FAMILIES {
            let to_host = format!("{ip} saddr @clients_{ip} fib daddr type local");
            // A well-known port that sends to an ephemeral one is a server.
            for ports in [self.server_port("udp dport"), "udp sport >= 1024".to_owned()] {
                rules.push(format!(
                    "{ports} {to_host} update @outside_{ip} {{ {ip} saddr . udp dport }} \
                     update @asked_{ip} {{ {ip} saddr : {ip} daddr }}"
                ));
            }
            rules.push(format!("{to_host} fib saddr oifname \"{ifname}\" {}", set_mark()));
        }
        rules
    }

    /// The hook follows destination NAT, which may lead a connection into the tunnel.
    fn tracked_arrival_rules(&self) -> Vec<String> {
        let ifname = self.ifname;
        let mut rules = vec!["type filter hook prerouting priority -90;".to_owned()];
        rules.extend(self.skip_tunnel());
        rules.extend(accept("daddr", &self.state.ranges));
        for ip in FAMILIES {
            let request = format!(
                "ct direction original {ip} saddr @clients_{ip} fib saddr oifname \"{ifname}\" fib daddr oifname != \"{ifname}\""
            );
            if let Some(served) = prefixes(&self.state.served, ip) {
                rules.push(format!(
                    "ct original {ip} daddr {served} {request} ct mark 0 ct mark set {MARK:#x}"
                ));
            }
            rules.push(format!("{request} {}", set_mark()));
            // Another program's mark is replaced, because the reply would be lost in the tunnel.
            let replies = self.tracked_replies(ip).into_iter();
            rules.extend(replies.map(|reply| {
                format!("{reply} fib daddr . mark oifname \"{ifname}\" meta mark set {MARK:#x}")
            }));
        }
        rules
    }

    /// The hook follows other programs' marks and NAT. The output interface is still that of the first lookup.
    fn tracked_departure_rules(&self) -> Vec<String> {
        let mut rules = self.departure_head(-90);
        for ip in FAMILIES {
            // The mark of a UDP socket may keep another VPN's packets out of its own tunnel.
            for reply in self.tracked_replies(ip) {
                rules.push(format!("{reply} meta l4proto != udp meta mark set {MARK:#x}"));
                rules.push(format!("{reply} {}", set_mark()));
            }
        }
        rules.extend(self.service_connections().map(|it| format!("{it} meta mark set {MARK:#x}")));

        // If tracking began in the middle of a session, as when Docker starts, the server may have sent first.
        rules.extend(accept("saddr", &self.tunneled_destinations()));
        let from_server = format!("{} tcp flags & syn == 0", self.server_port("tcp sport"));
        rules.push(format!(
            "ct direction original ct status & (snat | dnat) == 0 {from_server} {}",
            set_mark()
        ));
        rules
    }

    /// A Kubernetes service in a routed subnet gives the socket the CVLAN address, and then leads to a pod outside the tunnel.
    fn service_connections(&self) -> impl Iterator<Item = String> {
        self.state.ranges.iter().filter(|_| self.is_forwarding).filter_map(|own| {
            let (ip, own) = (family(own.addr()), own.addr());
            let local = prefixes(&self.state.local, ip)?;
            Some(format!(
                "ct direction original ct status dnat {ip} saddr {own} {ip} daddr {local}"
            ))
        })
    }

    /// Our mark has replaced the one by which kube-proxy would masquerade those connections.
    fn service_chain(&self) -> String {
        let rules = Vec::from_iter(self.service_connections().map(|it| it + " masquerade"));
        if rules.is_empty() {
            return String::new();
        }
        chain(
            "services",
            &[vec!["type nat hook postrouting priority 99;".to_owned()], rules].concat(),
        )
    }

    /// The addresses to which the tunnel delivers packets.
    fn tunneled_destinations(&self) -> Vec<IpNet> {
        let own = self.state.ranges.iter().map(|own| IpNet::from(own.addr()));
        own.chain(self.state.served.iter().copied()).collect()
    }

    /// A connection to any other address has come from outside, so only those to the served subnets need a mark.
    fn tracked_replies(&self, ip: &str) -> [String; 2] {
        let tunneled = prefixes(&self.tunneled_destinations(), ip);
        let is_outside =
            tunneled.map(|all| format!("ct original {ip} daddr != {all}")).unwrap_or_default();
        [is_outside, format!("ct mark {MARK:#x}")]
            .map(|it| format!("ct direction reply {ip} daddr @clients_{ip} {it}"))
    }

    fn departure_head(&self, priority: i32) -> Vec<String> {
        let mut rules = vec![
            format!("type route hook output priority {priority};"),
            format!("oifname != \"{}\" accept", self.ifname),
        ];
        rules.extend(FAMILIES.map(|ip| format!("{ip} daddr != @clients_{ip} accept")));
        rules.extend(accept("daddr", &self.state.ranges));
        rules
    }

    fn rewrite_rules(&self) -> Vec<String> {
        let mut rules = self.departure_head(-305);
        // The kernel chooses the source for a socket that is bound to no address. Nothing else tells its reply from a
        // request, so this requires the ports of a server and of a client, and a flow that the tunnel has not seen.
        for own in self.rewritten_addresses() {
            let ip = family(own);
            let from_server =
                format!("{ip} saddr {own} {} udp dport >= 1024", self.server_port("udp sport"));
            let flow = format!("{ip} daddr . udp dport . udp sport");
            rules.push(format!(
                "{from_server} {ip} daddr . udp sport @outside_{ip} {flow} != @inside_{ip} \
                 {ip} saddr set {ip} daddr map @asked_{ip}"
            ));
            rules.push(format!("{from_server} update @inside_{ip} {{ {flow} }}"));
        }
        rules
    }

    /// A packet from an address outside the CVLAN is a reply by its ports, its flags or its type.
    fn stateless_rules(&self) -> Vec<String> {
        // Queries to the host's name servers enter the device too.
        let mut rules = vec!["meta l4proto { tcp, udp } th dport 53 accept".to_owned()];
        rules.extend(accept("saddr", &self.tunneled_destinations()));

        let mark = set_mark();
        rules.extend(FAMILIES.map(|ip| format!("{ip} daddr . udp sport @outside_{ip} {mark}")));
        rules.push("tcp flags & (syn | ack) == syn accept".to_owned());
        let ephemeral = format!("{}-{}", self.ephemeral_ports.start(), self.ephemeral_ports.end());
        for ip in FAMILIES {
            let client = format!("{ip} daddr . tcp sport");
            for is_accepted in
                ["tcp flags & syn == syn".to_owned(), format!("{client} @accepted_{ip}")]
            {
                rules.push(format!("tcp sport {ephemeral} {is_accepted} update @accepted_{ip} {{ {client} }} {mark}"));
            }
        }
        let server = self.server_port("tcp sport");
        let replies = [
            &server,
            "tcp flags & rst == rst",
            "icmp type != echo-request",
            "icmpv6 type != echo-request",
        ];
        rules.extend(replies.map(|reply| format!("{reply} {mark}")));
        rules
    }

    fn skip_tunnel(&self) -> impl Iterator<Item = String> {
        let devices = format!("iifname {{ \"{}\", \"lo\" }} accept", self.ifname);
        accept("saddr", &self.state.ranges).chain([devices])
    }

    fn rewritten_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.state.ranges.iter().map(IpNet::addr).filter(|_| self.state.rewrites_sources)
    }

    fn server_port(&self, field: &str) -> String {
        format!("{field} != {}-{}", self.ephemeral_ports.start(), self.ephemeral_ports.end())
    }
}

/// Renders a script that marks new connections while the routes are blocked, so that they miss the rules for replies.
pub(in crate::cvland) fn blocked_script(table: &str, clients: &[IpNet]) -> String {
    let hook = "type route hook output priority 300;";
    let mut rules = vec![hook.to_owned()];
    rules.extend(FAMILIES.into_iter().filter_map(|ip| {
        let clients = prefixes(clients, ip)?;
        Some(format!("{ip} daddr {clients} tcp flags & (syn | ack) == syn meta mark < 2 meta mark set {SYN_MARK:#x}"))
    }));
    let name = "connecting";
    format!(
        "add table inet {table}\nadd chain inet {table} {name} {{ {hook} }}\nflush chain inet {table} {name}\ntable inet {table} {{\n{}}}\n",
        chain(name, &rules)
    )
}

/// A mark of another program stays.
fn set_mark() -> String {
    format!("meta mark 0 meta mark set {MARK:#x}")
}

fn accept(field: &str, all: &[IpNet]) -> impl Iterator<Item = String> {
    let rule = move |ip| Some(format!("{ip} {field} {} accept", prefixes(all, ip)?));
    FAMILIES.into_iter().filter_map(rule)
}

/// The prefixes of one family as a set; `None` if there are none.
fn prefixes(all: &[IpNet], ip: &str) -> Option<String> {
    let all = Vec::from_iter(all.iter().copied().filter(|it| family(it.addr()) == ip));
    let texts = Vec::from_iter(IpNet::aggregate(&all).iter().map(IpNet::to_string));
    (!texts.is_empty()).then(|| format!("{{ {} }}", texts.join(", ")))
}
