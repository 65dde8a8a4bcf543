//! Finds the hosts with which the machine shares its internet connection, as NetworkManager does for a hotspot.

mod shared_links;

pub use shared_links::SharedLinks;

use super::nft::{chain_mentions_cvlan, run, without_own_tables};
use ipnet::IpNet;
use std::net::IpAddr;

/// The hosts for which an administrator's rule makes the machine a gateway. `None` stands for any.
#[derive(Debug, PartialEq, Eq)]
pub struct GatewayClients {
    pub network: Option<IpNet>,
    pub interface: Option<String>,
}

/// The source NAT rules of other programs.
#[derive(Default)]
pub struct SourceNat(Vec<String>);

impl SourceNat {
    /// If a listing fails, the rules that were read last stay.
    pub async fn read(&mut self) {
        let mut ruleset = String::new();
        // In one listing, `nft` 1.0.6 omits the targets of iptables for the second family.
        for family in ["ip", "ip6", "inet"] {
            let Ok(text) = run(&["-s", "-t", "list", "ruleset", family], "").await else { return };
            ruleset += &text;
        }
        *self = Self::parse(&without_own_tables(&ruleset));
    }

    fn parse(ruleset: &str) -> Self {
        let rules = ruleset.lines().map(without_free_text);
        Self(rules.filter(|it| has_target(it, "masquerade") || has_target(it, "snat")).collect())
    }

    /// The sources of each rule that names the CVLAN as its device, destination or new source.
    pub fn gateway_clients(&self, ifname: &str, ranges: &[IpNet]) -> Vec<GatewayClients> {
        let names_cvlan = |rule: &&String| {
            let operands = ["oifname", "oif", "daddr", "to"].map(|it| operand(rule, it));
            operands.into_iter().flatten().any(|it| chain_mentions_cvlan(it, ifname, ranges))
        };
        let network = |text: &str| text.parse().or(text.parse::<IpAddr>().map(IpNet::from)).ok();
        let clients = self.0.iter().filter(names_cvlan).map(|rule| {
            let interface = operand(rule, "iifname").or(operand(rule, "iif"));
            let interface = interface.and_then(|it| it.strip_prefix('"')?.strip_suffix('"'));
            GatewayClients {
                network: operand(rule, "saddr").and_then(network),
                interface: interface.map(str::to_owned),
            }
        });
        clients.collect()
    }

    /// The networks that a rule masquerades to everywhere but themselves.
    pub fn shared_networks(&self) -> Vec<IpNet> {
        let shared = self.0.iter().filter(|it| has_target(it, "masquerade")).filter_map(|rule| {
            let source = operand(rule, "saddr")?;
            (operand(rule, "daddr !=")? == source).then(|| source.parse().ok())?
        });
        shared.collect()
    }
}

/// Removes a rule's comment and log prefix. The result begins with a space, as [`operand`] needs.
fn without_free_text(rule: &str) -> String {
    let mut text = " ".to_owned();
    for (index, part) in rule.trim().split('"').enumerate() {
        if index % 2 == 0 {
            text += part;
        } else if !text.ends_with(" comment ") && !text.ends_with(" prefix ") {
            text += &format!("\"{part}\"");
        }
    }
    text
}

/// A rule of iptables may be listed as `xt target "MASQUERADE"`. `ct status snat` is no target.
fn has_target(rule: &str, target: &str) -> bool {
    let rule = rule.replace("status snat", "");
    rule.split([' ', '\t', '"']).any(|word| word.eq_ignore_ascii_case(target))
}

/// The word or the set after a keyword. It is `!=` for a negation.
fn operand<'r>(rule: &'r str, keyword: &str) -> Option<&'r str> {
    let (_, rest) = rule.split_once(&format!(" {keyword} "))?;
    rest.split(if rest.starts_with('{') { '}' } else { ' ' }).next()
}

#[cfg(test)]
mod tests;
