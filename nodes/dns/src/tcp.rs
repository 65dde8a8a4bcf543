//! Serves DNS over TCP (RFC 7766), which clients fall back to after a truncated response.
//!
//! ```text
//!  segment ─► Listener ─► task with a Stack ─► Respond ─► task ─► Sink
//! ```
//! The task runs only while clients have connections. Pipelined queries are answered in any order (section 6.2.1.1).

use crate::packet::{Flow, Origin, PORT, Segment};
use crate::stack::Stack;
use crate::transport::{frame_length, framed, pop_frame};
use parking_lot::Mutex;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, State};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::mpsc::{self, Receiver, Sender};

/// Maximum number of connections. A further one replaces the one that has been idle longest.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// Maximum number of queries in progress on one connection. Further ones wait.
const PIPELINED_MAX: usize = 8;
/// Maximum number of packets queued for the task. Senders retransmit dropped ones.
const PACKETS_MAX: usize = 256;
/// A connection is closed after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for idle connections.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Receives IP packets for clients.
pub(crate) type Sink = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// Handles a query. The connection is reset unless the future sends a response.
pub(crate) type Respond =
    Box<dyn Fn(Origin, Vec<u8>, Responses) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// What the task needs of its server.
pub(crate) struct Service {
    pub sink: Sink,
    pub respond: Respond,
    /// Maximum size of a query with its length prefix. A larger one resets the connection.
    pub query_max: usize,
}

/// Takes the responses to one query. Only a zone transfer has more than one.
pub(crate) struct Responses {
    pub queue: Sender<Vec<u8>>,
    /// Wakes the task.
    pub ready: Arc<Notify>,
}

impl Responses {
    /// Waits while the client is not reading.
    pub async fn send(&self, message: Vec<u8>) {
        let _ = self.queue.send(message).await;
        self.ready.notify_one();
    }
}

/// A handle to the task, if it is running. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Listener(Arc<Mutex<Option<Sender<Vec<u8>>>>>);

impl Listener {
    /// Queues a segment, and starts the task if necessary.
    pub fn receive(&self, packet: &[u8], runtime: &Handle, service: impl FnOnce() -> Service) {
        let mut running = self.0.lock();
        // Replace a task that has failed.
        running.take_if(|packets| packets.is_closed());
        let packets = running.get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(PACKETS_MAX);
            runtime.spawn(self.clone().run(Connections::new(service()), receiver));
            sender
        });
        if let Ok(slot) = packets.try_reserve() {
            slot.send(packet.to_vec());
        }
    }

    /// Stops the task.
    pub fn close(&self) {
        self.0.lock().take();
    }

    async fn run(self, mut connections: Connections, mut packets: Receiver<Vec<u8>>) {
        let ready = connections.ready.clone();
        loop {
            let delay = connections.poll();
            tokio::select! {
                packet = packets.recv() => match packet {
                    Some(packet) => connections.receive(packet),
                    None => return,
                },
                () = ready.notified() => {}
                () = tokio::time::sleep(delay) => {
                    if connections.by_flow.is_empty() && self.try_stop(&packets) {
                        return;
                    }
                }
            }
        }
    }

    /// Returns true if the task may stop: no packet is queued, and none can arrive.
    fn try_stop(&self, packets: &Receiver<Vec<u8>>) -> bool {
        let mut running = self.0.lock();
        packets.is_empty() && (packets.is_closed() || running.take().is_some())
    }
}

/// All connections to one server.
pub(crate) struct Connections {
    service: Service,
    stack: Stack,
    by_flow: BTreeMap<Flow, Connection>,
    /// Signalled when a query has a response or has failed.
    ready: Arc<Notify>,
}

impl Connections {
    pub fn new(service: Service) -> Self {
        Self { service, stack: Stack::new(), by_flow: BTreeMap::new(), ready: Arc::default() }
    }

    pub fn receive(&mut self, packet: Vec<u8>) {
        let Some(segment @ Segment { flow, is_syn, .. }) = Segment::parse(&packet) else { return };
        if is_syn && !self.by_flow.contains_key(&flow) {
            let idlest = self.by_flow.iter().min_by_key(|(_, connection)| connection.last_active);
            if let Some((flow, _)) = idlest.filter(|_| self.by_flow.len() >= CONNECTIONS_MAX) {
                self.reset(*flow);
            }
            let handle = self.stack.add_socket();
            let _ = self.stack.socket(handle).listen(PORT);
            self.by_flow.insert(flow, Connection::new(handle, Origin::of(&segment)));
        }
        self.flush(Some(packet));
    }

    /// Processes all pending work, and returns the delay until the next poll.
    pub fn poll(&mut self) -> Duration {
        let mut ended = Vec::new();
        for (flow, connection) in &mut self.by_flow {
            let origin = connection.origin;
            let start = |query| start_query(&self.service, &self.ready, origin, query);
            let socket = self.stack.socket(connection.handle);
            if connection.poll(socket, self.service.query_max, start).is_none() {
                ended.push(*flow);
            }
        }
        ended.into_iter().for_each(|flow| self.reset(flow));
        self.flush(None);
        self.stack.poll_delay(POLL_INTERVAL_MAX)
    }

    /// Removes a connection, with a reset if it is still open.
    fn reset(&mut self, flow: Flow) {
        let Some(Connection { handle, .. }) = self.by_flow.remove(&flow) else { return };
        self.stack.socket(handle).abort();
        self.flush(None);
        self.stack.sockets.remove(handle);
    }

    fn flush(&mut self, packet: Option<Vec<u8>>) {
        self.stack.poll(packet).iter().for_each(|packet| (self.service.sink)(packet));
    }
}

