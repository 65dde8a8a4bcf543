//! Drops private packets that bypass the tunnel. Linux accepts a packet for any of its addresses on any interface
//! (RFC 1122, section 3.3.4.2), whereas access rules apply only inside the tunnel. On request, it also keeps untrusted
//! hosts from being forwarded into the tunnel.
//!
//! The rules never match the machine's own addresses on a physical network, so they cannot lock an administrator out.
//!
//! A ruleset saved with `nft list ruleset` must load without the agent's devices, and `cvland` must then replace its tables.
//! They therefore lack the flag `owner`.

mod dropped;
mod forwarding;
mod replies;
mod rules;
mod syntax;

pub(super) use dropped::DropReader;
pub(super) use replies::blocked_script;
pub(super) use rules::POD_INTERFACES;

use super::Daemon;
use super::dns::{CaptureReport, is_user_defined_bridge};
use super::forward::remove_table;
use cvlan_base::fault::HOST_UNPROTECTED;
use cvlan_base::net::internet::{is_internet_wide, is_private};
use cvlan_link::local::Warning;
use cvlan_system::host_routes::RouteOrigin;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::network_watch::{NetworkWatch, Watch};
use cvlan_system::packet_filter::{
    FilterError, FilterTable, PacketFilter, RuleLoss, TableWatch, delete_connections,
    ephemeral_ports, filter_ignores_marks, is_forwarding, is_tracking_connections,
};
use cvlan_tunnel::Tunnel;
use futures_util::FutureExt as _;
use ipnet::IpNet;
use replies::{ReplyRules, ReplyState};
use rules::{ALL_INTERFACES, CONTAINER_DNS_MARK, GuardRules, GuardedState};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// Begins the names of the tables that only version 0.3 creates.
pub(super) const RETIRED_TABLE_PREFIX: &str = "cvlan-egress-";
const REPLIES_TUNNELED: &str = "replies_tunneled";
const RELOAD_FAULT_LIFETIME: Duration = Duration::from_secs(600);
/// A packet filter that hangs must not keep the tunnel down.
const FIRST_RULES_TIMEOUT: Duration = Duration::from_secs(5);

/// The daemon's side of the guard.
#[derive(Default)]
pub(super) struct HostGuardHandle {
    state: watch::Sender<GuardedState>,
    /// The guard runs, and has not yet tried to install rules for an address.
    is_unguarded: watch::Sender<bool>,
    pub warnings: watch::Sender<Vec<Warning>>,
}

/// The task that maintains the rules.
pub struct HostGuard {
    ifname: String,
    table: FilterTable,
    table_watch: TableWatch,
    /// A new NAT rule ends the stateless rules, which cannot tell its replies. A saved ruleset may bring older rules back.
    ruleset_watch: TableWatch,
    is_stateless: bool,
    network: Watch,
    state: watch::Receiver<GuardedState>,
    is_unguarded: watch::Sender<bool>,
    capture: watch::Receiver<CaptureReport>,
    warnings: watch::Sender<Vec<Warning>>,
    /// The script in force, and the kernel's listing of it.
    script: String,
    listing: String,
    /// The servers whose queries from containers keep their source address.
    dns_servers: Vec<IpAddr>,
    /// Why the rules for replies are not in force.
    reply_error: Option<String>,
    /// Until when the last firewall reload is reported.
    reload_reported_until: Option<Instant>,
}

impl<T: Tunnel> Daemon<T> {
    /// Installs the rules for the saved state. Call this before the first tick, which adds the addresses.
    pub async fn start_host_guard(&self) -> HostGuard {
        remove_retired_tables(self.listen_port).await;
        self.update_host_guard();
        let table = table(self.listen_port);
        let mut guard = HostGuard {
            ifname: self.ifname.clone(),
            table_watch: TableWatch::new(table.name()),
            ruleset_watch: TableWatch::new(table.name()),
            is_stateless: false,
            table,
            network: Watch::with_routes(),
            state: self.host_guard.state.subscribe(),
            is_unguarded: self.host_guard.is_unguarded.clone(),
            capture: self.dns.report.subscribe(),
            warnings: self.host_guard.warnings.clone(),
            dns_servers: Vec::new(),
            reply_error: None,
            reload_reported_until: None,
            script: String::new(),
            listing: String::new(),
        };
        guard.reconcile().await;
        guard
    }

    /// Call this before the tunnel comes up, so that it carries no packet without the rules.
    pub(super) async fn wait_for_host_guard(&mut self) {
        let mut is_unguarded = self.host_guard.is_unguarded.subscribe();
        if *is_unguarded.borrow() {
            self.update_host_guard();
            if self.host_guard.state.borrow().guards_host() {
                let _ = timeout(FIRST_RULES_TIMEOUT, is_unguarded.wait_for(|it| !it)).await;
            }
        }
    }

