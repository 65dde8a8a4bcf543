//! `cvlan-api setup NAME`: takes a freshly installed package to a running controller, and prints
//! the install command for machines.
//!
//! Every step keeps what exists, and adds what is missing.

mod cvlanctl;
mod gateway;
mod network;
mod program;
mod prompt;
mod range;
mod saved_gateway;
pub mod settings;
mod tailnet;
mod vrouter;

use crate::env_file::EnvFile;
use crate::service_user::{self, SETTINGS};
use anyhow::{Context, bail, ensure};
use clap::Args;
use cvlan_runtime::cluster::bootstrap::BootstrapFile;
use cvlan_runtime::security::ca::Ca;
use cvlan_runtime::security::key_files::{BOOTSTRAP, Keys};
use cvlanctl::{cvlanctl, is_logged_in, run_for_root};
use gateway::GatewayOptions;
use network::NetworkOptions;
use program::{run, systemctl};
use prompt::report;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use settings::ServiceSettings;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;

const UNIT: &str = "cvlan-api";
/// Exists while the data directory has only the empty cluster of a failed `setup`.
const UNFINISHED: &str = "/run/cvlan-api-setup-unfinished";

/// `cvlan-api setup`
#[derive(Args)]
pub struct Setup {
    /// The hostname or address at which machines and users reach this host, such as ctl.example.net
    #[arg(value_parser = parse_host)]
    host: String,
    #[command(flatten)]
    network: NetworkOptions,
    #[command(flatten)]
    gateway: GatewayOptions,
}

impl Setup {
    /// Runs the setup with the additional settings in `given`.
    pub fn run(&self, given: Vec<(String, String)>) -> anyhow::Result<ExitCode> {
        self.check_host()?;
        let settings = ServiceSettings::new(&self.host, given, EnvFile::read(SETTINGS)?)?;
        self.network.check(settings.joins())?;
        self.gateway.check(settings.joins())?;

        let keys_dir = settings.data_dir().join("keys");
        let keys = Keys::of(&keys_dir);
        let has_cluster = keys.identity()?.is_some() && !Path::new(UNFINISHED).exists();
        let was_running = systemctl(&["is-active", "--quiet", UNIT]).is_ok();
        if settings.is_new {
            settings.write(Path::new(SETTINGS))?;
        }
        report!("{SETTINGS} {}", if settings.is_new { "was written" } else { "already exists" });
        let undo = |error: anyhow::Error| -> anyhow::Result<ExitCode> {
            if settings.is_new {
                roll_back(has_cluster, was_running)?;
            }
            Err(error)
        };
        if let Err(error) = start_service(&settings, was_running) {
            return undo(error);
        }
        let urls = settings.api_urls(&self.host);
        let url = urls.first().context("the controller has no URL")?;
        report!("the controller is running at {url}");
        if let Some(dir) = settings.backup_dir() {
            let exception = match settings.is_backup_dir_default() {
                true => ", unless you set CVLAN_BACKUP_DIR",
                false => "",
            };
            report!(
                "it writes backups to {dir}{exception}; copy them to another host regularly, with the keys in {}",
                keys_dir.display()
            );
        }
        if settings.joins() {
            let _ = fs::remove_file(UNFINISHED);
            report!(
                "it has joined the cluster; `cvlanctl cluster status` shows when it becomes a \
                 voter"
            );
            return Ok(ExitCode::SUCCESS);
        }
        let pem = keys.ca_pem()?.context("the controller has no CA yet")?;
        let pin = Ca::read(&CertificateDer::from_pem_slice(pem.as_bytes())?)?.fingerprint();
        // The file is missing after a restore, and after a change of the first password.
        let first = keys.json_read::<BootstrapFile>(BOOTSTRAP)?;
        let has_first_password = match first.map(|first| self.log_in(url, &pin, &first)) {
            Some(Ok(())) => true,
            Some(Err(error)) if !has_cluster => return undo(error),
            Some(Err(error)) => {
                report!("{error:#}");
                false
            }
            None => false,
        };
        let _ = fs::remove_file(UNFINISHED);

        // A failed gateway must not hide the commands that the administrator needs next.
        let restored = self.gateway.restore(&self.host);
        if !has_first_password && !is_logged_in(&urls) {
            report!("This controller has an existing cluster. Log in with:");
            println!("cvlanctl login {url} --ca-pin {pin}");
            restored?;
            // A restore repeats the first options, and logs in next, so this is no failure.
            if let Some(flag) = self.network.request().or(self.gateway.request()) {
                report!(
                    "{flag} was not applied, because cvlanctl is not logged in; log in, then run \
                     this command again"
                );
            }
            return Ok(ExitCode::SUCCESS);
        }

        restored?;
        let may_ask = self.gateway.will_ask();
        let Some(network) =
            self.network.select_or_create(&self.host, has_first_password, may_ask)?
        else {
            return Ok(ExitCode::SUCCESS);
        };
        let gateway = self.gateway.run(&self.host, &network);
        if has_first_password {
            let select = ["context", "tenant", &network.tenant];
            run(cvlanctl().args(select))?;
            run_for_root(&select, None);
            report!(
                "\nThe web UI is at {url}. Log in as admin, with the password shown by:\n  sudo grep \
                 '\"password\"' {}\nThen change it: cvlanctl passwd\n",
                keys_dir.join(BOOTSTRAP).display()
            );
        }
        network.print_install_command().and(gateway).map(|()| ExitCode::SUCCESS)
    }

