//! WireGuard peers that send TCP SYNs between any addresses, and observers on both sides of a daemon's tunnel.
//!
//! ```text
//!  raw socket, or proxy ────────────►┌────────┐─► mock peers, one for each key
//!  capture, or published port ◄──────└ cvland ┘◄─
//! ```

use crate::namespaces::Netns;
use crate::{Machine, web_page};
use cvlan_system::routing::RoutingPlan;
use cvlan_tunnel::{Config, Device, MTU, Offloads, PacketPort, Peer, Tunnel, UserStack, WireGuard};
use ipnet::IpNet;
use parking_lot::Mutex;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};
use smoltcp::wire::{IpProtocol, IpRepr, Ipv4Packet, Ipv6Packet};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;
use x25519_dalek::{PublicKey, StaticSecret};

pub const KEYS: usize = 6;
/// In userspace mode, a SYN to this port causes a local connection, even if no reply can leave.
pub const PUBLISHED_PORT: u16 = 7;
pub const CLOSED_PORT: u16 = 9;
/// The peer's port is this plus the round.
const FIRST_PORT: u16 = 1_000;
/// Marks a probe that no kernel has forwarded.
const HOP_LIMIT: u8 = 99;
const IPPROTO_RAW: i32 = 255;
const SYN: u8 = 2;
const RST: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Packet {
    pub is_inbound: bool,
    pub key: usize,
    pub remote: IpAddr,
    pub local: IpAddr,
}

pub fn public_key(key: usize) -> [u8; 32] {
    PublicKey::from(&StaticSecret::from([key as u8 + 1; 32])).to_bytes()
}

pub fn endpoint(key: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], 52_000 + key as u16))
}

#[derive(Default)]
struct MockPeer {
    port: Mutex<Option<PacketPort>>,
    received: Mutex<Vec<Vec<u8>>>,
}

impl UserStack for MockPeer {
    fn receive(&self, packets: &[&[u8]]) {
        self.received.lock().extend(packets.iter().map(|it| it.to_vec()));
    }
    fn receive_error_reply(&self, _: Vec<u8>) {}
    fn connect(&self, port: PacketPort) {
        *self.port.lock() = Some(port);
    }
    fn set_routing(&self, _: RoutingPlan, _: &[IpNet]) {}
}

pub struct MockPeers {
    peers: [(Arc<MockPeer>, WireGuard); KEYS],
    capture: OwnedFd,
    published: TcpListener,
    is_userspace: bool,
    /// The inbound probes to [`PUBLISHED_PORT`] that got a reset, with their rounds.
    pub resets: Mutex<BTreeSet<(Packet, Option<u16>)>>,
}

impl MockPeers {
    pub fn start(net: &Netns, machine: &Machine, is_userspace: bool) -> Self {
        let daemon = machine.public_key().try_into().unwrap();
        let peers = web_page::run(net, move || std::array::from_fn(|key| start_peer(key, daemon)));
        let observe = move || {
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let capture =
                socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::ALL))
                    .unwrap();
            set_socket_recv_buffer_size_force(&capture, 64 << 20).unwrap();
            let published = TcpListener::bind(("127.0.0.1", PUBLISHED_PORT)).unwrap();
            published.set_nonblocking(true).unwrap();
            Self {
                peers: peers.join().unwrap(),
                capture,
                published,
                is_userspace,
                resets: Mutex::default(),
            }
        };
        web_page::run(machine.netns, observe).join().unwrap()
    }

    pub fn send_inbound(&self, packet: Packet, round: u16, local_port: u16) {
        let bytes = encode(packet, round, local_port);
        let mut port = self.peers[packet.key].0.port.lock();
        let port = port.as_mut().unwrap();
        port.send(bytes.len(), None, |buffer| buffer.copy_from_slice(&bytes));
        port.flush();
    }

    /// The daemon chooses the key, and in userspace mode also the source. Keep the proxy's clients until the round ends.
    pub fn send_outbound(
        &self,
        host: &Netns,
        mut packets: Vec<Packet>,
        round: u16,
    ) -> Vec<TcpStream> {
        let is_userspace = self.is_userspace;
        let send = move || {
            if is_userspace {
                packets.dedup_by_key(|it| it.remote);
                return packets.iter().map(|it| dial(it.remote, round)).collect();
            }
            for packet in packets {
                let to = SocketAddr::new(packet.remote, 0);
                let socket =
                    Socket::new(Domain::for_address(to), Type::RAW, Some(IPPROTO_RAW.into()))
                        .unwrap();
                socket.bind_device(Some(b"cvlan0")).unwrap();
                // The map may have no route.
                let _ = socket.send_to(&encode(packet, round, CLOSED_PORT), &to.into());
            }
            Vec::new()
        };
        web_page::run(host, send).join().unwrap()
    }

    /// The packets that have passed since the last call, with the round of each probe. A translated probe counts with
    /// both of its local addresses.
    pub fn take_passed(&self) -> Vec<(Packet, Option<u16>)> {
        let mut passed = Vec::new();
        let mut buffer = [0; 2_000];
        while let Ok(length) = rustix::io::read(&self.capture, &mut buffer) {
            let Some(seen) = decode(&buffer[..length]) else { continue };
            if let (Some((key, original)), Some(round)) = (seen.label, round_of(seen.from)) {
                let packet =
                    |local| Packet { is_inbound: true, key, remote: seen.from.ip(), local };
                passed.extend([seen.to.ip(), original].map(|it| (packet(it), Some(round))));
            }
        }
        for (key, (peer, _)) in self.peers.iter().enumerate() {
            for bytes in peer.received.lock().drain(..) {
                let seen = decode(&bytes).unwrap();
                let packet =
                    Packet { is_inbound: false, key, remote: seen.to.ip(), local: seen.from.ip() };
                // If such a probe had passed, the capture or the published port would show it.
                if seen.is_reset && seen.from.port() == PUBLISHED_PORT {
                    self.resets
                        .lock()
                        .insert((Packet { is_inbound: true, ..packet }, round_of(seen.to)));
                    continue;
                }
                passed.push((packet, round_of(seen.to).filter(|_| seen.is_syn)));
                passed.extend(seen.label.map(|(_, local)| (Packet { local, ..packet }, None)));
                // Without a device to capture on, the reply shows that a probe has arrived.
                if self.is_userspace && seen.from.port() < FIRST_PORT {
                    passed.push((Packet { is_inbound: true, ..packet }, round_of(seen.to)));
                }
            }
        }
        passed
    }

    pub fn take_published_connections(&self) -> usize {
        self.published.incoming().map_while(Result::ok).count()
    }
}

