//! Lets private routes, and the public routes of containers and other VPNs, precede an exit node while they exist.
//!
//! All tunnels of a machine share these rules. Version 0.6 deletes them, as it does those of `allow_blocked_replies`.

use super::netlink::{MAIN, Netlink, Rule, RuleSelector};
use cvlan_base::net::internet::is_private;
use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use std::collections::BTreeSet;
use std::io;

const PRIORITY: u32 = 5182;
/// The kernel scans all rules for each lookup. Beyond this number, the whole main table precedes the exit node.
pub(super) const RULES_MAX: usize = 256;

pub(super) fn set(netlink: &Netlink, desired: &BTreeSet<IpNet>, ipv6: bool) -> io::Result<()> {
    let mut missing = desired.clone();
    missing.retain(|prefix| prefix.addr().is_ipv6() == ipv6 && desired.len() <= RULES_MAX);
    for rule in netlink.dump_rules(ipv6)? {
        if read_prefix(&rule).is_some_and(|prefix| !missing.remove(&prefix)) {
            netlink.change(Message::DelRule(rule), 0)?;
        }
    }
    missing.into_iter().try_for_each(|prefix| {
        let selector = RuleSelector::Destination(prefix);
        let suppress_length = prefix.prefix_len().checked_sub(1);
        netlink.rule_add(&Rule { table: MAIN, priority: PRIORITY, selector, suppress_length }, ipv6)
    })
}

/// Call this when the tunnel stops. An announced private route would otherwise precede the blocked prefixes.
pub(super) fn release_private(netlink: &Netlink, ipv6: bool) -> io::Result<()> {
    let mut rules = netlink.dump_rules(ipv6)?;
    rules.retain(|rule| read_prefix(rule).is_some_and(is_private));
    rules.into_iter().try_for_each(|rule| netlink.change(Message::DelRule(rule), 0))
}

/// Returns `None` for any other kind of rule.
pub(super) fn read_prefix(rule: &RuleMessage) -> Option<IpNet> {
    let own = [
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::Protocol(RouteProtocol::Kernel),
        RuleAttribute::FwMask(0),
    ];
    let destination = rule.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::Destination(address) => IpNet::new(*address, rule.header.dst_len).ok(),
        _ => None,
    });
    destination.filter(|_| own.iter().all(|attribute| rule.attributes.contains(attribute)))
}
