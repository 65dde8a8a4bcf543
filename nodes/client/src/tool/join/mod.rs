//! `cvlancli join`: enrols this machine for a user who logs in with a browser, or renews its key.
//!
//! ```text
//!  cvland's public key ─► link ─► web UI: login, POST /me/join ─► code ─► token file ─► cvlan-ctrl enrols
//! ```
//! This command never contacts the web UI's URL. The browser verifies that certificate, and the token pins the cluster's CA.

use crate::ctrl::ask_cvland;
use crate::ctrl::login::{EXPIRED, PENDING_APPROVAL, store_web_url, stored_web_url};
use crate::ctrl::status::{DELETED, DaemonLocation, SERVICE_STATE_DIR, Status};
use crate::ctrl::token_file::SERVICE_FILE;
use crate::preferences::{HostChange, HostRequest};
use crate::tool::{Format, status};
use crate::update::authorities::AuthorityFile;
use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cvlan_base::name::clean_pasted_secret;
use cvlan_link::enrol::check_token;
use cvlan_link::local::Client;
use cvlan_link::loopback::Callback;
use cvlan_proto::Timestamp;
use reqwest::Url;
use serde::Deserialize;
use std::env::{var, var_os};
use std::fs::{self, OpenOptions};
use std::io::{BufRead, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const CVLAND_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum length of a pasted code.
const CODE_MAX: u64 = 64 << 10;

/// The arguments of `cvlancli join`.
#[derive(clap::Args)]
pub struct Join {
    /// Address of the web UI [default: the address that this machine joined with]
    #[arg(value_parser = parse_web_url)]
    url: Option<String>,
    /// Tenant to log in to [default: this machine's tenant, else the web UI asks]
    #[arg(short, long)]
    tenant: Option<String>,
    /// Print a link to open on any device, and read the resulting code from standard input
    #[arg(long)]
    no_browser: bool,
    /// Keep the clients of this machine's hotspot out of the CVLAN, like `cvlancli set --forward-trusted-only`
    #[arg(long)]
    forward_trusted_only: bool,
    /// Path of cvland's socket [default: next to the socket of cvlan-ctrl]
    #[arg(long, env = "CVLAN_CVLAND_SOCKET")]
    cvland_socket: Option<PathBuf>,
}

/// Returns the URL without a trailing slash. It may have been copied from the browser's address bar.
fn parse_web_url(text: &str) -> Result<String, String> {
    let text = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
    // Only the browser's certificate check authenticates the cluster that this machine joins.
    let is_authenticated = |url: &Url| match url.scheme() {
        "http" => matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")),
        scheme => scheme == "https",
    };
    let url = Url::parse(&text).ok().filter(is_authenticated);
    let url = url.ok_or("use the HTTPS address of the web UI, such as https://vpn.example")?;
    Ok(format!("{}{}", url.origin().ascii_serialization(), url.path().trim_end_matches('/')))
}

/// The response of `POST /me/join`. A renewal has no token.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinResponse {
    #[serde(default)]
    token: String,
    expires_at: Option<Timestamp>,
}

#[derive(Debug, PartialEq)]
enum Grant {
    Token(String),
    /// With the key's new expiry.
    Renewal(Option<Timestamp>),
}

fn parse_code(code: &str) -> Result<Grant> {
    let json = URL_SAFE_NO_PAD.decode(clean_pasted_secret(code).trim_end_matches('=')).ok();
    let response = json.and_then(|json| serde_json::from_slice::<JoinResponse>(&json).ok());
    let JoinResponse { token, expires_at } =
        response.context("this is not a code from the web UI; copy all of it, and try again")?;
    if token.is_empty() {
        return Ok(Grant::Renewal(expires_at));
    }
    check_token(&token)?;
    Ok(Grant::Token(token))
}

