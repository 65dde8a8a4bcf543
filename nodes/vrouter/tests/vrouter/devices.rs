//! Plain WireGuard devices, like phones: real sessions over loopback, without a TUN device.

use cvlan_testkit::{TEST_TIMEOUT, until};
use etherparse::{Icmpv4Type, PacketBuilder, SlicedPacket, TransportSlice};
use gotatun::device::{Device as GotaTun, DeviceBuilder, Peer as WgPeer};
use gotatun::noise::TimerParams;
use gotatun::packet::{Ip, Packet, PacketBufPool};
use gotatun::tun::{IpRecv, IpSend, MtuWatcher};
use gotatun::udp::socket::UdpSocketFactory;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use x25519_dalek::{PublicKey, StaticSecret};

/// The network of all devices, and the addresses that its gateway has.
pub const NETWORK: &str = "10.9.0.0/24";
pub const NETWORK_IPV6: &str = "fd09::/64";
pub const GATEWAY: &str = "10.9.0.1";
/// A subnet that may be behind one of them.
pub const LAN: &str = "192.168.9.0/24";
/// A range that represents the internet (RFC 5737).
pub const INTERNET: &str = "203.0.113.0/24";
/// The ICMP identifier of the pings of [`Device::ping_until_reply`].
const PROBE_ID: u16 = 2;

pub struct Inbox(mpsc::Sender<Vec<u8>>);
pub struct Outbox(mpsc::Receiver<Vec<u8>>);

impl IpSend for Inbox {
    async fn send(&mut self, packet: Packet<Ip>) -> io::Result<()> {
        let _ = self.0.try_send(packet.into_bytes().to_vec());
        Ok(())
    }
}

impl IpRecv for Outbox {
    async fn recv<'a>(
        &'a mut self,
        _: &mut PacketBufPool,
    ) -> io::Result<impl Iterator<Item = Packet<Ip>> + Send + 'a> {
        let packet = self.0.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(std::iter::once(Packet::copy_from(&packet[..]).try_into_ip().unwrap()))
    }

    fn mtu(&self) -> MtuWatcher {
        MtuWatcher::new(1420)
    }
}

/// A device whose only peer is the gateway. Unlike a phone, it does not initiate a new handshake after
/// 15 s without a reply: a gateway that has lost the session must do that.
pub struct Device {
    pub address: IpAddr,
    _gotatun: GotaTun<(UdpSocketFactory, Inbox, Outbox)>,
    outbox: mpsc::Sender<Vec<u8>>,
    inbox: mpsc::Receiver<Vec<u8>>,
    /// The sequence number of the last probe.
    probes: u16,
}

impl Device {
    pub async fn new(
        key: [u8; 32],
        address: &str,
        gateway: [u8; 32],
        endpoint: SocketAddr,
    ) -> Self {
        let (inbox_tx, inbox) = mpsc::channel(1024);
        let (outbox, outbox_rx) = mpsc::channel(64);
        let never = Duration::from_secs(3600);
        let timers = TimerParams { new_handshake_timeout: never..=never, ..TimerParams::default() };
        let mut peer = WgPeer::new(gateway.into())
            .dangerously_with_timer_params(timers)
            .with_endpoint(endpoint)
            .with_allowed_ip(NETWORK.parse().unwrap())
            .with_allowed_ip(NETWORK_IPV6.parse().unwrap())
            .with_allowed_ip(LAN.parse().unwrap())
            .with_allowed_ip(INTERNET.parse().unwrap());
        // The first keepalive begins a session.
        peer.keepalive = Some(3600);
        let gotatun = DeviceBuilder::new()
            .with_default_udp()
            .with_ip_pair(Inbox(inbox_tx), Outbox(outbox_rx))
            .with_private_key(key.into())
            .with_peer(peer)
            .build()
            .await
            .unwrap();
        Self { address: address.parse().unwrap(), _gotatun: gotatun, outbox, inbox, probes: 0 }
    }

    pub async fn send(&self, packet: Vec<u8>) {
        self.outbox.send(packet).await.unwrap();
    }

    /// The next packet that arrives, without late replies to probes.
    pub async fn next(&mut self) -> Vec<u8> {
        loop {
            let packet = timeout(TEST_TIMEOUT, self.inbox.recv()).await.expect("a packet").unwrap();
            if probe_number(&packet).is_none() {
                return packet;
            }
        }
    }

    /// A ping to `to` with this number.
    pub fn ping(&self, to: &str, number: u16) -> Vec<u8> {
        ping(self.address, to.parse().unwrap(), number)
    }

    /// Pings this IPv4 address until it replies.
    pub async fn ping_until_reply(&mut self, to: &str) {
        let IpAddr::V4(from) = self.address else { panic!("{}", self.address) };
        let (to, first) = (to.parse::<Ipv4Addr>().unwrap(), self.probes + 1);
        until(&format!("{to} replies to {from}"), async || {
            while let Ok(packet) = self.inbox.try_recv() {
                if source(&packet) == to && probe_number(&packet) >= Some(first) {
                    return Ok(());
                }
            }
            self.probes += 1;
            let mut probe = Vec::new();
            let builder = PacketBuilder::ipv4(from.octets(), to.octets(), 64);
            builder.icmpv4_echo_request(PROBE_ID, self.probes).write(&mut probe, b"hello").unwrap();
            self.send(probe).await;
            Err("no reply".to_owned())
        })
        .await;
    }
}

/// The sequence number, if the packet is the reply to a probe.
fn probe_number(packet: &[u8]) -> Option<u16> {
    let TransportSlice::Icmpv4(icmp) = SlicedPacket::from_ip(packet).ok()?.transport? else {
        return None;
    };
    match icmp.icmp_type() {
        Icmpv4Type::EchoReply(echo) if echo.id == PROBE_ID => Some(echo.seq),
        _ => None,
    }
}

pub fn ping(from: IpAddr, to: IpAddr, number: u16) -> Vec<u8> {
    let mut packet = Vec::new();
    match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => PacketBuilder::ipv4(from.octets(), to.octets(), 64)
            .icmpv4_echo_request(1, number)
            .write(&mut packet, b"hello"),
        (IpAddr::V6(from), IpAddr::V6(to)) => PacketBuilder::ipv6(from.octets(), to.octets(), 64)
            .icmpv6_echo_request(1, number)
            .write(&mut packet, b"hello"),
        _ => panic!("{from} and {to}"),
    }
    .unwrap();
    packet
}

pub fn source(packet: &[u8]) -> IpAddr {
    match packet[0] >> 4 {
        4 => <[u8; 4]>::try_from(&packet[12..16]).unwrap().into(),
        _ => <[u8; 16]>::try_from(&packet[8..24]).unwrap().into(),
    }
}

pub fn destination(packet: &[u8]) -> IpAddr {
    match packet[0] >> 4 {
        4 => <[u8; 4]>::try_from(&packet[16..20]).unwrap().into(),
        _ => <[u8; 16]>::try_from(&packet[24..40]).unwrap().into(),
    }
}

pub fn public(key: [u8; 32]) -> [u8; 32] {
    PublicKey::from(&StaticSecret::from(key)).to_bytes()
}

/// A UDP port of loopback that is free now.
pub fn free_port() -> u16 {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port()
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
