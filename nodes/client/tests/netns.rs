//! Two data daemons in two network namespaces, joined by a veth: real TUN devices, real WireGuard,
//! real pings.
//!
//! ```text
//!   namespace a: cvland, cvlan0 10.77.0.1/24 fd77::1/64      namespace b: cvland, cvlan0 10.77.0.2/24 fd77::2/64
//!        veth 192.0.2.1/24 ───────────────────────────────────────── 192.0.2.2/24
//! ```
//! Needs root, iproute2 and ping (iputils-ping). If any is missing, the tests report that and pass.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod host_guard;
mod host_routes;
mod reject_routes;
mod restarts;
mod silent_subnets;
mod ssh_ident;
mod web_page;
mod workers;

use cvlan_link::local::{Client, Config, Reply, Request, Status, StatusQuery};
use cvlan_proto::v1;
use cvlan_testkit::namespaces;
use cvlan_testkit::{skip, until_blocking};
use namespaces::{Netns, Pings, ip, tool, wait_for};
use std::cell::Cell;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tempfile::TempDir;
use uuid::Uuid;

/// The clocks of the data daemon that is started with this directory. They stand still until the
/// test moves them, so a slow timer cannot do the work of a quick mechanism.
struct Clocks {
    file: PathBuf,
    /// Seconds of the wall clock, and of all other clocks.
    seconds: Cell<[i64; 2]>,
}

impl Clocks {
    /// Builds a library for `LD_PRELOAD`. Returns `None` if a tool is missing.
    fn new(machine: &Machine) -> Option<Self> {
        const SOURCE: &str = r#"
            #include <fcntl.h>
            #include <stdlib.h>
            #include <sys/mman.h>
            #include <time.h>
            static volatile const long long *seconds;
            int clock_gettime(clockid_t clock, struct timespec *now) {
                if (!seconds) seconds = mmap(0, 16, PROT_READ, MAP_SHARED, open(getenv("CLOCKS"), O_RDONLY), 0);
                now->tv_sec = seconds[clock == CLOCK_REALTIME ? 0 : 1];
                now->tv_nsec = 0;
                return 0;
            }
        "#;
        if !tool("nft", &["--version"]) {
            skip("nft is missing (apt-get install nftables)");
            return None;
        }
        // Path discovery depends on timers. Without its messages ("CVP1") the peers use plain WireGuard.
        let rules = "table inet plain { chain input { type filter hook input priority 0; \
                     udp dport 51820 @th,64,32 0x43565031 drop; }; }";
        assert!(machine.netns.command("nft").arg(rules).status().unwrap().success());

        let dir = machine.dir.path();
        let (source, library) = (dir.join("clocks.c"), dir.join("clocks.so"));
        std::fs::write(&source, SOURCE).unwrap();
        // The monotonic clock is far ahead of the kernel's. Otherwise threads with a deadline would spin.
        let now = i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
        let clocks = Self { file: dir.join("clocks"), seconds: Cell::default() };
        clocks.add(now, now);
        let [source, library] = [source, library].map(|path| path.to_str().unwrap().to_owned());
        let made = tool("cc", &["-D_GNU_SOURCE", "-shared", "-fPIC", "-o", &library, &source]);
        if !made {
            skip("there is no C compiler (apt-get install gcc)");
        }
        made.then_some(clocks)
    }

    /// Adds seconds to the wall clock, and to all other clocks.
    fn add(&self, wall: i64, others: i64) {
        let [wall_before, others_before] = self.seconds.get();
        self.seconds.set([wall_before + wall, others_before + others]);
        // In place, because the daemon has mapped the file.
        let mut options = std::fs::OpenOptions::new();
        let file = options.create(true).truncate(false).write(true).open(&self.file).unwrap();
        file.write_all_at(&self.seconds.get().map(i64::to_ne_bytes).concat(), 0).unwrap();
    }

    /// Lets `seconds` pass for the daemon, one at a time. Each request wakes its event loop.
    fn run(&self, daemon: &Daemon, seconds: u32) {
        for _ in 0..seconds {
            daemon.status();
            self.add(1, 1);
        }
        daemon.status();
    }
}

/// A data daemon in a namespace, killed with -9 when this is dropped.
struct Daemon {
    child: Child,
    socket: PathBuf,
}

impl Daemon {
    fn start_with(netns: &Netns, dir: &Path, workers: u8, ifname: &str, port: u16) -> Self {
        let socket = dir.join("cvland.sock");
        let mut command = netns.command(env!("CARGO_BIN_EXE_cvland"));
        command.arg("--socket").arg(&socket).arg("--state-dir").arg(dir.join("state"));
        command
            .args(["--ifname", ifname, "--listen-port", &port.to_string()])
            .env("CVLAN_WORKERS", workers.to_string())
            .env("CVLAN_LOG", "info,gotatun=warn");
        if dir.join("clocks.so").exists() {
            command.env("LD_PRELOAD", dir.join("clocks.so")).env("CLOCKS", dir.join("clocks"));
        }
        if dir.join("notify").exists() {
            command.env("NOTIFY_SOCKET", dir.join("notify"));
        }
        // A test may replace a program that the daemon runs.
        command.env("PATH", format!("{}:{}", dir.display(), std::env::var("PATH").unwrap()));
        let mut child = command.stdin(Stdio::null()).spawn().unwrap();
        wait_for("cvland listens", || {
            assert!(child.try_wait().unwrap().is_none(), "cvland ended");
            std::os::unix::net::UnixStream::connect(&socket).is_ok()
        });
        Self { child, socket }
    }

