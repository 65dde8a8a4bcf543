//! `hub`: measures one TCP connection between two phones, first through vrouterd's software data
//! plane, then through wireguard-go with kernel forwarding. [`WireGuard`] is the baseline for the
//! tunnel benchmarks.
//!
//! ```text
//!  phone 198.18.0.2 ── 198.18.0.1: cvlan-api, and vrouterd or wireguard-go ── phone 198.18.0.3
//! ```
//! The phones also run wireguard-go. Everything runs in separate network namespaces, off the host's
//! network.

use super::agents::Namespace;
use super::process::{Controller, START_TIMEOUT, headers, post};
use super::wire::Target;
use super::{Bench, Sample, Skipped, on_one_thread};
use anyhow::{Context, ensure};
use cvlan_testkit::{Process, poll, program};
use serde_json::{Value, json};
use std::fmt::Display;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

pub(super) const HUB: &str = "198.18.0.1";
pub(super) const PORT: u16 = 51_820;
const NODES_PER_REQUEST: usize = 200;
const RANGE: &str = "10.0.0.0/8";
const BUFFER: usize = 256 << 10;

/// `hub`: Mbit/s.
pub(super) fn hub(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let hub = Arc::new(bridge()?);
    let network = hub.run_inside(|| Network::start(dir.path(), &hub, HUB, None))?;
    let phone = |n| Phone::start(&hub, dir.path(), n, &network);
    let phones = [phone(2)?, phone(3)?];
    let measure = |hub_key: &str| {
        phones.iter().try_for_each(|phone| phone.set_hub(hub_key))?;
        let [from, to] = &phones;
        transfer([&from.device.at, &to.device.at], &to.address, bench.length())
    };
    let own = measure(&network.gateway_key)?;
    drop(network.vrouterd);

    let other = WireGuard::start(hub.clone(), dir.path(), 1)?;
    let key = other.serve(phones.iter().map(|phone| (&phone.key.public, &phone.address)))?;
    Ok(Sample::new(own, Vec::new()).with_peer("wireguard-go", measure(&key)?))
}

/// Creates a namespace whose bridge `br0` has the address [`HUB`].
pub(super) fn bridge() -> anyhow::Result<Namespace> {
    let hub = Namespace::new()?;
    for command in ["link set lo up", "link add br0 type bridge", "link set br0 up"] {
        hub.ip(command)?;
    }
    // Without its own MAC address, a bridge changes it when hosts are added, and their neighbours lose it for seconds.
    hub.ip("link set br0 address 02:00:00:00:00:01")?;
    hub.ip(&format!("address add {HUB}/24 dev br0"))?;
    Ok(hub)
}

/// Creates a namespace on that bridge, whose interface `up0` has the address 198.18.0.`n`.
pub(super) fn plug(hub: &Namespace, n: u8) -> anyhow::Result<Namespace> {
    let at = Namespace::new()?;
    at.ip(&format!("link add up0 type veth peer name to{n} netns {}", hub.holder.0.id()))?;
    hub.ip(&format!("link set to{n} master br0 up"))?;
    at.ip(&format!("address add 198.18.0.{n}/24 dev up0"))?;
    at.ip("link set up0 up")?;
    at.ip("link set lo up")?;
    Ok(at)
}

/// A WireGuard key pair.
#[derive(Clone)]
pub(super) struct Key {
    private: String,
    pub(super) public: String,
}

pub(super) fn generate_key() -> anyhow::Result<Key> {
    let not_installed = |error| Skipped(format!("wg: {error}; wireguard-tools is required"));
    let private = Command::new("wg").arg("genkey").output().map_err(not_installed)?;
    let mut public = Command::new("wg");
    let mut public = public
        .arg("pubkey")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(not_installed)?;
    public.stdin.take().context("no stdin")?.write_all(&private.stdout)?;
    let public = public.wait_with_output()?;
    let text = |bytes| anyhow::Ok(String::from_utf8(bytes)?.trim().to_owned());
    Ok(Key { private: text(private.stdout)?, public: text(public.stdout)? })
}

/// A controller, and a CVLAN with a gateway.
pub(super) struct Network {
    pub(super) vrouterd: Process,
    pub(super) gateway_key: String,
    target: Target,
    bearer: String,
    _controller: Controller,
}

