//! Starts the controller's systemd service.

use crate::service_user;
use crate::setup::program::{UNIT, systemctl};
use crate::setup::settings::ServiceSettings;
use anyhow::Context;
use cvlan_runtime::security::ca::Ca;
use cvlan_runtime::security::key_files::Keys;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fs;
use std::os::unix::fs::DirBuilderExt;

/// Starts the controller, and waits until it is ready.
pub fn start_service(settings: &ServiceSettings, is_running: bool) -> anyhow::Result<()> {
    // Settings that were copied from a lost host may name directories that are missing here.
    if settings.is_new || !is_running {
        service_user::choose()?;
    }
    // A service that runs as root would create the directory readable by every user.
    if let Some(dir) = settings.backup_dir().filter(|_| settings.is_new) {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.with_context(|| format!("cannot create the backup directory {dir}"))?;
    }
    start_unit(settings)
}

/// Starts the controller as the user that was chosen before.
pub fn start_unit(settings: &ServiceSettings) -> anyhow::Result<()> {
    systemctl(&["daemon-reload"])?;
    // A running controller must restart to read new settings.
    let start = if settings.is_new { "restart" } else { "start" };
    systemctl(&["enable", "--quiet", UNIT])
        .and_then(|()| systemctl(&[start, UNIT]))
        .with_context(|| format!("the controller did not start (hint: journalctl -u {UNIT})"))
}

/// The value for `cvlanctl login --ca-pin`.
pub fn ca_pin(keys: &Keys) -> anyhow::Result<String> {
    let pem = keys.ca_pem()?.context("the controller has no CA yet")?;
    Ok(Ca::read(&CertificateDer::from_pem_slice(pem.as_bytes())?)?.fingerprint())
}
