//! Gives the service a recovery key: during `setup`, or later with `cvlan-api recovery-key`.

use crate::env_file::{EnvFile, set_variable};
use crate::recovery_key::{generate, read_or_create};
use crate::service_user::SETTINGS;
use crate::setup::host_bundle::{has_secret, store_secret};
use crate::setup::program::{UNIT, can_manage_services, systemctl};
use crate::setup::prompt::report;
use crate::setup::settings::{BACKUP_DIR_DEFAULT, BACKUPS, RECIPIENT, ServiceSettings};
use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use anyhow::{Context, ensure};
use clap::Args;
use cvlan_admin::service::delivery::backup_dir::bundle::BackupRecipient;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

const KEY_FILE: &str = "/var/lib/cvlan-recovery.key";

/// Creates the key of new settings, and returns its recipient. A script's output may be logged, so only an attended
/// `setup` shows the key.
pub fn create_key(is_attended: bool) -> anyhow::Result<String> {
    if !is_attended || Path::new(KEY_FILE).exists() {
        return adopt_key(&read_or_create(Path::new(KEY_FILE))?);
    }
    let key = generate();
    writeln!(
        std::io::stderr(),
        "A restore needs this recovery key. It is shown only once, so save it in your password manager:\n\n  {}\n",
        key.to_string().expose_secret()
    )?;
    adopt_key(&key)
}

/// Lets this host authenticate its files for `key`, and returns the value of `--backup-recipient`.
fn adopt_key(key: &Identity) -> anyhow::Result<String> {
    store_secret(key)?;
    Ok(BackupRecipient::text_of(key)?)
}

/// Authenticates the backups of a restored host, even if the lost host had only the key's public half.
pub fn adopt_restored_key(key: &Identity, settings: &ServiceSettings) -> anyhow::Result<()> {
    if settings.recipient() != Some(&key.to_public().to_string()) {
        return Ok(());
    }
    set_variable(SETTINGS, RECIPIENT, Some(&adopt_key(key)?))
}

/// Prints what the administrator has to keep for a restore.
pub fn report_backup(settings: &ServiceSettings) {
    let Some(dir) = settings.backup_dir() else { return };
    let exception = match settings.is_backup_dir_default() {
        true => ", unless you set CVLAN_BACKUP_DIR",
        false => "",
    };
    report!("it writes backups to {dir}{exception}; copy that directory to another host regularly");
    let stored = crate::recovery_key::read(Path::new(KEY_FILE));
    match settings.recipient() {
        None => report!(
            "the backups lack the keys and settings; add them with: sudo cvlan-api recovery-key FILE"
        ),
        Some(recipient) if stored.is_ok_and(|key| key.to_public().to_string() == recipient) => {
            report!(
                "a restore also needs the recovery key: move {KEY_FILE} into your password manager"
            );
        }
        Some(_) if !has_secret() => report!(
            "a restore cannot authenticate this host's settings until you pass it the key once: sudo cvlan-api recovery-key FILE"
        ),
        Some(_) => {}
    }
}

/// `cvlan-api recovery-key`
#[derive(Args)]
pub struct RecoveryKey {
    /// The file with the recovery key; a new key is written to it if it does not exist
    file: PathBuf,
    /// Replace the service's present recovery key
    #[arg(long)]
    replace: bool,
    /// Change no service, and only print the value for --backup-recipient
    #[arg(long, conflicts_with = "replace")]
    no_service: bool,
}

impl RecoveryKey {
    pub fn run(&self) -> anyhow::Result<()> {
        if self.no_service {
            println!("{}", BackupRecipient::text_of(&read_or_create(&self.file)?)?);
            return Ok(());
        }
        ensure!(
            can_manage_services(),
            "this command changes {SETTINGS} and restarts the service, so it needs root and systemd (hint: use sudo, or --no-service)"
        );
        let variables = EnvFile::read(SETTINGS)?.with_context(|| {
            format!("{SETTINGS} does not exist (hint: run `cvlan-api setup`, or use --no-service)")
        })?;
        let settings = ServiceSettings::existing(variables);
        self.check(&settings)?;

        let recipient = adopt_key(&read_or_create(&self.file)?)?;
        if settings.backup_dir().is_none() {
            let data = fs::metadata(settings.data_dir()).context("the data directory")?;
            fs::create_dir_all(BACKUPS)
                .and_then(|()| chown(BACKUPS, Some(data.uid()), None))
                .context(BACKUPS)?;
            set_variable(SETTINGS, BACKUP_DIR_DEFAULT, Some(BACKUPS))?;
        }
        set_variable(SETTINGS, RECIPIENT, Some(&recipient))?;
        report!(
            "a restore needs the recovery key: move {} into your password manager",
            self.file.display()
        );
        systemctl(&["restart", UNIT]).with_context(|| {
            format!("the controller did not restart (hint: journalctl -u {UNIT})")
        })?;
        report!("the controller has restarted; `cvlanctl status` shows its backup");
        Ok(())
    }

    fn check(&self, settings: &ServiceSettings) -> anyhow::Result<()> {
        let dir = settings.backup_dir().unwrap_or(BACKUPS);
        ensure!(
            !is_inside(&std::path::absolute(&self.file)?, Path::new(dir)),
            "the recovery key must not be in {dir}, because each copy of the backup could then be decrypted"
        );
        let Some(present) = settings.recipient().filter(|_| !self.replace) else { return Ok(()) };
        ensure!(
            self.file.exists() && read_or_create(&self.file)?.to_public().to_string() == present,
            "this controller already has another recovery key (hint: --replace replaces it)"
        );
        Ok(())
    }
}

/// Compares inodes, because links, `..` and bind mounts give a directory many names. The file need not exist.
fn is_inside(file: &Path, dir: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let Some(wanted) = inode(dir) else { return file.starts_with(dir) };
    let mut resolved = file.ancestors().take(2).filter_map(|path| path.canonicalize().ok());
    resolved.any(|path| path.ancestors().any(|parent| inode(parent) == Some(wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_directory_is_recognised_under_any_name() {
        let top = tempfile::tempdir().unwrap();
        let at = |name| top.path().join(name);
        fs::create_dir_all(at("backups/sub")).unwrap();
        fs::create_dir(at("other")).unwrap();
        std::os::unix::fs::symlink("backups", at("link")).unwrap();
        for (file, dir, wanted) in [
            ("link/sub/key", "backups", true),
            ("backups/key", "link", true),
            ("other/../backups/key", "backups", true),
            ("backups/../key", "backups", false),
        ] {
            assert_eq!(is_inside(&at(file), &at(dir)), wanted, "{file}");
        }
    }
}
