//! Fetches the URLs of all controllers and the trusted certificate authorities.
//!
//! Each discovery is a TLS connection of its own. An agent that fails over therefore omits it if heartbeats have just
//! confirmed its list: the other controllers are busy enough with the streams of a whole fleet.

use crate::controller::{ControllerClient, ControllerUrl};
use crate::store::StoreError;
use cvlan_base::sync::{DEAD_TIMEOUT_MS, HEARTBEAT_MS, pins_checksum, urls_checksum};
use cvlan_proto::v1;
use serde::Deserialize;
use std::cell::{Cell, RefCell};
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

/// Interval between controller discoveries. The last quarter is jittered, so that a fleet does not
/// ask at once.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// All machines learn of a controller change within one heartbeat. They spread their discovery
/// requests over this period.
const DISCOVERY_SPREAD: Duration = Duration::from_secs(20);
/// The delay after a failed discovery starts at that period, and doubles up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a heartbeat vouches for the list: long enough to detect a dead stream and open another.
const CONFIRMATION_TTL: Duration = Duration::from_millis(DEAD_TIMEOUT_MS + HEARTBEAT_MS);

// Parsed leniently: a newer controller may send more fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Discovered {
    controllers: Vec<String>,
    ca: Option<v1::CaPins>,
}

/// The last response that the agent has stored.
#[derive(Clone, Copy)]
struct Stored {
    checksum: u32,
    next_discovery: Instant,
    /// When a heartbeat had this checksum, if the last heartbeat did. Unlike an `Instant`, it ages during a suspend.
    confirmed: Option<SystemTime>,
}

/// What the agent has discovered.
#[derive(Default)]
pub(super) struct Discovery {
    /// The controllers discovered on this connection.
    urls: RefCell<Vec<ControllerUrl>>,
    stored: Cell<Option<Stored>>,
    /// The checksum that needs no discovery on this connection; `None` before the first response.
    pub(super) checksum: Cell<Option<u32>>,
    /// Signalled when the set of controllers has changed.
    pub(super) changed: Notify,
}

impl Discovery {
    /// The state for the next connection. It is empty unless a recent heartbeat has confirmed the stored response.
    pub(super) fn resumed(&self, now: SystemTime) -> Self {
        let is_recent =
            |confirmed| now.duration_since(confirmed).is_ok_and(|age| age < CONFIRMATION_TTL);
        let stored = self.stored.get().filter(|it| it.confirmed.is_some_and(is_recent));
        Self {
            stored: Cell::new(stored),
            checksum: Cell::new(stored.map(|it| it.checksum)),
            ..Self::default()
        }
    }

    pub(super) fn take_urls(&self) -> Vec<ControllerUrl> {
        self.urls.take()
    }

    /// Compares with the checksum in a heartbeat. Older controllers send none.
    pub(super) fn compare(&self, reported: Option<u32>) {
        let Some(reported) = reported.filter(|checksum| *checksum != 0) else { return };
        self.stored.set(self.stored.get().map(|stored| Stored {
            confirmed: (stored.checksum == reported).then(SystemTime::now),
            ..stored
        }));

        // Trigger discovery only once. It has its own retries.
        if self.checksum.get().is_some_and(|known| known != reported) {
            self.checksum.set(Some(reported));
            self.changed.notify_one();
        }
    }

    /// Discovers controllers unless they are known, then on each change, and periodically. Returns only if the local
    /// state fails.
    pub(super) async fn run(
        &self,
        (controller, tenant): (&ControllerClient, &str),
        url: &ControllerUrl,
        persist: impl Fn(&[ControllerUrl], Option<&v1::CaPins>) -> Result<(), StoreError>,
    ) -> StoreError {
        let path = format!("/client/discover?tenant={tenant}");
        let discover = || async {
            let response = controller.get::<Discovered>(url, &path).await;
            let found = response.inspect_err(|error| tracing::debug!(%url, "discover: {error}"));
            let Ok(found) = found else { return Ok(None) };

            let urls = Vec::from_iter(found.controllers.iter().filter_map(|url| url.parse().ok()));
            persist(&urls, found.ca.as_ref())?;
            self.urls.replace(urls);
            Ok(Some(urls_checksum(&found.controllers) ^ pins_checksum(found.ca.as_ref())))
        };
        self.repeat(discover).await
    }

