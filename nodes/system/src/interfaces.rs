//! This machine's network interfaces: its candidate endpoints and its directly connected networks.
//!
//! ```text
//!  NICs, and interfaces stacked on them     ─► endpoints, networks
//!  bridges of containers, dummies           ─► networks; endpoints where there is nothing else
//!  tunnels                                  ─► neither
//! ```

use crate::platform;
use cvlan_base::net::scope::AddressScope;
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

pub use crate::platform::{
    NameServerWatch, confirm_neighbours, first_name_server, has_carrier, has_default_route,
    host_addresses, interface_exists, is_ipv6_off, is_uplink_down, name_servers, packets_of,
    policy_egress, resolve_neighbour, resolved_servers, search_domains,
};

/// Maximum number of reported endpoints, matching the controller's limit.
pub const ENDPOINTS_MAX: usize = cvlan_base::name::ENDPOINTS_MAX;

/// What an interface connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InterfaceKind {
    /// A physical network with other machines.
    Network,
    /// This host's containers and virtual machines. Their addresses repeat on every host.
    Host,
    /// A tunnel or overlay.
    Tunnel,
}

/// An address of an interface that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub interface: String,
    pub kind: InterfaceKind,
    /// The address, with its prefix length.
    pub net: IpNet,
    /// The address is temporary or deprecated, or failed duplicate address detection.
    pub transient: bool,
}

/// The machine's attachment to a physical network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalNetwork {
    pub interface: String,
    /// The machine's addresses there, with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// The gateway of the default route comes first, and IPv4 before IPv6.
    pub next_hops: Vec<IpAddr>,
    /// How often the link has gone down or come up.
    pub carrier_changes: u64,
}

/// A snapshot of the interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interfaces {
    /// Excludes loopback addresses.
    pub(crate) addresses: Vec<InterfaceAddress>,
    /// MAC address of the first network card.
    pub(crate) mac: [u8; 6],
    /// Next-hop routers, each with its interface.
    pub(crate) routers: Vec<(String, IpAddr)>,
    /// The IPv4 routes without a next hop, such as those into a WireGuard or PPP device.
    pub(crate) on_link: Vec<(String, IpNet)>,
}

impl Interfaces {
    pub fn read() -> io::Result<Self> {
        platform::interfaces_read()
    }

    /// Hardware address of the first network card, as `aa:bb:cc:dd:ee:ff`; zeros if there is none.
    pub fn mac(&self) -> String {
        self.mac.map(|byte| format!("{byte:02x}")).join(":")
    }

    /// Candidate endpoints for a socket on `port`. Public addresses come first, and the families
    /// alternate so that neither fills the list.
    pub fn endpoints(&self, ifname: &str, port: u16) -> Vec<SocketAddr> {
        let of = |kind| {
            let found = self.reachable(ifname).filter(move |found| found.kind == kind);
            found.filter(|found| !found.transient).map(|found| found.net.addr())
        };
        let mut addresses: Vec<IpAddr> = of(InterfaceKind::Network).collect();
        if addresses.is_empty() {
            addresses.extend(of(InterfaceKind::Host));
        }
        let mut seen = BTreeMap::<(AddressScope, bool), usize>::new();
        addresses.sort_by_cached_key(|address| {
            let nth = seen.entry((AddressScope::of(*address), address.is_ipv6())).or_default();
            *nth += 1;
            (Reverse(AddressScope::of(*address)), *nth, address.is_ipv6())
        });
        addresses.iter().take(ENDPOINTS_MAX).map(|ip| SocketAddr::new(*ip, port)).collect()
    }

    /// The sorted interface addresses with their prefixes, excluding `ifname` and other tunnels.
    pub fn networks(&self, ifname: &str) -> Vec<IpNet> {
        self.networks_of(ifname, |kind| kind != InterfaceKind::Tunnel)
    }

    /// The physical networks on which the machine has an address.
    pub fn local_networks(&self, ifname: &str) -> Vec<LocalNetwork> {
        let mut addresses = BTreeMap::<&str, Vec<IpNet>>::new();
        for found in self.reachable(ifname).filter(|found| found.kind == InterfaceKind::Network) {
            addresses.entry(found.interface.as_str()).or_default().push(found.net);
        }
        let network = |(interface, addresses): (&str, Vec<IpNet>)| {
            let mut next_hops = Vec::new();
            for (through, router) in &self.routers {
                if through == interface && !next_hops.contains(router) {
                    next_hops.push(*router);
                }
            }
            let carrier_changes = platform::carrier_changes(interface);
            LocalNetwork { interface: interface.to_owned(), addresses, next_hops, carrier_changes }
        };
        addresses.into_iter().map(network).collect()
    }

    /// The sorted addresses of tunnels other than `ifname`.
    pub fn tunnels(&self, ifname: &str) -> Vec<IpNet> {
        self.networks_of(ifname, |kind| kind == InterfaceKind::Tunnel)
    }