impl Network {
    /// The controller runs in the caller's namespace, and `vrouterd` in `at`. Devices reach the gateway at `host`.
    /// `vpp` is the API socket of its data plane, if that is VPP.
    pub(super) fn start(
        dir: &Path,
        at: &Namespace,
        host: &str,
        vpp: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let controller = Controller::start(dir, HUB)?;
        on_one_thread(async {
            let target = controller.target()?;
            let bearer = controller.bootstrap(&target).await?;
            let created = post(&target, "/vrouters", &bearer, r#"{"name":"edge"}"#).await?;
            let created: Value = serde_json::from_slice(&created)?;
            let token = created.get("joinToken").and_then(Value::as_str).context("no token")?;
            let mut vrouterd = Command::new(program("vrouterd")?);
            vrouterd.env("CVLAN_LOG", "error").env("CVLAN_JOIN_TOKEN", token);
            vrouterd.args(["--endpoint", &format!("{host}:{PORT}")]);
            vrouterd.arg("--state-dir").arg(dir.join("vrouter"));
            vrouterd.arg("--socket").arg(dir.join("vrouterd.sock"));
            vrouterd.envs(vpp.map(|socket| ("CVLAN_VPP", socket)));
            let vrouterd = at.run_inside(|| Process::start(&mut vrouterd))?;
            poll_field(&target, &bearer, "/vrouters/edge", "endpoint").await?;
            let gateway = "/tenants/acme/cvlans/net/gateway";
            let path = format!("/api/v1{gateway}");
            target.once("PUT", &path, &headers(&bearer), br#"{"vrouters":["edge"]}"#).await?;
            let gateway_key = poll_field(&target, &bearer, gateway, "wgPublicKey").await?;
            Ok(Self { vrouterd, gateway_key, target, bearer, _controller: controller })
        })
    }

    /// Sends a request to a route of the tenant.
    pub(super) fn request(
        &self,
        method: &str,
        route: &str,
        body: &Value,
    ) -> anyhow::Result<Vec<u8>> {
        let path = format!("/api/v1/tenants/acme/{route}");
        let body = body.to_string();
        on_one_thread(self.target.once(method, &path, &headers(&self.bearer), body.as_bytes()))
    }

    /// Creates nodes, and returns their addresses.
    pub(super) fn add_nodes(&self, nodes: &[Value]) -> anyhow::Result<Vec<Ipv4Addr>> {
        let mut addresses = Vec::new();
        for batch in nodes.chunks(NODES_PER_REQUEST) {
            let created = self.request("POST", "nodes:bulk", &json!({"items": batch}))?;
            let created: Value = serde_json::from_slice(&created)?;
            for node in created.get("items").and_then(Value::as_array).context("no items")? {
                addresses
                    .push(node.get("ipv4").and_then(Value::as_str).context("no address")?.parse()?);
            }
        }
        Ok(addresses)
    }
}

/// Polls a resource until `field` is non-empty, and returns its value.
async fn poll_field(
    target: &Target,
    bearer: &str,
    path: &str,
    field: &str,
) -> anyhow::Result<String> {
    let path = format!("/api/v1{path}");
    let check = async || {
        let response = target.once("GET", &path, &headers(bearer), b"").await;
        let response = response.map_err(|error| format!("{error:#}"))?;
        let response: Value = serde_json::from_slice(&response).unwrap_or_default();
        let found = response.get(field).and_then(Value::as_str).filter(|text| !text.is_empty());
        found.map(str::to_owned).ok_or_else(|| response.to_string())
    };
    poll(&format!("{field} of {path}"), START_TIMEOUT, check).await
}

/// wireguard-go with its interface in a namespace. Set `WIREGUARD_GO` to override the build on
/// PATH: distribution packages can be several times slower than the current release.
pub(super) struct WireGuard {
    at: Arc<Namespace>,
    pub(super) name: String,
    settings: PathBuf,
    pub(super) process: Process,
}

impl WireGuard {
    pub(super) fn start(at: Arc<Namespace>, dir: &Path, n: u8) -> anyhow::Result<Self> {
        // The control socket is named after the interface, in a directory shared by the whole host.
        let name = format!("wb{}-{n}", std::process::id());
        let program = std::env::var_os("WIREGUARD_GO").filter(|program| !program.is_empty());
        let mut command = Command::new(program.unwrap_or_else(|| "wireguard-go".into()));
        command.args(["-f", &name]).stdout(Stdio::null()).stderr(Stdio::null());
        let process = at.run_inside(|| Process::start(&mut command));
        let process =
            process.map_err(|error| Skipped(format!("{error:#}; wireguard-go is required")))?;
        let device = Self { at, name, settings: dir.join(n.to_string()), process };
        let check = async || {
            // The interface appears before the socket that `wg` needs.
            std::fs::metadata(device.control_socket()).map_err(|error| error.to_string())?;
            let up = format!("link set {} mtu 1420 up", device.name);
            device.at.ip(&up).map_err(|error| format!("{error:#}"))
        };
        on_one_thread(poll("wireguard-go creates its interface", START_TIMEOUT, check))?;
        Ok(device)
    }

    fn control_socket(&self) -> String {
        format!("/var/run/wireguard/{}.sock", self.name)
    }

    /// Makes it a hub for these public keys and addresses, with kernel forwarding. Returns its public key.
    pub(super) fn serve(
        &self,
        peers: impl Iterator<Item = (impl Display, impl Display)>,
    ) -> anyhow::Result<String> {
        let key = generate_key()?;
        let section =
            |(key, address)| format!("[Peer]\nPublicKey = {key}\nAllowedIPs = {address}/32\n");
        let peers: String = peers.map(section).collect();
        self.set(&key, &format!("ListenPort = {PORT}\n{peers}"))?;
        self.at.ip(&format!("address add 10.0.0.1/8 dev {}", self.name))?;
        // A sysctl applies to the network namespace of the writing thread.
        self.at.run_inside(|| {
            for device in ["all", &self.name] {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/send_redirects"), "0")?;
            }
            Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?)
        })?;
        Ok(key.public)
    }

    /// `more` holds the rest of the `Interface` section, followed by the peers.
    pub(super) fn set(&self, key: &Key, more: &str) -> anyhow::Result<()> {
        let settings = format!("[Interface]\nPrivateKey = {}\n{more}", key.private);
        std::fs::write(&self.settings, settings)?;
        let mut command = Command::new("wg");
        command.args(["setconf", &self.name]).arg(&self.settings);
        let done = self.at.run_inside(|| Ok(command.output()?))?;
        ensure!(done.status.success(), "wg: {}", String::from_utf8_lossy(&done.stderr).trim());
        Ok(())
    }
}

impl Drop for WireGuard {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.control_socket());
    }
}

