//! `cvlan-api setup NAME`: takes a freshly installed package to a running controller, and prints
//! the install command for machines.

use crate::service_user::{self, DATA, SETTINGS};
use crate::setup_gateway::GatewayOffer;
use crate::setup_settings::ServiceSettings;
use anyhow::{Context, bail};
use clap::Args;
use cvlan_api::cluster::bootstrap::BootstrapFile;
use cvlan_api::security::ca::Ca;
use cvlan_api::security::key_files::{BOOTSTRAP, Keys};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

const UNIT: &str = "cvlan-api";
/// Exists while the data directory has only the empty cluster of a failed `setup`.
const UNFINISHED: &str = "/run/cvlan-api-setup-unfinished";

/// `cvlan-api setup`
#[derive(Args)]
pub struct Setup {
    /// The hostname or address at which machines and users reach this host, such as ctl.example.net
    #[arg(value_parser = parse_host)]
    host: String,
    /// Name of the first tenant, which owns networks
    #[arg(long, value_name = "NAME", default_value = "main")]
    tenant: String,
    /// Name of the first network
    #[arg(long, value_name = "NAME", default_value = "office")]
    cvlan: String,
    /// Let the stock Tailscale apps join the first network (preview), whose range then comes from 100.64.0.0/10
    #[arg(long)]
    apps: bool,
    #[command(flatten)]
    gateway: GatewayOffer,
}

impl Setup {
    /// Runs the setup with the additional settings in `given`. A second run resumes where the first
    /// one stopped.
    pub fn run(&self, given: Vec<(String, String)>) -> anyhow::Result<ExitCode> {
        let settings = ServiceSettings::new(&self.host, given);
        if !rustix::process::geteuid().is_root() {
            bail!(
                "setup writes {SETTINGS} and starts a service (hint: sudo cvlan-api setup {})",
                self.host
            );
        }
        if !Path::new("/run/systemd/system").exists() {
            bail!(
                "systemd is not running on this host (hint: start cvlan-api directly; `cvlan-api \
                 --help` lists the settings)"
            );
        }
        // In a URL an IPv6 address has brackets.
        if let Err(error) = (self.host.trim_matches(['[', ']']), 0).to_socket_addrs() {
            bail!(
                "cannot resolve {}: {error} (hint: check the spelling, and that the name is in DNS or /etc/hosts)",
                self.host
            );
        }
        self.gateway.check(settings.joins())?;
        if self.apps && settings.joins() {
            bail!(
                "--apps applies to the first controller only (hint: cvlanctl cvlan create NAME --apps)"
            );
        }
        let keys = Keys::of(&Path::new(DATA).join("keys"));
        let has_cluster = keys.identity()?.is_some() && !Path::new(UNFINISHED).exists();
        let was_running = systemctl(&["is-active", "--quiet", UNIT]).is_ok();
        let is_new = settings.write(Path::new(SETTINGS))?;
        eprintln!("{SETTINGS} {}", if is_new { "was written" } else { "already exists" });
        let url = settings.api_url();
        if let Err(error) = start_service(is_new, was_running) {
            if is_new {
                roll_back(has_cluster, was_running)?;
            }
            return Err(error);
        }
        eprintln!("the controller is running at {url}");
        if settings.joins() {
            let _ = fs::remove_file(UNFINISHED);
            eprintln!(
                "it has joined the cluster; `cvlanctl cluster status` shows when it becomes a \
                 voter"
            );
            return Ok(ExitCode::SUCCESS);
        }
        let pem = keys.ca_pem()?.context("the controller has no CA yet")?;
        let pin = Ca::read(&CertificateDer::from_pem_slice(pem.as_bytes())?)?.fingerprint();
        // The file is missing after a restore, and after a change of the first password.
        let first = keys.json_read::<BootstrapFile>(BOOTSTRAP)?;
        let login = first.map(|first| self.log_in(url, &pin, &first));
        let is_logged_in = matches!(login, Some(Ok(())));
        match login {
            Some(Err(error)) if has_cluster => eprintln!("{error:#}"),
            Some(Err(error)) => {
                if is_new {
                    roll_back(has_cluster, was_running)?;
                }
                return Err(error);
            }
            Some(Ok(())) | None => {}
        }
        let _ = fs::remove_file(UNFINISHED);
        if !is_logged_in {
            eprintln!("{DATA} contains an existing cluster, so no tenant or network is created.");
            if !is_new
                && has_context_for(url)
                && succeeds(&["-t", &self.tenant, "cvlan", "get", &self.cvlan])
            {
                self.accept_apps()?;
                let gateway = self.gateway.run(&self.host, &self.tenant, &self.cvlan, cvlanctl);
                return self.print_install_command().and(gateway).map(|()| ExitCode::SUCCESS);
            }
            eprintln!("Log in with:");
            println!("cvlanctl login {url} --ca-pin {pin}");
            self.gateway.print_login_required();
            return Ok(ExitCode::SUCCESS);
        }
        self.create_network()?;
        self.accept_apps()?;
        let gateway = self.gateway.run(&self.host, &self.tenant, &self.cvlan, cvlanctl);
        eprintln!(
            "\nThe web UI is at {url}. Log in as admin, with the password shown by:\n  sudo grep \
             '\"password\"' {DATA}/keys/bootstrap\nThen change it: cvlanctl passwd\n"
        );
        self.print_install_command().and(gateway).map(|()| ExitCode::SUCCESS)
    }

