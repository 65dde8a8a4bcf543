//! Forwarding with the kernel's sockets, to servers on loopback. Their port is not 53, so these tests
//! enter the server behind its check of the port.

use super::*;
use crate::transport::framed;
use cvlan_testkit::TEST_TIMEOUT;
use etherparse::{Icmpv4Type, SlicedPacket, TransportSlice, icmpv4::DestUnreachableHeader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

const LOOPBACK: &str = "127.0.0.1";

fn fixture() -> Fixture {
    let fixture = Fixture::new(Role::Machine, &[]);
    fixture.server.set_tunnel_routes(|_| false);
    fixture
}

async fn next_packet(fixture: &mut Fixture) -> Vec<u8> {
    timeout(TEST_TIMEOUT, fixture.packets.recv()).await.unwrap().unwrap()
}

#[tokio::test]
async fn only_the_matching_response_of_the_asked_server_is_accepted() {
    let (mut fixture, sent) = (fixture(), query("WwW.example.com", Rtype::A));
    let bind = async || UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
    let (upstream, other) = (bind().await, bind().await);
    let server = upstream.local_addr().unwrap();
    for (count, wanted) in [(1, RESOLVER), (300, "TC")] {
        assert_eq!(fixture.server.handle_datagram(&segment(udp_flow(OWN, server), &sent)), None);
        let mut buffer = [0; 512];
        let (length, source) = upstream.recv_from(&mut buffer).await.unwrap();
        assert_eq!(buffer[..length], sent);

        // The server recognises its own query, should it come through the tunnel device.
        let is_own = |flow| fixture.server.0.forwarder.sockets.has_sent(&segment(flow, &[]));
        assert!(is_own(Flow { source, ..udp_flow(OWN, server) }) && !is_own(udp_flow(OWN, server)));

        let wrong = |query: &[u8]| response(query, ip(CONFUSED), 1);
        other.send_to(&wrong(&sent), source).await.unwrap();
        let other_id = [&[9, 9], &sent[2..]].concat();
        let others =
            [other_id, query("example.com", Rtype::A), query("www.example.com", Rtype::MX)];
        let right = response(&sent, ip(RESOLVER), count);
        for datagram in others.iter().map(|it| wrong(it)).chain([sent.clone(), vec![], right]) {
            upstream.send_to(&datagram, source).await.unwrap();
        }
        let reply = next_packet(&mut fixture).await;
        assert_eq!(describe(Segment::parse(&reply).unwrap().payload), wanted);
    }
}

#[tokio::test]
async fn a_closed_port_is_reported_to_the_client() {
    let mut fixture = fixture();
    // A socket that is connected elsewhere holds the port, but the kernel refuses the query.
    let closed = UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
    closed.connect(closed.local_addr().unwrap()).await.unwrap();
    let (flow, sent) = (udp_flow(OWN, closed.local_addr().unwrap()), query("a.example", Rtype::A));
    fixture.server.handle_datagram(&segment(flow, &sent));
    let reply = next_packet(&mut fixture).await;
    let Some(TransportSlice::Icmpv4(icmp)) = SlicedPacket::from_ip(&reply).unwrap().transport
    else {
        panic!("{reply:?}")
    };
    assert_eq!(icmp.icmp_type(), Icmpv4Type::DestinationUnreachable(DestUnreachableHeader::Port));
    assert_eq!(icmp.payload(), flow.datagram(&sent).unwrap());
}

#[tokio::test]
async fn all_messages_of_a_zone_transfer_are_relayed() {
    let (fixture, sent) = (fixture(), query("corp.example", Rtype::AXFR));
    let upstream = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let flow = Flow { protocol: Protocol::Tcp, ..udp_flow(OWN, upstream.local_addr().unwrap()) };
    let (queue, mut relayed) = mpsc::channel(1);
    let responses = Responses { queue, ready: Arc::default() };
    let origin = Origin::of(&segment(flow, &[]));
    tokio::spawn(fixture.server.clone().respond_over_tcp(origin, sent.clone(), responses));
    let (mut stream, _) = upstream.accept().await.unwrap();
    stream.read_exact(&mut vec![0; 2 + sent.len()]).await.unwrap();
    for count in 1..4 {
        let message = response(&sent, ip(RESOLVER), count);
        stream.write_all(&framed(&message).unwrap()).await.unwrap();
        assert_eq!(relayed.recv().await, Some(message));
    }
}

#[test]
fn only_queries_for_other_hosts_are_tagged_as_relayed() {
    let resolvers = || Resolvers::new(Source::List(vec![port_53(RESOLVER)]));
    for (role, is_relayed, expected) in [
        (Role::Machine, false, false),
        // The next tunnel of the same host must not answer it either.
        (Role::Machine, true, true),
        (Role::Gateway, false, true),
        (Role::Exit, false, true),
    ] {
        let server = Fixture::new(role, &[]).server;
        server.set_tunnel_routes(|_| false);
        server.set_resolvers(resolvers());
        let origin = Origin { client: ip(OWN), asked: None, is_relayed };
        let Decision::Forward(plan) = server.policy().decide(origin, &query("a.example", Rtype::A))
        else {
            panic!("{role:?} did not forward the query")
        };
        let crate::plan::Path::Socket(options) = &plan.0[0].path else { panic!("{role:?}") };
        assert_eq!(options.is_relayed, expected, "{role:?}");
    }
}
