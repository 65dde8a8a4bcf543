//! Blocks private traffic while `cvland` does not run.
//!
//! ```text
//!  cvland ─► block.json ─► cvlancli service block, before each start and after a crash ─► reject routes, name guard
//! ```
//! That step reads none of the daemon's other settings, so it also works if they are wrong. The daemon takes the routes
//! over when its tunnel is up.

use super::Daemon;
use super::files::ConfigFile;
use super::host_guard::remove_host_guard;
use super::name_guard::{NameGuard, Phase, remove_name_guard};
use super::saved_names::has_names;
use crate::names_mode::NamesMode;
use crate::{removal_mark, state_file};
use anyhow::{Context, Result};
use cvlan_dataplane::files::replace;
use cvlan_system::routing::{RouteTarget, block_routes, purge_rules};
use cvlan_tunnel::Tunnel;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const FILE: &str = "block.json";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct BlockPlan {
    ifname: String,
    port: u16,
    routes: BTreeMap<IpNet, RouteTarget>,
    names: NameGuard,
    /// See `Location`.
    on_site: BTreeSet<IpNet>,
    gateways: BTreeMap<IpAddr, String>,
}

pub(super) struct BlockFile {
    path: PathBuf,
    /// The plan that was last read or written.
    plan: Option<BlockPlan>,
}

fn read_plan(state_dir: &Path) -> Option<BlockPlan> {
    serde_json::from_str(&state_file::read(&state_dir.join(FILE)).ok()?).ok()
}

/// The device and the UDP port of the tunnel that the systemd unit last ran.
pub(crate) fn read_service_tunnel() -> Option<(String, u16)> {
    read_plan(&service_state_dir()).map(|plan| (plan.ifname, plan.port))
}

/// Removes the saved tunnel of the stopped unit, and ends its block. Returns false if it had neither.
pub(crate) async fn remove_service_tunnel() -> Result<bool> {
    remove_saved_tunnel(&service_state_dir()).await
}

async fn remove_saved_tunnel(state_dir: &Path) -> Result<bool> {
    let config = ConfigFile::new(state_dir);
    let was_saved = config.exists() || read_plan(state_dir).is_some();
    config.remove()?;
    release_other_block(state_dir, None).await;
    Ok(was_saved)
}

fn service_state_dir() -> PathBuf {
    std::env::var_os("CVLAN_CVLAND_STATE_DIR").unwrap_or_else(|| "/var/lib/cvland".into()).into()
}

/// Blocks nothing on a machine that is in no CVLAN, and removes the tunnel that it had.
pub async fn block_private_traffic(state_dir: &Path) -> Result<()> {
    if removal_mark::is_set() {
        return remove_saved_tunnel(state_dir).await.map(drop);
    }
    let Some(BlockPlan { ifname, port, routes, names, .. }) = read_plan(state_dir) else {
        return Ok(());
    };
    block_routes(&ifname, port, &routes).context("cannot block the CVLAN's routes")?;
    names.install(&ifname, port, Phase::Down).await.context("cannot block private names")
}

/// Ends a block for another device or port than `tunnel`, because the daemon would not take it over.
pub async fn release_other_block(state_dir: &Path, tunnel: Option<(&str, u16)>) {
    let Some(BlockPlan { ifname, port, .. }) = read_plan(state_dir) else { return };
    if tunnel == Some((&ifname, port)) {
        return;
    }
    remove_name_guard(port).await;
    remove_host_guard(port).await;
    if let Err(error) =
        purge_rules(&ifname, port).and_then(|()| fs::remove_file(state_dir.join(FILE)))
    {
        tracing::warn!("the routes of {ifname} may still be blocked: {error}");
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Call this before the first tick.
    pub fn open_block_file(&mut self, state_dir: &Path) {
        let plan = read_plan(state_dir);
        match &plan {
            Some(plan) => {
                self.location.on_site.clone_from(&plan.on_site);
                self.location.gateways.clone_from(&plan.gateways);
            }
            None => self.location.is_inherited = true,
        }
        self.block_file = Some(BlockFile { path: state_dir.join(FILE), plan });
    }

    pub(super) fn save_block_plan(&mut self) {
        let plan = self.config.as_ref().map(|_| BlockPlan {
            ifname: self.ifname.clone(),
            port: self.listen_port,
            routes: self.tunnel.blocked_routes(),
            names: self.name_guard(),
            on_site: self.location.on_site.clone(),
            gateways: self.location.gateways.clone(),
        });
        let Some(file) = self.block_file.as_mut().filter(|file| file.plan != plan) else { return };
        let save = |plan: &BlockPlan| -> Result<()> {
            Ok(replace(&file.path, &serde_json::to_vec(plan)?)?)
        };
        let saved = match &plan {
            // The tunnel has failed, so the last plan is needed.
            Some(plan) if plan.routes.is_empty() => return,
            Some(plan) => save(plan),
            None => fs::remove_file(&file.path).context(FILE),
        };
        if let Err(error) = saved {
            tracing::warn!("the next boot may block outdated routes until cvland runs: {error:#}");
        }
        file.plan = plan;
    }

    pub(super) async fn block_names_for_restart(&self) {
        if self.block_file.is_some()
            && let Err(error) =
                self.name_guard().install(&self.ifname, self.listen_port, Phase::Restart).await
        {
            tracing::warn!("private names may reach the local network during the restart: {error}");
        }
    }

    pub(super) async fn release_names(&self) {
        if self.block_file.is_some() {
            remove_name_guard(self.listen_port).await;
        }
    }

    pub(super) fn name_guard(&self) -> NameGuard {
        let map = self.map.read();
        if !has_names(&map)
            || self.dns.running.as_ref().is_none_or(|dns| dns.mode != NamesMode::Auto)
        {
            return NameGuard::default();
        }
        // A server outside the tunnel works without the daemon, and logins may depend on it.
        let routes = self.tunnel.routes();
        let is_tunneled = |server: &IpAddr| {
            matches!(
                routes.iter().rfind(|(prefix, _)| prefix.contains(server)),
                Some((_, RouteTarget::Tunnel))
            )
        };
        let split = map.names().filter(|row| !row.servers.is_empty() && row.name != ".");
        let split = split.filter(|row| row.servers.iter().all(is_tunneled));
        NameGuard {
            domains: map.zones().into_iter().chain(split.map(|row| row.name.clone())).collect(),
            exempt: self.control_names.clone(),
            blocks_all: self.routes.exit.as_ref().is_some_and(|exit| exit.answers_dns),
        }
    }
}
