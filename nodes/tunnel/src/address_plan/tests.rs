//! Tables of local networks, and the routes that result.

use super::*;
use cvlan_base::net::internet::host_local_ranges;
use std::collections::BTreeMap;
use std::sync::Arc;

fn list<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> Vec<T> {
    text.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

/// The routes that the kernel adds for these addresses.
fn connected(addresses: &str) -> Arc<[HostRoute]> {
    let networks = list::<IpNet>(addresses).into_iter().filter(|it| !is_host(it));
    networks.map(|it| route(it.trunc(), RouteOrigin::Connected)).collect()
}

fn route(prefix: IpNet, origin: RouteOrigin) -> HostRoute {
    HostRoute {
        prefix,
        origin,
        next_hop: None,
        interface: Some("eth0".to_owned()),
        is_in_main: true,
    }
}

/// The target of the longest matching prefix.
fn target(routes: &BTreeMap<IpNet, RouteTarget>, address: &str) -> RouteTarget {
    let address: IpAddr = address.parse().unwrap();
    let found = routes.iter().filter(|(range, _)| range.contains(&address));
    let longest = found.max_by_key(|(range, _)| range.prefix_len());
    longest.map_or(RouteTarget::Outside, |(_, to)| *to)
}

struct Case<'a> {
    own: &'a str,
    peers: &'a str,
    networks: &'a str,
    required: &'a str,
    name_servers: &'a str,
    /// Addresses whose packets go into the tunnel, and those whose packets must not.
    tunneled_networks: &'a str,
    outside: &'a str,
    conflicts: &'a str,
}

const PLAIN: Case = Case {
    own: "10.20.0.2/24",
    peers: "10.20.0.3 10.20.0.4",
    networks: "192.168.1.7/24",
    required: "192.168.1.1 203.0.113.9",
    name_servers: "192.168.1.1",
    tunneled_networks: "10.20.0.3 10.20.0.4 10.20.0.99",
    outside: "192.168.1.1 10.20.1.3",
    conflicts: "",
};

