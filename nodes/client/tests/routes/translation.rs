//! Two offices and a home LAN that all use 192.168.7.0/24 and fd07::/64.
//!
//! ```text
//!   home ── laptop ── net ─┬─ nas, spare ── berlin: .9 and .11, published as 10.201.7.0/24 and fd21::/64
//!                          └─ hub ───────── paris:  .9 and .12, published as 10.202.7.0/24
//! ```

use super::{LAN, join_lan};
use crate::dns_kit::sysctl;
use crate::namespaces::{Netns, ip, wait_for};
use crate::{Controller, Machine, filter, net, web_page, wire};
use cvlan_testkit::TEST_TIMEOUT;
use std::io::ErrorKind;
use std::net::UdpSocket;

const BERLIN_HOST: &str = "10.201.7.11";
const PARIS_HOST: &str = "10.202.7.12";

/// A LAN with the host `own`, which no other LAN has. The first router is its default gateway.
fn site(own: u8, routers: &[&Netns]) -> Netns {
    let lan = Netns::new("site").unwrap();
    for command in [
        "link add br0 address 02:00:00:00:00:09 type bridge",
        &format!("addr add 192.168.7.{own}/24 dev br0"),
        "addr add 192.168.7.9/24 dev br0",
        "addr add fd07::9/64 dev br0 nodad",
        "link set br0 up",
        "route add default via 192.168.7.1",
    ] {
        ip(&format!("-n {} {command}", lan.0));
    }
    for (router, n) in routers.iter().zip(1..) {
        join_lan(&lan, router, n);
        ip(&format!("-n {} addr add fd07::{n}/64 dev lan nodad", router.0));
        sysctl(router, "net.ipv6.conf.all.forwarding=1");
    }
    web_page::serve(&lan);
    lan
}

/// The host reassembles a datagram for a closed port, and its ICMP error finds the sender's socket.
fn check_fragments_and_errors(from: &Netns, host: &'static str) {
    from.wait_until_reachable(host);
    let result = web_page::run(from, move || {
        let socket = UdpSocket::bind("[::]:0")?;
        socket.set_read_timeout(Some(TEST_TIMEOUT))?;
        socket.connect((host, 9))?;
        socket.send(&[1; 4_000])?;
        socket.recv(&mut [0])
    });
    assert_eq!(result.join().unwrap().unwrap_err().kind(), ErrorKind::ConnectionRefused, "{host}");
}

fn check_download(from: &Netns, host: &str) {
    from.wait_until_reachable(host);
    assert!(web_page::downloads(from, host), "{host} from {}", from.0);
}

/// The rule closes one office's host, and another prefix cannot open it again.
fn check_deny(controller: &Controller, laptop: &Netns) {
    controller.ctl("-t acme policy deny any subnet:10.201.7.9/32 all --name no-printer");
    wait_for("the deny applies", || !laptop.pings("10.201.7.9"));
    laptop.wait_until_reachable("10.202.7.9");
    let moved =
        controller.try_ctl(&format!("-t acme route update {LAN} --via nas --as 10.203.7.0/24"));
    assert!(moved.unwrap_err().contains("subnet:10.203.7.9/32"));
}

#[test]
fn offices_with_one_range_are_reached_across_a_revert_and_a_failover_in_soak() {
    let Some(net) = net() else { return };
    let [laptop, nas, spare, hub] =
        ["laptop", "nas", "spare", "hub"].map(|name| Netns::new(name).unwrap());
    for (netns, n) in [&laptop, &nas, &spare, &hub].into_iter().zip(50..) {
        wire(&net, netns, &format!("192.0.2.{n}/24"));
    }
    let _home = site(10, &[&laptop]);
    let berlin = site(11, &[&nas, &spare]);
    let paris = site(12, &[&hub]);

    let dir = tempfile::tempdir().unwrap();
    let (controller, _) = Controller::new(&net, dir.path(), 8444);
    let ctl = |args: &str| controller.ctl(&format!("-t acme {args}"));
    ctl("cvlan create sites --ipv4 10.30.0.0/24 --ipv6 fd30::/64");
    let token = ctl("token create --cvlan sites --expires 1h --max-uses 4 -o name");
    let mut active = Machine::start(&nas, "nas", &token);
    let _others = [(&laptop, "laptop"), (&spare, "spare"), (&hub, "hub")]
        .map(|(netns, name)| Machine::start(netns, name, &token));
    controller.wait_for_nodes(4);

    ctl(&format!("route add {LAN} --via nas --as 10.201.7.0/24 --inbound"));
    ctl(&format!("route add {LAN} --via spare --as 10.201.7.0/24"));
    ctl(&format!("route add {LAN} --via hub --as 10.202.7.0/24"));
    ctl("route add fd07::/64 --via nas --as fd21::/64");
    check_fragments_and_errors(&laptop, BERLIN_HOST);
    check_fragments_and_errors(&laptop, "fd21::9");
    check_deny(&controller, &laptop);
    check_download(&nas, BERLIN_HOST);
    check_download(&berlin, PARIS_HOST);
    ctl(&format!("why {BERLIN_HOST} {PARIS_HOST}"));
    assert!(!paris.pings(BERLIN_HOST), "its route allows only replies");

    let moved = ctl("route update 10.202.7.0/24 --as 10.203.7.0/24 -o json");
    laptop.wait_until_reachable("10.203.7.12");
    let moved: serde_json::Value = serde_json::from_str(&moved).unwrap();
    ctl(&format!("revert {} --yes", moved["revision"].as_str().unwrap()));
    filter(&hub, "flush ruleset\n");
    check_download(&laptop, PARIS_HOST);
    assert!(!laptop.pings("10.203.7.12"));

    active.daemons.clear();
    check_download(&laptop, BERLIN_HOST);
    assert!(!laptop.pings("10.201.7.9"), "the deny applies through the standby");
}
