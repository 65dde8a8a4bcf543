//! Machines behind NATs, firewalls and proxies, with a real controller between them.
//!
//! ```text
//!   a 10.0.1.2 ── router 192.0.2.10 ─┐                       ┌─ router 192.0.2.20 ── b 10.0.2.2
//!                                    ├── net 192.0.2.1 ──────┤
//!                                    │   cvlan-api           └─ c 192.0.2.30: cvland without a relay
//! ```
//! Needs root, iproute2, nftables and ping, and `cvlan-api` and `cvlanctl` beside the tested
//! programs. If any is missing, the tests report that and pass.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod apps;
mod certificates;
mod clones;
mod connect_proxy;
mod dns_capture;
mod dns_kit;
mod exit_dns;
mod exit_failover;
mod flows;
mod ipv6_off;
mod join;
mod lifecycle;
mod locations;
mod lock;
mod pairs;
mod ranges;
mod real_hosts;
mod real_names;
mod routes;
mod rules;
mod udp_relay;
mod unwritable_disk;
mod user_control;
mod userspace;
mod web_page;
mod whois;

use cvlan_client::ctrl::status::{PeerStatus, Status};
use cvlan_link::local::{Client, Config, Reply, Request, StatusQuery};
use cvlan_proto::v1;
use cvlan_testkit::namespaces;
use cvlan_testkit::{skip, until_blocking};
use namespaces::{Netns, ip, tool, wait_for};
use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;
use uuid::Uuid;

/// A daemon, killed with -9 when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_cvland")).with_file_name(name)
}

/// A masquerading home router. `ports` are the options of the NAT rule.
fn router(net: &Netns, n: u8, ports: &str) -> Option<(Netns, Netns)> {
    let (router, host) = (Netns::new(&format!("r{n}"))?, Netns::new(&format!("h{n}"))?);
    wire(net, &router, &format!("192.0.2.{n}0/24"));
    ip(&format!("-n {} link add lan type veth peer name eth0 netns {}", router.0, host.0));
    ip(&format!("-n {} addr add 10.0.{n}.1/24 dev lan", router.0));
    ip(&format!("-n {} link set lan up", router.0));
    ip(&format!("-n {} addr add 10.0.{n}.2/24 dev eth0", host.0));
    ip(&format!("-n {} link set eth0 up", host.0));
    ip(&format!("-n {} route add default via 10.0.{n}.1", host.0));
    let forwards = ["-qw", "net.ipv4.ip_forward=1"];
    assert!(router.command("sysctl").args(forwards).status().unwrap().success());
    let rules = format!(
        "table ip nat {{
           chain post {{ type nat hook postrouting priority srcnat; oifname \"wan\" masquerade {ports}; }}
         }}
         table inet guard {{
           chain input {{
             type filter hook input priority 0; policy drop;
             ct state established,related accept; iifname \"lan\" accept; meta l4proto icmp accept;
           }}
         }}\n"
    );
    filter(&router, &rules);
    Some((router, host))
}

