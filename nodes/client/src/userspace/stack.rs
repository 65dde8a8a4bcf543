//! The socket table behind one lock, between the tunnel and the tasks of the proxy.
//!
//! It has no thread. Every caller that supplies packets or bytes polls the table, and
//! [`Stack::run`] polls it for timers.

use super::socket_table::{CONNECTIONS_MAX, InboundConnection, SocketTable};
use crate::lock::LockFile;
use cvlan_base::fault::CONNECTIONS_EXHAUSTED;
use cvlan_dns::PacketClient;
use cvlan_link::local::Warning;
use cvlan_link::network_map::{MapDiff, NetworkMap};
use cvlan_system::routing::{RouteTarget, RoutingPlan};
use cvlan_system::tcp_sockets::TcpEnds;
use cvlan_tunnel::{PacketPort, UserStack};
use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use smoltcp::time::{Duration as Span, Instant as Time};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::timeout;

/// Minimum timer interval.
const TIMER_MIN: Span = Span::from_millis(2);
/// Maximum wait for the machine to join its CVLAN, since an application may start before the
/// tunnel.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The TCP/IP stack of this machine in the CVLAN.
pub struct Stack {
    started: Instant,
    connections: Mutex<SocketTable>,
    /// Error replies to packets that the tunnel rejected. They are queued because they arrive while
    /// the connections lock is held.
    refused: Mutex<Vec<Vec<u8>>>,
    routes: watch::Sender<Routes>,
    is_down: AtomicBool,
    lock_file: watch::Sender<Option<Arc<LockFile>>>,
    /// Notified when a timer is due earlier than [`Stack::run`] expects.
    due_earlier: Notify,
    /// The proxy is at its client limit.
    is_proxy_full: AtomicBool,
    /// Queries the DNS servers behind the tunnel.
    pub(super) dns_client: PacketClient,
}

#[derive(Default)]
struct Routes {
    plan: RoutingPlan,
    networks: Vec<IpNet>,
}

impl Stack {
    /// Creates a stack that listens on the `published` ports. The receiver yields inbound
    /// connections.
    pub(super) fn new(published: BTreeSet<u16>) -> (Arc<Self>, mpsc::Receiver<InboundConnection>) {
        let (table, accept_queue) = SocketTable::new(published);
        let stack = Arc::new_cyclic(|stack: &Weak<Self>| Self {
            started: Instant::now(),
            connections: Mutex::new(table),
            refused: Mutex::default(),
            routes: watch::Sender::default(),
            lock_file: watch::Sender::default(),
            is_down: AtomicBool::new(false),
            due_earlier: Notify::new(),
            is_proxy_full: AtomicBool::new(false),
            dns_client: Self::dns_client(stack.clone()),
        });
        (stack, accept_queue)
    }

    fn dns_client(stack: Weak<Self>) -> PacketClient {
        PacketClient::new(move |packet| {
            let stack = stack.upgrade().ok_or(io::ErrorKind::NetworkDown)?;
            let mut connections = stack.lock();
            connections.send_packet(packet)?;
            stack.flush(&mut connections);
            Ok(())
        })
    }

    pub(crate) fn set_lock_file(&self, lock: Option<Arc<LockFile>>) {
        self.lock_file.send_replace(lock);
    }

    /// While there is one, the proxy takes no names from the network map.
    pub(super) fn lock_file(&self) -> Option<Arc<LockFile>> {
        self.lock_file.borrow().clone()
    }

    pub(super) fn has_joined(&self) -> bool {
        !self.routes.borrow().plan.addresses.is_empty()
    }

    /// Returns true if packets to `address` must not leave through the kernel.
    pub(super) fn is_tunneled(&self, address: IpAddr) -> bool {
        let routes = self.routes.borrow();
        routes.plan.target(address, &routes.networks) != RouteTarget::Outside
    }

