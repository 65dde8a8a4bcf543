//! A gateway answers DNS queries (RFC 1035) at its own addresses.
//!
//! ```text
//!  device ─► switch ─► Dns ─┬─ of this CVLAN ─► NetworkMap ────────────► answer
//!                           └─ any other ─► Resolvers ─ some time ─► Outlet ─► answer
//! ```
//! Devices send all their queries there, because their files name the gateway alone. An answer that
//! is too long for a packet is cut off (TC), and the device asks again by TCP.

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

/// Queries of one CVLAN that wait for a resolver. Each has a socket of its own. More are dropped,
/// and their devices ask again.
const QUERIES_MAX: usize = 128;

/// The DNS server of one gateway. Clones share it.
#[derive(Clone)]
pub struct Dns {
    map: SharedMap,
    resolvers: Resolvers,
    queries: Arc<Semaphore>,
    /// With the runtime that work on answers goes to: packets come from threads that have none.
    outlet: Arc<Mutex<Option<(Outlet, Handle)>>>,
    door: Door,
}

impl Default for Dns {
    fn default() -> Self {
        Self::new(Resolvers::default())
    }
}

impl Dns {
    /// Knows no names yet.
    pub fn new(resolvers: Resolvers) -> Self {
        let queries = Arc::new(Semaphore::new(QUERIES_MAX));
        let (map, outlet, door) = <_>::default();
        Self { map, resolvers, queries, outlet, door }
    }

    /// The source of its answers about the CVLAN.
    pub fn network_map(&self) -> &SharedMap {
        &self.map
    }

    /// Answers that take some time go out here from now on. Needs a Tokio runtime.
    pub fn connect(&self, outlet: Outlet) {
        let outlet = Handle::try_current().ok().map(|runtime| (outlet, runtime));
        *self.outlet.lock().unwrap_or_else(PoisonError::into_inner) = outlet;
        self.door.close();
    }

    fn outlet(&self) -> Option<(Outlet, Handle)> {
        self.outlet.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What becomes of a packet to the gateway; `None` if it is no DNS query.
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

    /// The whole answer to a message, however long; `None` if the message is no query.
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
