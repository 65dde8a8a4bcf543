//! The networks with public addresses to which this machine belongs. An exit node does not count them as the internet.
//!
//! The kernel queues a notification as a part of each change. A caller that refreshes before it forwards a packet therefore
//! knows every network that the machine had when the packet arrived.

use crate::interfaces::{Interfaces, host_addresses};
use crate::platform::{FeedRoute, RouteFeed};
use cvlan_base::net::internet::{is_internet_wide, is_private};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};

/// The prefix length of an IPv6 link (RFC 7421). DHCPv6 assigns addresses without it.
pub(crate) const IPV6_LINK_PREFIX_LEN: u8 = 64;

/// Empty until the first [`Self::refresh`].
#[derive(Debug)]
pub struct OwnNetworks {
    ifname: String,
    /// Older than the snapshot, so that it misses no change. `None` if the snapshot has to be read.
    feed: Mutex<Option<RouteFeed>>,
    snapshot: RwLock<Snapshot>,
}

#[derive(Debug, Default)]
struct Snapshot {
    /// Sorted and disjoint.
    prefixes: Vec<IpNet>,
    addresses: BTreeSet<IpAddr>,
}

impl OwnNetworks {
    /// `ifname` is the machine's own tunnel, whose networks do not count.
    pub fn new(ifname: &str) -> Self {
        Self { ifname: ifname.to_owned(), feed: Mutex::default(), snapshot: RwLock::default() }
    }

    /// Costs one system call if nothing has changed. After an error, all addresses count as own networks until the next call.
    pub fn refresh(&self) {
        let mut feed = self.feed.lock().unwrap_or_else(PoisonError::into_inner);
        if feed.as_mut().is_some_and(|it| !it.has_changed(|it| self.snapshot().depends_on(it))) {
            return;
        }
        let read = Snapshot::read(&self.ifname);
        let mut snapshot = self.snapshot.write().unwrap_or_else(PoisonError::into_inner);
        match read {
            Ok((new_feed, new)) => (*feed, *snapshot) = (Some(new_feed), new),
            Err(error) => {
                let all = vec![Ipv4Net::default().into(), Ipv6Net::default().into()];
                if snapshot.prefixes != all {
                    tracing::warn!(
                        "cannot read the machine's networks: {error}; the exit node refuses \
                         internet traffic, and retries with each packet"
                    );
                }
                (*feed, snapshot.prefixes) = (None, all);
            }
        }
    }

    pub fn prefixes(&self) -> Vec<IpNet> {
        self.snapshot().prefixes.clone()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.snapshot().contains(address)
    }

    /// Returns true if an interface has the address.
    pub fn is_host_address(&self, address: IpAddr) -> bool {
        self.snapshot().addresses.contains(&address)
    }

