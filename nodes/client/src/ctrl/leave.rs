//! Removes this machine from its CVLAN, with or without a running control daemon.

use super::cvland_client::CvlandInfo;
use super::cvland_client::identify;
use super::flows::{LEAVE_FLUSH_TIMEOUT, LastDelivery};
use super::login::remove_web_url;
use super::names::{HostsFile, HostsUpdater, remove_names, remove_written_blocks};
use super::removal::{LEAVE_TIMEOUT, RemovalClient};
use super::run::down;
use super::status::{DaemonLocation, SERVICE_STATE_DIR, Status};
use super::{CtrlRequest, RESPONSE_TIMEOUT};
use crate::cvland::{read_service_tunnel, remove_service_tunnel};
use crate::{removal_mark, state_file};
use anyhow::Context;
use cvlan_link::local::Client;
use cvlan_link::store::Store;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Maximum time to wait for the daemon to exit.
const EXIT_TIMEOUT: Duration =
    Duration::from_secs(10).saturating_add(LEAVE_FLUSH_TIMEOUT).saturating_add(LEAVE_TIMEOUT);

/// Otherwise `cvland` would bring the tunnel up again at its next start.
const CVLAND_REQUIRED: &str = "start cvland, then try again";

/// Returns false if the machine is not enrolled, and has no tunnel left.
pub async fn leave(daemon: &DaemonLocation) -> anyhow::Result<bool> {
    if has_service_failed(daemon).await? {
        let had_tunnel = remove_failed_service().await?;
        return Ok(remove_identity(daemon).await? || had_tunnel);
    }
    if let Some(left) = request_leave(daemon).await? {
        return Ok(left);
    }
    if Store::open_read_only(&daemon.state_dir)?.is_none() {
        return Ok(false);
    }

    // This fails while an unresponsive daemon is still running.
    let is_enrolled = Store::open(&daemon.state_dir)?.identity()?.is_some();
    let cvland = daemon.cvland_socket()?;
    let (mut client, info) = match identify(&cvland).await {
        Err(_) if !is_enrolled => return Ok(false),
        found => found.context(CVLAND_REQUIRED)?,
    };
    let had_tunnel = !client.status().await?.checkpoint.is_empty();
    drop(client);
    let delivery = LastDelivery::new(&Store::open(&daemon.state_dir)?, "");
    if let Some(delivery) = delivery {
        delivery.run(&cvland, LEAVE_FLUSH_TIMEOUT).await;
    }

    // Also remove the hosts block of an older version, which did not record where it wrote.
    down(&cvland, &HostsUpdater::new(&HostsFile::System, &info)).await;
    Ok(remove_identity(daemon).await? || had_tunnel)
}

/// Returns `None` if the control daemon does not respond.
async fn request_leave(daemon: &DaemonLocation) -> anyhow::Result<Option<bool>> {
    let status = daemon.request::<Status>(CtrlRequest::Status).await?;
    if status.is_some_and(|status| !status.node_id.is_empty() && status.data_plane.is_none()) {
        Client::connect(&daemon.cvland_socket()?).await.context(CVLAND_REQUIRED)?;
    }

    let socket = daemon.ctrl_socket()?;
    let Some(left) = daemon.request::<bool>(CtrlRequest::Leave).await? else { return Ok(None) };
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while left && Client::connect(&socket).await.is_ok() {
        anyhow::ensure!(Instant::now() < deadline, "cvlan-ctrl did not exit; check its log");
        sleep(Duration::from_millis(50)).await;
    }
    remove_web_url(&daemon.state_dir);
    Ok(Some(left))
}

/// Returns false if the machine is not enrolled.
async fn remove_identity(daemon: &DaemonLocation) -> anyhow::Result<bool> {
    if Store::open_read_only(&daemon.state_dir)?.is_none() {
        return Ok(false);
    }
    let mut store = Store::open(&daemon.state_dir)?;
    let Some(removal) = RemovalClient::new(&store)? else { return Ok(false) };
    store.leave()?;
    remove_web_url(&daemon.state_dir);
    // Root writes to no path that another user has recorded.
    if !state_file::is_foreign(&daemon.state_dir) {
        remove_written_blocks(&mut store)?;
    }
    if removal.request_removal().await {
        store.record_removal(removal.node)?;
    }
    Ok(true)
}

/// Returns true if this process can stop the systemd units, and their `cvland` does not respond.
async fn has_service_failed(daemon: &DaemonLocation) -> anyhow::Result<bool> {
    if !daemon.can_manage_service() || daemon.status().await?.data_plane.is_some() {
        return Ok(false);
    }
    if Store::open_read_only(&daemon.state_dir)?.is_none() {
        return Ok(read_service_tunnel().is_some());
    }
    let reply = timeout(RESPONSE_TIMEOUT, identify(&daemon.cvland_socket()?)).await;
    Ok(!matches!(reply, Ok(Ok(_))))
}

/// Stops both units, and removes their names, tunnel and block. Returns false if they had no tunnel.
async fn remove_failed_service() -> anyhow::Result<bool> {
    let status = Command::new("systemctl")
        .args(["stop", "cvlan-ctrl", "cvland"])
        .status()
        .context("systemctl")?;
    anyhow::ensure!(status.success(), "cannot stop cvlan-ctrl and cvland");
    // The unit may have another state directory than this process assumes.
    removal_mark::set();

    // After `cvland --clean-up` the device is unknown. The agent of a second CVLAN restores its own names.
    if let Some((ifname, listen_port)) = read_service_tunnel() {
        let info = CvlandInfo { listen_port, ifname, ..CvlandInfo::default() };
        HostsUpdater::new(&HostsFile::System, &info).remove();
    } else if let Err(error) = remove_names(Path::new(SERVICE_STATE_DIR)) {
        tracing::warn!(
            "cannot remove names from /etc/hosts: {error}; delete the CVLAN's lines from that \
             file by hand"
        );
    }
    remove_service_tunnel().await
}

/// Returns true if a controller removed this node when the machine left.
pub fn is_node_removed(daemon: &DaemonLocation, node_id: &str) -> bool {
    let store = Store::open_read_only(&daemon.state_dir).ok().flatten();
    let stored = store.zip(node_id.parse().ok());
    stored.is_some_and(|(store, node)| store.is_removed(node).unwrap_or(false))
}
