//! `cvlan-api reclaim EPOCH@TIME`: restarts the service once with `--force-new-cluster`, so that machines accept it again.

use crate::env_file::EnvFile;
use crate::service_user::SETTINGS;
use crate::setup::program::{UNIT, can_manage_services, systemctl};
use crate::setup::prompt::report;
use crate::setup::settings::ServiceSettings;
use anyhow::{Context, ensure};
use cvlan_runtime::cluster::force::LeftEpoch;
use cvlan_runtime::security::key_files::Keys;

const VARIABLE: &str = "CVLAN_FORCE_NEW_CLUSTER";

pub fn run(LeftEpoch { epoch: left, left_ms }: LeftEpoch) -> anyhow::Result<()> {
    let setting = format!("{VARIABLE}={left}@{left_ms}");
    ensure!(
        can_manage_services(),
        "reclaim needs root and systemd (hint: use sudo, or restart the controller with {setting})"
    );
    let settings = ServiceSettings::existing(EnvFile::read(SETTINGS)?.unwrap_or_default());
    let keys = Keys::of(&settings.data_dir().join("keys"));
    let epoch = || anyhow::Ok(keys.identity()?.context("this host has no controller")?.epoch);
    ensure!(
        epoch()? == left,
        "this controller is in epoch {}, not in {left} (hint: run this once, on the host that the machines refuse)",
        epoch()?
    );

    // The service's own start has the right user and settings. The variable leaves no trace in a file or a backup.
    systemctl(&["set-environment", &setting])?;
    let restarted = systemctl(&["restart", UNIT]);
    systemctl(&["unset-environment", VARIABLE])?;
    ensure!(
        restarted.is_ok() && epoch()? != left,
        "the controller did not start in a new epoch (hint: journalctl -u {UNIT})"
    );
    report!("This controller is the only cluster member, in epoch {}.", epoch()?);
    report!("Switch off all other controllers, and repeat the revocations that you made on them.");
    Ok(())
}
