//! Drops private packets that bypass the tunnel. Linux accepts a packet for any of its addresses on any interface
//! (RFC 1122, section 3.3.4.2), whereas access rules apply only inside the tunnel.
//!
//! The rules never match the machine's own addresses on a physical network, so they cannot lock an administrator out.

mod rules;

use super::Daemon;
use super::dns::CaptureReport;
use super::forward::remove_table;
use cvlan_base::fault::HOST_UNPROTECTED;
use cvlan_link::local::Warning;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::network_watch::{NetworkWatch, Watch};
use cvlan_system::packet_filter::{FilterError, FilterTable, PacketFilter, TableWatch};
use cvlan_tunnel::Tunnel;
use ipnet::IpNet;
use rules::{GuardRules, GuardedState};
use tokio::sync::watch;

/// Among the trusted interfaces, this name turns the guard off.
const ALL_INTERFACES: &str = "*";

/// The daemon's side of the guard.
#[derive(Default)]
pub(super) struct HostGuardHandle {
    state: watch::Sender<GuardedState>,
    pub warning: watch::Sender<Option<Warning>>,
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
    warning: watch::Sender<Option<Warning>>,
    /// The script in force, and the kernel's listing of it.
    script: String,
    listing: String,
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
            warning: self.host_guard.warning.clone(),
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
            tokio::select! {
                changed = self.state.changed() => if changed.is_err() { break },
                Ok(()) = self.capture.changed() => {}
                _ = self.table_watch.rules_lost() => {}
                () = self.network.changed() => {}
            }
            self.reconcile().await;
        }
        remove_table(&self.table).await;
    }

    async fn reconcile(&mut self) {
        let warning = self.apply().await.err().map(|error| Warning {
            code: HOST_UNPROTECTED.to_owned(),
            detail: format!(
                "hosts of the local network can reach this machine's CVLAN addresses: {error}. To \
                 accept that, set CVLAN_TRUSTED_INTERFACES={ALL_INTERFACES}"
            ),
            ..Warning::default()
        });
        let previous = self.warning.send_replace(warning.clone());
        if let Some(new) = warning.filter(|new| previous.as_ref() != Some(new)) {
            tracing::warn!("{}", new.detail);
        }
    }

    async fn apply(&mut self) -> Result<(), FilterError> {
        let state = self.state.borrow_and_update().clone();
        if state.addresses.is_empty() || self.trusted.iter().any(|name| name == ALL_INTERFACES) {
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
    remove_table(&table(port)).await;
}

fn table(port: u16) -> FilterTable {
    FilterTable::new(format!("cvlan-host-{port}"))
}
