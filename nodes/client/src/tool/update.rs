//! `cvlancli update`: the package that the controller has for this machine, and back to the old one if the
//! machine does not connect with it.
//!
//! ```text
//!  controller's /install/ ─► /var/lib/cvlan-update/download ─► a service of systemd runs /usr/lib/cvlan/update
//! ```
//! `--asked` does the same for a controller: see `ctrl/upgrade.rs`.

use crate::ctrl::status::DaemonLocation;
use crate::ctrl::upgrade::{ASKED, FAILED, FOLDER, SCRIPT, WISH};
use crate::tool::release_key::ReleaseKey;
use anyhow::{Context, Result, anyhow, bail, ensure};
use cvlan_link::https::{HttpsClient, HttpsOptions, body_read};
use cvlan_link::proxy::{self, Proxy};
use cvlan_link::store::Store;
use cvlan_link::tls;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// How the script's reason for going back begins.
const REASON: &str = "going back to the old version: ";
/// The longest package.
const PACKAGE_MAX: usize = 256 << 20;
/// The longest text of a version.
const VERSION_MAX: usize = 100;
/// The longest file with a signature.
const SIGNATURE_MAX: usize = 100;
/// The head of the controller's answer comes within this.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Installs `package`, or what the controller has. False = the machine runs the old version.
pub async fn run(daemon: &DaemonLocation, package: Option<&Path>) -> Result<bool> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "only root can update this machine: sudo cvlancli update"
    );
    if !Path::new(SCRIPT).exists() {
        bail!(
            "CVLAN was not installed from a package here; unpack the new archive, and restart cvland and cvlan-ctrl"
        );
    }
    ensure!(
        Path::new("/run/dbus/system_bus_socket").exists(),
        "an update runs as a service of its own, which needs D-Bus: install the package dbus, or have the controller ask \
         (`cvlanctl node upgrade`)"
    );
    let package = match package {
        Some(package) => {
            let package =
                fs::canonicalize(package).with_context(|| package.display().to_string())?;
            package_kind().check(&package)?;
            package
        }
        None => download(daemon, None).await?,
    };
    eprintln!("The update takes up to two minutes. It goes on if this command is interrupted.");
    let mut update = Command::new("systemd-run");
    update
        .args(["--quiet", "--unit=cvlan-update-trial", "--collect", "--wait", "--pipe", SCRIPT])
        .arg(package);
    let status = update.stdin(Stdio::null()).status().context("systemd-run")?;
    Ok(status.success())
}

/// Installs the version that a controller asks for, each request once. It is to hear of a failure.
pub async fn run_asked(daemon: &DaemonLocation) -> Result<()> {
    let (wish, folder) = (daemon.state_dir.join(WISH), Path::new(FOLDER));
    let wish = fs::read_to_string(&wish).with_context(|| wish.display().to_string())?;
    let (asked, failed) = (folder.join(ASKED), folder.join(FAILED));
    // systemd also starts this where the old version puts its state back.
    if fs::read_to_string(&asked).is_ok_and(|last| last == wish) {
        return Ok(());
    }
    fs::create_dir_all(folder).context(FOLDER)?;
    fs::write(&asked, &wish).with_context(|| asked.display().to_string())?;
    let _ = fs::remove_file(&failed);
    let (_, version) = wish.split_once(' ').context("the file has no version")?;
    let result = match download(daemon, Some(version)).await {
        Ok(package) => try_package(&package),
        Err(error) => Err(error),
    };
    if let Err(error) = &result
        && !failed.exists()
    {
        fs::write(&failed, format!("{wish}\n{error:#}\n"))?;
    }
    result
}

/// A kind of packages: how their files end, and how their content begins.
struct PackageKind {
    ending: &'static str,
    start: [u8; 4],
}

const DEB: PackageKind = PackageKind { ending: "deb", start: *b"!<ar" };
const RPM: PackageKind = PackageKind { ending: "rpm", start: [0xed, 0xab, 0xee, 0xdb] };

/// The kind from which CVLAN was installed here.
fn package_kind() -> PackageKind {
    if Path::new("/var/lib/dpkg/info/cvlan.list").exists() { DEB } else { RPM }
}

impl PackageKind {
    /// Fails unless the file is such a package.
    fn check(&self, file: &Path) -> Result<()> {
        let (named, mut start) = (file.display(), Vec::new());
        File::open(file)
            .and_then(|opened| opened.take(4).read_to_end(&mut start))
            .with_context(|| named.to_string())?;
        ensure!(
            start == self.start,
            "{named} is no .{} package, which this machine needs",
            self.ending
        );
        Ok(())
    }
}

