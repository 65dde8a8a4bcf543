//! Confines the IPv4 packets that arrive on an interface to this machine and its tunnels.
//!
//! A subnet router's packet filter does the same, but a firewall reload removes it for a moment.

use super::netlink::{KernelRoute, Netlink, RouteKind, Rule, RuleSelector};
use crate::routing::RouteTarget;
use ipnet::Ipv4Net;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use std::io;

/// Follows the rule for the CVLAN's routes.
const PRIORITY: u32 = 5181;
/// All tunnels of a machine share this table.
const TABLE: u32 = 7_000_000;

/// Adds or removes the rule for an interface.
pub fn confine_forwarding(interface: &str, is_confined: bool) -> io::Result<()> {
    let netlink = Netlink::open()?;
    let selector = RuleSelector::InputInterface(interface.to_owned());
    let rule = Rule { table: TABLE, priority: PRIORITY, selector, suppress_length: None };
    if is_confined {
        netlink.route_add(0, &reject_route(), None)?;
        return netlink.rule_add(&rule, false);
    }

    netlink.rule_remove(&rule, false)?;
    if read_rules(&netlink)?.is_empty() { release(&netlink) } else { Ok(()) }
}

/// Removes all rules, including those of an earlier process. A running tunnel restores its own.
pub(super) fn release(netlink: &Netlink) -> io::Result<()> {
    for rule in read_rules(netlink)? {
        netlink.change(Message::DelRule(rule), 0)?;
    }
    netlink.route_remove(0, &reject_route())
}

fn read_rules(netlink: &Netlink) -> io::Result<Vec<RuleMessage>> {
    let mut rules = netlink.dump_rules(false)?;
    rules.retain(|rule| rule.attributes.contains(&RuleAttribute::Table(TABLE)));
    Ok(rules)
}

fn reject_route() -> KernelRoute {
    KernelRoute {
        table: TABLE,
        range: Ipv4Net::default().into(),
        kind: RouteKind::To(RouteTarget::Unreachable),
    }
}
