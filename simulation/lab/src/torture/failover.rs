//! Measures how long writes through the other members stall when the leader is killed or stopped.
//! New requests are sent every few ms on established connections.

use super::load::{Caller, Load, Outcome, Write};
use super::net::MEMBERS;
use crate::lock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Number of connections to each of the other members.
const CONNECTIONS: usize = 24;
/// Interval between new requests to each of them.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// The tenant of these writes.
pub const TENANT: &str = "failover";

/// Writes through all members but one, until it is stopped.
pub struct Probe {
    writes: Arc<Mutex<Vec<Write>>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Probe {
    /// Starts writing through all members except `victim`.
    pub async fn start(load: &Arc<Load>, victim: usize) -> Self {
        let probe = Self { writes: Arc::default(), stop: Arc::default(), tasks: Vec::new() };
        let mut tasks = Vec::new();
        for member in (0..MEMBERS).filter(|member| *member != victim) {
            let mut idle = Vec::new();
            for _ in 0..CONNECTIONS {
                let mut caller = load.caller(member);
                if load.ensure_connected(&mut caller).await {
                    idle.push(caller);
                }
            }
            let (load, writes, stop) = (load.clone(), probe.writes.clone(), probe.stop.clone());
            tasks.push(tokio::spawn(send_requests(load, Arc::new(Mutex::new(idle)), writes, stop)));
        }
        Self { tasks, ..probe }
    }

    /// Stops, waits for the outstanding responses, and returns all writes.
    pub async fn end(self) -> Vec<Write> {
        self.stop.store(true, SeqCst);
        for task in self.tasks {
            // Its panic was printed.
            let _ = task.await;
        }
        let mut writes = lock(&self.writes).clone();
        writes.sort_by_key(|write| write.done_us);
        writes
    }

    /// Returns true if a write sent at or after `since_us` was acknowledged.
    pub fn acked_since(&self, since_us: u64) -> bool {
        lock(&self.writes).iter().any(|write| write.sent_us >= since_us && acked(write))
    }
}

fn acked(write: &Write) -> bool {
    matches!(write.outcome, Outcome::Acked(_))
}

async fn send_requests(
    load: Arc<Load>,
    idle: Arc<Mutex<Vec<Caller>>>,
    writes: Arc<Mutex<Vec<Write>>>,
    stop: Arc<AtomicBool>,
) {
    let mut tasks = Vec::new();
    while !stop.load(SeqCst) {
        sleep(REQUEST_INTERVAL).await;
        let Some(mut caller) = lock(&idle).pop() else { continue };
        let (load, idle, writes) = (load.clone(), idle.clone(), writes.clone());
        tasks.push(tokio::spawn(async move {
            let write = load.create_permanent(&mut caller, TENANT, false).await;
            lock(&writes).push(write);
            if load.ensure_connected(&mut caller).await {
                lock(&idle).push(caller);
            }
        }));
        tasks.retain(|task| !task.is_finished());
    }
    for task in tasks {
        // Its panic was printed.
        let _ = task.await;
    }
}

/// The stall that writers through the other members observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailoverStall {
    /// From the fault to the first acknowledged write that was sent after it, µs.
    pub next_us: u64,
    /// The longest time between two acknowledged writes, µs.
    pub gap_us: u64,
    /// The slowest acknowledged write, µs.
    pub slowest_us: u64,
    /// Writes that were in flight at the fault or sent after it, and were not acknowledged.
    pub failed: usize,
    /// The total number of writes.
    pub writes: usize,
}

/// `writes` are ordered by completion time. The fault began at `at_us` and had taken full effect by
/// `since_us`.
pub fn measure_stall(writes: &[Write], at_us: u64, since_us: u64) -> FailoverStall {
    let after: Vec<&Write> = writes.iter().filter(|write| write.done_us >= at_us).collect();
    let acked: Vec<&&Write> = after.iter().filter(|write| acked(write)).collect();
    let next = acked.iter().find(|write| write.sent_us >= since_us);
    let mut last_us = at_us;
    let mut gap_us = 0;
    for write in &acked {
        gap_us = gap_us.max(write.done_us.saturating_sub(last_us));
        last_us = write.done_us;
    }
    FailoverStall {
        next_us: next.map_or(u64::MAX, |write| write.done_us - at_us),
        gap_us,
        slowest_us: acked
            .iter()
            .map(|write| write.done_us - write.sent_us)
            .max()
            .unwrap_or_default(),
        failed: after.len() - acked.len(),
        writes: after.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acknowledged_writes_sent_after_the_fault_count() {
        let write = |sent_us, done_us, outcome| Write {
            caller: 1,
            n: 1,
            rival: None,
            sent_us,
            done_us,
            outcome,
        };
        let ok = Outcome::Acked(Some(1));
        let writes = [
            write(10, 90, ok),
            write(95, 110, ok),
            write(99, 150, Outcome::Unknown),
            write(120, 160, Outcome::Refused),
            write(101, 400, ok),
            write(390, 450, ok),
        ];
        assert_eq!(
            measure_stall(&writes, 100, 100),
            FailoverStall { next_us: 300, gap_us: 290, slowest_us: 299, failed: 2, writes: 5 }
        );
        assert_eq!(
            measure_stall(&writes[..2], 100, 102),
            FailoverStall { next_us: u64::MAX, gap_us: 10, slowest_us: 15, failed: 0, writes: 1 }
        );
    }
}
