//! The rules and routes that lead DNS queries into a tunnel's device.
//!
//! ```text
//!  rule 5170  from programs or containers; unmarked; UDP to port 53  ─► TABLE_UDP: the name servers
//!             the same for TCP                                       ─► TABLE_TCP
//! ```
//! A rule without routes has no effect. So name resolution works once a killed process's device is gone, even if an
//! older version creates the same device. Each tunnel of a machine takes its own priority.

use super::dns_device::QueryDevice;
use super::netlink::{DnsSelector, Netlink, Rule, RuleSelector};
use super::routing::{for_families, has_port_rules, table_set};
use crate::dns_capture::CaptureRoutes;
use rustix::net::netdevice::{index_to_name, name_to_index};
use rustix::net::{AddressFamily, SocketType, socket};
use std::io;
use std::ops::RangeInclusive;

/// Packets with this mark skip the capture of every tunnel, and are otherwise routed like unmarked ones.
pub const UNCAPTURED_MARK: u32 = 0x1074;
/// Marks the responses of a captured IPv6 server while they pass the firewall.
pub const RESPONSE_MARK: u32 = 0x1075;
const RESPONSE_PRIORITY: u32 = 5179;
const PRIORITIES: RangeInclusive<u32> = 5170..=5177;
/// Base table ids, to which the tunnel's UDP port is added.
const TABLE_UDP: u32 = 5_000_000;
const TABLE_TCP: u32 = 6_000_000;

pub(super) fn is_capture_table(table: u32) -> bool {
    [TABLE_UDP, TABLE_TCP].iter().any(|base| u16::try_from(table.wrapping_sub(*base)).is_ok())
}

/// The capture of one tunnel. It keeps no state, so it also repairs what another process has left.
pub struct CaptureRouting {
    ifname: String,
    port: u16,
}

impl CaptureRouting {
    /// For the tunnel with this device and UDP port.
    pub fn new(ifname: &str, port: u16) -> Self {
        Self { ifname: ifname.to_owned(), port }
    }

