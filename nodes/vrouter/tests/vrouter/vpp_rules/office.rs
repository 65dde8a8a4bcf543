//! The network of these tests: a controller with the CVLAN `office`, and its vrouters, devices, machine and site.

use super::flow::{End, Flow, Outcome, Service, wait_for_outcomes};
use crate::namespaces::{Netns, ip, wait_for};
use crate::phones::{Controller, Phone, Running, gateway_at, host, machine_named, net};
use crate::real::{self, RealVpp};
use crate::site::Router;
use crate::{dns_tcp, real_vpp};
use serde_json::Value;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// A host in the site's network.
pub const SITE_HOST: &str = "10.77.0.1";

/// The underlay network, and the directory of all processes.
pub struct Lab {
    pub net: Netns,
    pub dir: TempDir,
    vpp: OsString,
}

impl Lab {
    /// Reports `test` as skipped, and returns `None`, if a program is missing.
    pub fn new(test: &str) -> Option<Self> {
        let vpp = real::program(test).filter(|_| Router::is_installed())?;
        let net = net()?;
        dns_tcp::resolver(&net, Ipv4Addr::new(192, 0, 2, 1));
        Some(Self { net, dir: tempfile::tempdir().unwrap(), vpp })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plane {
    Software,
    Vpp,
}

/// A vrouter's host.
pub struct Edge<'a> {
    vrouterd: Option<Running>,
    vpp: Option<RealVpp>,
    pub netns: Netns,
    pub dir: PathBuf,
    lab: &'a Lab,
    plane: Plane,
    /// The address that peers send to.
    pub address: String,
}

impl Edge<'_> {
    pub fn start_vpp(&mut self) {
        if self.plane == Plane::Vpp {
            self.start_vpp_without(&[]);
        }
    }

    pub fn start_vpp_without(&mut self, plugins: &[&str]) {
        let uplink = format!("{}/24", self.address);
        self.vpp =
            Some(real_vpp::start_without(plugins, &self.lab.vpp, &self.netns, &self.dir, &uplink));
    }

    pub fn start_vrouterd(&mut self, args: &[&str]) {
        let socket = real_vpp::socket(&self.dir);
        let mut args = [args, &["--dns", "192.0.2.1"]].concat();
        if self.plane == Plane::Vpp {
            args.extend(["--vpp", socket.to_str().unwrap()]);
        }

        let endpoint = format!("{}:51820", self.address);
        self.vrouterd = Some(gateway_at(&endpoint, &self.netns, &self.dir, &args));
    }

    pub fn vppctl(&self, command: &str) -> String {
        self.vpp.as_ref().unwrap().cli(command).unwrap()
    }

    pub fn signal_vrouterd(&self, name: &str) {
        self.vrouterd.as_ref().unwrap().signal(name);
    }

    pub fn kill_vpp(&mut self) {
        self.vpp = None;
    }

    pub fn kill_vrouterd(&mut self) {
        self.vrouterd = None;
    }
}

impl Drop for Edge<'_> {
    fn drop(&mut self) {
        let Some(vpp) = self.vpp.as_ref().filter(|_| std::thread::panicking()) else { return };
        for command in
            ["show errors", "show wireguard peer", "show ip neighbors", "show acl-plugin acl"]
        {
            println!("{}", vpp.cli(command).unwrap_or_else(|error| error.to_string()));
        }
        println!("{}", std::fs::read_to_string(self.dir.join("vpp.out")).unwrap_or_default());
    }
}

/// wireguard-go in its own namespace.
pub struct Device {
    pub phone: Phone,
    pub netns: Netns,
}

impl Device {
    pub fn ends(&self) -> [End<'_>; 2] {
        [&self.phone.address, &self.phone.ipv6].map(|address| End::new(&self.netns, address))
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Its endpoint and last handshake show which vrouter it has followed.
            let _ = self.netns.command("wg").args(["show", &self.phone.device]).status();
        }
    }
}

pub struct Office<'a> {
    pub lab: &'a Lab,
    controller: Controller<'a>,
}

impl<'a> Office<'a> {
    /// `env` is added to the controller's environment.
    pub fn start(lab: &'a Lab, env: &[(&str, &Path)]) -> Self {
        let controller = Controller::start_with_env(&lab.net, lab.dir.path(), env);
        controller.ctl("tenant create acme");
        controller.ctl("cvlan create office --ipv4 10.20.0.0/24 --ipv6 fd20::/64");
        Self { lab, controller }
    }

    pub fn ctl(&self, args: &str) -> String {
        self.controller.ctl(&format!("-t acme {args}"))
    }

    pub fn json(&self, args: &str) -> Value {
        serde_json::from_str(&self.ctl(&format!("{args} -o json"))).unwrap()
    }

    pub fn gateway(&self) -> Value {
        self.json("gateway get --cvlan office")
    }

    /// Starts `edge1`, and `edge2` as the standby if there is a second plane.
    pub fn start_gateway<const N: usize>(&self, planes: [Plane; N]) -> [Edge<'a>; N] {
        let edges = std::array::from_fn(|index| self.start_edge(index as u8 + 1, planes[index]));
        self.ctl(&format!("gateway set --cvlan office {}", ["edge1", "edge2"][..N].join(" ")));
        wait_for("every vrouter has the gateway's key", || {
            let gateway = self.gateway();
            gateway["wgPublicKey"] != "" && (N == 1 || gateway["standbyReady"] == true)
        });
        edges
    }

    fn start_edge(&self, number: u8, plane: Plane) -> Edge<'a> {
        let netns = host(&self.lab.net, 10 + number);
        let dir = self.lab.dir.path().join(format!("edge{number}"));
        std::fs::create_dir_all(&dir).unwrap();
        let address = match plane {
            Plane::Software => format!("192.0.2.{}", 10 + number),
            Plane::Vpp => {
                real_vpp::connect(&netns, &self.lab.net);
                format!("192.0.2.{}", 110 + number)
            }
        };

