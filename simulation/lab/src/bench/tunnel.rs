//! `tunnel…`: throughput between two machines, measured in turn through the tunnel and through
//! wireguard-go between the same two namespaces.
//!
//! ```text
//!  namespace a: cvlan-api, cvland, cvlan-ctrl, wireguard-go      namespace b: cvland, cvlan-ctrl, wireguard-go
//!               198.18.0.1 ───────────────────── veth ───────────────────── 198.18.0.2
//! ```

use super::agents::{ADDRESSES, Launch, Machine, Namespace, token, veth_pair};
use super::hub::{WireGuard, generate_key, transfer};
use super::process::{Controller, START_TIMEOUT, headers};
use super::{Bench, Sample, Skipped, on_one_thread};
use anyhow::{Context, ensure};
use cvlan_testkit::{Process, poll, wg_key};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PORT: u16 = 51_999;
/// Addresses in wireguard-go's tunnel.
const TUNNEL_ADDRESSES: [&str; 2] = ["198.19.0.1", "198.19.0.2"];
/// Size of a small packet, as in a voice call.
const SMALL_PACKET_BYTES: usize = 200;
/// Number of measurements with a feature, and also without.
const TURNS: u32 = 4;
/// Number of access rules. The last one allows the measured traffic.
const RULES: u16 = 20;
/// Number of peers in each lock, including the other machine.
const LOCK_PEERS: u32 = 10_000;

/// `tunnel`: one TCP connection.
pub(super) fn one_stream(bench: &Bench) -> anyhow::Result<Sample> {
    Pair::new(bench, &[])?.compare(|ends, to| transfer(ends, to, bench.length()))
}

/// `tunnel_singly`: UDP segmentation offload is off, so each datagram is sent individually.
pub(super) fn without_gso(bench: &Bench) -> anyhow::Result<Sample> {
    let off = ["ethtool", "-K", "up0", "tx-udp-segmentation", "off"];
    Pair::new(bench, &off)?.compare(|ends, to| transfer(ends, to, bench.length()))
}

/// `tunnel_narrow`: the link MTU is 1,280 bytes, and the tunnel's packets have up to 1,420.
pub(super) fn low_mtu(bench: &Bench) -> anyhow::Result<Sample> {
    let low_mtu = ["ip", "link", "set", "up0", "mtu", "1280"];
    Pair::new(bench, &low_mtu)?.compare(|ends, to| transfer(ends, to, bench.length()))
}

/// `tunnel_small`: the rate of received UDP packets.
pub(super) fn small(bench: &Bench) -> anyhow::Result<Sample> {
    Pair::new(bench, &[])?.compare(|ends, to| flood(ends, to, bench.length()))
}

/// `tunnel_rules`: throughput of one TCP connection with access rules, as a percentage of that
/// without.
pub(super) fn rules(bench: &Bench) -> anyhow::Result<Sample> {
    relative_throughput(bench, Launch::default(), Machines::set_rules)
}

/// `tunnel_flows`: the same for flow logs.
pub(super) fn flow_logs(bench: &Bench) -> anyhow::Result<Sample> {
    relative_throughput(bench, Launch::default(), Machines::enable_flow_logs)
}

/// `tunnel_lock`: the same for a lock at both ends.
pub(super) fn lock(bench: &Bench) -> anyhow::Result<Sample> {
    relative_throughput(bench, Launch { is_lockable: true, ..Launch::default() }, Machines::lock)
}

/// The two pairs alternate, because the host's speed varies by more than a feature costs.
fn relative_throughput(
    bench: &Bench,
    launch: Launch,
    enable: fn(&Machines) -> anyhow::Result<()>,
) -> anyhow::Result<Sample> {
    let pairs = [Machines::new(bench, &[], launch)?, Machines::new(bench, &[], launch)?];
    enable(&pairs[1])?;
    let mut sums = [0.0; 2];
    for _ in 0..TURNS {
        for (pair, sum) in pairs.iter().zip(&mut sums) {
            let ends = pair.ends.each_ref().map(|end| &**end);
            *sum += transfer(ends, &pair.to, bench.length())? / f64::from(TURNS);
        }
    }
    let [without, with] = sums;
    let keys = vec![("mbit", format!("{with:.0}")), ("mbit_without", format!("{without:.0}"))];
    Ok(Sample::new(100.0 * with / without, keys))
}