    /// `discover` returns the checksum of the response that it has stored; `None` without a response.
    async fn repeat<F>(&self, discover: impl Fn() -> F) -> StoreError
    where
        F: Future<Output = Result<Option<u32>, StoreError>>,
    {
        if let Some(stored) = self.stored.get() {
            self.wait_until_due(stored.next_discovery).await;
        }
        let mut retry_delay = DISCOVERY_SPREAD;
        loop {
            let next_discovery = match discover().await {
                Ok(Some(checksum)) => {
                    retry_delay = DISCOVERY_SPREAD;
                    self.record(checksum)
                }
                Ok(None) => {
                    let delay = retry_delay - random_fraction_of(retry_delay / 2);
                    retry_delay = RETRY_DELAY_MAX.min(2 * retry_delay);
                    Instant::now() + delay
                }
                Err(error) => return error,
            };
            self.wait_until_due(next_discovery).await;
        }
    }

    async fn wait_until_due(&self, next_discovery: Instant) {
        tokio::select! {
            () = sleep_until(next_discovery) => {}
            () = self.changed.notified() => sleep(random_fraction_of(DISCOVERY_SPREAD)).await,
        }
    }

    /// Returns the time of the next discovery.
    fn record(&self, checksum: u32) -> Instant {
        let next_discovery =
            Instant::now() + DISCOVERY_INTERVAL - random_fraction_of(DISCOVERY_INTERVAL / 4);
        self.checksum.set(Some(checksum));
        self.stored.set(Some(Stored { checksum, next_discovery, confirmed: None }));
        next_discovery
    }
}

/// Returns a random fraction of a duration.
fn random_fraction_of(max: Duration) -> Duration {
    max.mul_f64(f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_discovers_unless_a_heartbeat_has_just_confirmed_the_list() {
        for (case, heartbeats, offline, is_known) in [
            ("confirmed", &[7][..], Duration::from_millis(DEAD_TIMEOUT_MS), true),
            ("no heartbeat yet", &[], Duration::ZERO, false),
            ("an older controller", &[0], Duration::ZERO, false),
            ("a change whose discovery has failed", &[7, 8, 8], Duration::ZERO, false),
            ("a long outage", &[7], CONFIRMATION_TTL, false),
        ] {
            let first = Discovery::default();
            first.record(7);
            heartbeats.iter().for_each(|checksum| first.compare(Some(*checksum)));

            let next = first.resumed(SystemTime::now() + offline);
            assert_eq!(next.stored.get().is_some(), is_known, "{case}");
            next.compare(Some(9));
            let change = timeout(DISCOVERY_SPREAD, next.changed.notified()).await;
            assert_eq!(change.is_ok(), is_known, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_discovery_is_repeated_until_it_succeeds() {
        let attempts = Cell::new(0);
        let discover = || {
            attempts.set(attempts.get() + 1);
            std::future::ready(Ok((attempts.get() > 2).then_some(7)))
        };
        let first = Discovery::default();
        timeout(4 * DISCOVERY_SPREAD, first.repeat(discover)).await.unwrap_err();
        assert_eq!((attempts.get(), first.checksum.get()), (3, Some(7)));

        first.compare(Some(7));
        let next = first.resumed(SystemTime::now());
        timeout(DISCOVERY_INTERVAL / 2, next.repeat(discover)).await.unwrap_err();
        assert_eq!(attempts.get(), 3, "a failover needs none");
        timeout(DISCOVERY_INTERVAL / 2, next.repeat(discover)).await.unwrap_err();
        assert_eq!(attempts.get(), 4, "the daily one is still due");
    }
}
