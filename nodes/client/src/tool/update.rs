//! `cvlancli update`: downloads the controller's package for this machine, and starts the updater (`update/`).
//!
//! ```text
//!  controller's /install/ ─► /var/lib/cvlan-update/download.PID ─► a transient service runs /usr/lib/cvlan/update
//! ```
//! `--asked` does the same at a controller's request: see `ctrl/upgrade.rs`.

use crate::ctrl::status::DaemonLocation;
use crate::ctrl::upgrade::REQUEST;
use crate::lock;
use crate::state_file;
use crate::tool::print;
use crate::tool::release_key::ReleaseKey;
use crate::update::authorities::{AuthorityFile, Pin};
use crate::update::{
    self, ASKED, DIRECTORY, Download, FAILED, Failure, FailureCode, LAUNCHER, Outcome,
    PackageFormat, RECORD,
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use cvlan_link::https::{HttpsClient, HttpsOptions, read_body};
use cvlan_link::proxy::{self, Proxy};
use cvlan_link::store::Store;
use cvlan_link::tls;
use reqwest::Url;
use serde::Deserialize;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

const PACKAGE_BYTES_MAX: usize = 256 << 20;
const VERSION_BYTES_MAX: usize = 100;
const DISCOVERY_BYTES_MAX: usize = 64 << 10;
const SIGNATURE_BYTES_MAX: usize = 100;
/// Time until the controller's response headers arrive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Installs `package`, or the controller's package. Returns false if the machine still runs the old version.
pub async fn run(daemon: &DaemonLocation, package: Option<&Path>) -> Result<bool> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "only root can update this machine: sudo cvlancli update"
    );
    if !Path::new(LAUNCHER).exists() {
        bail!(
            "CVLAN was not installed from a package here; unpack the new archive, and restart cvland and cvlan-ctrl"
        );
    }
    ensure!(
        Path::new("/run/dbus/system_bus_socket").exists(),
        "an update runs as a transient systemd service, which needs D-Bus: install the package dbus, or use \
         `cvlanctl node upgrade`"
    );
    update::set_umask();
    let downloaded;
    let package = match package {
        Some(package) => {
            let package =
                fs::canonicalize(package).with_context(|| package.display().to_string())?;
            check_format(&package, PackageFormat::installed())?;
            package
        }
        None => {
            check_unlocked()?;
            downloaded = download(daemon, None).await?;
            downloaded.path().to_owned()
        }
    };
    eprintln!("The update takes up to two minutes. It continues if this command is interrupted.");
    let mut update = Command::new("systemd-run");
    update
        .args(["--quiet", "--unit=cvlan-update-trial", "--collect", "--wait", "--pipe", LAUNCHER])
        .arg(package);
    let status = update.stdin(Stdio::null()).status().context("systemd-run")?;
    Ok(status.success())
}

/// `--run`: the updater itself.
pub fn run_updater(package: Option<&Path>) -> ExitCode {
    // `cvlancli update --asked` of version 0.2 sets this variable for the launcher.
    let force = std::env::var_os("AGAIN").is_some_and(|value| !value.is_empty());
    let outcome = update::run(package, force);
    match &outcome {
        Outcome::Idle => {}
        Outcome::AlreadyInstalled => print("this version is already installed\n"),
        Outcome::Updated => {
            let version = Command::new("cvlan-ctrl").arg("--version").output();
            let version = version.map(|output| output.stdout).unwrap_or_default();
            print(&format!("updated: {}\n", String::from_utf8_lossy(&version).trim_end()));
        }
        Outcome::Failed(failure) => print(&format!("{failure}\n")),
    }
    ExitCode::from(outcome.exit_status())
}

