//! Keeps packets from the machine's CVLAN addresses in the tunnel.
//!
//! A connection can outlive its route. Its packets then still enter the tunnel, which rejects them. Otherwise they would
//! leave by the default route, unencrypted. New connections get another source address, and use the machine's own network.

use super::netlink::{MAIN, Netlink, Rule, RuleSelector};
use super::routing::MARK;
use crate::routing::wide_prefix_len;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

const PRIORITY: u32 = 5181;

/// The rules that come before the rule for the source's table: for the tunnel's own packets, and for the specific routes.
fn exceptions(source: IpAddr) -> [Rule; 2] {
    let main = |selector, suppress_length| Rule {
        table: MAIN,
        priority: PRIORITY,
        selector,
        suppress_length,
    };
    [
        main(RuleSelector::MarkedSource(source, MARK), None),
        main(RuleSelector::Source(source), Some(wide_prefix_len(source.is_ipv6()))),
    ]
}

/// Makes `sources` the only addresses of this family whose packets are looked up in `table`.
pub(super) fn set(
    netlink: &Netlink,
    table: u32,
    sources: &BTreeSet<IpAddr>,
    follows_main: bool,
    ipv6: bool,
) -> io::Result<()> {
    let rule = |source| Rule {
        table,
        priority: PRIORITY,
        selector: RuleSelector::Source(source),
        suppress_length: None,
    };
    for source in netlink.rule_sources(table, ipv6)? {
        if !sources.contains(&source) {
            exceptions(source).iter().try_for_each(|rule| netlink.rule_remove(rule, ipv6))?;
            netlink.rule_remove(&rule(source), ipv6)?;
        }
    }
    for source in sources.iter().copied().filter(|source| source.is_ipv6() == ipv6) {
        let [marked, specific] = exceptions(source);
        if !follows_main {
            netlink.rule_remove(&specific, ipv6)?;
        }
        // Rules of one priority apply in the order of their creation, and an older version may have left the last one.
        for exception in [marked].into_iter().chain(follows_main.then_some(specific)) {
            if netlink.rule_create(&exception, ipv6)? {
                netlink.rule_remove(&rule(source), ipv6)?;
            }
        }
        netlink.rule_add(&rule(source), ipv6)?;
    }
    Ok(())
}
