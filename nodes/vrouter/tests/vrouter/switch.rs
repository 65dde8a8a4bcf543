//! Tests the forwarding decisions of a CVLAN's switch.

use crate::devices::{self, destination, public};
use crate::process::{self, subnet_router, uses_exit};
use cvlan_proto::v1;
use cvlan_tunnel::{Config, Patch, Peer, PrefixAction, Switch, Verdict};
use cvlan_tunnel_state::access::AccessTable;
use cvlan_vrouter::switch::CvlanSwitch;
use etherparse::icmpv4::DestUnreachableHeader;
use etherparse::icmpv6::DestUnreachableCode;
use etherparse::{Icmpv4Type, Icmpv6Type, PacketBuilder, SlicedPacket, TransportSlice, ip_number};
use std::net::IpAddr;

fn peer(key: u8, addresses: &[&str]) -> Peer {
    let addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
    Peer { public_key: [key; 32], addresses, networks: Vec::new(), endpoints: Vec::new() }
}

/// The gateway is .1, the peers are 2 and 3.
fn switch() -> CvlanSwitch {
    let switch = CvlanSwitch::default();
    switch.configure(&Config {
        addresses: vec!["10.9.0.1/24".parse().unwrap(), "fd09::1/64".parse().unwrap()],
        peers: vec![peer(2, &["10.9.0.2", "fd09::2"]), peer(3, &["10.9.0.3"])],
    });
    switch
}

fn octets<const N: usize>(address: IpAddr) -> [u8; N] {
    match address {
        IpAddr::V4(v4) => v4.octets().as_slice().try_into().unwrap(),
        IpAddr::V6(v6) => v6.octets().as_slice().try_into().unwrap(),
    }
}

fn addresses(from: &str, to: &str) -> (IpAddr, IpAddr) {
    (from.parse().unwrap(), to.parse().unwrap())
}

fn ping(from: &str, to: &str) -> Vec<u8> {
    let (from, to) = addresses(from, to);
    devices::ping(from, to, 8)
}

fn udp(from: &str, to: &str) -> Vec<u8> {
    let ((from, to), mut packet) = (addresses(from, to), Vec::new());
    let payload = [0; 900];
    match to {
        IpAddr::V4(_) => {
            PacketBuilder::ipv4(octets(from), octets(to), 9).udp(5, 6).write(&mut packet, &payload)
        }
        IpAddr::V6(_) => {
            PacketBuilder::ipv6(octets(from), octets(to), 9).udp(5, 6).write(&mut packet, &payload)
        }
    }
    .unwrap();
    packet
}

fn reply_to(switch: &CvlanSwitch, packet: &[u8]) -> Vec<u8> {
    match switch.pass(packet) {
        Verdict::Reply(reply_packet) => reply_packet,
        other => panic!("expected a query response, got {other:?}"),
    }
}

#[test]
fn packets_are_forwarded_to_their_destination() {
    let switch = switch();
    let check = |packet: Vec<u8>, verdict: Verdict| {
        assert_eq!(switch.pass(&packet), verdict, "{packet:?}");
    };
    check(ping("10.9.0.2", "10.9.0.3"), Verdict::Forward);
    check(ping("fd77::3", "fd09::2"), Verdict::Forward);
    for to in ["255.255.255.255", "10.9.0.255", "224.0.0.251", "0.0.0.0"] {
        check(udp("10.9.0.2", to), Verdict::Drop);
    }
    check(udp("fd09::2", "ff02::fb"), Verdict::Drop);
    check(Vec::new(), Verdict::Drop);
    check(vec![0x45; 12], Verdict::Drop);
    check(vec![0x65; 30], Verdict::Drop);
    check(vec![0x15; 60], Verdict::Drop);
}

#[test]
fn the_gateway_answers_pings() {
    let switch = switch();
    for (from, to) in [("10.9.0.2", "10.9.0.1"), ("fd09::2", "fd09::1")] {
        let pong = reply_to(&switch, &ping(from, to));
        assert_eq!(destination(&pong), from.parse::<IpAddr>().unwrap());
        let sliced = SlicedPacket::from_ip(&pong).unwrap();
        let (echo, payload, sum, expected) = match sliced.transport.unwrap() {
            TransportSlice::Icmpv4(icmp) => {
                let Icmpv4Type::EchoReply(echo) = icmp.icmp_type() else { panic!() };
                let sum = icmp.icmp_type().calc_checksum(icmp.payload());
                (echo, icmp.payload(), icmp.checksum(), sum)
            }
            TransportSlice::Icmpv6(icmp) => {
                let Icmpv6Type::EchoReply(echo) = icmp.icmp_type() else { panic!() };
                let (from, to) = addresses(to, from);
                let sum = icmp.icmp_type().calc_checksum(octets(from), octets(to), icmp.payload());
                (echo, icmp.payload(), icmp.checksum(), sum.unwrap())
            }
            other => panic!("{other:?}"),
        };
        assert_eq!((echo.id, echo.seq, payload), (1, 8, b"hello".as_slice()), "{to}");
        assert_eq!(sum, expected, "{to}");
    }
}

