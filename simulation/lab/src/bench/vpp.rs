//! Measures a gateway on the VPP that `VPP_BIN` names, and then the software gateway in the same way.
//!
//! ```text
//!  phone p0 ── bridge: cvlan-api, vrouterd ── phone p1
//!                └─ veth ── VPP: one worker, AF_XDP
//! ```
//! The gateway has 1,000 devices and 1,000 rules, or `CVLAN_BENCH_VPP_PEERS` of each. Only the two phones have sessions.

use super::agents::Namespace;
use super::hub::{HUB, Network, Phone, bridge, generate_key, transfer};
use super::process::{Controller, START_TIMEOUT, headers, post, wait};
use super::{Bench, Sample, Skipped, on_one_thread};
use anyhow::{Context, bail, ensure};
use cvlan_testkit::{RealVpp, wg_key};
use serde_json::{Value, json};
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const VPP_ADDRESS: &str = "198.18.0.10";
const PEERS: usize = 1_000;
const TEAMS: usize = 50;
const ROLES: usize = 19;
const ENVIRONMENTS: usize = 3;
/// Nodes per bulk request.
const BATCH_SIZE: usize = 200;
const TRIALS: u16 = 5;
/// Each version of the policy opens one UDP port between the phones, starting with this one.
const FIRST_PORT: u16 = 20_000;
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// `vpp_hub`: Mbit/s of one TCP connection between the phones.
pub(super) fn throughput(bench: &Bench) -> anyhow::Result<Sample> {
    compare(bench, |gateway| {
        let [from, to] = &gateway.phones;
        transfer([from.namespace(), to.namespace()], &to.address, bench.length())
    })
}

/// `vpp_hub_cpu`: nanoseconds of the data plane's CPU time for each byte of that connection.
pub(super) fn cpu_per_byte(bench: &Bench) -> anyhow::Result<Sample> {
    compare(bench, |gateway| {
        let [from, to] = &gateway.phones;
        let before = gateway.cpu()?;
        let started = Instant::now();
        let mbits = transfer([from.namespace(), to.namespace()], &to.address, bench.length())?;
        let bytes = mbits * 1e6 / 8.0 * started.elapsed().as_secs_f64();
        Ok(gateway.cpu()?.saturating_sub(before).as_nanos() as f64 / bytes)
    })
}

/// `vpp_rules`: milliseconds from before a policy is sent until a packet passes by its new rule; the worst of [`TRIALS`].
pub(super) fn rule_change(bench: &Bench) -> anyhow::Result<Sample> {
    compare(bench, |gateway| {
        let mut worst = Duration::ZERO;
        for trial in 1..=TRIALS {
            worst = worst.max(gateway.open_port(FIRST_PORT + trial)?);
        }
        Ok(worst.as_secs_f64() * 1000.0)
    })
}

fn compare(
    bench: &Bench,
    measure: impl Fn(&Gateway) -> anyhow::Result<f64>,
) -> anyhow::Result<Sample> {
    let missing = || Skipped("set VPP_BIN to the program `vpp` of 24.10".to_owned());
    let program = RealVpp::program().ok_or_else(missing)?;
    let peers = std::env::var("CVLAN_BENCH_VPP_PEERS").map_or(Ok(PEERS), |text| text.parse());
    let peers = peers.context("CVLAN_BENCH_VPP_PEERS must be a number")?;

    let run = |vpp: Option<Command>| -> anyhow::Result<f64> {
        let dir = bench.dir()?;
        let gateway = Gateway::start(&dir.path().canonicalize()?, vpp, peers)?;
        gateway.add_devices()?;
        gateway.open_port(FIRST_PORT)?;
        measure(&gateway)
    };
    let keys = vec![("peers", peers.to_string()), ("rules", peers.to_string())];
    let vpp = run(Some(Command::new(program))).context("with VPP")?;
    Ok(Sample::new(vpp, keys).with_peer("software", run(None)?))
}

/// A running gateway, with its controller and two phones.
struct Gateway {
    phones: [Phone; 2],
    network: Network,
    vpp: Option<RealVpp>,
    controller: Controller,
    bearer: String,
    hub: Namespace,
    peers: usize,
}

impl Gateway {
    fn start(dir: &Path, vpp: Option<Command>, peers: usize) -> anyhow::Result<Self> {
        let hub = bridge()?;
        let vpp = vpp.map(|command| start_vpp(&hub, command, dir)).transpose()?;
        let host = if vpp.is_some() { VPP_ADDRESS } else { HUB };
        let socket = vpp.as_ref().map(|_| dir.join("api.sock"));

        let controller = hub.run_inside(|| Controller::start(dir, HUB))?;
        let keys = [generate_key()?, generate_key()?];
        let network = hub
            .run_inside(|| Network::bootstrap(&controller, dir, &keys, host, socket.as_deref()))?;
        let bearer = hub.run_inside(|| on_one_thread(controller.login(&controller.target()?)))?;

        let phones = [
            Phone::start(&hub, dir, 2, &keys[0], &network.addresses[0])?,
            Phone::start(&hub, dir, 3, &keys[1], &network.addresses[1])?,
        ];
        phones.iter().try_for_each(|phone| phone.set_hub(host, &network.gateway_key))?;
        Ok(Self { phones, network, vpp, controller, bearer, hub, peers })
    }

    /// The CPU time of `vrouterd` and VPP so far.
    fn cpu(&self) -> anyhow::Result<Duration> {
        let vpp = self.vpp.as_ref().map(RealVpp::process_id);
        let mut nanoseconds = 0;
        for id in vpp.into_iter().chain([self.network.vrouterd.0.id()]) {
            for thread in std::fs::read_dir(format!("/proc/{id}/task"))?.flatten() {
                // A thread may have just ended.
                let counters = std::fs::read_to_string(thread.path().join("schedstat"));
                let first = counters.ok().and_then(|it| it.split(' ').next()?.parse::<u64>().ok());
                nanoseconds += first.unwrap_or(0);
            }
        }
        Ok(Duration::from_nanos(nanoseconds))
    }

