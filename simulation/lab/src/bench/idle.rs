//! `idle`: the wake-ups and traffic of a laptop, from five minutes after it has pinged its peers.
//!
//! ```text
//!  laptop ───── NAT ─┬─ cvlan-api ── 5 peers        laptop ── NAT ── cvlan-api, stand-alone relay ── NAT ── 50 peers
//!  tailscaled ─ NAT ─┘
//! ```
//! The peers run in userspace mode, so that they can share a namespace.

use super::agents::{Launch, Machine, Namespace};
use super::nat::{Router, lan, load_nft_rules};
use super::process::{Controller, START_TIMEOUT, post, wait};
use super::relayed::{STANDALONE_NAME, add_standalone_relay};
use super::{Bench, Sample, Skipped, on_one_thread, once};
use anyhow::{Context, Error, Result};
use cvlan_proto::v1;
use cvlan_testkit::{Netns, Tailscale, TailscaleRelease};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

const CONTROLLER: &str = "198.18.0.1";
const DIRECT_PEERS: usize = 5;
const RELAYED_PEERS: usize = 50;
const REST: Duration = Duration::from_secs(300);
const WATCH: Duration = Duration::from_secs(300);

/// All rounds share one measurement.
pub(super) fn idle(bench: &Bench) -> Result<Sample> {
    once(&bench.idle, || measure(bench)).cloned()
}

fn measure(bench: &Bench) -> Result<Sample> {
    let release =
        TailscaleRelease::full().ok_or(Skipped("Tailscale's client is missing".into()))?;
    let (mut direct, mut relayed) = (Network::start(bench)?, Network::start(bench)?);
    let _relay = relayed.centre.run_inside(|| add_standalone_relay(&relayed.controller))?;

    // The laptops start first, because the peers may use up the host's inotify instances.
    let home = direct.add_site(Router::PortRestricted)?;
    let laptop = Machine::start(bench, &home, &direct.token)?;
    // Hole punching fails between two NATs that choose random ports.
    let hotel = relayed.add_site(Router::Symmetric)?;
    let relayed_laptop = Machine::start(bench, &hotel, &relayed.token)?;
    let app_home = direct.add_site(Router::PortRestricted)?;
    let named = Netns(format!("cvlan-bench-{}", std::process::id()));
    app_home.ip(&format!("netns attach {named} {}", app_home.holder.0.id(), named = named.0))?;
    let app = Tailscale::start(&release, &named, &direct.controller.ca());
    let url = format!("https://{CONTROLLER}:{}", direct.controller.node_address().port());
    app.up(&url, &direct.token, "app").map_err(Error::msg)?;

    let (office, data_centre) = (direct.add_host()?, relayed.add_site(Router::Symmetric)?);
    let direct_peers = direct.start_peers(bench, &office, DIRECT_PEERS)?;
    let relayed_peers = relayed.start_peers(bench, &data_centre, RELAYED_PEERS)?;
    for (_, address) in &direct_peers {
        wait("the app reaches a peer", START_TIMEOUT, || ping(&app_home, address))?;
        ping_until(&laptop, &home, address, ("path", "direct"))?;
    }
    for (_, address) in &relayed_peers {
        ping_until(&relayed_laptop, &hotel, address, ("relay", STANDALONE_NAME))?;
    }

    sleep(REST);
    let subjects = [
        (&home, laptop.process_ids().to_vec()),
        (&hotel, relayed_laptop.process_ids().to_vec()),
        (&app_home, Vec::from_iter(app.process_id())),
    ];
    let read = || subjects.each_ref().map(|(at, processes)| Counters::read(at, processes));
    let [ours, ours_relayed, theirs] = read();
    sleep(WATCH);
    let [ours_after, ours_relayed_after, theirs_after] = read();

    let (value, peer) = (ours_after?.since(&ours?), theirs_after?.since(&theirs?));
    let of_relayed = ours_relayed_after?.since(&ours_relayed?);
    let keys = [
        ("packets_per_min", value.packets_per_min),
        ("mb_per_day", value.mb_per_day),
        ("relayed_wakeups", of_relayed.wakeups),
        ("relayed_packets_per_min", of_relayed.packets_per_min),
        ("relayed_mb_per_day", of_relayed.mb_per_day),
        ("tailscale_packets_per_min", peer.packets_per_min),
        ("tailscale_mb_per_day", peer.mb_per_day),
    ];
    let keys = keys.map(|(name, value)| (name, format!("{value:.2}"))).into();
    Ok(Sample::new(value.wakeups, keys).with_peer("tailscale", peer.wakeups))
}

/// A controller, whose host also routes between the sites.
struct Network {
    controller: Controller,
    token: String,
    centre: Namespace,
    routers: Vec<Namespace>,
    hosts: u8,
    _dir: tempfile::TempDir,
}

