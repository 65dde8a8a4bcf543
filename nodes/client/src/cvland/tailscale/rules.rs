//! Renders the `nft` scripts that move the anti-spoofing check of the tunnel's device from Tailscale to `cvland`. No I/O.
//!
//! A drop in one table is final, so the exemption has to be in Tailscale's own chain. `iptables` refuses a table with
//! expressions that it does not know, which would break `tailscaled` and Docker. The rules there therefore match only an
//! interface, addresses and a mark, and the sets are in a table of `cvland`.
//!
//! That table drops nothing. It marks the packets that get no exemption, and the exemption matches only packets that
//! Tailscale's next rule would drop. A packet that the host's own rules accept therefore arrives, whatever their form.

use super::state::Networks;
use cvlan_system::tailscale::{IPV4_RANGE, InputChain};
use ipnet::IpNet;

/// A packet gets no exemption if its mark has all these bits. A single bit would also match the marks of other software:
/// Cilium uses 0xf00, and mwan3 uses 0x3f00. The other marks of `cvland` and of Tailscale lack 0x100.
const SUSPECT_MARK: u32 = 0x188;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Exemption {
    /// The matches that skip Tailscale's rule. Their verdict is `return`, so the host's firewall still decides.
    pub matches: Vec<String>,
    /// The rules that set [`SUSPECT_MARK`].
    checks: Vec<String>,
}

impl Exemption {
    pub fn new(ifname: &str, networks: &Networks) -> Self {
        let own = networks.filtered_address();
        let tailnet = &networks.tailnet;
        let mut matches = vec![format!(
            "iifname \"{ifname}\" ip saddr {IPV4_RANGE} meta mark & {SUSPECT_MARK:#x} != {SUSPECT_MARK:#x}"
        )];
        // Local programs connect to the machine's CVLAN address too.
        let local = own.map(|own| own.addr()).filter(|own| !tailnet.peers.contains(own));
        matches.extend(local.map(|own| format!("iifname \"lo\" ip saddr {own}")));

        let mark = format!("counter meta mark set meta mark | {SUSPECT_MARK:#x} accept");
        let mut checks = vec![
            format!("iifname != \"{ifname}\" accept"),
            format!("ip saddr != {IPV4_RANGE} accept"),
        ];
        let collisions = networks.collisions.iter().copied().map(IpNet::from);
        checks.extend(rule("saddr", collisions, &mark));
        // The reply to a captured DNS query has the address of the server that was asked, such as MagicDNS.
        checks.push("meta l4proto { tcp, udp } th sport 53 ct direction reply accept".to_owned());
        checks.push("icmp type destination-unreachable ct state related accept".to_owned());
        checks.extend(rule("saddr", tailnet.prefixes(), &mark));
        // A service that listens only on the tailnet address stays closed to the CVLAN.
        checks.extend(rule("daddr", tailnet.own.iter().copied().map(IpNet::from), &mark));
        let sources = own.iter().chain(&networks.remote_subnets).map(IpNet::trunc);
        checks.extend(rule("saddr", sources, "accept"));
        // An exit node may send from any address.
        checks.push(format!("ip saddr {IPV4_RANGE} {mark}"));
        Self { matches, checks }
    }

    /// The transaction fails if `tailscaled` has removed its rule meanwhile. It thus never refills a chain that is being deleted.
    pub fn script(
        &self,
        table: &str,
        signature: &str,
        drop_rule: u64,
        old_rules: &[u64],
    ) -> String {
        let mut lines = deletions(old_rules);
        lines.extend([
            format!("add table inet {table}"),
            format!("add chain inet {table} input {{ type filter hook input priority -1; }}"),
            format!("flush table inet {table}"),
        ]);
        lines.extend(self.checks.iter().map(|rule| format!("add rule inet {table} input {rule}")));
        // The mark comes last. iptables 1.8.7 would apply its mask to a later address, and save a file that it cannot restore.
        let insert = format!("insert rule {} position {drop_rule}", chain());
        lines.extend(
            self.matches
                .iter()
                .map(|it| format!("{insert} {signature} {it} return comment \"{table}\"")),
        );
        lines.join("\n") + "\n"
    }
}

pub(super) fn removal_script(table: &str, old_rules: &[u64]) -> String {
    let rules = deletions(old_rules).join("\n");
    format!("{rules}\nadd table inet {table}\ndelete table inet {table}\n")
}

fn deletions(handles: &[u64]) -> Vec<String> {
    handles.iter().map(|handle| format!("delete rule {} handle {handle}", chain())).collect()
}

fn chain() -> String {
    format!("ip {} {}", InputChain::TABLE, InputChain::NAME)
}

/// Returns `None` without an IPv4 prefix, because a set cannot be empty.
fn rule(field: &str, prefixes: impl Iterator<Item = IpNet>, verdict: &str) -> Option<String> {
    let prefixes = Vec::from_iter(prefixes.filter(|prefix| prefix.addr().is_ipv4()));
    let elements = Vec::from_iter(IpNet::aggregate(&prefixes).iter().map(IpNet::to_string));
    (!elements.is_empty()).then(|| format!("ip {field} {{ {} }} {verdict}", elements.join(", ")))
}