#[test]
fn peers_and_required_addresses_are_reachable() {
    let own_subnet = ("10.20.0.0/24", "10.20.0.2/24");
    for (what, case, main) in [
        ("apart", PLAIN, Some(own_subnet)),
        (
            "the machine's network is around the CVLAN",
            Case {
                networks: "10.20.5.7/16",
                required: "10.20.0.1",
                tunneled_networks: "10.20.0.3 10.20.0.4",
                outside: "10.20.0.1 10.20.0.99 10.20.5.1",
                conflicts: "range_overlaps",
                ..PLAIN
            },
            None,
        ),
        (
            "it is equal, and a peer has the controller's address",
            Case {
                networks: "10.20.0.77/24",
                required: "10.20.0.3",
                tunneled_networks: "10.20.0.4",
                outside: "10.20.0.3 10.20.0.99",
                conflicts: "range_overlaps peer_address_needed",
                ..PLAIN
            },
            None,
        ),
        (
            "it is inside",
            Case {
                own: "10.0.0.2/8",
                peers: "10.0.0.3 10.1.2.3 10.1.2.1",
                networks: "10.1.2.77/24",
                required: "10.1.2.1",
                tunneled_networks: "10.0.0.3 10.1.2.3 10.9.9.9",
                outside: "10.1.2.1 10.1.2.99",
                conflicts: "range_overlaps peer_address_needed",
                ..PLAIN
            },
            None,
        ),
        (
            "a cloud's address says nothing about its network",
            Case {
                networks: "10.20.0.77/32",
                required: "10.20.0.1",
                tunneled_networks: "10.20.0.3 10.20.0.4",
                outside: "10.20.0.1 10.20.0.99",
                conflicts: "range_overlaps",
                ..PLAIN
            },
            None,
        ),
        (
            "only a name server behind the router has an address of the range",
            Case {
                name_servers: "10.20.0.53",
                tunneled_networks: "10.20.0.3 10.20.0.99",
                outside: "10.20.0.53",
                ..PLAIN
            },
            None,
        ),
        (
            "a peer is the name server",
            Case {
                name_servers: "10.20.0.3",
                tunneled_networks: "10.20.0.3",
                outside: "",
                ..PLAIN
            },
            Some(own_subnet),
        ),
        (
            "the name server has the machine's own address",
            Case {
                networks: "10.20.5.7/16",
                name_servers: "10.20.0.2",
                tunneled_networks: "10.20.0.3",
                outside: "10.20.0.2",
                conflicts: "range_overlaps own_address_needed",
                ..PLAIN
            },
            None,
        ),
        (
            "IPv6 of a network with single addresses in it",
            Case {
                own: "fd10::2/64",
                peers: "fd10::3 fd10::1",
                networks: "fd10::77/128 fd10::5:1/64 fe80::1/64",
                required: "fd10::1",
                tunneled_networks: "fd10::3",
                outside: "fd10::1 fd10::99",
                conflicts: "range_overlaps peer_address_needed",
                ..PLAIN
            },
            None,
        ),
    ] {
        let host = HostNetwork {
            networks: list(case.networks),
            controllers: list(case.required),
            name_servers: list(case.name_servers),
            ..HostNetwork::default()
        };
        let peers = list(case.peers).into_iter().collect();
        let plan = AddressPlan::new(
            &list(case.own),
            &peers,
            &BTreeSet::new(),
            &PrefixTable::default(),
            &host,
        );
        for (addresses, wanted) in
            [(case.tunneled_networks, RouteTarget::Tunnel), (case.outside, RouteTarget::Outside)]
        {
            for address in addresses.split_whitespace() {
                assert_eq!(target(&plan.routing.routes, address), wanted, "{what}: {address}");
            }
        }
        let conflicts: Vec<&str> = plan.conflicts.iter().map(Conflict::code).collect();
        assert_eq!(conflicts.join(" "), case.conflicts, "{what}");
        let (ranges, addresses) = main.map_or(("", ""), |main| main);
        assert_eq!(plan.routing.ranges, list(ranges), "{what}");
        assert_eq!(plan.has_per_peer_routes(), main.is_none(), "{what}");
        assert!(addresses.is_empty() || plan.routing.addresses == list(addresses), "{what}");
        let yields = case.conflicts.contains("own_address");
        assert_eq!(!plan.routing.yielded.is_empty(), yields, "{what}");
    }
}

#[test]
fn internet_is_reached_through_exit_node_or_not_at_all() {
    for (exit, networks, expected) in [
        (false, "0.0.0.0/0", ""),
        (true, "", "0.0.0.0/0 Unreachable, 203.0.113.9/32 Outside, ::/0 Unreachable"),
        (
            true,
            "0.0.0.0/0 192.168.1.0/24",
            "0.0.0.0/0 Unreachable, 0.0.0.0/1 Tunnel, 128.0.0.0/1 Tunnel, 192.168.1.0/24 Unreachable, \
             203.0.113.9/32 Outside, ::/0 Unreachable",
        ),
        (
            true,
            "::/0",
            "0.0.0.0/0 Unreachable, 203.0.113.9/32 Outside, ::/0 Unreachable, ::/1 Tunnel, 8000::/1 Tunnel",
        ),
    ] {
        let controllers = list("203.0.113.9");
        let host = HostNetwork { controllers, exit, ..HostNetwork::default() };
        let networks = list(networks).into_iter().collect();
        let own: Vec<IpNet> = list("10.20.0.2/24");
        let plan =
            AddressPlan::new(&own, &BTreeSet::new(), &networks, &PrefixTable::default(), &host);
        let internet = plan.routing.internet.iter();
        let shown = internet
            .filter(|(range, _)| host_local_ranges().all(|local_range| local_range != **range));
        let shown = shown.filter(|(range, _)| **range != own[0].trunc());
        let shown = shown.map(|(range, target)| format!("{range} {target:?}"));
        assert_eq!(shown.collect::<Vec<_>>().join(", "), expected);
        assert!(plan.routing.routes.keys().all(|range| range.prefix_len() > 0));
        assert!(plan.conflicts.is_empty());
    }
}

