//! Evaluates the filters' entries for single packets.

use super::*;
use vpp_api_client::acl::IpProto;
use vpp_api_client::ip::FibPath;

const UPLINK: u32 = 1;
const LAN: u32 = 2;
const LAB: u32 = 3;
const WIREGUARD: u32 = 9;
const ROUTER: &str = "203.0.113.9";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn underlay() -> Underlay {
    let attached = |interface| FibPath::via(interface, ip("0.0.0.0"));
    let routes = [
        ("0.0.0.0/0", FibPath::host(0, ip("192.0.2.1"))),
        ("192.0.2.0/24", attached(UPLINK)),
        ("172.30.1.0/24", attached(LAN)),
        ("172.30.2.0/24", attached(LAB)),
        ("172.30.8.0/21", FibPath::host(0, ip("172.30.1.254"))),
        ("fd30::/62", attached(LAN)),
    ];
    let interfaces = [(UPLINK, "192.0.2.3"), (LAN, "172.30.1.1"), (LAB, "172.30.2.1")];
    Underlay {
        interfaces: interfaces.map(|(index, address)| (index, vec![ip(address)])).into(),
        routes: routes.map(|(prefix, path)| (net(prefix), vec![path])).into(),
        other_tables: [(7, vec![ip("10.9.0.1")])].into(),
        uses_ike_ports: false,
    }
}

fn exposure() -> Exposure {
    let sources = BTreeSet::from([net("172.30.0.0/16"), net("fd30::/56")]);
    let site = Site { source: ip("192.0.2.3"), ..Site::incomplete() };
    Exposure {
        ranges: [(net("10.20.0.0/24"), sources.clone()), (net("fd20::/64"), sources)].into(),
        sites: [((0, ROUTER.parse().unwrap()), site)].into(),
        listens_for_ike: true,
        addresses: [(0, [ip("10.20.0.1"), ip("fd20::1")].into())].into(),
    }
}

/// Returns true if the interface's filter drops a UDP packet.
fn drops(underlay: &Underlay, exposure: &Exposure, packet: (u32, &str, &str, u16)) -> bool {
    let (interface, from, to, port) = packet;
    let entries = match interface {
        WIREGUARD => rules::for_wireguard(0, underlay, exposure),
        _ => rules::for_operator_interface(interface, underlay, exposure),
    };
    let matches = |entry: &&AclRule| {
        let ports = entry.dstport_or_icmpcode_first..=entry.dstport_or_icmpcode_last;
        network(entry.src_prefix).contains(&ip(from))
            && network(entry.dst_prefix).contains(&ip(to))
            && (entry.proto == IpProto::ANY || ports.contains(&port))
    };
    entries.iter().find(matches).is_some_and(|entry| entry.is_permit == AclAction::Deny)
}

#[test]
fn a_packet_enters_only_by_the_interface_that_leads_to_its_source() {
    for (packet, is_dropped) in [
        ((LAN, "172.30.1.7", "10.20.0.5", 80), false),
        ((UPLINK, "172.30.1.7", "10.20.0.5", 80), true),
        ((LAB, "172.30.1.7", "10.20.0.5", 80), true),
        ((LAB, "172.30.2.7", "10.20.0.5", 80), false),
        // Behind a router on the LAN.
        ((LAN, "172.30.9.7", "10.20.0.5", 80), false),
        ((UPLINK, "172.30.9.7", "10.20.0.5", 80), true),
        // Only the default route leads there.
        ((UPLINK, "172.30.77.7", "10.20.0.5", 80), false),
        ((LAN, "172.30.77.7", "10.20.0.5", 80), true),
        ((LAN, "fd30:0:0:3::7", "fd20::5", 80), false),
        ((LAN, "fd30:0:0:4::7", "fd20::5", 80), true),
        ((UPLINK, "fd30::7", "fd20::5", 80), true),
        ((WIREGUARD, "::10.20.0.9", "fd20::5", 80), true),
        // The operator's own traffic.
        ((UPLINK, "172.30.1.7", "172.30.2.7", 80), false),
        ((UPLINK, "198.51.100.1", "172.30.1.7", 500), false),
    ] {
        assert_eq!(drops(&underlay(), &exposure(), packet), is_dropped, "{packet:?}");
    }
}

#[test]
fn only_complete_sites_reach_ike() {
    let from_site = (UPLINK, ROUTER, "192.0.2.3", 500);
    let from_stranger = (UPLINK, "203.0.113.8", "192.0.2.3", 4500);
    for (packet, is_dropped) in [
        (from_site, false),
        (from_stranger, true),
        ((UPLINK, "203.0.113.8", "192.0.2.3", 51820), false),
        ((UPLINK, ROUTER, "172.30.1.1", 500), true),
        ((LAN, "172.30.1.7", "10.20.0.1", 500), true),
        ((WIREGUARD, "10.20.0.9", "10.20.0.1", 500), true),
        ((WIREGUARD, "fd20::9", "fe80::1", 500), true),
        ((WIREGUARD, "10.20.0.9", "172.30.1.1", 4500), true),
        ((WIREGUARD, "10.20.0.9", "10.20.0.5", 500), false),
        ((WIREGUARD, "fd20::9", "ff02::1", 500), true),
        ((UPLINK, "fe80::7", "ff02::1", 500), true),
        ((UPLINK, "192.0.2.7", "255.255.255.255", 4500), true),
        ((UPLINK, "192.0.2.7", "224.0.0.5", 89), false),
        ((LAN, "172.30.1.7", "10.9.0.1", 500), true),
    ] {
        assert_eq!(drops(&underlay(), &exposure(), packet), is_dropped, "{packet:?}");
    }

    for changing in [
        Exposure::default().during_change_to(exposure()),
        exposure().during_change_to(Exposure::default()),
    ] {
        assert!(drops(&underlay(), &changing, from_site));
        assert!(drops(&underlay(), &changing, (UPLINK, "172.30.1.7", "10.20.0.5", 80)));
    }
    assert!(!drops(&underlay(), &exposure().during_change_to(exposure()), from_site));

    let with_own_ipsec = Underlay { uses_ike_ports: true, ..underlay() };
    assert!(!drops(&with_own_ipsec, &exposure(), from_stranger));
}

#[test]
fn the_network_of_an_interface_that_is_down_does_not_enter_by_the_default_route() {
    let mut underlay = underlay();
    underlay.add_interface(4, 0, &[net("172.30.77.1/24")]);
    assert!(drops(&underlay, &exposure(), (UPLINK, "172.30.77.7", "10.20.0.5", 80)));
}
