//! A CVLAN whose range changes under running machines.

use crate::apps::failover::start_cluster;
use crate::namespaces::{Netns, Pings, wait_for};
use crate::rules::{connect, echoes, is_echo_closed, serve_echo};
use crate::{Controller, Machine, net, wire};
use cvlan_testkit::until_blocking;

const HOSTS: [&str; 3] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];

fn host(net: &Netns, name: &str, address: &str) -> Netns {
    let netns = Netns::new(name).unwrap();
    wire(net, &netns, &format!("{address}/24"));
    netns
}

/// Waits until the tunnel has exactly these global addresses.
#[track_caller]
fn wait_for_addresses(netns: &Netns, wanted: [&str; 2]) {
    until_blocking("the tunnel has its addresses", || {
        let shown = netns
            .command("ip")
            .args(["-br", "addr", "show", "cvlan0", "scope", "global"])
            .output()
            .unwrap();
        let shown = String::from_utf8(shown.stdout).unwrap();
        if shown.split_whitespace().skip(2).eq(wanted) { Ok(()) } else { Err(shown) }
    });
}

#[test]
fn connections_survive_two_widenings_with_a_failover_between_them_in_soak() {
    let Some(net) = net() else { return };
    let others = [1, 2].map(|n| host(&net, &format!("m{n}"), HOSTS[n]));
    let netns = [&net, &others[0], &others[1]];
    let dirs = HOSTS.map(|_| tempfile::tempdir().unwrap());
    let mut members = [0, 1, 2].map(|n| Controller {
        net: netns[n],
        dir: dirs[n].path(),
        host: HOSTS[n],
        port: 8444,
        process: None,
    });
    start_cluster(&mut members, &[]);
    members[0].ctl("tenant create acme");
    members[0].ctl("-t acme cvlan create office --ipv4 10.20.1.0/24 --ipv6 fd20::/120");
    let token = members[0].ctl("-t acme token create --expires 1h --max-uses 9 -o name");

    let [web, db, late] = [("web", 51), ("db", 52), ("late", 53)]
        .map(|(name, n)| host(&net, name, &format!("192.0.2.{n}")));
    let _web = Machine::start(&web, "web", &token);
    members[0].wait_for_nodes(1);
    let _db = Machine::start(&db, "db", &token);
    serve_echo(&db);
    web.wait_until_reachable("10.20.1.3");
    let pings = Pings::start(&web, "10.20.1.3");
    let mut stream = connect(&web, "10.20.1.3").unwrap();

    members[0].ctl("-t acme cvlan update office --ipv4 10.20.0.0/23 --ipv6 fd20::/64");
    wait_for_addresses(&web, ["10.20.1.2/23", "fd20::2/64"]);
    members[0].ctl("cluster transfer m2");
    members[1].process = None;
    until_blocking("a new leader widens the range", || {
        members[0].try_ctl("-t acme cvlan update office --ipv4 10.20.0.0/22")
    });
    wait_for_addresses(&web, ["10.20.1.2/22", "fd20::2/64"]);
    wait_for_addresses(&db, ["10.20.1.3/22", "fd20::3/64"]);

    // It gets the lowest address, which lies outside the first range.
    let _late = Machine::start(&late, "late", &token);
    web.wait_until_reachable("10.20.0.2");
    web.wait_until_reachable("fd20::3");
    pings.assert_no_loss(10);
    echoes(&mut stream).unwrap();
}

#[test]
fn machines_follow_a_renumbering_and_its_revert_and_a_deny_holds_in_soak() {
    let Some(net) = net() else { return };
    let [web, db] =
        [("web", 51), ("db", 52)].map(|(name, n)| host(&net, name, &format!("192.0.2.{n}")));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let _web = Machine::start(&web, "web", &token);
    controller.wait_for_nodes(1);
    let _db = Machine::start(&db, "db", &token);
    serve_echo(&db);
    web.wait_until_reachable("10.20.0.3");
    controller.ctl("-t acme policy deny web 10.20.0.3 tcp --name old");
    wait_for("the deny is in force", || is_echo_closed(&web, "10.20.0.3"));

    let update = "-t acme cvlan update office --ipv4 10.30.0.0/24 --ipv6 fd30::/64";
    let refusal = controller.try_ctl(&format!("{update} --yes")).unwrap_err();
    assert!(refusal.contains("range_opens_access") && refusal.contains("rule old"), "{refusal}");
    controller.ctl("-t acme policy deny web node:db tcp --name new");
    controller.ctl("-t acme policy delete old --yes");
    controller.try_ctl(update).expect_err("it renumbers without a confirmation");
    controller.ctl(&format!("{update} --yes --reason renumbered"));
    wait_for_addresses(&web, ["10.30.0.2/24", "fd30::2/64"]);
    for address in ["10.30.0.3", "fd30::3"] {
        web.wait_until_reachable(address);
    }
    assert!(is_echo_closed(&web, "10.30.0.3"));

    let change = controller.ctl("-t acme history --search renumbered --columns seq --no-headers");
    controller.ctl(&format!("-t acme revert {change} --yes"));
    web.wait_until_reachable("10.20.0.3");
    assert!(is_echo_closed(&web, "10.20.0.3"));
    assert!(!web.pings("fd30::3"));
}