/// Runs the script in this process's own service.
fn try_package(package: &Path) -> Result<()> {
    let mut script = Command::new(SCRIPT);
    let output = script.arg(package).env("AGAIN", "1").stdin(Stdio::null()).output();
    let output = output.context(SCRIPT)?;
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    let reason = text.lines().find_map(|line| line.strip_prefix(REASON));
    ensure!(output.status.success(), "{}", reason.or(text.lines().last()).unwrap_or("no reason"));
    Ok(())
}

/// Fetches the package from the first controller that answers, and has this version of it.
async fn download(daemon: &DaemonLocation, version: Option<&str>) -> Result<PathBuf> {
    let store = Store::open_to_read(&daemon.state_dir)?.context("this machine is not enrolled")?;
    ensure!(store.identity()?.is_some(), "this machine is not enrolled");
    let name = format!("cvlan.{}.{}", std::env::consts::ARCH, package_kind().ending);
    let options =
        HttpsOptions { connect_max: ANSWER_MAX, idle_connections_max: 0, user_agent: "cvlancli" };
    let trust = tls::client_config_of(store.authorities()?, None)?;
    let https = HttpsClient::new(&trust, options, daemon_proxy())?;
    let key = ReleaseKey::installed()?;
    let mut fault = "this machine knows no controller".to_owned();
    for url in store.urls()? {
        match package(&https, &url, &name, version, key.as_ref()).await {
            Ok(body) => {
                let file = Path::new(FOLDER).join("download");
                fs::create_dir_all(FOLDER).context(FOLDER)?;
                return match fs::write(&file, body) {
                    Ok(()) => Ok(file),
                    Err(error) => {
                        let _ = fs::remove_file(&file);
                        Err(error).with_context(|| file.display().to_string())
                    }
                };
            }
            Err(error) => fault = format!("{error:#}"),
        }
    }
    bail!("{fault}; name a package: cvlancli update FILE")
}

/// The proxy through which `cvlan-ctrl` reaches its controller. That service has settings which this process lacks.
fn daemon_proxy() -> Option<Proxy> {
    let of_service = || {
        let ask = ["show", "--property=MainPID", "--value", "cvlan-ctrl"];
        let said = Command::new("systemctl").args(ask).output().ok()?.stdout;
        let id: u32 = String::from_utf8(said).ok()?.trim().parse().ok()?;
        Proxy::of_process(&fs::read(format!("/proc/{id}/environ")).ok()?).ok()
    };
    of_service().unwrap_or_else(|| proxy::own().cloned())
}

/// A controller's package, if it has this version, and `key` has signed it.
async fn package(
    https: &HttpsClient,
    url: &str,
    name: &str,
    version: Option<&str>,
    key: Option<&ReleaseKey>,
) -> Result<Vec<u8>> {
    if let Some(version) = version {
        let has = file(https, url, "version", VERSION_MAX).await?;
        let has = String::from_utf8_lossy(has.trim_ascii());
        ensure!(has == version, "{url} has the package of {has}, not of {version}");
    }
    let package = file(https, url, name, PACKAGE_MAX).await?;
    if let Some(key) = key {
        let signature = file(https, url, &format!("{name}.sig"), SIGNATURE_MAX).await?;
        key.check(&package, &signature).with_context(|| format!("{url}: {name}"))?;
    }
    Ok(package)
}

/// A file that a controller has for its machines.
async fn file(https: &HttpsClient, url: &str, name: &str, longest: usize) -> Result<Vec<u8>> {
    let request = https.request(reqwest::Method::GET, format!("{url}/install/{name}"));
    let response =
        https.send(request, ANSWER_MAX).await.map_err(|error| anyhow!("{url}: {error}"))?;
    ensure!(response.status().is_success(), "{url} has no file {name} ({})", response.status());
    Ok(body_read(response, longest).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_package_of_this_machines_kind_is_tried() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("x");
        for (content, deb, rpm) in [
            (&b"!<arch>\ndebian-binary"[..], true, false),
            (&b"\xed\xab\xee\xdb\x03"[..], false, true),
            (b"127.0.0.1 localhost", false, false),
            (b"!<", false, false),
            (b"", false, false),
        ] {
            fs::write(&file, content).unwrap();
            assert_eq!((DEB.check(&file).is_ok(), RPM.check(&file).is_ok()), (deb, rpm));
        }
        assert!(DEB.check(folder.path()).is_err(), "a folder");
        assert!(DEB.check(&folder.path().join("none")).is_err());
    }
}
