//! Talks to the controllers for the SSH acceptors: checks of recent logins, and the records of attempts.

use super::Shared;
use crate::ssh::spool::Spool;
use crate::ssh::{CHECK_TIMEOUT, ControlRequest, control_socket, serve_acceptors};
use anyhow::{Context, Result};
use cvlan_link::controller::{ControllerClient, ControllerError, ControllerUrl};
use cvlan_link::local::{self, Reply, Request};
use cvlan_link::sync::SyncStatus;
use cvlan_proto::v1;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// Minimum time between two reports, so that a burst of logins shares one.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct SshControl {
    controller: ControllerClient,
    live: watch::Receiver<SyncStatus>,
    spooled: Arc<Notify>,
}

pub(super) async fn serve(
    shared: &Shared,
    controller: &ControllerClient,
    spool: Spool<'_>,
    cvland_socket: &Path,
) -> Infallible {
    let live = shared.live.clone();
    let control = SshControl { controller: controller.clone(), live, spooled: Arc::default() };
    tokio::select! {
        never = control.accept(cvland_socket) => never,
        never = control.deliver(spool) => never,
    }
}

impl SshControl {
    async fn accept(&self, cvland_socket: &Path) -> Infallible {
        let listener = match local::listen(&control_socket(cvland_socket)) {
            Ok(listener) => listener,
            Err(error) => {
                tracing::warn!(
                    "cannot open the SSH control socket, so SSH rules with --check allow no \
                     login: {error}; fix that, then restart cvlan-ctrl"
                );
                return std::future::pending().await;
            }
        };
        let control = self.clone();
        serve_acceptors(listener, move |request| control.clone().respond(request)).await
    }

    async fn respond(self, request: Request) -> Reply {
        let Request::Query(json) = request else { return Reply::unknown() };
        match serde_json::from_str(&json) {
            Ok(ControlRequest::Check(source)) => {
                let check = self.check(source).await;
                let check = check.inspect_err(|error| {
                    tracing::warn!(
                        "cannot ask a controller whether an SSH user has logged in recently, so \
                     rules with --check refuse this login: {error:#}; see `cvlancli status`"
                    )
                });
                Reply::json_response(&check.ok())
            }
            Ok(ControlRequest::Deliver) => {
                self.spooled.notify_one();
                Reply::json_response(&())
            }
            Err(_) => Reply::unknown(),
        }
    }

    fn connected_url(&self) -> Result<ControllerUrl> {
        let live = self.live.borrow();
        live.url.parse().ok().filter(|_| live.connected).context("no controller is connected")
    }

    async fn check(&self, source: Uuid) -> Result<v1::SshCheck> {
        let url = self.connected_url()?;
        let body = serde_json::to_vec(&v1::SshCheckRequest { source_id: source.to_string() })?;
        Ok(timeout(CHECK_TIMEOUT, self.controller.post(&url, "/client/ssh/check", body)).await??)
    }

    async fn deliver(&self, spool: Spool<'_>) -> Infallible {
        let mut live = self.live.clone();
        loop {
            let _ = live.wait_for(|live| live.connected).await;
            match self.deliver_batch(&spool).await {
                Ok(true) => sleep(REPORT_INTERVAL).await,
                Ok(false) => self.spooled.notified().await,
                Err(error) => {
                    tracing::warn!(
                        "cannot report SSH logins yet: {error:#}; cvlan-ctrl keeps the records \
                         and retries"
                    );
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Returns false if the spool is empty.
    async fn deliver_batch(&self, spool: &Spool<'_>) -> Result<bool> {
        let batch = spool.read_batch();
        if batch.attempts.is_empty() {
            return Ok(false);
        }
        let url = self.connected_url()?;
        let body = serde_json::to_vec(&v1::SshLoginsRequest { attempts: batch.attempts.clone() })?;
        match self.controller.post_bytes(&url, "/client/ssh/logins", "application/json", body).await
        {
            // An invalid batch must not block the later ones.
            Err(error @ ControllerError::Problem { status: 400 | 422, .. }) => {
                tracing::warn!(
                    "discarded {} SSH login records, because the controller rejected them as \
                     invalid: {error}; the controllers have no record of these logins, so look \
                     for them in this machine's journal",
                    batch.attempts.len()
                );
            }
            result => result?,
        }
        batch.remove()?;
        Ok(true)
    }
}