    fn snapshot(&self) -> RwLockReadGuard<'_, Snapshot> {
        self.snapshot.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Snapshot {
    fn read(ifname: &str) -> io::Result<(RouteFeed, Self)> {
        let mut feed = RouteFeed::open(ifname)?;
        let interfaces = Interfaces::read()?;
        let (links, tunnels) = (interfaces.networks(ifname), interfaces.tunnels(ifname));
        // `interfaces` omits the loopback interface, where a routed host has its public addresses.
        let mut addresses = host_addresses()?;
        let in_cvlan = interfaces.addresses.iter().filter(|it| it.interface == ifname);
        let in_cvlan = Vec::from_iter(in_cvlan.map(|it| it.net.addr()));
        addresses.retain(|it| !it.is_loopback() && !in_cvlan.contains(it));
        let snapshot = Self { addresses, prefixes: Vec::new() };

        let mut networks = BTreeSet::from_iter(links.into_iter().map(link_prefix).chain(tunnels));
        feed.visit_routes(|route| {
            networks.extend(snapshot.is_own(route).then_some(route.prefix));
            networks.extend(route.next_hop.map(IpNet::from));
        })?;
        let prefixes = IpNet::aggregate(&networks.into_iter().filter(is_public_site).collect());
        Ok((feed, Self { prefixes, ..snapshot }))
    }

    /// A home router announces its delegated prefix as a route that contains the machine's address (RFC 7084, L-3).
    fn is_own(&self, FeedRoute { prefix, is_attached, .. }: &FeedRoute) -> bool {
        (*is_attached || self.addresses.iter().any(|it| prefix.contains(it)))
            && is_public_site(prefix)
    }

    /// Returns false for the routine updates of a BGP router.
    fn depends_on(&self, route: &FeedRoute) -> bool {
        self.is_own(route)
            || route.prefix.prefix_len() == 0
            || route.next_hop.is_some_and(|it| is_public_site(&it.into()) && !self.contains(it))
    }

    fn contains(&self, address: IpAddr) -> bool {
        let index = self.prefixes.partition_point(|it| it.broadcast() < address);
        self.prefixes.get(index).is_some_and(|it| it.contains(&address))
    }
}

fn link_prefix(own: IpNet) -> IpNet {
    IpNet::new(own.addr(), own.prefix_len().min(IPV6_LINK_PREFIX_LEN)).unwrap_or(own)
}

fn is_public_site(prefix: &IpNet) -> bool {
    !is_internet_wide(*prefix) && !is_private(*prefix)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::namespaces::{Netns, ip};
    use rustix::thread::move_into_link_name_space;
    use std::os::fd::AsFd;

    #[test]
    fn the_next_refresh_knows_each_change() {
        let Some(host) = Netns::new("own") else {
            return cvlan_testkit::skip("no network namespaces can be made here");
        };
        let netns = std::fs::File::open(format!("/run/netns/{}", host.0)).unwrap();
        move_into_link_name_space(netns.as_fd(), None).unwrap();
        let run = |command: &str| ip(&format!("-n {} {command}", host.0));
        run("link add lan up type veth peer name cvlan0");
        run("link set cvlan0 up");
        run("addr add 192.168.1.2/24 dev lan");

        let own = OwnNetworks::new("cvlan0");
        for (commands, expected) in [
            ("addr add 198.51.100.2/24 dev lan", "[198.51.100.0/24]"),
            ("addr add 2001:db8::2/128 dev lan nodad", "[2001:db8::/64]"),
            (
                "addr add 2001:db8::2/64 dev lan; route add 2001:db8::/56 via fe80::1 dev lan",
                "[2001:db8::/56]",
            ),
            (
                "addr add 2001:db8::2/128 dev lo nodad; route add 2001:db8::/56 via fe80::1 dev lan",
                "[2001:db8::/56]",
            ),
            ("route add 198.51.100.0/24 dev lan table 7", "[198.51.100.0/24]"),
            ("route add 2001:db8::/48 dev lan table 7000", "[2001:db8::/48]"),
            (
                "route add 198.51.100.0/24 nexthop via 192.168.1.1 nexthop dev lan",
                "[198.51.100.0/24]",
            ),
            ("route add default via 198.51.100.1 dev lan onlink table 7", "[198.51.100.1/32]"),
            ("route add 198.51.100.0/24 via 192.168.1.1", "[]"),
            ("route add 198.51.100.0/24 via inet6 fe80::1 dev lan", "[]"),
            ("route add 198.51.100.0/24 dev cvlan0", "[]"),
            ("route add 198.51.100.53 dev lan table 5051820", "[]"),
            ("route add unreachable 2001:db8::/48", "[]"),
            ("route add 128.0.0.0/1 dev lan; route add 2000::/3 dev lan", "[]"),
        ] {
            own.refresh();
            commands.split("; ").for_each(run);
            own.refresh();
            assert_eq!(format!("{:?}", own.prefixes()), expected, "{commands}");
            assert!(own.prefixes().iter().all(|it| own.contains(it.broadcast())));
            commands.replace(" add ", " del ").split("; ").for_each(run);
        }
    }
}