        let mut edge =
            Edge { vrouterd: None, vpp: None, netns, dir, lab: self.lab, plane, address };
        let token = self.ctl(&format!("vrouter add edge{number} -o name"));
        edge.start_vpp();
        edge.start_vrouterd(&["--join-token", &token]);
        wait_for("the vrouter has joined", || {
            let vrouter = self.json(&format!("vrouter get edge{number}"));
            vrouter.to_string().contains(&edge.address)
                && vrouter["connectsSites"] == (plane == Plane::Vpp)
        });
        edge
    }

    /// Creates a device at 192.0.2.`number`, and waits for its session.
    pub fn add_device(&self, name: &str, number: u8) -> Device {
        let device = self.start_device(name, number, &self.ctl(&format!("node create {name}")));
        device.netns.wait_until_reachable("10.20.0.1");
        device
    }

    pub fn start_device(&self, name: &str, number: u8, settings: &str) -> Device {
        let netns = host(&self.lab.net, number);
        Device { phone: Phone::start(&netns, self.lab.dir.path(), name, settings), netns }
    }

    /// Enrols the machine `db`.
    pub fn add_machine(&self, netns: &Netns) -> [Running; 2] {
        let token = self.ctl("token create --cvlan office --expires 1h -o name");
        let daemons = machine_named("db", netns, self.lab.dir.path(), &token);
        wait_for("the machine is online", || {
            self.ctl("node list state online -o name").contains("db")
        });
        daemons
    }

    /// The current addresses of the machine `db`.
    pub fn machine_ends<'n>(&self, netns: &'n Netns) -> [End<'n>; 2] {
        let node = self.json("node get db");
        ["ipv4", "ipv6"].map(|family| End::new(netns, node[family].as_str().unwrap()))
    }

    /// Connects a site whose router is at 192.0.2.70.
    pub fn add_site<'n>(&self, netns: &'n Netns) -> Router<'n> {
        self.add_site_with(netns, "")
    }

    /// `charon` is added to the router's `strongswan.conf`.
    pub fn add_site_with<'n>(&self, netns: &'n Netns, charon: &str) -> Router<'n> {
        let settings = self.ctl("site add berlin --remote 192.0.2.70 --network 10.77.0.0/24");
        ip(&format!("-n {} addr add {SITE_HOST}/24 dev lo", netns.0));

        let dir = self.lab.dir.path().join("strongswan");
        // The file recommends settings in a comment.
        let printed: Vec<&str> =
            settings.lines().filter_map(|line| line.strip_prefix("#   ")).collect();
        let charon = format!("{}\n{charon}", printed.join("\n"));
        let router = Router::start(netns, dir, &settings, &charon);
        wait_for("the site is connected", || self.json("site get berlin")["state"] == "connected");
        router
    }

    /// Replaces the policy. Each rule is the inside of a YAML mapping, without a name.
    pub fn apply_rules(&self, rules: &[&str]) {
        let named = rules.iter().enumerate().map(|(n, rule)| format!("{{name: r{n}, {rule}}}"));
        let rules = named.collect::<Vec<_>>().join(",\n  ");
        let file = self.lab.dir.path().join("policy.yaml");
        std::fs::write(&file, format!("routers: separate\nrules: [{rules}]\n")).unwrap();
        self.ctl(&format!("policy apply --yes -f {}", file.display()));
    }

    /// The outcome that `policy explain` predicts, or `None` if it differs between the ports.
    fn explain(&self, from: End<'_>, to: End<'_>, ports: &str) -> Option<Outcome> {
        let query = format!("policy explain {} {} {ports} -o json", from.address, to.address);
        let output = self.controller.command(&query).output().unwrap();
        let explanation: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        match explanation["verdict"].as_str() {
            Some("allow") => Some(Outcome::Replied),
            Some("deny") => Some(Outcome::Dropped),
            Some("partly") => None,
            _ => panic!("{query}: {output:?}"),
        }
    }

    /// The predicted outcome of a flow between hosts that have some open ports, and so may ping.
    fn explain_service(&self, flow: Flow<'_>) -> Outcome {
        let port = match flow.service {
            Service::Tcp(port) | Service::TcpFrom { port, .. } => format!("tcp/{port}"),
            Service::Udp(port) | Service::FragmentedUdp(port) => format!("udp/{port}"),
            Service::Ping => return Outcome::Replied,
        };
        self.explain(flow.from, flow.to, &port).unwrap()
    }

    /// Waits until every flow from one host behaves as `policy explain` predicts. Returns the number of allowed flows.
    #[track_caller]
    pub fn check_flows(&self, from: &[End<'_>], to: &[End<'_>], services: &[Service]) -> usize {
        let mut expected = Vec::new();
        for &from in from {
            for &to in to.iter().filter(|to| to.address.is_ipv4() == from.address.is_ipv4()) {
                let for_all_ports = self.explain(from, to, "all");
                for &service in services {
                    let flow = Flow { from, to, service };
                    expected
                        .push((flow, for_all_ports.unwrap_or_else(|| self.explain_service(flow))));
                }
            }
        }

        wait_for_outcomes(&expected);
        expected.iter().filter(|(_, outcome)| *outcome == Outcome::Replied).count()
    }

    pub fn add_user(&self, name: &str, password: &str) {
        let file = self.lab.dir.path().join("user-password");
        std::fs::write(&file, password).unwrap();

        let args = format!("-t acme user create {name} --role basic --password-stdin");
        let output = self
            .controller
            .command(&args)
            .stdin(std::fs::File::open(file).unwrap())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