    /// Reconciles the kernel's rules and routes of one address family.
    pub fn set(&self, desired: &CaptureRoutes, ipv6: bool) -> io::Result<()> {
        // An older kernel ignores the port, and would capture all traffic to a name server.
        if !has_port_rules() {
            let reason = "routing rules for ports need Linux 4.17 or later";
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        let netlink = Netlink::open()?;
        let device =
            name_to_index(socket(AddressFamily::INET, SocketType::DGRAM, None)?, &self.ifname)?;
        let (own, others) = self.read_rules(&netlink)?;
        let priority = choose_priority(&own, &others).ok_or_else(|| {
            io::Error::other(format!("{} other tunnels already capture DNS", PRIORITIES.count()))
        })?;
        let mut rules = Vec::new();
        for (is_tcp, routes) in [(false, &desired.udp), (true, &desired.tcp)] {
            let table = self.table(is_tcp);
            table_set(&netlink, device, table, routes, ipv6)?;
            let sources = desired.sources.iter().filter(|it| it.network.addr().is_ipv6() == ipv6);
            rules.extend(sources.map(|source| {
                let selector = RuleSelector::Dns(DnsSelector { source: source.clone(), is_tcp });
                Rule { table, priority, selector, suppress_length: None }
            }));
        }
        // Additions come first, so that no query escapes during a change.
        for rule in rules.iter().filter(|rule| !own.contains(rule)) {
            netlink.rule_add(rule, ipv6)?;
        }
        let mut stale = own.iter().filter(|rule| is_ipv6(rule) == ipv6 && !rules.contains(rule));
        stale.try_for_each(|rule| netlink.rule_remove(rule, ipv6))
    }

    /// Removes all rules and routes, also after the device is gone.
    pub fn release(&self) -> io::Result<()> {
        let netlink = Netlink::open()?;
        QueryDevice::clean_up(&self.ifname);
        for rule in self.read_rules(&netlink)?.0 {
            netlink.rule_remove(&rule, is_ipv6(&rule))?;
        }
        for_families(|ipv6| {
            let clear = |is_tcp| table_set(&netlink, 0, self.table(is_tcp), &<_>::default(), ipv6);
            clear(false).and(clear(true)).map(drop)
        })
    }

    /// The device of the running tunnel whose rules follow this tunnel's. It sees a query only if this tunnel passes it on.
    pub fn next_device(&self) -> io::Result<Option<String>> {
        let netlink = Netlink::open()?;
        let (own, mut others) = self.read_rules(&netlink)?;
        let Some(priority) = own.first().map(|rule| rule.priority) else { return Ok(None) };
        let is_for_all = |rule: &Rule| selector(rule).is_some_and(|it| it.source.port.is_none());
        others.retain(|rule| rule.priority > priority && is_for_all(rule));
        others.sort_by_key(|rule| rule.priority);
        for rule in others {
            if let Some(device) = netlink.table_device(rule.table, is_ipv6(&rule))? {
                let socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
                return Ok(Some(index_to_name(socket, device)?));
            }
        }
        Ok(None)
    }

    fn table(&self, is_tcp: bool) -> u32 {
        u32::from(self.port) + if is_tcp { TABLE_TCP } else { TABLE_UDP }
    }

    /// The capture rules of this tunnel, and those of other tunnels.
    fn read_rules(&self, netlink: &Netlink) -> io::Result<(Vec<Rule>, Vec<Rule>)> {
        let mut rules = Vec::new();
        for_families(|ipv6| netlink.dns_rules(ipv6).map(|found| rules.extend(found)))?;
        rules.retain(|rule| PRIORITIES.contains(&rule.priority));
        let tables = [false, true].map(|is_tcp| self.table(is_tcp));
        Ok(rules.into_iter().partition(|rule| tables.contains(&rule.table)))
    }
}

/// firewalld's IPv6 reverse-path filter looks up a response's source with its mark, but without ports.
pub(super) fn response_rule(port: u16) -> Rule {
    Rule {
        table: TABLE_UDP + u32::from(port),
        priority: RESPONSE_PRIORITY,
        selector: RuleSelector::Marked(RESPONSE_MARK),
        suppress_length: None,
    }
}

fn selector(rule: &Rule) -> Option<&DnsSelector> {
    match &rule.selector {
        RuleSelector::Dns(selector) => Some(selector),
        _ => None,
    }
}

fn is_ipv6(rule: &Rule) -> bool {
    selector(rule).is_some_and(|selector| selector.source.network.addr().is_ipv6())
}

/// A tunnel keeps its priority. If two have taken the same one, the tunnel with the higher port moves.
fn choose_priority(own: &[Rule], others: &[Rule]) -> Option<u32> {
    let port = |rule: &Rule| rule.table % (TABLE_TCP - TABLE_UDP);
    let is_kept = |own: &&Rule| {
        !others.iter().any(|other| other.priority == own.priority && port(other) < port(own))
    };
    let is_free = |priority: &u32| others.iter().all(|other| other.priority != *priority);
    own.iter().find(is_kept).map(|rule| rule.priority).or_else(|| { PRIORITIES }.find(is_free))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tunnel_ends_up_with_its_own_priority() {
        let rules = |all: &[(u32, u32)]| -> Vec<Rule> {
            let selector = RuleSelector::Unmarked(0);
            let rule = Rule { table: 0, priority: 0, selector, suppress_length: None };
            all.iter().map(|&(priority, table)| Rule { priority, table, ..rule.clone() }).collect()
        };
        let full: Vec<_> = PRIORITIES.map(|priority| (priority, TABLE_UDP + priority)).collect();
        for (own, others, expected) in [
            (&[][..], &[][..], Some(5170)),
            (&[], &[(5170, TABLE_UDP + 9)], Some(5171)),
            (&[(5173, TABLE_UDP + 2)], &[], Some(5173)),
            (&[(5170, TABLE_TCP + 2)], &[(5170, TABLE_UDP + 3)], Some(5170)),
            (&[(5170, TABLE_UDP + 2)], &[(5170, TABLE_TCP + 1)], Some(5171)),
            (&[], &full, None),
        ] {
            assert_eq!(
                choose_priority(&rules(own), &rules(others)),
                expected,
                "{own:?} {others:?}"
            );
        }
    }
}