    fn try_request(&self, request: Request) -> Result<Reply, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let reply = runtime
            .block_on(async { Client::connect(&self.socket).await.unwrap().call(request).await });
        reply.map_err(|error| error.to_string())
    }

    fn request(&self, request: Request) -> Reply {
        self.try_request(request).unwrap()
    }

    fn apply_config(&self, config: Config) {
        assert_eq!(self.request(Request::Configure(Box::new(config))), Reply::Done(()));
    }

    fn status(&self) -> Status {
        match self.request(Request::Status(StatusQuery::default())) {
            Reply::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    fn public_key(&self) -> Vec<u8> {
        self.status().public_key
    }

    fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn signal(&self, name: &str) {
        assert!(tool("kill", &[name, &self.child.id().to_string()]));
    }

    fn terminate(mut self) -> Option<i32> {
        self.signal("-TERM");
        self.child.wait().unwrap().code()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct Machine {
    netns: Netns,
    dir: TempDir,
    n: u8,
    workers: u8,
}

impl Machine {
    fn peer(&self, wg_public_key: Vec<u8>, endpoints: &[&str]) -> v1::Peer {
        v1::Peer {
            node_id: id(self.n),
            wg_public_key,
            ipv4: format!("10.77.0.{}", self.n),
            ipv6: format!("fd77::{}", self.n),
            endpoints: endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect(),
            ..v1::Peer::default()
        }
    }

    /// The machine's own configuration from a controller, with the subnets that it routes, some of
    /// them `inbound`.
    fn own(&self, networks: &[&str]) -> Option<v1::Self_> {
        let addresses = vec![format!("10.77.0.{}/24", self.n), format!("fd77::{}/64", self.n)];
        let inbound = networks.iter().filter_map(|text| text.strip_suffix(" inbound"));
        let inbound: Vec<&str> = inbound.collect();
        let all = networks.iter().map(|text| text.strip_suffix(" inbound").unwrap_or(text));
        let (networks, networks_inbound) = (list(&all.collect::<Vec<_>>()), list(&inbound));
        Some(v1::Self_ { addresses, networks, networks_inbound, ..v1::Self_::default() })
    }

    fn config(&self, checkpoint: &str, peers: Vec<v1::Peer>) -> Config {
        let own = self.own(&[]);
        Config { checkpoint: checkpoint.into(), own, peers, ..Config::default() }
    }

    fn start(&self) -> Daemon {
        Daemon::start_with(&self.netns, self.dir.path(), self.workers, "cvlan0", 51_820)
    }
}

fn id(n: u8) -> String {
    Uuid::from_bytes([n; 16]).to_string()
}

fn list(networks: &[&str]) -> Option<cvlan_proto::StringList> {
    let networks: Vec<String> = networks.iter().map(|network| (*network).to_owned()).collect();
    (!networks.is_empty()).then(|| networks.into())
}

/// A patch from one checkpoint to another.
fn change(base: &str, checkpoint: &str, peers: Vec<v1::Peer>) -> Config {
    let (base, checkpoint) = (Some(base.into()), checkpoint.into());
    Config { base, checkpoint, peers, ..Config::default() }
}

fn machines() -> Option<(Machine, Machine)> {
    if !tool("ping", &["-V"]) {
        skip("ping is missing (apt-get install iputils-ping)");
        return None;
    }
    let machine = |n: u8, name: &str| {
        Some(Machine { netns: Netns::new(name)?, dir: tempfile::tempdir().unwrap(), n, workers: 1 })
    };
    let (Some(a), Some(b)) = (machine(1, "a"), machine(2, "b")) else {
        skip("no network namespaces can be made here (needs root and iproute2)");
        return None;
    };
    ip(&format!("-n {} link add veth type veth peer name veth netns {}", a.netns.0, b.netns.0));
    for machine in [&a, &b] {
        ip(&format!("-n {} addr add 192.0.2.{}/24 dev veth", machine.netns.0, machine.n));
        ip(&format!("-n {} link set veth up", machine.netns.0));
    }
    Some((a, b))
}

#[test]
fn two_machines_connect_and_restore_their_last_configuration() {
    let Some((a, b)) = machines() else { return };
    let (daemon_a, daemon_b) = (a.start(), b.start());
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());

    // The first candidate is unreachable, and the second is inside the tunnel itself.
    let candidates = ["198.51.100.9:51820", "10.77.0.2:51820", "192.0.2.2:51820"];
    daemon_a.apply_config(a.config("x.1", vec![b.peer(key_b.clone(), &candidates)]));
    daemon_b.apply_config(
        b.config("x.1", vec![a.peer(key_a, &["198.51.100.9:51820", "192.0.2.1:51820"])]),
    );
    a.netns.wait_until_reachable("10.77.0.2");
    a.netns.wait_until_reachable("fd77::2");
    b.netns.wait_until_reachable("10.77.0.1");
    b.netns.wait_until_reachable("fd77::1");
    let stats = daemon_a.status().peers;
    assert_eq!(stats.len(), 1);
    assert_eq!(stats[0].endpoint.as_deref(), Some("192.0.2.2:51820"));
    assert!(
        stats[0].handshake_age_ms.unwrap() < 60_000
            && stats[0].rx_bytes > 0
            && stats[0].tx_bytes > 0,
        "{stats:?}"
    );

    // A removed peer is cut off, a new one is reachable, and changes to others lose no packet. Nor
    // does the endpoint search, which ends with the first handshake even if other candidates
    // remain.
    daemon_a.apply_config(Config { removed: vec![id(2)], ..change("x.1", "x.2", vec![]) });
    assert!(!a.netns.pings("10.77.0.2"));
    assert!(!b.netns.pings("fd77::1"));
    daemon_a.apply_config(change("x.2", "x.3", vec![b.peer(key_b.clone(), &candidates)]));
    a.netns.wait_until_reachable("10.77.0.2");
    let pings = Pings::start(&a.netns, "10.77.0.2");
    pings.assert_no_loss(1);
    for n in 0..30u8 {
        let other = v1::Peer {
            node_id: id(100 + n),
            wg_public_key: vec![100 + n; 32],
            ipv4: format!("10.77.0.{}", 100 + n),
            endpoints: vec!["192.0.2.99:1".into()],
            ..v1::Peer::default()
        };
        daemon_a.apply_config(change(
            &format!("x.{}", 3 + n),
            &format!("x.{}", 4 + n),
            vec![other],
        ));
    }
    // Long enough for the search to try another candidate, if it still ran.
    pings.assert_no_loss(150);
    drop(pings);

    // After kill -9 the device disappears with the process, and everything is restored from the
    // state file alone.
    daemon_b.kill();
    assert!(
        !b.netns.command("ip").args(["link", "show", "cvlan0"]).output().unwrap().status.success()
    );
    let daemon_b = b.start();
    assert_eq!(daemon_b.public_key(), key_b);
    a.netns.wait_until_reachable("10.77.0.2");
    a.netns.wait_until_reachable("fd77::2");

    // SIGTERM exits cleanly and removes the device. Down also discards the saved state.
    assert_eq!(daemon_b.terminate(), Some(0));
    assert!(
        !b.netns.command("ip").args(["link", "show", "cvlan0"]).output().unwrap().status.success()
    );
    assert_eq!(daemon_a.request(Request::Down(())), Reply::Done(()));
    assert!(
        !a.netns.command("ip").args(["link", "show", "cvlan0"]).output().unwrap().status.success()
    );
}

#[test]
fn a_daemon_that_starts_connects_to_the_on_link_endpoint_without_a_timer() {
    let Some((a, b)) = machines() else { return };
    let Some(clocks_a) = Clocks::new(&a) else { return };
    let Some(clocks_b) = Clocks::new(&b) else { return };
    let (daemon_a, daemon_b) = (a.start(), b.start());
    let candidates = ["198.51.100.9:51820", "10.77.0.2:51820", "192.0.2.2:51820"];
    daemon_b.apply_config(b.config("x.1", vec![a.peer(daemon_a.public_key(), &[])]));
    daemon_a.apply_config(a.config("x.1", vec![b.peer(daemon_b.public_key(), &candidates)]));
    // b has no endpoint of a, so a must have initiated the handshake.
    b.netns.wait_until_reachable("10.77.0.1");

    // b would notice the restart only after 15 s.
    daemon_a.kill();
    clocks_a.add(1, 1);
    clocks_b.add(1, 1);
    let _daemon_a = a.start();
    b.netns.wait_until_reachable("10.77.0.1");
}

#[test]
fn off_link_path_is_found_by_rotation_and_lost_device_is_recreated() {
    let Some((a, b)) = machines() else { return };
    // Another address on the same link, outside a's networks: only rotation finds it.
    ip(&format!("-n {} addr add 203.0.113.2/32 dev veth", b.netns.0));
    ip(&format!("-n {} route add 203.0.113.2/32 via 192.0.2.2", a.netns.0));
    ip(&format!("-n {} route add blackhole 198.51.100.0/24", a.netns.0));
    let (daemon_a, daemon_b) = (a.start(), b.start());
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());
    let candidates = ["198.51.100.8:51820", "198.51.100.9:51820", "203.0.113.2:51820"];
    daemon_a.apply_config(a.config("x.1", vec![b.peer(key_b, &candidates)]));
    // b has no endpoint of a, so it replies to the source of a's handshake.
    daemon_b.apply_config(b.config("x.1", vec![a.peer(key_a, &[])]));
    a.netns.wait_until_reachable("10.77.0.2");
    b.netns.wait_until_reachable("fd77::1");
    assert_eq!(daemon_b.status().peers[0].endpoint.as_deref(), Some("192.0.2.1:51820"));

    // Repeat it, because the previous device may hold the port a moment longer.
    for _ in 0..4 {
        ip(&format!("-n {} link del cvlan0", a.netns.0));
        a.netns.wait_until_reachable("10.77.0.2");
    }
}

/// Two machines that reach each other.
fn connected() -> Option<(Machine, Machine, Daemon, Daemon)> {
    machines().map(|(a, b)| connect(a, b))
}

fn connect(a: Machine, b: Machine) -> (Machine, Machine, Daemon, Daemon) {
    let (daemon_a, daemon_b) = (a.start(), b.start());
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());
    daemon_a.apply_config(a.config("x.1", vec![b.peer(key_b, &["192.0.2.2:51820"])]));
    daemon_b.apply_config(b.config("x.1", vec![a.peer(key_a, &["192.0.2.1:51820"])]));
    for address in ["10.77.0.2", "fd77::2"] {
        a.netns.wait_until_reachable(address);
    }
    (a, b, daemon_a, daemon_b)
}

