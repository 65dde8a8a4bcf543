//! Checks the backup directory regularly. With a recovery key, it also adds the new keys and events.
//!
//! Each round starts from a listing of the directory, so deleted files are noticed and written again.

use crate::service::delivery::backup::Backup;
use crate::service::delivery::backup_dir::bundle::{
    KEYS_DIR, SETTINGS_FILE, SecretBundle, VOTERS_FILE, short_digest,
};
use crate::service::delivery::backup_dir::draft::{DraftFile, check_space, remove_drafts};
use crate::service::delivery::backup_dir::layout::{
    BackupWriter, BundleFile, EventFile, HOST, KEYS, WriterFiles, bundle_name, increment_name,
    list_names,
};
use crate::service::delivery::backup_status::{
    CONTINUOUS, DIRECTORY_MISSING, FAILING, NONE, SCHEDULED,
};
use age::x25519::Recipient;
use cvlan_core::id::Seq;
use cvlan_core::log::note::{Note, TreeHead};
use cvlan_core::rules::timestamp;
use cvlan_proto::v1::BackupStatus;
use cvlan_runtime::base::blocking::blocking;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::cluster::backup_file::read_note;
use cvlan_runtime::cluster::tree_head_signer;
use cvlan_runtime::security::key_files::BOOTSTRAP;
use cvlan_runtime::service::App;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};
use tokio::sync::{Mutex, Notify};
use tokio::time::sleep;

/// The default and the longest pause between two rounds.
pub const FOLLOW_INTERVAL: Duration = Duration::from_secs(20);
/// The host's timer confirms its bundle twice a minute.
const HOST_BUNDLE_AGE_MAX: Duration = Duration::from_secs(300);

/// The settings of a backup that a recovery key can restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    pub recipient: Recipient,
    /// The controller's settings, as YAML.
    pub settings: String,
    /// The encrypted bundle of the files that only root can read.
    pub host_bundle: Option<PathBuf>,
    pub interval: Duration,
}

pub(super) struct BackupFollower {
    app: Arc<App>,
    dir: PathBuf,
    recovery: Option<Recovery>,
    /// The newest file that is known to have this member's history. The lock admits one round at a time.
    matched: Mutex<PathBuf>,
    /// Notified while the directory has nothing that an increment could continue.
    pub full_backup_needed: Notify,
}

impl BackupFollower {
    pub fn new(app: Arc<App>, dir: PathBuf, recovery: Option<Recovery>) -> Self {
        *app.copies.backup_status.lock() = Some(BackupStatus {
            state: NONE.to_owned(),
            member_id: app.member.0,
            directory: dir.display().to_string(),
            check_time: Some(timestamp(now_ms())),
            ..BackupStatus::default()
        });
        if recovery.is_some() {
            app.copies.backup_complete_ms.store(now_ms(), Relaxed);
        }
        Self { app, dir, recovery, matched: Mutex::default(), full_backup_needed: Notify::new() }
    }

    pub async fn run(&self) {
        loop {
            sleep(self.recovery.as_ref().map_or(FOLLOW_INTERVAL, |it| it.interval)).await;
            self.update().await;
        }
    }

    pub fn writer(&self) -> BackupWriter {
        BackupWriter::new(self.app.log.head().epoch, self.app.member.0)
    }

    /// Returns `None` if the directory does not exist.
    pub async fn list(&self) -> Result<Option<WriterFiles>, String> {
        let dir = self.dir.clone();
        let writer = self.writer();
        blocking(move || dir.try_exists()?.then(|| WriterFiles::list(&dir, &writer)).transpose())
            .await
    }

    /// Runs one round, and publishes its result.
    pub async fn update(&self) {
        let mut matched = self.matched.lock().await;
        let began_ms = now_ms();
        let mut tip = None;
        let result = self.follow(&mut tip, &mut matched).await;
        let mut time = None;
        if let Some(tip) = &tip {
            time = modified_ms(&tip.path).await.ok().map(timestamp);
        }

        let state = *result.as_ref().unwrap_or(&FAILING);
        if state == CONTINUOUS {
            self.app.copies.backup_complete_ms.store(began_ms, Relaxed);
        }
        let problem = result.err().unwrap_or_default();
        let mut published = self.app.copies.backup_status.lock();
        let status = published.get_or_insert_default();
        if state == FAILING && status.state != FAILING {
            tracing::error!(directory = status.directory, problem, "the backup is incomplete");
        }
        status.state = state.to_owned();
        status.problem = problem;
        status.seq = tip.map_or(0, |tip| tip.last);
        status.time = time;
        status.check_time = Some(timestamp(now_ms()));
    }

    /// Returns the directory's state. It sets `tip` to the file with the newest events, also after an error.
    async fn follow(
        &self,
        tip: &mut Option<EventFile>,
        matched: &mut PathBuf,
    ) -> Result<&'static str, String> {
        let Some(files) = self.list().await? else { return Ok(DIRECTORY_MISSING) };
        *tip = files.tip().cloned();
        let Some(recovery) = &self.recovery else {
            return Ok(if tip.is_some() { SCHEDULED } else { NONE });
        };

