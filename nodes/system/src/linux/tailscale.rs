//! Reads the routing table and the firewall chain of `tailscaled`.

use super::interfaces::interface_index;
use super::netlink::Netlink;
use super::nft::{self, FilterError};
use crate::interfaces::{InterfaceKind, Interfaces};
use crate::routing::RouteTarget;
use crate::tailscale::{IPV4_RANGE, Tailnet, is_in_ranges};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

const ROUTING_TABLE: u32 = 52;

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

    /// Finds the rules that name this interface, and accept packets before they reach Tailscale's anti-spoofing rule.
    pub fn bypass(&self, ifname: &str) -> Option<Bypass> {
        let interface = format!("iifname \"{ifname}\" ");
        let chains = self.table.split("\tchain ").filter_map(|it| it.split_once(" {"));
        let mut unvisited = BTreeMap::from_iter(chains);
        let mut stack = vec!["jump INPUT"];
        let mut bypass = None;
        while let Some(rule) = stack.pop() {
            if is_anti_spoofing(rule) {
                return bypass;
            }
            if let Some((matches, _)) = rule.split_once(" accept")
                && rule.contains(&interface)
            {
                let is_whole = matches.trim().trim_end_matches(" counter") == interface.trim_end();
                bypass = bypass.max(Some(if is_whole { Bypass::Whole } else { Bypass::Partial }));
            }
            if let Some(chain) = jump_target(rule).and_then(|name| unvisited.remove(name)) {
                stack.extend(chain.lines().rev());
            }
        }
        None
    }

    /// The handles of the rules with this comment.
    pub fn rules_with(&self, comment: &str) -> Vec<u64> {
        let comment = format!("comment \"{comment}\"");
        self.rules().filter(|(rule, _)| rule.contains(&comment)).map(|(_, handle)| handle).collect()
    }

    /// The handles of the `return` rules with one of these matches, in the form that `iptables-restore` gives them.
    /// `nft` shows their comment as a placeholder, or as a second space.
    pub fn restored_returns(&self, matches: &[String]) -> Vec<u64> {
        let is_restored = |rule: &str| {
            let rule = rule.replace("xt match \"comment\"", "");
            let rest = matches.iter().find_map(|it| rule.trim().strip_prefix(it.as_str()));
            rest.is_some_and(|rest| rest.starts_with("  ") && rest.trim() == "counter return")
        };
        self.rules().filter(|(rule, _)| is_restored(rule)).map(|(_, handle)| handle).collect()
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
    Whole,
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
                iifname "cvlan0" return comment "own-1" # handle 20
                iifname "cvlan1" return comment "own-12" # handle 21
                iifname "cvlan0"  counter return # handle 22
                iifname "cvlan0" xt match "comment" counter return # handle 23
                iifname "cvlan0" counter return # handle 24
                iifname != "{device}" ip saddr 100.64.0.0/10 counter {verdict} # handle 17"#
            );
            let chain = InputChain { listing, table: "counter jump ts-input".to_owned() };
            assert_eq!(chain.drop_rule(), expected);
            assert_eq!(chain.rules_with("own-1"), [20]);
            assert_eq!(chain.restored_returns(&["iifname \"cvlan0\"".to_owned()]), [22, 23]);
            assert_eq!(InputChain { table: String::new(), ..chain }.drop_rule(), None);
        }
    }

    #[test]
    fn only_an_earlier_accept_for_the_interface_is_a_bypass() {
        for (input, first_rule, expected) in [
            ("jump ts-input", "", None),
            ("jump ts-input", r#"iifname "cvlan0" counter accept"#, Some(Bypass::Whole)),
            ("jump ts-input", r#"iifname "cvlan0" return comment "own-1""#, None),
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
                ("ts-input", own.as_str()),
                ("INPUT", input),
            ];
            let chains = chains.map(|(name, rules)| format!("\tchain {name} {{;{rules}\n\t}}\n"));
            let table = chains.concat().replace(';', "\n\t\t");
            let chain = InputChain { listing: String::new(), table };
            assert_eq!(chain.bypass("cvlan0"), expected, "{}", chain.table);
        }
    }
}
