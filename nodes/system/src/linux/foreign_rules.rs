//! The routing rules of other programs that precede the tunnel's.
//!
//! The kernel puts a rule without a priority directly before the first existing one. A VPN such as wg-quick would thus
//! take the CVLAN's packets if it starts later. Its rules move to the place that they get if it starts first.

use super::netlink::Netlink;
use crate::routing::{RouteTarget, RoutingPlan, ShadowedRoute};
use ipnet::IpNet;
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

/// The priorities that the kernel derives from those of a tunnel.
const DERIVED: Range<u32> = 5160..5180;
/// The priority of a tunnel's last rule.
const OWN_LAST: u32 = 5183;
/// Maximum number of routes of one family that are checked.
const CHECKED_ROUTES_MAX: usize = 256;
/// Documentation addresses (RFC 5737, RFC 3849), which stand for the internet in a route lookup.
const INTERNET: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Moves those rules behind the tunnel's, and keeps their order.
pub(super) fn move_behind(netlink: &Netlink, plan: &RoutingPlan, ipv6: bool) -> io::Result<()> {
    let rules = netlink.dump_rules(ipv6)?;
    let is_derived = |rule: &&RuleMessage| is_foreign(rule) && DERIVED.contains(&priority(rule));
    let derived: Vec<&RuleMessage> = rules.iter().filter(is_derived).collect();
    let next = rules.iter().map(priority).find(|priority| *priority > OWN_LAST);
    let free = OWN_LAST + 1..next.unwrap_or_default();
    // An exit node and a full tunnel would each route the other's packets. `find_shadowed` reports that conflict.
    let would_loop = !plan.internet.is_empty() && derived.iter().copied().any(is_catch_all);
    if would_loop || free.len() < derived.len() {
        return Ok(());
    }

    for (rule, to) in derived.into_iter().rev().zip(free.rev()) {
        let mut moved = rule.clone();
        moved.attributes.retain(|attribute| !matches!(attribute, RuleAttribute::Priority(_)));
        moved.attributes.push(RuleAttribute::Priority(to));
        // The copy comes first, so the other VPN leaks nothing.
        netlink.change(Message::NewRule(moved.clone()), NLM_F_CREATE)?;
        if netlink.change(Message::DelRule(rule.clone()), 0).is_err() {
            // Its owner has removed it, or another tunnel has moved it.
            return netlink.change(Message::DelRule(moved), 0);
        }
        tracing::info!(from = priority(rule), to, "moved a routing rule of another program");
    }
    Ok(())
}

/// Asks the kernel where a program's packets go. Returns the first route that another program's rule overrides.
pub(super) fn find_shadowed(
    netlink: &Netlink,
    device: u32,
    plan: &RoutingPlan,
    ipv6: bool,
) -> Option<ShadowedRoute> {
    let mut rules = netlink.dump_rules(ipv6).ok()?;
    rules.retain(|rule| is_foreign(rule) && priority(rule) < DERIVED.end);
    if rules.is_empty() {
        return None;
    }

    let routes =
        plan.routes.keys().filter_map(|prefix| Some((*prefix, prefix.hosts().next_back()?)));
    let internet =
        INTERNET.into_iter().filter_map(|ip| Some((IpNet::new(ip, 0).ok()?.trunc(), ip)));
    let samples = internet.chain(routes).filter(|(_, address)| address.is_ipv6() == ipv6);
    let local = Vec::from_iter(plan.local.iter().copied());
    samples.take(CHECKED_ROUTES_MAX).find_map(|(prefix, address)| {
        let table = netlink.table_bypassing(device, address)?;
        let rule =
            rules.iter().find(|rule| rule.attributes.contains(&RuleAttribute::Table(table)))?;
        let is_private = plan.target(address, &local) != RouteTarget::Outside;
        is_private.then(|| ShadowedRoute { prefix, priority: priority(rule) })
    })
}

fn priority(rule: &RuleMessage) -> u32 {
    let found = rule.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::Priority(priority) => Some(*priority),
        _ => None,
    });
    found.unwrap_or_default()
}

/// A tunnel marks its rules as the kernel's. Before Linux 4.17 no rule has a protocol, and none counts as foreign.
fn is_foreign(rule: &RuleMessage) -> bool {
    rule.attributes.iter().any(
        |attribute| matches!(attribute, RuleAttribute::Protocol(by) if *by != RouteProtocol::Kernel),
    )
}

/// Returns true if the rule looks up all packets in a table, or all but some.
fn is_catch_all(rule: &RuleMessage) -> bool {
    let has_no_selector = rule.attributes.iter().all(|attribute| {
        matches!(
            attribute,
            RuleAttribute::Table(_)
                | RuleAttribute::Priority(_)
                | RuleAttribute::Protocol(_)
                | RuleAttribute::SuppressPrefixLen(_)
        )
    });
    let is_inverted = rule.header.flags.contains(RuleFlags::Invert);
    rule.header.action == RuleAction::ToTable && (has_no_selector || is_inverted)
}
