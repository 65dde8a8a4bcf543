//! Probes one flow between two namespaces. A raw socket at the destination also shows a packet whose reply is dropped.

use crate::namespaces::Netns;
use crate::probe::inside;
use cvlan_testkit::until_blocking;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use std::{fmt, thread};

const REPLY_TIMEOUT: Duration = Duration::from_millis(700);
/// Source ports and echo identifiers start above Linux's ephemeral range.
const FIRST_SOURCE_PORT: u16 = 61_000;
const SOURCE_PORTS: u16 = 4_000;
/// A UDP payload that needs three fragments.
const FRAGMENTED_BYTES: usize = 3_000;

/// One address of a host.
#[derive(Clone, Copy)]
pub struct End<'a> {
    pub netns: &'a Netns,
    /// The address that peers and rules use.
    pub address: IpAddr,
    /// The address on the host's interface. It differs behind a translated route.
    pub local: IpAddr,
}

impl<'a> End<'a> {
    pub fn new(netns: &'a Netns, address: &str) -> Self {
        let address = address.parse().unwrap();
        Self { netns, address, local: address }
    }

    pub fn bind_udp(&self, port: u16) -> UdpSocket {
        self.bind(Type::DGRAM, Protocol::UDP, port).into()
    }

    fn bind(&self, kind: Type, protocol: Protocol, port: u16) -> Socket {
        let address = SocketAddr::new(self.local, port);
        let socket = inside(self.netns, || {
            std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 0").unwrap();
            Socket::new(Domain::for_address(address), kind, Some(protocol)).unwrap()
        });

        socket.set_reuse_address(true).unwrap();
        socket.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
        // A machine gets its addresses after it has enrolled.
        until_blocking(&format!("{address} is bound"), || {
            socket.bind(&address.into()).map_err(|error| error.to_string())
        });
        socket
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Service {
    Tcp(u16),
    /// A connection from a chosen source port, which a stateless filter could mistake for a reply.
    TcpFrom {
        source: u16,
        port: u16,
    },
    Udp(u16),
    FragmentedUdp(u16),
    Ping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Dropped,
    /// The first packet arrived, but no reply came back.
    OneWay,
    Replied,
}

#[derive(Clone, Copy)]
pub struct Flow<'a> {
    pub from: End<'a>,
    pub to: End<'a>,
    pub service: Service,
}

impl fmt::Display for Flow<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}, {:?}", self.from.address, self.to.address, self.service)
    }
}

impl Flow<'_> {
    pub fn probe(&self) -> Outcome {
        static PROBES: AtomicU16 = AtomicU16::new(0);
        let source = match self.service {
            Service::TcpFrom { source, .. } => source,
            _ => FIRST_SOURCE_PORT + PROBES.fetch_add(1, Ordering::Relaxed) % SOURCE_PORTS,
        };

        let capture = self.to.bind(Type::RAW, self.protocol(), 0);
        let exchanged = match self.service {
            Service::Tcp(port) | Service::TcpFrom { port, .. } => self.connect(source, port),
            Service::Udp(port) => self.echo(source, port, 1),
            Service::FragmentedUdp(port) => self.echo(source, port, FRAGMENTED_BYTES),
            Service::Ping => self.ping(source),
        };

        match exchanged {
            Ok(()) => Outcome::Replied,
            Err(_) if self.has_arrived(capture, source) => Outcome::OneWay,
            Err(_) => Outcome::Dropped,
        }
    }

    fn protocol(&self) -> Protocol {
        match self.service {
            Service::Tcp(_) | Service::TcpFrom { .. } => Protocol::TCP,
            Service::Udp(_) | Service::FragmentedUdp(_) => Protocol::UDP,
            Service::Ping if self.to.address.is_ipv4() => Protocol::ICMPV4,
            Service::Ping => Protocol::ICMPV6,
        }
    }

    fn destination(&self, port: u16) -> SockAddr {
        SocketAddr::new(self.to.address, port).into()
    }

    fn connect(&self, source: u16, port: u16) -> io::Result<()> {
        let server = self.to.bind(Type::STREAM, Protocol::TCP, port);
        server.listen(8).unwrap();

        let client = self.from.bind(Type::STREAM, Protocol::TCP, source);
        client.set_linger(Some(Duration::ZERO)).unwrap();
        client.connect_timeout(&self.destination(port), REPLY_TIMEOUT)?;
        server.accept().map(drop)
    }

    fn echo(&self, source: u16, port: u16, length: usize) -> io::Result<()> {
        let server = self.to.bind_udp(port);
        let client = self.from.bind_udp(source);
        let mut payload = vec![0; length];

        client.send_to(&payload, (self.to.address, port))?;
        let (_, sender) = server.recv_from(&mut payload)?;
        server.send_to(&payload, sender)?;
        client.recv(&mut payload).map(drop)
    }

    /// The kernel fills in the identifier and the checksum.
    fn ping(&self, identifier: u16) -> io::Result<()> {
        let echo_request = if self.to.address.is_ipv4() { 8 } else { 128 };
        let mut message = [echo_request, 0, 0, 0, 0, 0, 0, 1];
        let mut client = self.from.bind(Type::DGRAM, self.protocol(), identifier);

        client.send_to(&message, &self.destination(0))?;
        client.read_exact(&mut message)
    }

    /// Returns true if `capture` holds a packet with this source port or echo identifier.
    fn has_arrived(&self, mut capture: Socket, source: u16) -> bool {
        // A raw IPv6 socket omits the IP header.
        let header = if self.to.address.is_ipv4() { 20 } else { 0 };
        let offset = header + if matches!(self.service, Service::Ping) { 4 } else { 0 };
        let mut packet = [0; 64];

        capture.set_nonblocking(true).unwrap();
        while let Ok(length) = capture.read(&mut packet) {
            if packet[offset..length].starts_with(&source.to_be_bytes()) {
                return true;
            }
        }
        false
    }
}

/// Waits for one round of concurrent probes in which every flow has its expected outcome.
#[track_caller]
pub fn wait_for_outcomes(expected: &[(Flow<'_>, Outcome)]) {
    let difference = |(flow, expected): &(Flow<'_>, Outcome)| {
        let found = flow.probe();
        (found != *expected).then(|| format!("\n{flow}: {found:?}, expected {expected:?}"))
    };

    until_blocking("the packets follow the policy", || {
        let differences: String = thread::scope(|scope| {
            let probes: Vec<_> =
                expected.iter().map(|case| scope.spawn(move || difference(case))).collect();
            probes.into_iter().filter_map(|probe| probe.join().unwrap()).collect()
        });
        if differences.is_empty() { Ok(()) } else { Err(differences) }
    });
}