#[test]
fn machine_local_ranges_bypass_exit_node() {
    let host = HostNetwork {
        name_servers: list("172.31.0.2 169.254.7.7 fd07::53 fe80::1 9.9.9.9 10.9.0.53"),
        exit: true,
        ..HostNetwork::default()
    };
    let networks = list("0.0.0.0/0 ::/0 10.9.0.0/24").into_iter().collect();
    let plan = AddressPlan::new(
        &list("10.20.0.2/24"),
        &BTreeSet::new(),
        &networks,
        &PrefixTable::default(),
        &host,
    );
    for (expected, addresses) in [
        (RouteTarget::Tunnel, "9.9.9.9 172.31.0.3 64:ff9b::909:909 2606:4700::1111"),
        (
            RouteTarget::Outside,
            "172.31.0.2 fd07::53 169.254.7.7 169.254.8.8 168.63.129.16 239.255.255.250 \
             255.255.255.255 fe80::1 ff02::fb",
        ),
    ] {
        for address in addresses.split_whitespace() {
            assert_eq!(target(&plan.routing.internet, address), expected, "{address}");
        }
    }
}

#[test]
fn subnet_is_routed_except_for_local_addresses() {
    for (network, own, needed, tunneled_networks, outside, conflicts) in [
        ("192.168.1.0/24", "10.1.0.7/24", "10.1.0.1", "192.168.1.1 192.168.1.9", "", ""),
        // The remote LAN has the same range.
        (
            "192.168.1.0/24",
            "192.168.1.7/24",
            "192.168.1.1",
            "192.168.1.9",
            "192.168.1.1",
            "network_address_needed",
        ),
        ("192.168.1.0/24", "192.168.0.7/16", "", "192.168.1.9", "192.168.2.9", ""),
        (
            "fd01::/80",
            "fd01::7/64 fd01::8/128",
            "fd01::1",
            "fd01::9",
            "fd01::1",
            "network_address_needed",
        ),
        (
            "192.168.1.1/32",
            "192.168.1.7/24",
            "192.168.1.1",
            "",
            "192.168.1.1",
            "network_address_needed",
        ),
        (
            "192.168.0.0/16",
            "192.168.1.7/24",
            "192.168.1.1",
            "192.168.2.9",
            "192.168.1.1 192.168.1.9",
            "network_is_own",
        ),
        (
            "192.168.1.0/24",
            "10.1.0.7/24",
            "192.168.1.53",
            "192.168.1.9",
            "192.168.1.53",
            "network_address_needed",
        ),
        // A name server that is a CVLAN machine is still reached through the tunnel.
        ("10.0.0.0/8", "192.168.1.7/24", "10.20.0.3", "10.20.0.3 10.1.1.1", "", ""),
        ("fd01::/64", "fd02::7/64", "", "fd01::9", "fd02::9", ""),
    ] {
        let host = HostNetwork {
            networks: list(own),
            routes: connected(own),
            name_servers: list(needed),
            ..HostNetwork::default()
        };
        let peers = list("10.20.0.3").into_iter().collect();
        let networks = list(network).into_iter().collect();
        let plan = AddressPlan::new(
            &list("10.20.0.2/24"),
            &peers,
            &networks,
            &PrefixTable::default(),
            &host,
        );
        for (addresses, wanted) in
            [(tunneled_networks, RouteTarget::Tunnel), (outside, RouteTarget::Outside)]
        {
            for address in addresses.split_whitespace() {
                assert_eq!(
                    target(&plan.routing.routes, address),
                    wanted,
                    "{network}, {own}: {address}"
                );
            }
        }
        let parts = plan.local_parts.iter().map(|_| NETWORK_IS_OWN);
        let found: Vec<&str> = plan.conflicts.iter().map(Conflict::code).chain(parts).collect();
        assert_eq!(found.join(" "), conflicts, "{network}, {own}");
        // The tunnel's own packets to a peer in that network do not go into the tunnel.
        assert_eq!(plan.routing.ranges, list("10.20.0.0/24"), "{network}, {own}");
    }
}

