//! The features that a locked machine keeps, and the recovery from a damaged file.

use super::{
    WEBSITE, assert_dropped, daemon_status, delivered, enrol, hosts, lan, lock, wait_for_status,
    write_lock,
};
use crate::dns_kit::{NameServer, container, set_name_servers, wait_for_address};
use crate::namespaces::{Pings, wait_for};
use crate::rules::{connect, is_echo_closed, serve_echo};
use crate::user_control::wait_for_text;
use crate::{Controller, filter, net, userspace, web_page};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

const ADDRESSES: [&str; 3] = ["10.20.0.2", "10.20.0.3", "10.20.0.4"];

#[test]
fn a_lock_that_lists_every_peer_keeps_the_access_matrix_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<3>(&net);
    hosts.iter().for_each(serve_echo);
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let machines = enrol(&controller, &token, &hosts, ["a", "b", "c"]);
    controller.ctl("-t acme policy deny node:a node:b tcp/7 --name no-echo");
    controller.ctl("-t acme policy deny node:c node:a all --name one-way");
    for (machine, rule) in [(&machines[0], "no-echo"), (&machines[2], "one-way")] {
        wait_for_text(rule, || format!("{:?}", daemon_status(machine).rules));
    }

    let check_matrix = || {
        for pair @ (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            match pair {
                (2, 0) => assert!(!hosts[from].pings(ADDRESSES[to])),
                _ => hosts[from].wait_until_reachable(ADDRESSES[to]),
            }
            match pair {
                (2, 0) | (0, 1) => assert!(is_echo_closed(&hosts[from], ADDRESSES[to])),
                _ => drop(connect(&hosts[from], ADDRESSES[to]).unwrap()),
            }
        }
    };
    check_matrix();
    for (machine, command) in machines.iter().zip(["on b c", "on a c", "on a b"]) {
        assert!(!lock(machine, command).contains("cut off"));
    }
    check_matrix();
}

#[test]
fn a_relayed_peer_follows_roots_edits_and_a_revocation_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    filter(
        &hosts[1],
        "table inet no-udp { chain in { type filter hook input priority 0; udp dport 51820 drop; }; \
         chain out { type filter hook output priority 0; udp sport 51820 drop; }; }\n",
    );
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let [mut web, db] = enrol(&controller, &token, &hosts, ["web", "db"]);
    lock(&db, "on web");
    web.netns.wait_until_reachable(ADDRESSES[1]);
    db.wait_for_path("web", "relayed");

    lock(&db, "remove web");
    assert_dropped(web.netns, ADDRESSES[1], &db, "locked");
    assert_dropped(db.netns, ADDRESSES[0], &db, "locked");
    lock(&db, &format!("add {}", web.cli(&["lock", "line"])));
    container(db.netns, "192.0.2.1").wait_until_reachable(ADDRESSES[0]);

    // Without its control daemon, web does not learn of the revocation.
    web.daemons.pop();
    controller.ctl("-t acme node disable web");
    wait_for("db has no peer", || daemon_status(&db).peers.is_empty());
    assert!(!web.netns.pings(ADDRESSES[1]));
}

#[test]
fn a_locked_router_serves_a_locked_client_also_without_a_controller_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    let lan = lan(&hosts[1], 7);
    web_page::serve(&lan);
    NameServer::start(&lan, "192.168.7.9", WEBSITE);
    set_name_servers(&hosts[1], &["192.168.7.9"]);
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    let [mut laptop, mut nas] = enrol(&controller, &token, &hosts, ["laptop", "nas"]);
    controller.ctl("-t acme route add 192.168.7.0/24 --via nas");
    controller.ctl("-t acme route add 0.0.0.0/0 --via nas");
    wait_for("nas is the exit node", || laptop.cli(&["exit", "nas"]).is_empty());
    wait_for_status(&nas, "0.0.0.0/0 for laptop");
    let check_routes = || {
        for address in [ADDRESSES[1], "192.168.7.9", WEBSITE] {
            hosts[0].wait_until_reachable(address);
        }
        assert!(web_page::downloads(&hosts[0], "192.168.7.9"));
    };

    lock(&nas, "on laptop");
    wait_for_address(laptop.netns, "www.example", WEBSITE);
    lock(&laptop, "on nas");
    check_routes();
    laptop.wait_for_path("nas", "direct");

    controller.process = None;
    laptop.restart("laptop", &token);
    nas.restart("nas", &token);
    check_routes();
    wait_for_address(laptop.netns, "nas.office.internal", ADDRESSES[1]);
    for machine in [&laptop, &nas] {
        wait_for_text("on, 1 peer", || machine.cli(&["lock", "check"]));
    }
}

#[test]
fn a_damaged_file_admits_nobody_from_the_boot_until_lock_off_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    let [web, mut db] = enrol(&controller, &token, &hosts, ["web", "db"]);
    let _pings = Pings::start(web.netns, ADDRESSES[1]);
    db.wait_for_path("web", "direct");
    let valid = format!("self {}\n{}", ADDRESSES[1], web.cli(&["lock", "line"]));
    controller.process = None;

    for (text, mode, cause) in [
        (&*format!("{valid}oops"), 0o644, "line 3: expected NAME KEY ADDRESS"),
        ("", 0o644, "it lacks a line `self"),
        (&valid, 0o666, "another user may write it"),
    ] {
        db.daemons.clear();
        write_lock(db.netns, text, mode);
        db.restart("db", &token);
        assert_dropped(web.netns, ADDRESSES[1], &db, "locked");
        wait_for_status(&db, cause);
        assert_eq!(delivered(&db), 0, "{cause}");
    }
    assert!(db.cli(&["lock", "off"]).contains("The lock is off"));
    web.netns.wait_until_reachable(ADDRESSES[1]);
}

#[test]
fn an_agent_that_cannot_enter_the_directory_admits_nobody_until_lock_off() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let [web] = enrol(&controller, &token, &hosts, ["web"]);
    let valid = format!("self {}\n{}", ADDRESSES[1], web.cli(&["lock", "line"]));
    write_lock(&hosts[1], &valid, 0o644);
    fs::set_permissions(hosts[1].lock_dir(), Permissions::from_mode(0o700)).unwrap();

    // This agent has neither root nor a helper, and has never seen a lock.
    let db = userspace::start(&hosts[1], "db", &token);
    wait_for_status(&db, "its directory 755");
    assert_dropped(web.netns, ADDRESSES[1], &db, "locked");
    assert!(db.cli(&["lock", "off"]).contains("The lock is off"));
    web.netns.wait_until_reachable(ADDRESSES[1]);
}