#[test]
fn sender_gets_icmp_error_for_unused_address() {
    use DestUnreachableCode as V6;
    use DestUnreachableHeader as V4;
    let switch = switch();
    for (to, why) in [("10.9.0.77", V4::Host), ("8.8.8.8", V4::Network), ("10.9.0.1", V4::Port)] {
        let error = reply_to(&switch, &udp("10.9.0.2", to));
        assert_eq!((destination(&error), error.len()), ([10, 9, 0, 2].into(), 576));
        let Some(TransportSlice::Icmpv4(icmp)) = SlicedPacket::from_ip(&error).unwrap().transport
        else {
            panic!("{to}")
        };
        assert_eq!(icmp.icmp_type(), Icmpv4Type::DestinationUnreachable(why), "{to}");
        assert_eq!(destination(icmp.payload()), to.parse::<IpAddr>().unwrap(), "what it is about");
        assert_eq!(switch.pass(&ping_error(&error, to)), Verdict::Drop, "no error about one");
    }
    for (to, why) in [("fd09::77", V6::Address), ("2001:db8::1", V6::NoRoute)] {
        let error = reply_to(&switch, &udp("fd09::2", to));
        let Some(TransportSlice::Icmpv6(icmp)) = SlicedPacket::from_ip(&error).unwrap().transport
        else {
            panic!("{to}")
        };
        assert_eq!(icmp.icmp_type(), Icmpv6Type::DestinationUnreachable(why), "{to}");
    }
}

/// The same error, from a peer to `to`.
fn ping_error(error: &[u8], to: &str) -> Vec<u8> {
    let mut packet = Vec::new();
    PacketBuilder::ipv4([10, 9, 0, 2], octets(to.parse().unwrap()), 9)
        .write(&mut packet, ip_number::ICMP, &error[20..])
        .unwrap();
    packet
}

#[test]
fn icmp_errors_are_rate_limited() {
    let (switch, packet) = (switch(), udp("10.9.0.2", "10.9.0.77"));
    let started = std::time::Instant::now();
    let verdicts = (0..500).map(|_| switch.pass(&packet));
    let sent = verdicts.filter(|verdict| matches!(verdict, Verdict::Reply(_))).count();
    // At most 100 per started second.
    let seconds = started.elapsed().as_secs() as usize + 1;
    assert!((100..=100 * seconds).contains(&sent), "{sent} in {seconds} s");
}

#[test]
fn changes_move_addresses_between_peers() {
    let switch = switch();
    let forwards = |to: &str| switch.pass(&ping("192.168.1.9", to)) == Verdict::Forward;
    // 3 takes over the address of 2, which gets another one; in both orders.
    for (upserts, there) in [
        (vec![peer(3, &["10.9.0.2"]), peer(2, &["10.9.0.4"])], ["10.9.0.2", "10.9.0.4"]),
        (vec![peer(3, &["10.9.0.5"]), peer(2, &["10.9.0.2"])], ["10.9.0.5", "10.9.0.2"]),
    ] {
        switch.patch(&Patch { upserts, ..Patch::default() });
        assert!(there.iter().all(|address| forwards(address)), "{there:?}");
        assert!(!forwards("10.9.0.3"));
    }
    switch.patch(&Patch { removed: vec![[3; 32]], ..Patch::default() });
    assert!(!forwards("10.9.0.5") && forwards("10.9.0.2"));
    let addresses = Some(vec!["10.9.0.8/24".parse().unwrap()]);
    switch.patch(&Patch { addresses, ..Patch::default() });
    assert!(matches!(switch.pass(&ping("10.9.0.2", "10.9.0.8")), Verdict::Reply(_)));
}

#[test]
fn subnet_is_routed_to_its_router() {
    let switch = switch();
    let forwards = |to: &str| switch.pass(&ping("10.9.0.2", to)) == Verdict::Forward;
    let router = |key: u8, address: &str, networks: &[&str]| Peer {
        networks: networks.iter().map(|text| text.parse().unwrap()).collect(),
        ..peer(key, &[address])
    };
    assert!(!forwards("192.168.1.9"));
    let upserts = vec![router(3, "10.9.0.3", &["192.168.1.0/24", "10.0.0.0/8"])];
    switch.patch(&Patch { upserts, ..Patch::default() });
    for (to, expected) in
        [("192.168.1.9", true), ("10.1.2.3", true), ("10.9.0.77", false), ("192.168.2.9", false)]
    {
        assert_eq!(forwards(to), expected, "{to}");
    }
    // Another router takes over, and is removed.
    let upserts = vec![router(3, "10.9.0.3", &[]), router(2, "10.9.0.2", &["192.168.1.0/24"])];
    switch.patch(&Patch { upserts, ..Patch::default() });
    assert!(forwards("192.168.1.9") && !forwards("10.1.2.3"));
    switch.patch(&Patch { removed: vec![[2; 32]], ..Patch::default() });
    assert!(!forwards("192.168.1.9"));
}

