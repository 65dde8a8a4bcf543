//! Reads the routing table and the firewall chain of `tailscaled`.

use super::interfaces::interface_index;
use super::netlink::Netlink;
use super::nft::{self, FilterError};
use crate::interfaces::{InterfaceKind, Interfaces};
use crate::routing::RouteTarget;
use crate::tailscale::{IPV4_RANGE, Tailnet, is_in_ranges};
use std::collections::BTreeSet;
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
    /// Another chain leads here. With `--netfilter-mode=nodivert`, that is the administrator's choice.
    is_referenced: bool,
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
        let is_referenced =
            ["jump", "goto"].iter().any(|verb| table.contains(&format!("{verb} {}", Self::NAME)));
        Ok(Self { listing, is_referenced })
    }

    /// The handle of Tailscale's anti-spoofing rule, if it is in force.
    pub fn drop_rule(&self) -> Option<u64> {
        let source = format!("ip saddr {IPV4_RANGE} ");
        let found = self.rules().find(|(rule, _)| {
            rule.contains("iifname != ") && rule.contains(&source) && rule.ends_with(" drop")
        });
        found.filter(|_| self.is_referenced).map(|(_, handle)| handle)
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
            let chain = InputChain { listing, is_referenced: true };
            assert_eq!(chain.drop_rule(), expected);
            assert_eq!(chain.rules_with("own-1"), [20]);
            assert_eq!(chain.restored_returns(&["iifname \"cvlan0\"".to_owned()]), [22, 23]);
            assert_eq!(InputChain { is_referenced: false, ..chain }.drop_rule(), None);
        }
    }
}
