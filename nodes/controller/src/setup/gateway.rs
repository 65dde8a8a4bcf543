//! The gateway for phones that `cvlan-api setup` offers: a vrouter on the controller's own host.

use crate::setup::cvlanctl::{cvlanctl, list};
use crate::setup::network::Network;
use crate::setup::program::output;
use crate::setup::prompt::{ask, is_interactive, report};
use crate::setup::saved_gateway::SavedGateway;
use crate::setup::settings::port_of;
use crate::setup::vrouter::{self, LocalVRouter, SETTINGS, UNIT};
use anyhow::{Context, bail, ensure};
use clap::Args;
use cvlan_describe::new_file::general_advice;
use serde::Deserialize;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;

/// The name of a new vrouter.
const VROUTER: &str = "controller";
/// The default port of `cvland`. It stays free, because this host may join the CVLAN later.
const CVLAND_PORT: u16 = 51_820;
const DEFAULT_PORT: u16 = 51_900;

/// The gateway options of `cvlan-api setup`.
#[derive(Args, Default)]
pub struct GatewayOptions {
    /// Run a gateway for phones on this host; needs the package cvlan-gateway [default: ask on a terminal]
    #[arg(long, conflicts_with = "no_gateway")]
    gateway: bool,
    /// Do not set up a gateway, and do not ask about it
    #[arg(long)]
    no_gateway: bool,
    /// The UDP port of the gateway; implies --gateway [default: 51900]
    #[arg(long, value_name = "PORT", value_parser = parse_port, conflicts_with = "no_gateway")]
    gateway_port: Option<u16>,
    /// After a restore, start the gateway from this copy of /var/lib/cvlan-vrouter, so that the devices' files stay valid
    #[arg(long, value_name = "DIR", conflicts_with = "no_gateway")]
    gateway_state: Option<PathBuf>,
}

/// An item of `cvlanctl gateway list`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ListedGateway {
    cvlan: String,
    vrouters: Vec<String>,
}