/// `--asked`: installs the version that a controller has requested, once per request, and records a failure.
pub async fn run_requested(daemon: &DaemonLocation) -> Result<()> {
    let (request, directory) = (daemon.state_dir.join(REQUEST), Path::new(DIRECTORY));
    let request = state_file::read(&request).with_context(|| request.display().to_string())?;
    let (asked, failed) = (directory.join(ASKED), directory.join(FAILED));
    // A rollback restores the request's file, which also triggers the path unit.
    if fs::read_to_string(&asked).is_ok_and(|last| last == request) {
        return Ok(());
    }
    update::set_umask();
    fs::create_dir_all(directory).context(DIRECTORY)?;
    fs::write(&asked, &request).with_context(|| asked.display().to_string())?;
    let _ = fs::remove_file(&failed);
    let (_, version) = request
        .split_once(' ')
        .context("the upgrade request has no version; run `cvlanctl node upgrade` again")?;
    let Err(failure) = install_version(daemon, version).await else { return Ok(()) };
    // A rollback has already recorded its failure.
    if !failed.exists() {
        fs::write(&failed, failure.encode(&request))?;
    }
    bail!("{failure}")
}

async fn install_version(daemon: &DaemonLocation, version: &str) -> Result<(), Failure> {
    check_unlocked()?;
    // The launcher hands an interrupted update to the version that started it.
    if Path::new(DIRECTORY).join(RECORD).exists()
        && !Command::new(LAUNCHER)
            .stdin(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
    {
        return Err(Failure::new(
            FailureCode::Busy,
            "an earlier update has not finished; retry later",
        ));
    }
    let package = download(daemon, Some(version))
        .await
        .map_err(|error| Failure::new(FailureCode::DownloadFailed, format!("{error:#}")))?;
    match update::run(Some(package.path()), true) {
        Outcome::Failed(failure) => Err(failure),
        _ => Ok(()),
    }
}

fn check_unlocked() -> Result<(), Failure> {
    match lock::may_exist(lock::FILE) {
        true => Err(Failure::new(FailureCode::Locked, lock::NO_PACKAGES)),
        false => Ok(()),
    }
}

fn check_format(file: &Path, format: PackageFormat) -> Result<()> {
    let name = file.display();
    let found = PackageFormat::of_file(file).with_context(|| name.to_string())?;
    ensure!(
        found == Some(format),
        "{name} is not a .{} package, which this machine needs",
        format.extension()
    );
    Ok(())
}

/// Downloads the package from the first controller that responds and has this version.
async fn download(daemon: &DaemonLocation, version: Option<&str>) -> Result<Download> {
    let store =
        Store::open_read_only(&daemon.state_dir)?.context("this machine is not enrolled")?;
    ensure!(store.identity()?.is_some(), "this machine is not enrolled");
    let name =
        format!("cvlan.{}.{}", std::env::consts::ARCH, PackageFormat::installed().extension());
    let mut pins = store.authorities()?;
    if AuthorityFile::applies_to(&daemon.state_dir) {
        pins = AuthorityFile::of_service().confirm(pins)?;
    }
    let https = https_client(pins)?;
    let key = ReleaseKey::installed()?;
    let mut problem = "this machine knows no controller".to_owned();
    for url in store.urls()? {
        match fetch_package(&https, &url, &name, version, key.as_ref()).await {
            Ok(body) => {
                fs::create_dir_all(DIRECTORY).context(DIRECTORY)?;
                return Download::store(Path::new(DIRECTORY), &body);
            }
            Err(error) => problem = format!("{error:#}"),
        }
    }
    bail!("{problem}; to install a local package: cvlancli update FILE")
}

fn https_client(pins: Vec<Pin>) -> Result<HttpsClient> {
    let options = HttpsOptions {
        connect_timeout: RESPONSE_TIMEOUT,
        idle_connections_max: 0,
        user_agent: "cvlancli",
    };
    let trust = tls::client_config_of(pins, None)?;
    Ok(HttpsClient::new(&trust, options, daemon_proxy())?)
}

/// The daemon supplies `base`, which may only select the host.
fn controller_url(base: &str, path: &str) -> Result<Url> {
    let url = Url::parse(base)?.join(path)?;
    ensure!(url.scheme() == "https", "{base} is not an HTTPS address");
    Ok(url)
}

/// Replaces the updater's CAs with those of the first controller that it trusts.
pub(super) async fn refresh_authorities(urls: &[String], tenant: &str) -> Result<()> {
    let file = AuthorityFile::of_service();
    let https = https_client(file.read())?;
    let mut problem = anyhow!("this machine knows no controller");
    for url in urls {
        match fetch_authorities(&https, url, tenant).await {
            Ok(pins) => return file.replace(&pins),
            Err(error) => problem = error.context(url.clone()),
        }
    }
    Err(problem)
}

/// A part of `DiscoverResponse`. A newer controller may send more fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DiscoveredAuthorities {
    ca_fingerprint: String,
    ca: Option<TrustedPins>,
}