#[test]
fn internet_packets_go_to_the_exit_node_of_the_device() {
    let switch = switch();
    let check = |from: &str, to: &str, exit: Option<u8>| {
        let wanted = exit.map(|key| Verdict::ForwardTo(public([key; 32])));
        let verdict = switch.pass(&udp(from, to));
        let got = Some(verdict).filter(|verdict| matches!(verdict, Verdict::ForwardTo(_)));
        assert_eq!(got, wanted, "{from} to {to}");
    };
    // An exit node is not the router of every subnet.
    let networks = vec!["0.0.0.0/0".parse().unwrap()];
    let upserts = vec![Peer { networks, ..peer(3, &["10.9.0.3"]) }];
    switch.patch(&Patch { upserts, ..Patch::default() });
    assert!(matches!(switch.pass(&udp("10.9.0.2", "8.8.8.8")), Verdict::Reply(_)));

    let exits =
        [subnet_router(3, &["0.0.0.0/0", "::/0"]), subnet_router(4, &["0.0.0.0/0", "10.0.0.0/8"])];
    let phone = |exit| v1::Peer { ipv6: "fd09::2".into(), ..uses_exit(2, exit) };
    switch.network_map().apply_full(None, &[&exits[..], &[phone(3)]].concat());
    for to in ["8.8.8.8", "203.0.113.9"] {
        check("10.9.0.2", to, Some(3));
        check("10.9.0.4", to, None);
    }
    check("fd09::2", "2606:4700::1111", Some(3));
    for to in ["10.9.0.3", "10.9.0.77", "192.168.1.1", "169.254.169.254", "10.9.0.1"] {
        check("10.9.0.2", to, None);
    }
    switch.network_map().apply_delta(None, &[phone(4)], &[]);
    check("10.9.0.2", "8.8.8.8", Some(4));
    check("fd09::2", "2606:4700::1111", None);
    // The exit node is deleted.
    switch.network_map().apply_delta(None, &[], &[uuid::Uuid::from_bytes([4; 16])]);
    check("10.9.0.2", "8.8.8.8", None);
    assert!(switch.network_map().read().has_exit_users());
    switch.network_map().apply_delta(None, &[process::peer(2)], &[]);
    assert!(!switch.network_map().read().has_exit_users());
}

#[test]
fn a_prefix_without_a_router_goes_neither_to_a_wider_route_nor_to_an_exit() {
    let switch = switch();
    let networks = vec!["192.168.0.0/16".parse().unwrap()];
    let upserts = vec![Peer { networks, ..peer(3, &["10.9.0.3"]) }];
    switch.patch(&Patch { upserts, ..Patch::default() });
    switch.network_map().apply_full(None, &[subnet_router(3, &["0.0.0.0/0"]), uses_exit(2, 3)]);
    let prefixes = ["192.168.0.0/16", "192.168.5.0/24", "203.0.113.0/24"];
    switch.set_prefixes(
        prefixes.iter().map(|it| (it.parse().unwrap(), PrefixAction::Route)).collect(),
    );
    let pass = |to: &str| switch.pass(&udp("10.9.0.2", to));
    assert_eq!(pass("192.168.1.9"), Verdict::Forward);
    assert_eq!(pass("198.51.100.9"), Verdict::ForwardTo(public([3; 32])));
    for to in ["192.168.5.9", "203.0.113.9"] {
        assert!(matches!(pass(to), Verdict::Reply(_)), "{to}");
    }
}

