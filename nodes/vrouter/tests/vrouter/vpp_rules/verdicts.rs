//! Compares real packets with `policy explain`, for every kind of host that a gateway connects.
//!
//! ```text
//!  ann, bob: devices ── VPP ─┬─ db: a machine ── subnets, a translated subnet, the internet
//!                            ├─ IPsec ── a site
//!                            └─ a LAN of VPP
//! ```

use super::flow::Service::{self, FragmentedUdp, Ping, Tcp, TcpFrom, Udp};
use super::flow::{End, Flow, Outcome, wait_for_outcomes};
use super::office::{Lab, Office, Plane, SITE_HOST};
use crate::namespaces::{Netns, ip};
use crate::phones::host;
use crate::probe::{inside, transfer};
use crate::real_vpp;
use crate::vpp::vrouterctl;

const SERVICES: [Service; 5] = [Tcp(80), Tcp(81), Udp(80), Udp(81), Ping];

#[test]
fn devices_follow_the_policy() {
    let Some(lab) = Lab::new("access rules between devices on VPP") else { return };
    let office = Office::start(&lab, &[]);
    let [edge] = office.start_gateway([Plane::Vpp]);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);
    let services =
        [&SERVICES[..], &[TcpFrom { source: 80, port: 50_000 }, FragmentedUdp(82)]].concat();

    // The rules, and how many services they open from ann to bob, and from bob to ann.
    let all = "allow: all, from: any, to: same-cvlan";
    let cases: [(&[&str], [usize; 2]); 6] = [
        (&[all], [7, 7]),
        (&["allow: [tcp/80, udp/81-82], from: node:ann, to: node:bob"], [4, 0]),
        (&[all, "deny: [tcp/81, udp/80], from: any, to: node:ann"], [7, 5]),
        (&["allow: tcp, from: any, except: node:ann, to: any"], [0, 4]),
        (&[], [0, 0]),
        (&[all, "deny: all, from: node:bob, to: any"], [7, 0]),
    ];
    for (rules, open) in cases {
        println!("{rules:?}");
        office.apply_rules(rules);
        let forward = office.check_flows(&ann.ends(), &bob.ends(), &services);
        let reverse = office.check_flows(&bob.ends(), &ann.ends(), &services);
        assert_eq!([forward, reverse], open.map(|count| count * 2));

        for gateway in ["10.20.0.1", "fd20::1"] {
            bob.netns.wait_until_reachable(gateway);
        }
    }

    transfer(&ann.netns, &bob.netns, &bob.phone.ipv6);
    let (code, text) = vrouterctl(&edge.dir, "diff");
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_site_follows_the_policy() {
    let Some(lab) = Lab::new("access rules of a site") else { return };
    let office = Office::start(&lab, &[]);
    let _edges = office.start_gateway([Plane::Vpp]);
    let berlin = host(&lab.net, 70);
    let _router = office.add_site(&berlin);

    check_external_host(&office, &[End::new(&berlin, SITE_HOST)]);
}

#[test]
fn a_lan_of_vpp_follows_the_policy() {
    let Some(lab) = Lab::new("access rules of VPP's own networks") else { return };
    let office = Office::start(&lab, &[]);
    let [edge] = office.start_gateway([Plane::Vpp]);

    let lan = real_vpp::attach_lan(&edge.netns, &edge.dir);
    real_vpp::commands(&edge.dir, &["set interface ip address lan0 fd30::1/64"]);
    ip(&format!("-n {} addr add fd30::10/64 dev lan0 nodad", lan.0));
    ip(&format!("-n {} route add fd20::/64 via fd30::1", lan.0));
    for prefix in ["172.30.1.0/24", "fd30::/64"] {
        office.ctl(&format!("route add {prefix} --via gateway"));
    }

    check_external_host(
        &office,
        &["172.30.1.10", "fd30::10"].map(|address| End::new(&lan, address)),
    );
}

