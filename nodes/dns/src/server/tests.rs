//! Tests of the whole server. Its upstream servers are simulated, except in `sockets.rs`.

mod between_servers;
mod forwarding;
mod limits;
mod names;
mod sockets;
mod watch;

use super::*;
use crate::host::addresses_in;
use crate::reply::build_query;
use crate::{Exchange, PacketClient, Request, Source};
use cvlan_proto::v1;
use domain::base::Message;
use domain::base::iana::{Rcode, Rtype};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

/// This machine, `web`, and the CVLAN's DNS address.
const OWN: &str = "10.9.0.1";
const DNS: &str = "10.9.0.254";
/// Simulated servers. The last byte of an address selects the behaviour; see [`Network`].
const RESOLVER: &str = "192.0.2.1";
const ASKED: &str = "192.0.2.2";
const SILENT: &str = "192.0.2.100";
const FAILING: &str = "192.0.2.111";
const REFUSING: &str = "192.0.2.110";
const DENYING: &str = "192.0.2.112";
const CLOSED: &str = "192.0.2.120";
const BIG: &str = "192.0.2.130";
const CONFUSED: &str = "192.0.2.140";
/// Number of addresses in a response of [`BIG`]: 48 kB.
const BIG_COUNT: usize = 3_000;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn port_53(text: &str) -> SocketAddr {
    (ip(text), 53).into()
}

fn id(n: u8) -> String {
    Uuid::from_u128(n.into()).to_string()
}

fn query(name: &str, qtype: Rtype) -> Vec<u8> {
    build_query(0, name, qtype).unwrap()
}

/// The response to a query without EDNS: `count` A records with the server's own address.
fn response(query: &[u8], server: IpAddr, count: usize) -> Vec<u8> {
    let octets = match server {
        IpAddr::V4(ip) => ip.octets(),
        IpAddr::V6(_) => [6; 4],
    };
    let record = [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4][..], &octets].concat();
    let mut response = [query, &record.repeat(count)].concat();
    response[2] |= 0x80;
    response[6..8].copy_from_slice(&(count as u16).to_be_bytes());
    response
}

/// The addresses of a response, or else `TC`, `NODATA` or its response code.
fn describe(response: &[u8]) -> String {
    let header = Message::from_slice(response).unwrap().header();
    let addresses = addresses_in(response).unwrap_or_default();
    match header.rcode() {
        _ if header.tc() => "TC".into(),
        Rcode::NOERROR if addresses.is_empty() => "NODATA".into(),
        Rcode::NOERROR => addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        rcode => rcode.to_string(),
    }
}

/// Simulates all upstream servers, and records each query's server.
#[derive(Default)]
struct Network(Mutex<Vec<IpAddr>>);

impl Transport for Network {
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a> {
        let (server, query) = (request.server.ip(), request.message);
        self.0.lock().push(server);
        Box::pin(async move {
            match server.to_string().rsplit('.').next().unwrap() {
                "100" | "101" => std::future::pending().await,
                "110" => Ok(error(query, OptRcode::REFUSED).unwrap()),
                "111" => Ok(error(query, OptRcode::SERVFAIL).unwrap()),
                "112" => Ok(error(query, OptRcode::NXDOMAIN).unwrap()),
                "120" => Err(ErrorKind::ConnectionRefused.into()),
                "130" => Ok(response(query, server, BIG_COUNT)),
                "140" => Ok(response(&self::query("other.example", Rtype::A), server, 1)),
                _ => Ok(response(query, server, 1)),
            }
        })
    }
}

/// A server whose packets the test receives.
struct Fixture {
    server: Server,
    network: Arc<Network>,
    /// Queries the server over TCP.
    client: PacketClient,
    packets: mpsc::UnboundedReceiver<Vec<u8>>,
}

