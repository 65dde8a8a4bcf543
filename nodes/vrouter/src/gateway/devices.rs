//! Tracks which devices behind a gateway are connected, and reports that to a controller. Only
//! changes are reported, so thousands of devices in a steady state cost nothing.

use super::Gateway;
use cvlan_proto::v1::{DeviceNews, DevicesHeardRequest};
use serde::de::IgnoredAny;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

/// A device without a session for this long counts as offline. This keeps a phone that wakes up
/// occasionally from being reported each time.
const OFFLINE_AFTER: Duration = Duration::from_secs(300);
/// Changes are batched for this long.
const BATCH_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between the parts of a long report.
const NEXT_PART_DELAY: Duration = Duration::from_millis(200);
/// Interval for reporting all devices again, in case a controller has lost its data.
const FULL_REPORT_INTERVAL: Duration = Duration::from_secs(3_600);
/// Retry delay for an older controller that does not support device reports. It may be upgraded.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(600);
/// Lifetime of a session after its handshake. If VPP renews a session, only the age of the first is
/// known.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);
/// Maximum number of devices per report.
const DEVICES_MAX: usize = 1_000;

/// The presence of one gateway's devices, by node.
#[derive(Default)]
pub(super) struct Devices {
    presence: RefCell<Presence>,
    changed: Notify,
}

#[derive(Default)]
struct Presence {
    /// When this vrouter started tracking them.
    since: Option<Instant>,
    /// When each device was last seen, and whether it has a session.
    last: BTreeMap<Uuid, (Instant, bool)>,
    /// The state last reported; `None` until a controller has accepted a report.
    reported: Option<(Instant, BTreeMap<Uuid, bool>)>,
}

impl Presence {
    /// Records the result of a poll: each device with the age of its session.
    fn note_sessions(
        &mut self,
        now: Instant,
        devices: impl Iterator<Item = (Uuid, Option<Duration>)>,
    ) {
        let since = *self.since.get_or_insert(now);
        let mut last = BTreeMap::new();
        for (id, age) in devices {
            let before = self.last.get(&id).map_or(since, |(at, _)| *at);
            let at = match age {
                Some(age) if age <= SESSION_LIFETIME => {
                    now.checked_sub(age).unwrap_or(now).max(before)
                }
                Some(_) => now,
                None => before,
            };
            last.insert(id, (at, age.is_some()));
        }
        self.last = last;
        if self
            .reported
            .as_ref()
            .is_some_and(|(at, _)| now.duration_since(*at) >= FULL_REPORT_INTERVAL)
        {
            self.reported = None;
        }
    }

    /// Returns the unreported changes, up to the size of one report.
    fn changes(&self, now: Instant) -> Vec<DeviceNews> {
        let reported =
            |id: &Uuid| self.reported.as_ref().and_then(|(_, reported)| reported.get(id)).copied();
        let changed = self.last.iter().filter_map(|(id, (at, has_session))| {
            let idle = now.duration_since(*at);
            // The device may still have a session with the previously active vrouter.
            let online = match has_session {
                false if idle < OFFLINE_AFTER => return None,
                has_session => *has_session,
            };
            let silent_s = u32::try_from(idle.as_secs()).unwrap_or(u32::MAX);
            let device_change = || DeviceNews { node_id: id.to_string(), online, silent_s };
            (reported(id) != Some(online)).then(device_change)
        });
        changed.take(DEVICES_MAX).collect()
    }

    /// Marks these changes as accepted by a controller.
    fn mark_reported(&mut self, now: Instant, changes: &[DeviceNews]) {
        let (_, reported) = self.reported.get_or_insert_with(|| (now, BTreeMap::new()));
        reported
            .extend(changes.iter().filter_map(|it| Some((it.node_id.parse().ok()?, it.online))));
        reported.retain(|id, _| self.last.contains_key(id));
    }
}