#[test]
fn access_rules_drop_packets_between_peers() {
    let switch = switch();
    let networks = vec!["192.168.1.0/24".parse().unwrap()];
    let router = Peer { public_key: public([3; 32]), networks, ..peer(3, &["10.9.0.3"]) };
    switch.patch(&Patch { upserts: vec![router], ..Patch::default() });
    switch.network_map().apply_full(None, &[subnet_router(3, &["0.0.0.0/0"]), uses_exit(2, 3)]);
    let end = |label: &[u8]| {
        Some(v1::AccessEnd { any_of: vec![label.to_vec()], ..v1::AccessEnd::default() })
    };
    let rule = v1::AccessRule {
        name: "logs".into(),
        ports: vec!["udp/6".into()],
        from: end(&[]),
        to: end(&[3; 8]),
        ..v1::AccessRule::default()
    };
    let access = Some(v1::AccessRules { rules: vec![rule], ..v1::AccessRules::default() });
    let own = v1::Self_ { access, ..v1::Self_::default() };
    let logs = v1::Peer { labels: Some(vec![3; 8]), ..subnet_router(3, &["0.0.0.0/0"]) };
    let map = switch.network_map();
    let mut table = AccessTable::of_gateway(map.clone());
    table.invalidate(&map.apply_delta(Some(&own), &[logs], &[]));
    table.update_filter(|filter| switch.set_filter(filter));

    let exit = || Verdict::ForwardTo(public([3; 32]));
    for (to, verdict) in
        [("10.9.0.3", Verdict::Forward), ("192.168.1.9", Verdict::Forward), ("8.8.8.8", exit())]
    {
        assert_eq!(switch.pass(&udp("10.9.0.2", to)), verdict, "{to}");
    }
    let error = reply_to(&switch, &udp("10.9.0.3", "10.9.0.2"));
    let Some(TransportSlice::Icmpv4(icmp)) = SlicedPacket::from_ip(&error).unwrap().transport
    else {
        panic!()
    };
    let why = DestUnreachableHeader::FilterProhibited;
    assert_eq!(icmp.icmp_type(), Icmpv4Type::DestinationUnreachable(why));
    assert_eq!(switch.filter_report().dropped.len(), 1);
    assert_eq!(switch.pass_again(&udp("10.9.0.3", "10.9.0.2")), Verdict::Drop);
    assert_eq!(switch.drops(), [(cvlan_tunnel::DropReason::Filtered, 1)]);
    // A router beyond the exit node reports an error from a private address.
    for (quoted, passes) in [("8.8.8.8", true), ("8.8.4.4", false)] {
        let mut error = Vec::new();
        PacketBuilder::ipv4([172, 16, 0, 1], [10, 9, 0, 2], 9)
            .icmpv4(Icmpv4Type::DestinationUnreachable(DestUnreachableHeader::Host))
            .write(&mut error, &udp("10.9.0.2", quoted)[..28])
            .unwrap();
        let expected = if passes { Verdict::Forward } else { Verdict::Drop };
        assert_eq!(switch.pass(&error), expected, "about {quoted}");
    }
    // The gateway itself replies to all machines.
    reply_to(&switch, &ping("10.9.0.3", "10.9.0.1"));
    table.invalidate(&map.apply_delta(Some(&v1::Self_::default()), &[], &[]));
    table.update_filter(|filter| switch.set_filter(filter));
    assert_eq!(switch.pass(&udp("10.9.0.3", "10.9.0.2")), Verdict::Forward);
}

#[test]
fn two_cvlans_with_the_same_range_are_isolated() {
    let (one, other) = (switch(), CvlanSwitch::default());
    other.configure(&Config {
        addresses: vec!["10.9.0.1/24".parse().unwrap()],
        peers: vec![peer(4, &["10.9.0.4"])],
    });
    for (to, expected) in [("10.9.0.3", [true, false]), ("10.9.0.4", [false, true])] {
        let packet = ping("192.168.1.9", to);
        let got = [&one, &other].map(|switch| switch.pass(&packet) == Verdict::Forward);
        assert_eq!(got, expected, "{to}");
    }
}

#[test]
fn a_dns_only_device_reaches_no_peer_and_no_private_name() {
    let switch = switch();
    let map = switch.network_map();
    crate::dns::fill(map);
    let device = v1::DnsOnlyDevice {
        wg_public_key: vec![7; 32],
        ipv4: "10.9.0.7".into(),
        ipv6: "fd09::7".into(),
    };
    let mut own = map.read().own().unwrap().clone();
    own.dns_only = Some(v1::DnsOnlyDevices { devices: vec![device] });
    map.apply_delta(Some(&own), &[], &[]);

    for (from, to) in [("10.9.0.7", "10.9.0.2"), ("fd09::7", "fd09::2"), ("10.9.0.2", "10.9.0.7")] {
        assert_ne!(switch.pass(&udp(from, to)), Verdict::Forward, "{from} to {to}");
    }
    for (from, resolves) in [("10.9.0.3", true), ("10.9.0.7", false)] {
        let query = crate::dns::query(1, "db.office.internal", domain::base::Rtype::A);
        let reply =
            reply_to(&switch, &crate::dns::packet(from.parse().unwrap(), "10.9.0.1", &query));
        assert_eq!(reply.ends_with(&[10, 9, 0, 2]), resolves, "{from}");
    }
}
