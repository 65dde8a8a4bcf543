//! A packet capture that sums conversations, as an independent oracle for flow logs.

use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;

/// The kernel holds all packets of a test, so no reader has to keep up.
const BUFFER_BYTES: usize = 128 << 20;
const TUNNEL_MTU: usize = 1_420;

/// Keyed by `10.0.0.1 > 10.0.0.2 tcp/7`: the connections, the packets and bytes sent, and those received.
pub type Conversations = BTreeMap<String, [u64; 5]>;

/// Captures TCP and UDP to and from one IPv4 address. The sender of a flow's first packet is its initiator.
pub struct Capture {
    socket: OwnedFd,
    host: Ipv4Addr,
    /// Protocol, initiator and responder.
    flows: BTreeSet<(&'static str, SocketAddrV4, SocketAddrV4)>,
    /// Each source with the sequence number of its SYN, or with its UDP destination port.
    connections: BTreeSet<(SocketAddrV4, Vec<u8>)>,
    conversations: Conversations,
}

impl Capture {
    /// Listens on all devices of the calling thread's network namespace.
    pub fn start(host: Ipv4Addr) -> Self {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket =
            socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::ALL)).unwrap();
        set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES).unwrap();
        Self {
            socket,
            host,
            flows: BTreeSet::new(),
            connections: BTreeSet::new(),
            conversations: BTreeMap::new(),
        }
    }

    /// Compares the packets so far with the TCP and UDP items of `GET flows`.
    pub fn compare(&mut self, items: &[Value]) -> Result<(), String> {
        let mut buffer = vec![0; 1 << 17];
        while let Ok(length) = rustix::io::read(&self.socket, &mut buffer[..]) {
            self.add(&buffer[..length]);
        }
        assert!(!self.conversations.is_empty(), "nothing was captured");
        let reported: Conversations =
            items.iter().filter(|it| it["port"] != "icmp").map(conversation).collect();
        match reported == self.conversations {
            true => Ok(()),
            false => Err(format!("reported {reported:?}, captured {:?}", self.conversations)),
        }
    }

    fn add(&mut self, packet: &[u8]) {
        let (protocol, headers) = match (packet.first(), packet.get(9)) {
            (Some(0x45), Some(6)) => ("tcp", 20 + usize::from(packet[32] >> 4) * 4),
            (Some(0x45), Some(17)) => ("udp", 28),
            _ => return,
        };
        let [source, target] = [(12, 20), (16, 22)].map(|(ip, port)| {
            let ip: [u8; 4] = *packet[ip..].first_chunk().unwrap();
            SocketAddrV4::new(ip.into(), u16::from_be_bytes([packet[port], packet[port + 1]]))
        });
        if *source.ip() != self.host && *target.ip() != self.host {
            return;
        }

        let is_reply = self.flows.contains(&(protocol, target, source));
        let (from, to) = if is_reply { (target, source) } else { (source, target) };
        self.flows.insert((protocol, from, to));
        let start = match protocol {
            "tcp" => (packet[33] & 0x12 == 0x02).then(|| packet[24..28].to_vec()),
            _ => Some(to.port().to_be_bytes().to_vec()),
        };
        let name = format!("{} > {} {protocol}/{}", from.ip(), to.ip(), to.port());
        let counts = self.conversations.entry(name).or_default();
        counts[0] += u64::from(start.is_some_and(|start| self.connections.insert((from, start))));

        // A capture sees a GSO or GRO packet in one piece.
        let payload = packet.len() - headers;
        let segments = payload.div_ceil(TUNNEL_MTU - headers).max(1);
        let direction = if is_reply { 3 } else { 1 };
        counts[direction] += segments as u64;
        counts[direction + 1] += (payload + segments * headers) as u64;
    }
}

fn conversation(flow: &Value) -> (String, [u64; 5]) {
    let [from, to, port] = ["/from/address", "/to/address", "/port"]
        .map(|path| flow.pointer(path).unwrap().as_str().unwrap());
    let fields = ["connections", "packetsSent", "bytesSent", "packetsReceived", "bytesReceived"];
    let counts = fields.map(|field| flow[field].as_str().map_or(0, |text| text.parse().unwrap()));
    (format!("{from} > {to} {port}"), counts)
}