/// A policy whose last rule allows the measured traffic.
pub(super) fn rules_that_allow_all() -> Value {
    let rule = |n: u16| {
        let (name, ports) = (format!("r{n}"), [format!("tcp/{}", 1 + n)]);
        json!({"name": name, "allow": ports, "from": ["any"], "to": ["any"]})
    };
    let all = json!({"name": "all", "allow": ["all"], "from": ["any"], "to": ["any"]});
    let rules: Vec<Value> = (0..RULES).map(rule).chain([all]).collect();
    json!({ "rules": rules })
}

/// Changes a resource of the tenant, at the controller in this namespace.
pub(super) fn configure(
    at: &Namespace,
    controller: &Controller,
    method: &str,
    resource: &str,
    body: &Value,
) -> anyhow::Result<()> {
    let body = body.to_string();
    at.run_inside(|| {
        on_one_thread(async {
            let target = controller.target()?;
            let bearer = controller.login(&target).await?;
            let path = format!("/api/v1/tenants/acme/{resource}");
            target.once(method, &path, &headers(&bearer), body.as_bytes()).await.map(drop)
        })
    })
}

/// Two machines with a direct path.
struct Machines {
    ends: [Arc<Namespace>; 2],
    machines: [Machine; 2],
    /// The second machine's address in the CVLAN.
    to: String,
    controller: Controller,
    dir: tempfile::TempDir,
}

impl Machines {
    /// `link` is a command to run on both ends of the link.
    fn new(bench: &Bench, link: &[&str], launch: Launch) -> anyhow::Result<Self> {
        let (dir, ends) = (bench.dir()?, veth_pair()?.map(Arc::new));
        if let Some((program, arguments)) = link.split_first() {
            for end in &ends {
                let mut command = Command::new(program);
                command.args(arguments);
                let output = end.run_inside(|| Ok(command.output()))?;
                let output = output.map_err(|error| Skipped(format!("{program}: {error}")))?;
                ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            }
        }
        let [a, b] = &ends;
        let controller = a.run_inside(|| Controller::start(dir.path(), ADDRESSES[0]))?;
        let token = a.run_inside(|| token(&controller, 2))?;
        let start = |end| Machine::start_with(bench, end, &token, launch);
        let machines = [start(a)?, start(b)?];
        let other = machines[0].until("the peer in its network map", |status| {
            status.pointer("/peers/0/ipv4").is_some()
        })?;
        let to = other.pointer("/peers/0/ipv4").and_then(Value::as_str).context("no address")?;
        let to = to.to_owned();
        // An invitation to a machine that has no relay yet is lost, and the next one follows only
        // much later.
        for machine in &machines {
            machine.until("a relay", |status| {
                status.get("relay").and_then(Value::as_str).is_some_and(|relay| !relay.is_empty())
            })?;
        }
        // The first packet makes the pair connect.
        a.run_inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", (&*to, 9))?))?;
        machines[0].until("a direct path", |status| {
            status.pointer("/peers/0/path").and_then(Value::as_str) == Some("direct")
        })?;
        Ok(Self { ends, machines, to, controller, dir })
    }

    /// Gives the tenant access rules of its own, and waits until both machines have them.
    fn set_rules(&self) -> anyhow::Result<()> {
        self.configure("PUT", "policy", &rules_that_allow_all(), "/rules/0")
    }

    fn enable_flow_logs(&self) -> anyhow::Result<()> {
        self.configure("PATCH", "cvlans/net", &json!({"flowLogs": "on"}), "/flow_logs")
    }

    /// Locks both machines, and waits until they enforce their files.
    fn lock(&self) -> anyhow::Result<()> {
        let read = |machine: &Machine, field: &str| -> anyhow::Result<String> {
            let status = machine.until(field, |status| status.pointer(field).is_some())?;
            Ok(status.pointer(field).and_then(Value::as_str).context("not a string")?.to_owned())
        };
        let absent_peers = String::from_iter((1..LOCK_PEERS).map(|n| {
            let address = Ipv4Addr::from_bits(Ipv4Addr::new(172, 16, 0, 0).to_bits() + n);
            format!("peer-{n} {} {address} fd00::{n:x}\n", wg_key())
        }));
        let [a, b] = &self.machines;
        for (machine, other) in [(a, b), (b, a)] {
            let own = read(other, "/peers/0/ipv4")?;
            let address = read(machine, "/peers/0/ipv4")?;
            let key = read(other, "/public_key")?;
            machine.write_lock(&format!("self {own}\n{absent_peers}other {key} {address}\n"))?;
            machine.until("the lock", |status| {
                status.pointer("/lock/peers") == Some(&json!(LOCK_PEERS))
            })?;
        }
        Ok(())
    }

