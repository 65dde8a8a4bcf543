//! Repeats the decision of version 0.5 on its exemption from Tailscale's firewall, during an upgrade. No I/O.
//!
//! That version stored no decision, and removed its rules when it stopped. It withheld the exemption if an earlier rule
//! seemed to accept only a part of the CVLAN's packets. This file must give the same result, also where that result is a
//! misreading, so never improve it.

use super::tailscale::{InputChain, SIGNATURE_PREFIX, is_anti_spoofing};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::ControlFlow;

/// Tailscale itself exempts the range of ChromeOS's virtual machines.
const CHROMEOS_MATCH: &str = "ip saddr 100.115.92.0/23 ";
/// These matches select by interface or address, but the listing does not say which. Their names differ between versions of `nft`.
const OPAQUE_MATCHES: [&str; 7] =
    ["set", "match-set", "iprange", "devgroup", "iifgroup", "iiftype", "iifkind"];

/// How much of an interface's traffic the host's own rules accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bypass {
    Partial,
    /// All packets from the CVLAN's range. That may leave out routed subnets and the replies of MagicDNS.
    Range,
    Whole,
}

impl InputChain {
    /// Returns true if version 0.5 let Tailscale drop packets of this interface and range.
    pub fn was_left_closed_by_0_5(&self, ifname: &str, range: Option<IpNet>) -> bool {
        find_bypass(&self.table, ifname, range) == Some(Bypass::Partial)
    }
}

fn find_bypass(table: &str, ifname: &str, range: Option<IpNet>) -> Option<Bypass> {
    let chains = table.split("\tchain ").filter_map(|it| it.split_once(" {")).collect();
    let mut walk = ChainWalk { ifname, range, chains, visited: BTreeSet::new(), bypass: None };
    walk.visit("INPUT", Selection::ALL).break_value()?;
    walk.bypass
}

/// What a sequence of matches says about the CVLAN's packets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Selection {
    extent: Bypass,
    names_interface: bool,
    may_name_cvlan: bool,
    has_other_interface: bool,
    has_other_address: bool,
}

impl Selection {
    const ALL: Self = Self {
        extent: Bypass::Whole,
        names_interface: false,
        may_name_cvlan: false,
        has_other_interface: false,
        has_other_address: false,
    };

    fn bypass(self) -> Option<Bypass> {
        // On the CVLAN's interface, another address belongs to a routed subnet.
        let is_cvlan = self.names_interface || (self.may_name_cvlan && !self.has_other_address);
        (is_cvlan && !self.has_other_interface).then_some(self.extent)
    }

    fn with_opaque_match(self) -> Self {
        Self { extent: Bypass::Partial, may_name_cvlan: true, ..self }
    }
}

struct ChainWalk<'a> {
    ifname: &'a str,
    range: Option<IpNet>,
    chains: BTreeMap<&'a str, &'a str>,
    visited: BTreeSet<(&'a str, Selection)>,
    bypass: Option<Bypass>,
}

