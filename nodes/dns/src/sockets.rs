//! Queries upstream servers through the kernel. Each query has its own connected socket, and thus a
//! random source port (RFC 5452, section 9.2).

use crate::packet::Flow;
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

/// The protocol, local port and server of a socket.
type SocketKey = (Protocol, u16, SocketAddr);

/// Opens sockets, and recognises the packets of unmarked ones when they enter the tunnel.
#[derive(Clone, Default)]
pub(crate) struct Sockets(Arc<Mutex<Unmarked>>);

#[derive(Default)]
struct Unmarked {
    open: BTreeSet<SocketKey>,
    closed: VecDeque<SocketKey>,
}

/// Keeps a socket in [`Unmarked::open`].
struct Registration(Sockets, SocketKey);

/// A UDP query that awaits its response.
pub(crate) struct SentQuery {
    socket: Socket,
    _registration: Option<Registration>,
}

/// A TCP connection that has sent a query.
pub(crate) struct SentStream {
    stream: TcpStream,
    _registration: Option<Registration>,
}

impl Sockets {
    /// Returns true if one of these sockets sent the packet. Capturing it would be a loop.
    pub fn has_sent(&self, flow: &Flow) -> bool {
        let (key, unmarked) =
            ((flow.protocol, flow.source.port(), flow.destination), self.0.lock());
        unmarked.open.contains(&key) || unmarked.closed.contains(&key)
    }

    /// Sends a query over UDP. It does not block, and needs no runtime.
    pub fn send_udp(
        &self,
        server: SocketAddr,
        mark: Option<u32>,
        query: &[u8],
    ) -> io::Result<SentQuery> {
        let socket = open(server, Type::DGRAM, mark)?;
        socket.connect(&server.into())?;
        let registration = self.register(&socket, Protocol::Udp, server, mark)?;
        socket.send(query)?;
        Ok(SentQuery { socket, _registration: registration })
    }

    pub async fn send_tcp(
        &self,
        server: SocketAddr,
        mark: Option<u32>,
        query: &[u8],
    ) -> io::Result<SentStream> {
        let socket = open(server, Type::STREAM, mark)?;
        if mark.is_none() {
            // The port must be registered before the SYN leaves.
            let any: IpAddr = match server {
                SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            };
            socket.bind(&SocketAddr::new(any, 0).into())?;
        }
        let registration = self.register(&socket, Protocol::Tcp, server, mark)?;
        let mut stream = TcpSocket::from_std_stream(socket.into()).connect(server).await?;
        stream.write_all(&framed(query)?).await?;
        Ok(SentStream { stream, _registration: registration })
    }

    fn register(
        &self,
        socket: &Socket,
        protocol: Protocol,
        server: SocketAddr,
        mark: Option<u32>,
    ) -> io::Result<Option<Registration>> {
        if mark.is_some() {
            return Ok(None);
        }
        let key = (protocol, local_address(socket)?.port(), server);
        self.0.lock().open.insert(key);
        Ok(Some(Registration(self.clone(), key)))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Self(sockets, key) = self;
        let mut unmarked = sockets.0.lock();
        unmarked.open.remove(key);
        if key.0 == Protocol::Tcp {
            unmarked.closed.push_front(*key);
            unmarked.closed.truncate(CLOSED_MAX);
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
    let source = || {
        let socket = open(server, Type::DGRAM, None)?;
        socket.connect(&server.into())?;
        local_address(&socket)
    };
    let ip = server.ip();
    ip.is_loopback() || ip.is_unspecified() || source().is_ok_and(|source| source.ip() == ip)
}

fn open(server: SocketAddr, kind: Type, mark: Option<u32>) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(server), kind, None)?;
    socket.set_nonblocking(true)?;
    #[cfg(target_os = "linux")]
    if let Some(mark) = mark {
        socket.set_mark(mark)?;
    }
    Ok(socket)
}

fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable.into())
}
