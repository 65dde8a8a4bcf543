//! Drops private packets that bypass the tunnel. Linux accepts a packet for any of its addresses on any interface
//! (RFC 1122, section 3.3.4.2), whereas access rules apply only inside the tunnel.
//!
//! The rules never match the machine's own addresses on a physical network, so they cannot lock an administrator out.

mod egress;
mod rules;

use super::Daemon;
use super::dns::CaptureReport;
use super::forward::remove_table;
use cvlan_base::fault::HOST_UNPROTECTED;
use cvlan_link::local::Warning;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::network_watch::{NetworkWatch, Watch};
use cvlan_system::packet_filter::{FilterError, FilterTable, PacketFilter, RuleLoss, TableWatch};
use cvlan_tunnel::Tunnel;
use egress::EgressTables;
use ipnet::IpNet;
use rules::{GuardRules, GuardedState};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Among the trusted interfaces, this name turns the guard off.
const ALL_INTERFACES: &str = "*";
const RELOAD_FAULT_LIFETIME: Duration = Duration::from_secs(600);

/// The daemon's side of the guard.
#[derive(Default)]
pub(super) struct HostGuardHandle {
    state: watch::Sender<GuardedState>,
    pub warnings: watch::Sender<Vec<Warning>>,
}

/// The task that maintains the rules.
pub struct HostGuard {
    ifname: String,
    trusted: Vec<String>,
    table: FilterTable,
    table_watch: TableWatch,
    network: Watch,
    state: watch::Receiver<GuardedState>,
    capture: watch::Receiver<CaptureReport>,
    warnings: watch::Sender<Vec<Warning>>,
    /// The script in force, and the kernel's listing of it.
    script: String,
    listing: String,
    egress: EgressTables,
    /// Until when the last firewall reload is reported.
    reload_reported_until: Option<Instant>,
}

impl<T: Tunnel> Daemon<T> {
    /// Installs the rules for the saved state. Call this before the first tick, which adds the addresses.
    pub async fn start_host_guard(&self, trusted: Vec<String>) -> HostGuard {
        self.update_host_guard();
        let table = table(self.listen_port);
        let mut guard = HostGuard {
            ifname: self.ifname.clone(),
            trusted,
            table_watch: TableWatch::new(table.name()),
            table,
            network: Watch::with_routes(),
            state: self.host_guard.state.subscribe(),
            capture: self.dns.report.subscribe(),
            warnings: self.host_guard.warnings.clone(),
            egress: EgressTables::new(self.listen_port),
            reload_reported_until: None,
            script: String::new(),
            listing: String::new(),
        };
        guard.reconcile().await;
        guard
    }

    pub(super) fn update_host_guard(&self) {
        let addresses = self.config.iter().flat_map(|config| &config.addresses);
        let inbound = self.routes.local_subnets().filter(|subnet| subnet.inbound);
        let desired = GuardedState {
            addresses: addresses.map(IpNet::addr).collect(),
            inbound: inbound.map(|subnet| subnet.network).collect(),
            routes: self.tunnel.routes(),
            dns_address: self.dns_address(),
            has_exit: self.routes.exit.is_some(),
        };
        if *self.host_guard.state.borrow() != desired {
            self.host_guard.state.send_replace(desired);
        }
    }
}

impl HostGuard {
    /// Runs until the daemon is dropped, and then removes the rules.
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
            }
            self.reconcile().await;
        }
        self.egress.remove().await;
        remove_table(&self.table).await;
    }

    fn record_loss(&mut self, loss: RuleLoss) {
        self.egress.applied = None;
        if loss == RuleLoss::Certain && !self.script.is_empty() {
            self.reload_reported_until = Some(Instant::now() + RELOAD_FAULT_LIFETIME);
        }
    }

    async fn reconcile(&mut self) {
        let mut warnings = Vec::new();
        let mut warn = |code: &str, detail| {
            warnings.push(Warning { code: code.to_owned(), detail, ..Warning::default() })
        };
        if let Err(error) = self.apply().await {
            let detail = format!(
                "hosts of the local network can reach this machine's CVLAN addresses: {error}. To \
                 accept that, set CVLAN_TRUSTED_INTERFACES={ALL_INTERFACES}"
            );
            warn(HOST_UNPROTECTED, detail);
        } else if self.reload_reported_until.is_some() {
            let detail = "a firewall reload removed cvland's rules for a moment, in which the local \
                network could reach this machine's CVLAN addresses; replace `flush ruleset` with a \
                flush of the firewall's own tables";
            warn(HOST_UNPROTECTED, detail.to_owned());
        }
        if let Err(error) = self.apply_egress().await {
            let detail = format!(
                "firewall rules for the uplink do not match the DNS queries of containers, which \
                 needs Linux 5.16 and nft 1.0.1; filter port 53 towards {} instead ({error})",
                self.ifname
            );
            warn("dns_egress_unfiltered", detail);
        }

        let previous = self.warnings.send_replace(warnings.clone());
        for new in warnings.iter().filter(|new| !previous.contains(new)) {
            tracing::warn!("{}", new.detail);
        }
    }

    /// With an exit node, queries leave through the tunnel, as the firewall already sees.
    async fn apply_egress(&mut self) -> Result<(), FilterError> {
        let is_needed = !self.script.is_empty()
            && self.capture.borrow().is_active
            && !self.state.borrow().has_exit;
        if !is_needed {
            self.egress.remove().await;
            return Ok(());
        }
        self.egress.install(&self.ifname, &Interfaces::read().unwrap_or_default()).await
    }

    async fn apply(&mut self) -> Result<(), FilterError> {
        let state = self.state.borrow_and_update().clone();
        if state.addresses.is_empty() || self.trusted.iter().any(|name| name == ALL_INTERFACES) {
            self.script.clear();
            self.reload_reported_until = None;
            remove_table(&self.table).await;
            return Ok(());
        }

        let mut dns_servers = self.capture.borrow_and_update().servers.clone();
        dns_servers.extend(state.dns_address);
        let rules = GuardRules {
            ifname: &self.ifname,
            trusted: &self.trusted,
            state: &state,
            dns_servers: &dns_servers,
            interfaces: &Interfaces::read().unwrap_or_default(),
        };
        let script = rules.script(self.table.name());
        if script == self.script && self.table.rules().await.is_ok_and(|now| now == self.listing) {
            return Ok(());
        }

        self.table.apply(&script).await?;
        self.script = script;
        // This fails if a reload has just removed the table, which the watch then reports.
        self.listing = self.table.rules().await.unwrap_or_default();
        Ok(())
    }
}

/// Removes the table that a killed daemon with this UDP port has left.
pub async fn remove_host_guard(port: u16) {
    EgressTables::new(port).remove().await;
    remove_table(&table(port)).await;
}

fn table(port: u16) -> FilterTable {
    FilterTable::new(format!("cvlan-host-{port}"))
}
