//! Seeded traffic from `laptop` to `db`. Only `db` reports, and its counts must equal a capture on `laptop`.

use super::{flow_list, items, report_now};
use crate::apps::failover::start_cluster;
use crate::namespaces::{Netns, tool, wait_for};
use crate::rules::{connect, echoes, serve_echo};
use crate::{Controller, Machine, net, web_page, wire};
use cvlan_base::rng::Rng;
use cvlan_testkit::capture::Capture;
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, UdpSocket};

/// Needs GSO and GRO, but overflows no queue: a lost packet would count at one end only.
const TRANSFER_BYTES_MAX: u64 = 40_000;

struct Pair<'a> {
    laptop: Machine<'a>,
    db: Machine<'a>,
    token: String,
    address: Ipv4Addr,
    capture: Capture,
    rng: Rng,
    last_udp_port: u16,
}

fn hosts(net: &Netns) -> [Netns; 2] {
    [("laptop", 50), ("db", 60)].map(|(name, n)| {
        let host = Netns::new(name).unwrap();
        wire(net, &host, &format!("192.0.2.{n}/24"));
        host
    })
}

fn udp_socket(netns: &Netns, port: u16) -> UdpSocket {
    let socket = web_page::run(netns, move || UdpSocket::bind(("0.0.0.0", port)).unwrap());
    let socket = socket.join().unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    socket
}

impl<'a> Pair<'a> {
    fn start(controller: &Controller, [laptop, db]: &'a [Netns; 2], token: String) -> Self {
        until_blocking("the switch", || {
            controller.try_ctl("-t acme cvlan update office --flow-logs on")
        });
        serve_echo(db);
        let mut laptop = Machine::start(laptop, "laptop", &token);
        let db = Machine::start(db, "db", &token);
        controller.wait_for_nodes(2);
        let address: Ipv4Addr = controller.address("db").parse().unwrap();
        laptop.netns.wait_until_reachable(&address.to_string());
        laptop.wait_for_path("db", "direct");
        db.wait_for_path("laptop", "direct");
        laptop.daemons.truncate(1);
        let capture = web_page::run(laptop.netns, move || Capture::start(address)).join().unwrap();
        Self { laptop, db, token, address, capture, rng: Rng(1), last_udp_port: 5_000 }
    }

    fn send_tcp(&mut self) {
        for _ in 0..3 + self.rng.below(5) {
            let mut stream = connect(self.laptop.netns, &self.address.to_string()).unwrap();
            let mut bytes = vec![7; 1 + self.rng.below(TRANSFER_BYTES_MAX) as usize];
            stream.write_all(&bytes).unwrap();
            stream.read_exact(&mut bytes).unwrap();
        }
        self.settle();
    }

    fn send_traffic(&mut self) {
        for _ in 0..2 + self.rng.below(3) {
            self.last_udp_port += 1;
            let port = self.last_udp_port;
            let server = udp_socket(self.db.netns, port);
            let client = udp_socket(self.laptop.netns, 0);
            for _ in 0..=self.rng.below(5) {
                let mut bytes = vec![7; 2 + self.rng.below(1_200) as usize];
                client.send_to(&bytes, (self.address, port)).unwrap();
                let (length, from) = server.recv_from(&mut bytes).unwrap();
                server.send_to(&bytes[..length / 2], from).unwrap();
                client.recv(&mut bytes).unwrap();
            }
        }
        self.send_tcp();
    }

    /// Waits until every segment is acknowledged, and the tunnel is empty.
    fn settle(&self) {
        for netns in [self.laptop.netns, self.db.netns] {
            wait_for("the connections are idle or closed", || {
                let listed =
                    netns.command("ss").args(["-Htn", "sport = :7 or dport = :7"]).output();
                let listed = String::from_utf8(listed.unwrap().stdout).unwrap();
                listed.lines().all(|line| line.split_whitespace().take(3).eq(["ESTAB", "0", "0"]))
            });
        }
        self.laptop.netns.wait_until_reachable(&self.address.to_string());
    }

    fn restart_db(&mut self, signal: &str) {
        let cvland = &mut self.db.daemons[0].0;
        assert!(tool("kill", &[signal, &cvland.id().to_string()]));
        cvland.wait().unwrap();
        self.db.restart("db", &self.token);
        self.laptop.netns.wait_until_reachable(&self.address.to_string());
    }

    /// Waits until the counts are equal, and the agent has reported exactly these losses.
    #[track_caller]
    fn check(&mut self, controller: &Controller, expected: &[&str]) {
        report_now(&mut self.db, "db", &self.token);
        until_blocking("the flows equal the capture", || {
            let list = flow_list(controller)?;
            self.capture.compare(items(&list))?;
            let gaps = list["coverage"]["gaps"].as_array().into_iter().flatten();
            let causes =
                gaps.filter(|gap| gap["name"] == "db").filter_map(|gap| gap["cause"].as_str());
            let causes = Vec::from_iter(causes.filter(|cause| *cause != "offline"));
            if causes == expected { Ok(()) } else { Err(format!("{causes:?}")) }
        });
    }
}

#[test]
fn counts_equal_a_capture_across_an_outage_a_restart_and_a_crash() {
    let Some(net) = net() else { return };
    let hosts = hosts(&net);
    let directory = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, directory.path(), 8444);
    let mut pair = Pair::start(&controller, &hosts, token);
    let mut open = connect(&hosts[0], &pair.address.to_string()).unwrap();
    pair.send_traffic();
    pair.check(&controller, &[]);

    controller.process = None;
    pair.send_traffic();
    pair.restart_db("-TERM");
    echoes(&mut open).unwrap();
    pair.send_traffic();
    controller.start();
    pair.check(&controller, &[]);

    pair.restart_db("-KILL");
    echoes(&mut open).unwrap();
    pair.send_tcp();
    pair.check(&controller, &["crash"]);
}

#[test]
fn counts_equal_a_capture_when_any_controller_dies_in_soak() {
    const HOSTS: [&str; 3] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
    let Some(net) = net() else { return };
    let others = [1, 2].map(|n| Netns::new(&format!("m{n}")).unwrap());
    let nets = [&net, &others[0], &others[1]];
    for n in [1, 2] {
        wire(&net, nets[n], &format!("{}/24", HOSTS[n]));
    }
    let hosts = hosts(&net);
    let directories = HOSTS.map(|_| tempfile::tempdir().unwrap());
    let mut members = [0, 1, 2].map(|n| Controller {
        net: nets[n],
        dir: directories[n].path(),
        host: HOSTS[n],
        port: 8444,
        process: None,
    });
    start_cluster(&mut members, &[]);
    members[0].ctl("tenant create acme");
    members[0].ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
    let token =
        members[0].ctl("-t acme token create --cvlan office --expires 1h --max-uses 2 -o name");
    let mut pair = Pair::start(&members[0], &hosts, token);

    for n in 0..3 {
        // The founder's session works at the loopback listener of every member.
        let [victim, survivor] =
            [n, (n + 1) % 3].map(|n| Controller { net: nets[n], process: None, ..members[0] });
        pair.send_traffic();
        pair.check(&victim, &[]);
        members[n].process = None;
        pair.send_traffic();
        pair.check(&survivor, &[]);
        members[n].start_with(&["--cluster-listen", &format!("{}:8445", HOSTS[n])]);
        pair.check(&victim, &[]);
    }
}
