//! The limit on what one node may send through a relay. TCP is slowed down to it, and UDP dropped.

use cvlan_base::id::NodeId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Burst allowance for a sender that has been idle.
const BURST: Duration = Duration::from_millis(100);
/// Minimum interval between reports that a sender has run into the limit.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long such a report is remembered.
const REPORT_LIFETIME: Duration = Duration::from_secs(60);

/// In Mbit/s; 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit(pub u32);

impl RateLimit {
    pub const NONE: Self = Self(0);
    /// A controller shares its host with the log, so its relay is limited by default.
    pub const CONTROLLER_DEFAULT: Self = Self(100);
}

/// The nodes that have recently run into the limit of a TCP relay, at any controller.
#[derive(Default)]
pub(crate) struct ThrottledNodes(Mutex<HashMap<NodeId, Instant>>);

impl ThrottledNodes {
    pub fn record(&self, node: NodeId) {
        let mut nodes = self.0.lock();
        nodes.retain(|_, at| at.elapsed() < REPORT_LIFETIME);
        nodes.insert(node, Instant::now());
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|at| at.elapsed() < REPORT_LIFETIME)
    }
}

/// One sender's token bucket.
pub(crate) struct Pacer {
    limit: RateLimit,
    /// When the bytes sent so far would have finished at the allowed rate.
    paced_until: Instant,
    next_report: Instant,
}

impl Pacer {
    pub fn new(limit: RateLimit, now: Instant) -> Self {
        Self { limit, paced_until: now, next_report: now }
    }

    pub fn charge(&mut self, bytes: usize, now: Instant) {
        if let Some(nanoseconds) = (bytes as u64 * 8_000).checked_div(self.limit.0.into()) {
            self.paced_until = self.paced_until.max(now) + Duration::from_nanos(nanoseconds);
        }
    }

    /// How long the sender has to wait; `None` while it is within the limit.
    pub fn delay(&self, now: Instant) -> Option<Duration> {
        self.paced_until.checked_duration_since(now + BURST)
    }

    /// Returns true at most once in each [`REPORT_INTERVAL`].
    pub fn take_report(&mut self, now: Instant) -> bool {
        let is_due = self.next_report <= now;
        if is_due {
            self.next_report = now + REPORT_INTERVAL;
        }
        is_due
    }
}
