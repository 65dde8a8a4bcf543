//! Floods, silent servers and loops.

use super::*;
use crate::plan::{Attempt, Kind, Path};
use crate::tcp::{CONNECTIONS_MAX, Connections};
use cvlan_testkit::until_true;
use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};

#[tokio::test(start_paused = true)]
async fn a_flood_to_a_silent_server_is_bounded_and_starves_nothing_else() {
    let mut fixture = Fixture::new(Role::Machine, &["corp.example at 192.0.2.53"]);
    // The runtime has one thread, so it cannot run here: `handle_packet` never waits for it.
    let message = query("www.example.com", Rtype::A);
    (0..5_000).for_each(|_| assert_eq!(fixture.send(OWN, SILENT, &message), Handled::Taken));
    assert_eq!(fixture.server.pending_count(), 256);
    assert_eq!(fixture.ask(SILENT, "db.office.internal").await, "10.9.0.2");
    assert_eq!(fixture.ask(SILENT, "a.corp.example").await, "192.0.2.53");
    assert_eq!(fixture.ask(ASKED, "www.example.com").await, ASKED);

    for n in 0..5_000 {
        fixture.send(&format!("172.17.{}.{}", n / 250, n % 250), SILENT, &message);
    }
    assert_eq!(fixture.server.pending_count(), 512);
    assert_eq!(fixture.ask(SILENT, "db.office.internal").await, "10.9.0.2");
    until_true("the queries time out", || fixture.server.pending_count() == 0).await;
    assert_eq!(fixture.ask(ASKED, "www.example.com").await, ASKED);
}

fn syn(port: u16) -> Vec<u8> {
    let (builder, mut packet) =
        (PacketBuilder::ipv4([172, 17, 0, 2], [192, 0, 2, 2], 64), Vec::new());
    builder.tcp(port, 53, 1, 512).syn().write(&mut packet, &[]).unwrap();
    packet
}

#[tokio::test]
async fn half_open_connections_are_bounded_and_make_way_for_new_ones() {
    let (fixture, resets) = (Fixture::new(Role::Machine, &[]), Arc::new(Mutex::new(0)));
    let counted = resets.clone();
    let mut connections = Connections::new(fixture.server.tcp_service(Arc::new(move |packet| {
        let transport = SlicedPacket::from_ip(packet).unwrap().transport;
        *counted.lock() +=
            usize::from(matches!(transport, Some(TransportSlice::Tcp(it)) if it.rst()));
    })));
    (1_000..1_200).for_each(|port| connections.receive(syn(port)));
    assert_eq!(*resets.lock(), 200 - CONNECTIONS_MAX);

    (1_000..1_200).for_each(|port| _ = fixture.server.handle_packet(&syn(port)));
    let response = fixture.ask_over_tcp(OWN, ASKED, "db.office.internal").await.unwrap();
    assert_eq!(describe(&response), "10.9.0.2");
}

/// A server on this machine that sends each query back, as a dnsmasq does whose queries are captured.
#[derive(Clone)]
struct Echo {
    forwarder: Arc<Forwarder>,
    network: Arc<Network>,
    kind: Kind,
    rounds: Arc<Mutex<usize>>,
}

impl Echo {
    async fn resolve(&self, query: &[u8]) -> std::io::Result<Vec<u8>> {
        let attempt = |server, transport: Arc<dyn Transport>, kind| Attempt {
            server: port_53(server),
            path: Path::Transport(transport, None),
            kind,
        };
        let first = attempt(OWN, Arc::new(self.clone()), self.kind);
        let plan = Plan(vec![first, attempt(ASKED, self.network.clone(), Kind::Asked)]);
        let pending = self.forwarder.admit(ip(OWN), plan, 512).unwrap();
        self.forwarder.resolve(pending, query, Protocol::Udp).await
    }
}

impl Transport for Echo {
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a> {
        *self.rounds.lock() += 1;
        Box::pin(self.resolve(request.message))
    }
}

#[tokio::test(start_paused = true)]
async fn a_loop_through_a_server_on_this_machine_ends() {
    for kind in [Kind::LocalSplit, Kind::LocalResolver] {
        let (forwarder, network, rounds) = Default::default();
        let echo = Echo { forwarder, network, kind, rounds };
        let response = echo.resolve(&query("a.corp.example", Rtype::A)).await.unwrap();
        assert_eq!((describe(&response), *echo.rounds.lock()), (ASKED.into(), 16));
    }
}
