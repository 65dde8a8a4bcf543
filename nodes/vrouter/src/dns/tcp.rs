//! DNS over TCP (RFC 7766), which devices fall back to after a truncated answer.
//!
//! ```text
//!  device ─► switch ─► ServerHandle ─► Server, with smoltcp ─► Dns::answer ─► Server ─► Outlet
//! ```
//! A gateway's server runs only while devices have connections.

use super::Dns;
use cvlan_tunnel::{MTU, Outlet};
use etherparse::{SlicedPacket, TransportSlice};
use parking_lot::{Mutex, MutexGuard};
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::socket::tcp::{RecvError, SendError, Socket, SocketBuffer, State};
use smoltcp::time::Instant as Time;
use smoltcp::wire::{HardwareAddress, IpCidr};
use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::{Notify, oneshot};

const PORT: u16 = 53;
/// Maximum number of connections per gateway. Further ones are refused.
const CONNECTIONS_MAX: usize = 16;
/// Maximum number of packets queued for the server. Senders retransmit dropped ones.
const PACKETS_MAX: usize = 256;
/// Maximum query size. Typical queries have about 50 bytes.
const QUERY_MAX: usize = 4_096;
/// Size of a connection's send buffer, in bytes.
const SEND_BUFFER_BYTES: usize = 16_384;
/// A connection is closed after being idle for this long. The server stops after its last
/// connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true if the packet is a TCP segment for the DNS port.
pub(super) fn is_dns(packet: &[u8]) -> bool {
    let Ok(sliced) = SlicedPacket::from_ip(packet) else { return false };
    let is_unfragmented = !sliced.is_ip_payload_fragmented();
    matches!(sliced.transport, Some(TransportSlice::Tcp(tcp)) if is_unfragmented && tcp.destination_port() == PORT)
}

/// A handle to a gateway's server, if it is running. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ServerHandle(Arc<Mutex<Option<Sender<Vec<u8>>>>>);

impl ServerHandle {
    /// Queues a packet, starting the server if necessary. Requires a Tokio runtime.
    pub fn send_packet(&self, packet: &[u8], dns: &Dns, outlet: Outlet) {
        let mut running = self.lock();
        // Replace a server that has failed.
        running.take_if(|packets| packets.is_closed());
        let packets = running.get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(PACKETS_MAX);
            tokio::spawn(Server::new(dns.clone(), outlet).run(receiver));
            sender
        });
        let _ = packets.try_send(packet.to_vec());
    }

    /// Stops the server.
    pub fn close(&self) {
        self.lock().take();
    }

    /// Returns true if the server may stop: no packet is queued, and none can arrive.
    fn try_stop(&self, packets: &Receiver<Vec<u8>>) -> bool {
        let mut running = self.lock();
        packets.is_empty() && running.take().is_some()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Sender<Vec<u8>>>> {
        self.0.lock()
    }
}

/// Serves all device connections to one gateway.
struct Server {
    dns: Dns,
    started: Instant,
    link: Link,
    interface: Interface,
    sockets: SocketSet<'static>,
    connections: Vec<Connection>,
    /// Signalled when an answer is ready.
    answer_ready: Arc<Notify>,
}

impl Server {
    fn new(dns: Dns, outlet: Outlet) -> Self {
        let mut link = Link { received: VecDeque::new(), outlet };
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = getrandom::u64().unwrap_or_default();
        let mut interface = Interface::new(config, &mut link, Time::ZERO);
        // The switch passes on only packets for the gateway, and routes to all devices.
        interface.set_any_ip(true);
        let anywhere = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        interface.update_ip_addrs(|own| own.extend(anywhere.map(|ip| IpCidr::new(ip, 0))));
        let mut sockets = SocketSet::new(Vec::new());
        let mut connection = || {
            let buffers =
                [QUERY_MAX, SEND_BUFFER_BYTES].map(|size| SocketBuffer::new(vec![0; size]));
            let [received, sent] = buffers;
            Connection::new(sockets.add(Socket::new(received, sent)))
        };
        let connections = (0..CONNECTIONS_MAX).map(|_| connection()).collect();
        let (started, answer_ready) = (Instant::now(), Arc::default());
        Self { dns, started, link, interface, sockets, connections, answer_ready }
    }

