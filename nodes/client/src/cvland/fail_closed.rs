//! Blocks private traffic while `cvland` does not run.
//!
//! ```text
//!  cvland ─► block.json ─► cvlancli service block, before each start and after a crash ─► reject routes, name guard
//! ```
//! That step reads none of the daemon's other settings, so it also works if they are wrong. The daemon takes the routes
//! over when its tunnel is up.

use super::exit_dns::remove_dns_guard;
use super::files::ConfigFile;
use super::host_guard::{blocked_script, release_container_dns, remove_host_guard};
use super::name_guard::{self, NameGuard, Phase, remove_name_guard};
use super::preference_file::PreferenceFile;
use super::saved_names::has_names;
use super::{Daemon, tunnel_config};
use crate::preferences::{KnownNetwork, NetworkId};
use crate::{removal_mark, state_file};
use anyhow::{Context, Result};
use cvlan_system::dns_capture::CaptureRouting;
use cvlan_system::packet_filter::PacketFilter;
use cvlan_system::routing::{RouteTarget, allow_blocked_replies, block_routes, purge_rules};
use cvlan_system::tun_device::remove_kept_device;
use cvlan_tunnel::Tunnel;
use cvlan_tunnel_state::files::replace;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: &str = "block.json";
/// Each prefix costs a routing rule, and the kernel scans those for every lookup.
const BLOCKED_CLIENTS_MAX: usize = 256;
const SERVICE_SETTINGS: &str = "/etc/cvlan/machine.env";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct BlockPlan {
    ifname: String,
    port: u16,
    routes: BTreeMap<IpNet, RouteTarget>,
    /// The daemon has seen a local network, so `routes` has its exceptions.
    #[serde(default)]
    knows_networks: bool,
    /// The subnets whose hosts still get TCP replies outside the tunnel.
    #[serde(default)]
    clients: Vec<IpNet>,
    names: NameGuard,
    /// Version 0.3 keeps its proofs of location here: the machine's addresses, and its gateways' MAC addresses.
    on_site: BTreeSet<IpNet>,
    gateways: BTreeMap<IpAddr, String>,
}

pub(super) struct BlockFile {
    path: PathBuf,
    /// The plan that was last read or written.
    plan: Option<BlockPlan>,
    /// This process has installed it, because its tunnel has failed to come up.
    is_installed: bool,
}

impl BlockPlan {
    async fn install(&self) -> Result<()> {
        block_routes(&self.ifname, self.port, &self.routes, self.knows_networks)
            .context("cannot block the CVLAN's routes")?;
        self.names
            .install(&self.ifname, self.port, Phase::Down)
            .await
            .context("cannot block private names")?;
        self.allow_replies().await
    }

    async fn allow_replies(&self) -> Result<()> {
        if self.clients.is_empty() {
            return Ok(());
        }
        // The next daemon of any version removes this table.
        let table = name_guard::table(self.port);
        let marked = table.apply(&blocked_script(table.name(), &self.clients)).await;
        marked.context("cannot block new connections to the routed subnets")?;
        allow_blocked_replies(&self.clients).context("cannot allow replies to the routed subnets")
    }
}

fn read_plan(state_dir: &Path) -> Option<BlockPlan> {
    serde_json::from_str(&state_file::read(&state_dir.join(FILE)).ok()?).ok()
}

/// The networks that version 0.3 has proven; `None` if it has not run.
pub(super) fn read_proofs(state_dir: &Path) -> Option<Vec<KnownNetwork>> {
    let BlockPlan { on_site, gateways, .. } = read_plan(state_dir)?;
    let proof = |own: &IpNet| {
        let id = match gateways.iter().find(|(gateway, _)| own.contains(*gateway)) {
            Some((gateway, mac)) => NetworkId { address: *gateway, mac: Some(mac.clone()) },
            None => NetworkId { address: own.addr(), mac: None },
        };
        KnownNetwork { id, is_trusted: false, routers: Vec::new(), witness: None }
    };
    Some(on_site.iter().map(proof).collect())
}