impl Gateway {
    /// Records the result of a poll: each device with the age of its session.
    pub fn update_devices(&self, devices: impl Iterator<Item = (Uuid, Option<Duration>)>) {
        let mut presence = self.devices.presence.borrow_mut();
        if !self.should_forward() {
            *presence = Presence::default();
            return;
        }
        let now = Instant::now();
        presence.note_sessions(now, devices);
        // Until the vrouter has reported its version, a controller may assume an older one.
        let is_listed = self.common.list_at.get().is_some();
        if is_listed && (presence.reported.is_none() || !presence.changes(now).is_empty()) {
            self.devices.changed.notify_one();
        }
    }

    /// Reports device presence changes to a controller.
    pub async fn report_devices(&self) -> Infallible {
        loop {
            self.devices.changed.notified().await;
            if !self.should_forward() {
                continue;
            }
            let devices = self.devices.presence.borrow().changes(Instant::now());
            let pause = match self.send_devices(&devices).await {
                Ok(()) => {
                    self.devices.presence.borrow_mut().mark_reported(Instant::now(), &devices);
                    if devices.len() == DEVICES_MAX { NEXT_PART_DELAY } else { BATCH_INTERVAL }
                }
                Err((error, is_final)) => {
                    tracing::debug!(cvlan = %self.name(), "cannot report devices; will retry: {error}");
                    if is_final { UNSUPPORTED_RETRY_DELAY } else { BATCH_INTERVAL }
                }
            };
            sleep(pause).await;
        }
    }

    /// Sends a report to the first controller that accepts it. The error's flag is true if a retry
    /// would fail too.
    async fn send_devices(&self, devices: &[DeviceNews]) -> Result<(), (String, bool)> {
        let request = DevicesHeardRequest { devices: devices.to_vec() };
        let body = serde_json::to_vec(&request).map_err(|error| (error.to_string(), true))?;
        let path = format!("/vrouter/gateways/{}/devices", self.cvlan);
        let mut last_error = ("no controller URL".to_owned(), false);
        for url in self.common.urls().map_err(|error| (error.to_string(), false))? {
            match self.common.controller.post::<IgnoredAny>(&url, &path, body.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) => last_error = (error.to_string(), error.is_final()),
            }
        }
        Err(last_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_reported() {
        let (start, [phone, tablet]) = (Instant::now(), [1, 2].map(Uuid::from_u128));
        let mut presence = Presence::default();
        // At this second: the session ages of both devices, and the expected report.
        let mut at = |second: u64, ages: [Option<u64>; 2], wanted: &[(Uuid, bool, u32)]| {
            let now = start + Duration::from_secs(second);
            let ages = ages.map(|age| age.map(Duration::from_secs));
            presence.note_sessions(now, [phone, tablet].into_iter().zip(ages));
            let changes = presence.changes(now);
            let found: Vec<_> = changes
                .iter()
                .map(|it| (it.node_id.parse().unwrap(), it.online, it.silent_s))
                .collect();
            assert_eq!(found, wanted, "at second {second}");
            presence.mark_reported(now, &changes);
        };
        at(0, [None, None], &[]);
        at(10, [Some(2), None], &[(phone, true, 2)]);
        at(100, [Some(92), None], &[]);
        // Another vrouter may have seen the tablet until second 0.
        at(300, [Some(1), None], &[(tablet, false, 300)]);
        // A phone that wakes up occasionally is not reported again.
        at(500, [None, None], &[]);
        at(600, [Some(1), None], &[]);
        at(898, [None, None], &[]);
        at(899, [None, None], &[(phone, false, 300)]);
        // VPP only knows the age of the first session.
        at(1_200, [Some(250), None], &[(phone, true, 0)]);
        at(1_400, [None, None], &[]);
        at(1_500, [None, None], &[(phone, false, 300)]);
        at(3_500, [None, None], &[]);
        at(3_700, [None, None], &[(phone, false, 2_500), (tablet, false, 3_700)]);
    }
}