fn start_peer(key: usize, daemon: [u8; 32]) -> (Arc<MockPeer>, WireGuard) {
    let device = Device {
        ifname: "mock".into(),
        private_key: [key as u8 + 1; 32],
        listen_port: endpoint(key).port(),
        mtu: MTU,
        offloads: Offloads::default(),
        workers: cvlan_tunnel::Workers::ONE,
    };
    let networks = ["0.0.0.0/0", "::/0"].map(|it| it.parse().unwrap()).into();
    let daemon = Peer { public_key: daemon, addresses: vec![], networks, endpoints: vec![] };
    let config = Config { addresses: vec![], peers: vec![daemon] };

    let peer = Arc::new(MockPeer::default());
    let mut tunnel = WireGuard::with_user_stack(device, peer.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(tunnel.configure(&config, Instant::now())).unwrap();
    (peer, tunnel)
}

fn dial(remote: IpAddr, round: u16) -> TcpStream {
    let to = SocketAddr::new(remote, FIRST_PORT + round);
    let mut client = TcpStream::connect("127.0.0.1:1080").unwrap();
    client.write_all(format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n\r\n").as_bytes()).unwrap();
    client
}

fn round_of(remote: SocketAddr) -> Option<u16> {
    remote.port().checked_sub(FIRST_PORT)
}

/// The tunnel computes the TCP checksum of an inbound probe, and the mock peers ignore it.
fn encode(packet: Packet, round: u16, local_port: u16) -> Vec<u8> {
    let local = SocketAddr::new(packet.local, local_port);
    let remote = SocketAddr::new(packet.remote, FIRST_PORT + round);
    let [from, to] = if packet.is_inbound { [remote, local] } else { [local, remote] };
    let mut tcp = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    tcp.extend([0, 0, 0, 1, 0, 0, 0, 0, 5 << 4, SYN, 1, 0, 0, 0, 0, 0]);
    write!(tcp, "{} {}", packet.key, packet.local).unwrap();

    let ip = IpRepr::new(from.ip().into(), to.ip().into(), IpProtocol::Tcp, tcp.len(), HOP_LIMIT);
    let mut bytes = vec![0; ip.header_len()];
    ip.emit(&mut bytes, &Default::default());
    [bytes, tcp].concat()
}

struct Decoded {
    /// The ports are 0 for protocols other than TCP.
    from: SocketAddr,
    to: SocketAddr,
    is_syn: bool,
    is_reset: bool,
    /// The key and the local address with which a probe was sent.
    label: Option<(usize, IpAddr)>,
}

fn decode(bytes: &[u8]) -> Option<Decoded> {
    let (ends, protocol, hop_limit, payload) = if bytes.first()? >> 4 == 4 {
        let ip = Ipv4Packet::new_checked(bytes).ok()?;
        (
            [ip.src_addr(), ip.dst_addr()].map(IpAddr::V4),
            ip.next_header(),
            ip.hop_limit(),
            ip.payload(),
        )
    } else {
        let ip = Ipv6Packet::new_checked(bytes).ok()?;
        (
            [ip.src_addr(), ip.dst_addr()].map(IpAddr::V6),
            ip.next_header(),
            ip.hop_limit(),
            ip.payload(),
        )
    };
    let tcp = if protocol == IpProtocol::Tcp { payload } else { &[0; 20] };
    let [from, to] =
        [0, 1].map(|n| SocketAddr::new(ends[n], u16::from_be_bytes([tcp[2 * n], tcp[2 * n + 1]])));
    let label = (hop_limit == HOP_LIMIT).then(|| {
        let (key, local) = str::from_utf8(&tcp[20..]).unwrap().split_once(' ').unwrap();
        (key.parse().unwrap(), local.parse().unwrap())
    });
    Some(Decoded { from, to, is_syn: tcp[13] == SYN, is_reset: tcp[13] & RST != 0, label })
}
