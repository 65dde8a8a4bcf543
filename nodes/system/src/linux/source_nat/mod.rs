//! Finds the hosts with which the machine shares its internet connection, as NetworkManager does for a hotspot.

mod shared_links;

pub use shared_links::SharedLinks;

use super::nft::{chain_mentions_cvlan, run, without_own_tables};
use ipnet::IpNet;

/// The matches that mean the same in another table, each with its operand to follow.
const PORTABLE_MATCHES: [&str; 15] = [
    "ip saddr",
    "ip daddr",
    "ip6 saddr",
    "ip6 daddr",
    "iifname",
    "oifname",
    "iif",
    "oif",
    "tcp dport",
    "udp dport",
    "tcp sport",
    "udp sport",
    "ip protocol",
    "meta l4proto",
    "meta nfproto",
];

struct NatRule {
    /// It begins with a space, as [`operand`] needs.
    text: String,
    /// The rules that jump to any other chain add conditions.
    is_in_base_chain: bool,
}

/// The source NAT rules of other programs.
#[derive(Default)]
pub struct SourceNat(Vec<NatRule>);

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
        let mut rules = Vec::new();
        let mut family = "";
        let mut is_in_base_chain = true;
        for line in ruleset.lines().map(without_free_text) {
            match Vec::from_iter(line.split_whitespace().take(2))[..] {
                ["table", "ip"] => family = " meta nfproto ipv4",
                ["table", "ip6"] => family = " meta nfproto ipv6",
                ["table", _] => family = "",
                ["chain", _] => is_in_base_chain = false,
                ["type", "nat"] => is_in_base_chain = true,
                _ if has_target(&line, "masquerade") || has_target(&line, "snat") => {
                    rules.push(NatRule { text: format!("{family}{line}"), is_in_base_chain });
                }
                _ => {}
            }
        }
        Self(rules)
    }

    /// The conditions, in the syntax of `nft`, of each rule that names the CVLAN as its device, destination or new source.
    /// With such a rule, the administrator means the host to be a gateway. A rule with any unknown condition is left out.
    pub fn gateway_conditions(&self, ifname: &str, ranges: &[IpNet]) -> Vec<String> {
        let names_cvlan = |rule: &&NatRule| {
            let operands = ["oifname", "oif", "daddr", "to"].map(|it| operand(&rule.text, it));
            operands.into_iter().flatten().any(|it| chain_mentions_cvlan(it, ifname, ranges))
        };
        let rules = self.0.iter().filter(|it| it.is_in_base_chain).filter(names_cvlan);
        rules.filter_map(|it| portable_conditions(&it.text)).collect()
    }

    /// The networks that a rule masquerades to everywhere but themselves, also into the tunnel.
    pub fn shared_networks(&self) -> Vec<IpNet> {
        let rules = self.0.iter().map(|it| &it.text).filter(|it| has_target(it, "masquerade"));
        let shared = rules.filter_map(|rule| {
            let device = operand(rule, "oifname").or(operand(rule, "oif"));
            let source = operand(rule, "saddr").filter(|_| device.is_none_or(|it| it == "!="))?;
            (operand(rule, "daddr !=")? == source).then(|| source.parse().ok())?
        });
        shared.collect()
    }
}

/// Returns the part of a rule before its target, if it has only [`PORTABLE_MATCHES`] with literal operands.
fn portable_conditions(rule: &str) -> Option<String> {
    let mut conditions = Vec::new();
    let mut rest = rule.trim_start();
    while !["masquerade", "snat", "xt target"].iter().any(|it| rest.starts_with(it)) {
        let statement =
            ["counter ", "comment ", "log prefix "].iter().find_map(|it| rest.strip_prefix(it));
        if let Some(next) = statement {
            rest = next.trim_start();
            continue;
        }
        let (key, text) = PORTABLE_MATCHES
            .iter()
            .find_map(|it| Some((*it, rest.strip_prefix(it)?.strip_prefix(' ')?)))?;
        let (negation, text) = text.strip_prefix("!= ").map_or(("", text), |it| ("!= ", it));
        let end = if text.starts_with('{') { text.find('}')? + 1 } else { text.find(' ')? };
        let (value, next) = text.split_at(end);
        // `iif` needs a device that exists, and shows the index of one that has gone.
        let is_device = key.contains("if");
        if value.contains('@') || is_device && !value.contains('"') {
            return None;
        }
        let suffix = if key.ends_with("if") { "name" } else { "" };
        conditions.push(format!("{key}{suffix} {negation}{value}"));
        rest = next.trim_start();
    }
    Some(conditions.join(" "))
}

/// Removes a rule's comment and log prefix. The result begins with a space.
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
