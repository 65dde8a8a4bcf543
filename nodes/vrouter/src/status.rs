//! The status that `vrouterctl status` shows, and the queries that tools send.

use crate::show::List;
use anyhow::Result;
use comfy_table::{Table, presets};
use cvlan_base::name::plural;
use cvlan_link::controller::ControllerUrl;
use cvlan_link::local::{Client, ConnectionCounts, DropCounter, Dropped};
use cvlan_proto::v1::VRouterGateway;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// Sent over the local socket as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Returns a [`Status`].
    Status,
    /// Returns a [`List`], as do the following queries.
    Show(Show),
    /// Compares VPP with the desired state.
    Diff,
    /// Reapplies the full configuration to the data plane.
    Resync,
}

/// What `vrouterctl show` lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Show {
    /// The gateways' WireGuard interfaces
    Interfaces,
    /// Machines and devices, with their endpoints and session ages
    Peers,
    /// Destination prefixes and their next-hop peers
    Routes,
    /// Tunnels to sites
    Tunnels,
    /// Traffic of each gateway
    Stats,
    /// Each gateway's checkpoint, and whether its data plane is in sync
    Sync,
}

/// The status of a vrouter. Later versions may add fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// Its name; empty until it has been received from a controller since startup.
    pub name: String,
    pub vrouter_id: String,
    /// HOST:PORT of its first gateway.
    pub endpoint: String,
    /// A controller is reachable.
    pub connected: bool,
    /// The controller that was contacted last.
    pub controller: String,
    /// Why that request failed; empty on success.
    pub error: String,
    /// The data plane: `software`, or VPP with its version.
    pub data_plane: String,
    /// Why VPP is out of sync; empty if it is in sync.
    pub data_plane_error: String,
    /// Its gateways, sorted by CVLAN id.
    pub gateways: Vec<GatewayStatus>,
}

/// The gateway of one CVLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GatewayStatus {
    /// Name of the CVLAN.
    pub cvlan: String,
    pub cvlan_id: String,
    /// The tenant's slug.
    pub tenant: String,
    /// The gateway's node id in the CVLAN; empty until it has a key.
    pub node_id: String,
    /// Its own addresses in the CVLAN.
    pub addresses: Vec<String>,
    /// UDP port of its WireGuard socket.
    pub port: u16,
    /// It is receiving updates from a controller.
    pub connected: bool,
    /// This vrouter is active and forwards the packets; otherwise it is the standby.
    pub active: bool,
    /// Checkpoint of the running configuration.
    pub checkpoint: String,
    /// Number of machines and devices in the CVLAN.
    pub peers: usize,
    /// Number of peers with a session.
    pub peers_connected: usize,
    /// Bytes received from peers since startup.
    pub rx_bytes: u64,
    /// Bytes sent to peers since startup.
    pub tx_bytes: u64,
    /// The current fault and its remedy; empty if there is none.
    pub error: String,
    /// Why the last `--on-active` or `--on-standby` hook failed; empty on success.
    pub on_active_error: String,
    /// Packets between its peers that the access rules dropped, newest first.
    pub dropped: Vec<Dropped>,
    /// Packets that the software data plane has discarded since it came up, by reason.
    pub drop_counters: Vec<DropCounter>,
    /// The connection table of the software data plane.
    #[serde(default)]
    pub connections: ConnectionCounts,
    /// The DNS servers that have stopped responding; `0.0.0.0` stands for a resolver of this host.
    pub silent_dns_servers: Vec<String>,
    /// Absent unless this vrouter runs the gateway's backup DNS server.
    pub backup_dns: Option<BackupDnsStatus>,
}

/// The backup DNS server of one gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupDnsStatus {
    /// Its address in the CVLAN.
    pub address: String,
    /// HOST:PORT of its WireGuard socket.
    pub endpoint: String,
    /// Number of devices with a session.
    pub devices_connected: usize,
    /// Why it is not running; empty if it is.
    pub error: String,
}

