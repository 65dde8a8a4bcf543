//! The TCP connections of this machine in the CVLAN. The caller supplies the time and the packets.

use super::link::{Egress, Flow, FlowKey, Link, PacketSink};
use super::owners::Owners;
use super::pages::mapped_buffer;
use super::segment::Segment;
use super::sender::Sender;
use cvlan_link::network_map::{MapDiff, NetworkMap};
use cvlan_tunnel::MTU_MIN;
use ipnet::IpNet;
use smoltcp::iface::{Config, Interface, PollResult, SocketHandle, SocketSet};
use smoltcp::socket::tcp::{CongestionControl, Socket, SocketBuffer, State};
use smoltcp::time::{Duration as Span, Instant as Time};
use smoltcp::wire::{HardwareAddress, IpCidr, TcpControl, TcpRepr};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};

/// Maximum number of connections, in both directions together.
pub(super) const CONNECTIONS_MAX: usize = 1_024;
/// Buffer sizes by the number of existing connections, as (limit, bytes).
const BUFFERS: [(usize, usize); 3] = [(32, 1 << 20), (256, 1 << 18), (CONNECTIONS_MAX, 1 << 16)];
/// Maximum number of inbound connections waiting for a task.
const ACCEPT_BACKLOG: usize = 256;
/// The ephemeral port range. Access rules treat these as client ports.
const EPHEMERAL_PORTS: std::ops::RangeInclusive<u16> = 32_768..=65_535;
/// An idle peer gets keepalives, and times out after the same time as on Linux by default.
const KEEPALIVE_INTERVAL: Span = Span::from_secs(30 * 60);
const IDLE_TIMEOUT: Span = Span::from_secs(2 * 60 * 60 + 11 * 60);
/// Idle timeout after the application has closed the connection.
const CLOSING_TIMEOUT: Span = Span::from_secs(60);
/// How long a retransmitted FIN is acknowledged, and for how many connections.
const TIME_WAIT: Span = Span::from_secs(10);
const TIME_WAIT_MAX: usize = 1_024;
/// While the table is full, silent peers get a keepalive at this interval, and this long to reply.
const SWEEP_INTERVAL: Span = Span::from_secs(2);
const SWEEP_TIMEOUT: Span = Span::from_secs(20);
/// Maximum interval between polls. The second applies while sockets are closing.
const POLL_INTERVAL: Span = Span::from_secs(60);
const CLOSING_POLL_INTERVAL: Span = Span::from_secs(1);

/// An application's handle to a connection.
pub(super) struct SocketRef {
    pub handle: SocketHandle,
    /// Notified when the stack aborts the connection.
    pub aborted: Arc<Notify>,
}

/// An inbound connection from a peer to a published port.
pub(super) struct InboundConnection {
    pub port: u16,
    pub from: IpAddr,
    pub socket: SocketRef,
}

pub(super) struct SocketTable {
    interface: Interface,
    sockets: SocketSet<'static>,
    /// The number of `sockets`.
    count: usize,
    egress: Egress,
    owners: Owners,
    published: BTreeSet<u16>,
    accept_queue: mpsc::Sender<InboundConnection>,
    /// Half-closed sockets whose application is still reading.
    reading: Vec<SocketHandle>,
    /// Unread bytes of closed connections, which smoltcp would discard.
    unread: BTreeMap<SocketHandle, VecDeque<u8>>,
    /// Sockets that the application has released, and since when each has only been waiting for its
    /// peer.
    closing: Vec<(SocketHandle, Option<Time>)>,
    /// Connections in TIME-WAIT, oldest first: their expiry and their last ACK. They have no socket and no buffers.
    time_wait: VecDeque<(Time, FlowKey, TcpRepr<'static>)>,
    /// When the sweep for dead connections started, and when it sends the next keepalives.
    sweep: Option<(Time, Time)>,
    /// When the table is polled next.
    pub due: Time,
}

impl SocketTable {
    /// Creates a table that listens on the `published` ports. The receiver yields inbound
    /// connections.
    pub fn new(published: BTreeSet<u16>) -> (Self, mpsc::Receiver<InboundConnection>) {
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = getrandom::u64().unwrap_or_default();
        let mut egress = Egress::default();
        let mut link = Link { received: None, egress: &mut egress };
        let interface = Interface::new(config, &mut link, Time::ZERO);
        let (accept_queue, receiver) = mpsc::channel(ACCEPT_BACKLOG);
        let table = Self {
            interface,
            sockets: SocketSet::new(Vec::new()),
            count: 0,
            egress,
            owners: Owners::default(),
            published,
            accept_queue,
            reading: Vec::new(),
            unread: BTreeMap::new(),
            closing: Vec::new(),
            time_wait: VecDeque::new(),
            sweep: None,
            due: Time::ZERO,
        };
        (table, receiver)
    }