/// Runs the command. Returns false if the machine is neither connected nor waiting for approval.
pub async fn run(daemon: &DaemonLocation, join: &Join, format: Format) -> Result<bool> {
    let uses_service_state = daemon.state_dir == Path::new(SERVICE_STATE_DIR);
    let is_root = rustix::process::geteuid().is_root();
    ensure!(
        is_root || !uses_service_state,
        "only root may enrol this machine; run the command with sudo"
    );
    let is_service = uses_service_state && Path::new("/run/systemd/system").exists();
    // The web UI supplies a token, whose CA the updater trusts. So the daemon's copy of the URL only shows that it is current.
    let root_directory = Path::new(crate::update::DIRECTORY);
    let is_confirmed = |url: &String| {
        !is_service
            || !AuthorityFile::applies_to(&daemon.state_dir)
            || stored_web_url(root_directory).as_ref() == Some(url)
    };
    let url = join.url.clone().or_else(|| stored_web_url(&daemon.state_dir).filter(is_confirmed));
    let url =
        url.context("specify the address of the web UI: cvlancli join https://vpn.example")?;
    if is_service {
        systemctl(&["start", "cvland"])?;
    }
    let before = daemon.status().await?;
    let is_enrolled = !before.node_id.is_empty() && before.status != DELETED;
    let link = join.link(daemon, &url, &before).await?;
    // sudo removes SSH_CONNECTION, but a session without a display has no browser either.
    let has_display = var_os("DISPLAY").or(var_os("WAYLAND_DISPLAY")).is_some();
    let code = match has_display && !join.no_browser && var_os("SSH_CONNECTION").is_none() {
        true => receive_code(&link).await?,
        false => read_pasted_code(&link)?,
    };
    let grant = parse_code(&code)?;
    let is_renewal = matches!(grant, Grant::Renewal(_));
    ensure!(
        !is_renewal || is_enrolled,
        "the controller still lists this machine from an earlier enrolment; remove the machine in the web UI, and join again"
    );
    ensure!(
        is_renewal || !is_enrolled,
        "this machine is already enrolled, but your account at {url} does not own it; to enrol \
         it under that account, run `cvlancli leave` first"
    );
    join.limit_forwarding(daemon, is_renewal).await?;
    let store_url = || {
        if is_service && root_directory.exists() {
            store_web_url(root_directory, &url).context(crate::update::DIRECTORY)?;
        }
        store_web_url(&daemon.state_dir, &url).context("cannot write to the state directory")
    };
    let after = match grant {
        Grant::Renewal(expires_at) => {
            // The code is not signed, so only this machine's own controller confirms a renewal.
            let seconds = |at: Option<Timestamp>| at.map_or(i64::MAX, |at| at.seconds);
            let is_renewed = |status: &Status| {
                seconds(status.key_expires_at) >= seconds(expires_at) && status.status != EXPIRED
            };
            let after = wait_for_result(daemon, is_renewed).await?;
            if !is_renewed(&after) {
                status::show(&after, false, format)?;
                bail!(
                    "the controller has not confirmed that this machine's key is renewed; fix \
                     any problem in the status above, then run the command again"
                );
            }
            store_url()?;
            eprintln!("The key of this machine is renewed.");
            after
        }
        Grant::Token(token) if is_service => {
            store_url()?;
            write_token(Path::new(SERVICE_FILE), &token)?;
            systemctl(&["enable", "--quiet", "cvland", "cvlan-ctrl"])?;
            // The status has the reason for a failure.
            let _ = systemctl(&["restart", "cvlan-ctrl"]);
            wait_for_result(daemon, |_| true).await?
        }
        Grant::Token(token) => {
            store_url()?;
            let file = daemon.state_dir.join("token");
            write_token(&file, &token)?;
            eprintln!(
                "To enrol, start cvlan-ctrl within 15 minutes, with: --token-file {} --remove-token-file",
                file.display()
            );
            return Ok(true);
        }
    };
    status::show(&after, false, format)?;
    let is_pending = after.status == PENDING_APPROVAL;
    let is_connected = after.connected && after.is_ready() && !after.is_cut_off();
    eprintln!(
        "{}",
        match (is_pending, is_connected) {
            (true, _) => "This machine is waiting for approval, and then connects automatically.",
            (false, true) => "This machine is connected.",
            (false, false) => "This machine is not connected; the status above has the reason.",
        }
    );
    Ok(is_pending || is_connected)
}

impl Join {
    fn cvland_socket(&self, daemon: &DaemonLocation) -> Result<PathBuf> {
        Ok(match &self.cvland_socket {
            Some(socket) => socket.clone(),
            // cvlan-ctrl has never run.
            None if daemon.ctrl_socket()?.as_os_str().is_empty() => "/run/cvlan/cvland.sock".into(),
            None => daemon.cvland_socket()?,
        })
    }

    /// Precedes the enrolment, so neither the user's network nor the CVLAN is open in between.
    async fn limit_forwarding(&self, daemon: &DaemonLocation, is_renewal: bool) -> Result<()> {
        let change = HostChange {
            offered_routes_only: (!is_renewal).then_some(true),
            forward_trusted_only: self.forward_trusted_only.then_some(true),
            ..HostChange::default()
        };
        if change == HostChange::default() {
            return Ok(());
        }
        let reply = ask_cvland(&self.cvland_socket(daemon)?, &HostRequest::Set(change)).await;
        let failure = "cannot join, because cvland did not save the setting \
            --offered-routes-only or --forward-trusted-only; restart cvland, then try again";
        reply.context(failure)?.context(failure).map(drop)
    }

