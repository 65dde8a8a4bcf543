//! Narrows the routes into the tunnel to the addresses that the lock lists. No I/O.
//!
//! ```text
//!  the file lists an address            its route
//!  for the route's router           ─►  stays
//!  only for other peers             ─►  becomes a reject route, so that no packet leaves unencrypted
//!  for no peer                      ─►  is ignored
//! ```
//! Narrowing the result again changes nothing, so the saved routes pass here too.

use super::config::{RemoteSubnet, Routes};
use crate::lock::LockFile;
use cvlan_link::networks::is_internet;
use cvlan_tunnel::PublicKey;
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use uuid::Uuid;

pub(super) fn narrow(
    routes: &mut Routes,
    lock: &LockFile,
    key_of: impl Fn(Uuid) -> Option<PublicKey>,
) {
    // A router has no reject route for its prefix, unless the lock keeps it from being the router.
    routes.rejected.extend(routes.consent.unlisted.keys().filter(|it| !is_internet(it)));
    routes.rejected.extend(routes.standby.extract_if(.., |it| !lock.allows_route(*it)));
    narrow_subnets(routes, lock, &key_of);

    for sites in [&mut routes.translation.remote, &mut routes.translation.remote_inbound] {
        *sites =
            IpNet::aggregate(&sites.iter().flat_map(|it| lock.listed_parts(*it, None)).collect());
    }
    // The selection stays, because only a user may end the kill switch.
    if let Some(exit) = &mut routes.exit
        && !key_of(exit.router).is_some_and(|key| lock.table.has_key(&key))
    {
        exit.internet.clear();
    }
}

/// For a damaged file, which does not say what is private. Only the routes that were ignored before stay outside the tunnel.
pub(super) fn narrow_as_before(routes: &mut Routes, previous: &Routes) {
    let ignored = &previous.consent.ignored;
    let routed = BTreeSet::from_iter(previous.behind.iter().map(|it| &it.network));
    let current = routes.behind.iter().map(|it| &it.network).chain(&routes.rejected);
    let added = current.filter(|it| !ignored.contains(it) && !routed.contains(it));
    routes.rejected = Vec::from_iter(BTreeSet::from_iter(added.chain(&previous.rejected).copied()));
    routes.behind.clone_from(&previous.behind);
    routes.consent.ignored.clone_from(ignored);
}

fn narrow_subnets(
    routes: &mut Routes,
    lock: &LockFile,
    key_of: &dyn Fn(Uuid) -> Option<PublicKey>,
) {
    // The longest prefix comes first, because it wins.
    let mut candidates = BTreeMap::<_, Vec<Uuid>>::new();
    let rank = |prefix: IpNet| (Reverse(prefix.prefix_len()), prefix);
    for RemoteSubnet { network, router } in routes.behind.drain(..) {
        candidates.entry(rank(network)).or_default().push(router);
    }
    for prefix in routes.rejected.drain(..) {
        candidates.entry(rank(prefix)).or_default();
    }

    let served = Vec::from_iter(routes.served_subnets());
    let is_in_exit_line = |it: &IpNet| matches!(lock.table.routers_of(*it), Some((0, [_, ..])));
    routes.consent.exit_subnets.retain(is_in_exit_line);
    let mut table = RouteTable::default();
    for ((_, prefix), routers) in candidates {
        // This machine reaches the subnets that it serves directly, not as a part of a wider route.
        let is_remote =
            |part: &IpNet| !served.iter().any(|own| own.contains(part) && prefix.contains(own));
        for (router, key) in routers.iter().filter_map(|id| Some((*id, key_of(*id)?))) {
            for part in lock.listed_parts(prefix, Some(&key)) {
                if part == prefix || is_remote(&part) {
                    table.add(part, Some(router));
                }
            }
        }
        let carried = routes.consent.exit_subnets.iter().copied().filter(|it| prefix.contains(it));
        for part in carried.chain(lock.listed_parts(prefix, None)).filter(is_remote) {
            if table.add(part, None) {
                routes.consent.unlisted_routers.extend(routers.first().map(|id| (part, *id)));
            }
        }
        // A translating router rejects its own published prefix.
        if routes.translation.maps().any(|it| it.from == prefix) {
            table.add(prefix, None);
        }
        if !table.0.contains_key(&prefix) {
            routes.consent.ignored.insert(prefix);
        }
    }

    routes.consent.exit_subnets = table.0.keys().copied().filter(is_in_exit_line).collect();
    for (network, router) in table.0 {
        match router {
            Some(router) => routes.behind.push(RemoteSubnet { network, router }),
            None => routes.rejected.push(network),
        }
    }
}

/// The router of each prefix; `None` for a reject route.
#[derive(Default)]
struct RouteTable(BTreeMap<IpNet, Option<Uuid>>);

