//! The relay's UDP socket. It receives in batches, and sends what goes to one machine as one GSO packet.

use super::pairs::Route;
use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
    set_socket_recv_buffer_size, set_socket_recv_buffer_size_force, set_socket_reuseport,
    set_socket_send_buffer_size, set_socket_send_buffer_size_force,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};

/// Maximum size of one read, into which the kernel coalesces a sender's datagrams (GRO).
const READ_BYTES: usize = 1 << 16;
/// Size of the kernel's buffers, as on a machine.
const BUFFER_BYTES: usize = 7 << 20;
/// Linux limits a GSO packet to this many segments and to the size of an IPv6 UDP datagram.
const SEGMENTS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 65_487;
/// Number of receivers whose datagrams are gathered at the same time.
const BATCHES_MAX: usize = 8;

pub(super) struct Socket {
    socket: UdpSocket,
    state: UdpSocketState,
}

/// The datagrams of one system call.
pub(super) struct Inbox {
    bytes: Vec<u8>,
    reads: [RecvMeta; BATCH_SIZE],
    count: usize,
}

/// Datagrams that wait for [`Outbox::flush`]. Those for one receiver keep their order.
pub(super) struct Outbox<'a> {
    socket: &'a Socket,
    batches: Vec<Batch>,
    /// Datagrams that the kernel refused.
    pub failed: u64,
}

/// All datagrams except the last have the size of the first.
struct Batch {
    to: Route,
    bytes: Vec<u8>,
    segment_size: usize,
}

impl Socket {
    pub fn bind(at: SocketAddr) -> io::Result<Self> {
        Self::configure(UdpSocket::bind(at)?)
    }

    /// Opens another socket on this port. The first socket was bound alone, so a second relay cannot get the port.
    pub fn open_sibling(&self) -> io::Result<Self> {
        let at = self.address()?;
        let family = if at.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
        let sibling = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        set_socket_reuseport(&self.socket, true)?;
        set_socket_reuseport(&sibling, true)?;
        bind(&sibling, &at)?;
        Self::configure(sibling.into())
    }

    fn configure(socket: UdpSocket) -> io::Result<Self> {
        let at = socket.local_addr()?;
        let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
        // Allow fragmentation, as on a direct path. Only a dual-stack or IPv4 socket has the first option.
        let _ = set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT);
        if at.is_ipv6() {
            set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::DONT)?;
            nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv6DontFrag, &false)?;
        }
        // Without the privilege to force a size, the system's limit applies.
        let _ = set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)
            .or_else(|_| set_socket_recv_buffer_size(&socket, BUFFER_BYTES));
        let _ = set_socket_send_buffer_size_force(&socket, BUFFER_BYTES)
            .or_else(|_| set_socket_send_buffer_size(&socket, BUFFER_BYTES));
        Ok(Self { socket, state })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns false if no datagram is waiting.
    pub fn receive(&self, inbox: &mut Inbox) -> bool {
        let mut buffers = inbox.bytes.chunks_exact_mut(READ_BYTES);
        let mut buffers: [IoSliceMut; BATCH_SIZE] =
            std::array::from_fn(|_| IoSliceMut::new(buffers.next().unwrap_or_default()));
        let socket = UdpSockRef::from(&self.socket);
        // Any other error only reports that an earlier datagram was not delivered.
        inbox.count = self.state.recv(socket, &mut buffers, &mut inbox.reads).unwrap_or(0);
        inbox.count > 0
    }

    fn send(&self, to: Route, contents: &[u8], segment_size: Option<usize>) -> io::Result<()> {
        let transmit = Transmit {
            destination: to.remote,
            ecn: None,
            contents,
            segment_size,
            src_ip: to.local,
        };
        self.state.try_send(UdpSockRef::from(&self.socket), &transmit)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Inbox {
    pub fn new() -> Self {
        // A zeroed allocation leaves unused pages untouched.
        let bytes = vec![0; BATCH_SIZE * READ_BYTES];
        Self { bytes, reads: [RecvMeta::default(); BATCH_SIZE], count: 0 }
    }

    pub fn datagrams(&self) -> impl Iterator<Item = (Route, &[u8])> {
        let reads = self.reads.iter().zip(self.bytes.chunks_exact(READ_BYTES)).take(self.count);
        reads.flat_map(|(read, bytes)| {
            let from = Route { remote: read.addr, local: read.dst_ip.map(|ip| ip.to_canonical()) };
            let datagrams = bytes.get(..read.len).unwrap_or_default().chunks(read.stride.max(1));
            datagrams.map(move |datagram| (from, datagram))
        })
    }
}

impl<'a> Outbox<'a> {
    pub fn new(socket: &'a Socket) -> Self {
        Self { socket, batches: Vec::new(), failed: 0 }
    }

    pub fn push(&mut self, to: Route, datagram: &[u8]) {
        let Some(batch) = self.batches.iter_mut().find(|batch| batch.to == to) else {
            return self.begin_batch(to, datagram);
        };
        if !batch.fits(datagram.len()) {
            self.failed += batch.send(self.socket);
        }
        batch.add(datagram);
    }

    fn begin_batch(&mut self, to: Route, datagram: &[u8]) {
        if self.batches.len() < BATCHES_MAX {
            self.batches.push(Batch { to, bytes: Vec::new(), segment_size: 0 });
        }
        if self.batches.iter().all(|batch| !batch.bytes.is_empty()) {
            self.flush();
        }
        if let Some(batch) = self.batches.iter_mut().find(|batch| batch.bytes.is_empty()) {
            batch.to = to;
            batch.add(datagram);
        }
    }

    pub fn flush(&mut self) {
        self.failed += self.batches.iter_mut().map(|batch| batch.send(self.socket)).sum::<u64>();
    }
}

impl Batch {
    fn fits(&self, length: usize) -> bool {
        let limit = BATCH_BYTES_MAX.min(SEGMENTS_MAX * self.segment_size);
        length <= self.segment_size
            && self.bytes.len().is_multiple_of(self.segment_size)
            && self.bytes.len() + length <= limit
    }

    fn add(&mut self, datagram: &[u8]) {
        if self.bytes.is_empty() {
            self.segment_size = datagram.len();
        }
        self.bytes.extend_from_slice(datagram);
    }

    /// Empties the batch, and returns the number of datagrams that were not sent. A full buffer
    /// drops them, because waiting would delay every other pair.
    fn send(&mut self, socket: &Socket) -> u64 {
        let datagrams = self.bytes.chunks(self.segment_size.max(1));
        let count = datagrams.len();
        let together =
            (count > 1).then(|| socket.send(self.to, &self.bytes, Some(self.segment_size)));
        let failed = match together {
            Some(Ok(())) => 0,
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => count,
            // Some drivers and paths reject GSO.
            _ => datagrams.filter(|it| socket.send(self.to, it, None).is_err()).count(),
        };
        self.bytes.clear();
        failed as u64
    }
}