impl<'a> ChainWalk<'a> {
    /// Breaks at the anti-spoofing rule. The kernel limits the depth of jumps to 16.
    fn visit(&mut self, chain: &'a str, mut entry: Selection) -> ControlFlow<()> {
        if !self.visited.insert((chain, entry)) {
            return ControlFlow::Continue(());
        }
        let rules = self.chains.get(chain).copied().unwrap_or_default().lines();
        // A `return` is an exemption only in a chain that leads to the anti-spoofing rule.
        let mut returned = None;
        for rule in
            rules.filter(|it| !it.contains(SIGNATURE_PREFIX) && !it.contains(CHROMEOS_MATCH))
        {
            let rule = rule.split_once(" comment \"").map_or(rule, |(rule, _)| rule);
            let words = Vec::from_iter(rule.split_whitespace());
            let is_verdict = |it: &&str| ["accept", "return", "jump", "goto", "vmap"].contains(it);
            let (matches, verdict) = words.split_at(words.iter().position(is_verdict).unwrap_or(0));
            let selection = self.narrow(entry, matches);
            let mut is_reached = is_anti_spoofing(rule);
            match verdict {
                ["accept" | "vmap", ..] => self.bypass = self.bypass.max(selection.bypass()),
                ["return", ..] => {
                    returned = returned.max(selection.bypass());
                    // After `iifname != "cvlan0" return`, the rest of the chain is about the CVLAN.
                    let inverse = Vec::from_iter(matches.iter().copied().filter(|it| *it != "!="));
                    if inverse != matches && self.narrow(entry, &inverse).bypass().is_some() {
                        entry = entry.with_opaque_match();
                    }
                }
                [_, InputChain::NAME, ..] => {
                    is_reached = self.visit(InputChain::NAME, Selection::ALL).is_break();
                }
                [verb @ ("jump" | "goto"), target, ..] => {
                    is_reached = self.visit(target, selection).is_break();
                    if *verb == "goto" && !is_reached {
                        returned = returned.max(selection.bypass());
                    }
                }
                _ => {}
            }
            if is_reached {
                self.bypass = self.bypass.max(returned);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    fn narrow(&self, mut selection: Selection, mut words: &[&str]) -> Selection {
        loop {
            (selection, words) = match words {
                [] => return selection,
                ["counter", rest @ ..] | ["xt", "match", "\"comment\"", rest @ ..] => {
                    (selection, rest)
                }
                ["iifname" | "iif", "!=", name, rest @ ..] if self.is_interface(name) => {
                    (Selection { has_other_interface: true, ..selection }, rest)
                }
                ["iifname" | "iif", name, rest @ ..] if self.is_interface(name) => {
                    (Selection { names_interface: true, ..selection }, rest)
                }
                ["iifname" | "iif", name, rest @ ..] if name.starts_with('"') => {
                    (Selection { has_other_interface: true, ..selection }, rest)
                }
                ["ip", field @ ("saddr" | "daddr"), value, rest @ ..] => {
                    (self.narrow_by_address(selection, field, value), rest)
                }
                ["iifname" | "iif" | "saddr", rest @ ..] => (selection.with_opaque_match(), rest),
                [word, rest @ ..] if OPAQUE_MATCHES.contains(&word.trim_matches('"')) => {
                    (selection.with_opaque_match(), rest)
                }
                [_, rest @ ..] => (Selection { extent: Bypass::Partial, ..selection }, rest),
            };
        }
    }

    fn narrow_by_address(&self, selection: Selection, field: &str, value: &str) -> Selection {
        match (parse_prefix(value), self.range) {
            (Some(prefix), Some(range)) if field == "saddr" && prefix.contains(&range) => {
                let extent = selection.extent.min(Bypass::Range);
                Selection { extent, may_name_cvlan: true, ..selection }
            }
            (Some(prefix), range)
                if !range
                    .is_some_and(|range| range.contains(&prefix) || prefix.contains(&range)) =>
            {
                Selection { extent: Bypass::Partial, has_other_address: true, ..selection }
            }
            _ => selection.with_opaque_match(),
        }
    }

    fn is_interface(&self, pattern: &str) -> bool {
        let name = pattern.trim_matches('"');
        name.strip_suffix('*').map_or(name == self.ifname, |prefix| self.ifname.starts_with(prefix))
    }
}

fn parse_prefix(text: &str) -> Option<IpNet> {
    text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tailscale::IPV4_RANGE;

    #[test]
    fn only_an_earlier_rule_that_may_select_the_cvlan_is_a_bypass() {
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
            ("jump ssh;jump ts-input", "", None),
            (r#"iifname "eth0" jump ufw;jump ts-input"#, "", None),
            (r#"jump ssh;iifname "cvlan0" jump ssh;jump ts-input"#, "", Some(Bypass::Partial)),
            ("tcp dport 22 jump ufw;jump ts-input", "", Some(Bypass::Partial)),
            ("jump guarded;jump ts-input", "", Some(Bypass::Partial)),
            (r#"iif "cvlan0" tcp dport 22 return;jump ts-input"#, "", Some(Bypass::Partial)),
            (r#"iifname != "eth0" jump ts-input"#, "udp dport 41641 accept", None),
            ("jump ts-input", r#"iifname != "eth0" tcp dport 22 accept"#, Some(Bypass::Partial)),
            ("jump ts-input", r#"iifname != "cvlan0" tcp dport 22 accept"#, None),
            ("jump ts-input", r#"iifname != "eth0" ip saddr 10.0.0.0/8 accept"#, None),
            ("jump ts-input", r#"iifname { "eth0", "cvlan0" } accept"#, Some(Bypass::Partial)),
            ("jump ts-input", "iifname vmap @zones", Some(Bypass::Partial)),
            ("jump ts-input", "ip saddr @admins accept", Some(Bypass::Partial)),
            ("jump ts-input", "ip saddr 100.64.0.5-100.64.0.9 accept", Some(Bypass::Partial)),
            ("jump ts-input", "ip saddr != 10.0.0.0/8 accept", Some(Bypass::Partial)),
            ("jump ts-input", r#"xt match "set" counter accept"#, Some(Bypass::Partial)),
            ("jump ts-input", "# match-set admins src counter accept", Some(Bypass::Partial)),
            ("jump ts-input", "ip daddr 100.64.0.2 tcp dport 22 accept", Some(Bypass::Partial)),
            ("jump ts-input", "ip daddr 192.0.2.1 accept", None),
            ("jump ts-input", r#"ip saddr @banned drop comment "never accept these""#, None),
        ] {
            let own =
                format!(r#"{first_rule};iifname != "tailscale0" ip saddr 100.64.0.0/10 drop"#);
            let chains = [
                ("ufw", r#"iifname "cvlan0" accept"#),
                ("fail2ban", r#"iifname "cvlan0" return"#),
                ("ssh", "tcp dport 22 accept"),
                ("guarded", r#"iifname != "cvlan0" return;tcp dport 22 accept"#),
                ("ts-input", own.as_str()),
                ("INPUT", input),
            ];
            let chains = chains.map(|(name, rules)| format!("\tchain {name} {{;{rules}\n\t}}\n"));
            let table = chains.concat().replace(';', "\n\t\t");
            assert_eq!(find_bypass(&table, "cvlan0", range), expected, "{table}");
        }
    }

    #[test]
    fn the_rules_of_tailscale_are_no_bypass_of_the_widest_range() {
        let table = "\tchain INPUT {\n jump ts-input\n\tchain ts-input {
            iifname \"lo\" ip saddr 100.101.0.2 accept
            iifname != \"tailscale0\" ip saddr 100.115.92.0/23 counter return
            iifname != \"tailscale0\" ip saddr 100.64.0.0/10 counter drop";
        let range = Some(IPV4_RANGE);
        assert_eq!(find_bypass(table, "cvlan0", range), None);
        let edited = table.replace("100.115.", "100.116.");
        assert_eq!(find_bypass(&edited, "cvlan0", range), Some(Bypass::Partial));
    }
}