    async fn run(mut self, mut packets: Receiver<Vec<u8>>) {
        loop {
            let wait = self.poll();
            tokio::select! {
                packet = packets.recv() => match packet {
                    Some(packet) => self.link.received.push_back(packet),
                    None => return,
                },
                () = self.answer_ready.notified() => {}
                () = tokio::time::sleep(wait) => {
                    if self.is_idle() && self.dns.tcp_server.try_stop(&packets) {
                        return;
                    }
                }
            }
        }
    }

    /// Processes all pending work, and returns the delay until the next poll.
    fn poll(&mut self) -> Duration {
        let now = Time::from_micros(self.started.elapsed().as_micros() as i64);
        self.interface.poll(now, &mut self.link, &mut self.sockets);
        for connection in &mut self.connections {
            let socket = self.sockets.get_mut::<Socket>(connection.handle);
            if connection.poll(socket, &self.dns, &self.answer_ready).is_err() {
                socket.abort();
            }
        }
        self.interface.poll(now, &mut self.link, &mut self.sockets);
        self.interface
            .poll_delay(now, &self.sockets)
            .map_or(IDLE_TIMEOUT, |wait| IDLE_TIMEOUT.min(wait.into()))
    }

    fn is_idle(&self) -> bool {
        let mut connections = self.connections.iter();
        connections.all(|connection| self.sockets.get::<Socket>(connection.handle).is_listening())
    }
}

/// A reusable connection slot.
struct Connection {
    handle: SocketHandle,
    /// When it last sent or received data.
    last_active: Instant,
    received: Vec<u8>,
    /// The answer to the query in progress.
    pending: Option<oneshot::Receiver<Option<Vec<u8>>>>,
    answer: Vec<u8>,
}

/// The connection must be aborted.
struct Broken;

impl From<RecvError> for Broken {
    fn from(_: RecvError) -> Self {
        Self
    }
}

impl From<SendError> for Broken {
    fn from(_: SendError) -> Self {
        Self
    }
}

impl Connection {
    fn new(handle: SocketHandle) -> Self {
        let (received, answer) = (Vec::new(), Vec::new());
        Self { handle, last_active: Instant::now(), received, pending: None, answer }
    }