fn filter(netns: &Netns, rules: &str) {
    let mut nft = netns.command("nft").args(["-f", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    nft.stdin.take().unwrap().write_all(rules.as_bytes()).unwrap();
    assert!(nft.wait().unwrap().success());
}

/// A namespace with a bridge, to which others are wired.
fn net() -> Option<Netns> {
    let here = ["cvlan-api", "cvlanctl"].iter().all(|name| program(name).exists());
    if !here || !tool("nft", &["--version"]) || !tool("ping", &["-V"]) {
        skip("it needs nft, ping, and cargo build -p cvlan-controller -p cvlan-cli");
        return None;
    }
    let Some(net) = Netns::new("net") else {
        skip("no network namespaces here");
        return None;
    };
    // Without an address of its own, a bridge changes it when a port joins, and its hosts keep the stale one.
    ip(&format!("-n {} link add br0 address 02:00:00:00:01:01 type bridge", net.0));
    ip(&format!("-n {} addr add 192.0.2.1/24 dev br0", net.0));
    ip(&format!("-n {} link set br0 up", net.0));
    Some(net)
}

/// Connects `netns` to the network's bridge.
fn wire(net: &Netns, netns: &Netns, address: &str) {
    let end = format!("to{}", address.split(['.', '/']).nth(3).unwrap());
    ip(&format!("-n {} link add wan type veth peer name {end} netns {}", netns.0, net.0));
    ip(&format!("-n {} link set {end} master br0 up", net.0));
    ip(&format!("-n {} addr add {address} dev wan", netns.0));
    ip(&format!("-n {} link set wan up", netns.0));
}

/// Without a default route, `tailscaled` closes its connections at every change of an interface, also of its own device.
/// That fails a command which calls the controller soon after `tailscale up`.
fn add_default_route(netns: &Netns) {
    ip(&format!("-n {} route add default via 192.0.2.1", netns.0));
}

struct Controller<'a> {
    net: &'a Netns,
    dir: &'a Path,
    /// The host and port of the agent listener.
    host: &'a str,
    port: u16,
    process: Option<Running>,
}

impl<'a> Controller<'a> {
    /// Starts a controller with a CVLAN, and returns a registration token for it.
    fn new(net: &'a Netns, dir: &'a Path, port: u16) -> (Self, String) {
        Self::at(net, dir, "192.0.2.1", port)
    }

    fn at(net: &'a Netns, dir: &'a Path, host: &'a str, port: u16) -> (Self, String) {
        let mut controller = Self { net, dir, host, port, process: None };
        controller.start();
        controller.login();
        controller.ctl("tenant create acme");
        controller.ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
        let token = controller
            .ctl("-t acme token create --cvlan office --expires 24h --max-uses 9 -o name");
        (controller, token)
    }

    fn start(&mut self) {
        self.start_with(&[]);
    }

    fn start_with(&mut self, flags: &[&str]) {
        let file = |name: &str| {
            File::options().create(true).append(true).open(self.dir.join(name)).unwrap()
        };
        // A controller finds its agent packages relative to its program.
        let installed = Some(self.dir.join("bin/cvlan-api")).filter(|it| it.exists());
        let mut command =
            self.net.command(installed.unwrap_or_else(|| program("cvlan-api")).to_str().unwrap());
        command.arg("--data-dir").arg(self.dir.join("data")).args(flags);
        let (host, port) = (self.host, self.port);
        command.args(["--listen", "127.0.0.1:8443", "--node-listen", &format!("0.0.0.0:{port}")]);
        command.args(["--advertise-node", &format!("https://{host}:{port}")]);
        command.stdin(Stdio::null()).stdout(file("api.out")).stderr(file("api.log"));
        self.process = Some(Running(command.spawn().unwrap()));
        wait_for("the controller is ready", || {
            let listener = format!("sport = :{port}");
            let ready = self.net.command("ss").args(["-Htln", &listener]).output().unwrap();
            !ready.stdout.is_empty()
        });
    }

    fn login(&self) {
        let (pin, password) = until_blocking("the first password", || {
            let text = std::fs::read_to_string(self.dir.join("api.out")).unwrap();
            let parse = || {
                let pin =
                    text.split_whitespace().find(|word| word.starts_with("sha256:"))?.to_owned();
                let line = text.lines().find(|line| line.trim_start().starts_with("superadmin"))?;
                Some((pin, line.split_whitespace().nth(2)?.to_owned()))
            };
            parse().ok_or_else(|| text.clone())
        });
        std::fs::write(self.dir.join("password"), password).unwrap();
        let mut login = self.net.command(program("cvlanctl").to_str().unwrap());
        login.env("CVLAN_CONTEXT_DIR", self.dir).args(["login", "https://127.0.0.1:8443"]);
        login.args(["--ca-pin", &pin, "--name", "admin", "--password-stdin"]);
        login.stdin(File::open(self.dir.join("password")).unwrap());
        assert!(login.output().unwrap().status.success());
    }

    fn ctl(&self, args: &str) -> String {
        self.try_ctl(args).unwrap_or_else(|error| panic!("cvlanctl {args}: {error}"))
    }

    fn command(&self, args: &str) -> Command {
        let mut command = self.net.command(program("cvlanctl").to_str().unwrap());
        command.env("CVLAN_CONTEXT_DIR", self.dir).args(args.split_whitespace());
        command
    }

    fn try_ctl(&self, args: &str) -> Result<String, String> {
        let output = self.command(args).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn wait_for_nodes(&self, count: usize) {
        until_blocking(&format!("{count} nodes have joined"), || {
            let names = self.ctl("-t acme node list -o name");
            if names.lines().count() == count { Ok(()) } else { Err(names) }
        });
    }

    fn address(&self, node: &str) -> String {
        let node = self.ctl(&format!("-t acme node get {node} -o json"));
        let node: serde_json::Value = serde_json::from_str(&node).unwrap();
        node["ipv4"].as_str().unwrap().to_owned()
    }
}

/// The daemons of one machine.
struct Machine<'a> {
    netns: &'a Netns,
    dir: TempDir,
    daemons: Vec<Running>,
}

/// Shows the logs of a test that failed.
impl Drop for Machine<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for log in ["cvland.log", "ctrl.log"] {
                let text = std::fs::read_to_string(self.dir.path().join(log));
                eprintln!("--- {log} in {}\n{}", self.netns.0, text.unwrap_or_default());
            }
        }
    }
}

