//! The DNS server (RFC 1035) that a gateway runs on its own addresses.
//!
//! ```text
//!  device ─► switch ─► Dns ─┬─ of this CVLAN ─► NetworkMap ────────────► answer
//!                           └─ any other ─► Resolvers ─ some time ─► Outlet ─► answer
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
use cvlan_tunnel::{Outlet, Verdict};
use datagram::Datagram;
use reply::{Reply, failure, reply, shortened};
use std::sync::{Arc, Mutex, PoisonError};
use tcp::Door;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of pending upstream queries per CVLAN. Each has its own socket. Further queries
/// are dropped, and devices retry.
const QUERIES_MAX: usize = 128;

/// The DNS server of one gateway. Clones share it.
#[derive(Clone)]
pub struct Dns {
    map: SharedMap,
    resolvers: Resolvers,
    queries: Arc<Semaphore>,
    /// Paired with the runtime on which queries are processed, because packets arrive on threads
    /// without one.
    outlet: Arc<Mutex<Option<(Outlet, Handle)>>>,
    door: Door,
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
        let (map, outlet, door) = <_>::default();
        Self { map, resolvers, queries, outlet, door }
    }

    /// The source of its answers about the CVLAN.
    pub fn network_map(&self) -> &SharedMap {
        &self.map
    }

    /// Sets the outlet for asynchronous answers. Requires a Tokio runtime.
    pub fn connect(&self, outlet: Outlet) {
        let outlet = Handle::try_current().ok().map(|runtime| (outlet, runtime));
        *self.outlet.lock().unwrap_or_else(PoisonError::into_inner) = outlet;
        self.door.close();
    }

    fn outlet(&self) -> Option<(Outlet, Handle)> {
        self.outlet.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the verdict for a packet addressed to the gateway, or `None` if it is not a DNS
    /// query.
    pub fn answer_packet(&self, packet: &[u8]) -> Option<Verdict> {
        if let Some((outlet, runtime)) = self.outlet().filter(|_| tcp::is_dns(packet)) {
            let _runtime = runtime.enter();
            self.door.pass_packet(packet, self, outlet);
            return Some(Verdict::Drop);
        }
        let query = Datagram::to_dns(packet)?;
        let answer = match reply(query.payload, &self.map) {
            Reply::Now(answer) => query.answer(&answer),
            Reply::Elsewhere => {
                self.pass_on(packet);
                None
            }
            Reply::Nothing => None,
        };
        Some(answer.map_or(Verdict::Drop, Verdict::Answer))
    }

    /// Returns the untruncated answer to a message, or `None` if it is not a query.
    async fn answer(&self, message: &[u8]) -> Option<Vec<u8>> {
        match reply(message, &self.map) {
            Reply::Now(answer) => Some(answer),
            Reply::Elsewhere => {
                let _permit = self.queries.acquire().await.ok()?;
                self.resolvers.ask(message, true).await.or_else(|| failure(message))
            }
            Reply::Nothing => None,
        }
    }

    fn pass_on(&self, packet: &[u8]) {
        let permit = Arc::clone(&self.queries).try_acquire_owned();
        let (Some((outlet, runtime)), Ok(permit)) = (self.outlet(), permit) else { return };
        let (resolvers, packet) = (self.resolvers.clone(), packet.to_vec());
        runtime.spawn(async move {
            let Some(query) = Datagram::to_dns(&packet) else { return };
            let answer = match resolvers.ask(query.payload, false).await {
                Some(answer) => shortened(query.payload, answer),
                None => failure(query.payload),
            };
            if let Some(answer) = answer.and_then(|answer| query.answer(&answer)) {
                outlet.send(&answer);
            }
            drop(permit);
        });
    }
}
