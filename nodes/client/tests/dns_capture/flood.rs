//! A flood of queries for a silent server, beside other traffic.

use super::*;
use crate::web_page;
use socket2::SockRef;
use std::net::UdpSocket;

const DEVICE: &str = "cvlan-dns51820";
/// Several times the length of a TUN device's queue.
const QUERIES: usize = 3_000;

fn bind(netns: &Netns, address: &str) -> UdpSocket {
    let address = address.to_owned();
    web_page::run(netns, move || UdpSocket::bind((address, 0)).unwrap()).join().unwrap()
}

fn flood(socket: &UdpSocket, server: &str) {
    let query = query("flood.silent.example");
    (0..QUERIES).for_each(|_| _ = socket.send_to(&query, (server, 53)).unwrap());
}

/// The number of filters that lead to an existing [`DEVICE`].
fn filters(netns: &Netns) -> usize {
    let shown = netns.command("tc").args("filter show dev cvlan0 egress".split(' ')).output();
    String::from_utf8(shown.unwrap().stdout).unwrap().matches(DEVICE).count()
}

fn has_device(netns: &Netns) -> bool {
    tool("ip", &["-n", &netns.0, "link", "show", DEVICE])
}

#[track_caller]
fn flood_until_isolated(netns: &Netns) {
    let socket = bind(netns, "0.0.0.0");
    wait_for("queries have their own device", || {
        flood(&socket, SERVER);
        filters(netns) == 2
    });
}

#[test]
fn a_flood_displaces_no_tunnel_traffic_even_while_cvland_gets_no_cpu_in_soak() {
    const SERVER_IPV6: &str = "2001:db8::1";
    let Some(site) = Site::new() else { return };
    ip(&format!("-n {} addr add {SERVER_IPV6}/64 dev br0 nodad", site.net.0));
    ip(&format!("-n {} addr add 2001:db8::50/64 dev wan nodad", site.web.0));
    NameServer::start(&site.net, SERVER_IPV6, PUBLIC);
    set_name_servers(&site.web, &[SERVER, SERVER_IPV6]);
    let office = site.start_resolving();
    let (web, db) = (&site.web, office.db_address.as_str());
    wait_for("both are captured", || dns_status(&office.web).unwrap().servers.len() == 2);
    assert!(!has_device(web));
    flood_until_isolated(web);
    web.wait_until_reachable(db);

    let (ipv4, ipv6, receiver) = (bind(web, "0.0.0.0"), bind(web, "::"), bind(&site.db, "0.0.0.0"));
    let cvland = office.web.daemons[0].0.id().to_string();
    assert!(tool("kill", &["-STOP", &cvland]));
    flood(&ipv4, SERVER);
    flood(&ipv6, SERVER_IPV6);
    let sent = ipv4.send_to(b"data", (db, receiver.local_addr().unwrap().port()));
    assert!(tool("kill", &["-CONT", &cvland]) && sent.is_ok());
    receiver.set_nonblocking(true).unwrap();
    wait_for("the datagram arrives", || receiver.recv(&mut [0; 4]).is_ok());

    for options in [format!("@{SERVER}"), format!("@{SERVER_IPV6}"), "+tcp".to_owned()] {
        wait_for(&options, || dig(web, &format!("{options} db")) == db);
    }
    let descriptors = std::fs::read_dir(format!("/proc/{cvland}/fd"));
    assert!(descriptors.unwrap().count() < 1_000);
    assert!(dns_status(&office.web).unwrap().dropped > 0);
    wait_for_address(web, "bank.example", PUBLIC);
}

