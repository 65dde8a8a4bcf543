//! The routing rules of other programs that precede the tunnel's.
//!
//! The kernel puts a rule without a priority directly before the first existing one. A VPN such as wg-quick would thus
//! take the CVLAN's packets if it starts later. Its rules move to the place that they get if it starts first.

use super::deferred_rules;
use super::netlink::{DEFAULT, MAIN, Netlink};
use crate::routing::{RouteTarget, RoutingPlan, ShadowedRoute};
use ipnet::IpNet;
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

/// The priorities that the kernel derives from those of a tunnel.
const DERIVED: Range<u32> = 5160..5180;
/// The priority of the first rules for an exit node.
const EXIT_FIRST: u32 = 5181;
/// The priority of the exceptions to an exit node.
const EXIT_EXCEPTIONS: u32 = 5182;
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
    // An exit node would take the packets of a full tunnel that does not mark them. `find_shadowed` reports that conflict.
    let would_loop = !plan.internet.is_empty()
        && derived.iter().copied().any(is_catch_all)
        && transport_marks(&rules).is_empty();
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

/// Keeps the encrypted packets of a full tunnel away from an exit node. Each would otherwise carry the other's.
/// The tunnel to the exit node then runs inside the other VPN, as it does for any peer.
pub(super) fn exempt_transports(netlink: &Netlink, ipv6: bool) -> io::Result<()> {
    let rules = netlink.dump_rules(ipv6)?;
    let own = rules.iter().filter(|rule| !is_foreign(rule) && priority(rule) == EXIT_EXCEPTIONS);
    // The rule for the reverse path exists while any tunnel of the machine uses an exit node.
    let is_reverse_path = |rule: &RuleMessage| {
        let has_port = |it: &RuleAttribute| matches!(it, RuleAttribute::SourcePortRange(_));
        !is_foreign(rule) && priority(rule) == EXIT_FIRST && rule.attributes.iter().any(has_port)
    };
    let has_exit = rules.iter().any(is_reverse_path);
    let mut missing = if has_exit { transport_marks(&rules) } else { BTreeSet::new() };
    for rule in own.filter(|rule| !is_inverted(rule) && deferred_rules::read_prefix(rule).is_none())
    {
        if mark_of(rule).is_some_and(|mark| !missing.remove(&mark)) {
            netlink.change(Message::DelRule(rule.clone()), 0)?;
        }
    }

    for Mark { value, mask } in missing {
        let mut rule = RuleMessage::default();
        rule.header.family = if ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
        rule.header.action = RuleAction::ToTable;
        rule.attributes = vec![
            RuleAttribute::Table(MAIN),
            RuleAttribute::Priority(EXIT_EXCEPTIONS),
            RuleAttribute::Protocol(RouteProtocol::Kernel),
            RuleAttribute::FwMark(value),
            RuleAttribute::FwMask(mask),
        ];
        netlink.change(Message::NewRule(rule), NLM_F_CREATE)?;
    }
    Ok(())
}

/// Returns true if another program selects an IPv4 table by a mark, as a transparent proxy does. With `src_valid_mark`,
/// the reverse-path filter would use that table too, and drop the program's packets.
pub(super) fn routes_by_mark(netlink: &Netlink) -> io::Result<bool> {
    let selects_own_table = |rule: &RuleMessage| {
        rule.header.action == RuleAction::ToTable
            && ![MAIN, DEFAULT].iter().any(|it| selects(rule, *it))
    };
    let is_by_mark =
        |rule: &RuleMessage| is_foreign(rule) && !is_inverted(rule) && mark_of(rule).is_some();
    Ok(netlink.dump_rules(false)?.iter().any(|rule| is_by_mark(rule) && selects_own_table(rule)))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    value: u32,
    mask: u32,
}

/// The marks with which full tunnels skip their own tables: `not fwmark` as in wg-quick, or `lookup main` as in Tailscale.
fn transport_marks(rules: &[RuleMessage]) -> BTreeSet<Mark> {
    let foreign =
        || rules.iter().filter(|rule| is_foreign(rule) && priority(rule) >= DERIVED.start);
    let last =
        foreign().filter(|rule| is_catch_all(rule) && !selects(rule, MAIN)).map(priority).max();
    let exceptions = foreign()
        .filter(|rule| Some(priority(rule)) <= last && is_inverted(rule) != selects(rule, MAIN));
    exceptions.filter_map(mark_of).collect()
}

fn mark_of(rule: &RuleMessage) -> Option<Mark> {
    let mut mark = Mark { value: 0, mask: u32::MAX };
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::FwMark(value) => mark.value = *value,
            RuleAttribute::FwMask(mask) => mark.mask = *mask,
            _ => {}
        }
    }
    (mark.value != 0).then_some(mark)
}

fn selects(rule: &RuleMessage, table: u32) -> bool {
    rule.attributes.contains(&RuleAttribute::Table(table))
}

fn is_inverted(rule: &RuleMessage) -> bool {
    rule.header.flags.contains(RuleFlags::Invert)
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
    if rules.is_empty() && plan.internet.is_empty() {
        return None;
    }

    let routes =
        plan.routes.keys().filter_map(|prefix| Some((*prefix, prefix.hosts().next_back()?)));
    let internet =
        INTERNET.into_iter().filter_map(|ip| Some((IpNet::new(ip, 0).ok()?.trunc(), ip)));
    let samples = internet.chain(routes).filter(|(_, address)| address.is_ipv6() == ipv6);
    let local = Vec::from_iter(plan.local.iter().copied());
    samples.take(CHECKED_ROUTES_MAX).find_map(|(prefix, address)| {
        let table = netlink.table_bypassing(device, address, 0)?;
        let priority = rules.iter().find(|rule| selects(rule, table)).map(priority);
        // OpenVPN covers the internet with two routes of the main table, which count as local networks.
        let has_cause = priority.is_some() || table == MAIN && prefix.prefix_len() == 0;
        let is_private = plan.target(address, &local) != RouteTarget::Outside;
        (has_cause && is_private).then_some(ShadowedRoute { prefix, priority })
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
    rule.header.action == RuleAction::ToTable && (has_no_selector || is_inverted(rule))
}