    fn add_devices(&self) -> anyhow::Result<()> {
        let devices: Vec<Value> = (self.phones.len()..self.peers).map(device).collect();
        let target = self.controller.target()?;
        for batch in devices.chunks(BATCH_SIZE) {
            let body = json!({"items": batch}).to_string();
            self.hub.run_inside(|| {
                on_one_thread(post(&target, "/tenants/acme/nodes:bulk", &self.bearer, &body))
            })?;
        }
        Ok(())
    }

    /// Replaces the policy. Returns the time until this UDP port is open, and the previous one is closed.
    fn open_port(&self, port: u16) -> anyhow::Result<Duration> {
        let [from, to] = &self.phones;
        let sender = bind(from, 0)?;
        let opened = bind(to, port)?;
        let closed = bind(to, port - 1)?;
        let target = self.controller.target()?;
        let policy = policy(self.peers, port).to_string();

        let started = Instant::now();
        self.hub.run_inside(|| {
            let path = "/api/v1/tenants/acme/policy";
            on_one_thread(target.once("PUT", path, &headers(&self.bearer), policy.as_bytes()))
        })?;

        // Packets keep their order, so a probe that is missing at the old port was dropped.
        let mut last_at_closed = None;
        for number in (0_u32..).take_while(|_| started.elapsed() < CHANGE_TIMEOUT) {
            for receiver in [&closed, &opened] {
                sender.send_to(&number.to_be_bytes(), receiver.local_addr()?)?;
            }
            std::thread::sleep(PROBE_INTERVAL);

            let last_at_opened = last_probe(&opened);
            last_at_closed = last_at_closed.max(last_probe(&closed));
            if last_at_opened > last_at_closed {
                return Ok(started.elapsed());
            }
        }
        bail!("the rule for udp/{port} had no effect within {CHANGE_TIMEOUT:?}")
    }
}

fn bind(phone: &Phone, port: u16) -> anyhow::Result<UdpSocket> {
    let socket =
        phone.namespace().run_inside(|| Ok(UdpSocket::bind((phone.address.as_str(), port))?))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Drains the socket, and returns the highest number among its probes.
fn last_probe(socket: &UdpSocket) -> Option<u32> {
    let mut number = [0; 4];
    std::iter::from_fn(|| socket.recv(&mut number).ok().map(|_| u32::from_be_bytes(number))).max()
}

fn start_vpp(hub: &Namespace, command: Command, dir: &Path) -> anyhow::Result<RealVpp> {
    // VPP keeps this namespace alive.
    let own = Namespace::new()?;
    own.ip(&format!("link add up0 up type veth peer name tovpp netns {}", hub.holder.0.id()))?;
    // A veth passes UDP GSO packets on whole, and VPP cannot decrypt them.
    hub.ip("link set tovpp gso_max_segs 1 master br0 up")?;
    // Nor does it compute checksums.
    let ethtool = || Ok(Command::new("ethtool").args(["-K", "tovpp", "tx", "off"]).output()?);
    ensure!(hub.run_inside(ethtool)?.status.success(), "ethtool cannot disable offloads");

    let uplink = RealVpp::uplink("up0", VPP_ADDRESS.parse()?);
    let vpp = own.run_inside(|| Ok(RealVpp::start_with(&uplink, &[], command, dir)))?;
    let has_uplink = |addresses: &String| addresses.contains(VPP_ADDRESS);
    wait("VPP has its uplink", START_TIMEOUT, || {
        vpp.cli("show interface address").ok().filter(has_uplink)
    })?;
    Ok(vpp)
}

/// No two of 1,000 devices have the same tags, and neighbouring addresses share none.
fn device(n: usize) -> Value {
    let kinds = [("team", TEAMS), ("role", ROLES), ("env", ENVIRONMENTS)];
    let tags = kinds.map(|(kind, count)| format!("{kind}{}", n % count));
    json!({"cvlan": "net", "name": format!("p{n}"), "wgPublicKey": wg_key(), "tags": tags})
}

/// A mix of denies, port ranges, and rules for single devices, teams and all nodes.
fn rule(n: usize) -> Value {
    let team = format!("tag:team{}", n / 10 % TEAMS);
    let servers = format!("tag:role{}+tag:env{}", n % ROLES, n % ENVIRONMENTS);
    let node = format!("node:p{n}");
    let port = format!("tcp/{}", 1000 + n);
    let range = format!("udp/{}-{}", 5000 + n, 5005 + n);
    let (effect, ports, from, to): (&str, &str, &str, &str) = match n % 10 {
        0 => ("deny", "tcp/22", &team, &servers),
        1 => ("allow", "tcp/22", &team, &servers),
        2 => ("allow", "all", &node, &servers),
        3 => ("allow", "tcp/443", "any", &node),
        4 => ("allow", &range, &team, &node),
        5 | 6 => ("allow", &port, &team, &node),
        _ => ("allow", &port, &team, &servers),
    };
    json!({"name": format!("r{n}"), effect: [ports], "from": [from], "to": [to]})
}

/// The last rule opens TCP and this UDP port from `p0` and one team to `p1` and another team.
fn policy(rules: usize, port: u16) -> Value {
    let ports = ["tcp".to_owned(), format!("udp/{port}")];
    let phones = json!({"name": "phones", "allow": ports, "from": ["node:p0", "tag:team0"], "to": ["node:p1", "tag:team1"]});
    json!({"rules": (1..rules).map(rule).chain([phones]).collect::<Value>()})
}
