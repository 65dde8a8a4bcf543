//! The status socket, which every local user may read.
//!
//! The daemon writes the status as JSON and closes the connection. It reads nothing there, so a user cannot change
//! anything. Root's tools use the control socket, and never wait for these clients.

use super::{CtrlRequest, RESPONSE_TIMEOUT};
use anyhow::Context;
use cvlan_link::local::{self, Client, FRAME_MAX, LocalError};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

/// A status is cached for this long, because collecting it may require a request to a controller.
const CACHE_LIFETIME: Duration = Duration::from_millis(500);
/// A client that does not read is disconnected after this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after each connection limits the load that a user can cause.
pub(super) const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the status socket's path: `ctrl.status` beside `ctrl.sock`.
pub(super) fn socket_path(ctrl_socket: &Path) -> PathBuf {
    ctrl_socket.with_extension("status")
}

/// Creates a socket to which every local user may connect.
pub(super) fn listen_public(path: &Path) -> Result<UnixListener, LocalError> {
    let listener = local::listen(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Serves the status that the daemon returns on its control socket.
pub(super) async fn serve(ctrl_socket: &Path) -> Infallible {
    let listener = match listen_public(&socket_path(ctrl_socket)) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(
                "cannot open the status socket, so other users cannot read the status: {error}; \
                 use sudo, or restart cvlan-ctrl"
            );
            return std::future::pending().await;
        }
    };
    let mut cache: Option<(Instant, Vec<u8>)> = None;
    loop {
        if let Ok((mut client, _)) = listener.accept().await {
            if cache.as_ref().is_none_or(|(at, _)| at.elapsed() >= CACHE_LIFETIME) {
                let json = collect(ctrl_socket).await.unwrap_or_default();
                cache = Some((Instant::now(), json));
            }
            if let Some((_, json)) = &cache {
                let _ = timeout(WRITE_TIMEOUT, client.write_all(json)).await;
            }
        }
        sleep(ACCEPT_INTERVAL).await;
    }
}

async fn collect(ctrl_socket: &Path) -> Option<Vec<u8>> {
    let ask =
        async { Client::connect(ctrl_socket).await?.query::<Value>(&CtrlRequest::Status).await };
    serde_json::to_vec(&timeout(RESPONSE_TIMEOUT, ask).await.ok()?.ok()?).ok()
}

/// Reads the status as a user who may not use the control socket.
pub(super) async fn read<T: DeserializeOwned>(ctrl_socket: &Path) -> anyhow::Result<T> {
    let read = async {
        let stream = UnixStream::connect(socket_path(ctrl_socket)).await.ok()?;
        let mut json = Vec::new();
        stream.take(FRAME_MAX as u64).read_to_end(&mut json).await.ok()?;
        serde_json::from_slice::<T>(&json).ok()
    };
    timeout(READ_TIMEOUT, read).await.ok().flatten().context(
        "cvlan-ctrl is not responding, and only root may read its saved state; run the command with sudo",
    )
}
