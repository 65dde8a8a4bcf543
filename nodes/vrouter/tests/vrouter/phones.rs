//! Phones in a CVLAN: a real controller, a real `vrouterd`, and wireguard-go with the file that
//! `cvlanctl` prints, each in a network namespace.
//!
//! ```text
//!   phone 192.0.2.20 ─┐
//!   phone 192.0.2.30 ─┤
//!   phone 192.0.2.50 ─┼─ net 192.0.2.1: cvlan-api ── gateway 192.0.2.10: vrouterd
//! machine 192.0.2.40 ─┘
//!    └─ LAN 192.168.7.9
//! ```
//! With VPP as data plane, 192.0.2.10 is VPP's own address, and vrouterd is at 192.0.2.11.
//!
//! Needs root, iproute2, nftables, ping, wireguard-go and wireguard-tools, and all programs of the
//! workspace beside the tested ones. If any is missing, the tests report that and pass.

use crate::namespaces::{Netns, Pings, ip, tool, wait_for};
use crate::probe::transfer;
use crate::vpp::{vrouterctl, vrouterctl_json};
use crate::{dns_tcp, real, real_vpp};
use cvlan_link::store::Store;
use cvlan_testkit::{TEST_TIMEOUT, skip, until_blocking};
use std::ffi::OsString;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// A daemon, killed with -9 when this is dropped.
pub struct Running(pub Child);

impl Running {
    pub fn signal(&self, name: &str) {
        assert!(tool("kill", &[name, &self.0.id().to_string()]));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_vrouterd")).with_file_name(name)
}

/// Waits until the gateways of the vrouter in `dir` have saved the endpoints of `count` peers.
pub fn wait_for_endpoints(dir: &Path, count: usize) {
    until_blocking(&format!("{count} endpoints are saved"), || {
        let mut saved = Vec::new();
        for gateway in std::fs::read_dir(dir.join("gateway/gateways")).unwrap() {
            let store = Store::open_read_only(&gateway.unwrap().path()).unwrap().unwrap();
            saved.extend(store.endpoints().unwrap().into_values());
        }
        if saved.len() == count { Ok(()) } else { Err(format!("{saved:?}")) }
    });
}

/// The network that all others are connected to. Prints a notice and returns `None` if it cannot be
/// created.
pub fn net() -> Option<Netns> {
    let here =
        ["cvlan-api", "cvlanctl", "cvland", "cvlan-ctrl"].iter().all(|name| program(name).exists());
    let has_tools = ["wg", "wireguard-go", "nft"].iter().all(|name| tool(name, &["--version"]));
    if !here || !has_tools || !tool("ping", &["-V"]) {
        skip("it needs ping, nft, wg, wireguard-go, and cargo build --workspace --bins");
        return None;
    }
    let Some(net) = Netns::new("net") else {
        skip("no network namespaces here");
        return None;
    };
    // Without its own MAC address, a bridge changes it when hosts are added, and their neighbours lose it for seconds.
    ip(&format!("-n {} link add br0 address 02:00:00:00:00:01 type bridge", net.0));
    ip(&format!("-n {} addr add 192.0.2.1/24 dev br0", net.0));
    ip(&format!("-n {} link set br0 up", net.0));
    Some(net)
}

/// A namespace on the bridge of the net.
pub fn host(net: &Netns, n: u8) -> Netns {
    let host = Netns::new(&format!("h{n}")).unwrap();
    ip(&format!("-n {} link add eth0 type veth peer name to{n} netns {}", host.0, net.0));
    ip(&format!("-n {} link set to{n} master br0 up", net.0));
    ip(&format!("-n {} addr add 192.0.2.{n}/24 dev eth0", host.0));
    ip(&format!("-n {} link set eth0 up", host.0));
    host
}

pub struct Controller<'a> {
    net: &'a Netns,
    dir: &'a Path,
    _process: Running,
}

impl<'a> Controller<'a> {
    pub fn start(net: &'a Netns, dir: &'a Path) -> Self {
        Self::start_with_env(net, dir, &[])
    }

