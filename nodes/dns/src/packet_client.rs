//! Queries a server behind the tunnel with IP packets, where the kernel has no route to it.

use crate::packet::{Flow, PORT, Segment, ports};
use crate::stack::Stack;
use crate::transport::{Exchange, Protocol, Request, Transport, framed, is_response, pop_frame};
use parking_lot::Mutex;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, State};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::timeout;

/// Maximum number of packets queued for one query.
const PACKETS_MAX: usize = 16;
/// The first source port. Lower ones are privileged.
const PORT_MIN: u32 = 1_024;
/// Maximum number of random source ports that are tried for a query.
const PORT_TRIES_MAX: usize = 8;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

type SendPacket = dyn Fn(&[u8]) -> io::Result<()> + Send + Sync;

/// A [`Transport`] that sends from [`Request::source`] and a random port. Clones share it.
#[derive(Clone)]
pub struct PacketClient(Arc<Shared>);

struct Shared {
    send: Box<SendPacket>,
    /// Keyed by the flow of the responses.
    pending: Mutex<BTreeMap<Flow, Sender<Vec<u8>>>>,
    /// The length of `pending`, so that other traffic takes no lock.
    pending_count: AtomicUsize,
}

/// The source port of one query.
struct Port<'a> {
    shared: &'a Shared,
    flow: Flow,
    packets: Receiver<Vec<u8>>,
}

impl PacketClient {
    /// `send` gets complete IP packets. An error from it fails the query.
    pub fn new(send: impl Fn(&[u8]) -> io::Result<()> + Send + Sync + 'static) -> Self {
        let (pending, pending_count) = Default::default();
        Self(Arc::new(Shared { send: Box::new(send), pending, pending_count }))
    }

    /// Offers a packet from a peer. Returns true if it belongs to a pending query.
    #[inline]
    pub fn receive(&self, packet: &[u8]) -> bool {
        self.0.pending_count.load(SeqCst) > 0
            && ports(packet).is_some_and(|(source, _)| source == PORT)
            && self.deliver(packet)
    }

    fn deliver(&self, packet: &[u8]) -> bool {
        let Some(segment) = Segment::parse(packet) else { return false };
        let pending = self.0.pending.lock();
        pending.get(&segment.flow).map(|queue| queue.try_send(packet.to_vec())).is_some()
    }

    fn bind(&self, request: &Request) -> io::Result<Port<'_>> {
        let source = request.source.filter(|ip| ip.is_ipv4() == request.server.is_ipv4());
        let source = source.ok_or(ErrorKind::AddrNotAvailable)?;
        for _ in 0..PORT_TRIES_MAX {
            let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
            let source = (source, (PORT_MIN + random % (0x1_0000 - PORT_MIN)) as u16).into();
            let flow = Flow { protocol: request.protocol, source, destination: request.server };
            if let Entry::Vacant(entry) = self.0.pending.lock().entry(flow.reversed()) {
                let (sender, packets) = mpsc::channel(PACKETS_MAX);
                entry.insert(sender);
                self.0.pending_count.fetch_add(1, SeqCst);
                return Ok(Port { shared: &self.0, flow, packets });
            }
        }
        Err(ErrorKind::AddrInUse.into())
    }
}

impl Transport for PacketClient {
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a> {
        Box::pin(async move {
            let mut port = self.bind(&request)?;
            match request.protocol {
                Protocol::Udp => port.exchange_udp(request.message).await,
                Protocol::Tcp => port.exchange_tcp(request.message).await,
            }
        })
    }
}

impl Port<'_> {
    async fn exchange_udp(&mut self, query: &[u8]) -> io::Result<Vec<u8>> {
        (self.shared.send)(&self.flow.datagram(query).ok_or(ErrorKind::InvalidInput)?)?;
        while let Some(packet) = self.packets.recv().await {
            let message = Segment::parse(&packet).map(|segment| segment.payload);
            if let Some(response) = message.filter(|message| is_response(message, query)) {
                return Ok(response.to_vec());
            }
        }
        Err(ErrorKind::BrokenPipe.into())
    }

    async fn exchange_tcp(&mut self, query: &[u8]) -> io::Result<Vec<u8>> {
        let mut stack = Stack::new();
        let handle = stack.add_socket();
        let Flow { source, destination, .. } = self.flow;
        (stack.sockets.get_mut::<Socket>(handle))
            .connect(stack.interface.context(), destination, source)
            .map_err(io::Error::other)?;
        let (mut unsent, mut received, mut packet) = (framed(query)?, Vec::new(), None);
        loop {
            self.poll(&mut stack, packet.take())?;
            transfer(&mut stack, handle, &mut unsent, &mut received)?;
            if let Some(response) = pop_frame(&mut received) {
                // After a FIN, the server's last segments would reach the owner of the address.
                stack.socket(handle).abort();
                let _ = self.poll(&mut stack, None);
                return Ok(response);
            }
            if matches!(stack.socket(handle).state(), State::Closed | State::CloseWait) {
                return Err(ErrorKind::ConnectionReset.into());
            }
            self.poll(&mut stack, None)?;
            let delay = stack.poll_delay(POLL_INTERVAL_MAX);
            packet = timeout(delay, self.packets.recv()).await.ok().flatten();
        }
    }

    fn poll(&self, stack: &mut Stack, packet: Option<Vec<u8>>) -> io::Result<()> {
        stack.poll(packet).iter().try_for_each(|packet| (self.shared.send)(packet))
    }
}

/// Moves as many bytes as possible into and out of a socket.
fn transfer(
    stack: &mut Stack,
    handle: SocketHandle,
    unsent: &mut Vec<u8>,
    received: &mut Vec<u8>,
) -> io::Result<()> {
    let socket = stack.socket(handle);
    if socket.can_send() {
        let sent = socket.send_slice(unsent).map_err(io::Error::other)?;
        unsent.drain(..sent);
    }
    while socket.can_recv() {
        let append = |bytes: &mut [u8]| (bytes.len(), received.extend_from_slice(bytes));
        socket.recv(append).map_err(io::Error::other)?;
    }
    Ok(())
}

impl Drop for Port<'_> {
    fn drop(&mut self) {
        self.shared.pending.lock().remove(&self.flow.reversed());
        self.shared.pending_count.fetch_sub(1, SeqCst);
    }
}