    /// After `cvlancli down`, the proxy connects through the host's own network.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Relaxed);
    }

    /// Returns the route for `address`, waiting first if the machine has not joined its CVLAN yet.
    pub(super) async fn target(&self, address: IpAddr) -> io::Result<RouteTarget> {
        if self.is_down.load(Relaxed) {
            return Ok(RouteTarget::Outside);
        }
        let mut routes = self.routes.subscribe();
        let joined = routes.wait_for(|routes| !routes.plan.addresses.is_empty());
        match timeout(JOIN_TIMEOUT, joined).await {
            Ok(Ok(routes)) => Ok(routes.plan.target(address, &routes.networks)),
            _ => Err(io::Error::new(
                io::ErrorKind::NetworkUnreachable,
                "this machine has not joined its CVLAN yet; see `cvlancli status`",
            )),
        }
    }

    /// Returns true if this is one of the machine's CVLAN addresses.
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        self.routes.borrow().plan.addresses.iter().any(|own| own.addr() == address)
    }

    /// Aborts the connections of removed peers and routes. Call it before changing the tunnel, so
    /// that resets reach the old peer and no retransmission reaches the address's next owner.
    pub(crate) fn update_peers(&self, map: &NetworkMap, diff: &MapDiff, networks: Vec<IpNet>) {
        let mut connections = self.lock();
        connections.update_peers(map, diff, networks);
        self.flush(&mut connections);
    }

    pub(crate) fn is_local_client(&self, ends: TcpEnds) -> bool {
        self.lock().has_connection((ends.client, ends.server))
    }

    pub(super) fn set_proxy_full(&self, is_full: bool) {
        self.is_proxy_full.store(is_full, Relaxed);
    }

    /// Returns a warning if the connection limit has been reached.
    pub(crate) fn exhaustion_warning(&self) -> Option<Warning> {
        let connections = self.lock();
        let cause = if connections.is_full() {
            format!("most are with {}", connections.busiest_peer()?.0)
        } else if self.is_proxy_full.load(Relaxed) {
            "proxy clients are holding them".to_owned()
        } else {
            return None;
        };
        let detail = format!(
            "all {CONNECTIONS_MAX} connections of userspace mode are in use, so new ones fail; {cause}. Close idle \
             connections, or run cvland with a TUN device"
        );
        Some(Warning { code: CONNECTIONS_EXHAUSTED.to_owned(), detail, ..Warning::default() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SocketTable> {
        self.connections.lock()
    }

    pub(super) fn now(&self) -> Time {
        Time::from_micros(self.started.elapsed().as_micros() as i64)
    }

    /// Sends pending segments, and wakes the timer task if the next deadline is now earlier.
    pub(super) fn flush(&self, connections: &mut SocketTable) {
        let next = self.poll_until_idle(connections);
        if next < connections.due {
            connections.due = next;
            self.due_earlier.notify_one();
        }
    }

    /// Polls until idle. Returns the next deadline.
    fn poll_until_idle(&self, connections: &mut SocketTable) -> Time {
        let now = self.now();
        loop {
            let due = connections.poll(now);
            let refused = std::mem::take(&mut *self.refused.lock());
            if refused.is_empty() {
                return due.max(now + TIMER_MIN);
            }
            refused.iter().for_each(|response| connections.receive(response, now));
        }
    }

    /// Runs the timers forever.
    pub async fn run(self: Arc<Self>) -> Infallible {
        loop {
            let due = {
                let mut connections = self.lock();
                connections.due = self.poll_until_idle(&mut connections);
                connections.due
            };
            let delay = Duration::from(due - self.now().min(due));
            let _ = timeout(delay, self.due_earlier.notified()).await;
        }
    }
}

impl UserStack for Stack {
    fn receive(&self, packets: &[&[u8]]) {
        let (mut connections, now) = (self.lock(), self.now());
        let others = packets.iter().filter(|packet| !self.dns_client.receive(packet));
        others.for_each(|packet| connections.receive(packet, now));
        self.flush(&mut connections);
    }

    fn receive_error_reply(&self, response: Vec<u8>) {
        self.refused.lock().push(response);
    }

    fn connect(&self, port: PacketPort) {
        self.lock().set_sink(Box::new(port));
    }

    fn set_routing(&self, plan: RoutingPlan, networks: &[IpNet]) {
        let mut connections = self.lock();
        connections.abort_removed_addresses(&plan.addresses);
        // Send the resets while the machine still has the old addresses.
        self.flush(&mut connections);
        connections.set_addresses(&plan.addresses);
        drop(connections);
        self.routes.send_replace(Routes { plan, networks: networks.to_vec() });
    }
}
