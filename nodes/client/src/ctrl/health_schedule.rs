//! Decides when the control daemon checks the machine's health: each second while it is alert, and else after an event or a tick.

use super::Shared;
use cvlan_link::local::{Client, StatusQuery};
use cvlan_link::sync::SyncStatus;
use cvlan_system::changes::ClockWatch;
use cvlan_system::tick::{self, Deadline};
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Minimum time between two checks. It also lets the data daemon apply the changes that the machine had missed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two path summaries.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(20);

pub(super) struct HealthSchedule<'a> {
    shared: &'a Shared,
    socket: &'a Path,
    live: watch::Receiver<SyncStatus>,
    map: watch::Receiver<()>,
    authorities: watch::Receiver<()>,
    clock: ClockWatch,
    /// It outlasts the checks, because it has a connection to the data daemon.
    cvland_changed: Pin<Box<dyn Future<Output = ()> + 'a>>,
    tick: Deadline,
    summarised_at: Instant,
    /// The last check has confirmed that the machine is synced.
    was_synced: bool,
    /// The machine may have been suspended before the last check.
    pub has_resumed: bool,
}

impl<'a> HealthSchedule<'a> {
    pub fn new(shared: &'a Shared, socket: &'a Path) -> Self {
        Self {
            shared,
            socket,
            live: shared.live.clone(),
            map: shared.map_changed.subscribe(),
            authorities: shared.store.borrow().watch_authorities(),
            clock: ClockWatch::default(),
            cvland_changed: Box::pin(wait_for_cvland(socket)),
            tick: Deadline::after(tick::INTERVAL),
            summarised_at: Instant::now(),
            was_synced: false,
            has_resumed: false,
        }
    }

    /// Waits until a check is due, and returns its query. `is_quiet`: the last check has found no reason to poll.
    pub async fn next_query(&mut self, is_quiet: bool) -> StatusQuery {
        let earliest = Instant::now() + POLL_INTERVAL;
        let SyncStatus { connected, is_caught_up: mut was_caught_up, .. } =
            *self.live.borrow_and_update();
        self.has_resumed = false;
        // A stream catches up without an event.
        if is_quiet && connected == self.was_synced {
            tokio::select! {
                () = self.tick.wait() => {}
                () = &mut self.cvland_changed => self.cvland_changed = Box::pin(wait_for_cvland(self.socket)),
                () = self.shared.health_changed.notified() => {}
                () = self.clock.changed() => self.has_resumed = true,
                Ok(()) = self.live.changed() => was_caught_up = false,
                Ok(()) = self.authorities.changed() => {}
                // A hung data daemon is reported as soon as it misses a change.
                Ok(()) = self.map.changed() => {}
            }
        }
        sleep_until(earliest).await;
        self.map.mark_unchanged();

        let is_tick = self.tick.is_over();
        if is_tick {
            self.tick = Deadline::after(tick::INTERVAL);
        }
        self.was_synced = was_caught_up && self.live.borrow().is_caught_up;
        let without_peers = self.summarised_at.elapsed() < SUMMARY_INTERVAL;
        StatusQuery { without_peers, is_synced: self.was_synced, is_health_check: true, is_tick }
    }

    pub fn record_summary(&mut self) {
        self.summarised_at = Instant::now();
    }
}

/// A failure also calls for a check.
async fn wait_for_cvland(socket: &Path) {
    if let Ok(mut client) = Client::connect(socket).await {
        let _ = client.wait_for_change().await;
    }
}
