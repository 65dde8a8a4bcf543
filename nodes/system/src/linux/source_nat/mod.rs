//! Reads the source NAT rules of other programs, and finds those that an administrator has meant for the tunnel.

use super::nft::{chain_mentions_cvlan, run, without_own_tables};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::BTreeSet;
use std::net::IpAddr;

#[derive(Default)]
pub struct SourceNat {
    /// These apply source NAT, or lead to a chain that does, as those for the zones of firewalld and OpenWrt.
    rules: Vec<String>,
    /// nftables has no chain for source NAT. Any such rule is then in `iptables-legacy`, which only root can read.
    is_absent: bool,
}

impl SourceNat {
    /// Every destination.
    pub fn anywhere() -> Vec<IpNet> {
        vec![Ipv4Net::default().into(), Ipv6Net::default().into()]
    }

    /// After a failure, no rule is meant for the tunnel.
    pub async fn read() -> Self {
        let ruleset = run(&["-s", "-t", "list", "ruleset"], "").await;
        ruleset.map(|it| Self::parse(&without_own_tables(&it))).unwrap_or_default()
    }

    fn parse(ruleset: &str) -> Self {
        let is_absent = !ruleset.contains("type nat hook postrouting");
        let mut chains = BTreeSet::new();
        // Each pass follows one more jump.
        loop {
            let known = chains.len();
            let mut chain = "";
            let mut rules = Vec::new();
            for rule in ruleset.lines().filter_map(|it| it.trim().split(" comment ").next()) {
                let target = operand(rule, "jump").or_else(|| operand(rule, "goto"));
                if rule.starts_with("chain ") {
                    chain = operand(rule, "chain").unwrap_or_default();
                } else if target.map_or_else(|| translates(rule), |it| chains.contains(it)) {
                    chains.insert(chain);
                    rules.push(rule.to_owned());
                }
            }
            if chains.len() == known {
                return Self { rules, is_absent };
            }
        }
    }

    /// Where other hosts are meant to connect through the device, which has these addresses. A rule states that by naming the
    /// device, one of its addresses as the new source, or a destination.
    pub fn intended_destinations(&self, ifname: &str, own: &[IpAddr]) -> Vec<IpNet> {
        let mut destinations = if self.is_absent { Self::anywhere() } else { Vec::new() };
        for rule in &self.rules {
            let devices = operand(rule, "oifname").or_else(|| operand(rule, "oif"));
            let is_own = prefixes(rule, "to").any(|it| own.contains(&it.addr()));
            if is_own || devices.is_some_and(|it| chain_mentions_cvlan(it, ifname, &[])) {
                return Self::anywhere();
            }
            if devices.is_none_or(|it| it == "!=") {
                destinations.extend(prefixes(rule, "daddr"));
            }
        }
        IpNet::aggregate(&destinations)
    }
}

/// A rule of iptables may be listed as `xt target "MASQUERADE"`.
fn translates(rule: &str) -> bool {
    let is_nat = |word: &str| ["masquerade", "snat"].iter().any(|it| word.eq_ignore_ascii_case(it));
    rule.split([' ', '"']).any(is_nat)
}

/// The word or the set after a keyword. It is `!=` for a negation.
fn operand<'r>(rule: &'r str, keyword: &str) -> Option<&'r str> {
    let rest = rule.strip_prefix(&format!("{keyword} "));
    let rest = rest.or_else(|| Some(rule.split_once(&format!(" {keyword} "))?.1))?;
    rest.split(if rest.starts_with('{') { '}' } else { ' ' }).next()
}

fn prefixes<'r>(rule: &'r str, keyword: &str) -> impl Iterator<Item = IpNet> + 'r {
    let words = operand(rule, keyword).unwrap_or_default().split([' ', ',']);
    words.filter_map(|it| it.parse().or_else(|_| it.parse::<IpAddr>().map(IpNet::from)).ok())
}

#[cfg(test)]
mod tests;
