//! Locations that are joined by links with real delay. Some kernels lack netem, so VDE's
//! `wirefilter` delays the frames between two tap devices.

use crate::Running;
use crate::namespaces::{Netns, ip, tool, wait_for};
use std::process::Stdio;
use tempfile::TempDir;

/// Two locations, and the round trip between them in milliseconds.
pub type Link = (usize, usize, u32);

/// Location `n` is a router with the LAN 10.1.n.0/24.
pub struct Wan {
    /// These end when their input closes, so they do not outlive a killed test.
    wires: Vec<Running>,
    sockets: TempDir,
    pub routers: Vec<Netns>,
}

impl Wan {
    /// Each packet's delay varies uniformly by `jitter_percent` in both directions.
    pub fn new(locations: usize, links: &[Link], jitter_percent: u32) -> Self {
        let routers = (0..locations).map(router).collect();
        let mut wan = Self { wires: Vec::new(), sockets: tempfile::tempdir().unwrap(), routers };
        links.iter().for_each(|link| wan.connect(*link, jitter_percent));
        wan
    }

    pub fn is_supported() -> bool {
        tool("sh", &["-c", "command -v vde_switch && command -v wirefilter"])
    }

    /// Adds the host 10.1.`location`.`number`.
    pub fn host(&self, location: usize, number: usize) -> Netns {
        let host = Netns::new(&format!("h{location}{number}")).unwrap();
        let router = &self.routers[location].0;
        ip(&format!("-n {router} link add to{number} type veth peer name eth0 netns {}", host.0));
        ip(&format!("-n {router} link set to{number} master lan up"));
        ip(&format!("-n {} addr add 10.1.{location}.{number}/24 dev eth0", host.0));
        ip(&format!("-n {} link set eth0 up", host.0));
        ip(&format!("-n {} route add default via 10.1.{location}.1", host.0));
        host
    }

    fn connect(&mut self, (near, far, round_trip_ms): Link, jitter_percent: u32) {
        let netns = &self.routers[near];
        let (near_tap, far_tap) = (format!("wan{near}{far}"), format!("wan{far}{near}"));
        let socket = self.sockets.path().join(&near_tap).display().to_string();
        let delay_ms = f64::from(round_trip_ms) / 2.0;
        let jitter_ms = delay_ms * f64::from(jitter_percent) / 100.0;

        for (program, args, tap) in [
            ("vde_switch", format!("--hub --tap {near_tap} --sock {socket}"), &near_tap),
            (
                "wirefilter",
                format!("-v {socket}:tap://{far_tap} -d {delay_ms}+{jitter_ms}"),
                &far_tap,
            ),
        ] {
            let mut command = netns.command(program);
            command.args(args.split(' ')).stdin(Stdio::piped()).stdout(Stdio::null());
            self.wires.push(Running(command.spawn().unwrap()));
            wait_for(&format!("{program} has its tap device and the socket"), || {
                tool("ip", &["-n", &netns.0, "link", "show", tap])
                    && std::fs::exists(format!("{socket}/ctl")).unwrap()
            });
        }

        ip(&format!("-n {} link set {far_tap} netns {}", netns.0, self.routers[far].0));
        for (from, to, tap) in [(near, far, near_tap), (far, near, far_tap)] {
            let router = &self.routers[from].0;
            ip(&format!("-n {router} link set {tap} up"));
            ip(&format!(
                "-n {router} route add 10.1.{to}.0/24 via 10.1.{to}.1 dev {tap} onlink src 10.1.{from}.1"
            ));
        }
        netns.wait_until_reachable(&format!("10.1.{far}.1"));
    }
}

fn router(location: usize) -> Netns {
    let router = Netns::new(&format!("l{location}")).unwrap();
    ip(&format!("-n {} link add lan address 02:00:00:00:01:0{location} type bridge", router.0));
    ip(&format!("-n {} addr add 10.1.{location}.1/24 dev lan", router.0));
    ip(&format!("-n {} link set lan up", router.0));
    let forwards = ["-qw", "net.ipv4.ip_forward=1"];
    assert!(router.command("sysctl").args(forwards).status().unwrap().success());
    router
}
