//! Keeps packets from the machine's address on a local network on that network, although the CVLAN routes a part of it.
//!
//! A neighbour's connection, such as an administrator's SSH session, thus gets its replies. A new connection has no
//! source address yet, and enters the tunnel.

use super::netlink::{MAIN, Netlink, Rule, RuleSelector};
use super::routing::{for_families, has_port_rules};
use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use std::collections::BTreeSet;
use std::io;

const PRIORITY: u32 = 5178;
/// Follows the rules for the CVLAN's addresses, and precedes the blocked routes.
const PRIORITY_BLOCKED: u32 = 5182;

/// All tunnels of a machine share these rules. Each one restores those that it needs.
pub(super) fn set(
    netlink: &Netlink,
    before: &BTreeSet<IpNet>,
    desired: &BTreeSet<IpNet>,
) -> io::Result<()> {
    // The rules of version 0.6 have no destination, so any longer route takes their packets.
    for_families(|ipv6| remove_rules(netlink, ipv6, |rule| rule.header.dst_len == 0))?;
    for address in before.difference(desired) {
        netlink.rule_remove(&rule(address), address.addr().is_ipv6())?;
    }
    desired
        .iter()
        .try_for_each(|address| netlink.rule_add(&rule(address), address.addr().is_ipv6()))
}

/// Lets hosts in these subnets connect with TCP while no daemon runs, so that an administrator can repair the machine.
/// The caller first marks the SYN of each new connection, which the rules would match if its socket is bound.
///
/// The next daemon deletes the rules, even version 0.6: `exempt_transports` deletes each unknown rule of this priority that has a mark.
pub fn allow_blocked_replies(subnets: &[IpNet]) -> io::Result<()> {
    let netlink = Netlink::open()?;
    subnets.iter().filter(|_| has_port_rules()).try_for_each(|subnet| {
        let selector = RuleSelector::OpenTcp(*subnet);
        let rule =
            Rule { table: MAIN, priority: PRIORITY_BLOCKED, selector, suppress_length: None };
        netlink.rule_add(&rule, subnet.addr().is_ipv6())
    })
}

/// Removes all rules, including those of an earlier process.
pub(super) fn release(netlink: &Netlink, ipv6: bool) -> io::Result<()> {
    remove_rules(netlink, ipv6, |_| true)
}

fn remove_rules(
    netlink: &Netlink,
    ipv6: bool,
    is_stale: fn(&RuleMessage) -> bool,
) -> io::Result<()> {
    let own = [RuleAttribute::Priority(PRIORITY), RuleAttribute::Protocol(RouteProtocol::Kernel)];
    let mut rules = netlink.dump_rules(ipv6)?;
    rules.retain(|rule| {
        is_stale(rule) && own.iter().all(|attribute| rule.attributes.contains(attribute))
    });
    rules.into_iter().try_for_each(|rule| netlink.change(Message::DelRule(rule), 0))
}

fn rule(address: &IpNet) -> Rule {
    Rule {
        table: MAIN,
        priority: PRIORITY,
        selector: RuleSelector::OnLink(*address),
        suppress_length: address.prefix_len().checked_sub(1),
    }
}