    pub fn start_with_env(net: &'a Netns, dir: &'a Path, env: &[(&str, &Path)]) -> Self {
        let file = |name: &str| File::create(dir.join(name)).unwrap();
        let mut command = net.command(program("cvlan-api").to_str().unwrap());
        command.envs(env.iter().copied()).arg("--data-dir").arg(dir.join("data"));
        command.args(["--listen", "127.0.0.1:8443", "--node-listen", "0.0.0.0:8444"]);
        command.args(["--advertise-node", "https://192.0.2.1:8444"]);
        command.stdin(Stdio::null()).stdout(file("api.out")).stderr(file("api.log"));
        let controller = Self { net, dir, _process: Running(command.spawn().unwrap()) };
        let (pin, password) = until_blocking("the first password", || {
            let text = std::fs::read_to_string(dir.join("api.out")).unwrap();
            let parse = || {
                let pin =
                    text.split_whitespace().find(|word| word.starts_with("sha256:"))?.to_owned();
                let line = text.lines().find(|line| line.trim_start().starts_with("superadmin"))?;
                Some((pin, line.split_whitespace().nth(2)?.to_owned()))
            };
            parse().ok_or_else(|| text.clone())
        });
        std::fs::write(dir.join("password"), password).unwrap();
        let mut login = net.command(program("cvlanctl").to_str().unwrap());
        login.env("CVLAN_CONTEXT_DIR", dir).args(["login", "https://127.0.0.1:8443"]);
        login.args(["--ca-pin", &pin, "--name", "admin", "--password-stdin"]);
        login.stdin(File::open(dir.join("password")).unwrap());
        assert!(login.output().unwrap().status.success());
        controller
    }

    /// `cvlanctl` with the session of the superadmin.
    pub fn command(&self, args: &str) -> Command {
        let mut command = self.net.command(program("cvlanctl").to_str().unwrap());
        command.env("CVLAN_CONTEXT_DIR", self.dir).args(args.split_whitespace());
        command
    }

    pub fn ctl(&self, args: &str) -> String {
        let output = self.command(args).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "cvlanctl {args}: {error}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }
}

fn gateway(netns: &Netns, dir: &Path, args: &[&str]) -> Running {
    gateway_at("192.0.2.10:51820", netns, dir, args)
}

pub fn gateway_at(endpoint: &str, netns: &Netns, dir: &Path, args: &[&str]) -> Running {
    let mut command = netns.command(env!("CARGO_BIN_EXE_vrouterd"));
    command.args(["--endpoint", endpoint, "--workers", "4"]).stdin(Stdio::null());
    command.arg("--state-dir").arg(dir.join("gateway"));
    command.arg("--socket").arg(dir.join("socket"));
    command.args(args);
    Running(command.spawn().unwrap())
}

/// The daemons of a machine called `late`.
pub fn machine(netns: &Netns, dir: &Path, token: &str) -> [Running; 2] {
    machine_named("late", netns, dir, token)
}

pub fn machine_named(name: &str, netns: &Netns, dir: &Path, token: &str) -> [Running; 2] {
    let socket = dir.join("cvland.sock");
    let log = |name: &str| File::create(dir.join(name)).unwrap();
    let mut cvland = netns.command(program("cvland").to_str().unwrap());
    cvland.arg("--socket").arg(&socket).arg("--state-dir").arg(dir.join("cvland"));
    let cvland = Running(cvland.stdin(Stdio::null()).stderr(log("cvland.log")).spawn().unwrap());
    wait_for("cvland listens", || UnixStream::connect(&socket).is_ok());
    let mut ctrl = netns.command(program("cvlan-ctrl").to_str().unwrap());
    ctrl.args(["--token", token, "--hostname", name, "--hosts-file", "none"]);
    ctrl.arg("--state-dir").arg(dir.join("ctrl")).arg("--cvland-socket").arg(&socket);
    let ctrl = Running(ctrl.stdin(Stdio::null()).stderr(log("ctrl.log")).spawn().unwrap());
    [cvland, ctrl]
}

/// wireguard-go with a file as `cvlanctl node create` prints it.
pub struct Phone {
    _wireguard: Running,
    pub device: String,
    pub address: String,
    pub ipv6: String,
}

/// The UAPI socket of wireguard-go.
fn wireguard_socket(device: &str) -> PathBuf {
    format!("/var/run/wireguard/{device}.sock").into()
}

impl Drop for Phone {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(wireguard_socket(&self.device));
    }
}

