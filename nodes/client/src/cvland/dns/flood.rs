//! Moves UDP queries to a [`QueryDevice`] during a flood. In the tunnel's own queue they would displace its traffic.
//!
//! The device exists only then. Other machines keep a single interface, on which `tcpdump` shows their queries.

use cvlan_link::local::Warning;
use cvlan_system::dns_capture::QueryDevice;
use cvlan_system::interfaces::interface_exists;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// A flood is this many packets within [`BURST_TIME`]: a quarter of the tunnel's queue, at 5,000 a second.
const BURST_PACKETS: u64 = 125;
const BURST_TIME: Duration = Duration::from_millis(25);
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// The device is removed after this many intervals without a flood.
const CALM_INTERVALS: u32 = 60;

#[derive(Default)]
pub(super) struct FloodDetector {
    packets: AtomicU64,
    bursts: AtomicU64,
    burst_started: Mutex<Option<Instant>>,
    detected: Notify,
    /// Set for a minute after a flood that could not be moved.
    pub warning: Mutex<Option<Warning>>,
}

impl FloodDetector {
    /// Call for each UDP packet to port 53. It reads the clock once per burst.
    pub fn record(&self) {
        if self.packets.fetch_add(1, Relaxed).is_multiple_of(BURST_PACKETS) {
            let now = Instant::now();
            let started = self.burst_started.lock().replace(now);
            if started.is_some_and(|started| now.duration_since(started) <= BURST_TIME) {
                self.bursts.fetch_add(1, Relaxed);
                self.detected.notify_one();
            }
        }
    }

    /// Rises only during a flood.
    pub fn bursts(&self) -> u64 {
        self.bursts.load(Relaxed)
    }

    /// Returns true if there was a burst since the last call.
    async fn take_detected(&self) -> bool {
        timeout(Duration::ZERO, self.detected.notified()).await.is_ok()
    }

    /// Calls `repair` regularly, until the flood has ended or the call fails.
    async fn wait_for_end(&self, mut repair: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        let mut calm = 0;
        while calm < CALM_INTERVALS {
            sleep(REPAIR_INTERVAL).await;
            repair()?;
            calm = if self.take_detected().await { 0 } else { calm + 1 };
        }
        Ok(())
    }
}

/// Runs for the tunnel with this device and UDP port. Never returns.
pub(super) async fn isolate_floods(
    detector: Arc<FloodDetector>,
    ifname: String,
    port: u16,
    receive: impl Fn(&[u8]) + Clone + Send + 'static,
) {
    QueryDevice::clean_up(&ifname);
    loop {
        detector.detected.notified().await;
        let result = match QueryDevice::open(&ifname, port, receive.clone()) {
            Ok(mut device) => {
                tracing::info!("more than 5,000 DNS queries/s; moved them to {}", device.name());
                detector.wait_for_end(|| device.repair()).await
            }
            Err(_) if !interface_exists(&ifname) => continue,
            Err(error) => {
                let detail = format!(
                    "cannot move a flood of DNS queries to a separate interface ({error}), so the \
                     flood may slow the tunnel; load the kernel modules sch_ingress, cls_u32 and \
                     act_mirred, and check that {ifname} has no `ingress` qdisc"
                );
                tracing::warn!("{detail}");
                let code = "dns_flood_not_isolated".to_owned();
                *detector.warning.lock() = Some(Warning { code, detail, ..Warning::default() });
                sleep(REPAIR_INTERVAL * CALM_INTERVALS).await;
                *detector.warning.lock() = None;
                detector.take_detected().await;
                continue;
            }
        };
        match result {
            Ok(()) => tracing::info!("the flood of DNS queries has ended"),
            Err(error) => tracing::warn!(
                "cannot keep a flood of DNS queries off {ifname} any longer: {error}; the flood \
                 may slow the tunnel, and cvland retries if it continues"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn send(detector: &FloodDetector, per_ms: u64, length: Duration) {
        for _ in 0..length.as_millis() {
            (0..per_ms).for_each(|_| detector.record());
            sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_starts_at_5000_packets_a_second() {
        for (per_ms, is_flood) in [(4, false), (5, true)] {
            let detector = FloodDetector::default();
            send(&detector, per_ms, Duration::from_secs(1)).await;
            assert_eq!(detector.take_detected().await, is_flood, "{per_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_ends_a_minute_after_its_last_burst() {
        let (detector, started, mut repairs) = (FloodDetector::default(), Instant::now(), 0);
        let ending = detector.wait_for_end(|| {
            repairs += 1;
            Ok(())
        });
        let burst = async {
            sleep(Duration::from_millis(49_500)).await;
            send(&detector, 500, Duration::from_millis(1)).await;
        };
        tokio::join!(ending, burst).0.unwrap();
        assert_eq!((started.elapsed().as_secs(), repairs), (110, 110));
    }
}
