//! The DNS server (RFC 1035) that a gateway runs on its own addresses.
//!
//! ```text
//!  device ─► switch ─► Dns ─┬─ of this CVLAN ─► NetworkMap ────────────► response
//!                           └─ any other ─► Resolvers ─ async I/O ─► Outlet ─► response
//! ```
//! Devices send all queries here, because their configuration lists only the gateway. An answer
//! that does not fit into a packet is truncated (TC), and the device retries over TCP.

mod datagram;
mod names;
mod reply;
mod resolvers;
mod tcp;

pub use resolvers::{Resolvers, Source};

use cvlan_link::network_map::SharedMap;
use cvlan_tunnel::{Filter, Outlet, Verdict};
use datagram::Datagram;
use parking_lot::Mutex;
use reply::{Reply, reply, servfail, truncate_to_fit};
use std::net::IpAddr;
use std::sync::Arc;
use tcp::ServerHandle;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of pending upstream queries per CVLAN. Each has its own socket. Further queries
/// are dropped, and devices retry.
const QUERIES_MAX: usize = 128;

/// The DNS server of one gateway. Clones share it.
#[derive(Clone)]
pub struct Dns {
    map: SharedMap,
    filter: Arc<Mutex<Option<Arc<Filter>>>>,
    resolvers: Resolvers,
    queries: Arc<Semaphore>,
    /// Paired with the runtime on which queries are processed, because packets arrive on threads
    /// without one.
    outlet: Arc<Mutex<Option<(Outlet, Handle)>>>,
    tcp_server: ServerHandle,
}

impl Default for Dns {
    fn default() -> Self {
        Self::new(Resolvers::default())
    }
}

impl Dns {
    /// Creates a server with no names.
    pub fn new(resolvers: Resolvers) -> Self {
        let queries = Arc::new(Semaphore::new(QUERIES_MAX));
        let (map, filter, outlet, tcp_server) = <_>::default();
        Self { map, filter, resolvers, queries, outlet, tcp_server }
    }

    /// The source of its answers about the CVLAN.
    pub fn network_map(&self) -> &SharedMap {
        &self.map
    }

    /// Sets the access rules. A device then resolves only the machines that it may reach, or that may reach it.
    pub fn set_filter(&self, filter: Option<Arc<Filter>>) {
        *self.filter.lock() = filter;
    }

    fn reply_to(&self, client: IpAddr, message: &[u8]) -> Reply {
        let (filter, map) = (self.filter.lock().clone(), self.map.read());
        let is_hidden = |address| {
            map.peer_at(address).is_some_and(|peer| !peer.addresses.contains(&client))
                && filter.as_ref().is_some_and(|filter| filter.isolates(client, address))
        };
        reply(message, |name| names::find_visible(&map, name, is_hidden))
    }

    /// Sets the outlet for asynchronous answers. Requires a Tokio runtime.
    pub fn connect(&self, outlet: Outlet) {
        let outlet = Handle::try_current().ok().map(|runtime| (outlet, runtime));
        *self.outlet.lock() = outlet;
        self.tcp_server.close();
    }

    fn outlet(&self) -> Option<(Outlet, Handle)> {
        self.outlet.lock().clone()
    }

    /// Returns the verdict for a packet addressed to the gateway, or `None` if it is not a DNS
    /// query.
    pub fn handle_packet(&self, packet: &[u8]) -> Option<Verdict> {
        if let Some((outlet, runtime)) = self.outlet().filter(|_| tcp::is_dns(packet)) {
            let _runtime = runtime.enter();
            self.tcp_server.send_packet(packet, self, outlet);
            return Some(Verdict::Drop);
        }
        let query = Datagram::parse_query(packet)?;
        let answer = match self.reply_to(query.source()?, query.payload) {
            Reply::Answer(answer) => query.reply_packet(&answer),
            Reply::Forward => {
                self.forward_upstream(packet);
                None
            }
            Reply::Ignore => None,
        };
        Some(answer.map_or(Verdict::Drop, Verdict::Reply))
    }

    /// Returns the untruncated answer to a message, or `None` if it is not a query.
    async fn answer(&self, client: IpAddr, message: &[u8]) -> Option<Vec<u8>> {
        match self.reply_to(client, message) {
            Reply::Answer(answer) => Some(answer),
            Reply::Forward => {
                let _permit = self.queries.acquire().await.ok()?;
                self.resolvers.resolve(message, true).await.or_else(|| servfail(message))
            }
            Reply::Ignore => None,
        }
    }

    fn forward_upstream(&self, packet: &[u8]) {
        let permit = Arc::clone(&self.queries).try_acquire_owned();
        let (Some((outlet, runtime)), Ok(permit)) = (self.outlet(), permit) else { return };
        let (resolvers, packet) = (self.resolvers.clone(), packet.to_vec());
        runtime.spawn(async move {
            let Some(query) = Datagram::parse_query(&packet) else { return };
            let answer = match resolvers.resolve(query.payload, false).await {
                Some(answer) => truncate_to_fit(query.payload, answer),
                None => servfail(query.payload),
            };
            if let Some(answer) = answer.and_then(|answer| query.reply_packet(&answer)) {
                outlet.send(&answer);
            }
            drop(permit);
        });
    }
}