impl GatewayOptions {
    /// The flag that asks for a gateway which only a login can set up.
    pub fn request(&self) -> Option<&'static str> {
        let is_requested = self.gateway || self.gateway_port.is_some();
        (is_requested && self.gateway_state.is_none()).then_some("--gateway")
    }

    /// Returns true if no flag decides about the gateway.
    fn is_undecided(&self) -> bool {
        self.request().is_none() && !self.no_gateway && self.gateway_state.is_none()
    }

    /// Returns true if `setup` asks about the gateway of a new network. Otherwise it asks nothing at all, because a script
    /// may have a terminal too.
    pub fn will_ask(&self) -> bool {
        self.is_undecided() && is_interactive() && vrouter::is_installed()
    }

    fn port(&self) -> u16 {
        self.gateway_port.unwrap_or(DEFAULT_PORT)
    }

    /// Rejects an impossible request before `setup` changes anything. `joins`: the controller joins
    /// an existing cluster.
    pub fn check(&self, joins: bool) -> anyhow::Result<()> {
        let restores = self.gateway_state.as_ref().map(|_| "--gateway-state");
        let Some(flag) = self.request().or(restores) else { return Ok(()) };
        ensure!(
            !joins,
            "{flag} cannot be used when this controller joins an existing cluster (hint: add a \
             gateway with `cvlanctl vrouter add`)"
        );
        ensure!(
            vrouter::is_installed(),
            "{flag} needs the package cvlan-gateway (hint: install it, and run this command again)"
        );

        let local = LocalVRouter::read()?;
        if let (Some(port), Some(endpoint)) = (self.gateway_port, local.endpoint())
            && port_of(endpoint) != port.to_string()
        {
            report!(
                "warning: {SETTINGS} has the endpoint {endpoint}, and setup keeps that file, so \
                 --gateway-port has no effect (hint: change CVLAN_ENDPOINT in that file, restart \
                 {UNIT} and update each device's WireGuard file)"
            );
        }
        if let Some(dir) = &self.gateway_state {
            SavedGateway::open(dir)?.is_installed_in(local.state_dir())?;
        }
        Ok(())
    }

    /// Starts the vrouter from `--gateway-state`. It has its own identity, so this needs no login.
    pub fn restore(&self, host: &str) -> anyhow::Result<()> {
        let Some(dir) = &self.gateway_state else { return Ok(()) };
        let (saved, local) = (SavedGateway::open(dir)?, LocalVRouter::read()?);
        if !saved.is_installed_in(local.state_dir())? {
            vrouter::stop()?;
            saved.install(local.state_dir())?;
        }
        self.configure(&local, host, None)?;
        local.start().and_then(|_| local.await_gateways(None)).with_context(|| {
            format!(
                "the controller is running, but the gateway from {} is not (hint: if the copy does \
                 not match the backup, replace the gateway as docs/reference/restore.md describes)",
                dir.display()
            )
        })
    }

    /// Starts the gateway if a flag or the user asks for it. `cvlanctl` is logged in to this cluster.
    pub fn run(&self, host: &str, network: &Network) -> anyhow::Result<()> {
        let may_ask = self.is_undecided() && is_interactive();
        if self.request().is_none() && !may_ask {
            return Ok(());
        }
        let gateways: Vec<ListedGateway> = list(&["-t", &network.tenant, "gateway", "list"])?;
        let existing = gateways.into_iter().find(|gateway| gateway.cvlan == network.cvlan);
        if self.request().is_none() && (existing.is_some() || !offer(self.port())?) {
            return Ok(());
        }
        self.start(host, network, &existing.unwrap_or_default().vrouters)
            .context("the controller is running, but its gateway is not")
    }

    /// `assigned` are the vrouters of the network's gateway, if it has one.
    fn start(&self, host: &str, network: &Network, assigned: &[String]) -> anyhow::Result<()> {
        let (local, cvlan) = (LocalVRouter::read()?, network.cvlan.as_str());
        let is_added = output(cvlanctl().args(["vrouter", "get", VROUTER])).is_ok();
        let names = assigned.join(" and ");
        let keep_other_gateway = || {
            report!(
                "CVLAN {cvlan} already has a gateway, on vrouter {names}; docs/gateway.md describes how to add a standby"
            );
            Ok(())
        };
        let name = match local.start() {
            Ok(name) => name,
            Err(_) if !assigned.is_empty() && !assigned.iter().any(|name| name == VROUTER) => {
                return keep_other_gateway();
            }
            Err(error) if is_added => bail!(
                "{error:#}\nIf vrouter {VROUTER} was lost with the previous host, run this command \
                 with --gateway-state DIR, a copy of its state.\nWithout a copy, run `cvlanctl \
                 vrouter remove {VROUTER}` and then this command. Each device then needs a new file: {}",
                general_advice()
            ),
            Err(_) => self.add_vrouter(&local, host)?,
        };
        if assigned.is_empty() {
            let set = ["-t", &network.tenant, "gateway", "set", "--cvlan", cvlan, &name];
            output(cvlanctl().args(set))?;
        } else if !assigned.contains(&name) {
            return keep_other_gateway();
        }
        local.await_gateways(Some(network))
    }

    /// Lets this host join as a new vrouter, and returns its name.
    fn add_vrouter(&self, local: &LocalVRouter, host: &str) -> anyhow::Result<String> {
        vrouter::stop()?;
        if !local.has_settings() {
            check_port_free(self.port())?;
        }
        let token = output(cvlanctl().args(["vrouter", "add", VROUTER, "-o", "name"]))?;
        self.configure(local, host, Some(&token))?;
        local.start().with_context(|| {
            format!(
                "{UNIT} has not joined (hint: if {} is from an earlier vrouter, stop {UNIT}, empty \
                 that directory, and run this command again)",
                local.state_dir().display()
            )
        })
    }

    /// Adds the join token to the vrouter's settings, and the endpoint if the file is new.
    fn configure(
        &self,
        local: &LocalVRouter,
        host: &str,
        token: Option<&str>,
    ) -> anyhow::Result<()> {
        let mut lines = Vec::new();
        if !local.has_settings() {
            lines.push("# All settings: vrouterd --help".to_owned());
            lines.push(format!("CVLAN_ENDPOINT={host}:{}", self.port()));
        }
        lines.extend(token.map(|token| format!("CVLAN_JOIN_TOKEN={token}")));
        lines.iter().try_for_each(|line| vrouter::append_setting(line)).context(SETTINGS)
    }
}

fn offer(port: u16) -> io::Result<bool> {
    if !vrouter::is_installed() {
        report!(
            "Phones need a gateway: install the package cvlan-gateway, and run this command again with --gateway"
        );
        return Ok(false);
    }
    ask(&format!("Run a gateway for phones on this host, on UDP port {port}?"), true)
}

fn check_port_free(port: u16) -> anyhow::Result<()> {
    let bound = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port));
    bound.map(drop).with_context(|| {
        format!("UDP port {port} is not available (hint: choose another with --gateway-port)")
    })
}

fn parse_port(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(CVLAND_PORT) => {
            Err(format!("cvland uses port {CVLAND_PORT}; choose another, such as {DEFAULT_PORT}"))
        }
        Ok(0) | Err(_) => Err("the port must be a number from 1 to 65535".to_owned()),
        Ok(port) => Ok(port),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gateway_flag_prevents_questions() {
        assert!(GatewayOptions::default().is_undecided());
        for options in [
            GatewayOptions { gateway: true, ..Default::default() },
            GatewayOptions { no_gateway: true, ..Default::default() },
            GatewayOptions { gateway_port: Some(443), ..Default::default() },
            GatewayOptions { gateway_state: Some("copy".into()), ..Default::default() },
        ] {
            assert!(!options.is_undecided());
        }
    }

    #[test]
    fn gateway_never_uses_the_cvland_port() {
        for (text, wanted) in [
            ("51900", Some(51_900)),
            ("443", Some(443)),
            ("51820", None),
            ("0", None),
            ("65536", None),
        ] {
            assert_eq!(parse_port(text).ok(), wanted, "{text}");
        }
    }

    #[test]
    fn port_in_use_is_rejected_with_a_hint() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let error = check_port_free(socket.local_addr().unwrap().port()).unwrap_err();
        assert!(error.to_string().contains("--gateway-port"), "{error}");
    }
}
