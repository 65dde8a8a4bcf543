//! Saves and restores the files that the controller may not read: /etc/cvlan, and the keys of this host's gateway.
//!
//! A timer encrypts them as root, and the controller copies the result into its backup directory. So the controller
//! never sees the gateway's key, and root never writes to a directory of the controller.

use crate::env_file::{EnvFile, set_variable};
use crate::service_user::{self, SETTINGS};
use crate::setup::program::{UNIT, can_manage_services, output};
use crate::setup::prompt::report;
use crate::setup::saved_gateway::{self, SavedGateway};
use crate::setup::saved_settings::{self, SavedSettings};
use crate::setup::service::{ca_pin, start_unit};
use crate::setup::settings::{BACKUPS, JOIN_TOKENS, RECIPIENT, ServiceSettings};
use crate::setup::vrouter::{self, LocalVRouter};
use age::x25519::Identity;
use anyhow::{Context, ensure};
use cvlan_admin::service::delivery::backup_dir::bundle::{
    BackupRecipient, BundleAuthor, Recipient, SecretBundle,
};
use cvlan_admin::service::delivery::backup_dir::layout::{
    BackupWriter, MARKER, list_names, parse_full,
};
use cvlan_runtime::security::key_files::{Keys, file_write};
use rustix::fs::Mode;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

const SETTINGS_DIR: &str = "/etc/cvlan";
/// The runtime directory of cvlan-backup-host.service, and its files.
const OUTPUT_DIR: &str = "/run/cvlan-backup-host";
const BUNDLE: &str = "host.age";
const DIGEST: &str = "digest";
/// The file in `SETTINGS_DIR` that authenticates the bundle. Only root can read it.
const SECRET: &str = "backup-host.key";
/// The entries of the bundle.
const API_SETTINGS: &str = "etc/api.env";
const GATEWAY: &str = "gateway";

pub fn store_secret(key: &Identity) -> anyhow::Result<()> {
    fs::create_dir_all(SETTINGS_DIR).context(SETTINGS_DIR)?;
    file_write(Path::new(SETTINGS_DIR), SECRET, BundleAuthor::Root.secret(key)?.as_bytes(), 0o600)
        .context(SECRET)
}

pub fn has_secret() -> bool {
    Path::new(SETTINGS_DIR).join(SECRET).exists()
}

/// `cvlan-api backup-host`
pub fn save() -> anyhow::Result<()> {
    let variables = EnvFile::read(SETTINGS)?.unwrap_or_default();
    let recipient = variables.get(RECIPIENT).and_then(|text| text.parse::<BackupRecipient>().ok());
    let recipient = recipient.with_context(|| format!("{SETTINGS} has no valid {RECIPIENT}"))?;

    let local = LocalVRouter::read()?;
    let mut bundle = match local.has_settings() {
        true => SecretBundle::read_stable(|| saved_gateway::save(local.state_dir(), GATEWAY))?,
        false => SecretBundle::default(),
    };
    saved_settings::save(Path::new(SETTINGS_DIR), &mut bundle)?;
    if has_secret() {
        bundle.authenticate(
            fs::read(Path::new(SETTINGS_DIR).join(SECRET)).context(SECRET)?.trim_ascii(),
        )?;
    }
    publish(&bundle, &recipient.public).context(OUTPUT_DIR)
}

/// The file's time tells the controller that the bundle is current.
fn publish(bundle: &SecretBundle, recipient: &Recipient) -> std::io::Result<()> {
    let dir = Path::new(OUTPUT_DIR);
    let digest = bundle.digest(recipient)?;
    if fs::read_to_string(dir.join(DIGEST)).is_ok_and(|saved| saved == digest)
        && let Ok(file) = File::open(dir.join(BUNDLE))
    {
        return file.set_modified(SystemTime::now());
    }
    rustix::process::umask(Mode::from_raw_mode(0o022));
    file_write(dir, BUNDLE, &bundle.encrypt(recipient)?, 0o644)?;
    file_write(dir, DIGEST, digest.as_bytes(), 0o600)
}

/// A decrypted bundle.
pub struct SavedHost {
    dir: PathBuf,
    gateway_dir: PathBuf,
    settings: SavedSettings,
}

