//! Adds latency between members by relaying their connections through the driver.
//!
//! ```text
//!  member ─ dials 198.18.0.B:8445 ─► redirected to the hub (net.rs) ─► relay of this pair ─► member B
//!                                       each direction: chunks in order, each 20 to 200 ms later, or at once
//! ```
//! TCP preserves order within a connection. Each pair has one connection in each direction, and
//! messages on different connections may be reordered.

use super::net::{CLUSTER_PORT, Direction, HUB, MEMBERS, Net};
use cvlan_core::generator::Rng;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Minimum and maximum delay of a chunk, ms.
const DELAY_MS: (u64, u64) = (20, 200);
/// Maximum size of a chunk in bytes.
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of chunks in flight per direction.
const MAX_CHUNKS: usize = 256;
/// Timeout for connecting to the destination member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Which traffic is delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayScope {
    /// All traffic between members.
    All,
    /// One member's traffic, in the direction as seen from that member.
    Of(usize, Direction),
}

impl DelayScope {
    fn applies(self, from: usize, to: usize) -> bool {
        match self {
            Self::All => true,
            Self::Of(at, direction) => {
                (at == from && direction != Direction::In)
                    || (at == to && direction != Direction::Out)
            }
        }
    }
}

/// Counters of the relays.
#[derive(Debug, Default)]
struct RelayCounters {
    connections: AtomicU64,
    delayed: AtomicU64,
}

/// A relay for each ordered pair of members. Dropping it closes all connections.
pub struct DelayRelays {
    routes: Vec<(usize, usize, u16)>,
    counters: Arc<RelayCounters>,
    _relays: JoinSet<()>,
}

impl DelayRelays {
    /// Listens in the hub. No connection is redirected yet.
    pub async fn start(delayed: DelayScope, mut rng: Rng) -> std::io::Result<Self> {
        let (mut routes, mut relays, counters) =
            (Vec::new(), JoinSet::new(), Arc::<RelayCounters>::default());
        let pairs = (0..MEMBERS).flat_map(|from| (0..MEMBERS).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from != to) {
            let listener = TcpListener::bind(SocketAddrV4::new(HUB, 0)).await?;
            routes.push((from, to, listener.local_addr()?.port()));
            let relay = Relay {
                to: Net::address(to, CLUSTER_PORT),
                delayed: [delayed.applies(from, to), delayed.applies(to, from)],
                counters: counters.clone(),
            };
            relays.spawn(relay.serve(listener, Rng(rng.next())));
        }
        Ok(Self { routes, counters, _relays: relays })
    }

    /// Returns each route's source member, destination member and relay port in the hub.
    pub fn routes(&self) -> &[(usize, usize, u16)] {
        &self.routes
    }

    /// Returns the number of connections and of delayed bytes so far.
    pub fn counters(&self) -> (u64, u64) {
        (self.counters.connections.load(Relaxed), self.counters.delayed.load(Relaxed))
    }
}

/// A relay from one member to another.
#[derive(Clone)]
struct Relay {
    to: SocketAddr,
    /// Whether each direction of a connection is delayed.
    delayed: [bool; 2],
    counters: Arc<RelayCounters>,
}

impl Relay {
    async fn serve(self, listener: TcpListener, mut rng: Rng) {
        let mut open = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((near, _)) => drop(
                    open.spawn(self.clone().connection(near, [Rng(rng.next()), Rng(rng.next())])),
                ),
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            }
            while open.try_join_next().is_some() {}
        }
    }

    async fn connection(self, near: TcpStream, [outbound, inbound]: [Rng; 2]) {
        // No member is listening. Closing the connection signals that to the caller.
        let Ok(Ok(far)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.to)).await else {
            return;
        };
        if near.set_nodelay(true).and(far.set_nodelay(true)).is_err() {
            return;
        }
        self.counters.connections.fetch_add(1, Relaxed);
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        let [delay_outbound, delay_inbound] = self.delayed;
        tokio::join!(
            forward(near_in, far_out, delay_outbound.then_some(outbound), &self.counters.delayed),
            forward(far_in, near_out, delay_inbound.then_some(inbound), &self.counters.delayed)
        );
    }
}

/// Forwards one direction until it closes, in order, optionally delaying each chunk by a random
/// time.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut delay_rng: Option<Rng>,
    bytes: &AtomicU64,
) {
    let (tx, mut rx) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS);
    let is_delayed = delay_rng.is_some();
    let read = async move {
        let (mut chunk, mut last) = (vec![0; CHUNK_BYTES], Instant::now());
        while let Ok(n @ 1..) = from.read(&mut chunk).await {
            let delay_ms =
                delay_rng.as_mut().map_or(0, |rng| DELAY_MS.0 + rng.below(DELAY_MS.1 - DELAY_MS.0));
            last = last.max(Instant::now() + Duration::from_millis(delay_ms));
            if tx.send((last, chunk.iter().take(n).copied().collect())).await.is_err() {
                return;
            }
        }
    };
    let write = async {
        while let Some((due, chunk)) = rx.recv().await {
            sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
            if is_delayed {
                bytes.fetch_add(chunk.len() as u64, Relaxed);
            }
        }
        // An already closed end needs no shutdown.
        let _ = to.shutdown().await;
    };
    // Writing finishes after reading has, or on a write error.
    tokio::select! {
        () = write => {}
        () = async { read.await; std::future::pending().await } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_applies_to_the_selected_traffic() {
        let pairs = [(0, 1), (1, 0), (1, 2)];
        let applies = |delayed: DelayScope| pairs.map(|(from, to)| delayed.applies(from, to));
        assert_eq!(applies(DelayScope::All), [true, true, true]);
        assert_eq!(applies(DelayScope::Of(0, Direction::Both)), [true, true, false]);
        assert_eq!(applies(DelayScope::Of(0, Direction::Out)), [true, false, false]);
        assert_eq!(applies(DelayScope::Of(0, Direction::In)), [false, true, false]);
    }

    #[tokio::test]
    async fn bytes_stay_ordered_and_are_delayed_in_one_direction() {
        let behind = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let here = listener.local_addr().unwrap();
        let relay = Relay {
            to: behind.local_addr().unwrap(),
            delayed: [true, false],
            counters: Arc::default(),
        };
        let counters = relay.counters.clone();
        let serving = tokio::spawn(relay.serve(listener, Rng(7)));
        let mut near = TcpStream::connect(here).await.unwrap();
        let (mut far, _) = behind.accept().await.unwrap();
        let sent: Vec<u8> = (0..100_000u32).map(|n| n as u8).collect();
        let began = Instant::now();
        near.write_all(&sent).await.unwrap();
        near.shutdown().await.unwrap();
        let mut got = Vec::new();
        far.read_to_end(&mut got).await.unwrap();
        assert!(got == sent, "{} bytes of {}", got.len(), sent.len());
        assert!(began.elapsed() >= Duration::from_millis(DELAY_MS.0));
        far.write_all(b"answer").await.unwrap();
        drop(far);
        let mut response = Vec::new();
        near.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"answer");
        assert_eq!(
            (counters.connections.load(Relaxed), counters.delayed.load(Relaxed)),
            (1, 100_000)
        );
        serving.abort();
    }
}