#[test]
fn a_subnet_overrides_an_equal_prefix_unless_that_is_pinned() {
    for (prefers_routes, expected) in [(false, RouteTarget::Outside), (true, RouteTarget::Tunnel)] {
        let host = HostNetwork {
            networks: list("192.168.1.7/24"),
            routes: connected("192.168.1.7/24"),
            gateways: list("192.168.1.1"),
            pinned: list(if prefers_routes { "" } else { "192.168.1.0/24" }),
            ..HostNetwork::default()
        };
        let subnets = list("192.168.0.0/16 192.168.1.0/24").into_iter().collect();
        let plan =
            AddressPlan::new(&[], &BTreeSet::new(), &subnets, &PrefixTable::default(), &host);
        assert_eq!(target(&plan.routing.routes, "192.168.1.9"), expected);
        assert_eq!(target(&plan.routing.routes, "192.168.1.1"), RouteTarget::Outside);
        assert_eq!(plan.routing.overridden.len(), usize::from(prefers_routes));
    }
}

#[test]
fn no_route_overrides_a_pinned_network() {
    for (own, subnet, address) in [
        ("172.17.0.1/16", "172.17.0.0/16", "172.17.0.9"),
        ("172.17.0.1/16", "172.17.0.9/32", "172.17.0.9"),
        ("fd17::1/64", "fd17::9/128", "fd17::9"),
    ] {
        let networks: Vec<IpNet> = list(own);
        let host =
            HostNetwork { pinned: vec![networks[0].trunc()], networks, ..HostNetwork::default() };
        assert_eq!(
            target(&plan_for(subnet, &host).routes, address),
            RouteTarget::Outside,
            "{subnet}"
        );
    }
}

#[test]
fn a_blocked_network_keeps_its_gateway_and_its_replies() {
    let host = HostNetwork {
        networks: list("192.168.1.7/24"),
        routes: connected("192.168.1.7/24"),
        gateways: list("192.168.1.1"),
        blocked: list("192.168.1.0/24"),
        ..HostNetwork::default()
    };
    let plan = plan_for("192.168.0.0/16 192.168.1.50/32", &host);
    for (address, expected) in [
        ("192.168.1.9", RouteTarget::Unreachable),
        ("192.168.1.1", RouteTarget::Outside),
        ("192.168.1.50", RouteTarget::Tunnel),
    ] {
        assert_eq!(target(&plan.routes, address), expected, "{address}");
    }
    assert_eq!(Vec::from_iter(plan.overridden), host.networks);
}

#[test]
fn reservations_leave_pools_to_docker_and_libvirt() {
    let plan =
        plan_for("172.16.0.0/12 172.18.0.0/16 192.168.122.0/24 fd07::/64", &HostNetwork::default());
    assert_eq!(Vec::from_iter(plan.reserved), list("172.18.0.0/16"));
}

fn plan_for(subnets: &str, host: &HostNetwork) -> RoutingPlan {
    let subnets = list(subnets).into_iter().collect();
    AddressPlan::new(&[], &BTreeSet::new(), &subnets, &PrefixTable::default(), host).routing
}