    pub fn set_sink(&mut self, sink: Box<dyn PacketSink>) {
        self.egress.sink = Some(sink);
    }

    /// Sends a packet that belongs to none of these connections.
    pub fn send_packet(&mut self, packet: &[u8]) -> io::Result<()> {
        let sink = self.egress.sink.as_mut().ok_or(io::ErrorKind::NetworkDown)?;
        sink.send_packet(packet.len(), None, &mut |frame| frame.copy_from_slice(packet));
        Ok(())
    }

    pub fn socket(&mut self, handle: SocketHandle) -> &mut Socket<'static> {
        self.sockets.get_mut(handle)
    }

    pub fn is_full(&self) -> bool {
        self.count >= CONNECTIONS_MAX
    }

    /// The remote address with the most connections, and their number.
    pub fn busiest_peer(&self) -> Option<(IpAddr, usize)> {
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for (_, peer) in self.egress.flows.keys() {
            *counts.entry(peer.ip()).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(_, count)| *count)
    }

    /// Starts an outbound connection.
    pub fn open(&mut self, to: SocketAddr, now: Time) -> io::Result<SocketRef> {
        let mut own = self.interface.ip_addrs().iter().map(|own| IpAddr::from(own.address()));
        let own = own.find(|own| own.is_ipv4() == to.is_ipv4()).ok_or_else(|| {
            let family = if to.is_ipv4() { "IPv4" } else { "IPv6" };
            let detail = format!("this machine has no {family} address in its CVLAN");
            io::Error::new(io::ErrorKind::NetworkUnreachable, detail)
        })?;
        let mut socket = self.new_socket().ok_or_else(|| {
            let detail = format!(
                "the limit of {CONNECTIONS_MAX} open connections has been reached; close some"
            );
            io::Error::new(io::ErrorKind::QuotaExceeded, detail)
        })?;
        // A flow label or scope would make the address differ from the one in packets.
        let to = SocketAddr::new(to.ip(), to.port());
        // Use random ports. Reusing the ports from before a restart would collide with connections
        // that peers still have open.
        let random = || getrandom::u32().unwrap_or_default() as u16 | EPHEMERAL_PORTS.start();
        let from = std::iter::repeat_with(random).map(|port| SocketAddr::new(own, port));
        let from = from.take(CONNECTIONS_MAX).find(|from| !self.has_connection((*from, to)));
        let from = from.ok_or(io::ErrorKind::AddrInUse)?;
        socket.connect(self.interface.context(), to, from).map_err(io::Error::other)?;
        Ok(self.add(socket, (from, to), now))
    }