/// Two machines that reach each other. The clocks of a stand still, and b has no endpoint of a.
fn connected_with_clocks() -> Option<(Machine, Machine, Daemon, Daemon, Clocks)> {
    let (a, b) = machines()?;
    let clocks = Clocks::new(&a)?;
    let (daemon_a, daemon_b) = (a.start(), b.start());
    daemon_b.apply_config(b.config("x.1", vec![a.peer(daemon_a.public_key(), &[])]));
    daemon_a
        .apply_config(a.config("x.1", vec![b.peer(daemon_b.public_key(), &["192.0.2.2:51820"])]));
    for address in ["10.77.0.2", "fd77::2"] {
        a.netns.wait_until_reachable(address);
    }
    // The daemon handles the netlink messages about its own device.
    clocks.run(&daemon_a, 2);
    Some((a, b, daemon_a, daemon_b, clocks))
}

#[test]
fn externally_removed_device_settings_are_restored() {
    let Some((a, _b, daemon_a, _daemon_b, clocks)) = connected_with_clocks() else { return };
    let shown = || {
        let show = |what: &[&str]| {
            let output = a.netns.command("ip").args(what).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        let both = |family| {
            show(&[family, "rule"])
                + &show(&[family, "route", "show", "dev", "cvlan0"])
                + &show(&[family, "-br", "addr", "show", "dev", "cvlan0", "scope", "global"])
        };
        // The kernel assigns the link-local address only once, and nothing needs it.
        let lines = both("-4") + &both("-6");
        // The rules for DNS appear later, and have their own tests.
        let is_compared = |line: &&str| !line.contains("fe80::") && !line.contains("dport 53");
        lines.lines().filter(is_compared).collect::<Vec<_>>().join("\n")
    };
    let before = shown();
    for part in ["10.77.0.0/24", "10.77.0.1/24", "fd77::/64", "fd77::1/64"] {
        assert!(before.contains(part), "{part} is missing in {before}");
    }
    for what in [
        "addr flush dev cvlan0",
        "route del 10.77.0.0/24 dev cvlan0",
        "-6 route del fd77::/64 dev cvlan0",
        "route flush table 1051820",
        "rule del pref 5180",
        "link set cvlan0 down",
    ] {
        ip(&format!("-n {} {what}", a.netns.0));
        // Without a message from the kernel the daemon would check only after 30 s.
        clocks.run(&daemon_a, 3);
        wait_for(what, || shown() == before);
        for address in ["10.77.0.2", "fd77::2"] {
            a.netns.wait_until_reachable(address);
        }
    }
}

/// A local network that a machine is attached to by its device `lan`. The addresses of the
/// namespace represent the other hosts on it.
struct Lan<'a> {
    machine: &'a Netns,
    there: Netns,
}

impl<'a> Lan<'a> {
    fn new(machine: &'a Netns) -> Self {
        let there = Netns::new("lan").unwrap();
        let (here, lan) = (&machine.0, &there.0);
        ip(&format!("-n {here} link add lan type veth peer name lan netns {lan}"));
        ip(&format!("-n {lan} link set lan up"));
        Self { machine, there }
    }

    /// Gives the machine an address on this network.
    fn join(&self, address: &str) {
        ip(&format!("-n {} link set lan up", self.machine.0));
        ip(&format!("-n {} addr add {address} dev lan{}", self.machine.0, nodad(address)));
    }

    fn leave(&self) {
        ip(&format!("-n {} addr flush dev lan", self.machine.0));
        ip(&format!("-n {} link set lan down", self.machine.0));
    }

    fn others(&self, addresses: &[&str]) {
        for address in addresses {
            ip(&format!("-n {} addr add {address} dev lan{}", self.there.0, nodad(address)));
        }
    }

    /// The number of pings that arrived on this network.
    fn ping_count(&self) -> u64 {
        let counters = ["-az", "IcmpInEchos", "Icmp6InEchos"];
        let output = self.there.command("nstat").args(counters).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let counts = text.lines().filter_map(|line| line.split_whitespace().nth(1));
        counts.filter_map(|count| count.parse::<u64>().ok()).sum()
    }
}

fn nodad(address: &str) -> &'static str {
    if address.contains(':') { " nodad" } else { "" }
}

