//! Writes the full backups of `--backup-every`, and removes those beyond `--backup-keep`.

use crate::service::delivery::backup::Backup;
use crate::service::delivery::backup_deadline::record_scheduled;
use crate::service::delivery::backup_dir::draft::{DraftFile, remove_drafts, reserve_bytes};
use crate::service::delivery::backup_dir::follower::{BackupFollower, Recovery, modified_ms};
use crate::service::delivery::backup_dir::layout::{WriterFiles, full_name};
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_core::rules::timestamp;
use cvlan_proto::v1::LogBackup;
use cvlan_runtime::base::blocking::blocking;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::cluster::backup_file::check;
use cvlan_runtime::service::App;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::time::timeout;

/// Delay before retrying a failed backup.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Settings for a member's scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub dir: PathBuf,
    pub interval: Duration,
    /// Number of backups to retain.
    pub retain: usize,
}

/// Maintains the backup directory for as long as the controller runs. A slow full backup delays no increment.
pub fn run(
    app: Arc<App>,
    schedule: Schedule,
    recovery: Option<Recovery>,
) -> BoxFuture<'static, ()> {
    let follower = BackupFollower::new(app.clone(), schedule.dir.clone(), recovery);
    async move {
        join(run_full_backups(&app, &schedule, &follower), follower.run()).await;
    }
    .boxed()
}

async fn run_full_backups(app: &Arc<App>, schedule: &Schedule, follower: &BackupFollower) {
    let mut last = None;
    let mut wait = initial_delay(app, schedule, follower).await;
    loop {
        if !wait.is_zero() {
            follower.update().await;
        }
        let is_needed = timeout(wait, follower.full_backup_needed.notified()).await.is_ok();
        wait = schedule.interval;
        let began_ms = now_ms();
        let head = app.log.head().checkpoint();
        if !is_needed
            && last == Some(head)
            && newest(follower).await.is_some_and(|(full, _)| full.seq >= head.seq.0)
        {
            record_scheduled(app, began_ms);
            continue;
        }

        let result = backup_once(app, schedule, follower).await;
        app.copies.backups.update(|facts| facts.has_full_failed = result.is_err());
        match result {
            Ok(backup) => {
                let path = schedule.dir.join(&backup.file);
                tracing::info!(path = %path.display(), "backup written and verified");
                last = Some(Checkpoint { seq: Seq(backup.seq), ..head });
                app.copies.backups.update(|facts| facts.last = Some(backup));
                record_scheduled(app, began_ms);
            }
            Err(why) => {
                tracing::error!(directory = %schedule.dir.display(), why, "backup failed");
                last = None;
                wait = wait.min(RETRY_DELAY);
            }
        }
    }
}

/// Returns this member's newest full backup, and when it was written.
async fn newest(follower: &BackupFollower) -> Option<(LogBackup, u64)> {
    let full = follower.list().await.ok()??.fulls.pop()?;
    let time_ms = modified_ms(&full.path).await.ok()?;
    let file = full.path.file_name()?.to_string_lossy().into_owned();
    Some((LogBackup { seq: full.last, time: Some(timestamp(time_ms)), file }, time_ms))
}

/// Returns the delay until the first backup. A restarted member resumes the schedule from its
/// latest backup.
async fn initial_delay(app: &App, schedule: &Schedule, follower: &BackupFollower) -> Duration {
    let Some((backup, time_ms)) = newest(follower).await else { return Duration::ZERO };
    app.copies.backups.update(|facts| facts.last = Some(backup));
    record_scheduled(app, time_ms);
    let age = now_ms().checked_sub(time_ms).map(Duration::from_millis);
    age.map_or(Duration::ZERO, |age| schedule.interval.saturating_sub(age))
}

/// Writes and verifies one backup, then removes the files that are no longer needed.
async fn backup_once(
    app: &Arc<App>,
    schedule: &Schedule,
    follower: &BackupFollower,
) -> Result<LogBackup, String> {
    let writer = follower.writer();
    let dir = schedule.dir.clone();
    let tag = format!("-{writer}-");
    blocking(move || fs::create_dir_all(&dir).and_then(|()| remove_drafts(&dir, &tag))).await?;

    follower.check_history().await?;
    let backup =
        Backup::begin(app.clone(), 1, None).await.map_err(|problem| problem.detail.into_owned())?;
    // The keys for these events must be in the directory first.
    follower.update().await;
    let backup = backup.with_bundles(follower.bundles().await);
    let dir = schedule.dir.clone();
    let data = app.site.data.clone();
    let reserve = blocking(move || reserve_bytes(&dir, &data)).await?;

    let seq = backup.to();
    let file = full_name(app.log.head().time_ms, &writer, seq);
    let draft = DraftFile { dir: schedule.dir.clone(), name: file.clone() };
    draft
        .write_backup(backup, reserve, |path| {
            check(path, Vec::new()).map(drop).map_err(io::Error::other)
        })
        .await?;

    let Schedule { dir, retain, .. } = schedule.clone();
    let written = dir.join(&file);
    if let Err(error) =
        blocking(move || prune(&WriterFiles::list(&dir, &writer)?, retain, &written)).await
    {
        tracing::warn!(
            error,
            "failed to remove old backups; the new backup is complete, and the next one retries \
             the removal"
        );
    }
    Ok(LogBackup { seq, time: Some(timestamp(now_ms())), file })
}

/// Removes the obsolete files, but never the backup just `written`.
fn prune(files: &WriterFiles, retain: usize, written: &Path) -> io::Result<()> {
    let old = files.obsolete(retain).into_iter().filter(|path| *path != written);
    old.map(fs::remove_file).try_for_each(|removed| match removed {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        Ok(()) | Err(_) => Ok(()),
    })
}
