//! Renders the rules that keep other hosts from getting this machine's access through masquerading, as the clients of a
//! hotspot would. No I/O.

use super::rules::{FORWARDED, GuardRules, NOT_FORWARDED, UNSHARED};
use super::syntax::{accept_on, chain, family, quoted};
use ipnet::IpNet;

/// The containers of systemd-nspawn, which are on no bridge.
const NSPAWN_INTERFACES: &str = "ve-*";

impl GuardRules<'_> {
    /// Renders a script that fills [`UNSHARED`]. Unlike new rules, it keeps the record of packets that bypassed the tunnel.
    pub fn unshared_script(&self, table: &str) -> String {
        let mut script =
            format!("flush set inet {table} {UNSHARED}\nflush set inet {table} {NOT_FORWARDED}\n");
        // nft would read an asterisk as a wildcard, which this set refuses.
        let names = self.shared_links.unshared().into_iter().filter(|it| !it.contains('*'));
        for name in names.filter_map(quoted) {
            script += &format!("add element inet {table} {UNSHARED} {{ {name} }}\n");
        }
        script
    }

    pub(super) fn forwarding_chains(&self) -> String {
        // A router on the way to an inbound subnet reports a low MTU from its own address.
        let errors = "ct state related meta l4proto { icmp, ipv6-icmp } accept";
        // The hook follows the host's firewall, so the sets omit the packets that the firewall drops.
        let mut forward = self.untrusted_rules("filter hook forward priority 100");
        forward.extend(self.is_tracking.then(|| errors.to_owned()));
        forward.push("jump select_limited".to_owned());
        // A NAT rule of iptables-legacy starts the tracking without a notification, so the stateless rules record too.
        let masqueraded = if self.is_tracking { self.masqueraded() } else { vec![String::new()] };
        forward.extend(masqueraded.iter().map(|it| format!("{it} {}", record(FORWARDED))));

        let chains = [
            chain("refused", &self.refusal_rules()),
            chain("limited", &self.limited_rules()),
            chain("select_limited", &self.selection_rules("limited", "meta iiftype ether")),
            chain("forward", &forward),
            self.inbound_source_chains(),
        ];
        chains.concat()
    }

    /// Begins a base chain whose further rules see only packets from untrusted interfaces into the tunnel.
    fn untrusted_rules(&self, hook: &str) -> Vec<String> {
        let mut rules =
            vec![format!("type {hook};"), format!("oifname != \"{}\" accept", self.ifname)];
        rules.extend(accept_on("iifname", [self.ifname, NSPAWN_INTERFACES]));
        rules.push("jump from_trusted".to_owned());
        rules
    }

    /// With destination NAT, the administrator has chosen the peer and its port.
    fn requests(&self) -> &'static str {
        if self.is_tracking { "ct direction original ct status & dnat == 0" } else { "" }
    }

    /// Matches the requests that get one of the machine's addresses as their source, from their second packet on.
    fn masqueraded(&self) -> Vec<String> {
        let own = self.state.addresses.iter();
        own.map(|it| format!("{} ct reply {} daddr {it}", self.requests(), family(*it))).collect()
    }

    /// Sends the packets of hosts that must not get the machine's access to the chain `target`. `shareable` matches the
    /// interfaces that may become a hotspot.
    fn selection_rules(&self, target: &str, shareable: &str) -> Vec<String> {
        if let Some(is_limited) = self.state.forward_trusted_only {
            return Vec::from_iter(is_limited.then(|| format!("goto {target}")));
        }
        let gateways = self.source_nat.gateway_conditions(self.ifname, &self.state.replies.ranges);
        let guests = self.shared_links.guest_bridges().iter().filter_map(|it| quoted(it));
        let intended = gateways.into_iter().chain(guests.map(|it| format!("iifname {it}")));
        let mut rules = Vec::from_iter(intended.map(|it| format!("{it} return")));

        let shared = self.source_nat.shared_networks();
        rules.extend(shared.iter().map(|it| format!("{} goto {target}", from_network(it))));
        if self.shared_links.has_network_manager() {
            rules.push(format!(
                "meta nfproto ipv4 {shareable} iifname != @{UNSHARED} goto {target}"
            ));
        }
        rules
    }

    fn limited_rules(&self) -> Vec<String> {
        // The route's own rules decide for these hosts, on whichever interface they arrive. They cannot see a masqueraded host.
        let masqueraded = self.masqueraded().into_iter().filter(|_| self.is_tracking);
        let mut rules = Vec::from_iter(masqueraded.map(|it| format!("{it} goto refused")));
        rules.extend(self.state.inbound.iter().map(|it| format!("{} accept", from_network(it))));
        rules.push("goto refused".to_owned());
        rules
    }

    fn refusal_rules(&self) -> Vec<String> {
        // A full set ends its rule, so the drop has its own.
        vec![
            format!("{} {}", self.requests(), record(NOT_FORWARDED)),
            format!("{} counter drop", self.requests()),
        ]
    }

    /// Preempts the masquerading of an inbound subnet, so that the access rules see its hosts.
    fn inbound_source_chains(&self) -> String {
        if self.state.inbound.is_empty() || self.state.forward_trusted_only == Some(false) {
            return String::new();
        }
        let subnets = self.state.inbound.iter().filter(|it| !self.state.translated.contains(it));
        let keep = subnets.map(|subnet| {
            let ip = family(subnet.addr());
            format!("{} {} snat {ip} to {ip} saddr", from_network(subnet), self.requests())
        });
        let mut hook = self.untrusted_rules("nat hook postrouting priority 99");
        // The machine's own packets have no input interface.
        hook.push("meta iif != 0 jump select_sources".to_owned());
        let chains = [
            chain("keep_source", &Vec::from_iter(keep)),
            // After routing, `iiftype` is the type of the output interface.
            chain("select_sources", &self.selection_rules("keep_source", "")),
            chain("inbound_sources", &hook),
        ];
        chains.concat()
    }
}

fn record(set: &str) -> String {
    format!("update @{set} {{ iifname }}")
}

fn from_network(network: &IpNet) -> String {
    format!("{} saddr {network}", family(network.addr()))
}
