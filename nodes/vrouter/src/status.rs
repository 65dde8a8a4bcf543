//! How a vrouter is doing: what `vrouterctl status` shows; and the questions that tools ask.

use crate::show::List;
use anyhow::Result;
use comfy_table::{Table, presets};
use cvlan_link::controller::ControllerUrl;
use cvlan_link::local::{Client, ConnectionCounts, DropCounter, Dropped};
use cvlan_proto::v1::VRouterGateway;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// Asked over the local socket, as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// [`Status`].
    Status,
    /// A [`List`], as are the next ones.
    Show(Show),
    /// How does VPP differ from what the gateways need?
    Diff,
    /// Tell the data plane everything again.
    Resync,
}

/// What `vrouterctl show` lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Show {
    /// The gateways' WireGuard interfaces
    Interfaces,
    /// Machines and devices, where they are, and how old their sessions are
    Peers,
    /// Which peer gets the packets to which addresses
    Routes,
    /// Tunnels to sites
    Tunnels,
    /// Traffic of each gateway
    Stats,
    /// What each gateway runs, and whether its data plane has all of it
    Sync,
}

/// A vrouter. Later versions may add fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// Its name; empty until a controller has said it since the start.
    pub name: String,
    /// Which vrouter.
    pub vrouter_id: String,
    /// HOST:PORT of its first gateway.
    pub endpoint: String,
    /// A controller answers.
    pub connected: bool,
    /// The controller that was asked last.
    pub controller: String,
    /// Why it did not answer; empty where it did.
    pub error: String,
    /// Carries the packets: `software`, or VPP with its version.
    pub data_plane: String,
    /// Why VPP is not as it should be; empty where it is.
    pub data_plane_error: String,
    /// Its gateways, by id of the CVLAN.
    pub gateways: Vec<GatewayStatus>,
}

/// The gateway of one CVLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GatewayStatus {
    /// Name of the CVLAN.
    pub cvlan: String,
    /// Which CVLAN.
    pub cvlan_id: String,
    /// The tenant's slug.
    pub tenant: String,
    /// The node that the gateway is in the CVLAN; empty until it has a key.
    pub node_id: String,
    /// Its own addresses there.
    pub addresses: Vec<String>,
    /// UDP port of its WireGuard socket.
    pub port: u16,
    /// Changes come from a controller.
    pub connected: bool,
    /// This vrouter forwards the packets; otherwise it stands by for another one.
    pub active: bool,
    /// What it runs.
    pub checkpoint: String,
    /// Machines and devices of the CVLAN.
    pub peers: usize,
    /// Those with a session.
    pub peers_connected: usize,
    /// Bytes received from peers, since the start.
    pub rx_bytes: u64,
    /// Bytes sent to peers, since the start.
    pub tx_bytes: u64,
    /// What does not work, and what to do; empty where all does.
    pub error: String,
    /// Why the command of `--on-active` or `--on-standby` failed the last time; empty where it did not.
    pub on_active_error: String,
    /// Packets between its peers that access rules held back, the latest first.
    pub dropped: Vec<Dropped>,
    /// Packets that the software data plane has discarded since it came up, by reason.
    pub drop_counters: Vec<DropCounter>,
    /// The connection table of the software data plane.
    #[serde(default)]
    pub connections: ConnectionCounts,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.name.is_empty() { &self.vrouter_id } else { &self.name };
        writeln!(f, "vrouter     {name} at {}", self.endpoint)?;
        let controller = &self.controller;
        match self.connected {
            true => writeln!(f, "controller  {controller}")?,
            false if self.error.is_empty() => writeln!(f, "controller  not reached yet")?,
            false => writeln!(f, "controller  {controller} does not answer: {}", self.error)?,
        }
        match self.data_plane_error.as_str() {
            "" => writeln!(f, "data plane  {}", self.data_plane)?,
            error => writeln!(f, "data plane  {}, tried again: {error}", self.data_plane)?,
        }
        if self.gateways.is_empty() {
            return writeln!(
                f,
                "gateways    none; `cvlanctl gateway set --cvlan NAME {name}` gives it one"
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
            for dropped in Dropped::lately(&gateway.dropped) {
                writeln!(f, "dropped     in {}: {dropped}", gateway.cvlan)?;
            }
            if !gateway.drop_counters.is_empty() {
                let summary = DropCounter::summary(&gateway.drop_counters);
                writeln!(f, "discarded   in {}: {summary}", gateway.cvlan)?;
            }
        }
        Ok(())
    }
}

impl GatewayStatus {
    /// As a controller lists it.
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
            return format!("stands by, and could not take over: {}", self.error);
        }
        let state = match (self.error.as_str(), self.node_id.as_str()) {
            ("", "") => "waits for a controller to take its key",
            ("", _) if !self.on_active_error.is_empty() => &self.on_active_error,
            ("", _) => match (self.active, self.connected) {
                (true, true) => "connected",
                (true, false) => "runs without a controller",
                (false, true) => "stands by",
                (false, false) => "stands by, without a controller",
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

/// Asks the vrouter that answers at `socket` how it is doing.
pub async fn ask(socket: &Path) -> Result<Status> {
    question(socket, Question::Status).await
}

/// Asks for a list.
pub async fn ask_list(socket: &Path, asked: Question) -> Result<List> {
    question(socket, asked).await
}

async fn question<T: DeserializeOwned>(socket: &Path, question: Question) -> Result<T> {
    Ok(Client::connect(socket).await?.ask(&question).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_read_what_to_do_next() {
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
        for (gateway, says) in [
            (gateway("port 1 is taken", "n", true), "port 1 is taken"),
            (gateway("", "", false), "waits for a controller"),
            (gateway("", "n", false), "runs without a controller"),
            (gateway("", "n", true), "connected"),
            (standby.clone(), "stands by"),
            (
                GatewayStatus { error: "UDP port 1".into(), ..standby },
                "stands by, and could not take over: UDP port 1",
            ),
            (failed, "exit 3"),
        ] {
            status.gateways = vec![gateway];
            let text = status.to_string();
            assert!(text.contains(says) && text.contains("office"), "{text}");
        }
        let (from, to, port) = ("10.0.0.2".into(), "10.0.0.3".into(), "tcp/22".into());
        let dropped = Dropped { from, to, port, rule: None, packets: 2, seconds: 3 };
        status.gateways = vec![GatewayStatus { dropped: vec![dropped], ..gateway("", "n", true) }];
        let line = "dropped     in office: 2 packets from 10.0.0.2 to 10.0.0.3, tcp/22, 3 s ago: no rule allows that\n";
        assert!(status.to_string().ends_with(line), "{status}");
    }
}
