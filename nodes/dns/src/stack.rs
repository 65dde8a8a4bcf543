//! A TCP/IP stack (smoltcp) that exchanges packets with the tunnel.

use cvlan_tunnel::MTU;
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{Checksum, Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use smoltcp::time::Instant as Time;
use smoltcp::wire::{HardwareAddress, IpCidr};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

/// Size of each of a connection's two buffers, in bytes.
const BUFFER_BYTES: usize = 8_192;

/// Accepts packets for any address, and sends from any address.
pub(crate) struct Stack {
    started: Instant,
    link: Link,
    pub interface: Interface,
    pub sockets: SocketSet<'static>,
}

impl Stack {
    pub fn new() -> Self {
        let mut link = Link::default();
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = getrandom::u64().unwrap_or_default();
        let mut interface = Interface::new(config, &mut link, Time::ZERO);
        interface.set_any_ip(true);
        let anywhere = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        interface.update_ip_addrs(|own| own.extend(anywhere.map(|ip| IpCidr::new(ip, 0))));
        Self { started: Instant::now(), link, interface, sockets: SocketSet::new(Vec::new()) }
    }

    /// Adds a closed socket that delays neither data nor acknowledgments.
    pub fn add_socket(&mut self) -> SocketHandle {
        let buffer = || SocketBuffer::new(vec![0; BUFFER_BYTES]);
        let mut socket = Socket::new(buffer(), buffer());
        socket.set_nagle_enabled(false);
        socket.set_ack_delay(None);
        self.sockets.add(socket)
    }

    pub fn socket(&mut self, handle: SocketHandle) -> &mut Socket<'static> {
        self.sockets.get_mut(handle)
    }

    /// Processes the packet and the timers that are due. Returns the packets to send.
    pub fn poll(&mut self, packet: Option<Vec<u8>>) -> Vec<Vec<u8>> {
        self.link.received = packet;
        self.interface.poll(self.now(), &mut self.link, &mut self.sockets);
        std::mem::take(&mut self.link.sent)
    }

    /// The time until the next timer, at most `limit`.
    pub fn poll_delay(&mut self, limit: Duration) -> Duration {
        let delay = self.interface.poll_delay(self.now(), &self.sockets);
        delay.map_or(limit, |delay| limit.min(delay.into()))
    }

    fn now(&self) -> Time {
        Time::from_micros(self.started.elapsed().as_micros() as i64)
    }
}

#[derive(Default)]
struct Link {
    received: Option<Vec<u8>>,
    sent: Vec<Vec<u8>>,
}

struct Received(Vec<u8>);

struct ToSend<'a>(&'a mut Vec<Vec<u8>>);

impl Device for Link {
    type RxToken<'a> = Received;
    type TxToken<'a> = ToSend<'a>;

    fn receive(&mut self, _: Time) -> Option<(Received, ToSend<'_>)> {
        Some((Received(self.received.take()?), ToSend(&mut self.sent)))
    }

    fn transmit(&mut self, _: Time) -> Option<ToSend<'_>> {
        Some(ToSend(&mut self.sent))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        capabilities.max_transmission_unit = usize::from(MTU);
        // A TUN device with offloads leaves checksums incomplete. WireGuard protects all others.
        capabilities.checksum.ipv4 = Checksum::Tx;
        capabilities.checksum.tcp = Checksum::Tx;
        capabilities
    }
}

impl RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl TxToken for ToSend<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, write: F) -> R {
        let mut packet = vec![0; length];
        let written = write(&mut packet);
        self.0.push(packet);
        written
    }
}
