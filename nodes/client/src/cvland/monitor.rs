//! Wakes `cvlan-ctrl` when the status changes, so that it need not poll a machine that serves no others.

use super::Daemon;
use super::dns::CaptureReport;
use super::ssh::SyncLease;
use crate::ssh::RedirectState;
use cvlan_link::local::{PeerState, Status, StatusQuery, Warning};
use cvlan_tunnel::Tunnel;
use std::time::Instant;
use tokio::sync::watch;

/// The last health check's status, without what changes all the time. `None` once it is outdated.
pub(super) type CheckedStatus = watch::Sender<Option<Status>>;

/// What a local connection needs of the health checks.
#[derive(Clone)]
pub(super) struct Monitor {
    checked: CheckedStatus,
    sync_lease: SyncLease,
}

/// The results of other tasks that the tick or the health report depends on.
pub(super) struct TaskReports {
    warnings: [watch::Receiver<Vec<Warning>>; 3],
    capture: watch::Receiver<CaptureReport>,
    ssh: watch::Receiver<RedirectState>,
}

impl Monitor {
    pub async fn wait_for_change(&self) {
        let _ = self.checked.subscribe().wait_for(Option::is_none).await;
    }

    /// Call this when the connection of the health checks has closed. It also frees the connection that waits for a change.
    pub fn end(&self) {
        self.checked.send_replace(None);
        self.sync_lease.shorten();
    }
}

impl TaskReports {
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        let [forwarding, coexistence, host_guard] = &mut self.warnings;
        tokio::select! {
            Ok(()) = forwarding.changed() => {}
            Ok(()) = coexistence.changed() => {}
            Ok(()) = host_guard.changed() => {}
            Ok(()) = self.capture.changed() => {}
            Ok(()) = self.ssh.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl<T: Tunnel> Daemon<T> {
    pub(super) fn monitor(&self) -> Monitor {
        Monitor { checked: self.checked_status.clone(), sync_lease: self.ssh.sync_lease.clone() }
    }

    pub(super) fn task_reports(&self) -> TaskReports {
        TaskReports {
            warnings: [
                self.forwarding_warnings.clone(),
                self.coexistence.warnings.subscribe(),
                self.host_guard.warnings.subscribe(),
            ],
            capture: self.dns.report.subscribe(),
            ssh: self.ssh.state.subscribe(),
        }
    }

    /// Returns false if the machine must be polled. The faults of a router decide a failover, and the host of a DNS server probes it.
    /// Userspace mode has no event for a full connection table.
    pub(super) fn signals_changes(&self) -> bool {
        let is_router = self.map.read().own().is_some_and(|own| {
            [&own.networks, &own.networks_plain, &own.networks_standby]
                .iter()
                .any(|it| it.is_some())
                || own.translations.is_some()
        });
        !is_router && !self.dns.server.has_own_server() && self.stack.is_none()
    }

    pub(super) async fn answer_status(&mut self, query: StatusQuery, now: Instant) -> Status {
        match query {
            StatusQuery { is_synced: true, is_health_check: true, .. } => {
                self.ssh.sync_lease.hold()
            }
            StatusQuery { is_synced: true, .. } => self.ssh.sync_lease.renew(),
            StatusQuery { is_health_check: true, .. } => self.ssh.sync_lease.shorten(),
            StatusQuery { .. } => {}
        }
        self.update_admission();
        // This comes first, so that a change during the reply is signalled.
        if query.is_health_check && self.signals_changes() {
            self.checked_status.send_replace(Some(self.stable_status(now).await));
        }
        self.status(query, now).await
    }

    /// Call this after each tick.
    pub(super) async fn signal_change(&mut self, now: Instant) {
        if self.checked_status.borrow().is_none() {
            return;
        }
        self.update_admission();
        let status = self.stable_status(now).await;
        self.checked_status.send_if_modified(|it| it.take_if(|it| *it != status).is_some());
    }

    async fn stable_status(&self, now: Instant) -> Status {
        let query = StatusQuery { without_peers: true, ..StatusQuery::default() };
        let mut status = self.status(query, now).await;
        for gateway in &mut status.peers {
            *gateway =
                PeerState { path: std::mem::take(&mut gateway.path), ..PeerState::default() };
        }
        status.udp_relays.iter_mut().for_each(|relay| relay.round_trip_us = 0);
        status.dns.iter_mut().for_each(|dns| (dns.queries, dns.dropped) = (0, 0));
        status.down.iter_mut().for_each(|down| down.remaining_s = None);
        status
    }
}
