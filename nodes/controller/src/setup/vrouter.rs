//! The service `vrouterd` on the controller's host.

use crate::env_file::EnvFile;
use crate::setup::network::Network;
use crate::setup::program::{output, sibling, systemctl};
use crate::setup::prompt::report;
use crate::setup::settings::port_of;
use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use std::fs::{OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

pub const SETTINGS: &str = "/etc/cvlan/vrouter.env";
pub const UNIT: &str = "vrouterd";
/// When it starts the service, systemd moves this directory to [`PRIVATE_STATE_DIR`] and leaves a link.
const STATE_DIR: &str = "/var/lib/cvlan-vrouter";
const PRIVATE_STATE_DIR: &str = "/var/lib/private/cvlan-vrouter";
const SOCKET_VARIABLE: &str = "CVLAN_VROUTER_SOCKET";
/// Time for the vrouter to reach the controller, and then for its gateways to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The output of `vrouterctl status`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    name: String,
    endpoint: String,
    connected: bool,
    error: String,
    gateways: Vec<GatewayStatus>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GatewayStatus {
    tenant: String,
    cvlan: String,
    port: u16,
    connected: bool,
    error: String,
}

pub struct LocalVRouter {
    /// The content of [`SETTINGS`] before `setup` added to it.
    settings: Option<EnvFile>,
}

impl LocalVRouter {
    pub fn read() -> anyhow::Result<Self> {
        Ok(Self { settings: EnvFile::read(SETTINGS)? })
    }

    pub fn has_settings(&self) -> bool {
        self.settings.is_some()
    }

    fn setting(&self, variable: &str) -> Option<&str> {
        self.settings.as_ref()?.get(variable)
    }

    pub fn endpoint(&self) -> Option<&str> {
        self.setting("CVLAN_ENDPOINT")
    }

    pub fn state_dir(&self) -> &Path {
        // The link may outlive its directory.
        let default = if Path::new(STATE_DIR).is_symlink() { PRIVATE_STATE_DIR } else { STATE_DIR };
        Path::new(self.setting("CVLAN_STATE_DIR").unwrap_or(default))
    }

    /// Starts the service, waits until a controller has accepted the vrouter, and returns its name.
    pub fn start(&self) -> anyhow::Result<String> {
        ensure!(Path::new(SETTINGS).exists(), "this host has no vrouter");
        systemctl(&["enable", "--quiet", "--now", UNIT]).with_context(not_running)?;
        self.await_status(|status| {
            ensure!(status.connected, "{UNIT} is not connected: {}", status.error);
            Ok(status.name)
        })
    }

    /// Waits until the gateway of this network runs, or else all gateways, and prints their endpoints.
    pub fn await_gateways(&self, network: Option<&Network>) -> anyhow::Result<()> {
        let is_wanted = |gateway: &GatewayStatus| {
            network.is_none_or(|it| it.tenant == gateway.tenant && it.cvlan == gateway.cvlan)
        };
        let status = self.await_status(|mut status| {
            status.gateways.retain(is_wanted);
            ensure!(!status.gateways.is_empty(), "vrouter {} hosts no gateway", status.name);
            for GatewayStatus { cvlan, connected, error, .. } in &status.gateways {
                ensure!(error.is_empty(), "the gateway of CVLAN {cvlan} has a fault: {error}");
                ensure!(*connected, "the gateway of CVLAN {cvlan} is not connected");
            }
            Ok(status)
        })?;

        let host = status.endpoint.strip_suffix(port_of(&status.endpoint)).unwrap_or_default();
        for GatewayStatus { cvlan, port, .. } in &status.gateways {
            report!(
                "the gateway of CVLAN {cvlan} is running at {host}{port}; open that UDP port in the firewall"
            );
        }
        Ok(())
    }

    /// Polls the status until `check` accepts it, the service exits, or the time is up.
    fn await_status<T>(&self, check: impl Fn(Status) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match self.fetch_status().and_then(&check) {
                Ok(value) => return Ok(value),
                Err(_) if systemctl(&["is-active", "--quiet", UNIT]).is_err() => {
                    bail!(not_running())
                }
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn fetch_status(&self) -> anyhow::Result<Status> {
        let mut command = Command::new(sibling("vrouterctl"));
        command.args(["status", "-o", "json"]).env_remove(SOCKET_VARIABLE);
        command.envs(self.setting(SOCKET_VARIABLE).map(|socket| (SOCKET_VARIABLE, socket)));
        serde_json::from_str(&output(&mut command)?).context("the output of vrouterctl status")
    }
}

fn not_running() -> String {
    format!("{UNIT} does not run; `journalctl -u {UNIT}` shows the cause")
}

pub fn is_installed() -> bool {
    systemctl(&["cat", UNIT]).is_ok()
}

pub fn stop() -> anyhow::Result<()> {
    systemctl(&["stop", UNIT])
}

/// Appends a line to the settings. They may contain the join token, so only root may read them.
pub fn append_setting(line: &str) -> io::Result<()> {
    let mut file =
        OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(SETTINGS)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    let mut existing = Vec::new();
    file.read_to_end(&mut existing)?;
    let separator = if existing.last().is_none_or(|byte| *byte == b'\n') { "" } else { "\n" };
    file.write_all(format!("{separator}{line}\n").as_bytes())?;
    file.sync_all()
}