/// A device whose only peer is the hub.
struct Phone {
    device: WireGuard,
    key: Key,
    address: String,
}

impl Phone {
    fn start(hub: &Namespace, dir: &Path, n: u8, network: &Network) -> anyhow::Result<Self> {
        let key = generate_key()?;
        let node = json!({"cvlan": "net", "name": format!("p{n}"), "wgPublicKey": key.public});
        let address = hub.run_inside(|| network.add_nodes(&[node]))?.pop().context("no node")?;

        let at = Arc::new(plug(hub, n)?);
        let device = WireGuard::start(at, dir, n)?;
        device.at.ip(&format!("address add {address}/8 dev {}", device.name))?;
        Ok(Self { device, key, address: address.to_string() })
    }

    fn set_hub(&self, key: &str) -> anyhow::Result<()> {
        let peer = format!("PublicKey = {key}\nAllowedIPs = {RANGE}\nEndpoint = {HUB}:{PORT}\n");
        // The other phone cannot connect until the hub has learned this phone's endpoint.
        self.device.set(&self.key, &format!("[Peer]\n{peer}PersistentKeepalive = 1\n"))
    }
}

/// Sends from one namespace to `address` in the other for `length`. Returns Mbit/s.
pub(super) fn transfer(
    [from, to]: [&Namespace; 2],
    address: &str,
    length: Duration,
) -> anyhow::Result<f64> {
    let listener = to.run_inside(|| Ok(TcpListener::bind((address, 0))?))?;
    let at = listener.local_addr()?;
    let client = from.run_inside(|| Ok(TcpStream::connect_timeout(&at, START_TIMEOUT)?))?;
    let (server, _) = listener.accept()?;
    measure_throughput(client, server, length)
}

/// Sends from `client` to `server` for `length`. Returns Mbit/s.
pub(super) fn measure_throughput(
    mut client: TcpStream,
    mut server: TcpStream,
    length: Duration,
) -> anyhow::Result<f64> {
    thread::scope(|scope| {
        let received = scope.spawn(move || -> anyhow::Result<f64> {
            let (mut buffer, mut bytes) = (vec![0; BUFFER], 0);
            let started = Instant::now();
            loop {
                match server.read(&mut buffer)? {
                    0 => return Ok(bytes as f64 * 8e-6 / started.elapsed().as_secs_f64()),
                    n => bytes += n,
                }
            }
        });
        let (buffer, started) = (vec![0; BUFFER], Instant::now());
        while started.elapsed() < length {
            client.write_all(&buffer)?;
        }
        drop(client);
        received.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })
}
