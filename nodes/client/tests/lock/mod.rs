//! The limits that a machine's root sets: the lock, and `--offered-routes-only`.
//!
//! Every host has an `/etc/cvlan-lock` of its own, so no test can lock the machine that runs it.

mod any_map;
mod checks;
mod exit_node;
mod mock_peers;
mod offers;
mod ordinary_use;
mod superadmin;
mod unlisted;

use crate::dns_kit::set_name_servers;
use crate::namespaces::{Netns, ip, wait_for};
use crate::user_control::wait_for_text;
use crate::{Controller, Machine, wire};
use cvlan_link::local::{Reply, Request, Status, StatusQuery};
use std::fs;
use std::os::unix::fs::PermissionsExt;

const WEBSITE: &str = "203.0.113.9";

/// Hosts at 192.0.2.50 and up, without a default route.
fn hosts<const N: usize>(net: &Netns) -> [Netns; N] {
    std::array::from_fn(|n| {
        let host = Netns::new("host").unwrap();
        wire(net, &host, &format!("192.0.2.{}/24", 50 + n));
        set_name_servers(&host, &["192.0.2.1"]);
        host.etc("nsswitch.conf", "hosts: files dns\n");
        host.etc("hosts", "127.0.0.1 localhost\n");
        host.lock_dir();
        host
    })
}

/// The machines get 10.20.0.2 and up.
fn enrol<'a, const N: usize>(
    controller: &Controller,
    token: &str,
    hosts: &'a [Netns],
    names: [&str; N],
) -> [Machine<'a>; N] {
    let machines = std::array::from_fn(|n| {
        let machine = Machine::start(&hosts[n], names[n], token);
        wait_for("the first map", || !daemon_status(&machine).checkpoint.is_empty());
        machine
    });
    controller.wait_for_nodes(N);
    for machine in &machines {
        wait_for("all peers, and the relay", || {
            let status = daemon_status(machine);
            status.peers.len() == N - 1 && !status.relay.is_empty()
        });
    }
    machines
}

/// 192.168.`n`.0/24 behind `router`. Its host .9 also has [`WEBSITE`], and a route back.
fn lan(router: &Netns, n: u8) -> Netns {
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add lan type veth peer name lan netns {}", router.0, lan.0));
    for (netns, own, other) in [(router, 1, 9), (&lan, 9, 1)] {
        ip(&format!("-n {} addr add 192.168.{n}.{own}/24 dev lan", netns.0));
        ip(&format!("-n {} link set lan up", netns.0));
        ip(&format!("-n {} route add default via 192.168.{n}.{other}", netns.0));
    }
    ip(&format!("-n {} addr add {WEBSITE} dev lan", lan.0));
    lan
}

fn write_lock(host: &Netns, text: &str, mode: u32) {
    let temporary = host.lock_dir().join("next");
    fs::write(&temporary, text).unwrap();
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode)).unwrap();
    fs::rename(&temporary, temporary.with_file_name("lock")).unwrap();
}

/// Runs a `cvlancli lock` command that leaves the machine locked.
#[track_caller]
fn lock(machine: &Machine, arguments: &str) -> String {
    machine.netns.lock_dir();
    let line = format!("lock {arguments} --yes");
    let output = machine.cli(&Vec::from_iter(line.split_whitespace()));
    assert!(output.contains("This machine is locked"), "{output}");
    output
}

fn daemon_status(machine: &Machine) -> Status {
    match machine.request(Request::Status(StatusQuery::default())) {
        Reply::Status(status) => *status,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn wait_for_status(machine: &Machine, part: &str) {
    wait_for_text(part, || machine.cli(&["status"]));
}

fn drops(machine: &Machine, reason: &str) -> u64 {
    let counters = daemon_status(machine).drop_counters;
    counters.iter().filter(|it| it.reason == reason).map(|it| it.packets).sum()
}

/// The packets that the tunnel has passed to the kernel since the daemon's start.
fn delivered(machine: &Machine) -> u64 {
    let counter = "/sys/class/net/cvlan0/statistics/rx_packets";
    let output = machine.netns.command("cat").arg(counter).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

/// Pings `to` until the machine `at` has dropped a packet. A timeout alone could have any cause.
#[track_caller]
fn assert_dropped(from: &Netns, to: &str, at: &Machine, reason: &str) {
    let before = drops(at, reason);
    wait_for(&format!("a ping to {to} is dropped as {reason}"), || {
        assert!(!from.pings(to), "{to} replies");
        drops(at, reason) > before
    });
}