impl Network {
    fn start(bench: &Bench) -> Result<Self> {
        let (dir, centre) = (bench.dir()?, Namespace::new()?);
        centre.ip("link set lo up")?;
        centre.ip(&format!("address add {CONTROLLER}/32 dev lo"))?;
        centre.run_inside(|| Ok(fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;
        let controller = centre.run_inside(|| Controller::start(dir.path(), CONTROLLER))?;
        let create_token = async || {
            let target = controller.target()?;
            let admin = controller.create_tenant(&target).await?;
            let cvlan = json!({"name": "net", "apps": true, "ipv4Cidr": "100.70.0.0/24"});
            post(&target, "/tenants/acme/cvlans", &admin, &cvlan.to_string()).await?;
            let token = json!({"cvlan": "net", "expiresInSeconds": "3600", "maxUses": 100});
            let token = post(&target, "/tenants/acme/tokens", &admin, &token.to_string()).await?;
            Ok(serde_json::from_slice::<v1::TokenCreateResponse>(&token)?.secret)
        };
        let token = centre.run_inside(|| on_one_thread(create_token()))?;
        Ok(Self { controller, token, centre, routers: Vec::new(), hosts: 0, _dir: dir })
    }

    /// Adds a host with a public address on its interface `wan`.
    fn add_host(&mut self) -> Result<Namespace> {
        self.hosts += 1;
        let (host, n) = (Namespace::new()?, self.hosts);
        let id = host.holder.0.id();
        self.centre.ip(&format!("link add site{n} up type veth peer name wan netns {id}"))?;
        self.centre.ip(&format!("address add 198.18.{n}.1/24 dev site{n}"))?;
        host.ip("link set lo up")?;
        host.ip("link set wan up")?;
        host.ip(&format!("address add 198.18.{n}.2/24 dev wan"))?;
        host.ip(&format!("route add default via 198.18.{n}.1"))?;
        Ok(host)
    }

    /// Adds a host behind NAT.
    fn add_site(&mut self, nat: Router) -> Result<Namespace> {
        let router = self.add_host()?;
        load_nft_rules(&router, &nat.rules())?;
        let host = lan(&router)?;
        self.routers.push(router);
        Ok(host)
    }

    /// Returns each peer with its address.
    fn start_peers(
        &self,
        bench: &Bench,
        at: &Namespace,
        count: usize,
    ) -> Result<Vec<(Machine, String)>> {
        let start = |number: usize| {
            let port = format!("--listen-port={}", 52_000 + number);
            let options = ["--userspace", "--proxy-listen=127.0.0.1:0", &port];
            let launch = Launch { options: &options, shares_program: true, ..Launch::default() };
            let peer = Machine::start_with(bench, at, &self.token, launch)?;
            let address = |status: &Value| {
                Some(status.pointer("/addresses/0")?.as_str()?.split('/').next()?.to_owned())
            };
            let status = peer.until("the peer has an address", |it| address(it).is_some())?;
            Ok((peer, address(&status).context("the peer has no address")?))
        };
        (0..count).map(start).collect()
    }
}

fn ping(from: &Namespace, address: &str) -> Option<()> {
    let run = || Ok(Command::new("ping").args(["-n", "-c", "1", "-W", "1", address]).output()?);
    from.run_inside(run).ok()?.status.success().then_some(())
}

/// Pings a peer until a field of its status has this value.
fn ping_until(
    laptop: &Machine,
    at: &Namespace,
    address: &str,
    (field, value): (&str, &str),
) -> Result<()> {
    let has = |peer: &Value, field, value| peer.get(field).is_some_and(|it| it == value);
    let is_reached = |status: &Value| {
        let mut peers = status.get("peers").and_then(Value::as_array).into_iter().flatten();
        ping(at, address).is_some()
            && peers.any(|peer| has(peer, "ipv4", address) && has(peer, field, value))
    };
    laptop.until(&format!("{address} has the {field} {value}"), is_reached).map(drop)
}

struct Counters {
    /// The voluntary context switches of each thread.
    wakeups: BTreeMap<PathBuf, u64>,
    /// Both directions of the interface `lan`, with their Ethernet headers.
    packets: u64,
    bytes: u64,
}

struct Rates {
    wakeups: f64,
    packets_per_min: f64,
    mb_per_day: f64,
}

impl Counters {
    fn read(at: &Namespace, processes: &[u32]) -> Result<Self> {
        let mut wakeups = BTreeMap::new();
        for process in processes {
            for thread in fs::read_dir(format!("/proc/{process}/task"))? {
                let thread = thread?.path();
                let status = fs::read_to_string(thread.join("status")).unwrap_or_default();
                let count =
                    status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
                wakeups.insert(thread, count.unwrap_or("0").trim().parse()?);
            }
        }
        let devices = fs::read_to_string(format!("/proc/{}/net/dev", at.holder.0.id()))?;
        let line =
            devices.lines().find_map(|it| it.trim().strip_prefix("lan:")).context("no LAN")?;
        let columns = line.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        // Each direction has eight columns, which begin with bytes and packets.
        let sum = |column| columns.iter().skip(column).step_by(8).sum();
        Ok(Self { wakeups, packets: sum(1), bytes: sum(0) })
    }

    fn since(&self, before: &Self) -> Rates {
        let added = |(thread, count): (_, &u64)| count - before.wakeups.get(thread).unwrap_or(&0);
        let rate = |count: u64| count as f64 / WATCH.as_secs_f64();
        Rates {
            wakeups: rate(self.wakeups.iter().map(added).sum()),
            packets_per_min: 60.0 * rate(self.packets - before.packets),
            mb_per_day: 86_400.0 * rate(self.bytes - before.bytes) / 1e6,
        }
    }
}
