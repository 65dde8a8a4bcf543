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
pub(super) const SIGNATURE_PREFIX: &str = "ip daddr != 0.0.";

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
    pub(super) table: String,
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

pub(super) fn is_anti_spoofing(rule: &str) -> bool {
    rule.contains("iifname != ")
        && rule.contains(&format!("ip saddr {IPV4_RANGE} "))
        && rule.ends_with(" drop")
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
}
