//! A continuous stream of datagrams to an allowed and a denied port. The allowed ones show that the path works.

use super::flow::End;
use crate::namespaces::wait_for;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

pub const ALLOWED_PORT: u16 = 7000;
pub const DENIED_PORT: u16 = 7001;
const SEND_INTERVAL: Duration = Duration::from_millis(1);
/// Number of datagrams that show a working path.
const BATCH: u64 = 200;

#[derive(Default)]
struct Arrivals {
    allowed: AtomicU64,
    denied: AtomicU64,
}

/// Sends until it is dropped.
pub struct Stream {
    name: String,
    arrivals: Arc<Arrivals>,
}

impl Stream {
    pub fn start(from: End<'_>, to: End<'_>) -> Self {
        let sender = from.bind_udp(0);
        let denied = to.bind_udp(DENIED_PORT);
        let allowed = to.bind_udp(ALLOWED_PORT);
        for socket in [&sender, &denied, &allowed] {
            socket.set_nonblocking(true).unwrap();
        }

        let arrivals = Arc::<Arrivals>::default();
        let shared = Arc::downgrade(&arrivals);
        let address = to.address;
        thread::spawn(move || {
            while let Some(arrivals) = shared.upgrade() {
                for (port, receiver, count) in [
                    (DENIED_PORT, &denied, &arrivals.denied),
                    (ALLOWED_PORT, &allowed, &arrivals.allowed),
                ] {
                    // A site has no route while its tunnel is down.
                    let _ = sender.send_to(&[0], (address, port));
                    while receiver.recv(&mut [0]).is_ok() {
                        count.fetch_add(1, Relaxed);
                    }
                }
                // Real time: it only paces the stream, and tests wait for its counts.
                thread::sleep(SEND_INTERVAL);
            }
        });
        Self { name: format!("{} to {address}", from.address), arrivals }
    }

    /// Shows that the stream would notice a leak.
    pub fn wait_until_open(&self) {
        wait_for(&format!("{}: both ports are open", self.name), || {
            self.count_denied("no rules") > 0
        });
    }

    pub fn wait_until_filtered(&self) {
        wait_for(&format!("{}: one port is closed", self.name), || {
            self.count_denied("the first rules") == 0
        });
    }

    /// Waits for allowed datagrams, and asserts that no denied one has arrived since the last check.
    #[track_caller]
    pub fn assert_filtered(&self, step: &str) {
        assert_eq!(self.count_denied(step), 0, "{step}: denied packets passed from {}", self.name);
    }

    /// Number of allowed datagrams that have arrived.
    pub fn allowed(&self) -> u64 {
        self.arrivals.allowed.load(Relaxed)
    }

    /// Waits for a batch of allowed datagrams, then reads and resets the count of denied ones.
    fn count_denied(&self, step: &str) -> u64 {
        let wanted = self.allowed() + BATCH;
        wait_for(&format!("{step}: packets pass from {}", self.name), || self.allowed() >= wanted);
        self.arrivals.denied.swap(0, Relaxed)
    }
}
