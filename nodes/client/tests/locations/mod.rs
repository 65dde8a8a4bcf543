//! Nodes choose a near relay among controllers in three locations. The tests assert the choice,
//! and print the round trips that `docs/benchmarks.md` states.
//!
//! ```text
//!  location 0 ── 10 ms ── location 1 ── 40 ms ── location 2
//!       └─────────────────── 80 ms ──────────────────┘
//! ```

mod apps;
mod wan;

use crate::apps::failover::start_cluster_with;
use crate::namespaces::Netns;
use crate::{Controller, Machine, connect_proxy, filter, net};
use cvlan_testkit::{TEST_TIMEOUT, skip, until_blocking};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use wan::{Link, Wan};

/// Each controller runs on the router of its location.
const CONTROLLERS: [&str; 3] = ["10.1.0.1", "10.1.1.1", "10.1.2.1"];
const FLAGS: [&[&str]; 3] = [&[], &["--location", "near"], &["--location", "far"]];
const LINKS: [Link; 3] = [(0, 1, 10), (1, 2, 40), (0, 2, 80)];

/// Matches the UDP packets that a machine may not send.
const ALL_BUT_STUN: &str = "udp dport != 443";
const ALL_UDP: &str = "meta l4proto udp";

fn can_run() -> bool {
    if !Wan::is_supported() {
        skip("it needs vde_switch and wirefilter");
        return false;
    }
    net().is_some()
}

/// Location 3 has no controller, and two at a similar distance.
fn wan_with_jitter() -> Wan {
    Wan::new(4, &[LINKS, [(0, 3, 40), (1, 3, 46), (2, 3, 80)]].concat(), 30)
}

fn url(location: usize) -> String {
    format!("https://{}:443", CONTROLLERS[location])
}

/// Returns the cluster, and a registration token.
fn cluster<'a>(wan: &'a Wan, dirs: &'a [TempDir; 3]) -> ([Controller<'a>; 3], String) {
    let mut members = [0, 1, 2].map(|n| Controller {
        net: &wan.routers[n],
        dir: dirs[n].path(),
        host: CONTROLLERS[n],
        port: 443,
        process: None,
    });
    start_cluster_with(&mut members, FLAGS);
    let token = members[0].create_app_tenant("acme");
    (members, token)
}

/// Adds a host without direct paths.
fn relayed_host(wan: &Wan, location: usize, number: usize, blocked: &str) -> Netns {
    let host = wan.host(location, number);
    let chain = format!("type filter hook output priority 0; oifname eth0 {blocked} drop;");
    filter(&host, &format!("table inet relayed {{ chain output {{ {chain} }}; }}\n"));
    host
}

fn json(machine: &Machine, command: &str) -> Value {
    serde_json::from_str(&machine.cli(&[command, "-o", "json"])).unwrap_or_default()
}

fn wait_for_relay(machine: &Machine, location: usize) {
    until_blocking(&format!("{} uses relay {location}", machine.netns.0), || {
        let status = json(machine, "status");
        if status["relay"] == url(location) { Ok(()) } else { Err(status.to_string()) }
    });
}

fn wait_for_survey(machine: &Machine) {
    until_blocking(&format!("{} has measured all relays", machine.netns.0), || {
        let measured = &json(machine, "status")["relay_round_trips"];
        if measured[2].is_object() { Ok(()) } else { Err(measured.to_string()) }
    });
}

fn relay_connections(machine: &Machine) -> usize {
    let log = std::fs::read_to_string(machine.dir.path().join("cvland.log")).unwrap();
    log.matches("relay: connected").count()
}