    /// Returns `None` if the table is full.
    fn new_socket(&self) -> Option<Socket<'static>> {
        let (_, bytes) = BUFFERS.into_iter().find(|(below, _)| self.count < *below)?;
        let buffer = || SocketBuffer::new(mapped_buffer(bytes));
        let mut socket = Socket::new(buffer(), buffer());
        // The connection's `Sender` has the congestion window.
        socket.set_congestion_control(CongestionControl::None);
        // Applications coalesce small writes themselves if they need to.
        socket.set_nagle_enabled(false);
        socket.set_keep_alive(Some(KEEPALIVE_INTERVAL));
        socket.set_timeout(Some(IDLE_TIMEOUT));
        Some(socket)
    }

    fn add(&mut self, socket: Socket<'static>, ends: FlowKey, now: Time) -> SocketRef {
        let headers = if ends.0.is_ipv4() { 40 } else { 60 };
        let sender = Sender::new(socket.send_capacity(), usize::from(MTU_MIN) - headers);
        let (handle, aborted) = (self.sockets.add(socket), Arc::<Notify>::default());
        self.count += 1;
        let (last_seen, is_reset, fin_ack) = (now, false, None);
        let flow = Flow { handle, sender, aborted: aborted.clone(), last_seen, is_reset, fin_ack };
        self.egress.flows.insert(ends, flow);
        SocketRef { handle, aborted }
    }

    pub fn has_connection(&self, ends: FlowKey) -> bool {
        let socket =
            self.egress.flows.get(&ends).map(|flow| self.sockets.get::<Socket>(flow.handle));
        socket.is_some_and(|socket| socket.remote_endpoint().is_some())
    }

    /// Processes a packet from a peer.
    pub fn receive(&mut self, packet: &[u8], now: Time) {
        let (mut inbound, mut handle) = (None, None);
        if let Some(Segment { from, to, tcp }) = Segment::parse(packet) {
            if tcp.control == TcpControl::Syn && tcp.ack_number.is_none() {
                inbound = self.listen((to, from), now);
            }
            if let Some(flow) = self.egress.flows.get_mut(&(to, from)) {
                handle = Some(flow.handle);
                flow.observe(now, &tcp);
            } else if tcp.control == TcpControl::Fin && self.repeat_last_ack((to, from)) {
                return;
            }
        }
        let mut link = Link { received: Some(packet), egress: &mut self.egress };
        self.interface.poll_ingress_single(now, &mut link, &mut self.sockets);
        // After a reset during the handshake, the socket would listen again and accept another
        // peer's connection.
        if let Some(socket) =
            handle.map(|handle| self.socket(handle)).filter(|it| it.is_listening())
        {
            socket.abort();
        }
        if let Some(inbound) = inbound {
            let handle = inbound.socket.handle;
            let is_open = self.socket(handle).state() == State::SynReceived;
            if !is_open || self.accept_queue.try_send(inbound).is_err() {
                self.socket(handle).abort();
                self.closing.push((handle, None));
            }
        }
    }

    /// Returns false unless the connection is in TIME-WAIT.
    fn repeat_last_ack(&mut self, ends: FlowKey) -> bool {
        let found = self.time_wait.iter().rfind(|(_, key, _)| *key == ends);
        let Some(&(_, (from, to), tcp)) = found else { return false };
        self.egress.send_segment(&Segment { from, to, tcp });
        true
    }

    /// Adds a socket for a SYN to a published port.
    fn listen(&mut self, (own, peer): FlowKey, now: Time) -> Option<InboundConnection> {
        if !self.published.contains(&own.port()) || self.has_connection((own, peer)) {
            return None;
        }
        let mut socket = self.new_socket()?;
        // The local service decides whether there is a connection.
        socket.pause_synack(true);
        socket.listen(own).ok()?;
        Some(InboundConnection {
            port: own.port(),
            from: peer.ip(),
            socket: self.add(socket, (own, peer), now),
        })
    }

    /// Sends pending segments and runs the timers. Returns when to call again.
    pub fn poll(&mut self, now: Time) -> Time {
        self.sweep_if_full(now);
        let mut link = Link { received: None, egress: &mut self.egress };
        while self.interface.poll_egress(now, &mut link, &mut self.sockets) != PollResult::None {}
        let is_open = |handle| self.sockets.get::<Socket>(handle).state() != State::Closed;
        let senders_due = self.egress.transmit(now, is_open);
        self.save_unread();
        self.remove_closed(now);
        let is_quiet = self.closing.is_empty() && self.sweep.is_none();
        let latest = now + if is_quiet { POLL_INTERVAL } else { CLOSING_POLL_INTERVAL };
        let timers = [self.interface.poll_at(now, &self.sockets), senders_due];
        timers.into_iter().flatten().fold(latest, Ord::min)
    }

    /// Closes the sending half of a connection.
    pub fn shut_down(&mut self, handle: SocketHandle) {
        self.socket(handle).close();
        if !self.reading.contains(&handle) && !self.unread.contains_key(&handle) {
            self.reading.push(handle);
        }
    }

    /// Releases a connection that the application has dropped.
    pub fn release(&mut self, handle: SocketHandle) {
        self.reading.retain(|reading| *reading != handle);
        let is_read = self.unread.remove(&handle).is_none_or(|unread| unread.is_empty());
        let socket = self.socket(handle);
        if socket.can_recv() || !is_read {
            // The reset tells the peer that not all of its data was read.
            socket.abort();
        } else {
            socket.close();
        }
        socket.set_keep_alive(None);
        socket.set_timeout(Some(CLOSING_TIMEOUT));
        self.closing.push((handle, None));
    }

    /// Returns the unread bytes of a closed connection, or `None` while smoltcp still holds them.
    pub fn unread(&mut self, handle: SocketHandle) -> Option<&mut VecDeque<u8>> {
        self.unread.get_mut(&handle)
    }

    /// smoltcp drops the received bytes at the end of TIME-WAIT.
    fn save_unread(&mut self) {
        let Self { sockets, reading, unread, .. } = self;
        reading.retain(|handle| {
            let socket = sockets.get_mut::<Socket>(*handle);
            if socket.state() != State::TimeWait {
                return true;
            }
            let mut bytes = vec![0; socket.recv_queue()];
            let read = socket.recv_slice(&mut bytes).unwrap_or_default();
            bytes.truncate(read);
            unread.insert(*handle, bytes.into());
            false
        });
    }

    /// Removes the sockets that have sent their last segment.
    fn remove_closed(&mut self, now: Time) {
        let Self { sockets, count, egress, closing, time_wait, .. } = self;
        closing.retain_mut(|(handle, waiting_since)| {
            let socket = sockets.get_mut::<Socket>(*handle);
            if socket.can_recv() && socket.state() != State::Closed {
                socket.abort();
                return true;
            }
            let is_finished = match socket.state() {
                // The remote endpoint is cleared once the reset has been sent.
                State::Closed if socket.remote_endpoint().is_none() => true,
                State::TimeWait => {
                    let flow = egress.flows.iter().find(|(_, flow)| flow.handle == *handle);
                    let last = flow
                        .and_then(|(ends, flow)| Some((now + TIME_WAIT, *ends, flow.final_ack()?)));
                    time_wait.extend(last);
                    last.is_some()
                }
                State::Closed | State::FinWait2 => {
                    now - *waiting_since.get_or_insert(now) >= CLOSING_TIMEOUT
                }
                _ => false,
            };
            if is_finished {
                sockets.remove(*handle);
                egress.flows.retain(|_, flow| flow.handle != *handle);
                *count -= 1;
            }
            !is_finished
        });
        let expired = time_wait.partition_point(|(expiry, ..)| *expiry <= now);
        time_wait.drain(..expired.max(time_wait.len().saturating_sub(TIME_WAIT_MAX)));
    }

    /// While the table is full, aborts the connections whose peers do not reply to keepalives.
    fn sweep_if_full(&mut self, now: Time) {
        let first = self.is_full().then_some((now, now));
        let Some((started, _)) = self.sweep.or(first).filter(|(_, next)| *next <= now) else {
            return;
        };
        if now - started < SWEEP_TIMEOUT {
            let silent = self.egress.flows.values_mut().filter(|flow| flow.last_seen <= started);
            silent.for_each(|flow| flow.sender.send_keepalive());
            self.sweep = Some((started, now + SWEEP_INTERVAL));
            return;
        }
        self.sweep = None;
        // A gracefully closed connection is kept until its application has read all data.
        self.abort_if(|_, flow, socket| {
            flow.last_seen <= started && (socket.is_active() || flow.is_reset)
        });
    }

    /// Aborts the connections of peers and routes that this change removes.
    pub fn update_peers(&mut self, map: &NetworkMap, diff: &MapDiff, networks: Vec<IpNet>) {
        let in_use: BTreeSet<IpAddr> =
            self.egress.flows.keys().map(|(_, peer)| peer.ip()).collect();
        let lost = self.owners.update(map, diff, networks, &Vec::from_iter(in_use));
        self.abort_if(|(_, peer), _, _| lost.contains(&peer.ip()));
    }

    /// Aborts the connections whose local address is not among the remaining ones.
    pub fn abort_removed_addresses(&mut self, remaining: &[IpNet]) {
        self.abort_if(|(own, _), _, _| {
            !remaining.iter().any(|remaining| remaining.addr() == own.ip())
        });
    }

    fn abort_if(&mut self, is_dead: impl Fn(&FlowKey, &Flow, &Socket<'static>) -> bool) {
        for (ends, flow) in &self.egress.flows {
            let socket = self.sockets.get_mut::<Socket>(flow.handle);
            if is_dead(ends, flow, socket) {
                socket.abort();
                flow.aborted.notify_one();
            }
        }
    }

    pub fn set_addresses(&mut self, addresses: &[IpNet]) {
        self.interface.update_ip_addrs(|own| {
            own.clear();
            for address in addresses {
                let address = IpCidr::new(address.addr().into(), address.prefix_len());
                // There is at most one address per family, so this cannot overflow.
                let _ = own.push(address);
            }
        });
    }
}

#[cfg(test)]
mod tests;