    /// Changes a resource of the tenant, and waits until the status of both machines has `field`.
    fn configure(
        &self,
        method: &str,
        resource: &str,
        body: &Value,
        field: &str,
    ) -> anyhow::Result<()> {
        configure(&self.ends[0], &self.controller, method, resource, body)?;
        for machine in &self.machines {
            machine.until(field, |status| status.pointer(field).is_some())?;
        }
        Ok(())
    }
}

/// Two machines, and wireguard-go beside each.
struct Pair {
    own: Machines,
    others: [WireGuard; 2],
}

impl Pair {
    /// `link` is a command to run on both ends of the link.
    fn new(bench: &Bench, link: &[&str]) -> anyhow::Result<Self> {
        let own = Machines::new(bench, link, Launch::default())?;
        let ([a, b], dir) = (&own.ends, own.dir.path());
        let keys = [generate_key()?, generate_key()?];
        let others = [WireGuard::start(a.clone(), dir, 1)?, WireGuard::start(b.clone(), dir, 2)?];
        for [local, remote] in [[0, 1], [1, 0]] {
            let end = |n: usize| {
                let (key, inside, outside) =
                    (keys.get(n)?, TUNNEL_ADDRESSES.get(n)?, ADDRESSES.get(n)?);
                Some((others.get(n)?, own.ends.get(n)?, key, inside, outside))
            };
            let ((device, at, key, address, _), (.., other_key, inside, outside)) =
                end(local).zip(end(remote)).context("expected two ends")?;
            device.set(
                key,
                &format!(
                    "ListenPort = {PORT}\n[Peer]\nPublicKey = {}\nAllowedIPs = {inside}/32\n\
                     Endpoint = {outside}:{PORT}\n",
                    other_key.public
                ),
            )?;
            at.ip(&format!("address add {address}/24 dev {}", device.name))?;
        }
        Ok(Self { own, others })
    }

    /// Measures the tunnel, then wireguard-go. `cpu` is the CPU time of both ends for the same
    /// work, as a fraction of wireguard-go's.
    fn compare(
        &self,
        measure: impl Fn([&Namespace; 2], &str) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Sample> {
        let ends = self.own.ends.each_ref().map(|end| &**end);
        let costs = |to: &str, programs: [&Process; 2]| -> anyhow::Result<(f64, f64)> {
            let used =
                || -> anyhow::Result<Duration> { Ok(programs[0].cpu()? + programs[1].cpu()?) };
            on_one_thread(poll("a connection", START_TIMEOUT, async || {
                transfer(ends, to, Duration::ZERO).map_err(|error| format!("{error:#}"))
            }))?;
            let before = used()?;
            let value = measure(ends, to)?;
            Ok((value, (used()? - before).as_secs_f64() / value))
        };
        let machines = self.own.machines.each_ref().map(|machine| &machine.cvland);
        let (own, own_cost) = costs(&self.own.to, machines)?;
        let (other, other_cost) =
            costs(TUNNEL_ADDRESSES[1], self.others.each_ref().map(|it| &it.process))?;
        let keys = vec![("cpu", format!("{:.3}", own_cost / other_cost))];
        Ok(Sample::new(own, keys).with_peer("wireguard-go", other))
    }
}

/// One end sends small UDP packets as fast as it can. Returns how many arrive per second.
fn flood([from, to]: [&Namespace; 2], address: &str, length: Duration) -> anyhow::Result<f64> {
    let server = to.run_inside(|| Ok(UdpSocket::bind((address, 0))?))?;
    server.set_read_timeout(Some(Duration::from_millis(300)))?;
    let (at, client) =
        (server.local_addr()?, from.run_inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?);
    client.connect(at)?;
    std::thread::scope(|scope| {
        let received = scope.spawn(move || -> anyhow::Result<f64> {
            let (mut buffer, mut count, mut last) =
                ([0; SMALL_PACKET_BYTES], 0_u64, None::<Instant>);
            let mut first = None::<Instant>;
            loop {
                match server.recv(&mut buffer) {
                    Ok(_) => {
                        let now = Instant::now();
                        first.get_or_insert(now);
                        (count, last) = (count + 1, Some(now));
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        let times = first.zip(last).context("no packet arrived")?;
                        return Ok(count as f64 / (times.1 - times.0).as_secs_f64());
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        });
        let started = Instant::now();
        while started.elapsed() < length {
            // A full queue is part of what is measured.
            let _ = client.send(&[7; SMALL_PACKET_BYTES]);
        }
        received.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })
}