#[test]
fn tailnet_keeps_its_addresses_unless_a_peer_shares_one() {
    use RouteTarget::{Outside, Tunnel};
    let routes = list::<IpNet>("100.64.0.4/32 100.64.0.5/32 100.64.0.6/32 100.99.0.1/32");
    let tailnet = crate::Tailnet::new(BTreeSet::from_iter(list("100.64.0.8")), routes);
    let host = HostNetwork {
        tunnels: list("100.64.0.8/32"),
        controllers: list("100.64.0.6"),
        tailnet: tailnet.into(),
        exit: true,
        ..HostNetwork::default()
    };
    let own: Vec<IpNet> = list("100.64.0.2/24");
    let peers = BTreeSet::from_iter(list("100.64.0.3 100.64.0.4 100.64.0.6"));
    let plan = AddressPlan::new(&own, &peers, &BTreeSet::new(), &PrefixTable::default(), &host);
    for (address, expected) in [
        ("100.64.0.3", Tunnel),
        ("100.64.0.4", Tunnel),
        ("100.64.0.5", Outside),
        ("100.64.0.6", Outside),
        ("100.64.0.99", Tunnel),
        ("100.99.0.1", Outside),
    ] {
        assert_eq!(plan.routing.target(address.parse().unwrap(), &[]), expected, "{address}");
    }
    let codes = Vec::from_iter(plan.conflicts.iter().map(Conflict::code));
    assert_eq!(codes, ["peer_address_needed", TAILSCALE_CONFLICT, TAILSCALE_CONFLICT]);

    // One route for the whole tailnet hides its addresses, so only the peers enter the tunnel.
    let tailnet = crate::Tailnet::new(host.tailnet.own.clone(), list::<IpNet>("100.64.0.0/10"));
    let host = HostNetwork { tailnet: tailnet.into(), ..host };
    let plan = AddressPlan::new(&own, &peers, &BTreeSet::new(), &PrefixTable::default(), &host);
    let targets = ["100.64.0.3", "100.64.0.99"].map(|it| target(&plan.routing.routes, it));
    assert_eq!(targets, [Tunnel, Outside]);
}

#[test]
fn rejected_prefix_enters_tunnel_unless_it_is_local() {
    use PrefixAction::{Local, Reject};
    use RouteTarget::{Outside, Tunnel, Unreachable};
    let prefixes = [("192.168.0.0/16", Reject), ("192.168.5.0/24", Local), ("fd05::/64", Reject)];
    let prefixes = prefixes.iter().map(|(text, action)| (text.parse().unwrap(), *action));
    let host = HostNetwork {
        networks: list("192.168.1.7/24 fd20::2/64"),
        routes: connected("192.168.1.7/24 fd20::2/64"),
        controllers: list("192.168.9.9"),
        ..HostNetwork::default()
    };
    let own: Vec<IpNet> = list("10.20.0.2/24 fd20::2/64");
    let plan =
        AddressPlan::new(&own, &BTreeSet::new(), &BTreeSet::new(), &prefixes.collect(), &host);
    for (address, with_device, without) in [
        ("192.168.2.9", Tunnel, Unreachable),
        ("fd05::9", Tunnel, Unreachable),
        ("192.168.1.9", Outside, Outside),
        ("192.168.5.9", Outside, Outside),
        ("192.168.9.9", Outside, Outside),
        ("203.0.113.9", Outside, Outside),
    ] {
        let found = [&plan.routing.routes, &plan.routing.fallback].map(|it| target(it, address));
        assert_eq!(found, [with_device, without], "{address}");
    }
    assert_eq!(Vec::from_iter(plan.conflicts.iter().map(Conflict::code)), ["range_overlaps"]);
    assert_eq!(Vec::from_iter(plan.routing.local), list("192.168.1.0/24 192.168.5.0/24 fd20::/64"));
    assert_eq!(plan.routing.sources, ["10.20.0.2".parse().unwrap()].into());
}

/// `PREFIX=ORIGIN`, with the origin's initial.
fn host_routes(text: &str) -> Arc<[HostRoute]> {
    use RouteOrigin::{Announced, Connected, Internal, Static};
    let parse = |word: &str| {
        let (prefix, initial) = word.split_once('=').unwrap();
        let origin = [Internal, Connected, Static, Announced]["ICSA".find(initial).unwrap()];
        route(prefix.parse().unwrap(), origin)
    };
    text.split_whitespace().map(parse).collect()
}