fn median_ping_ms(from: &Netns, to: &str) -> f64 {
    from.wait_until_reachable(to);
    let output = from.command("ping").args(["-n", "-c", "21", "-i", "0.1", to]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let time = |line: &str| line.split_once("time=")?.1.split_once(' ')?.0.parse().ok();
    let mut times: Vec<f64> = text.lines().filter_map(time).collect();
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// Both ends of a TCP connection through the tunnel.
struct Conversation([TcpStream; 2]);

impl Conversation {
    fn open(from: &Netns, to: &Netns, address: &str) -> Self {
        let listener = inside(to, || TcpListener::bind((address, 0)).unwrap());
        let address: SocketAddr = listener.local_addr().unwrap();
        let client = inside(from, || TcpStream::connect_timeout(&address, TEST_TIMEOUT).unwrap());
        Self([client, listener.accept().unwrap().0])
    }

    fn exchange(&self) {
        let [client, server] = &self.0;
        for (mut writer, mut reader) in [(client, server), (server, client)] {
            writer.write_all(b"ping").unwrap();
            reader.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            reader.read_exact(&mut [0; 4]).unwrap();
        }
    }
}

pub(crate) fn inside<T: Send>(netns: &Netns, work: impl FnOnce() -> T + Send) -> T {
    let netns = File::open(Path::new("/run/netns").join(&netns.0)).unwrap();
    let enter_and_work = || {
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter_and_work).join().unwrap())
}

/// Lets a host connect only to the controller of one location, or to all.
fn restrict(host: &Netns, only: Option<usize>) {
    let reject =
        |n: usize| format!("ip daddr != {} tcp dport 443 reject with tcp reset;", CONTROLLERS[n]);
    let rule = only.map(reject).unwrap_or_default();
    let chain = format!("chain output {{ type filter hook output priority 0; {rule} }}");
    filter(host, &format!("table ip only\ndelete table ip only\ntable ip only {{ {chain}; }}\n"));
}

#[test]
fn machines_use_the_relay_of_their_location_in_soak() {
    if !can_run() {
        return;
    }
    let wan = Wan::new(3, &LINKS, 0);
    let dirs = CONTROLLERS.map(|_| tempfile::tempdir().unwrap());
    let (mut members, token) = cluster(&wan, &dirs);

    // Machine `n` is in location `n / 2`, and the odd ones have only TCP.
    let hosts = [0, 1, 2, 3, 4, 5]
        .map(|n| relayed_host(&wan, n / 2, 10 + n, [ALL_BUT_STUN, ALL_UDP][n % 2]));
    let machines = [0, 1, 2, 3, 4, 5].map(|n| Machine::start(&hosts[n], &format!("m{n}"), &token));
    members[0].wait_for_nodes(6);
    let addresses = [0, 1, 2, 3, 4, 5].map(|n| members[0].address(&format!("m{n}")));
    let pairs = [(0, 1), (2, 3), (4, 5), (0, 3), (2, 5), (4, 1)];
    let measure = || pairs.map(|(from, to)| median_ping_ms(&hosts[from], &addresses[to]));
    let wait_for_near_relays = || {
        machines.iter().enumerate().for_each(|(n, machine)| wait_for_relay(machine, n / 2));
    };

    let conversations = pairs.map(|(from, to)| {
        hosts[from].wait_until_reachable(&addresses[to]);
        Conversation::open(&hosts[from], &hosts[to], &addresses[to])
    });
    let exchange = || conversations.iter().for_each(Conversation::exchange);
    machines.iter().for_each(wait_for_survey);
    wait_for_near_relays();
    exchange();
    let near = measure();

    let report = json(&machines[1], "netcheck");
    let relay = |n: usize| {
        report["relays"].as_array().unwrap().iter().find(|it| it["url"] == url(n)).unwrap()
    };
    assert_eq!(relay(0)["inUse"], true, "{report}");
    assert!(relay(2)["roundTripMs"].as_f64().unwrap() >= 75.0, "{report}");
    assert!(machines[1].cli(&["peers", "m4"]).contains(&url(0)));
    eprintln!("{}", machines[0].cli(&["netcheck"]));

    // The baseline: all machines at one relay.
    let single = [0, 1, 2].map(|only| {
        hosts.iter().for_each(|host| restrict(host, Some(only)));
        exchange();
        machines.iter().for_each(|machine| wait_for_relay(machine, only));
        measure()
    });
    for (index, (from, to)) in pairs.into_iter().enumerate() {
        let (near, single) = (near[index], single.map(|times| times[index]));
        eprintln!("locations {} and {}: {near} ms; at one relay {single:?}", from / 2, to / 2);
    }

    hosts.iter().for_each(|host| restrict(host, None));
    wait_for_near_relays();
    exchange();

    members[1].process = None;
    let killed = Instant::now();
    exchange();
    eprintln!("all connections continue {:?} after a relay died", killed.elapsed());
    machines[2..4].iter().for_each(|machine| wait_for_relay(machine, 0));
}

#[test]
fn machines_reach_each_other_while_controllers_do_not_in_soak() {
    if !can_run() {
        return;
    }
    let wan = Wan::new(3, &LINKS, 0);
    let dirs = CONTROLLERS.map(|_| tempfile::tempdir().unwrap());
    let (members, token) = cluster(&wan, &dirs);
    // A UDP relay would bypass the links between the controllers.
    let hosts = [0, 1, 2].map(|n| relayed_host(&wan, n, 10 + n, ALL_UDP));
    let machines = [0, 1, 2].map(|n| Machine::start(&hosts[n], &format!("m{n}"), &token));
    members[0].wait_for_nodes(3);
    let addresses = [0, 1, 2].map(|n| members[0].address(&format!("m{n}")));
    let wait_for_near_relays = || (0..3).for_each(|n| wait_for_relay(&machines[n], n));
    machines.iter().for_each(wait_for_survey);
    wait_for_near_relays();

    // Controller 2 loses one link, and then both.
    for other in &CONTROLLERS[..2] {
        let chain = format!("type filter hook input priority 0; ip saddr {other} drop;");
        filter(&wan.routers[2], &format!("table ip cut {{ chain input {{ {chain} }}; }}\n"));
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            hosts[from].wait_until_reachable(&addresses[to]);
        }
    }

    wait_for_relay(&machines[2], 1);

    filter(&wan.routers[2], "delete table ip cut\n");
    // Real time: the links are held down for a minute.
    std::thread::sleep(Duration::from_secs(70));
    wait_for_near_relays();
}