/// The egress device for an address.
fn device(netns: &Netns, address: &str) -> String {
    let output = netns.command("ip").args(["route", "get", address]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let mut words = text.split_whitespace().skip_while(|word| *word != "dev");
    words.nth(1).unwrap_or_default().to_owned()
}

#[test]
fn overlapping_local_network_keeps_hosts_and_peers_reachable() {
    let Some((a, b, daemon_a, _daemon_b)) = connected() else { return };
    let lan = Lan::new(&a.netns);
    lan.others(&["10.77.0.9/16", "10.77.0.2/32", "fd77::9/64", "fd77::2/128"]);
    // While the network comes and goes, packets for the peer never leak onto it.
    let pings = ["10.77.0.2", "fd77::2"].map(|address| Pings::start(&a.netns, address));
    for (network, other, peer) in [
        ("10.77.0.8/24", "10.77.0.9", "10.77.0.2"),
        ("10.77.0.8/16", "10.77.0.9", "10.77.0.2"),
        ("10.77.0.8/28", "10.77.0.9", "10.77.0.2"),
        ("fd77::8/64", "fd77::9", "fd77::2"),
        ("fd77::8/120", "fd77::9", "fd77::2"),
    ] {
        lan.join(network);
        wait_for(&format!("{other} by {network}"), || device(&a.netns, other) == "lan");
        assert_eq!(device(&a.netns, peer), "cvlan0", "{network}");
        a.netns.wait_until_reachable(peer);
        lan.leave();
        wait_for(&format!("all is the tunnel's after {network}"), || {
            device(&a.netns, other) == "cvlan0"
        });
    }
    drop(pings);
    assert_eq!(lan.ping_count(), 0, "the other network was pinged");

    // As in a cloud: the address alone does not reveal the size of its network.
    lan.join("10.77.0.8/32");
    ip(&format!("-n {} route add 10.77.0.9 dev lan", a.netns.0));
    ip(&format!("-n {} route add default via 10.77.0.9 dev lan", a.netns.0));
    wait_for("the router", || device(&a.netns, "10.77.0.9") == "lan");
    wait_for("a neighbour", || device(&a.netns, "10.77.0.99") == "lan");
    a.netns.wait_until_reachable("10.77.0.9");
    a.netns.wait_until_reachable("10.77.0.2");
    b.netns.wait_until_reachable("10.77.0.1");
    let warnings = daemon_a.status().warnings;
    assert_eq!(warnings[0].code, "range_overlaps", "{warnings:?}");
}

fn set(netns: &Netns, switch: &str) {
    assert!(netns.command("sysctl").args(["-qw", switch]).status().unwrap().success());
}

/// A full configuration of `machine`: the subnets behind its only peer, the subnets that it routes
/// itself, and whether that peer is its exit node.
fn routed(
    machine: &Machine,
    peer: &v1::Peer,
    (behind, forwarded): (&[&str], &[&str]),
    exit: bool,
) -> Config {
    let peer = v1::Peer { routes: list(behind), ..peer.clone() };
    let exit = exit.then(|| peer.node_id.clone());
    Config { own: machine.own(forwarded), exit, ..machine.config("x.2", vec![peer]) }
}

/// ```text
///   a ── veth ── b: the router ── lan ── 192.168.7.9, 192.168.8.9: know nothing of the CVLAN
/// ```
#[test]
fn subnet_is_reached_only_through_its_router() {
    if !tool("nft", &["--version"]) {
        skip("nft is missing (apt-get install nftables)");
        return;
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let lan = Lan::new(&b.netns);
    for (own, other) in [("192.168.7.1/24", "192.168.7.9/24"), ("192.168.8.1/24", "192.168.8.9/24")]
    {
        lan.join(own);
        lan.others(&[other]);
    }
    web_page::serve(&lan.there);
    let has_rules = || {
        let list = ["list", "table", "inet", "cvlan-51820"];
        b.netns.command("nft").args(list).output().unwrap().status.success()
    };
    let forwards = |name: &str| {
        let switch = format!("/proc/sys/net/ipv4/{name}");
        let output = b.netns.command("cat").arg(switch).output().unwrap();
        output.stdout.starts_with(b"1")
    };
    let all_is_undone = || !has_rules() && !forwards("conf/lan/forwarding");
    assert!(all_is_undone());

    // Only one of the two networks is approved.
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let behind = ["192.168.7.0/24", "192.168.8.0/24"];
    daemon_a.apply_config(routed(&a, &peer_b, (&behind, &[]), false));
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &behind[..1]), false));
    a.netns.wait_until_reachable("192.168.7.9");
    assert!(!a.netns.pings("192.168.8.9"));
    assert!(has_rules() && forwards("conf/lan/forwarding") && !forwards("ip_forward"));
    // Nor does the router forward packets from that subnet.
    ip(&format!("-n {} route add 10.77.0.0/24 via 192.168.7.1", lan.there.0));
    ip(&format!("-n {} route add 192.0.2.0/24 via 192.168.7.1", lan.there.0));
    assert!(!lan.there.pings("10.77.0.1") && !lan.there.pings("192.0.2.1"));
    ip(&format!("-n {} route flush via 192.168.7.1", lan.there.0));

    // a's device has a larger MTU than the tunnel, and b sends no ICMP error.
    ip(&format!("-n {} link set cvlan0 mtu 1500", a.netns.0));
    let quiet = "add table ip quiet; add chain ip quiet out { type filter hook output priority 0; }; \
                 add rule ip quiet out icmp type destination-unreachable drop";
    assert!(b.netns.command("nft").arg(quiet).status().unwrap().success());
    assert!(web_page::downloads(&a.netns, "192.168.7.9"));

    // The router is on a local link, so a local network with the subnet's prefix wins. It is another link, which is a fault.
    let home = Lan::new(&a.netns);
    home.join("192.168.7.5/24");
    wait_for("the own network", || device(&a.netns, "192.168.7.9") == "lan");
    let warnings = daemon_a.status().warnings;
    assert_eq!(warnings[0].code, "network_is_own", "{warnings:?}");
    assert!(warnings.iter().any(|warning| warning.code == "route_shadowed"), "{warnings:?}");
    home.leave();
    a.netns.wait_until_reachable("192.168.7.9");

    // A firewall restart removes all rules.
    assert!(b.netns.command("nft").args(["flush", "ruleset"]).status().unwrap().success());
    wait_for("the rules are back", has_rules);
    a.netns.wait_until_reachable("192.168.7.9");

    // A killed daemon leaves its rules behind. The next one finds them, and removes them with the
    // route.
    daemon_b.kill();
    assert!(has_rules());
    let daemon_b = b.start();
    a.netns.wait_until_reachable("192.168.7.9");
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &[]), false));
    wait_for("nothing is left", all_is_undone);
    assert!(!a.netns.pings("192.168.7.9"));

    daemon_b.apply_config(routed(&b, &peer_a, (&[], &behind[..1]), false));
    a.netns.wait_until_reachable("192.168.7.9");
    assert_eq!(daemon_b.terminate(), Some(0));
    assert!(all_is_undone());
}

