//! Requests to the daemons about SSH.

use crate::ssh::spool::Spool;
use crate::ssh::{
    CHECK_TIMEOUT, ControlRequest, GrantRequest, RedirectState, SourceAccess, control_socket,
    grant_socket,
};
use anyhow::{Context, Result, ensure};
use cvlan_link::local::Client;
use cvlan_proto::v1;
use cvlan_system::tcp_sockets::TcpEnds;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use uuid::Uuid;

const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub struct AgentPaths {
    pub cvland_socket: PathBuf,
    /// The state directory of `cvlan-ctrl`.
    pub state_dir: PathBuf,
}

impl AgentPaths {
    pub(super) async fn look_up(&self, address: IpAddr) -> Result<Option<SourceAccess>> {
        query(&grant_socket(&self.cvland_socket), GrantRequest::Lookup(address)).await
    }

    /// Fails unless the node, or its gateway, confirms the connection.
    pub(super) async fn require_vouching(&self, node: Uuid, ends: TcpEnds) -> Result<()> {
        let request = GrantRequest::Vouch { node, client: ends.client, server: ends.server.ip() };
        let verdict: Option<bool> = query(&grant_socket(&self.cvland_socket), request).await?;
        let is_confirmed = verdict.context(
            "the client's agent or gateway did not confirm who opened this connection; check that \
             the agent or gateway is running, and has version 0.5 or later",
        )?;
        ensure!(
            is_confirmed,
            "the node {node} has not opened this connection itself; it may come from a container \
             or a host behind that node"
        );
        Ok(())
    }

    pub(super) async fn suspend_redirect(&self, problem: &anyhow::Error) -> Result<()> {
        query(&grant_socket(&self.cvland_socket), GrantRequest::Suspend(format!("{problem:#}")))
            .await
    }

    pub(super) async fn refresh_redirect(&self) -> Result<RedirectState> {
        let state = query(&grant_socket(&self.cvland_socket), GrantRequest::Refresh).await;
        state.context("cvland is stopped or outdated; run `systemctl restart cvland`")
    }

    /// Returns `None` unless a controller responds in time.
    pub(super) async fn check(&self, source: Uuid) -> Option<v1::SshCheck> {
        let socket = control_socket(&self.cvland_socket);
        timeout(CHECK_TIMEOUT, query(&socket, ControlRequest::Check(source))).await.ok()?.ok()?
    }

    /// Spools the attempt. The returned task notifies `cvlan-ctrl`, which also reads the spool when it starts.
    pub(super) fn report(&self, server: Uuid, attempt: &v1::SshAttempt) -> JoinHandle<Result<()>> {
        if let Err(error) = (Spool { state_dir: &self.state_dir, server }).add(attempt) {
            tracing::warn!(
                "cannot save the record of an SSH login attempt: {error}; the controllers will \
                 not list this attempt, so look for it in this machine's journal"
            );
        }
        let socket = control_socket(&self.cvland_socket);
        tokio::spawn(async move { query(&socket, ControlRequest::Deliver).await })
    }
}

async fn query<T: DeserializeOwned>(socket: &Path, request: impl Serialize) -> Result<T> {
    let reply = async { Client::connect(socket).await?.query(&request).await };
    Ok(timeout(REPLY_TIMEOUT, reply).await??)
}