    /// Returns true if an interface other than `ifname` is on a network that overlaps `network`. A container bridge
    /// or a VPN that lies inside `network` does not count, because it comes and goes while the rest stays reachable.
    pub fn is_connected_to(&self, network: &IpNet, ifname: &str) -> bool {
        self.addresses.iter().filter(|found| found.interface != ifname).any(|found| {
            let own = found.net.trunc();
            own.contains(network) || found.kind == InterfaceKind::Network && network.contains(&own)
        })
    }

    /// The egress interfaces for `network`, excluding `ifname`. These are the directly connected
    /// ones, plus those with a router or an on-link route if they do not cover the whole network.
    pub fn egress_interfaces(&self, network: &IpNet, ifname: &str) -> BTreeSet<String> {
        let others = self.addresses.iter().filter(|found| found.interface != ifname);
        let connected = others.filter(|found| {
            let own = found.net.trunc();
            own.contains(network) || network.contains(&own)
        });
        let connected: Vec<&InterfaceAddress> = connected.collect();
        let mut names: BTreeSet<String> =
            connected.iter().map(|found| found.interface.clone()).collect();
        if !connected.iter().any(|found| found.net.contains(network)) {
            let ipv6 = network.addr().is_ipv6();
            let through = self
                .routers
                .iter()
                .filter(|(interface, router)| interface != ifname && router.is_ipv6() == ipv6);
            names.extend(through.map(|(interface, _)| interface.clone()));
            let on_link = self.on_link.iter().filter(|(interface, prefix)| {
                interface != ifname && (prefix.contains(network) || network.contains(prefix))
            });
            names.extend(on_link.map(|(interface, _)| interface.clone()));
        }
        names
    }

    /// The interface on whose link this host is, with this machine's address there.
    pub fn link_of(&self, host: IpAddr) -> Option<(&str, IpNet)> {
        let mut links = self.reachable("").filter(|found| found.kind != InterfaceKind::Tunnel);
        links.find(|found| found.net.contains(&host)).map(|it| (it.interface.as_str(), it.net))
    }

    /// The networks of this host's containers and virtual machines, each with its interface.
    pub fn container_networks(&self) -> BTreeSet<(String, IpNet)> {
        let inside = self.reachable("").filter(|found| found.kind == InterfaceKind::Host);
        inside.map(|found| (found.interface.clone(), found.net.trunc())).collect()
    }

    /// The bridges of guests that count as uplinks, because a guest is a next hop.
    pub fn routed_guest_bridges(&self) -> BTreeSet<&str> {
        let uplinks = BTreeSet::from_iter(self.routers.iter().map(|(name, _)| name.as_str()));
        uplinks.into_iter().filter(|it| platform::is_guest_bridge(it)).collect()
    }

    /// The networks whose gateway this machine seems to be: it forwards packets, and its next hops are on other interfaces.
    pub fn downstream_networks(&self) -> Vec<IpNet> {
        let is_downstream = |found: &&InterfaceAddress| {
            found.kind == InterfaceKind::Network
                && self.routers.iter().all(|(interface, _)| *interface != found.interface)
                && self
                    .reachable(&found.interface)
                    .any(|other| other.kind == InterfaceKind::Network)
                && platform::is_forwarding(found.net.addr().is_ipv6())
        };
        self.reachable("").filter(is_downstream).map(|found| found.net.trunc()).collect()
    }

    /// The interfaces that lead to no physical network: tunnels, and the bridges of containers.
    pub fn internal_names(&self) -> BTreeSet<String> {
        let internal = self.addresses.iter().filter(|found| found.kind != InterfaceKind::Network);
        internal.map(|found| found.interface.clone()).collect()
    }