/// ```text
///   a ── lan ── default route: 203.0.113.9 ── b: the exit node ── lan ── the internet: 203.0.113.9
/// ```
#[test]
fn internet_traffic_uses_exit_node_or_is_dropped() {
    if !tool("nft", &["--version"]) {
        skip("nft is missing (apt-get install nftables)");
        return;
    }
    let Some((a, b)) = machines() else { return };
    let (old, internet) = (Lan::new(&a.netns), Lan::new(&b.netns));
    // The tunnel's own packets use the original route, with reverse-path filtering enabled.
    ip(&format!("-n {} link del veth", a.netns.0));
    set(&a.netns, "net.ipv4.conf.all.rp_filter=1");
    set(&old.there, "net.ipv4.ip_forward=1");
    old.join("192.168.7.5/24");
    old.join("fd07::5/64");
    old.others(&[
        "192.168.7.1/24",
        "fd07::1/64",
        "203.0.113.9/32",
        "203.0.113.77/32",
        "10.5.0.9/32",
    ]);
    ip(&format!("-n {} link add toexit type veth peer name old netns {}", old.there.0, b.netns.0));
    for (netns, address, device) in
        [(&old.there, "198.18.0.1", "toexit"), (&b.netns, "198.18.0.2", "old")]
    {
        ip(&format!("-n {} addr add {address}/24 dev {device}", netns.0));
        ip(&format!("-n {} link set {device} up", netns.0));
    }
    internet.join("198.51.100.1/24");
    internet.others(&["198.51.100.2/24", "203.0.113.9/32"]);
    web_page::serve(&internet.there);
    for (netns, to, router) in [
        (&a.netns, "default", "192.168.7.1"),
        (&a.netns, "10.5.0.0/16", "192.168.7.1"),
        (&a.netns, "default", "fd07::1"),
        (&b.netns, "192.168.7.0/24", "198.18.0.1"),
        (&b.netns, "default", "198.51.100.2"),
    ] {
        ip(&format!("-n {} route add {to} via {router}", netns.0));
    }

    let (daemon_a, daemon_b) = (a.start(), b.start());
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());
    let peer_a = a.peer(key_a, &["192.168.7.5:51820"]);
    let peer_b = b.peer(key_b, &["198.18.0.2:51820"]);
    let exit = |behind: &[&str], chosen| routed(&a, &peer_b, (behind, &[]), chosen);
    let controllers = vec!["203.0.113.77".into()];
    daemon_a.apply_config(Config { controllers, ..exit(&["0.0.0.0/0"], false) });
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &["0.0.0.0/0"]), false));
    a.netns.wait_until_reachable("10.77.0.2");
    assert_eq!(device(&a.netns, "203.0.113.9"), "lan", "no machine uses an exit by itself");
    let ping_count = old.ping_count();

    daemon_a.apply_config(exit(&["0.0.0.0/0"], true));
    wait_for("the exit is used", || device(&a.netns, "203.0.113.9") == "cvlan0");
    a.netns.wait_until_reachable("203.0.113.9");
    assert!(web_page::downloads(&a.netns, "203.0.113.9"));
    assert_eq!(old.ping_count(), ping_count, "a packet left by the original route");
    // The exit node has no IPv6.
    assert_eq!(device(&a.netns, "2001:db8::9"), "");
    for near in ["192.168.7.1", "10.5.0.9", "203.0.113.77"] {
        assert_eq!(device(&a.netns, near), "lan");
        a.netns.wait_until_reachable(near);
    }
    let ping_count = old.ping_count();

    // The exit node is down, and cvland is killed. Both then recover from their saved state.
    daemon_b.kill();
    assert!(!a.netns.pings("203.0.113.9"));
    daemon_a.kill();
    assert!(!a.netns.pings("203.0.113.9"));
    let (daemon_a, _daemon_b) = (a.start(), b.start());
    a.netns.wait_until_reachable("203.0.113.9");
    // An administrator withdraws the exit node.
    daemon_a.apply_config(exit(&[], true));
    wait_for("it is used no more", || device(&a.netns, "203.0.113.9").is_empty());
    assert!(!a.netns.pings("203.0.113.9"));
    assert_eq!(old.ping_count(), ping_count, "a packet left by the original route");
    a.netns.wait_until_reachable("10.77.0.2");

    let all_is_undone = || {
        let show = |what: &[&str]| a.netns.command("ip").args(what).output().unwrap().stdout;
        let rules = [show(&["rule"]), show(&["-6", "rule"])].concat();
        let rules = String::from_utf8(rules).unwrap();
        let table = ["route", "show", "table", "3051820"];
        // The rules for the machine's own CVLAN addresses and its range stay while it is up.
        let is_up = device(&a.netns, "10.77.0.2") == "cvlan0";
        let is_of_exit = |rule: &str| {
            ["5181:", "5182:", "5183:"].iter().any(|priority| rule.starts_with(priority))
                && !["from 10.77.0.1 ", "from fd77::1 "].iter().any(|own| rule.contains(own))
                && !(is_up && rule.starts_with("5183:"))
        };
        !rules.lines().any(is_of_exit)
            && String::from_utf8(show(&table))
                .unwrap()
                .lines()
                .all(|route| is_up && route.contains("10.77.0.0/24"))
            && device(&a.netns, "203.0.113.9") == "lan"
            && device(&a.netns, "2001:db8::9") == "lan"
    };
    assert!(!all_is_undone());
    daemon_a.apply_config(exit(&["0.0.0.0/0"], false));
    wait_for("the original route is restored", all_is_undone);
    a.netns.wait_until_reachable("203.0.113.9");
    daemon_a.apply_config(exit(&["0.0.0.0/0"], true));
    wait_for("the exit is used again", || device(&a.netns, "203.0.113.9") == "cvlan0");
    assert_eq!(daemon_a.terminate(), Some(0));
    assert!(all_is_undone());

    // A daemon that restarts with an empty state after a kill also cleans up.
    let daemon_a = a.start();
    wait_for("the exit is used once more", || device(&a.netns, "203.0.113.9") == "cvlan0");
    daemon_a.kill();
    assert!(!all_is_undone());
    std::fs::remove_file(a.dir.path().join("state/config.json")).unwrap();
    let _daemon_a = a.start();
    wait_for("nothing is left", all_is_undone);
}