/// Checks both directions between a host behind VPP, and two devices and a machine.
fn check_external_host(office: &Office<'_>, external: &[End<'_>]) {
    let db = host(&office.lab.net, 40);
    let _daemons = office.add_machine(&db);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);
    let nodes = [ann.ends(), bob.ends(), office.machine_ends(&db)];
    let families = external.len();
    assert_eq!(office.check_flows(external, &nodes.concat(), &SERVICES), 15 * families);

    let subnets: Vec<_> = external.iter().map(|end| format!("subnet:{}", end.address)).collect();
    office.apply_rules(&[
        &format!("allow: [tcp/80, udp/81], from: node:ann, to: {subnets:?}"),
        &format!("allow: [tcp/81, udp/80], from: {subnets:?}, to: [node:db, node:bob]"),
        "deny: udp, from: any, to: node:bob",
    ]);
    let outbound = nodes.map(|node| office.check_flows(&node, external, &SERVICES));
    assert_eq!(outbound, [3 * families, 0, 0]);
    assert_eq!(office.check_flows(external, &nodes.concat(), &SERVICES), 5 * families);
}

/// Creates a LAN behind `router`. In each of its networks the router is host 1, and the LAN has hosts 6 and 9.
fn lan_behind(router: &Netns) -> Netns {
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add lan up type veth peer name lan netns {}", router.0, lan.0));
    ip(&format!("-n {} link set lan up", lan.0));
    for (netns, number) in [(router, 1), (&lan, 6), (&lan, 9)] {
        for network in ["192.168.7", "192.168.8", "203.0.113"] {
            ip(&format!("-n {} addr add {network}.{number}/24 dev lan", netns.0));
        }
        ip(&format!("-n {} addr add fd07::{number}/64 dev lan nodad", netns.0));
    }

    inside(router, || std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1")).unwrap();
    lan
}

#[test]
fn subnets_follow_the_policy_and_the_internet_stays_closed() {
    let Some(lab) = Lab::new("access rules of subnets on VPP") else { return };
    let office = Office::start(&lab, &[]);
    let _edges = office.start_gateway([Plane::Vpp]);
    let db = host(&lab.net, 40);
    let lan = lan_behind(&db);
    let _daemons = office.add_machine(&db);
    for route in ["192.168.7.0/24", "fd07::/64", "192.168.8.0/24 --as 10.201.8.0/24", "0.0.0.0/0"] {
        office.ctl(&format!("route add {route} --via db"));
    }

    let ann = office.add_device("ann", 20);
    let plain = ["192.168.7.6", "192.168.7.9", "fd07::6", "fd07::9"].map(|at| End::new(&lan, at));
    let translated = End { local: [192, 168, 8, 9].into(), ..End::new(&lan, "10.201.8.9") };
    let hosts = [&plain[..], &[translated], &office.machine_ends(&db)].concat();
    assert_eq!(office.check_flows(&ann.ends(), &hosts, &SERVICES), 35);

    // VPP 24.10 mismatches an IPv6 prefix that does not end at a byte boundary.
    office.apply_rules(&[
        "allow: [tcp/80, udp/81], from: node:ann, to: [subnet:192.168.7.0/24, 'subnet:fd07::8/125']",
        "deny: all, from: any, to: subnet:192.168.7.6",
        "allow: tcp/81, from: node:ann, to: subnet:10.201.8.9",
        "allow: all, from: node:ann, to: internet",
    ]);
    assert_eq!(office.check_flows(&ann.ends(), &hosts, &SERVICES), 8);

    // A device on VPP cannot have an exit node, and gains none by editing its file.
    let gateway = office.gateway();
    let device = &ann.phone.device;
    let edit = [
        "set",
        device,
        "peer",
        gateway["wgPublicKey"].as_str().unwrap(),
        "allowed-ips",
        "0.0.0.0/0",
    ];
    assert!(ann.netns.command("wg").args(edit).status().unwrap().success());
    ip(&format!("-n {} route add default dev {device}", ann.netns.0));
    let flow = |to| Flow { from: ann.ends()[0], to: End::new(&lan, to), service: Tcp(80) };
    wait_for_outcomes(&[
        (flow("192.168.7.9"), Outcome::Replied),
        (flow("192.168.8.9"), Outcome::Dropped),
        (flow("203.0.113.9"), Outcome::Dropped),
    ]);
}