    pub(super) fn strict_filter_warning(&self) -> Option<Warning> {
        let has_subnets =
            self.host_guard.state.borrow().replies.clients.iter().any(|it| it.addr().is_ipv4());
        let is_dropping =
            self.up && self.stack.is_none() && has_subnets && filter_ignores_marks(&self.ifname);
        is_dropping.then(|| Warning {
            code: REPLIES_TUNNELED.to_owned(),
            detail: "the strict reverse-path filter drops the packets of hosts in a routed subnet that connect to this machine \
                outside the tunnel, because src_valid_mark is off. cvland leaves it off if another program routes by mark. \
                Run `sysctl -w net.ipv4.conf.all.rp_filter=2`"
                .to_owned(),
            ..Warning::default()
        })
    }

    /// Leaves the rules to the next daemon.
    pub(super) fn keep_host_guard(&self) {
        // Without a notification, because the rules stay the same.
        self.host_guard.state.send_if_modified(|state| {
            state.is_handed_over = true;
            false
        });
    }

    pub(super) fn update_host_guard(&self) {
        let addresses = self.active_config().into_iter().flat_map(|config| &config.addresses);
        let inbound = self.routes.local_subnets().filter(|subnet| subnet.inbound);
        let translated = self.routes.translation.subnets.iter();
        let desired = GuardedState {
            addresses: addresses.map(IpNet::addr).collect(),
            inbound: inbound.map(|subnet| subnet.network).collect(),
            translated: translated.map(|subnet| subnet.local.network).collect(),
            routes: self.tunnel.routes(),
            dns_address: self.dns_address(),
            trusted: self.preferences.values.trusted_interfaces.clone(),
            forward_trusted_only: self.preferences.values.forward_trusted_only,
            is_router: self.routes.local_subnets().next().is_some(),
            replies: self.reply_state().unwrap_or_default(),
            is_handed_over: false,
        };
        if *self.host_guard.state.borrow() != desired {
            self.host_guard.state.send_replace(desired);
        }
    }

    /// The prefixes whose hosts get replies outside the tunnel, if they connect there.
    pub(super) fn reply_clients(&self) -> Vec<IpNet> {
        let scope = self.route_scope();
        // An exit node takes the new connections of an announced route, but not its replies.
        let routes = self.host_routes.routes().iter().filter(|_| scope.has_exit);
        let displaced = routes.filter(|route| route.origin > RouteOrigin::Connected);
        let displaced = displaced
            .map(|route| route.prefix)
            .filter(|it| !is_internet_wide(*it) && !is_private(*it));
        IpNet::aggregate(&scope.subnets.iter().copied().chain(displaced).collect())
    }

    fn reply_state(&self) -> Option<ReplyState> {
        let ranges = self.active_config()?.addresses.clone();
        Some(ReplyState {
            ranges,
            clients: self.reply_clients(),
            served: self.routes.served_subnets().collect(),
            local: self.undivided_local_parts(),
            rewrites_sources: self.origin_max() > RouteOrigin::Connected,
        })
    }
}

impl HostGuard {
    /// Runs until the daemon is dropped, and then removes the rules, except for a restart.
    pub async fn run(mut self) {
        loop {
            let expiry = self.reload_reported_until;
            tokio::select! {
                changed = self.state.changed() => if changed.is_err() { break },
                Ok(()) = self.capture.changed() => {}
                loss = self.table_watch.rules_lost() => self.record_loss(loss),
                () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => {
                    self.reload_reported_until = None;
                }
                () = self.network.changed() => {}
                () = async {
                    match self.is_stateless {
                        true => self.ruleset_watch.ruleset_changed().await,
                        false => self.ruleset_watch.named_changed(self.table.name()).await,
                    }
                } => {}
            }
            // A firewall reload wakes several watches. Once the table is back, its own watch no longer shows the loss.
            if let Some(loss) = self.table_watch.rules_lost().now_or_never() {
                self.record_loss(loss);
            }
            self.reconcile().await;
        }
        if !self.state.borrow().is_handed_over {
            remove_table(&self.table).await;
        }
        self.set_dns_servers(Vec::new());
    }

    fn set_dns_servers(&mut self, servers: Vec<IpAddr>) {
        if self.dns_servers.iter().any(|server| !servers.contains(server)) {
            release_container_dns();
        }
        self.dns_servers = servers;
    }

    fn record_loss(&mut self, loss: RuleLoss) {
        if loss == RuleLoss::Certain && !self.script.is_empty() {
            self.reload_reported_until = Some(Instant::now() + RELOAD_FAULT_LIFETIME);
        }
    }