#[test]
fn a_machine_behind_a_proxy_uses_the_relay_near_the_proxy_in_soak() {
    if !can_run() {
        return;
    }
    let wan = Wan::new(3, &LINKS, 0);
    let dirs = CONTROLLERS.map(|_| tempfile::tempdir().unwrap());
    let (_members, token) = cluster(&wan, &dirs);

    // Both are in location 1, where UDP would find another relay. At least one has to move.
    let hosts = [0, 2].map(|proxy| (proxy, wan.host(1, 10 + proxy)));
    let machines = hosts.each_ref().map(|(proxy, host)| {
        // ada:secret
        connect_proxy::serve(&wan.routers[*proxy], 3128, "YWRhOnNlY3JldA==");
        let proxy_url = format!("http://ada:secret@{}:3128", CONTROLLERS[*proxy]);
        Machine::start_with(host, &format!("m{proxy}"), &token, &[("CVLAN_PROXY", &proxy_url)])
    });
    machines.iter().for_each(wait_for_survey);
    wait_for_relay(&machines[1], 2);
    wait_for_relay(&machines[0], 0);
}

#[test]
fn jitter_moves_a_machine_at_most_once_in_ten_minutes_in_soak() {
    if !can_run() {
        return;
    }
    let wan = wan_with_jitter();
    let dirs = CONTROLLERS.map(|_| tempfile::tempdir().unwrap());
    let (_members, token) = cluster(&wan, &dirs);

    let hosts =
        [(0, ALL_BUT_STUN), (1, ALL_BUT_STUN), (2, ALL_UDP), (3, ALL_BUT_STUN), (3, ALL_UDP)];
    let hosts = [0, 1, 2, 3, 4].map(|n| relayed_host(&wan, hosts[n].0, 10 + n, hosts[n].1));
    let machines = [0, 1, 2, 3, 4].map(|n| Machine::start(&hosts[n], &format!("m{n}"), &token));
    machines.iter().for_each(wait_for_survey);
    (0..3).for_each(|n| wait_for_relay(&machines[n], n));

    // Real time: after a change, the next survey is at least 30 minutes away.
    std::thread::sleep(Duration::from_secs(600));
    let changes = machines.each_ref().map(|machine| relay_connections(machine) - 1);
    eprintln!("relay changes of each machine: {changes:?}");
    assert!(changes.iter().all(|count| *count <= 1), "{changes:?}");
}