impl RouteTable {
    /// Returns false if an earlier entry covers the prefix.
    fn add(&mut self, prefix: IpNet, router: Option<Uuid>) -> bool {
        let is_covered =
            successors(Some(prefix), IpNet::supernet).any(|it| self.0.contains_key(&it));
        !is_covered && self.0.insert(prefix, router).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;

    /// `PREFIX=N` leads to router N, and a bare prefix is a reject route.
    fn parse(text: &str) -> Routes {
        let mut routes = Routes::default();
        for word in text.split_whitespace() {
            match word.split_once('=') {
                Some((prefix, n)) => {
                    let router = Uuid::from_bytes([n.parse().unwrap(); 16]);
                    routes.behind.push(RemoteSubnet { network: prefix.parse().unwrap(), router });
                }
                None => routes.rejected.push(word.parse().unwrap()),
            }
        }
        routes
    }

    #[test]
    fn a_subnet_of_an_exit_line_stays_in_the_tunnel_after_a_failover() {
        let mut exit_subnets = BTreeSet::new();
        for (listed, given, expected) in [
            ("0.0.0.0/0", "192.0.2.0/24=3", ""),
            ("0.0.0.0/0", "192.0.2.0/24=2", "192.0.2.0/24=2"),
            ("0.0.0.0/0", "192.0.2.0/24=3", "192.0.2.0/24"),
            ("0.0.0.0/0", "192.0.2.0/24", "192.0.2.0/24"),
            ("0.0.0.0/0", "", ""),
            ("0.0.0.0/0", "192.0.2.0/24=3", ""),
            ("0.0.0.0/0", "192.0.2.0/24=2", "192.0.2.0/24=2"),
            ("100.64.0.2", "192.0.2.0/24=3", ""),
        ] {
            let text = format!("self 100.64.0.3\ngw {} {listed}", BASE64.encode([2; 32]));
            let lock = LockFile::parse(text.as_bytes()).unwrap();
            let (mut routes, expected) = (parse(given), parse(expected));
            routes.consent.exit_subnets = exit_subnets;
            narrow(&mut routes, &lock, |id| Some([id.as_bytes()[0]; 32]));
            assert_eq!(
                (routes.behind, routes.rejected),
                (expected.behind, expected.rejected),
                "{given}"
            );
            exit_subnets = routes.consent.exit_subnets;
        }
    }

    #[test]
    fn only_listed_addresses_enter_the_tunnel() {
        let [nas, gw] = [1, 2].map(|n| BASE64.encode([n; 32]));
        let text = format!(
            "self 100.64.0.3 10.7.0.0/24
            nas {nas} 10.1.0.0/16 10.2.0.9 10.7.0.0/24 fd01::/64
            gw {gw} 0.0.0.0/0"
        );
        let lock = LockFile::parse(text.as_bytes()).unwrap();
        for (given, expected) in [
            ("10.1.0.0/16=1 10.1.5.0/24", "10.1.0.0/16=1 10.1.5.0/24"),
            ("10.3.0.0/16=1 10.4.0.0/16=3 10.5.0.0/16 fd02::/64=1", ""),
            // The file lists only a part.
            ("10.2.0.0/24=1 fd01::/48=1", "10.2.0.9/32=1 fd01::/64=1"),
            ("10.0.0.0/8=1 10.2.0.0/24", "10.1.0.0/16=1 10.2.0.9/32"),
            ("10.0.0.0/14=3 10.1.0.0/16=1 10.2.0.0/24=1", "10.1.0.0/16=1 10.2.0.9/32=1"),
            // A failover to an unlisted router.
            ("10.1.0.0/16=3", "10.1.0.0/16"),
            ("10.1.0.0/16=3 10.1.0.0/16=1", "10.1.0.0/16=1"),
            // This machine is a standby router.
            ("10.7.0.0/24=1", "10.7.0.0/24=1"),
            ("10.7.0.0/24=3", ""),
            // An exit node's line covers its own public subnets.
            ("192.0.2.0/24=2 10.9.0.0/16=2 198.51.100.0/24=1 203.0.113.0/24", "192.0.2.0/24=2"),
            ("172.0.0.0/11=2", "172.0.0.0/12=2"),
        ] {
            let expected = parse(expected);
            let mut routes = parse(given);
            routes.standby.push("10.7.0.0/24".parse().unwrap());
            for pass in ["map", "saved state"] {
                narrow(&mut routes, &lock, |id| Some([id.as_bytes()[0]; 32]));
                assert_eq!(routes.behind, expected.behind, "{pass}: {given}");
                assert_eq!(routes.rejected, expected.rejected, "{pass}: {given}");
            }
        }
    }
}