impl Phone {
    pub fn start(netns: &Netns, dir: &Path, name: &str, settings: &str) -> Self {
        // Its socket has this name, in a directory that the whole host shares.
        static COUNTER: AtomicU32 = AtomicU32::new(0);
        let device = format!("w{}-{}", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed));
        let mut wireguard = netns.command("wireguard-go");
        let quiet = wireguard.args(["-f", &device]).stdin(Stdio::null()).stdout(Stdio::null());
        let wireguard = Running(quiet.spawn().unwrap());
        let socket = wireguard_socket(&device);
        wait_for("wireguard-go listens", || UnixStream::connect(&socket).is_ok());
        // `wg` accepts everything except wg-quick's own settings.
        let is_quick = |line: &&str| line.starts_with("Address") || line.starts_with("DNS");
        let bare: Vec<&str> = settings.lines().filter(|line| !is_quick(line)).collect();
        let file = dir.join(name);
        std::fs::write(&file, bare.join("\n") + "\n").unwrap();
        let set = netns.command("wg").args(["setconf", &device]).arg(&file).output().unwrap();
        assert!(set.status.success(), "{}: {settings}", String::from_utf8_lossy(&set.stderr));
        let list = |key: &str| {
            let line = settings.lines().find_map(|line| line.strip_prefix(key)).unwrap();
            line.split(", ").map(str::to_owned).collect::<Vec<_>>()
        };
        let addresses = list("Address = ");
        for address in &addresses {
            // Otherwise duplicate address detection delays an IPv6 address by a second.
            let nodad = if address.contains(':') { "nodad" } else { "" };
            ip(&format!("-n {} addr add {address} dev {device} {nodad}", netns.0));
        }
        ip(&format!("-n {} link set {device} mtu 1420 up", netns.0));
        if let Some((servers, domain)) = dns(settings) {
            let servers = servers.replace(", ", "\nnameserver ");
            netns.etc("resolv.conf", &format!("nameserver {servers}\nsearch {domain}\n"));
        }
        let allowed = settings.lines().filter_map(|line| line.strip_prefix("AllowedIPs = "));
        for network in allowed.flat_map(|list| list.split(", ")) {
            ip(&format!("-n {} route replace {network} dev {device}", netns.0));
        }
        let mut plain = addresses.iter().map(|own| own.split('/').next().unwrap().to_owned());
        // A CVLAN may have no IPv6 range.
        let (address, ipv6) = (plain.next().unwrap(), plain.next().unwrap_or_default());
        Self { _wireguard: wireguard, device, address, ipv6 }
    }
}

/// The DNS settings that wg-quick passes to the system's resolver.
fn dns(settings: &str) -> Option<(&str, &str)> {
    settings.lines().find_map(|line| line.strip_prefix("DNS = "))?.rsplit_once(", ")
}

#[test]
fn phones_reach_each_other_and_machines_through_the_gateway() {
    run_scenario(None);
}

#[test]
fn phones_reach_each_other_and_machines_through_vpp() {
    if let Some(program) = real::program("packets through VPP") {
        run_scenario(Some(program));
    }
}