    /// Returns true if an interface has this address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|found| found.net.addr() == address)
    }

    /// The interfaces that have this address.
    pub fn names_with(&self, address: IpAddr) -> BTreeSet<String> {
        let owners = self.addresses.iter().filter(|found| found.net.addr() == address);
        owners.map(|found| found.interface.clone()).collect()
    }

    /// This machine's next-hop routers, excluding those behind `ifname`.
    pub fn routers(&self, ifname: &str) -> Vec<IpAddr> {
        let through = self.routers.iter().filter(|(interface, _)| interface != ifname);
        through.map(|(_, router)| *router).collect()
    }

    fn networks_of(&self, ifname: &str, filter: impl Fn(InterfaceKind) -> bool) -> Vec<IpNet> {
        let found = self.reachable(ifname).filter(|found| filter(found.kind));
        found.map(|found| found.net).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Addresses with more than link-local scope.
    fn reachable(&self, ifname: &str) -> impl Iterator<Item = &InterfaceAddress> {
        let others = self.addresses.iter().filter(move |found| found.interface != ifname);
        others.filter(|found| AddressScope::of(found.net.addr()) > AddressScope::Link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ifaces(addresses: &[(&str, InterfaceKind, &str)]) -> Interfaces {
        let found = addresses.iter().map(|(name, kind, net)| {
            let (interface, transient) = ((*name).to_owned(), net.contains(":dead:"));
            InterfaceAddress { interface, kind: *kind, net: net.parse().unwrap(), transient }
        });
        let mac = [0, 1, 2, 0xa, 0xb, 0xff];
        Interfaces { addresses: found.collect(), mac, ..Interfaces::default() }
    }

    #[test]
    fn packets_for_a_network_leave_by_an_interface_in_it_or_to_a_router() {
        use InterfaceKind::Network;
        let mut machine = ifaces(&[
            ("lan", Network, "192.168.1.7/24"),
            ("wan", Network, "203.0.113.7/24"),
            ("cvlan0", Network, "10.20.0.2/24"),
        ]);
        machine.routers = vec![("wan".to_owned(), "203.0.113.1".parse().unwrap())];
        machine.on_link = [("wg0", "10.8.0.0/24"), ("cvlan0", "10.20.0.0/24")]
            .map(|(name, prefix)| (name.to_owned(), prefix.parse().unwrap()))
            .into();
        for (network, expected) in [
            ("192.168.1.0/24", "lan"),
            ("192.168.1.128/25", "lan"),
            ("192.168.0.0/16", "lan wan"),
            ("172.16.0.0/24", "wan"),
            ("10.8.0.128/25", "wan wg0"),
            ("10.0.0.0/8", "wan wg0"),
            ("fd01::/64", ""),
        ] {
            let egress_interfaces = machine.egress_interfaces(&network.parse().unwrap(), "cvlan0");
            assert_eq!(texts(egress_interfaces.into_iter().collect()), expected, "{network}");
        }
    }

    #[test]
    fn only_a_physical_network_connects_a_machine_to_a_wider_prefix() {
        use InterfaceKind::{Host, Network, Tunnel};
        let machine = ifaces(&[
            ("lan", Network, "192.168.1.7/24"),
            ("podman0", Host, "10.88.0.1/16"),
            ("tun0", Tunnel, "10.8.0.2/24"),
        ]);
        for (network, expected) in [
            ("192.168.1.128/25", true),
            ("192.168.0.0/16", true),
            ("10.88.0.0/16", true),
            ("10.8.0.0/24", true),
            ("10.0.0.0/8", false),
        ] {
            let is_connected = machine.is_connected_to(&network.parse().unwrap(), "cvlan0");
            assert_eq!(is_connected, expected, "{network}");
        }
    }

    fn texts<T: ToString>(list: Vec<T>) -> String {
        list.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn endpoints_are_reachable_addresses_widest_scope_first() {
        use InterfaceKind::{Host, Network, Tunnel};
        let docker: Vec<String> = (17..32).map(|n| format!("172.{n}.0.1/16")).collect();
        let mut machine: Vec<_> = docker.iter().map(|net| ("br-1", Host, net.as_str())).collect();
        machine.extend([
            ("eth0", Network, "10.1.0.7/24"),
            ("eth0", Network, "169.254.3.3/16"),
            ("eth0", Network, "fe80::7/64"),
            ("eth0", Network, "fd01::7/64"),
            ("eth0", Network, "2a00::7/64"),
            ("eth0", Network, "2a00::dead:1/64"),
            ("eth0", Network, "2a00::8/64"),
            ("eth0", Network, "8.8.4.4/24"),
            ("cvlan0", Tunnel, "10.0.0.2/24"),
            ("cvlan1", Tunnel, "10.30.0.2/24"),
            ("wg0", Tunnel, "2a00:1::1/64"),
        ]);
        let machine = ifaces(&machine);
        assert_eq!(
            texts(machine.endpoints("cvlan0", 1)),
            "8.8.4.4:1 [2a00::7]:1 [2a00::8]:1 10.1.0.7:1 [fd01::7]:1"
        );
        assert_eq!(texts(machine.tunnels("cvlan0")), "10.30.0.2/24 2a00:1::1/64");
        assert_eq!(machine.networks("cvlan0").len(), 15 + 6);
        let alone = ifaces(&[("docker0", Host, "172.17.0.1/16"), ("wg0", Tunnel, "10.9.0.1/24")]);
        assert_eq!(texts(alone.endpoints("cvlan0", 1)), "172.17.0.1:1");
    }

    #[test]
    fn no_family_fills_the_list() {
        use InterfaceKind::Network;
        let nets: Vec<String> = (1..=40).map(|n| format!("10.0.{n}.1/24")).collect();
        let mut many: Vec<_> = nets.iter().map(|net| ("eth0", Network, &**net)).collect();
        many.push(("eth0", Network, "fd01::7/64"));
        let endpoints = ifaces(&many).endpoints("cvlan0", 1);
        assert_eq!(endpoints.len(), ENDPOINTS_MAX);
        assert!(endpoints.contains(&"[fd01::7]:1".parse().unwrap()), "{endpoints:?}");
        assert_eq!(ifaces(&many).mac(), "00:01:02:0a:0b:ff");
        assert_eq!(Interfaces::default().mac(), "00:00:00:00:00:00");
    }
}
