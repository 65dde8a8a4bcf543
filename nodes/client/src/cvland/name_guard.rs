//! Drops the queries for private names that would leave the machine, until `cvland` receives them.
//!
//! nftables cannot search a packet, so each domain has one rule for each offset. The table exists only during a boot,
//! a restart or a failure.

use super::forward::remove_table;
use cvlan_system::dns_capture::UNCAPTURED_MARK;
use cvlan_system::packet_filter::{FilterError, FilterTable, PacketFilter};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::Mutex;

/// The next process may be an older version, which would never remove the name guard.
const RESTART_LEASE: Duration = Duration::from_secs(15);
/// Longer than systemd-resolved retries a query.
const SETTLE_TIME: Duration = Duration::from_secs(130);
/// At boot no bridge exists yet. The queries of other hosts that this machine forwards are not its own.
const CONTAINER_BRIDGES: [&str; 5] = ["docker*", "br-*", "podman*", "virbr*", "cni*"];
const DOMAINS_MAX: usize = 32;
/// Maximum length of the labels before a domain in a UDP query. TCP's longer header counts against it.
const PREFIX_BYTES_MAX: usize = 128;
/// Offset of QNAME from the start of the UDP header (RFC 1035, 4.1).
const QNAME_OFFSET: usize = 8 + 12;
/// Limits of nftables' raw payload expression: its width, and its offset on older kernels.
const MATCH_BYTES_MAX: usize = 16;
const MATCH_OFFSET_MAX: usize = 255;

/// The table belongs to the next process. The tasks that end this process's own guard may still be running then.
static IS_HANDED_OVER: Mutex<bool> = Mutex::const_new(false);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The rules apply until they are removed.
    Down,
    Restart,
    /// systemd-resolved is configured, but retries its pending queries at the servers that it first chose.
    Settling,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NameGuard {
    /// The CVLAN's zones, and then its split DNS domains.
    pub domains: Vec<String>,
    /// The names of the controllers and of the proxy.
    pub exempt: Vec<String>,
    /// With an exit node, every name is private.
    pub blocks_all: bool,
}

impl NameGuard {
    /// Removes the rules, if there are any, once the daemon receives all new queries.
    pub async fn release(self, ifname: String, port: u16, has_resolved: bool) {
        if has_resolved
            && table(port).rules().await.is_ok()
            && !self.domains.is_empty()
            && self.install(&ifname, port, Phase::Settling).await.is_ok()
        {
            tokio::time::sleep(SETTLE_TIME).await;
        }
        remove_name_guard(port).await;
    }

    pub async fn install(&self, ifname: &str, port: u16, phase: Phase) -> Result<(), FilterError> {
        let mut is_handed_over = IS_HANDED_OVER.lock().await;
        let is_late = *is_handed_over;
        *is_handed_over |= phase == Phase::Restart;
        if is_late || self.domains.is_empty() {
            return Ok(());
        }
        let table = table(port);
        table.apply(&self.script(table.name(), ifname, phase)).await
    }

    fn script(&self, table: &str, ifname: &str, phase: Phase) -> String {
        let (lease, sender) = match phase {
            Phase::Down => (None, ""),
            Phase::Restart => (Some(RESTART_LEASE), ""),
            Phase::Settling => (Some(SETTLE_TIME), "meta skuid \"systemd-resolve\""),
        };
        let timeout =
            lease.map(|lease| format!("timeout {}s", lease.as_secs())).unwrap_or_default();
        let rules = self.name_rules(phase).join("\n    ");
        let queries =
            format!("meta l4proto {{ tcp, udp }} th dport 53 meta nfproto @lease {sender}");
        let containers = CONTAINER_BRIDGES
            .map(|name| format!("iifname \"{name}\" {queries} jump queries; "))
            .concat();
        format!(
            "add table inet {table}
delete table inet {table}
table inet {table} {{
  set lease {{ type nf_proto; flags timeout; elements = {{ ipv4 {timeout}, ipv6 {timeout} }}; }}
  chain deny {{ meta l4proto tcp reject with tcp reset; drop; }}
  chain queries {{
    meta mark & {UNCAPTURED_MARK:#x} == {UNCAPTURED_MARK:#x} accept
    oifname {{ \"lo\", \"{ifname}\" }} accept
    {rules}
  }}
  chain output {{ type filter hook output priority 1; {queries} jump queries; }}
  chain forward {{ type filter hook forward priority 1; {containers} }}
}}
"
        )
    }

    fn name_rules(&self, phase: Phase) -> Vec<String> {
        let exempt = self.exempt.iter().filter_map(|name| qname_match(name));
        let mut rules =
            Vec::from_iter(exempt.map(|name| format!("meta l4proto udp {name} accept")));
        // In the other phases, the exit node's own guard applies.
        if self.blocks_all && phase == Phase::Down {
            rules.push("goto deny".to_owned());
            return rules;
        }
        for domain in self.domains.iter().take(DOMAINS_MAX) {
            let matches = (0..=PREFIX_BYTES_MAX)
                .filter_map(|prefix| name_match(domain, QNAME_OFFSET + prefix));
            rules.extend(matches.map(|name| name + " goto deny"));
        }
        rules
    }
}

/// Removes the table of the tunnel with this UDP port.
pub async fn remove_name_guard(port: u16) {
    let is_handed_over = IS_HANDED_OVER.lock().await;
    if !*is_handed_over {
        remove_table(&table(port)).await;
    }
}

pub(super) fn table(port: u16) -> FilterTable {
    FilterTable::new(format!("cvlan-names-{port}"))
}

/// Matches a UDP query for exactly this name, in any case. Returns `None` if the name is too long for nftables.
pub(super) fn qname_match(name: &str) -> Option<String> {
    name_match(name, QNAME_OFFSET)
}

/// Matches a name that begins `start` bytes into the UDP or TCP header.
fn name_match(name: &str, start: usize) -> Option<String> {
    let mut wire = Vec::new();
    for label in name.split('.').chain([""]) {
        wire.push((u8::try_from(label.len()).ok()?, u8::MAX));
        let mask = |byte: u8| if byte.is_ascii_alphabetic() { !0x20 } else { u8::MAX };
        wire.extend(label.bytes().map(|byte| (byte & mask(byte), mask(byte))));
    }
    let parts = wire.chunks(MATCH_BYTES_MAX).enumerate().map(|(index, chunk)| {
        let (offset, bits) = ((start + index * MATCH_BYTES_MAX) * 8, chunk.len() * 8);
        let append = |number: u128, byte: &u8| number << 8 | u128::from(*byte);
        let value = chunk.iter().map(|(value, _)| value).fold(0, append);
        let mask = chunk.iter().map(|(_, mask)| mask).fold(0, append);
        format!("@th,{offset},{bits} & {mask:#x} == {value:#x}")
    });
    (start + wire.len() <= MATCH_OFFSET_MAX).then(|| parts.collect::<Vec<_>>().join(" "))
}