impl SavedHost {
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let settings = SavedSettings::open(dir)?;
        Ok(Self { dir: dir.to_owned(), gateway_dir: dir.join(GATEWAY), settings })
    }

    fn gateway(&self) -> anyhow::Result<Option<SavedGateway<'_>>> {
        SavedGateway::open_unpacked(&self.gateway_dir)
    }

    pub fn describe(&self) -> anyhow::Result<String> {
        let keys = self.gateway()?.map_or(0, |gateway| gateway.key_count());
        Ok(format!("{SETTINGS_DIR}, and {}", cvlan_core::name::plural(keys, "gateway key")))
    }

    /// Installs the settings and the gateway's state. It overwrites no settings and no keys, and can be repeated.
    pub fn install(&self) -> anyhow::Result<ServiceSettings> {
        ensure!(
            can_manage_services(),
            "restoring the services needs root and systemd (hint: use sudo, or restore only the controller's data with --data-dir)"
        );
        let existing = EnvFile::read(SETTINGS)?;
        let has_settings = existing.is_some();
        let saved = EnvFile::read(&self.dir.join(API_SETTINGS).to_string_lossy())?;
        let settings = ServiceSettings::existing(existing.or(saved).unwrap_or_default());
        ensure!(
            !settings.data_dir().join("keys").exists(),
            "this host already has a controller (hint: rehearse with --check; to replace the \
             controller, stop {UNIT}, and move {} and {SETTINGS_DIR} away)",
            settings.data_dir().display()
        );
        let gateway = self.gateway()?;
        ensure!(
            gateway.is_none() || vrouter::is_installed(),
            "the lost host ran a gateway (hint: install the package cvlan-gateway, and run this command again)"
        );

        if has_settings {
            report!("{SETTINGS} already exists, and is used instead of the one in the backup");
        }
        // Some files may belong to the user. The start of the service reports a failure.
        let _ = service_user::create_user();
        self.settings.install(Path::new(SETTINGS_DIR))?;
        if !settings.data_dir().exists() {
            // `install` ignores the umask, so the service's user can enter the parents that it creates.
            output(
                Command::new("install").args(["-d", "-m", "700", "--"]).arg(settings.data_dir()),
            )?;
        }
        JOIN_TOKENS.iter().try_for_each(|name| set_variable(SETTINGS, name, None))?;

        let local = LocalVRouter::read()?;
        if let Some(gateway) = gateway
            && !gateway.is_installed_in(local.state_dir())?
        {
            vrouter::stop()?;
            gateway.install(local.state_dir())?;
        }
        Ok(settings)
    }

    /// Starts the restored controller, and then its gateway.
    pub fn start(&self, settings: &ServiceSettings) -> anyhow::Result<()> {
        let gateway = self.gateway()?;
        let units = if gateway.is_some() { "cvlan-api vrouterd" } else { UNIT };
        let backups = settings.backup_dir().map(Path::new).filter(|dir| is_copied_backup(dir));
        let chosen = service_user::choose_restored(settings.data_dir(), backups);
        chosen.and_then(|()| start_unit(settings)).with_context(|| {
            format!("everything is restored; fix the following, then run `systemctl enable --now {units}`")
        })?;
        let url = settings.api_urls("localhost").into_iter().next().unwrap_or_default();
        let pin = ca_pin(&Keys::of(&settings.data_dir().join("keys")))?;
        report!("The controller is running. Log in with:");
        println!("cvlanctl login {url} --ca-pin {pin}");

        let Some(gateway) = gateway else { return Ok(()) };
        let local = LocalVRouter::read()?;
        let started = local.start().and_then(|_| match gateway.key_count() {
            0 => Ok(()),
            _ => local.await_gateways(None),
        });
        started.context(
            "the controller is running, but its gateway is not (hint: the lost host's name, or its \
             proxy, must lead to this host; the gateway keeps trying, and `vrouterctl status` shows it)",
        )
    }
}

/// Returns false for a directory that other users or programs may rely on, such as /var/backups.
fn is_copied_backup(dir: &Path) -> bool {
    let is_backup = |name: &String| {
        let is_leftover = name.ends_with(".part") || name.ends_with(MARKER) || name == "lost+found";
        is_leftover || BackupWriter::parse(name).is_some() || parse_full(name).is_some()
    };
    let has_only_backups = list_names(dir).is_ok_and(|names| names.iter().all(is_backup));
    dir == Path::new(BACKUPS) || (has_only_backups && dir.metadata().is_ok_and(|it| it.uid() == 0))
}