/// Handles a query in a task, which ends with the connection.
fn start_query(
    service: &Service,
    ready: &Arc<Notify>,
    origin: Origin,
    query: Vec<u8>,
) -> Receiver<Vec<u8>> {
    let ((queue, receiver), ready) = (mpsc::channel(1), ready.clone());
    let responses = Responses { queue: queue.clone(), ready: ready.clone() };
    let respond = (service.respond)(origin, query, responses);
    tokio::spawn(async move {
        tokio::select! {
            () = respond => {}
            () = queue.closed() => {}
        }
        drop(queue);
        ready.notify_one();
    });
    receiver
}

struct Connection {
    handle: SocketHandle,
    origin: Origin,
    /// When it last sent or received data.
    last_active: Instant,
    received: Vec<u8>,
    queries: Vec<PipelinedQuery>,
    unsent: Vec<u8>,
}

struct PipelinedQuery {
    responses: Receiver<Vec<u8>>,
    is_answered: bool,
}

impl Connection {
    fn new(handle: SocketHandle, origin: Origin) -> Self {
        Self {
            handle,
            origin,
            last_active: Instant::now(),
            received: Vec::new(),
            queries: Vec::new(),
            unsent: Vec::new(),
        }
    }

    /// Returns `None` if the connection has ended or must be reset.
    fn poll(
        &mut self,
        socket: &mut Socket<'_>,
        query_max: usize,
        mut start: impl FnMut(Vec<u8>) -> Receiver<Vec<u8>>,
    ) -> Option<()> {
        if !socket.is_active() || self.last_active.elapsed() >= IDLE_TIMEOUT {
            return None;
        }
        self.send_responses(socket)?;
        while socket.can_recv() && self.received.len() < query_max {
            socket.recv(|bytes| (bytes.len(), self.received.extend_from_slice(bytes))).ok()?;
            self.last_active = Instant::now();
        }
        while self.queries.len() < PIPELINED_MAX {
            if frame_length(&self.received).is_some_and(|length| length > query_max) {
                return None;
            }
            let Some(query) = pop_frame(&mut self.received) else { break };
            self.queries.push(PipelinedQuery { responses: start(query), is_answered: false });
        }
        if self.queries.is_empty() && socket.state() == State::CloseWait {
            socket.close();
        }
        Some(())
    }

    /// Writes responses until the socket is full or none is ready. A query stays listed until its responses are written.
    fn send_responses(&mut self, socket: &mut Socket<'_>) -> Option<()> {
        let mut index = 0;
        while let Some(query) = self.queries.get_mut(index) {
            if self.unsent.is_empty() {
                match query.responses.try_recv() {
                    Ok(message) => {
                        self.unsent = framed(&message).ok()?;
                        query.is_answered = true;
                    }
                    Err(TryRecvError::Disconnected) if query.is_answered => {
                        drop(self.queries.remove(index))
                    }
                    // A failure resets the connection only after the earlier queries have ended.
                    Err(TryRecvError::Disconnected) if index == 0 => return None,
                    Err(_) => index += 1,
                }
            } else if socket.can_send() {
                let sent = socket.send_slice(&self.unsent).ok()?;
                self.unsent.drain(..sent);
                self.last_active = Instant::now();
            } else {
                break;
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use smoltcp::iface::{Config, Interface, SocketSet};
    use smoltcp::phy::{Loopback, Medium};
    use smoltcp::socket::tcp::SocketBuffer;
    use smoltcp::time::Instant as Time;
    use smoltcp::wire::{HardwareAddress, IpCidr};
    use std::net::Ipv4Addr;

    const QUERY_MAX: usize = 4_096;

    /// A connection whose socket has received these bytes.
    fn connection_with(bytes: &[u8]) -> (Connection, SocketSet<'static>) {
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
        sockets.get_mut::<Socket>(client).send_slice(bytes).unwrap();
        deliver(&mut sockets);

        // An activity time in the future keeps the idle timer from firing.
        let last_active = Instant::now() + Duration::from_secs(86_400);
        let origin = Origin { client: [10, 9, 0, 1].into(), asked: None, is_relayed: false };
        (Connection { last_active, ..Connection::new(server, origin) }, sockets)
    }

    #[test]
    fn a_slow_query_does_not_delay_the_next_one() {
        let (mut connection, mut sockets) = connection_with(&[0, 1, 7].repeat(PIPELINED_MAX + 1));
        let socket = sockets.get_mut::<Socket>(connection.handle);
        let mut started = Vec::new();
        let start = |_| {
            let (sender, receiver) = mpsc::channel(1);
            started.push(sender);
            receiver
        };
        connection.poll(socket, QUERY_MAX, start).unwrap();
        assert_eq!(started.len(), PIPELINED_MAX);

        started[1].try_send(vec![0; 12]).unwrap();
        connection.send_responses(socket).unwrap();
        assert_eq!(socket.send_queue(), 2 + 12);
    }

    /// Returns true if a connection is aborted when it receives the start of a query of this
    /// length.
    fn is_refused(length: usize) -> bool {
        let prefix = u16::try_from(length).unwrap().to_be_bytes();
        let (mut connection, mut sockets) = connection_with(&prefix);
        let server = connection.handle;
        let worked = connection.poll(sockets.get_mut(server), QUERY_MAX, |_| mpsc::channel(1).1);
        assert_eq!(connection.received, prefix);
        worked.is_none()
    }

    #[test]
    fn an_oversized_query_ends_the_connection_without_the_idle_timer() {
        // The limit includes the two bytes of the length.
        assert_eq!([QUERY_MAX - 2, QUERY_MAX - 1, 9_000].map(is_refused), [false, true, true]);
    }
}