impl fmt::Display for BackupDnsStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}, ", self.address, self.endpoint)?;
        match self.error.as_str() {
            "" => write!(f, "{} connected", plural(self.devices_connected, "device")),
            error => write!(f, "down: {error}"),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.name.is_empty() { &self.vrouter_id } else { &self.name };
        writeln!(f, "vrouter     {name} at {}", self.endpoint)?;
        let controller = &self.controller;
        match self.connected {
            true => writeln!(f, "controller  {controller}")?,
            false if self.error.is_empty() => writeln!(f, "controller  not connected yet")?,
            false => writeln!(f, "controller  {controller} is not responding: {}", self.error)?,
        }
        match self.data_plane_error.as_str() {
            "" => writeln!(f, "data plane  {}", self.data_plane)?,
            error => writeln!(f, "data plane  {}, retrying: {error}", self.data_plane)?,
        }
        if self.gateways.is_empty() {
            return writeln!(
                f,
                "gateways    none; add one with `cvlanctl gateway set --cvlan NAME {name}`"
            );
        }
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(["TENANT", "CVLAN", "ADDRESS", "PORT", "PEERS", "IN", "OUT", "STATE"]);
        for gateway in &self.gateways {
            table.add_row([
                gateway.tenant.clone(),
                gateway.cvlan.clone(),
                gateway.addresses.join(" "),
                gateway.port.to_string(),
                format!("{} of {}", gateway.peers_connected, gateway.peers),
                format!("{} kB", gateway.rx_bytes / 1_000),
                format!("{} kB", gateway.tx_bytes / 1_000),
                gateway.state(),
            ]);
        }
        writeln!(f, "\n{}", table.trim_fmt())?;
        for gateway in &self.gateways {
            if let Some(backup) = &gateway.backup_dns {
                writeln!(f, "backup DNS  in {}: {backup}", gateway.cvlan)?;
            }
            for dropped in Dropped::recent(&gateway.dropped) {
                writeln!(f, "dropped     in {}: {dropped}", gateway.cvlan)?;
            }
        }
        Ok(())
    }
}

impl GatewayStatus {
    /// Creates the status from a controller's gateway list entry.
    pub(crate) fn of(gateway: &VRouterGateway) -> Self {
        Self {
            cvlan: gateway.cvlan.clone(),
            cvlan_id: gateway.cvlan_id.clone(),
            tenant: gateway.tenant.clone(),
            node_id: gateway.node_id.clone(),
            active: gateway.active,
            ..Self::default()
        }
    }

    fn state(&self) -> String {
        if !self.active && !self.error.is_empty() {
            return format!("standby, not ready to take over: {}", self.error);
        }
        let state = match (self.error.as_str(), self.node_id.as_str()) {
            ("", "") => "waiting for a controller to register its key",
            ("", _) if !self.on_active_error.is_empty() => &self.on_active_error,
            ("", _) => match (self.active, self.connected) {
                (true, true) => "connected",
                (true, false) => "running without a controller",
                (false, true) => "standby",
                (false, false) => "standby, without a controller",
            },
            (error, _) => error,
        };
        state.to_owned()
    }
}

impl Status {
    pub(crate) fn connected(&mut self, url: &ControllerUrl, name: String) {
        (self.connected, self.controller, self.name) = (true, url.to_string(), name);
        self.error.clear();
    }

    pub(crate) fn disconnected(&mut self, url: &ControllerUrl, error: String) {
        (self.connected, self.controller, self.error) = (false, url.to_string(), error);
    }
}

/// Fetches the status of the vrouter listening on `socket`.
pub async fn fetch_status(socket: &Path) -> Result<Status> {
    query(socket, Query::Status).await
}

/// Fetches a list.
pub async fn fetch_list(socket: &Path, list_query: Query) -> Result<List> {
    query(socket, list_query).await
}

async fn query<T: DeserializeOwned>(socket: &Path, query: Query) -> Result<T> {
    Ok(Client::connect(socket).await?.query(&query).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_output_names_the_next_step() {
        let mut status = Status { name: "edge1".into(), ..Status::default() };
        assert!(status.to_string().contains("cvlanctl gateway set --cvlan NAME edge1"));
        let gateway = |error: &str, node_id: &str, connected| GatewayStatus {
            cvlan: "office".into(),
            error: error.into(),
            node_id: node_id.into(),
            connected,
            active: true,
            ..GatewayStatus::default()
        };
        let failed = GatewayStatus { on_active_error: "exit 3".into(), ..gateway("", "n", true) };
        let standby = GatewayStatus { active: false, ..gateway("", "n", true) };
        for (gateway, expected) in [
            (gateway("port 1 is taken", "n", true), "port 1 is taken"),
            (gateway("", "", false), "waiting for a controller"),
            (gateway("", "n", false), "running without a controller"),
            (gateway("", "n", true), "connected"),
            (standby.clone(), "standby"),
            (
                GatewayStatus { error: "UDP port 1".into(), ..standby },
                "standby, not ready to take over: UDP port 1",
            ),
            (failed, "exit 3"),
        ] {
            status.gateways = vec![gateway];
            let text = status.to_string();
            assert!(text.contains(expected) && text.contains("office"), "{text}");
        }
        let (from, to, port) = ("10.0.0.2".into(), "10.0.0.3".into(), "tcp/22".into());
        let dropped = Dropped { from, to, port, rule: None, packets: 2, seconds: 3 };
        status.gateways = vec![GatewayStatus { dropped: vec![dropped], ..gateway("", "n", true) }];
        let line = "dropped     in office: 2 packets from 10.0.0.2 to 10.0.0.3, tcp/22, 3 s ago: no rule allows this traffic\n";
        assert!(status.to_string().ends_with(line), "{status}");
    }
}