    /// The network may exist from an earlier run without --apps.
    fn accept_apps(&self) -> anyhow::Result<()> {
        if !self.apps {
            return Ok(());
        }
        let update = ["-t", &self.tenant, "cvlan", "update", &self.cvlan, "--apps", "on"];
        run(cvlanctl().args(update).stdout(Stdio::null()))?;
        eprintln!(
            "CVLAN {0} accepts Tailscale apps. To let users log in without a token:\n  cvlanctl cvlan update {0} --self-service on",
            self.cvlan
        );
        Ok(())
    }

    fn print_install_command(&self) -> anyhow::Result<()> {
        let create = ["token", "create", "--install", "--expires", "24h", "--max-uses", "10"];
        run(cvlanctl().args(["-t", &self.tenant]).args(create).args(["--cvlan", &self.cvlan]))
    }

    fn log_in(&self, url: &str, pin: &str, first: &BootstrapFile) -> anyhow::Result<()> {
        let login = ["login", url, "--ca-pin", pin, "--name", &first.user];
        run(cvlanctl().args(login).env("CVLAN_PASSWORD", &first.password)).with_context(|| {
            format!("cvlanctl cannot log in (hint: does {} resolve to this host?)", self.host)
        })?;
        run_for_root(&login, Some(&first.password));
        Ok(())
    }

    /// Creates the tenant and the CVLAN if they do not exist.
    fn create_network(&self) -> anyhow::Result<()> {
        let (tenant, cvlan) = (self.tenant.as_str(), self.cvlan.as_str());
        if !succeeds(&["tenant", "get", tenant]) {
            run(cvlanctl().args(["tenant", "create", tenant]).stdout(Stdio::null()))?;
        }
        run(cvlanctl().args(["context", "tenant", tenant]))?;
        run_for_root(&["context", "tenant", tenant], None);
        if !succeeds(&["cvlan", "get", cvlan]) {
            let create = ["cvlan", "create", cvlan, "--ipv6", "auto"];
            run(cvlanctl().args(create).args(self.apps.then_some("--apps")).stdout(Stdio::null()))?;
        }
        Ok(())
    }
}

/// Starts the controller, and waits until it is ready.
fn start_service(has_new_settings: bool, is_running: bool) -> anyhow::Result<()> {
    // Settings that were copied from a lost host may name directories that are missing here.
    if has_new_settings || !is_running {
        service_user::choose()?;
    }
    run(Command::new("systemctl").arg("daemon-reload"))?;
    // A running controller must restart to read new settings.
    let start = if has_new_settings { "restart" } else { "start" };
    run(Command::new("systemctl").args(["enable", "--quiet", UNIT]))
        .and_then(|()| run(Command::new("systemctl").args([start, UNIT])))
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
        eprintln!("removed {SETTINGS}; the controller is running with its previous settings");
    } else {
        systemctl(&["disable", "--quiet", "--now", UNIT])?;
        eprintln!("stopped the controller and removed {SETTINGS}");
    }
    Ok(())
}

fn systemctl(args: &[&str]) -> anyhow::Result<()> {
    run(Command::new("systemctl").args(args))
}

/// The output of `cvlanctl context list -o json`.
#[derive(Deserialize)]
struct ContextList {
    items: Vec<ListedContext>,
}

