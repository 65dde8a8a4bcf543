//! The gateway for phones that `cvlan-api setup` offers: a vrouter on the controller's own host.

use anyhow::{Context, bail, ensure};
use clap::Args;
use std::fs::OpenOptions;
use std::io::{self, BufRead, IsTerminal, Write};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const SETTINGS: &str = "/etc/cvlan/vrouter.env";
const STATE: &str = "/var/lib/private/cvlan-vrouter";
const UNIT: &str = "vrouterd";
/// The name of the vrouter.
const VROUTER: &str = "controller";
/// The default port of `cvland`. It stays free, because this host may join the CVLAN later.
const CVLAND_PORT: u16 = 51_820;
const DEFAULT_PORT: u16 = 51_900;
/// A new vrouter has 30 seconds to join.
const JOIN_POLLS_MAX: u32 = 60;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The gateway options of `cvlan-api setup`.
#[derive(Args)]
pub struct GatewayOffer {
    /// Run a gateway for phones on this host; needs the package cvlan-gateway [default: ask on a terminal]
    #[arg(long, conflicts_with = "no_gateway")]
    gateway: bool,
    /// Do not offer a gateway
    #[arg(long)]
    no_gateway: bool,
    /// The UDP port of the gateway; implies --gateway [default: 51900]
    #[arg(long, value_name = "PORT", value_parser = parse_port, conflicts_with = "no_gateway")]
    gateway_port: Option<u16>,
}

impl GatewayOffer {
    fn is_requested(&self) -> bool {
        self.gateway || self.gateway_port.is_some()
    }

    /// Rejects an impossible request before `setup` changes anything. `joins`: the controller joins
    /// an existing cluster.
    pub fn check(&self, joins: bool) -> anyhow::Result<()> {
        if !self.is_requested() {
            return Ok(());
        }
        ensure!(
            !joins,
            "--gateway applies to the first controller only (hint: add a gateway with `cvlanctl vrouter add`)"
        );
        ensure!(
            is_installed(),
            "--gateway needs the package cvlan-gateway (hint: install it, and run this command again)"
        );
        Ok(())
    }

    /// Reports that a requested gateway has to wait for a login.
    pub fn print_login_required(&self) {
        if self.is_requested() {
            eprintln!("The gateway is not set up yet. Log in, then run this command again.");
            self.print_lost_vrouter_remedy();
        }
    }

    /// A restored cluster still lists the vrouter of the lost host.
    fn print_lost_vrouter_remedy(&self) {
        if self.is_requested() && !Path::new(SETTINGS).exists() {
            eprintln!(
                "This host has no vrouter. If the gateway was lost with the previous host, replace it:\n  \
                 1. Log in with cvlanctl.\n  \
                 2. cvlanctl vrouter remove {VROUTER}\n  \
                 3. Run this command again.\n  \
                 4. For each device: cvlanctl node config NAME --new-key"
            );
        }
    }

    /// Starts the gateway if a flag or the user asks for it. `cvlanctl` is logged in to this cluster.
    pub fn run(
        &self,
        host: &str,
        tenant: &str,
        cvlan: &str,
        cvlanctl: fn() -> Command,
    ) -> anyhow::Result<()> {
        let may_ask = !self.no_gateway && io::stdin().is_terminal() && io::stderr().is_terminal();
        if !self.is_requested() && !may_ask {
            return Ok(());
        }
        if output(cvlanctl().args(["-t", tenant, "gateway", "get", "--cvlan", cvlan])).is_ok() {
            eprintln!("CVLAN {cvlan} already has a gateway");
            self.print_lost_vrouter_remedy();
            return Ok(());
        }
        let port = self.gateway_port.unwrap_or(DEFAULT_PORT);
        if !self.is_requested() && !offer(port)? {
            return Ok(());
        }
        start(host, port, tenant, cvlan, cvlanctl)
            .context("the controller is running, but its gateway is not")
    }
}

fn offer(port: u16) -> io::Result<bool> {
    if !is_installed() {
        eprintln!(
            "Phones need a gateway: install the package cvlan-gateway, and run this command again with --gateway"
        );
        return Ok(false);
    }
    eprint!("Run a gateway for phones on this host, on UDP port {port}? [Y/n] ");
    is_accepted(io::stdin().lock())
}

/// Enter accepts. The end of the input declines.
fn is_accepted(mut input: impl BufRead) -> io::Result<bool> {
    let mut line = String::new();
    let length = input.read_line(&mut line)?;
    Ok(length > 0 && matches!(line.trim().to_lowercase().as_str(), "" | "y" | "yes"))
}

fn is_installed() -> bool {
    output(Command::new("systemctl").args(["cat", UNIT])).is_ok()
}

/// A second run continues where the first one stopped.
fn start(
    host: &str,
    port: u16,
    tenant: &str,
    cvlan: &str,
    cvlanctl: fn() -> Command,
) -> anyhow::Result<()> {
    let exists = output(cvlanctl().args(["vrouter", "get", VROUTER])).is_ok();
    match (Path::new(SETTINGS).exists(), exists) {
        (false, false) => {
            check_port_free(port)?;
            let token = output(cvlanctl().args(["vrouter", "add", VROUTER, "-o", "name"]))?;
            write_settings(Path::new(SETTINGS), host, port, &token).context(SETTINGS)?;
        }
        (true, true) => eprintln!("{SETTINGS} already exists; keeping its endpoint"),
        (true, false) => bail!(
            "{SETTINGS} belongs to another vrouter (hint: select it with `cvlanctl gateway set --cvlan {cvlan} VROUTER`)"
        ),
        (false, true) => bail!(
            "vrouter {VROUTER} exists, but {SETTINGS} is missing (hint: `cvlanctl vrouter remove {VROUTER}`, then run \
             this command again)"
        ),
    }
    let hint = || {
        format!(
            "vrouterd has not joined (hint: journalctl -u {UNIT}; if {STATE} is from an earlier vrouter, stop {UNIT}, \
         delete that directory, and run this command again)"
        )
    };
    output(Command::new("systemctl").args(["enable", "--now", UNIT])).with_context(hint)?;
    let set = [
        "-t",
        tenant,
        "gateway",
        "set",
        "--cvlan",
        cvlan,
        VROUTER,
        "--columns",
        "endpoint",
        "--no-headers",
    ];
    let mut endpoint = output(cvlanctl().args(set));
    for _ in 0..JOIN_POLLS_MAX {
        if endpoint.is_ok() {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
        endpoint = output(cvlanctl().args(set));
    }
    let endpoint = endpoint.with_context(hint)?;
    eprintln!(
        "the gateway of CVLAN {cvlan} is running at {endpoint}; open that UDP port in the firewall"
    );
    Ok(())
}

fn check_port_free(port: u16) -> anyhow::Result<()> {
    let bound = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port));
    bound.map(drop).with_context(|| {
        format!("UDP port {port} is not available (hint: choose another with --gateway-port)")
    })
}

/// The file contains the join token, so only root may read it.
fn write_settings(path: &Path, host: &str, port: u16, token: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let text = format!(
        "# All settings: vrouterd --help\nCVLAN_ENDPOINT={host}:{port}\nCVLAN_JOIN_TOKEN={token}\n"
    );
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// The standard output of a command; its standard error is the error.
fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).output().context(name)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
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

    #[test]
    fn enter_accepts_and_the_end_of_input_declines() {
        for (input, wanted) in
            [("\n", true), ("Yes\n", true), ("n\n", false), ("later\n", false), ("", false)]
        {
            assert_eq!(is_accepted(input.as_bytes()).unwrap(), wanted, "{input:?}");
        }
    }
}
