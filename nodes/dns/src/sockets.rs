//! Queries upstream servers through the kernel. Each query has its own connected socket, and thus a
//! random source port (RFC 5452, section 9.2).

use crate::packet::{Flow, RELAYED_HOP_LIMIT, Segment};
use crate::reply::truncated;
use crate::transport::{Protocol, framed, is_response};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

/// Maximum size of a UDP response. A larger one counts as truncated.
const DATAGRAM_MAX: usize = 4_096;
/// Number of closed TCP connections that are still recognised, for their last segments.
const CLOSED_MAX: usize = 64;
/// A port that no routing rule for DNS matches.
const DISCARD_PORT: u16 = 9;

/// The options of a socket for an upstream server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// The firewall mark (`SO_MARK`).
    pub mark: Option<u32>,
    /// The network interface to bind to (`SO_BINDTODEVICE`).
    pub device: Option<String>,
    /// The address to bind to. By default the kernel selects one.
    pub source: Option<IpAddr>,
    /// The packets are tagged by their hop limit, so that a `cvland` on this host only forwards them.
    pub is_relayed: bool,
}

/// Opens sockets, and recognises their packets when those enter the tunnel.
#[derive(Clone, Default)]
pub(crate) struct Sockets {
    flows: Arc<Mutex<Flows>>,
}

/// The source address of a TCP flow is unspecified: the kernel selects it with the SYN.
#[derive(Default)]
struct Flows {
    open: BTreeSet<Flow>,
    closed: VecDeque<Flow>,
}

/// Keeps a socket in [`Flows::open`].
struct Registration(Sockets, Flow);

/// A UDP query that awaits its response.
pub(crate) struct SentQuery {
    socket: Socket,
    _registration: Registration,
}

/// A TCP connection that has sent a query.
pub(crate) struct SentStream {
    stream: TcpStream,
    _registration: Registration,
}

impl Sockets {
    /// Returns true if one of these sockets sent the segment. Capturing it would be a loop.
    pub fn has_sent(&self, segment: &Segment) -> bool {
        let (mut flow, mut flows) = (segment.flow, self.flows.lock());
        if flow.protocol == Protocol::Udp {
            return flows.open.contains(&flow);
        }
        flow.source.set_ip(unspecified(flow.source));
        if segment.is_syn {
            flows.closed.retain(|closed| *closed != flow);
        }
        flows.open.contains(&flow) || flows.closed.contains(&flow)
    }

    /// Sends a query over UDP. It does not block, and needs no runtime.
    pub fn send_udp(
        &self,
        server: SocketAddr,
        options: &SocketOptions,
        query: &[u8],
    ) -> io::Result<SentQuery> {
        let socket = open(server, Type::DGRAM, options)?;
        options.source.map_or(Ok(()), |source| socket.bind(&SocketAddr::new(source, 0).into()))?;
        socket.connect(&server.into())?;
        let registration = self.register(&socket, Protocol::Udp, server)?;
        socket.send(query)?;
        Ok(SentQuery { socket, _registration: registration })
    }

    pub async fn send_tcp(
        &self,
        server: SocketAddr,
        options: &SocketOptions,
        query: &[u8],
    ) -> io::Result<SentStream> {
        let socket = open(server, Type::STREAM, options)?;
        // The port must be registered before the SYN leaves.
        socket.bind(&SocketAddr::new(options.source.unwrap_or(unspecified(server)), 0).into())?;
        let registration = self.register(&socket, Protocol::Tcp, server)?;
        let mut stream = TcpSocket::from_std_stream(socket.into()).connect(server).await?;
        stream.write_all(&framed(query)?).await?;
        Ok(SentStream { stream, _registration: registration })
    }

    fn register(
        &self,
        socket: &Socket,
        protocol: Protocol,
        destination: SocketAddr,
    ) -> io::Result<Registration> {
        let mut flow = Flow { protocol, source: local_address(socket)?, destination };
        if protocol == Protocol::Tcp {
            flow.source.set_ip(unspecified(destination));
        }
        self.flows.lock().open.insert(flow);
        Ok(Registration(self.clone(), flow))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Self(sockets, flow) = self;
        let mut flows = sockets.flows.lock();
        flows.open.remove(flow);
        if flow.protocol == Protocol::Tcp {
            flows.closed.push_front(*flow);
            flows.closed.truncate(CLOSED_MAX);
        }
    }
}

impl SentQuery {
    /// Waits for the response to `query`, and ignores all other datagrams.
    pub async fn response(self, query: &[u8]) -> io::Result<Vec<u8>> {
        let Self { socket, _registration } = self;
        let socket = UdpSocket::from_std(socket.into())?;
        loop {
            if socket.ready(Interest::READABLE | Interest::ERROR).await?.is_error() {
                return Err(socket
                    .take_error()?
                    .unwrap_or(io::ErrorKind::ConnectionRefused.into()));
            }
            let mut datagram = Vec::with_capacity(DATAGRAM_MAX + 1);
            match socket.try_recv_buf(&mut datagram) {
                Ok(_) if !is_response(&datagram, query) => {}
                Ok(length) if length <= DATAGRAM_MAX => return Ok(datagram),
                Ok(_) => {
                    return truncated(query, &datagram).ok_or(io::ErrorKind::InvalidData.into());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl SentStream {
    pub async fn next_message(&mut self) -> io::Result<Vec<u8>> {
        let mut message = vec![0; self.stream.read_u16().await?.into()];
        self.stream.read_exact(&mut message).await?;
        Ok(message)
    }
}

/// Returns true if the server is this host. It asks the kernel's routes, and sends nothing.
pub(crate) fn is_this_host(server: SocketAddr) -> bool {
    let ip = server.ip();
    // The route to a secondary IPv4 address has the primary one as its source.
    let routes_from_itself = || {
        let socket = open(server, Type::DGRAM, &SocketOptions::default())?;
        socket.bind(&SocketAddr::new(ip, 0).into())?;
        socket.connect(&server.into())
    };
    ip.is_loopback()
        || ip.is_unspecified()
        || source_for(server).is_ok_and(|source| source == ip)
        || (ip.is_ipv4() && routes_from_itself().is_ok())
}

/// The source address of the ordinary route to a server. It sends nothing.
pub(crate) fn source_for(server: SocketAddr) -> io::Result<IpAddr> {
    selected_source((server.ip(), DISCARD_PORT).into())
}

/// The source address that the kernel gives an unbound socket for this server and port. It sends nothing.
pub(crate) fn selected_source(server: SocketAddr) -> io::Result<IpAddr> {
    let socket = open(server, Type::DGRAM, &SocketOptions::default())?;
    socket.connect(&server.into())?;
    Ok(local_address(&socket)?.ip())
}

fn open(server: SocketAddr, kind: Type, options: &SocketOptions) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(server), kind, None)?;
    socket.set_nonblocking(true)?;
    if let Some(mark) = options.mark {
        socket.set_mark(mark)?;
    }
    if let Some(device) = &options.device {
        socket.bind_device(Some(device.as_bytes()))?;
    }
    match server {
        _ if !options.is_relayed => {}
        SocketAddr::V4(_) => socket.set_ttl_v4(RELAYED_HOP_LIMIT.into())?,
        SocketAddr::V6(_) => socket.set_unicast_hops_v6(RELAYED_HOP_LIMIT.into())?,
    }
    Ok(socket)
}

fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable.into())
}

fn unspecified(like: SocketAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}