#[test]
fn during_a_flood_queries_to_a_peer_follow_the_rules_and_the_device_is_restored_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_resolving();
    let (web, db) = (&site.web, office.db_address.clone());
    let peer = NameServer::start(&site.db, &db, PRIVATE);
    let ask_peer = |name: &str| dig(web, &format!("+time=1 +tries=1 @{db} {name}"));
    flood_until_isolated(web);
    // It would bypass the host firewall's rules for cvlan0.
    let bound = bind(web, &office.controller.address("web"));
    SockRef::from(&bound).bind_device(Some(DEVICE.as_bytes())).unwrap();
    wait_for("the peer answers", || ask_peer("bank.example") == PRIVATE);
    bound.send_to(&query("bound.example"), (db.as_str(), 53)).unwrap();
    wait_for("the peer answers again", || ask_peer("bank.example") == PRIVATE);
    assert!(!peer.queried_names().contains(&"bound.example".to_owned()));

    ip(&format!("-n {} link del {DEVICE}", web.0));
    wait_for_address(web, "db", &db);
    flood_until_isolated(web);
    ip(&format!("-n {} link set {DEVICE} down", web.0));
    assert!(tool("tc", &["-n", &web.0, "qdisc", "del", "dev", "cvlan0", "clsact"]));
    flood_until_isolated(web);
    wait_for_address(web, "db", &db);

    office.controller.ctl("-t acme policy deny node:web node:db udp/53 --name no-dns");
    wait_for("the rule applies", || {
        ask_peer("bank.example");
        let Reply::Status(status) = office.web.request(Request::Status(StatusQuery::default()))
        else {
            panic!("no status")
        };
        status.drop_counters.iter().any(|it| it.reason == "filtered" && it.packets > 0)
    });
    assert_eq!((ask_peer("denied.example").as_str(), filters(web)), ("", 2));
    assert!(!peer.queried_names().contains(&"denied.example".to_owned()));

    office.web.daemons.clear();
    assert!(!has_device(web));
    site.assert_resolves_without_cvland();
}

#[test]
fn names_resolve_while_the_tunnel_goes_down_and_up_just_after_a_flood_in_soak() {
    let Some(site) = Site::new() else { return };
    let office = site.start_resolving();
    flood_until_isolated(&site.web);
    office.web.cli(&["down"]);
    wait_for("the rules are gone", || site.rules().is_empty());
    site.assert_resolves_without_cvland();

    office.web.cli(&["up"]);
    wait_for_address(&site.web, "db", &office.db_address);
    flood_until_isolated(&site.web);
    wait_for_address(&site.web, "db", &office.db_address);
}

/// Waits 30 s for the next self-test.
#[test]
fn bursts_of_queries_do_not_hide_a_firewall_that_drops_the_replies_in_soak() {
    let Some(site) = Site::new() else { return };
    let office = site.start_resolving();
    flood_until_isolated(&site.web);
    filter(
        &site.web,
        "table inet guard { chain input { type filter hook input priority 0; \
         iifname \"cvlan0\" udp sport 53 drop; }; }\n",
    );
    let (socket, query) = (bind(&site.web, "0.0.0.0"), query("db"));
    wait_for("the next self-test fails", || {
        (0..300).for_each(|_| _ = socket.send_to(&query, (SERVER, 53)).unwrap());
        dns_status(&office.web).unwrap().method == DnsStatus::HOSTS
    });
    wait_for_address(&site.web, "bank.example", PUBLIC);
}

#[test]
fn a_flood_leaves_the_ingress_qdisc_of_an_operator_alone() {
    let Some(site) = Site::new() else { return };
    let office = site.start_resolving();
    let tc = |args: &str| site.web.command("tc").args(args.split(' ')).output().unwrap();
    assert!(tc("qdisc add dev cvlan0 ingress").status.success());
    let socket = bind(&site.web, "0.0.0.0");
    wait_for("the status explains it", || {
        flood(&socket, SERVER);
        office.web.cli(&["status"]).contains("cannot move a flood")
    });
    assert_eq!(tc("filter show dev cvlan0 ingress").stdout, b"");
    assert!(!has_device(&site.web));
    wait_for_address(&site.web, "db", &office.db_address);
}