/// A machine at 10.20.0.2 with the peer 10.20.0.3.
fn assert_targets(what: &str, subnets: &str, host: &HostNetwork, [tunneled, outside]: [&str; 2]) {
    let (peers, subnets) =
        (list("10.20.0.3").into_iter().collect(), list(subnets).into_iter().collect());
    let plan =
        AddressPlan::new(&list("10.20.0.2/24"), &peers, &subnets, &PrefixTable::default(), host);
    for (addresses, expected) in [(tunneled, RouteTarget::Tunnel), (outside, RouteTarget::Outside)]
    {
        for address in list(addresses) {
            assert_eq!(plan.routing.target(address, &[]), expected, "{what}: {address}");
        }
    }
}

#[test]
fn the_longest_prefix_wins() {
    for (what, subnets, addresses, routes, expected) in [
        ("pods", "10.0.0.0/8", "", "10.42.2.0/24=I", ["10.42.3.5", "10.42.2.5"]),
        ("one address", "10.0.0.0/8", "10.2.0.2/32", "", ["10.1.0.10 10.2.0.3", ""]),
        ("no route", "10.0.0.0/8", "10.2.0.2/16", "", ["10.2.0.3", ""]),
        (
            "nested",
            "10.0.0.0/8 10.1.2.0/24",
            "",
            "10.1.0.0/16=S",
            ["10.1.2.9 10.2.0.9", "10.1.3.9"],
        ),
        ("equal and shorter", "10.1.0.0/16", "", "10.1.0.0/16=S 10.0.0.0/8=I", ["10.1.0.9", ""]),
        ("a cloud", "10.1.0.0/20", "10.1.0.5/32", "10.1.0.0/20=A", ["", "10.1.0.9"]),
        (
            "peers",
            "10.0.0.0/8",
            "",
            "10.20.0.3/32=A 10.20.0.0/16=A",
            ["10.20.0.3 10.20.0.9", "10.20.1.3"],
        ),
        ("IPv6", "fd05::/48", "fd05::7/128", "fd05:0:0:1::/64=A", ["fd05::9", "fd05:0:0:1::9"]),
    ] {
        let host = HostNetwork {
            networks: list(addresses),
            routes: host_routes(routes),
            ..HostNetwork::default()
        };
        assert_targets(what, subnets, &host, expected);
    }
}

#[test]
fn a_hostile_network_takes_nothing_from_peers_or_the_exit_node() {
    let routes = "10.1.0.0/24=C 10.2.0.0/24=A 10.3.0.0/24=S 10.4.0.0/24=I 10.20.0.3/32=A \
                  192.0.2.0/24=A 198.51.100.0/24=S 128.0.0.0/2=S 64.0.0.0/2=C";
    let host = HostNetwork {
        networks: list("10.1.0.7/24"),
        routes: host_routes(routes),
        gateways: list("10.20.0.3 203.0.113.9"),
        name_servers: list("10.5.0.53"),
        exit: true,
        ..HostNetwork::default()
    };
    let always = "10.20.0.3 192.0.2.9 203.0.113.9 129.0.0.9 65.0.0.9";
    let exposed = "10.1.0.9 10.2.0.9 10.3.0.9 10.5.0.53 198.51.100.9";
    assert_targets("default", "10.0.0.0/8 0.0.0.0/0", &host, [always, exposed]);
    let strict = HostNetwork { is_strict: true, origin_max: RouteOrigin::Internal, ..host };
    assert_targets(
        "strict",
        "10.0.0.0/8 0.0.0.0/0",
        &strict,
        [&format!("{always} {exposed}"), "10.4.0.9"],
    );
}

#[test]
fn only_accepted_prefixes_enter_the_tunnel() {
    let accepted = AcceptedRoutes::Only(list("10.1.5.0/24 192.168.0.0/16"));
    let host = HostNetwork { accepted, ..HostNetwork::default() };
    let expected = ["10.1.5.9 192.168.1.9 10.20.0.3", "10.1.6.9 192.168.2.9 172.16.0.9 fd05::9"];
    assert_targets("a list", "10.1.0.0/16 192.168.1.0/24 172.16.0.0/24 fd05::/64", &host, expected);
}