/// Ends the block of the stopped unit until its next start.
pub(crate) async fn release_service_block() -> Result<()> {
    let settings = fs::read_to_string(SERVICE_SETTINGS).unwrap_or_default();
    let setting = |name: &str| {
        let value = settings
            .lines()
            .rev()
            .find_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='));
        value.map(|value| value.trim_matches(['"', '\''])).filter(|value| !value.is_empty())
    };
    let state_dir = setting("CVLAN_CVLAND_STATE_DIR").map_or_else(service_state_dir, PathBuf::from);
    // A full disk may have kept the plan from being saved.
    let Some(BlockPlan { ifname, port, .. }) = read_plan(&state_dir) else {
        let port = setting("CVLAN_LISTEN_PORT").and_then(|port| port.parse().ok());
        return clean_up(setting("CVLAN_IFNAME").unwrap_or("cvlan0"), port.unwrap_or(51_820)).await;
    };
    clean_up(&ifname, port).await
}

/// Removes the device, rules and tables that an earlier process has left.
pub async fn clean_up(ifname: &str, port: u16) -> Result<()> {
    let removed = remove_kept_device(ifname).with_context(|| format!("cannot delete {ifname}"));
    remove_rules(ifname, port).await.and(removed)
}

async fn remove_rules(ifname: &str, port: u16) -> Result<()> {
    remove_name_guard(port).await;
    remove_dns_guard(port).await;
    remove_host_guard(port).await;
    super::tailscale::remove_tailscale_exemption(port).await;
    super::ssh::remove_ssh_redirect(port).await;
    purge_rules(ifname, port).context("cannot remove the routing rules")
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

/// Blocks nothing after `cvlancli down`. Nor on a machine that is in no CVLAN, whose tunnel it removes.
pub async fn block_private_traffic(state_dir: &Path) -> Result<()> {
    if removal_mark::is_set() {
        return remove_saved_tunnel(state_dir).await.map(drop);
    }
    let preferences = PreferenceFile::open(state_dir).ok().and_then(|file| file.saved);
    let is_down = preferences.is_some_and(|preferences| preferences.is_down);
    let Some(plan) = read_plan(state_dir).filter(|_| !is_down) else { return Ok(()) };
    let installed = plan.install().await;
    // The device of a crashed daemon is kept, and would swallow the queries for all other names.
    let released = CaptureRouting::new(&plan.ifname, plan.port).release();
    release_container_dns();
    installed.and(released.context("cannot remove the routing rules for DNS"))
}

/// Ends a block for another device or port than `tunnel`, because the daemon would not take it over.
pub async fn release_other_block(state_dir: &Path, tunnel: Option<(&str, u16)>) {
    let Some(BlockPlan { ifname, port, .. }) = read_plan(state_dir) else { return };
    if tunnel == Some((&ifname, port)) {
        return;
    }
    let released = match tunnel {
        Some((same, _)) if same == ifname => remove_rules(&ifname, port).await,
        _ => clean_up(&ifname, port).await,
    };
    if let Err(error) = released.and_then(|()| Ok(fs::remove_file(state_dir.join(FILE))?)) {
        tracing::warn!(
            "cannot clean up after the previous tunnel device, so the routes of {ifname} may \
             still be blocked: {error:#}; from a session outside the tunnel, stop cvland, run \
             `cvland --clean-up --ifname {ifname} --listen-port {port}`, and start cvland again"
        );
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Call this before the first tick.
    pub fn open_block_file(&mut self, state_dir: &Path) {
        let plan = read_plan(state_dir);
        self.block_file = Some(BlockFile { path: state_dir.join(FILE), plan, is_installed: false });
    }

    pub(super) fn save_block_plan(&mut self) -> Result<()> {
        let known = self.known_prefixes();
        let on_site = self.host_network.networks.iter().filter(|own| known.contains(&own.trunc()));
        let plan = self.config.as_ref().map(|_| BlockPlan {
            ifname: self.ifname.clone(),
            port: self.listen_port,
            routes: self.blocked_routes(),
            knows_networks: !self.host_network.networks.is_empty(),
            clients: self.blocked_clients(),
            names: self.name_guard(),
            on_site: on_site.copied().collect(),
            gateways: self.known_gateways(),
        });
        let Some(file) = self.block_file.as_mut().filter(|file| file.plan != plan) else {
            return Ok(());
        };
        match &plan {
            // The tunnel has failed, so the last plan is needed.
            Some(plan) if plan.routes.is_empty() => return Ok(()),
            Some(plan) => replace(&file.path, &serde_json::to_vec(plan)?)?,
            None if file.path.exists() => fs::remove_file(&file.path).context(FILE)?,
            None => {}
        }
        file.plan = plan;
        Ok(())
    }

    /// The plan stays current while the machine is down, because a restart ends a timed `down`.
    fn blocked_routes(&self) -> BTreeMap<IpNet, RouteTarget> {
        match self.config.as_ref().filter(|_| self.is_down()) {
            Some(config) => {
                self.tunnel.plan_blocked_routes(&tunnel_config(&self.key, config, &self.routes))
            }
            None => self.tunnel.blocked_routes(),
        }
    }

    /// A subnet router has none, because the connections of its LAN address may belong in the tunnel.
    fn blocked_clients(&self) -> Vec<IpNet> {
        let is_router = self.routes.served_subnets().next().is_some();
        self.reply_clients().into_iter().filter(|_| !is_router).take(BLOCKED_CLIENTS_MAX).collect()
    }

    /// Call this if the tunnel fails to come up. After `cvlancli down`, no earlier block is in force.
    pub(super) async fn block_until_up(&mut self) {
        let Some(file) = self.block_file.as_mut().filter(|file| !file.is_installed) else { return };
        let Some(plan) = &file.plan else { return };
        file.is_installed = true;
        if let Err(error) = plan.install().await {
            tracing::warn!("{error:#}");
        }
    }

    /// The tunnel has taken the routes over. The names stay blocked until their capture works.
    pub(super) fn end_block_once_up(&mut self) {
        let Some(file) = self.block_file.as_mut().filter(|_| self.up) else { return };
        if std::mem::take(&mut file.is_installed) {
            self.update_dns();
            let capture = self.dns.wait_for_capture();
            let port = self.listen_port;
            tokio::spawn(async move {
                capture.await;
                remove_name_guard(port).await;
            });
        }
    }

    pub(super) async fn block_names_for_restart(&self) {
        if self.block_file.is_some()
            && !self.preferences.is_down
            && let Err(error) =
                self.name_guard().install(&self.ifname, self.listen_port, Phase::Restart).await
        {
            tracing::warn!(
                "cannot block DNS queries for the CVLAN's names during the restart: {error}; they \
                 may leak to the local network until cvland runs again"
            );
        }
    }

    /// Call this after [`Self::block_names_for_restart`], which replaces the table that the replies need too.
    pub(super) async fn allow_replies_for_restart(&self) {
        let plan = self.block_file.as_ref().and_then(|file| file.plan.as_ref());
        if let Some(plan) = plan.filter(|_| self.up)
            && let Err(error) = plan.allow_replies().await
        {
            tracing::warn!("{error:#}");
        }
    }

    pub(super) async fn release_names(&mut self) {
        if let Some(file) = &mut self.block_file {
            file.is_installed = false;
            remove_name_guard(self.listen_port).await;
        }
    }

    pub(super) fn name_guard(&self) -> NameGuard {
        let map = self.map.read();
        if !has_names(&map) || !self.answers_dns() {
            return NameGuard::default();
        }
        // A server outside the tunnel works without the daemon, and logins may depend on it.
        let routes =
            if self.is_down() { Arc::new(self.blocked_routes()) } else { self.tunnel.routes() };
        let is_tunneled = |server: &IpAddr| {
            matches!(
                routes.iter().rfind(|(prefix, _)| prefix.contains(server)),
                Some((_, RouteTarget::Tunnel | RouteTarget::Unreachable))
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