impl<'a> Machine<'a> {
    fn data_plane(netns: &'a Netns) -> Self {
        Self::data_plane_with(netns, &[])
    }

    fn data_plane_with(netns: &'a Netns, variables: &[(&str, &str)]) -> Self {
        let mut machine = Self { netns, dir: tempfile::tempdir().unwrap(), daemons: Vec::new() };
        machine.start_cvland(variables);
        machine
    }

    /// Kills both daemons, and starts them from their saved state.
    fn restart(&mut self, name: &str, token: &str) {
        self.daemons.clear();
        self.start_cvland(&[]);
        self.start_ctrl(name, token, &[]);
    }

    fn start_cvland(&mut self, variables: &[(&str, &str)]) {
        let dir = &self.dir;
        // A child of a killed daemon keeps its socket listening until that child has run `exec`.
        let _ = std::fs::remove_file(dir.path().join("cvland.sock"));
        let mut cvland = self.netns.command(env!("CARGO_BIN_EXE_cvland"));
        cvland.env("CVLAN_WORKERS", "4").envs(variables.iter().copied());
        cvland.stderr(File::create(dir.path().join("cvland.log")).unwrap());
        cvland.arg("--socket").arg(dir.path().join("cvland.sock"));
        cvland.arg("--state-dir").arg(dir.path().join("cvland"));
        let cvland = Running(cvland.stdin(Stdio::null()).spawn().unwrap());
        wait_for("cvland listens", || UnixStream::connect(dir.path().join("cvland.sock")).is_ok());
        self.daemons.push(cvland);
    }

    fn start(netns: &'a Netns, name: &str, token: &str) -> Self {
        Self::start_with(netns, name, token, &[])
    }

    fn start_with(netns: &'a Netns, name: &str, token: &str, variables: &[(&str, &str)]) -> Self {
        let mut machine = Self::data_plane_with(netns, variables);
        machine.start_ctrl(name, token, variables);
        machine
    }

    fn start_ctrl(&mut self, name: &str, token: &str, variables: &[(&str, &str)]) {
        let file = |name: &str| self.dir.path().join(name);
        let mut ctrl = self.netns.command(env!("CARGO_BIN_EXE_cvlan-ctrl"));
        ctrl.envs(variables.iter().copied()).stderr(File::create(file("ctrl.log")).unwrap());
        ctrl.args(["--token", token, "--hostname", name]).arg("--state-dir").arg(file("ctrl"));
        ctrl.arg("--cvland-socket").arg(file("cvland.sock")).stdin(Stdio::null());
        self.daemons.push(Running(ctrl.spawn().unwrap()));
    }