    fn poll(
        &mut self,
        socket: &mut Socket<'_>,
        dns: &Dns,
        answer_ready: &Arc<Notify>,
    ) -> Result<(), Broken> {
        if !socket.is_open() {
            *self = Self::new(self.handle);
            return socket.listen(PORT).map_err(|_| Broken);
        }
        if matches!(socket.state(), State::Listen | State::SynReceived) {
            self.last_active = Instant::now();
            return Ok(());
        }
        if self.last_active.elapsed() >= IDLE_TIMEOUT {
            return Err(Broken);
        }
        while socket.can_recv() && self.received.len() < QUERY_MAX {
            self.received.extend(socket.recv(|bytes| (bytes.len(), bytes.to_vec()))?);
            self.last_active = Instant::now();
        }
        if let Some(pending) = &mut self.pending {
            match pending.try_recv() {
                Ok(answer) => {
                    self.answer = framed(&answer.ok_or(Broken)?).ok_or(Broken)?;
                    self.pending = None;
                }
                Err(oneshot::error::TryRecvError::Empty) => {}
                Err(oneshot::error::TryRecvError::Closed) => return Err(Broken),
            }
        }
        if !self.answer.is_empty() && socket.can_send() {
            let sent = socket.send_slice(&self.answer)?;
            self.answer.drain(..sent);
            self.last_active = Instant::now();
        }
        if self.pending.is_none() && self.answer.is_empty() {
            match self.query()? {
                Some(query) => {
                    let client = socket.remote_endpoint().ok_or(Broken)?.addr.into();
                    let (sender, receiver) = oneshot::channel();
                    let (dns, answer_ready) = (dns.clone(), Arc::clone(answer_ready));
                    tokio::spawn(async move {
                        let _ = sender.send(dns.answer(client, &query).await);
                        answer_ready.notify_one();
                    });
                    self.pending = Some(receiver);
                }
                None if socket.state() == State::CloseWait => socket.close(),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the next query if it is complete. Queries are length-prefixed (RFC 1035, section
    /// 4.2.2).
    fn query(&mut self) -> Result<Option<Vec<u8>>, Broken> {
        let Some(length) = self.received.first_chunk() else { return Ok(None) };
        let end = 2 + usize::from(u16::from_be_bytes(*length));
        if end > QUERY_MAX {
            return Err(Broken);
        }
        if self.received.len() < end {
            return Ok(None);
        }
        let query = self.received.drain(..end).skip(2).collect();
        Ok(Some(query))
    }
}

/// Prefixes a message with its length. Returns `None` if it is too long.
pub(super) fn framed(message: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(message.len()).ok()?;
    Some([&length.to_be_bytes(), message].concat())
}

/// The smoltcp device that connects the server to the switch.
struct Link {
    received: VecDeque<Vec<u8>>,
    outlet: Outlet,
}

struct Received(Vec<u8>);

struct ToSend<'a>(&'a Outlet);

impl Device for Link {
    type RxToken<'a> = Received;
    type TxToken<'a> = ToSend<'a>;

    fn receive(&mut self, _: Time) -> Option<(Received, ToSend<'_>)> {
        Some((Received(self.received.pop_front()?), ToSend(&self.outlet)))
    }

    fn transmit(&mut self, _: Time) -> Option<ToSend<'_>> {
        Some(ToSend(&self.outlet))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        capabilities.max_transmission_unit = usize::from(MTU);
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
        self.0.send(&packet);
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use smoltcp::phy::Loopback;

    /// Returns true if a connection is aborted when it receives the start of a query of this
    /// length.
    fn is_refused(length: usize) -> bool {
        let mut link = Loopback::new(Medium::Ip);
        let mut interface = Interface::new(Config::new(HardwareAddress::Ip), &mut link, Time::ZERO);
        let ip = Ipv4Addr::LOCALHOST;
        interface.update_ip_addrs(|own| own.extend([IpCidr::new(ip.into(), 8)]));
        let mut sockets = SocketSet::new(Vec::new());
        let buffer = || SocketBuffer::new(vec![0; QUERY_MAX]);
        let [server, client] = [(); 2].map(|()| sockets.add(Socket::new(buffer(), buffer())));
        sockets.get_mut::<Socket>(server).listen(PORT).unwrap();
        sockets.get_mut::<Socket>(client).connect(interface.context(), (ip, PORT), 50_000).unwrap();
        let mut deliver = |sockets: &mut SocketSet<'_>| {
            for _ in 0..4 {
                interface.poll(Time::ZERO, &mut link, sockets);
            }
        };
        deliver(&mut sockets);
        let prefix = u16::try_from(length).unwrap().to_be_bytes();
        sockets.get_mut::<Socket>(client).send_slice(&prefix).unwrap();
        deliver(&mut sockets);

        // An activity time in the future keeps the idle timer from firing.
        let last_active = Instant::now() + Duration::from_secs(86_400);
        let mut connection = Connection { last_active, ..Connection::new(server) };
        let worked = connection.poll(sockets.get_mut(server), &Dns::default(), &Arc::default());
        assert_eq!(connection.received, prefix);
        worked.is_err()
    }

    #[test]
    fn an_oversized_query_ends_the_connection_without_the_idle_timer() {
        // The limit includes the two bytes of the length.
        assert_eq!([QUERY_MAX - 2, QUERY_MAX - 1, 9_000].map(is_refused), [false, true, true]);
    }
}
