//! Reads the routing table and the firewall chain of `tailscaled`.

use super::interfaces::interface_index;
use super::netlink::Netlink;
use super::nft::{self, FilterError};
use crate::interfaces::{InterfaceKind, Interfaces};
use crate::routing::RouteTarget;
use crate::tailscale::{IPV4_RANGE, Tailnet, is_in_ranges};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

const ROUTING_TABLE: u32 = 52;
const SIGNATURE_PREFIX: &str = "ip daddr != 0.0.";

/// The client's device may have any name. It is the tunnel that has an address in Tailscale's ranges, and the routes of
/// Tailscale's table.
pub fn read_tailnet(interfaces: &Interfaces) -> io::Result<Tailnet> {
    let netlink = Netlink::open()?;
    let Some(device) = netlink.table_device(ROUTING_TABLE, false)? else {
        return Ok(Tailnet::default());
    };
    let own = interfaces.addresses.iter().filter(|found| {
        found.kind == InterfaceKind::Tunnel
            && is_in_ranges(found.net.addr())
            && interface_index(&found.interface) == Some(device)
    });
    let own: BTreeSet<IpAddr> = own.map(|found| found.net.addr()).collect();
    if own.is_empty() {
        return Ok(Tailnet::default());
    }

    let mut routes = netlink.routes(ROUTING_TABLE, false)?;
    // The kernel may lack IPv6.
    routes.extend(netlink.routes(ROUTING_TABLE, true).unwrap_or_default());
    routes.retain(|_, target| *target == RouteTarget::Tunnel);
    Ok(Tailnet::new(own, routes.into_keys()))
}

/// The listing of the chain that drops Tailscale's IPv4 range on other interfaces. Tailscale's nftables mode and
/// iptables-nft create the same chain.
#[derive(Debug, Default)]
pub struct InputChain {
    listing: String,
    /// The listing of its whole table, without handles.
    table: String,
}

impl InputChain {
    pub const TABLE: &str = "filter";
    pub const NAME: &str = "ts-input";

    /// A missing chain is empty.
    pub async fn read() -> Result<Self, FilterError> {
        let list_chain = ["-a", "-s", "list", "chain", "ip", Self::TABLE, Self::NAME];
        let listing = match nft::run(&list_chain, "").await {
            Err(FilterError::Failed(cause)) if cause.contains("No such file") => {
                return Ok(Self::default());
            }
            listed => listed?,
        };
        let table = nft::run(&["-s", "-t", "list", "table", "ip", Self::TABLE], "").await?;
        Ok(Self { listing, table })
    }

    /// The handle of Tailscale's anti-spoofing rule, if it is in force.
    pub fn drop_rule(&self) -> Option<u64> {
        // With `--netfilter-mode=nodivert`, the administrator decides whether another chain leads here.
        let is_referenced = ["jump", "goto"]
            .iter()
            .any(|verb| self.table.contains(&format!("{verb} {}", Self::NAME)));
        let found = self.rules().find(|(rule, _)| is_anti_spoofing(rule));
        found.filter(|_| is_referenced).map(|(_, handle)| handle)
    }

    /// Finds the host's own rules that name the CVLAN, and keep its packets from Tailscale's anti-spoofing rule.
    /// A rule names the CVLAN by its interface, or by a source in its `range`.
    pub fn bypass(&self, ifname: &str, range: Option<IpNet>) -> Option<Bypass> {
        let chains = self.table.split("\tchain ").filter_map(|it| it.split_once(" {"));
        let mut unvisited = BTreeMap::from_iter(chains);
        let mut stack = vec![("", "jump INPUT")];
        let mut bypass = None;
        while let Some((chain, rule)) = stack.pop() {
            if is_anti_spoofing(rule) {
                return bypass;
            }
            // After a `return` from another chain, the packet still reaches Tailscale's.
            let returned = rule.split_once(" return").filter(|_| chain == Self::NAME);
            if let Some((matches, _)) = returned.or(rule.split_once(" accept"))
                && !rule.contains(SIGNATURE_PREFIX)
            {
                bypass = bypass.max(classify_matches(matches, ifname, range));
            }
            if let Some(name) = jump_target(rule)
                && let Some(rules) = unvisited.remove(name)
            {
                stack.extend(rules.lines().rev().map(|rule| (name, rule)));
            }
        }
        None
    }

    /// A match that identifies the rules of the daemon with this UDP port. It excludes only a reserved address.
    ///
    /// A comment would not do. After `iptables-restore`, `nft` hides comments, and the rule would look like an administrator's.
    pub fn signature(port: u16) -> String {
        let [high, low] = port.to_be_bytes();
        format!("{SIGNATURE_PREFIX}{high}.{low}")
    }

    /// The handles of the rules that have these words, followed by others.
    pub fn rules_with(&self, words: &str) -> Vec<u64> {
        let words = format!("{words} ");
        self.rules().filter(|(rule, _)| rule.contains(&words)).map(|(_, handle)| handle).collect()
    }

    fn rules(&self) -> impl Iterator<Item = (&str, u64)> {
        let rules = self.listing.lines().filter_map(|line| line.rsplit_once(" # handle "));
        rules.filter_map(|(rule, handle)| Some((rule, handle.parse().ok()?)))
    }
}

/// How much of an interface's traffic the host's own rules accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bypass {
    Partial,
    /// All packets from the CVLAN's range. That may leave out routed subnets and the replies of MagicDNS.
    Range,
    Whole,
}