/// ```text
///   a ── veth ── b: the exit node ── lan ── the internet, and a private network
/// ```
#[test]
fn exit_node_forwards_to_internet_and_routed_subnets() {
    if !tool("nft", &["--version"]) {
        skip("nft is missing (apt-get install nftables)");
        return;
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let lan = Lan::new(&b.netns);
    let (internet, private) = (
        ["203.0.113.9", "2001:db8::9", "64:ff9b::203.0.113.9"],
        ["192.168.8.9", "fd08::9", "64:ff9b::192.168.8.9"],
    );
    for own in ["192.168.8.1/24", "fd08::1/64"] {
        lan.join(own);
    }
    lan.others(&["192.168.8.9/24", "fd08::9/64", "203.0.113.9/32"]);
    lan.others(&["2001:db8::9/128", "64:ff9b::cb00:7109/128", "64:ff9b::c0a8:809/128"]);
    for (netns, router) in
        [(&a.netns, "192.0.2.2"), (&b.netns, "192.168.8.9"), (&b.netns, "fd08::9")]
    {
        ip(&format!("-n {} route add default via {router}", netns.0));
    }
    set(&b.netns, "net.ipv6.conf.all.forwarding=1");
    // Enable reverse-path filtering.
    set(&b.netns, "net.ipv4.conf.all.rp_filter=1");

    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let all = ["0.0.0.0/0", "::/0"];
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &all), false));
    daemon_a.apply_config(routed(&a, &peer_b, (&all, &[]), true));
    for address in internet {
        a.netns.wait_until_reachable(address);
    }
    for address in private {
        assert!(!a.netns.pings(address), "{address} replies without a route");
    }
    for near in ["169.254.7.7", "224.0.0.251", "255.255.255.255"] {
        assert_eq!(device(&a.netns, near), "veth", "{near}");
    }

    let all = ["0.0.0.0/0", "::/0", "192.168.8.0/24", "fd08::/64"];
    daemon_a.apply_config(routed(&a, &peer_b, (&all, &[]), true));
    let forwards = routed(&b, &peer_a, (&[], &all), false);
    daemon_b.apply_config(forwards.clone());
    for address in [private[0], private[1], internet[0], internet[1]] {
        a.netns.wait_until_reachable(address);
    }

    // The exit node itself uses an exit node that is down, which does not affect its clients.
    daemon_b.apply_config(Config { exit: Some(id(3)), ..forwards });
    wait_for("its own packets go nowhere", || device(&b.netns, "203.0.113.9").is_empty());
    for address in ["203.0.113.9", "2001:db8::9"] {
        a.netns.wait_until_reachable(address);
    }
}

/// ```text
///   a ── veth ── b: the router ── lan ── a host
///                     └── a container, behind b's address
/// ```
#[test]
fn subnet_hosts_open_connections_only_if_route_is_inbound() {
    if !tool("nft", &["--version"]) {
        skip("nft is missing (apt-get install nftables)");
        return;
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let lan = Lan::new(&b.netns);
    for (own, other) in [("192.168.7.1/24", "192.168.7.9/24"), ("fd07::1/64", "fd07::9/64")] {
        lan.join(own);
        lan.others(&[other]);
    }
    for (range, router) in [("10.77.0.0/24", "192.168.7.1"), ("fd77::/64", "fd07::1")] {
        ip(&format!("-n {} route add {range} via {router}", lan.there.0));
    }
    let container = Netns::new("container").unwrap();
    ip(&format!("-n {} link add box type veth peer name eth0 netns {}", b.netns.0, container.0));
    for (netns, device, address) in
        [(&b.netns, "box", "172.17.0.1/24"), (&container, "eth0", "172.17.0.2/24")]
    {
        ip(&format!("-n {} addr add {address} dev {device}", netns.0));
        ip(&format!("-n {} link set {device} up", netns.0));
    }
    ip(&format!("-n {} route add default via 172.17.0.1", container.0));
    web_page::serve(&container);
    // The container is on no bridge.
    host_routes::change_settings(&daemon_b, r#"{"trusted_interfaces": ["box"]}"#);
    // Like Docker, which also enables forwarding.
    let published = "table ip docker {
        chain in { type nat hook prerouting priority -100; ip daddr 10.77.0.2 tcp dport 80 dnat to 172.17.0.2; }
        chain out { type nat hook postrouting priority 100; ip saddr 172.17.0.0/24 oifname != box masquerade; }
    }";
    assert!(b.netns.command("nft").arg(published).status().unwrap().success());
    set(&b.netns, "net.ipv4.ip_forward=1");
    set(&b.netns, "net.ipv6.conf.all.forwarding=1");
    assert!(web_page::downloads(&a.netns, "10.77.0.2"));

    let (networks, open) =
        (["192.168.7.0/24", "fd07::/64"], ["192.168.7.0/24 inbound", "fd07::/64 inbound"]);
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let forwards = |networks: &[&str]| routed(&b, &peer_a, (&[], networks), false);
    daemon_a.apply_config(routed(&a, &peer_b, (&networks, &[]), false));
    daemon_b.apply_config(forwards(&networks));
    for host in ["192.168.7.9", "fd07::9"] {
        a.netns.wait_until_reachable(host);
    }
    for machine in ["10.77.0.1", "fd77::1"] {
        assert!(!lan.there.pings(machine), "a host reaches {machine}");
    }
    assert!(web_page::downloads(&a.netns, "10.77.0.2"), "a published port");
    assert!(container.first_ping_succeeds("10.77.0.1"), "from a container");

    daemon_b.apply_config(forwards(&open));
    for machine in ["10.77.0.1", "fd77::1"] {
        lan.there.wait_until_reachable(machine);
    }
    // The operator disables forwarding. cvland needs it only for its route.
    set(&b.netns, "net.ipv4.ip_forward=0");
    lan.there.wait_until_reachable("10.77.0.1");
    daemon_b.apply_config(forwards(&networks));
    wait_for("hosts cannot initiate connections", || !lan.there.pings("10.77.0.1"));
    a.netns.wait_until_reachable("192.168.7.9");
}

/// ```text
///   a ── veth ── b: the router ── lan ── 192.168.7.9, 192.168.7.10
/// ```
#[test]
fn subnet_router_reports_forwarding_faults() {
    /// After this time `cvland` replies to a status request with its old counters.
    const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
    if !tool("nft", &["--version"]) {
        skip("nft is missing (apt-get install nftables)");
        return;
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let (lan, network) = (Lan::new(&b.netns), ["192.168.7.0/24"]);
    lan.join("192.168.7.1/24");
    lan.others(&["192.168.7.9/24", "192.168.7.10/24"]);
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let nft = |netns: &Netns, rules: &str| {
        assert!(netns.command("nft").arg(rules).status().unwrap().success(), "{rules}");
    };
    let has_fault = |code: &str| {
        let warnings = until_blocking("a status with current counters", || {
            let requested_at = Instant::now();
            let warnings = daemon_b.status().warnings;
            let took = requested_at.elapsed();
            if took >= STATUS_TIMEOUT { Err(format!("it took {took:?}")) } else { Ok(warnings) }
        });
        warnings.iter().any(|warning| warning.code == code && warning.networks == network)
    };

    // Before the first packet: packets that passed would show that it drops only some kinds.
    nft(
        &b.netns,
        "table inet wall { chain forward { type filter hook forward priority 10; reject; }; }",
    );
    daemon_a.apply_config(routed(&a, &peer_b, (&network, &[]), false));
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &network), false));
    wait_for("the router forwards", || {
        let switch = "/proc/sys/net/ipv4/conf/cvlan0/forwarding";
        b.netns.command("cat").arg(switch).output().unwrap().stdout.starts_with(b"1")
    });
    assert!(!has_fault("firewall_drops"));
    assert!(!a.netns.first_ping_succeeds("192.168.7.9"));
    assert!(has_fault("firewall_drops"), "the very next status names the firewall");
    nft(&b.netns, "delete table inet wall");
    assert!(!has_fault("firewall_drops"), "the firewall was fixed");
    a.netns.wait_until_reachable("192.168.7.9");
    assert!(!has_fault("firewall_drops") && !has_fault("network_silent"));

    // A firewall behind the router.
    nft(
        &lan.there,
        "table inet wall { chain input { type filter hook input priority 0; drop; }; }",
    );
    wait_for("two silent hosts raise a warning", || {
        assert!(!a.netns.pings("192.168.7.9") && !a.netns.pings("192.168.7.10"));
        has_fault("network_silent")
    });
    nft(&lan.there, "delete table inet wall");
    a.netns.wait_until_reachable("192.168.7.9");
    assert!(!has_fault("network_silent"), "a packet came back");

    // The operator forwards on all interfaces but the subnet's. A new address starts a check.
    let set_forwarding = |on: u8| {
        let script = format!(
            "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo {on} >conf/lan/forwarding
             ip address add 198.18.0.1{on}/32 dev lan"
        );
        assert!(b.netns.command("sh").args(["-ec", &script]).status().unwrap().success());
    };
    set_forwarding(0);
    wait_for("the warning names the subnet", || has_fault("forwarding_off"));
    set_forwarding(1);
    wait_for("the router forwards again", || !has_fault("forwarding_off"));
    a.netns.wait_until_reachable("192.168.7.9");
}

