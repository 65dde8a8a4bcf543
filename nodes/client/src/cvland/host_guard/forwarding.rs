//! Renders the rules for other hosts that masquerading would give this machine's access, such as the clients of a hotspot.
//! Only the administrator knows whether that is intended, so they are dropped on request, and otherwise recorded. No I/O.

use super::rules::{FORWARDED, GuardRules, NOT_FORWARDED};
use super::syntax::{accept_on, chain, family};
use ipnet::IpNet;

/// The containers of systemd-nspawn, which are on no bridge.
const NSPAWN_INTERFACES: &str = "ve-*";

impl GuardRules<'_> {
    pub(super) fn forwarding_chains(&self) -> String {
        // A router on the way to an inbound subnet reports a low MTU from its own address.
        // `icmpv6` is built into nft, whereas `ipv6-icmp` needs /etc/protocols.
        let errors = "ct state related meta l4proto { icmp, icmpv6 } accept";
        // The hook follows the host's firewall, so the sets omit the packets that the firewall drops.
        let mut forward = self.untrusted_rules("filter hook forward priority 100");
        forward.extend(self.is_tracking.then(|| errors.to_owned()));
        forward.extend(match self.state.forward_trusted_only {
            true => self.limiting_rules(),
            false => self.recording_rules(),
        });
        let chains = [
            chain("refused", &self.refusal_rules()),
            chain("forward", &forward),
            self.inbound_source_chain(),
        ];
        chains.concat()
    }

    /// Begins a base chain whose further rules see only packets from untrusted interfaces into the tunnel.
    fn untrusted_rules(&self, hook: &str) -> Vec<String> {
        let mut rules =
            vec![format!("type {hook};"), format!("oifname != \"{}\" accept", self.ifname)];
        rules.extend(accept_on("iifname", [self.ifname, NSPAWN_INTERFACES]));
        rules.extend(accept_on("iifname", self.interfaces.routed_guest_bridges()));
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

    fn recording_rules(&self) -> Vec<String> {
        // A NAT rule of iptables-legacy starts the tracking without a notification, so the stateless rules record too.
        let masqueraded = if self.is_tracking { self.masqueraded() } else { vec![String::new()] };
        masqueraded.iter().map(|it| format!("{it} {}", record(FORWARDED))).collect()
    }

    fn limiting_rules(&self) -> Vec<String> {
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
    fn inbound_source_chain(&self) -> String {
        if self.state.inbound.is_empty() || !self.state.forward_trusted_only {
            return String::new();
        }
        let subnets = self.state.inbound.iter().filter(|it| !self.state.translated.contains(it));
        let keep = subnets.map(|subnet| {
            let ip = family(subnet.addr());
            format!("{} {} snat {ip} to {ip} saddr", from_network(subnet), self.requests())
        });
        // No NAT chain can have a lower priority.
        let mut rules = self.untrusted_rules("nat hook postrouting priority -199");
        // The machine's own packets have no input interface.
        rules.extend(keep.map(|it| format!("meta iif != 0 {it}")));
        chain("inbound_sources", &rules)
    }
}

fn record(set: &str) -> String {
    format!("update @{set} {{ iifname }}")
}

fn from_network(network: &IpNet) -> String {
    format!("{} saddr {network}", family(network.addr()))
}