#[derive(Deserialize)]
struct ListedContext {
    name: String,
    current: bool,
    url: String,
    /// The cluster's other controllers. A failover swaps `url` with one of them.
    urls: Vec<String>,
}

impl ContextList {
    /// Returns true if the context in use has this URL. `chosen` overrides the current context.
    fn points_at(&self, url: &str, chosen: Option<&str>) -> bool {
        let url = url.trim_end_matches('/');
        let mut items = self.items.iter();
        let used = items.find(|item| chosen.map_or(item.current, |name| name == item.name));
        used.is_some_and(|used| {
            used.urls.iter().chain([&used.url]).any(|candidate| candidate.eq_ignore_ascii_case(url))
        })
    }
}

/// Returns true if `cvlanctl` talks to this controller's cluster.
fn has_context_for(url: &str) -> bool {
    let Ok(listed) = cvlanctl().args(["context", "list", "-o", "json"]).output() else {
        return false;
    };
    let chosen = std::env::var("CVLAN_CONTEXT").ok().filter(|name| !name.trim().is_empty());
    serde_json::from_slice::<ContextList>(&listed.stdout)
        .is_ok_and(|list| list.points_at(url, chosen.as_deref()))
}

/// Returns true if `cvlanctl` succeeds with these arguments. Its output is discarded.
fn succeeds(args: &[&str]) -> bool {
    let status = cvlanctl().args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// `cvlanctl` for the user who typed the command: with sudo, the user who called sudo and not root.
fn cvlanctl() -> Command {
    let program = std::env::current_exe().unwrap_or_default().with_file_name("cvlanctl");
    let Some((user, home)) = sudo_user() else { return local_command(program) };
    let mut command = local_command("runuser");
    command.args(["-u", &user, "--"]).arg(program).env("HOME", home).env_remove("XDG_CONFIG_HOME");
    command
}

/// A command without the variables that would point `cvlanctl` at another cluster or tenant.
fn local_command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("CVLAN_URL").env_remove("CVLAN_TENANT");
    command
}

/// Repeats a change of the sudo user's context for root, so that `sudo cvlanctl` works too.
fn run_for_root(args: &[&str], password: Option<&str>) {
    // With that variable both users have the same file, which root must not take over.
    if sudo_user().is_none() || std::env::var_os("CVLAN_CONTEXT_DIR").is_some() {
        return;
    }
    let Some(home) = home_dir_of("root") else { return };
    let program = std::env::current_exe().unwrap_or_default().with_file_name("cvlanctl");
    let mut command = local_command(program);
    command.args(args).env("HOME", home).env_remove("XDG_CONFIG_HOME");
    command.envs(password.map(|password| ("CVLAN_PASSWORD", password)));
    if run(command.stdout(Stdio::null()).stderr(Stdio::null())).is_err() {
        eprintln!("cannot write root's context; run cvlanctl without sudo");
    }
}

/// The name and the home directory of the user who called sudo.
fn sudo_user() -> Option<(String, String)> {
    let user = std::env::var("SUDO_USER").ok().filter(|user| !user.is_empty() && user != "root")?;
    let home = home_dir_of(&user)?;
    Some((user, home))
}

fn home_dir_of(user: &str) -> Option<String> {
    let entry = Command::new("getent").args(["passwd", "--", user]).output().ok()?;
    Some(String::from_utf8(entry.stdout).ok()?.split(':').nth(5)?.to_owned())
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let status = command.status().with_context(|| name.clone())?;
    if !status.success() {
        bail!("{name} failed: {status}");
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
    fn a_context_of_another_cluster_is_not_used() {
        let listed = r#"{"items": [
            {"name": "a", "current": true, "url": "https://a1:8443", "urls": ["https://a2:8443"]},
            {"name": "b", "current": false, "url": "https://b:8443", "urls": []}
        ]}"#;
        let list: ContextList = serde_json::from_str(listed).unwrap();
        for (url, chosen, wanted) in [
            ("https://a1:8443", None, true),
            ("https://A2:8443/", None, true),
            ("https://b:8443", None, false),
            ("https://b:8443", Some("b"), true),
            ("https://a1:8443", Some("b"), false),
        ] {
            assert_eq!(list.points_at(url, chosen), wanted, "{url} {chosen:?}");
        }
    }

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