/// ```text
///   a ── veth ── b: the router ── lan ── 192.168.7.9: the next hop, with 192.168.8.9 and 203.0.113.9
/// ```
#[test]
fn a_default_route_in_another_table_counts_if_forwarded_packets_use_it_in_soak() {
    if !tool("nft", &["--version"]) {
        return skip("nft is missing (apt-get install nftables)");
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let (lan, networks) = (Lan::new(&b.netns), ["0.0.0.0/0", "192.168.8.0/24"]);
    lan.join("192.168.7.1/24");
    lan.others(&["192.168.7.9/24", "192.168.8.9/32", "203.0.113.9/32"]);
    let change = |command: &str| ip(&format!("-n {} {command}", b.netns.0));
    change("route add default via 192.168.7.9 table 100");
    change("rule add priority 100 from 192.168.7.1 table 100");
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer_b, (&networks, &[]), true));
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &networks), false));
    let wait_for_faults = |count: usize| {
        until_blocking("the router has checked its routes", || {
            let mut warnings = daemon_b.status().warnings;
            warnings.retain(|warning| warning.code == "network_unreachable");
            if warnings.len() == count { Ok(()) } else { Err(format!("{warnings:?}")) }
        });
    };
    wait_for_faults(2);

    change("rule add priority 30000 iif cvlan0 table 100");
    wait_for_faults(0);
    a.netns.wait_until_reachable("203.0.113.9");
    a.netns.wait_until_reachable("192.168.8.9");
    change("route replace unreachable default table 100");
    wait_for_faults(2);
}

/// ```text
///   a ── veth ── b: the router ── lan ── 192.168.8.9
/// ```
#[test]
fn replies_are_forwarded_however_the_router_reaches_its_subnet_in_soak() {
    if !tool("nft", &["--version"]) {
        return skip("nft is missing (apt-get install nftables)");
    }
    for commands in [
        "addr add 192.168.8.1/24 dev lan label lan:1",
        "route add 192.168.8.0/24 dev lan",
        "route add 192.168.8.0/24 dev lan table 100; rule add priority 30000 table 100",
    ] {
        let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
        let (lan, networks) = (Lan::new(&b.netns), ["192.168.8.0/24"]);
        lan.join("192.168.7.1/24");
        lan.others(&["192.168.7.9/24", "192.168.8.9/24"]);
        for command in commands.split("; ").chain(["route add default via 192.0.2.1"]) {
            ip(&format!("-n {} {command}", b.netns.0));
        }
        let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
        let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
        daemon_a.apply_config(routed(&a, &peer_b, (&networks, &[]), false));
        daemon_b.apply_config(routed(&b, &peer_a, (&[], &networks), false));
        a.netns.wait_until_reachable("192.168.8.9");
    }
}

#[test]
fn a_fault_ends_with_its_route() {
    if !tool("nft", &["--version"]) {
        return skip("nft is missing (apt-get install nftables)");
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let has_fault = || daemon_b.status().warnings.iter().any(|it| it.code == "network_unreachable");
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &["0.0.0.0/0"]), false));
    wait_for("the exit node reports that it has no default route", has_fault);
    daemon_b.apply_config(b.config("x.9", vec![peer_a]));
    wait_for("the fault has ended", || !has_fault());
}

#[test]
fn a_standby_reports_that_it_cannot_reach_its_subnet() {
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let mut config = b.config("x.9", vec![peer_a]);
    config.own.as_mut().unwrap().networks_standby = Some(vec!["192.168.7.0/24".to_owned()].into());
    daemon_b.apply_config(config);
    let has_fault = |code: &str| daemon_b.status().warnings.iter().any(|it| it.code == code);
    wait_for("the standby reports its fault", || has_fault("network_unreachable"));
    let lan = Lan::new(&b.netns);
    lan.join("192.168.7.1/24");
    wait_for("the fault has ended", || !has_fault("network_unreachable"));
    assert!(!has_fault("forwarding_off"), "cvland can enable forwarding");

    // The operator forwards on all interfaces but the subnet's. A new address starts a check.
    let script = "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 >conf/lan/forwarding
                  ip address add 198.18.0.10/32 dev lan";
    assert!(b.netns.command("sh").args(["-ec", script]).status().unwrap().success());
    wait_for("the standby reports that it cannot forward", || has_fault("forwarding_off"));
}

#[test]
fn a_standby_notices_that_its_silent_subnet_has_recovered() {
    if !tool("nft", &["--version"]) {
        return skip("nft is missing (apt-get install nftables)");
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let (lan, network) = (Lan::new(&b.netns), ["192.168.7.0/24"]);
    lan.join("192.168.7.1/24");
    lan.others(&["192.168.7.9/24", "192.168.7.10/24"]);
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let nft =
        |rules: &str| assert!(lan.there.command("nft").arg(rules).status().unwrap().success());
    let is_silent = || daemon_b.status().warnings.iter().any(|it| it.code == "network_silent");
    nft("table inet wall { chain input { type filter hook input priority 0; drop; }; }");
    daemon_a.apply_config(routed(&a, &peer_b, (&network, &[]), false));
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &network), false));
    wait_for("two silent hosts raise a warning", || {
        assert!(!a.netns.pings("192.168.7.9") && !a.netns.pings("192.168.7.10"));
        is_silent()
    });

    nft("delete table inet wall");
    assert!(is_silent(), "no packet has come back");
    let mut config = b.config("x.9", vec![peer_a]);
    config.own.as_mut().unwrap().networks_standby = Some(vec![network[0].to_owned()].into());
    daemon_b.apply_config(config);
    wait_for("the fault has ended without traffic", || !is_silent());
}