        // The keys are read after the log's position, so they can decrypt everything up to it.
        let seq = self.app.log.head().seq.0;
        let own = self.writer().subdirectory(&self.dir);
        self.save_keys(recovery, &own, files.keys, seq).await?;
        // A failure here must not keep revocations out of the backup.
        let host_saved = save_host(recovery, &own, files.hosts, seq).await;
        let Some(tip) = tip else {
            self.full_backup_needed.notify_waiters();
            return Ok(NONE);
        };
        if *matched != tip.path {
            self.check_history(tip, seq).await?;
        }
        if tip.last < seq {
            *tip = self.save_events(own, tip.last + 1, seq).await?;
        }
        matched.clone_from(&tip.path);
        // A learner lacks the cluster's keys, but its events extend a voter's files in a shared directory.
        host_saved.map(|()| if self.app.log.votes() { CONTINUOUS } else { SCHEDULED })
    }

    async fn save_keys(
        &self,
        recovery: &Recovery,
        own: &Path,
        saved: Vec<BundleFile>,
        seq: u64,
    ) -> Result<(), String> {
        let members = tree_head_signer::keys(&self.app.log.head(), false).items;
        let voters: String =
            members.into_iter().filter(|key| key.voter).map(|key| key.verifier + "\n").collect();
        let is_voter = self.app.log.votes();
        let Recovery { recipient, settings, .. } = recovery.clone();
        let own = own.to_owned();
        let dir = self.dir.clone();
        let data = self.app.site.data.clone();
        blocking(move || {
            check_space(&dir, &data, 0)?;
            if !own.try_exists()? {
                fs::create_dir(&own)?;
                fs::File::open(dir)?.sync_all()?;
            }
            remove_drafts(&own, "")?;
            if !is_voter {
                return Ok(());
            }
            let mut bundle = SecretBundle::read_stable(|| read_keys(&data))?;
            bundle.add(VOTERS_FILE, voters);
            bundle.add(SETTINGS_FILE, settings);
            let draft = next_bundle(own, &saved, seq, &bundle.digest(&recipient)?, KEYS);
            draft.map_or(Ok(()), |draft| draft.write(&bundle.encrypt(&recipient)?))
        })
        .await
    }

    /// Refuses to continue another history, which a controller has after its disk was reverted to a snapshot.
    async fn check_history(&self, tip: &EventFile, seq: u64) -> Result<(), String> {
        let path = tip.path.clone();
        let note = blocking(move || read_note(&path).map_err(io::Error::other)).await;
        let note = note.map_err(|why| format!("{why}; delete that file"))?;
        let saved = Note::parse(note.as_bytes()).and_then(|note| TreeHead::parse(note.text()));
        if tip.last <= seq {
            let proof = self.app.log.prove(Seq(tip.last), None, None).await;
            let root = proof.map_err(|error| self.handle_log_error(error.into()))?.root;
            if saved.is_ok_and(|saved| saved.root == root) {
                return Ok(());
            }
        }
        Err(format!(
            "{} has events that this controller lacks; if its disk was reverted, restore that \
             backup, or move the directory's content away",
            tip.path.display()
        ))
    }

    async fn save_events(&self, own: PathBuf, first: u64, last: u64) -> Result<EventFile, String> {
        let backup = Backup::begin(self.app.clone(), first, Some(last)).await;
        let backup = backup.map_err(|problem| self.handle_log_error(problem))?;
        let name = increment_name(first, last);
        let path = own.join(&name);
        DraftFile { dir: own, name }.write_backup(backup, |_| Ok(())).await?;
        Ok(EventFile { path, first, last })
    }

    /// Requests a full backup if the log was trimmed beyond the directory's last event.
    fn handle_log_error(&self, problem: Problem) -> String {
        if problem.code == "history_gone" {
            self.full_backup_needed.notify_waiters();
        }
        problem.detail.into_owned()
    }
}

fn read_keys(data: &Path) -> io::Result<SecretBundle> {
    let mut bundle = SecretBundle::default();
    for name in list_names(&data.join(KEYS_DIR))? {
        // A restore does not need the first password.
        if !name.starts_with('.') && name != BOOTSTRAP {
            let name = Path::new(KEYS_DIR).join(name);
            bundle.add_file(&name, &data.join(&name))?;
        }
    }
    Ok(bundle)
}

async fn save_host(
    recovery: &Recovery,
    own: &Path,
    saved: Vec<BundleFile>,
    seq: u64,
) -> Result<(), String> {
    let Some(source) = recovery.host_bundle.clone() else { return Ok(()) };
    let own = own.to_owned();
    blocking(move || {
        let confirmed = source.metadata().and_then(|file| file.modified());
        if !confirmed.is_ok_and(|time| time.elapsed().unwrap_or_default() < HOST_BUNDLE_AGE_MAX) {
            return Err(io::Error::other(
                "the copy of this host's settings and gateway is missing or outdated; `journalctl \
                 -u cvlan-backup-host` shows why",
            ));
        }
        let content = fs::read(source)?;
        let draft = next_bundle(own, &saved, seq, &short_digest(&content), HOST);
        draft.map_or(Ok(()), |draft| draft.write(&content))
    })
    .await
}

/// Returns `None` if the newest of the `saved` bundles has this digest.
fn next_bundle(
    dir: PathBuf,
    saved: &[BundleFile],
    seq: u64,
    digest: &str,
    suffix: &str,
) -> Option<DraftFile> {
    let number = match saved.last() {
        Some(newest) if newest.digest == digest => return None,
        Some(newest) => newest.number.saturating_add(1),
        None => 1,
    };
    Some(DraftFile { dir, name: bundle_name(number, seq, digest, suffix) })
}

pub(super) async fn modified_ms(path: &Path) -> Result<u64, String> {
    let path = path.to_owned();
    let time = blocking(move || path.metadata()?.modified()).await?;
    Ok(time.duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64))
}