    fn check_host(&self) -> anyhow::Result<()> {
        let host = &self.host;
        ensure!(
            rustix::process::geteuid().is_root(),
            "setup writes {SETTINGS} and starts a service (hint: sudo cvlan-api setup {host})"
        );
        ensure!(
            Path::new("/run/systemd/system").exists(),
            "systemd is not running on this host (hint: start cvlan-api directly; `cvlan-api \
             --help` lists the settings)"
        );
        // In a URL an IPv6 address has brackets.
        if let Err(error) = (host.trim_matches(['[', ']']), 0).to_socket_addrs() {
            bail!(
                "cannot resolve {host}: {error} (hint: check the spelling, and that the name is in DNS or /etc/hosts)"
            );
        }
        Ok(())
    }

    fn log_in(&self, url: &str, pin: &str, first: &BootstrapFile) -> anyhow::Result<()> {
        let login = ["login", url, "--ca-pin", pin, "--name", &first.user];
        run(cvlanctl().args(login).env("CVLAN_PASSWORD", &first.password)).with_context(|| {
            format!("cvlanctl cannot log in (hint: does {} resolve to this host?)", self.host)
        })?;
        run_for_root(&login, Some(&first.password));
        Ok(())
    }
}

/// Starts the controller, and waits until it is ready.
fn start_service(settings: &ServiceSettings, is_running: bool) -> anyhow::Result<()> {
    // Settings that were copied from a lost host may name directories that are missing here.
    if settings.is_new || !is_running {
        service_user::choose()?;
    }
    // A service that runs as root would create the directory readable by every user.
    if let Some(dir) = settings.backup_dir().filter(|_| settings.is_new) {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.with_context(|| format!("cannot create the backup directory {dir}"))?;
    }
    systemctl(&["daemon-reload"])?;
    // A running controller must restart to read new settings.
    let start = if settings.is_new { "restart" } else { "start" };
    systemctl(&["enable", "--quiet", UNIT])
        .and_then(|()| systemctl(&[start, UNIT]))
        .with_context(|| format!("the controller did not start (hint: journalctl -u {UNIT})"))
}

/// Removes the settings that this run has written, so that the next run can use different ones.
fn roll_back(has_cluster: bool, was_running: bool) -> anyhow::Result<()> {
    fs::remove_file(SETTINGS).context(SETTINGS)?;
    if !has_cluster {
        fs::write(UNFINISHED, "").context(UNFINISHED)?;
    }
    if was_running {
        systemctl(&["restart", UNIT])?;
        report!("removed {SETTINGS}; the controller is running with its previous settings");
    } else {
        systemctl(&["disable", "--quiet", "--now", UNIT])?;
        report!("stopped the controller and removed {SETTINGS}");
    }
    Ok(())
}

/// Parses a hostname or an address into its URL form.
fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim().trim_end_matches('.').to_lowercase();
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return match address {
            _ if address.is_unspecified() || address.is_loopback() => Err(format!(
                "other hosts cannot reach {text}; specify a name or address that they can reach"
            )),
            IpAddr::V4(_) => Ok(host),
            IpAddr::V6(address) => Ok(format!("[{address}]")),
        };
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    match host.len() <= 253 && host != "localhost" && host.split('.').all(is_label) {
        true => Ok(host),
        false => {
            Err(format!("{text:?} is not a valid hostname or address, such as ctl.example.net"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_must_be_a_remotely_reachable_name_or_address() {
        for (text, wanted) in [
            ("ctl.example.net", Some("ctl.example.net")),
            (" Ctl.Example.net. ", Some("ctl.example.net")),
            ("203.0.113.7", Some("203.0.113.7")),
            ("2001:db8::7", Some("[2001:db8::7]")),
            ("[2001:db8::7]", Some("[2001:db8::7]")),
            ("ctl", Some("ctl")),
            ("localhost", None),
            ("127.0.0.1", None),
            ("::1", None),
            ("0.0.0.0", None),
            ("https://ctl.example.net", None),
            ("ctl.example.net:8443", None),
            ("ctl_1", None),
            ("", None),
            ("a b", None),
        ] {
            assert_eq!(parse_host(text).ok().as_deref(), wanted, "{text:?}");
        }
    }
}