impl Fixture {
    /// The peers are `db` (10.9.0.2, fd09::2), `k3` and `k4`. A row is a name, `to` or `at`, and its
    /// targets or servers. A node is its number, with a `-` while it is offline.
    fn new(role: Role, rows: &[&str]) -> Self {
        let own = v1::Self_ {
            node_id: id(1),
            name: "web".into(),
            addresses: vec![format!("{OWN}/24"), "fd09::1/64".into()],
            tenant: "acme".into(),
            cvlan: "office".into(),
            ..v1::Self_::default()
        };
        let peer = |n: u8, name: &str| v1::Peer {
            node_id: id(n),
            name: name.into(),
            ipv4: format!("10.9.0.{n}"),
            ..v1::Peer::default()
        };
        let db = v1::Peer { ipv6: "fd09::2".into(), ..peer(2, "db") };
        let map = SharedMap::default();
        map.apply_full(Some(&own), &[db, peer(3, "k3"), peer(4, "k4")]);
        let upserts = rows.iter().zip(1..).map(|(text, n)| parse_row(n, text)).collect();
        map.apply_names(true, &v1::Names { upserts, removed: Vec::new() });

        // A gateway reaches its resolvers only with sockets.
        let resolvers = [port_53(DNS), port_53(RESOLVER)].into_iter();
        let resolvers = resolvers.filter(|_| role != Role::Gateway).collect();
        let resolvers = Resolvers::new(Source::List(resolvers));
        let server = Server::new(map, Settings { role, resolvers, mark: None });
        let network = Arc::new(Network::default());
        server.set_tunnel_routes(|_| true);
        server.set_tunnel_transport(network.clone());

        let (receiver, (sender, packets)) = (server.clone(), mpsc::unbounded_channel());
        let client = PacketClient::new(move |packet| {
            assert_eq!(receiver.handle_packet(packet), Handled::Taken);
            Ok(())
        });
        let tcp_client = client.clone();
        server.connect(move |packet| {
            if !tcp_client.receive(packet) {
                let _ = sender.send(packet.to_vec());
            }
        });
        Self { server, network, client, packets }
    }

    fn send(&self, from: &str, to: &str, message: &[u8]) -> Handled {
        self.server.handle_packet(&udp_flow(from, port_53(to)).datagram(message).unwrap())
    }

    fn decide(&self, flow: Flow, message: &[u8]) -> Decision {
        self.server.policy().decide(Origin::of(&segment(flow, message)), message)
    }

    /// Describes the reply to a UDP query; `silence` and `ICMP` if it is no DNS message.
    async fn exchange(&mut self, from: &str, to: &str, message: &[u8]) -> String {
        let reply = match self.send(from, to, message) {
            Handled::Reply(reply) => Some(reply),
            Handled::Taken => timeout(4 * ASKED_TIMEOUT, self.packets.recv()).await.ok().flatten(),
            Handled::Pass => panic!("the server did not take the query"),
        };
        let Some(reply) = reply else { return "silence".into() };
        let Some(segment) = Segment::parse(&reply) else { return "ICMP".into() };
        assert_eq!(segment.flow, udp_flow(from, port_53(to)).reversed());
        describe(segment.payload)
    }

    /// Asks for a name's IPv4 addresses as this machine.
    async fn ask(&mut self, to: &str, name: &str) -> String {
        self.exchange(OWN, to, &query(name, Rtype::A)).await
    }

    async fn ask_over_tcp(&self, from: &str, to: &str, name: &str) -> std::io::Result<Vec<u8>> {
        let (source, message) = (Some(ip(from)), &query(name, Rtype::A));
        let request = Request { source, server: port_53(to), protocol: Protocol::Tcp, message };
        self.client.exchange(request).await
    }

    /// The servers that were queried since the last call.
    fn queried(&self) -> Vec<String> {
        self.network.0.lock().drain(..).map(|server| server.to_string()).collect()
    }
}

fn udp_flow(from: &str, destination: SocketAddr) -> Flow {
    Flow { protocol: Protocol::Udp, source: (ip(from), 40_000).into(), destination }
}

fn segment(flow: Flow, payload: &[u8]) -> Segment<'_> {
    Segment { flow, is_syn: false, is_relayed: false, payload }
}

fn parse_row(n: u8, text: &str) -> v1::Name {
    let mut words = text.split(' ');
    let mut row = v1::Name { id: id(n), name: words.next().unwrap().into(), ..Default::default() };
    let is_domain = words.next() == Some("at");
    for word in words {
        match word.trim_end_matches('-').parse() {
            Ok(node) => {
                row.nodes.push(id(node));
                row.offline.extend(word.ends_with('-').then(|| id(node)));
            }
            Err(_) if is_domain => row.servers.push(word.into()),
            Err(_) => row.addresses.push(word.into()),
        }
    }
    row
}
