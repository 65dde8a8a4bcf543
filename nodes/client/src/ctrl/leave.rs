//! Removes this machine from its CVLAN, with or without a running control daemon.

use super::CtrlRequest;
use super::cvland_client::CvlandInfo;
use super::cvland_client::identify;
use super::login::remove_web_url;
use super::names::{HostsFile, HostsUpdater, remove_written_blocks};
use super::removal::{LEAVE_TIMEOUT, RemovalClient};
use super::run::down;
use super::status::DaemonLocation;
use super::status::SERVICE_STATE_DIR;
use crate::cvland::{read_service_tunnel, remove_service_tunnel};
use crate::state_file;
use anyhow::Context;
use cvlan_link::local::Client;
use cvlan_link::store::Store;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum time to wait for the daemon to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10).saturating_add(LEAVE_TIMEOUT);

/// Returns false if the machine is not enrolled.
pub async fn leave(daemon: &DaemonLocation) -> anyhow::Result<bool> {
    let stopped = stop_failed_service(daemon).await?;
    let socket = daemon.ctrl_socket()?;
    if let Some(left) = daemon.request::<bool>(CtrlRequest::Leave).await? {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while left && Client::connect(&socket).await.is_ok() {
            anyhow::ensure!(Instant::now() < deadline, "cvlan-ctrl did not exit; check its log");
            sleep(Duration::from_millis(50)).await;
        }
        remove_web_url(&daemon.state_dir);
        return Ok(left);
    }
    if Store::open_read_only(&daemon.state_dir)?.is_none() {
        return Ok(false);
    }
    // This fails while an unresponsive daemon is still running.
    let mut store = Store::open(&daemon.state_dir)?;
    let Some(removal) = RemovalClient::new(&store)? else { return Ok(false) };
    // cvland must be running, or it would bring the tunnel up again at its next start.
    let cvland = daemon.cvland_socket()?;
    let info = match stopped {
        Some(info) => {
            remove_service_tunnel().await?;
            info
        }
        None => identify(&cvland).await.context("start cvland, then try again")?.1,
    };
    store.leave()?;
    remove_web_url(&daemon.state_dir);
    // Root writes to no path that another user has recorded.
    if !state_file::is_foreign(&daemon.state_dir) {
        remove_written_blocks(&mut store)?;
    }
    // Also remove the hosts block of an older version, which did not record where it wrote.
    down(&cvland, &HostsUpdater::new(&HostsFile::System, &info)).await;
    if removal.request_removal().await {
        store.record_removal(removal.node)?;
    }
    Ok(true)
}

/// Stops both units if `cvland` does not run, because it cannot remove its own tunnel then. Returns that tunnel.
async fn stop_failed_service(daemon: &DaemonLocation) -> anyhow::Result<Option<CvlandInfo>> {
    let is_service = daemon.state_dir == Path::new(SERVICE_STATE_DIR)
        && Path::new("/run/systemd/system").exists();
    let Some((ifname, listen_port)) = read_service_tunnel().filter(|_| is_service) else {
        return Ok(None);
    };
    if daemon.status().await?.data_plane.is_some() {
        return Ok(None);
    }
    let status = Command::new("systemctl")
        .args(["stop", "cvlan-ctrl", "cvland"])
        .status()
        .context("systemctl")?;
    anyhow::ensure!(status.success(), "cannot stop cvlan-ctrl and cvland");
    Ok(Some(CvlandInfo { public_key: Vec::new(), listen_port, ifname }))
}

/// Returns true if a controller removed this node when the machine left.
pub fn is_node_removed(daemon: &DaemonLocation, node_id: &str) -> bool {
    let store = Store::open_read_only(&daemon.state_dir).ok().flatten();
    let stored = store.zip(node_id.parse().ok());
    stored.is_some_and(|(store, node)| store.is_removed(node).unwrap_or(false))
}