#[derive(Deserialize)]
struct TrustedPins {
    trusted: Vec<String>,
}

async fn fetch_authorities(https: &HttpsClient, url: &str, tenant: &str) -> Result<Vec<Pin>> {
    let mut url = controller_url(url, "/client/discover")?;
    url.query_pairs_mut().append_pair("tenant", tenant);
    let response = https.send(https.request(reqwest::Method::GET, url), RESPONSE_TIMEOUT).await?;
    ensure!(response.status().is_success(), "the discovery failed ({})", response.status());

    let found: DiscoveredAuthorities =
        serde_json::from_slice(&read_body(response, DISCOVERY_BYTES_MAX).await?)?;
    let pins = found.ca.map_or(vec![found.ca_fingerprint], |ca| ca.trusted);
    let pins = Vec::from_iter(pins.iter().filter_map(|pin| tls::parse_pin(pin)));
    ensure!(!pins.is_empty(), "the controller's discovery response names no CA");
    Ok(pins)
}

/// The proxy through which `cvlan-ctrl` reaches its controller. That service has settings which this process lacks.
fn daemon_proxy() -> Option<Proxy> {
    let of_service = || {
        let query = ["show", "--property=MainPID", "--value", "cvlan-ctrl"];
        let output = Command::new("systemctl").args(query).output().ok()?.stdout;
        let id: u32 = String::from_utf8(output).ok()?.trim().parse().ok()?;
        Proxy::from_environ(&fs::read(format!("/proc/{id}/environ")).ok()?).ok()
    };
    of_service().unwrap_or_else(|| proxy::process_proxy().cloned())
}

/// Fails unless the controller's package has this version and a valid signature of `key`.
async fn fetch_package(
    https: &HttpsClient,
    url: &str,
    name: &str,
    version: Option<&str>,
    key: Option<&ReleaseKey>,
) -> Result<Vec<u8>> {
    if let Some(version) = version {
        let offered = fetch_file(https, url, "version", VERSION_BYTES_MAX).await?;
        let offered = String::from_utf8_lossy(offered.trim_ascii());
        ensure!(
            offered == version,
            "{url} has the package of {offered}, not of {version}, so only {offered} can be \
             downloaded from it"
        );
    }
    let package = fetch_file(https, url, name, PACKAGE_BYTES_MAX).await?;
    if let Some(key) = key {
        let signature = fetch_file(https, url, &format!("{name}.sig"), SIGNATURE_BYTES_MAX).await?;
        key.check(&package, &signature).with_context(|| format!("{url}: {name}"))?;
    }
    Ok(package)
}

async fn fetch_file(
    https: &HttpsClient,
    url: &str,
    name: &str,
    bytes_max: usize,
) -> Result<Vec<u8>> {
    let request =
        https.request(reqwest::Method::GET, controller_url(url, &format!("/install/{name}"))?);
    let response =
        https.send(request, RESPONSE_TIMEOUT).await.map_err(|error| anyhow!("{url}: {error}"))?;
    ensure!(response.status().is_success(), "{url} has no file {name} ({})", response.status());
    Ok(read_body(response, bytes_max).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use PackageFormat::{Deb, Rpm};

    #[test]
    fn only_a_package_of_the_installed_format_is_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("x");
        for (content, deb, rpm) in [
            (&b"!<arch>\ndebian-binary"[..], true, false),
            (&b"\xed\xab\xee\xdb\x03"[..], false, true),
            (b"127.0.0.1 localhost", false, false),
            (b"!<", false, false),
            (b"", false, false),
        ] {
            fs::write(&file, content).unwrap();
            assert_eq!([Deb, Rpm].map(|format| check_format(&file, format).is_ok()), [deb, rpm]);
        }
        assert!(check_format(directory.path(), Deb).is_err(), "a directory");
        assert!(check_format(&directory.path().join("none"), Deb).is_err());
    }
}
