//! The TUN device outlives a restart of its daemon, with everything that other programs have put on it.

use crate::host_guard::{has_nft, output};
use crate::namespaces::wait_for;
use crate::{Daemon, Lan, Machine, Request, connect, device, machines, routed};
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// The keeper of `a`'s device gets a long lease, because a busy machine may pause the test.
fn connected(is_service: bool) -> Option<(Machine, Machine, Daemon, Daemon)> {
    let (a, b) = machines().filter(|_| has_nft())?;
    let sleep = a.dir.path().join("sleep");
    fs::write(&sleep, format!("#!/bin/sh\nexec /bin/sleep {}", TEST_TIMEOUT.as_secs())).unwrap();
    fs::set_permissions(sleep, fs::Permissions::from_mode(0o755)).unwrap();
    if is_service {
        fs::write(a.dir.path().join("notify"), "").unwrap();
    }
    Some(connect(Machine { workers: 4, ..a }, b))
}

fn hand_over(mut daemon: Daemon) {
    daemon.signal("-USR1");
    assert!(daemon.child.wait().unwrap().success());
}

fn crash(machine: &Machine, daemon: Daemon) {
    daemon.kill();
    wait_for("the keeper", || programs(machine).contains("sleep"));
}

fn programs(machine: &Machine) -> String {
    let pids = format!("$(ip netns pids {})", machine.netns.0);
    output(&machine.netns, &format!("for pid in {pids}; do cat /proc/$pid/comm || true; done"))
}

fn has_device(machine: &Machine) -> bool {
    output(&machine.netns, "ip link").contains("cvlan0")
}

fn queues(machine: &Machine) -> usize {
    output(&machine.netns, "ls /sys/class/net/cvlan0/queues").matches("tx-").count()
}

fn clean_up(machine: &Machine, flags: &str) {
    output(&machine.netns, &format!("{} --clean-up {flags}", env!("CARGO_BIN_EXE_cvland")));
}

#[test]
fn an_overlay_survives_restarts_and_crashes_with_other_settings() {
    let Some((a, b, mut daemon, _daemon_b)) = connected(true) else { return };
    for (machine, own, other) in [(&a, 1, 2), (&b, 2, 1)] {
        let script = format!(
            "ip link add overlay up type vxlan id 1 local 10.77.0.{own} remote 10.77.0.{other} dev cvlan0 dstport 8472
            ip address add 10.42.0.{own}/24 dev overlay
            ip route add 10.43.0.0/24 via 10.42.0.{other}
            ip address add 10.44.0.{own}/24 dev cvlan0
            ip address add fd44::{own}/64 dev cvlan0
            ip route add 10.45.0.0/24 via 10.77.0.{other}
            ip route add fd45::/64 dev cvlan0"
        );
        output(&machine.netns, &script);
    }
    let state = || {
        let script = "cat /sys/class/net/cvlan0/ifindex; ip -br address show cvlan0
            ip route | sort; ip -6 route show dev cvlan0 | sort";
        output(&a.netns, script)
    };
    let before = state();

    for (is_crash, workers, port) in
        [(false, 4, 51_820), (true, 1, 51_820), (true, 8, 51_821), (false, 2, 51_820)]
    {
        if is_crash {
            crash(&a, daemon)
        } else {
            hand_over(daemon)
        }
        daemon = Daemon::start_with(&a.netns, a.dir.path(), workers, "cvlan0", port);
        daemon.status();
        for address in ["10.42.0.2", "fd77::2"] {
            a.netns.wait_until_reachable(address);
        }
        assert_eq!(state(), before);
        assert_eq!(queues(&a), usize::from(workers));
        let other_table = format!("table {}", 1_000_000 + u32::from(port ^ 1));
        assert!(!output(&a.netns, "ip route show table all").contains(&other_table));
    }

    assert_eq!(daemon.terminate(), Some(0));
    assert!(!has_device(&a));
}

