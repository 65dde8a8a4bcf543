//! The output of a restore.

use crate::lost_revocations;
use cvlan_core::id::Seq;
use cvlan_core::log::backup::BackupReport;
use cvlan_core::rules::timestamp;
use cvlan_runtime::cluster::restore::Restored;
use std::path::Path;

pub fn print_backup(backup: &BackupReport) -> anyhow::Result<()> {
    let signed = match &backup.signers {
        Some(names) => names.join(", "),
        None => "not checked: pass --voters FILE".to_owned(),
    };
    let events = backup.events + 1 - backup.from.0;
    println!(
        "backup      {events} events in {} entries, of epoch {}",
        backup.entries, backup.epoch
    );
    if backup.from > Seq(1) {
        println!("history     starts at event {}; earlier events are in the snapshot", backup.from);
    }
    println!("signed by   {signed}");
    let time = serde_json::to_value(timestamp(backup.header.time_ms))?;
    println!("last event  {} at {}", backup.events, time.as_str().unwrap_or_default());
    Ok(())
}

/// Prints the new epoch, and what the restore has lost.
pub fn print_consequences(restored: &Restored, newer: Option<&Path>) -> anyhow::Result<()> {
    let Restored { backup, member, .. } = restored;
    println!("restored    member {member} as the only member, in epoch {}", restored.epoch);
    println!(
        "WARNING     revocations after event {} are lost: nodes, users and keys that were revoked since have access again",
        backup.events
    );
    match newer {
        Some(path) => lost_revocations::list(path, restored.state.clone(), backup.events)?
            .iter()
            .for_each(|line| println!("{line}")),
        None => println!(
            "            repeat them after the start; `restore --newer FILE` lists them from a newer export or log"
        ),
    }
    println!("flows       a backup has no flow logs and no login records, so both start empty");
    println!(
        "            rules without new traffic have the usage `unknown`, and `policy suggest` keeps them"
    );
    println!("            to use only the new records, pass --since with a time after the start");
    Ok(())
}
