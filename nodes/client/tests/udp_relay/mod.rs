//! Two machines behind symmetric NATs, with the controller's UDP relay and a stand-alone one at 192.0.2.30.

use super::locations::inside;
use super::*;
use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream};

const CONTROLLER: &str = "https://192.0.2.1:8444";

struct Pair<'a> {
    a: Machine<'a>,
    b: Machine<'a>,
    address_b: String,
}

impl<'a> Pair<'a> {
    fn start(controller: &Controller, token: &str, [host_a, host_b]: [&'a Netns; 2]) -> Self {
        let a = Machine::start(host_a, "a", token);
        let b = Machine::start(host_b, "b", token);
        controller.wait_for_nodes(2);
        Self { a, b, address_b: controller.address("b") }
    }

    /// Pings until both machines report this relay and transport.
    fn wait_for_relay(&self, relay: &str, transport: &str) {
        until_blocking(&format!("the pair uses {relay} over {transport}"), || {
            let is_reached = self.a.netns.pings(&self.address_b);
            let used = [self.a.status("b"), self.b.status("a")].map(|status| {
                status.map(|(peer, _)| (peer.path, peer.relay, peer.relay_transport))
            });
            let expected = Some(("relayed".to_owned(), relay.to_owned(), transport.to_owned()));
            let is_expected = is_reached && used.iter().all(|used| *used == expected);
            if is_expected { Ok(()) } else { Err(format!("{used:?}")) }
        });
    }

    /// Sends full-sized packets in GSO batches, and compares what arrives.
    fn transfer(&self, bytes: usize) {
        let sent: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8).collect();
        let listener = inside(self.b.netns, || TcpListener::bind("0.0.0.0:0").unwrap());
        let port = listener.local_addr().unwrap().port();
        let to = SocketAddr::new(self.address_b.parse().unwrap(), port);
        let mut stream = inside(self.a.netns, move || TcpStream::connect(to).unwrap());
        let mut received = Vec::new();
        std::thread::scope(|scope| {
            let sent = &sent;
            scope.spawn(move || stream.write_all(sent).unwrap());
            listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
        });
        assert!(received == sent);
    }
}

fn start_relay(host: &Netns, key: &str, port: u16) -> Running {
    let mut relay = host.command(program("cvlan-api").to_str().unwrap());
    relay.args(["relay", "--listen", &format!("0.0.0.0:{port}")]);
    Running(relay.env("CVLAN_RELAY_KEY", key).stdin(Stdio::null()).spawn().unwrap())
}

#[test]
fn pair_keeps_its_standalone_relay_without_a_controller_and_leaves_it_when_removed_in_soak() {
    let Some(net) = net() else { return };
    let (_router_a, host_a) = router(&net, 1, "fully-random").unwrap();
    let (_router_b, host_b) = router(&net, 2, "fully-random").unwrap();
    let host = Netns::new("relay").unwrap();
    wire(&net, &host, "192.0.2.30/24");
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    // Otherwise the measured round trips of a busy host would decide between the two relays.
    filter(
        &net,
        "table inet no_udp { chain input { type filter hook input priority 0; udp dport 8444 drop; }\n}\n",
    );
    let pair = Pair::start(&controller, &token, [&host_a, &host_b]);
    pair.wait_for_relay(CONTROLLER, "tcp");

    let key = controller.ctl("cluster relay add fra --endpoint 192.0.2.30 -o name");
    let _relay = start_relay(&host, &key, 8444);
    pair.wait_for_relay("fra", "udp");
    assert!(pair.a.cli(&["netcheck"]).contains("1 over UDP through fra"));

    controller.process = None;
    pair.transfer(2 << 20);
    pair.wait_for_relay("fra", "udp");

    controller.start();
    until_blocking("the relay is removed", || controller.try_ctl("cluster relay remove fra --yes"));
    pair.wait_for_relay(CONTROLLER, "tcp");

    let key = controller.ctl("cluster relay add sgp --endpoint 192.0.2.30:9000 -o name");
    let _second = start_relay(&host, &key, 9000);
    pair.wait_for_relay("sgp", "udp");
    controller.process = None;
    controller.start_with(&["--relay", "off"]);
    wait_for("a has dropped its tickets", || !pair.a.cli(&["netcheck"]).contains("sgp"));
}

#[test]
fn controller_relays_over_udp_until_a_machine_insists_on_tcp_or_is_disabled() {
    let Some(net) = net() else { return };
    let (_router_a, host_a) = router(&net, 1, "fully-random").unwrap();
    let (_router_b, host_b) = router(&net, 2, "fully-random").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let pair = Pair::start(&controller, &token, [&host_a, &host_b]);
    pair.wait_for_relay(CONTROLLER, "udp");
    pair.transfer(1 << 20);

    for (setting, transport) in [("tcp", "tcp"), ("auto", "udp")] {
        assert_eq!(pair.b.cli(&["set", "--relay-transport", setting]), "");
        pair.wait_for_relay(CONTROLLER, transport);
    }

    controller.ctl("-t acme node disable a --yes");
    wait_for("b has dropped its peer", || pair.b.status("a").is_none());
    assert!(!host_a.pings(&pair.address_b));
}

#[test]
fn why_names_the_rate_limit_of_either_transport_in_soak() {
    let Some(net) = net() else { return };
    let (_router_a, host_a) = router(&net, 1, "fully-random").unwrap();
    let (_router_b, host_b) = router(&net, 2, "fully-random").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    controller.process = None;
    controller.start_with(&["--relay-rate-limit", "2"]);
    let pair = Pair::start(&controller, &token, [&host_a, &host_b]);

    for (setting, transport, limit) in
        [("auto", "udp", "the UDP relay"), ("tcp", "tcp", "its TCP relay")]
    {
        pair.a.cli(&["set", "--relay-transport", setting]);
        pair.wait_for_relay(CONTROLLER, transport);
        until_blocking(&format!("why names {limit}"), || {
            pair.transfer(100 << 10);
            let why = controller.try_ctl("-t acme why a b")?;
            if why.contains(limit) && why.contains("--relay-rate-limit") {
                Ok(())
            } else {
                Err(why)
            }
        });
    }
}