#[test]
fn a_kept_device_leaks_nothing_and_admits_no_host_of_the_lan_in_soak() {
    for (is_crash, has_exit) in [(false, false), (false, true), (true, false), (true, true)] {
        let Some((a, b, daemon, daemon_b)) = connected(is_crash) else { return };
        let lan = Lan::new(&a.netns);
        lan.join("192.168.7.1/24");
        lan.join("fd07::1/64");
        lan.others(&["192.168.7.9/24", "fd07::9/64"]);
        output(&a.netns, "ip route add default via 192.168.7.9; ip route add default via fd07::9");
        output(&lan.there, "ip route add default via 192.168.7.1");
        let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
        let subnets = ["0.0.0.0/0", "10.8.0.0/16", "fd08::/64"];
        daemon.apply_config(routed(&a, &peer, (&subnets, &[]), has_exit));
        wait_for("the guard", || output(&a.netns, "nft list ruleset").contains("from_outside"));
        if is_crash {
            crash(&a, daemon)
        } else {
            hand_over(daemon)
        }

        let leaves =
            |to: &str| output(&a.netns, &format!("ip route get {to} || true")).contains("dev lan");
        for to in ["10.77.0.2", "fd77::2", "10.8.0.9", "fd08::9", "1.1.1.1 from 10.77.0.1"] {
            assert!(!leaves(to), "{to}, crash: {is_crash}, exit node: {has_exit}");
        }
        assert_eq!(leaves("1.1.1.1"), !has_exit);
        lan.there.wait_until_reachable("192.168.7.1");
        assert!(!lan.there.pings("10.77.0.1"));

        assert!(has_device(&a));
        clean_up(&a, &format!("--state-dir {}/state", a.dir.path().display()));
        assert!(!has_device(&a) && leaves("10.8.0.9"));
    }
}

#[test]
fn a_kept_device_loses_what_the_saved_state_lacks() {
    let Some((a, b, mut daemon, daemon_b)) = connected(false) else { return };
    // The DNS capture and the link-local addresses come at their own time.
    let state = || {
        let script = "ip -br address show cvlan0 scope global
            ip route show table all | grep -vE 'fe80|ff00|table [56]051820' | sort";
        output(&a.netns, script)
    };
    let file = a.dir.path().join("state/config.json");
    let saved = fs::read(&file).unwrap();
    let expected = state();
    let wait_for_state = || {
        until_blocking(&expected, || Some(state()).filter(|it| *it == expected).ok_or_else(state))
    };

    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    for addresses in [["10.78.0.1/24", "fd78::1/64"], ["10.77.0.9/24", "fd77::1/48"]] {
        let mut config = routed(&a, &peer, (&["172.18.0.0/16", "fd08::/64"], &[]), false);
        config.own.as_mut().unwrap().addresses = addresses.map(str::to_owned).into();
        daemon.apply_config(config);
        assert_eq!(device(&a.netns, "172.18.0.9"), "cvlan0");
        hand_over(daemon);
        // As the updater does in a rollback.
        fs::write(&file, &saved).unwrap();
        daemon = a.start();
        wait_for_state();
    }

    // The daemon had yielded its address to a router, which is gone now.
    hand_over(daemon);
    output(&a.netns, "ip route delete local 10.77.0.1 table local");
    let daemon = a.start();
    wait_for_state();

    hand_over(daemon);
    fs::remove_file(&file).unwrap();
    a.start().status();
    assert!(!has_device(&a));
}

#[test]
fn only_the_successor_gets_the_device_and_leaving_deletes_it() {
    let Some((a, b, daemon, daemon_b)) = connected(true) else { return };
    hand_over(daemon);
    let daemon = a.start();
    a.netns.wait_until_reachable("10.77.0.2");

    let dir = tempfile::tempdir().unwrap();
    let second = Daemon::start_with(&a.netns, dir.path(), 4, "cvlan0", 51_821);
    let config = a.config("x.1", vec![b.peer(daemon_b.public_key(), &[])]);
    let error = second.try_request(Request::Configure(Box::new(config))).unwrap_err();
    assert!(error.contains("busy"), "{error}");
    assert_eq!(second.terminate(), Some(0));
    clean_up(&a, &format!("--listen-port 51821 --state-dir {}/state", dir.path().display()));
    assert_eq!(queues(&a), 4);
    a.netns.wait_until_reachable("10.77.0.2");

    daemon.request(Request::Down(()));
    assert!(!has_device(&a));
}

#[test]
fn a_device_of_an_administrator_is_used_again_and_never_deleted() {
    let Some((a, b)) = machines() else { return };
    output(&a.netns, "ip tuntap add cvlan0 mode tun");
    let (a, _b, daemon, _daemon_b) = connect(a, b);
    output(&a.netns, "ip address add 10.44.0.1/24 dev cvlan0 noprefixroute");
    hand_over(daemon);
    assert!(!programs(&a).contains("sleep"));
    let daemon = a.start();
    a.netns.wait_until_reachable("10.77.0.2");

    daemon.request(Request::Down(()));
    assert_eq!(daemon.terminate(), Some(0));
    clean_up(&a, &format!("--state-dir {}/state", a.dir.path().display()));
    assert!(output(&a.netns, "ip address show cvlan0").contains("10.44.0.1"));
}
