//! Keeps packets from the machine's CVLAN addresses in the tunnel.
//!
//! A connection can outlive its route. Its packets then still enter the tunnel, which rejects them. Otherwise they would
//! leave by the default route, unencrypted. New connections get another source address, and use the machine's own network.

use super::netlink::{MAIN, Netlink, Rule, RuleSelector};
use super::routing::MARK;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

const PRIORITY: u32 = 5181;

/// Lets replies reach containers that have a host route instead of a connected network, as pods of Calico do.
fn host_routes_rule(source: IpAddr) -> Rule {
    let selector = RuleSelector::UnmarkedSource(source, MARK);
    let suppress_length = Some(IpNet::from(source).prefix_len() - 1);
    Rule { table: MAIN, priority: PRIORITY, selector, suppress_length }
}

/// Makes `sources` the only addresses of this family whose packets look into `table`.
pub(super) fn set(
    netlink: &Netlink,
    table: u32,
    sources: &BTreeSet<IpAddr>,
    ipv6: bool,
) -> io::Result<()> {
    let rule = |selector| Rule { table, priority: PRIORITY, selector, suppress_length: None };
    // Without a mark this also matches the rule that an older version has left.
    let remove = |source| netlink.rule_remove(&rule(RuleSelector::Source(source)), ipv6);
    for source in netlink.rule_sources(table, ipv6)? {
        if !sources.contains(&source) {
            netlink.rule_remove(&host_routes_rule(source), ipv6)?;
            remove(source)?;
        }
    }
    for source in sources.iter().copied().filter(|source| source.is_ipv6() == ipv6) {
        // Rules of one priority apply in the order of their creation.
        if netlink.rule_create(&host_routes_rule(source), ipv6)? {
            remove(source)?;
        }
        netlink.rule_add(&rule(RuleSelector::UnmarkedSource(source, MARK)), ipv6)?;
    }
    Ok(())
}
