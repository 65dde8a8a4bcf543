//! Finds the hosts with which the machine shares its internet connection, as NetworkManager does for a hotspot.

use super::FileWatch;
use super::nft::{chain_mentions_cvlan, run, without_own_tables};
use ipnet::IpNet;
use std::fs;
use std::path::Path;

/// NetworkManager keeps `nm-dnsmasq-INTERFACE.pid` here while it shares a connection with that interface.
const RUNTIME_DIRECTORY: &str = "/run";

/// The clients of a hotspot.
#[derive(Debug, PartialEq, Eq)]
pub enum Hotspot {
    Network(IpNet),
    /// NetworkManager may have put its rule into `iptables-legacy`, which only root can list.
    Interface(String),
}

/// The source NAT of other programs.
#[derive(Default)]
pub struct SourceNat {
    rules: Vec<String>,
    shared_interfaces: Vec<String>,
}

impl SourceNat {
    /// Watches for a hotspot that changes no rule of nftables. Call it before [`Self::read`].
    pub fn watch_interfaces() -> FileWatch {
        FileWatch::of_entries(Path::new(RUNTIME_DIRECTORY))
    }

    /// If a listing fails, the rules that were read last stay.
    pub async fn read(&mut self) {
        self.shared_interfaces = shared_interfaces(Path::new(RUNTIME_DIRECTORY));
        let mut ruleset = String::new();
        // In one listing, `nft` 1.0.6 omits the targets of iptables for the second family.
        for family in ["ip", "ip6", "inet"] {
            let Ok(text) = run(&["-s", "-t", "list", "ruleset", family], "").await else { return };
            ruleset += &text;
        }
        self.rules = nat_rules(&without_own_tables(&ruleset));
    }

    /// NetworkManager's shared interfaces, and the networks that a rule masquerades to everywhere but themselves. There are none
    /// if any rule names the CVLAN as its device, destination or new source, because the administrator then means the host to be a gateway.
    pub fn hotspots(&self, ifname: &str, ranges: &[IpNet]) -> Vec<Hotspot> {
        let names_cvlan = |rule: &String| {
            let operands = ["oifname", "oif", "daddr", "to"].map(|it| operand(rule, it));
            operands.into_iter().flatten().any(|it| chain_mentions_cvlan(it, ifname, ranges))
        };
        if self.rules.iter().any(names_cvlan) {
            return Vec::new();
        }
        let masquerading = self.rules.iter().filter(|it| has_target(it, "masquerade"));
        let networks = masquerading.filter_map(|rule| {
            let source = operand(rule, "saddr")?;
            (operand(rule, "daddr !=")? == source).then(|| source.parse().ok())?
        });
        let interfaces = self.shared_interfaces.iter().cloned().map(Hotspot::Interface);
        networks.map(Hotspot::Network).chain(interfaces).collect()
    }
}

fn shared_interfaces(directory: &Path) -> Vec<String> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = files.filter_map(|file| {
        let name = file.file_name().into_string().ok()?;
        Some(name.strip_prefix("nm-dnsmasq-")?.strip_suffix(".pid")?.to_owned())
    });
    names.collect()
}

fn nat_rules(ruleset: &str) -> Vec<String> {
    let rules = ruleset.lines().map(without_free_text);
    rules.filter(|it| has_target(it, "masquerade") || has_target(it, "snat")).collect()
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