#[test]
fn router_and_name_server_inside_cvlan_range_stay_reachable() {
    let Some((a, b)) = machines() else { return };
    // The machine's own address in the CVLAN, and a peer's.
    a.netns.etc("resolv.conf", "nameserver 10.77.0.1\nnameserver fd77::1\n");
    let lan = Lan::new(&a.netns);
    lan.others(&["10.77.0.1/16", "10.77.0.3/32", "fd77::1/64"]);
    lan.join("10.77.8.8/16");
    lan.join("fd77::8:8/64");
    ip(&format!("-n {} route add default via 10.77.0.3 proto static", a.netns.0));
    let (daemon_a, daemon_b) = (a.start(), b.start());
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());
    let router = v1::Peer {
        node_id: id(3),
        wg_public_key: vec![3; 32],
        ipv4: "10.77.0.3".into(),
        ..v1::Peer::default()
    };
    daemon_a.apply_config(a.config("x.1", vec![b.peer(key_b, &["192.0.2.2:51820"]), router]));
    daemon_b.apply_config(b.config("x.1", vec![a.peer(key_a, &["192.0.2.1:51820"])]));
    for (needed, peer, own) in
        [("10.77.0.1", "10.77.0.2", "10.77.0.1"), ("fd77::1", "fd77::2", "fd77::1")]
    {
        a.netns.wait_until_reachable(peer);
        b.netns.wait_until_reachable(own);
        // The kernel makes an IPv6 address usable late, and its route with that; `cvland` removes
        // it.
        wait_for(&format!("{needed} is not this machine"), || {
            let before = lan.ping_count();
            a.netns.pings(needed) && lan.ping_count() > before
        });
    }
    assert_eq!(device(&a.netns, "10.77.0.3"), "lan");
    let warnings = daemon_a.status().warnings;
    let unreached: Vec<_> =
        warnings.iter().filter_map(|warning| warning.unreached.as_deref()).collect();
    assert_eq!(unreached, ["10.77.0.3"], "{warnings:?}");
}

#[test]
fn idle_machine_announces_new_address_immediately() {
    let Some((a, b, daemon_a, _daemon_b, clocks)) = connected_with_clocks() else { return };
    ip(&format!("-n {} addr del 192.0.2.1/24 dev veth", a.netns.0));
    ip(&format!("-n {} addr add 192.0.2.77/24 dev veth", a.netns.0));
    // Its next keepalive is due only after 10 s.
    clocks.run(&daemon_a, 3);
    b.netns.wait_until_reachable("10.77.0.1");
}

#[test]
fn idle_machine_reconnects_after_outage_in_soak() {
    let Some((a, b)) = machines() else { return };
    let Some(clocks) = Clocks::new(&a) else { return };
    let daemon_a = a.start();
    let daemon_b = b.start();
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());
    // b cannot initiate a handshake with a, as if a were behind a NAT.
    daemon_b.apply_config(b.config("x.1", vec![a.peer(key_a, &[])]));
    daemon_b.kill();
    daemon_a.apply_config(a.config("x.1", vec![b.peer(key_b, &["192.0.2.2:51820"])]));
    // WireGuard gives up on a handshake after 90 s.
    clocks.run(&daemon_a, 120);

    let _daemon_b = b.start();
    wait_for("a initiates a handshake again", || {
        clocks.run(&daemon_a, 15);
        b.netns.pings("10.77.0.1")
    });
}

#[test]
fn machine_initiates_handshakes_immediately_after_suspend() {
    let Some((_a, _b, daemon_a, daemon_b, clocks)) = connected_with_clocks() else { return };
    let age_ms = |daemon: &Daemon| daemon.status().peers[0].handshake_age_ms;
    // b, which is not suspended, drops handshakes that come 20 ms apart.
    wait_for("the first handshake is some time ago", || age_ms(&daemon_b) >= Some(100));

    // Longer than a session lasts.
    clocks.add(200, 200);
    wait_for("a has a new session", || age_ms(&daemon_a).is_some_and(|age| age < 100_000));
}

#[test]
fn machine_with_clock_in_the_past_connects_once_corrected() {
    let Some((a, b)) = machines() else { return };
    let Some(clocks_a) = Clocks::new(&a) else { return };
    let Some(clocks_b) = Clocks::new(&b) else { return };
    let (daemon_a, daemon_b) = (a.start(), b.start());
    let (key_a, key_b) = (daemon_a.public_key(), daemon_b.public_key());
    daemon_b.apply_config(b.config("x.1", vec![a.peer(key_a, &[])]));
    daemon_a.apply_config(a.config("x.1", vec![b.peer(key_b, &["192.0.2.2:51820"])]));
    a.netns.wait_until_reachable("10.77.0.2");

    daemon_a.kill();
    // As after the restore of a disk image, the state does not show when the machine last ran.
    let state = a.dir.path().join("state");
    assert!(tool("find", &[state.to_str().unwrap(), "-exec", "touch", "-d", "@0", "{}", "+"]));
    clocks_a.add(-86_400, 0);
    clocks_b.add(1, 1);
    b.netns.count_handshake_initiations();
    let daemon_a = a.start();
    // The tunnel is up before the first reply.
    daemon_a.status();
    // An initiation that left only after the correction would be followed by a second one with the same timestamp. `b`
    // would answer the first, `a` would wait for an answer to the second, and the frozen clocks never retransmit.
    b.netns.wait_for_handshake_initiation();
    assert!(!a.netns.pings("10.77.0.2"), "b takes a handshake from before the last one");
    clocks_a.add(86_400, 0);
    // The new initiation leaves with a later timer tick. Less than REKEY_TIMEOUT passes, so it is not a regular retry.
    let mut seconds = 0..3;
    wait_for("b reaches a", || {
        clocks_a.run(&daemon_a, seconds.next().map_or(0, |_| 1));
        // From b: a packet from a would make `a` retransmit its handshake anyway.
        b.netns.pings("10.77.0.1")
    });
}

#[test]
fn machine_that_restarts_with_its_clock_behind_connects() {
    let Some((a, _b, daemon_a, _daemon_b, clocks)) = connected_with_clocks() else { return };
    daemon_a.kill();
    clocks.add(-86_400, 0);
    let daemon_a = a.start();
    // b has no endpoint of a, so only an initiation from a can connect them. b may still limit their rate.
    wait_for("a reaches b", || {
        clocks.run(&daemon_a, 6);
        a.netns.pings("10.77.0.2")
    });
}