/// Returns `None` unless the matches of a rule name the CVLAN.
fn classify_matches(matches: &str, ifname: &str, range: Option<IpNet>) -> Option<Bypass> {
    let matches = matches.replace("xt match \"comment\"", "").replace("ip saddr", "saddr");
    let mut words = matches.split_whitespace();
    let mut names_cvlan = false;
    let mut bypass = Bypass::Whole;
    while let Some(word) = words.next() {
        match word {
            "counter" => {}
            "iifname" | "iif" => {
                let name = words.next()?.trim_matches('"');
                let prefix = name.strip_suffix('*');
                if !prefix.map_or(name == ifname, |prefix| ifname.starts_with(prefix)) {
                    return None;
                }
                names_cvlan = true;
            }
            "saddr" => match words.next().and_then(parse_prefix).zip(range) {
                Some((source, range)) if source.contains(&range) => {
                    names_cvlan = true;
                    bypass = bypass.min(Bypass::Range);
                }
                other => {
                    names_cvlan |= other.is_some_and(|(source, range)| range.contains(&source));
                    bypass = Bypass::Partial;
                }
            },
            _ => bypass = Bypass::Partial,
        }
    }
    names_cvlan.then_some(bypass)
}

fn parse_prefix(text: &str) -> Option<IpNet> {
    text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()
}

fn is_anti_spoofing(rule: &str) -> bool {
    rule.contains("iifname != ")
        && rule.contains(&format!("ip saddr {IPV4_RANGE} "))
        && rule.ends_with(" drop")
}

fn jump_target(rule: &str) -> Option<&str> {
    rule.split_whitespace().skip_while(|word| !matches!(*word, "jump" | "goto")).nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_found_in_both_firewall_modes() {
        for (device, verdict, expected) in [
            ("tailscale0", "drop", Some(17)),
            ("tailscale0*", "drop", Some(17)),
            ("tailscale0", "return", None),
        ] {
            let listing = format!(
                r#"chain ts-input {{ # handle 3
                iifname != "{device}" ip saddr 100.115.92.0/23 counter return # handle 16
                iifname "cvlan0" ip daddr != 0.0.1.1 return comment "own" # handle 20
                iifname "cvlan1" ip daddr != 0.0.1.12 return comment "other" # handle 21
                ip daddr != 0.0.1.1 iifname "cvlan0"  counter return # handle 22
                iifname "cvlan0"  counter return # handle 23
                iifname "cvlan0" counter return # handle 24
                iifname != "{device}" ip saddr 100.64.0.0/10 counter {verdict} # handle 17"#
            );
            let chain = InputChain { listing, table: "counter jump ts-input".to_owned() };
            assert_eq!(chain.drop_rule(), expected);
            assert_eq!(chain.rules_with(&InputChain::signature(257)), [20, 22]);
            assert_eq!(InputChain { table: String::new(), ..chain }.drop_rule(), None);
        }
    }

    #[test]
    fn only_an_earlier_rule_that_names_the_cvlan_is_a_bypass() {
        let range = parse_prefix("100.64.0.2/24");
        for (input, first_rule, expected) in [
            ("jump ts-input", "", None),
            ("jump ts-input", r#"iifname "cvlan0" counter accept"#, Some(Bypass::Whole)),
            ("jump ts-input", r#"iifname "cvlan0" ip daddr != 0.0.1.1 return"#, None),
            ("jump ts-input", r#"iifname "cvlan*"  counter return"#, Some(Bypass::Whole)),
            ("jump ts-input", r#"iif "cvlan0" tcp dport 22 return"#, Some(Bypass::Partial)),
            ("jump ts-input", "ip saddr 100.64.0.0/24 return", Some(Bypass::Range)),
            ("jump ts-input", "tcp dport 22 ip saddr 100.64.0.0/10 accept", Some(Bypass::Partial)),
            ("jump ts-input", "ip saddr 100.64.0.7 accept", Some(Bypass::Partial)),
            ("jump ts-input", "ip saddr 100.100.2.136 accept", None),
            ("jump ts-input", r#"ip saddr 100.64.0.7 iifname "lo" accept"#, None),
            ("jump ts-input", "udp dport 41641 accept", None),
            ("jump fail2ban;jump ts-input", "", None),
            (r#"iifname "cvlan0" tcp dport 22 accept;jump ts-input"#, "", Some(Bypass::Partial)),
            (r#"iifname "cvlan01" accept;jump ts-input"#, "", None),
            ("jump ufw;jump ts-input", "", Some(Bypass::Whole)),
            ("jump ts-input;jump ufw", "", None),
            ("jump ufw", "", None),
        ] {
            let own =
                format!(r#"{first_rule};iifname != "tailscale0" ip saddr 100.64.0.0/10 drop"#);
            let chains = [
                ("ufw", r#"iifname "cvlan0" accept"#),
                ("fail2ban", r#"iifname "cvlan0" return"#),
                ("ts-input", own.as_str()),
                ("INPUT", input),
            ];
            let chains = chains.map(|(name, rules)| format!("\tchain {name} {{;{rules}\n\t}}\n"));
            let table = chains.concat().replace(';', "\n\t\t");
            let chain = InputChain { listing: String::new(), table };
            assert_eq!(chain.bypass("cvlan0", range), expected, "{}", chain.table);
        }
    }
}