    /// What `cvlancli` prints, on both streams.
    fn cli(&self, args: &[&str]) -> String {
        let mut command = self.netns.command(env!("CARGO_BIN_EXE_cvlancli"));
        command.args(args).arg("--state-dir").arg(self.dir.path().join("ctrl"));
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn request(&self, request: Request) -> Reply {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let socket = self.dir.path().join("cvland.sock");
        runtime
            .block_on(async { Client::connect(&socket).await.unwrap().call(request).await })
            .unwrap()
    }

    fn public_key(&self) -> Vec<u8> {
        let Reply::Status(status) = self.request(Request::Status(StatusQuery::default())) else {
            panic!()
        };
        status.public_key
    }

    /// The status of a peer, and whether the machine is healthy.
    fn status(&self, peer: &str) -> Option<(PeerStatus, bool)> {
        let mut command = self.netns.command(env!("CARGO_BIN_EXE_cvlan-ctrl"));
        command.args(["status", "-o", "json", "--check", "--state-dir"]);
        let output = command.arg(self.dir.path().join("ctrl")).output().unwrap();
        let status: Status = serde_json::from_slice(&output.stdout).ok()?;
        let peer = status.peers.into_iter().find(|known| known.name == peer)?;
        Some((peer, output.status.success()))
    }

    fn wait_for_path(&self, peer: &str, path: &str) {
        until_blocking(&format!("{peer} is {path}"), || match self.status(peer) {
            Some((peer, true)) if peer.path == path => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}

fn check(ports: &str, path: &str) {
    let Some(net) = net() else { return };
    let (_router_a, host_a) = router(&net, 1, ports).unwrap();
    let (_router_b, host_b) = router(&net, 2, ports).unwrap();
    let host_c = Netns::new("c").unwrap();
    wire(&net, &host_c, "192.0.2.30/24");

    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);

    // A peer that is not connected to the relay: a phone, or a machine of an older version.
    let c = Machine::data_plane(&host_c);
    let key = {
        use base64::Engine as _;
        base64::engine::general_purpose::STANDARD.encode(c.public_key())
    };
    controller.ctl(&format!(
        "-t acme node create c --cvlan office --wg-public-key {key} --endpoint 192.0.2.30:51820"
    ));

    let a = Machine::start(&host_a, "a", &token);
    let b = Machine::start(&host_b, "b", &token);
    controller.wait_for_nodes(3);
    let (address_a, address_b) = (controller.address("a"), controller.address("b"));
    // The handshake needs no direct path. The first data packet starts path discovery.
    a.wait_for_path("b", "relayed");
    host_a.wait_until_reachable(&address_b);
    host_b.wait_until_reachable(&address_a);
    a.wait_for_path("b", path);
    b.wait_for_path("a", path);

    // A machine on a public address is reached without the relay.
    let peers = [("a", &address_a, &a), ("b", &address_b, &b)].map(|(_, address, machine)| {
        let wg_public_key = machine.public_key();
        let node_id = Uuid::from_slice(&wg_public_key[..16]).unwrap().to_string();
        v1::Peer { node_id, wg_public_key, ipv4: address.clone(), ..v1::Peer::default() }
    });
    let address_c = controller.address("c");
    let own = v1::Self_ { addresses: vec![format!("{address_c}/24")], ..v1::Self_::default() };
    let (own, peers) = (Some(own), peers.to_vec());
    let config = Config { checkpoint: "x.1".into(), own, peers, ..Config::default() };
    assert_eq!(c.request(Request::Configure(Box::new(config))), Reply::Done(()));
    host_a.wait_until_reachable(&address_c);
    a.wait_for_path("c", "direct");

    // Traffic recovers after the relay is killed and restarted.
    controller.process = None;
    match path {
        "direct" => assert!(host_a.first_ping_succeeds(&address_b)),
        _ => assert!(!host_a.pings(&address_b), "the path does not use the relay"),
    }
    assert!(host_a.first_ping_succeeds(&address_c), "a direct path needs no controller");
    controller.start();
    host_a.wait_until_reachable(&address_b);
    a.wait_for_path("b", path);
}

#[test]
fn machines_behind_separate_nats_reach_each_other() {
    check("", "direct");
}

#[test]
fn machines_behind_symmetric_nats_reach_each_other_in_soak() {
    check("fully-random", "relayed");
}

/// ```text
///   a 10.0.4.2 ── proxy 192.0.2.40 ─┐                ┌─ router 192.0.2.10 ── b 10.0.1.2
///                                   └─ cvlan-api:443 ┘   only TCP to port 443
/// ```
#[test]
fn a_proxy_or_port_443_is_enough() {
    let Some(net) = net() else { return };
    let (proxy, host_a) = (Netns::new("proxy").unwrap(), Netns::new("h4").unwrap());
    wire(&net, &proxy, "192.0.2.40/24");
    ip(&format!("-n {} link add lan type veth peer name eth0 netns {}", proxy.0, host_a.0));
    ip(&format!("-n {} addr add 10.0.4.1/24 dev lan", proxy.0));
    ip(&format!("-n {} link set lan up", proxy.0));
    ip(&format!("-n {} addr add 10.0.4.2/24 dev eth0", host_a.0));
    ip(&format!("-n {} link set eth0 up", host_a.0));
    // ada:pa55word#1
    let credentials = "YWRhOnBhNTV3b3JkIzE=";
    connect_proxy::serve(&proxy, 3128, credentials);
    let (router_b, host_b) = router(&net, 1, "").unwrap();
    filter(
        &router_b,
        "table inet strict {
           chain forward {
             type filter hook forward priority 1; policy drop;
             ct state established accept; tcp dport 443 accept;
           }
         }\n",
    );

    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 443);
    let url = "http://ada:pa55word%231@10.0.4.1:3128";
    let variables = [("CVLAN_PROXY", url), ("CVLAN_LOG", "trace")];
    let a = Machine::start_with(&host_a, "a", &token, &variables);
    let b = Machine::start(&host_b, "b", &token);
    controller.wait_for_nodes(2);
    let (address_a, address_b) = (controller.address("a"), controller.address("b"));
    host_a.wait_until_reachable(&address_b);
    host_b.wait_until_reachable(&address_a);
    a.wait_for_path("b", "relayed");
    b.wait_for_path("a", "relayed");
    for log in ["ctrl.log", "cvland.log"] {
        let text = std::fs::read_to_string(a.dir.path().join(log)).unwrap();
        assert!(text.contains("TRACE"), "{log} has all that there is");
        for secret in ["pa55word", credentials] {
            assert!(!text.contains(secret), "{log} has the proxy's password");
        }
    }
}