    async fn reconcile(&mut self) {
        let mut warnings = Vec::new();
        let mut warn = |code: &str, detail| {
            warnings.push(Warning { code: code.to_owned(), detail, ..Warning::default() })
        };
        let state = self.state.borrow_and_update().clone();
        let is_guarding = state.guards_host();
        self.is_unguarded.send_modify(|it| *it |= !is_guarding);
        let error = self.apply(state).await.err();
        self.is_unguarded.send_replace(!is_guarding);
        if !self.state.borrow().guards_host() {
            self.reload_reported_until = None;
        } else if let Some(error) = error {
            let detail = format!(
                "hosts of the local network can reach this machine's CVLAN addresses: {error}. To \
                 accept that, run `cvlancli set --trusted-interfaces '{ALL_INTERFACES}'`"
            );
            warn(HOST_UNPROTECTED, detail);
        } else if self.reload_reported_until.is_some() {
            let detail = "a firewall reload removed cvland's rules for a moment, so the local network \
                 could briefly reach this machine's CVLAN addresses; replace `flush ruleset` \
                 with a flush of the firewall's own tables";
            warn(HOST_UNPROTECTED, detail.to_owned());
        }
        if let Some(error) = &self.reply_error {
            let detail = format!(
                "hosts in a routed subnet get no replies if they connect to this machine outside \
                 the tunnel: {error}, and nft_fib. Otherwise leave their subnet out of `cvlancli set \
                 --accept-routes PREFIXES`"
            );
            warn(REPLIES_TUNNELED, detail);
        }

        let previous = self.warnings.send_replace(warnings.clone());
        for new in warnings.iter().filter(|new| !previous.contains(new)) {
            tracing::warn!("{}", new.detail);
        }
    }

    async fn apply(&mut self, state: GuardedState) -> Result<(), FilterError> {
        if !state.guards_host() && state.replies.clients.is_empty() {
            self.reply_error = None;
            self.script.clear();
            self.reload_reported_until = None;
            remove_table(&self.table).await;
            self.set_dns_servers(Vec::new());
            return Ok(());
        }

        let mut dns_servers = self.capture.borrow_and_update().servers.clone();
        dns_servers.extend(state.dns_address);
        let interfaces = Interfaces::read().unwrap_or_default();
        let networks = interfaces.container_networks();
        if !state.guards_host() || !networks.iter().any(|(name, _)| is_user_defined_bridge(name)) {
            dns_servers.clear();
        }
        let is_tracking = !networks.is_empty()
            || state.is_router
            || !state.replies.served.is_empty()
            || is_tracking_connections();
        let rules = GuardRules {
            ifname: &self.ifname,
            state: &state,
            dns_servers: &dns_servers,
            interfaces: &interfaces,
            is_tracking,
        };
        let replies = (!state.replies.clients.is_empty()).then(|| ReplyRules {
            ifname: &self.ifname,
            state: &state.replies,
            ephemeral_ports: ephemeral_ports(),
            is_tracking,
            is_forwarding: is_forwarding(false) || is_forwarding(true),
        });
        let replies = replies.as_ref();
        self.is_stateless = !is_tracking;
        let script = rules.script(self.table.name(), replies);
        if script == self.script && self.table.rules().await.is_ok_and(|now| now == self.listing) {
            return Ok(());
        }

        // The replies need more of the kernel than the guard does.
        self.reply_error = None;
        if let Err(error) = self.table.apply(&script).await {
            self.reply_error = replies.map(|_| error.to_string());
            self.table.apply(&rules.script(self.table.name(), None)).await?;
        }
        self.script = script;
        self.set_dns_servers(dns_servers);
        // This fails if a reload has just removed the table, which the watch then reports.
        self.listing = self.table.rules().await.unwrap_or_default();
        Ok(())
    }
}

/// Removes the table that a killed daemon with this UDP port has left.
pub async fn remove_host_guard(port: u16) {
    remove_retired_tables(port).await;
    remove_table(&table(port)).await;
    release_container_dns();
}

/// Deletes the tracked queries of containers that `cvland` has answered. They would leave the host without masquerading,
/// for as long as their socket retries.
pub(super) fn release_container_dns() {
    if let Err(error) = delete_connections(CONTAINER_DNS_MARK) {
        tracing::debug!("cannot delete the tracked DNS queries of containers: {error}");
    }
}

/// A killed process or a saved ruleset may have left them.
async fn remove_retired_tables(port: u16) {
    let name = format!("{RETIRED_TABLE_PREFIX}{port}");
    let deletions = ["ip", "ip6", "netdev"]
        .map(|family| format!("add table {family} {name}\ndelete table {family} {name}\n"));
    let _ = table(port).apply(&deletions.concat()).await;
}

fn table(port: u16) -> FilterTable {
    FilterTable::new(format!("cvlan-host-{port}"))
}