/// Tests the whole lifecycle of a gateway, on the software data plane or with this VPP.
fn run_scenario(vpp: Option<OsString>) {
    let Some(net) = net() else { return };
    let edge = if vpp.is_some() { 11 } else { 10 };
    let [edge, one, other, late, third, far] = [edge, 20, 30, 40, 50, 60].map(|n| host(&net, n));
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let vpp_dir = dir.join("vpp");
    let vpp_start = |program: &OsString| real_vpp::start(program, &edge, &vpp_dir, "192.0.2.10/24");
    let running = vpp.as_ref().map(|program| {
        real_vpp::connect(&edge, &net);
        vpp_start(program)
    });
    let foreign = vpp.as_ref().map(|_| real_vpp::foreign(&vpp_dir));
    let socket = real_vpp::socket(&vpp_dir);
    dns_tcp::resolver(&net, Ipv4Addr::new(192, 0, 2, 1));
    let mut plane = vec!["--dns", "192.0.2.1"];
    if vpp.is_some() {
        plane.extend(["--vpp", socket.to_str().unwrap()]);
    }
    let controller = Controller::start(&net, dir);
    let ranges = "--ipv4 10.20.0.0/24 --ipv6 fd20::/64";
    for tenant in ["acme", "globex"] {
        controller.ctl(&format!("tenant create {tenant}"));
        controller.ctl(&format!("-t {tenant} cvlan create office {ranges}"));
    }

    // The vrouter joins, and hosts the CVLAN's gateway.
    let printed = controller.ctl("vrouter add edge1 -o name");
    let token = printed.split_whitespace().find(|word| word.starts_with("cvr_")).unwrap();
    let vrouterd = gateway(&edge, dir, &[&plane[..], &["--join-token", token]].concat());
    wait_for("the gateway has joined", || {
        controller.ctl("vrouter get edge1 -o json").contains("\"joined\"")
    });
    for tenant in ["acme", "globex"] {
        controller.ctl(&format!("-t {tenant} gateway set --cvlan office edge1"));
        wait_for("the gateway has a key and an endpoint", || {
            let get = format!("-t {tenant} gateway get --cvlan office -o json");
            let gateway: serde_json::Value = serde_json::from_str(&controller.ctl(&get)).unwrap();
            gateway["wgPublicKey"].as_str().is_some_and(|key| !key.is_empty())
        });
    }

    let phone_of = |tenant: &str, netns: &Netns, name: &str| {
        let settings = controller.ctl(&format!("-t {tenant} node create {name} --cvlan office"));
        assert_eq!(settings.matches("[Peer]").count(), 1, "the gateway alone: {settings}");
        assert_eq!(dns(&settings), Some(("10.20.0.254", "office.internal")), "{settings}");
        Phone::start(netns, dir, name, &settings)
    };
    let phone = |netns: &Netns, name: &str| phone_of("acme", netns, name);
    let a = phone(&one, "a");
    one.wait_until_reachable("10.20.0.1");
    // The first phone's file stays as it is.
    let b = phone(&other, "b");
    other.wait_until_reachable("10.20.0.1");
    one.wait_until_reachable(&b.address);
    other.wait_until_reachable(&a.address);
    wait_for("the controller knows that both are connected", || {
        let nodes = controller.ctl("-t acme node list state online -o name");
        nodes.lines().collect::<Vec<_>>() == ["a", "b", "gateway"]
    });
    one.wait_until_reachable("fd20::1");
    one.wait_until_reachable(&b.ipv6);
    // The largest packet of a CVLAN.
    let timeout_s = TEST_TIMEOUT.as_secs().to_string();
    let largest = ["-n", "-c", "1", "-W", &timeout_s, "-M", "do", "-s", "1392", &b.address];
    assert!(one.command("ping").args(largest).output().unwrap().status.success());

    // Another tenant's phone has the same range, and the address of the first phone.
    let stranger = phone_of("globex", &far, "c");
    assert_eq!((&stranger.address, &stranger.ipv6), (&a.address, &a.ipv6));
    far.wait_until_reachable("10.20.0.1");
    assert!(!far.pings(&b.address) && !far.pings(&b.ipv6));
    other.wait_until_reachable(&a.address);

    // A machine that joins afterwards: no phone gets another file.
    let token = "-t acme token create --cvlan office --expires 24h --max-uses 1 -o name";
    let _machine = machine(&late, dir, &controller.ctl(token));
    wait_for("the machine has joined", || {
        controller.ctl("-t acme node list -o name").contains("late")
    });
    let node = controller.ctl("-t acme node get late -o json");
    let node: serde_json::Value = serde_json::from_str(&node).unwrap();
    let node = node["ipv4"].as_str().unwrap().to_owned();
    one.wait_until_reachable(&node);
    late.wait_until_reachable(&b.address);
    for name in ["late", "late.office.internal", "b.office.acme.internal", "gateway"] {
        one.wait_until_reachable(name);
    }
    assert!(!one.pings("c") && !one.pings("other.example"), "another tenant's phone");
    dns_tcp::check(&one, "10.20.0.254");

    // A subnet behind that machine. A phone needs a configuration that includes it.
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add lan type veth peer name lan netns {}", late.0, lan.0));
    for (netns, address) in [(&late, "192.168.7.1"), (&lan, "192.168.7.9")] {
        ip(&format!("-n {} addr add {address}/24 dev lan", netns.0));
        ip(&format!("-n {} link set lan up", netns.0));
    }
    controller.ctl("-t acme route add 192.168.7.0/24 --via late");
    let d = phone(&third, "d");
    third.wait_until_reachable("192.168.7.9");
    // Neither end knows the path MTU.
    ip(&format!("-n {} link set {} mtu 1500", third.0, d.device));
    let segment = transfer(&third, &lan, "192.168.7.9");
    // VPP clamps the MSS, so that no packet is fragmented.
    assert!(vpp.is_none() || segment <= 1380, "{segment}");

    // The gateway follows a change of the machine's address, also for its name and its subnet.
    let node = "10.20.0.77".to_owned();
    controller.ctl(&format!("-t acme node update late --address {node}"));
    for to in [node.as_str(), "late"] {
        one.wait_until_reachable(to);
    }
    third.wait_until_reachable("192.168.7.9");

    // Tools see all of it, on both data planes.
    let connected = || {
        let stats = vrouterctl_json(dir, "show stats");
        let of =
            |tenant: &str| stats.as_array()?.iter().find(|row| row["cvlan"] == tenant).cloned();
        let (acme, globex) = (of("acme/office")?, of("globex/office")?);
        let counts = |row: &serde_json::Value| {
            row["rxBytes"].as_u64() > Some(0) && row["txBytes"].as_u64() > Some(0)
        };
        let all = acme["peersConnected"] == 4 && globex["peersConnected"] == 1;
        Some(all && counts(&acme) && counts(&globex))
    };
    wait_for("all peers are connected, and their traffic is counted", || connected() == Some(true));
    assert_eq!(vrouterctl_json(dir, "show routes").as_array().unwrap().len(), 11);
    let (code, text) = vrouterctl(dir, "diff");
    assert_eq!(code, 0, "{text}");

    // After a kill it recovers from its own state, which has the phones' endpoints.
    wait_for_endpoints(dir, 5);
    // Otherwise they would reconnect by themselves after 15 s.
    for netns in [&one, &other, &third, &late] {
        netns.block_handshake_initiations();
    }
    drop(controller);
    let pings = vpp.as_ref().map(|_| Pings::start(&one, &b.address));
    drop(vrouterd);
    let _vrouterd = gateway(&edge, dir, &plane);
    one.wait_until_reachable(&b.address);

    if let (Some(program), Some(pings)) = (&vpp, pings) {
        // VPP keeps forwarding in the meantime.
        pings.assert_no_loss(150);
        drop(pings);
        assert_eq!(Some(real_vpp::foreign(&vpp_dir)), foreign);

        // VPP is killed, and comes back empty.
        drop(running);
        let _running = vpp_start(program);
        for (from, to) in [(&one, &b.address), (&late, &a.address), (&third, &node)] {
            from.wait_until_reachable(to);
        }
    }
}