    async fn link(&self, daemon: &DaemonLocation, url: &str, status: &Status) -> Result<String> {
        let socket = self.cvland_socket(daemon)?;
        let cvland =
            timeout(CVLAND_TIMEOUT, async { Client::connect(&socket).await?.status().await });
        let cvland = cvland.await.context("cvland is not responding; check its log")?;
        let key = cvland.context("start cvland, then try again")?.public_key;
        let system = rustix::system::uname();
        let mut query = Url::parse("http://localhost/")?;
        query
            .query_pairs_mut()
            .append_pair("key", &URL_SAFE_NO_PAD.encode(key))
            .append_pair("name", &system.nodename().to_string_lossy());
        let tenant = self.tenant.as_deref().unwrap_or(&status.tenant);
        if !tenant.is_empty() {
            query.query_pairs_mut().append_pair("tenant", tenant);
        }
        Ok(format!("{url}/#/join?{}", query.query().unwrap_or_default()))
    }
}

async fn receive_code(link: &str) -> Result<String> {
    let callback = Callback::listen().await?;
    let link = format!("{link}&port={}&state={}", callback.port, callback.state);
    eprintln!("Log in with a browser on this machine:\n\n  {link}\n");
    eprintln!("To log in on another device instead, repeat the command with --no-browser.");
    let own_uid = rustix::process::geteuid().as_raw();
    let invoking_uid = var("SUDO_UID").ok().and_then(|uid| uid.parse().ok()).unwrap_or(own_uid);
    open_browser(&link, own_uid, invoking_uid);
    let code = timeout(LOGIN_TIMEOUT, callback.receive([own_uid, invoking_uid], ["code"])).await;
    let [code] =
        code.context("the login did not finish in 15 minutes; run the command again")??;
    Ok(code)
}

/// A browser never runs as root. The link is also printed, so a failure needs no message.
fn open_browser(link: &str, own_uid: u32, invoking_uid: u32) {
    let mut command = match (own_uid, invoking_uid) {
        (0, 0) => return,
        (0, uid) => {
            let mut sudo = Command::new("sudo");
            sudo.args(["-H", "-u", &format!("#{uid}"), "env"]);
            sudo.arg(format!("XDG_RUNTIME_DIR=/run/user/{uid}"));
            sudo.arg(format!("DBUS_SESSION_BUS_ADDRESS=unix:path=/run/user/{uid}/bus"));
            sudo.args(["setsid", "-f", "xdg-open"]);
            sudo
        }
        _ => Command::new("xdg-open"),
    };
    let _ =
        command.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}

fn read_pasted_code(link: &str) -> Result<String> {
    eprint!("Log in with a browser on any device:\n\n  {link}\n\nPaste the code that it shows: ");
    let mut code = String::new();
    std::io::stdin().lock().take(CODE_MAX).read_line(&mut code)?;
    Ok(code)
}

fn write_token(file: &Path, token: &str) -> Result<()> {
    let write = || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        // An existing file would keep its permissions.
        let _ = fs::remove_file(file);
        writeln!(OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?, "{token}")
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}

fn systemctl(args: &[&str]) -> Result<()> {
    let output = Command::new("systemctl").args(args).output().context("cannot run systemctl")?;
    if !output.status.success() {
        bail!("systemctl {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Returns the status once the machine has the awaited map, the daemon has stopped, or the time is up.
async fn wait_for_result(
    daemon: &DaemonLocation,
    is_awaited: impl Fn(&Status) -> bool,
) -> Result<Status> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        let status = daemon.status().await?;
        let is_settled = status.connected && status.is_ready() && is_awaited(&status);
        if is_settled || !status.running || Instant::now() >= deadline {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_url_is_normalised() {
        for (text, url) in [
            ("vpn.example", Some("https://vpn.example")),
            ("vpn.example:8443/", Some("https://vpn.example:8443")),
            ("https://ann:secret@[fd00::1]/cvlan/?a=b#/nodes", Some("https://[fd00::1]/cvlan")),
            ("http://[::1]:8080", Some("http://[::1]:8080")),
            ("http://vpn.example", None),
            ("file:///etc/passwd", None),
            ("", None),
        ] {
            assert_eq!(parse_web_url(text).ok().as_deref(), url, "{text}");
        }
    }

    #[test]
    fn a_damaged_code_is_not_a_renewal() {
        let code = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let renewal = code(r#"{"controllers": [], "expiresAt": "1970-01-01T00:01:00Z"}"#);
        let expires_at = Some(Timestamp { seconds: 60, nanos: 0 });
        assert_eq!(parse_code(&format!(" {renewal}\r\n")).unwrap(), Grant::Renewal(expires_at));
        for damaged in
            [String::new(), "cvj_abc".into(), code(r#"{"token": "cv"#), code(r#"{"token": "x"}"#)]
        {
            assert!(parse_code(&damaged).is_err(), "{damaged}");
        }
    }
}
