//! A real VPP in a network namespace, and its operator, who sets up the uplink after each start.
//! The operator also has a table and a tunnel that belong to no gateway.

use crate::namespaces::{Netns, ip};
use crate::real::{self, RealVpp};
use crate::vpp::foreign_parts;
use cvlan_testkit::until_blocking;
use cvlan_vpp_plan::{APIS, Dumps};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use vpp_api_client::control::{self, CliInband};
use vpp_api_client::{Api, Client};

/// VPP's end of the uplink.
const DEVICE: &str = "up0";

/// Connects the namespace with the bridge `br0` of `net`, exclusively for VPP.
pub fn connect(netns: &Netns, net: &Netns) {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    let far = format!("tovpp{}", COUNTER.fetch_add(1, Ordering::Relaxed));
    ip(&format!("-n {} link add {DEVICE} type veth peer name {far} netns {}", netns.0, net.0));
    compute_checksums(net, &far);
    let (netns, net) = (&netns.0, &net.0);
    // A veth passes UDP GSO packets on whole, and VPP cannot decrypt them.
    ip(&format!("-n {net} link set {far} gso_max_segs 1 master br0 up"));
    ip(&format!("-n {netns} link set {DEVICE} up"));
}

/// The kernel would leave the checksums of this device's packets to a NIC that does not exist.
fn compute_checksums(netns: &Netns, device: &str) {
    let output = netns.command("ethtool").args(["-K", device, "tx", "off"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Starts it with its sockets and log in `dir`, and waits for the uplink with this address.
pub fn start(program: &OsString, netns: &Netns, dir: &Path, address: &str) -> RealVpp {
    start_without(&[], program, netns, dir, address)
}

/// Like [`start`], with these plugins disabled.
pub fn start_without(
    plugins: &[&str],
    program: &OsString,
    netns: &Netns,
    dir: &Path,
    address: &str,
) -> RealVpp {
    let host = address.split('/').next().unwrap();
    let uplink = RealVpp::uplink(DEVICE, host.parse().unwrap());
    let command = netns.command(program.to_str().unwrap());
    let running = RealVpp::start_with(&uplink, plugins, command, dir);
    until_blocking("VPP has its default route", || {
        let route = running.cli("show ip fib table 0 0.0.0.0/0");
        match route {
            Ok(route) if route.contains("uplink") => Ok(()),
            _ => Err(format!("{route:?}\n{:?}", std::fs::read_to_string(dir.join("vpp.out")))),
        }
    });
    commands(dir, &["ip table add 5"]);
    commands(dir, &[&format!("wireguard create listen-port 9 src {host} generate-key")]);
    running
}

pub fn commands(dir: &Path, commands: &[&str]) {
    with_vpp(dir, &[control::API], async |vpp| {
        for cmd in commands {
            let cmd = (*cmd).to_owned();
            let output = vpp.call(CliInband { cmd: cmd.clone() }).await.unwrap().reply;
            println!("{cmd}: {output}");
        }
    });
}

/// The operator's own objects in VPP, as text.
pub fn foreign(dir: &Path) -> String {
    with_vpp(dir, APIS, async |vpp| foreign_parts(&Dumps::read(&vpp).await.unwrap()))
}

fn with_vpp<T>(dir: &Path, apis: &[Api], work: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { work(real::connect(dir, apis).await).await })
}

/// The API socket of a VPP in this directory.
pub fn socket(dir: &Path) -> PathBuf {
    dir.join("api.sock")
}

/// Attaches a host with the address 172.30.1.10, whose router is VPP.
pub fn attach_lan(edge: &Netns, dir: &Path) -> Netns {
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add lan0 type veth peer name lan0 netns {}", edge.0, lan.0));
    ip(&format!("-n {} link set lan0 up", edge.0));
    ip(&format!("-n {} addr add 172.30.1.10/24 dev lan0", lan.0));
    ip(&format!("-n {} link set lan0 up", lan.0));
    ip(&format!("-n {} route add default via 172.30.1.1", lan.0));
    compute_checksums(&lan, "lan0");
    commands(
        dir,
        &[
            "create interface af_xdp host-if lan0 name lan0 no-syscall-lock",
            "set interface rx-mode lan0 adaptive",
            "set interface ip address lan0 172.30.1.1/24",
            "set interface state lan0 up",
        ],
    );
    lan
}
