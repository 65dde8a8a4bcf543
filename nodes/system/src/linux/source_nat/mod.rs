//! Finds the networks with which the host shares its internet connection, as NetworkManager does for a hotspot.

use super::nft::{chain_mentions_cvlan, run, without_own_tables};
use ipnet::IpNet;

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
        let rules = ruleset.lines().filter_map(|it| it.split(" comment ").next());
        let is_nat = |rule: &&str| has_target(rule, "masquerade") || has_target(rule, "snat");
        Self(rules.filter(is_nat).map(|it| format!(" {}", it.trim())).collect())
    }

    /// The networks that a rule masquerades to everywhere but themselves. There are none if any rule names the CVLAN as its
    /// device, destination or new source, because the administrator then means the host to be a gateway.
    pub fn shared_networks(&self, ifname: &str, ranges: &[IpNet]) -> Vec<IpNet> {
        let names_cvlan = |rule: &String| {
            let operands = ["oifname", "oif", "daddr", "to"].map(|it| operand(rule, it));
            operands.into_iter().flatten().any(|it| chain_mentions_cvlan(it, ifname, ranges))
        };
        if self.0.iter().any(names_cvlan) {
            return Vec::new();
        }
        let shared = self.0.iter().filter(|it| has_target(it, "masquerade")).filter_map(|rule| {
            let source = operand(rule, "saddr")?;
            (operand(rule, "daddr !=")? == source).then(|| source.parse().ok())?
        });
        shared.collect()
    }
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
