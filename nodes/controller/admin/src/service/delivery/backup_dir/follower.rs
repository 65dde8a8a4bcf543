//! Checks the backup directory regularly. With a recovery key, it also adds the new keys and events.
//!
//! Each round starts from a listing of the directory, so deleted and damaged files are noticed and written again.

use crate::service::delivery::backup::Backup;
use crate::service::delivery::backup_dir::bundle::{
    BackupRecipient, KEYS_DIR, SETTINGS_FILE, SecretBundle, VOTERS_FILE, short_digest,
};
use crate::service::delivery::backup_dir::draft::{DraftFile, remove_drafts};
use crate::service::delivery::backup_dir::layout::{
    BackupWriter, BundleFile, EventFile, HOST, KEYS, RootPrefix, WriterFiles, bundle_name,
    increment_name, list_names,
};
use crate::service::delivery::backup_dir::mount::check_mount;
use crate::service::delivery::backup_dir::read_back::{
    ReadBack, is_bundle_intact, verify_increment,
};
use cvlan_core::id::Seq;
use cvlan_core::rules::timestamp;
use cvlan_proto::v1::BackupStatus;
use cvlan_runtime::base::blocking::blocking;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::cluster::backup_file::read_head;
use cvlan_runtime::cluster::tree_head_signer;
use cvlan_runtime::security::key_files::{BOOTSTRAP, file_write};
use cvlan_runtime::service::App;
use cvlan_runtime::service::app::backups::BackupState;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

/// The default and the longest pause between two rounds.
pub const FOLLOW_INTERVAL: Duration = Duration::from_secs(20);
/// How long a shutdown waits for the backup, and how often it polls.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The host's timer confirms its bundle twice a minute.
const HOST_BUNDLE_AGE_MAX: Duration = Duration::from_secs(300);
/// The file in the data directory with the last bundle's number. It keeps the numbers rising on a new backup disk.
const NUMBER_RECORD: &str = "backup-number";

/// The settings of a backup that a recovery key can restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    pub recipient: BackupRecipient,
    /// The controller's settings, as YAML.
    pub settings: String,
    /// The encrypted bundle of the files that only root can read.
    pub host_bundle: Option<PathBuf>,
    pub interval: Duration,
}

/// The name of the current bundle, if this member saves that kind.
type SavedName = Result<Option<String>, String>;

/// What earlier rounds have found out.
#[derive(Default)]
struct RoundMemory {
    read_back: ReadBack,
    /// See [`check_mount`].
    inode: Option<u64>,
    /// The names of the bundles that the last round has written or confirmed.
    bundles: Vec<String>,
    /// The newest file that was compared with the log, and whether it matched. The result outlasts a trim of the log.
    compared: Option<(PathBuf, bool)>,
}

pub(super) struct BackupFollower {
    app: Arc<App>,
    dir: PathBuf,
    recovery: Option<Recovery>,
    /// The lock admits one round at a time.
    memory: Mutex<RoundMemory>,
    /// Notified while the directory has nothing that an increment could continue.
    pub full_backup_needed: Notify,
}

impl BackupFollower {
    pub fn new(app: Arc<App>, dir: PathBuf, recovery: Option<Recovery>) -> Self {
        let unchecked = BackupStatus {
            state: BackupState::None.code().to_owned(),
            member_id: app.member.0,
            directory: dir.display().to_string(),
            check_time: Some(timestamp(now_ms())),
            ..BackupStatus::default()
        };
        app.copies.backups.update(|facts| {
            facts.own = Some(unchecked);
            facts.complete_ms = recovery.as_ref().map(|_| now_ms());
        });
        Self { app, dir, recovery, memory: Mutex::default(), full_backup_needed: Notify::new() }
    }

    pub async fn run(&self) {
        loop {
            let pause = self.recovery.as_ref().map_or(FOLLOW_INTERVAL, |it| it.interval);
            let _ = timeout(pause, self.app.copies.backups.check_requested.notified()).await;
            self.update().await;
        }
    }

    pub fn writer(&self) -> BackupWriter {
        BackupWriter::new(self.app.log.head().epoch, self.app.member.0)
    }

    /// The names of the current bundles.
    pub async fn bundles(&self) -> Vec<String> {
        self.memory.lock().await.bundles.clone()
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
        let mut memory = self.memory.lock().await;
        let began_ms = now_ms();
        let mut tip = None;
        // A backup on the wrong disk is better than none, so the mount changes only the status.
        let followed = self.follow(&mut tip, &mut memory).await;
        let dir = self.dir.clone();
        let data = self.app.site.data.clone();
        let mut inode = memory.inode;
        let checked = blocking(move || Ok((check_mount(&dir, &data, &mut inode)?, inode))).await;
        let mut result = match checked {
            Ok((true, inode)) => {
                memory.inode = inode;
                followed
            }
            Ok((false, _)) => Ok(BackupState::DirectoryMissing),
            Err(why) => followed.and(Err(format!("cannot check its mount: {why}"))),
        };
        let mut time = None;
        if let Some(tip) = &tip {
            time = modified_ms(&tip.path).await.ok().map(timestamp);
        }

        self.app.copies.backups.update(|facts| {
            if result == Ok(BackupState::Continuous) {
                facts.complete_ms = Some(began_ms);
            }
            // Other members receive only the published status, so it has to include every failure.
            if facts.has_full_failed && result != Ok(BackupState::DirectoryMissing) {
                let why = "the last full backup was not written; the process log shows why";
                result = result.clone().and(Err(why.to_owned()));
            }
            let state = *result.as_ref().unwrap_or(&BackupState::Failing);
            let problem = result.err().unwrap_or_default();
            let status = facts.own.get_or_insert_default();
            if matches!(state, BackupState::Failing | BackupState::DirectoryMissing)
                && !state.describes(status)
            {
                let state = state.code();
                tracing::error!(
                    directory = status.directory,
                    state,
                    problem,
                    "the backup is incomplete"
                );
            }
            state.code().clone_into(&mut status.state);
            status.problem = problem;
            status.seq = tip.map_or(0, |tip| tip.last);
            status.time = time;
            status.check_time = Some(timestamp(now_ms()));
        });
    }

    /// Returns the directory's state. It sets `tip` to the file with the newest events, also after an error.
    async fn follow(
        &self,
        tip: &mut Option<EventFile>,
        memory: &mut RoundMemory,
    ) -> Result<BackupState, String> {
        let Some(files) = self.list().await? else { return Ok(BackupState::DirectoryMissing) };
        *tip = files.tip().cloned();
        let Some(recovery) = &self.recovery else {
            return Ok(if tip.is_some() { BackupState::Scheduled } else { BackupState::None });
        };

        // A backup of another history has none of this log's latest events.
        *tip = None;
        let files = self.inspect(files, memory).await?;
        *tip = files.tip().cloned();

        // The keys are read after the log's position, so they can decrypt everything up to it.
        let head = self.app.log.head();
        let seq = head.seq.0;
        let own = self.writer().subdirectory(&self.dir);
        let confirmed = std::mem::take(&mut memory.bundles);
        let next = |suffix: &'static str, newest: Option<&BundleFile>| NextBundle {
            dir: own.clone(),
            suffix,
            seq,
            root: RootPrefix::of(&head.root),
            data: self.app.site.data.clone(),
            confirmed: confirmed.iter().find(|name| name.ends_with(suffix)).cloned(),
            newest: newest.cloned(),
        };
        memory.bundles.extend(self.save_keys(recovery, next(KEYS, files.keys.last())).await?);
        // A failure here must not keep revocations out of the backup.
        let host_saved = save_host(recovery, next(HOST, files.hosts.last())).await;
        let host_saved = host_saved.map(|name| memory.bundles.extend(name));
        let Some(tip) = tip else {
            self.full_backup_needed.notify_waiters();
            return Ok(BackupState::None);
        };
        if tip.last < seq {
            *tip = self.save_events(own, tip.last + 1, seq, memory.bundles.clone()).await?;
        }
        // A learner lacks the cluster's keys, but its events extend a voter's files in a shared directory.
        host_saved.map(|()| {
            if self.app.log.votes() { BackupState::Continuous } else { BackupState::Scheduled }
        })
    }

    async fn save_keys(&self, recovery: &Recovery, next: NextBundle) -> SavedName {
        let members = tree_head_signer::keys(&self.app.log.head(), false).items;
        let voters: String =
            members.into_iter().filter(|key| key.voter).map(|key| key.verifier + "\n").collect();
        let is_voter = self.app.log.votes();
        let Recovery { recipient, settings, .. } = recovery.clone();
        let dir = self.dir.clone();
        blocking(move || {
            if !next.dir.try_exists()? {
                fs::create_dir(&next.dir)?;
                fs::File::open(dir)?.sync_all()?;
            }
            remove_drafts(&next.dir, "")?;
            if !is_voter {
                return Ok(None);
            }
            let mut bundle = SecretBundle::read_stable(|| read_keys(&next.data))?;
            bundle.add(VOTERS_FILE, voters);
            bundle.add(SETTINGS_FILE, settings);
            if let Some(secret) = &recipient.secret {
                bundle.authenticate(secret.as_bytes())?;
            }
            next.save(&bundle.digest(&recipient.public)?, || bundle.encrypt(&recipient.public))
                .map(Some)
        })
        .await
    }

    /// Fails if a full backup would be mixed with the files of another history.
    pub async fn check_history(&self) -> Result<(), String> {
        if self.recovery.is_none() {
            return Ok(());
        }
        let mut memory = self.memory.lock().await;
        self.inspect(self.list().await?.unwrap_or_default(), &mut memory).await.map(drop)
    }

    /// Returns the intact files. Every write comes after this check: a controller whose disk was reverted to a
    /// snapshot has another history, and its files would take precedence over the better ones.
    async fn inspect(
        &self,
        mut files: WriterFiles,
        memory: &mut RoundMemory,
    ) -> Result<WriterFiles, String> {
        let previous = memory.read_back.clone();
        let (read_back, files) =
            blocking(move || previous.drop_damaged(&mut files).map(|next| (next, files))).await?;
        memory.read_back = read_back;

        let seq = self.app.log.head().seq.0;
        let mut is_own = files.latest_bundle().is_none_or(|file| file.seq <= seq);
        if let Some(newest) = files.events().max_by_key(|file| file.last) {
            is_own &= newest.last <= seq && self.matches_log(newest, memory).await?;
        }
        if is_own {
            return Ok(files);
        }
        Err("the directory has events that this controller lacks, so nothing is added; if its disk \
             was reverted to a snapshot, restore the controller from this directory"
            .to_owned())
    }

    async fn matches_log(
        &self,
        file: &EventFile,
        memory: &mut RoundMemory,
    ) -> Result<bool, String> {
        if let Some((path, matches)) = &memory.compared
            && *path == file.path
        {
            return Ok(*matches);
        }
        let path = file.path.clone();
        let (saved, _) = blocking(move || read_head(&path)).await?;
        let matches =
            match self.app.log.prove(Seq(file.last), None, None).await.map_err(Problem::from) {
                Ok(proof) => saved.root == proof.root,
                // The directory is older than the whole log, and only a full backup can continue it.
                Err(problem) if problem.code == "history_gone" => true,
                Err(problem) => return Err(problem.detail.into_owned()),
            };
        memory.compared = Some((file.path.clone(), matches));
        Ok(matches)
    }

    async fn save_events(
        &self,
        own: PathBuf,
        first: u64,
        last: u64,
        bundles: Vec<String>,
    ) -> Result<EventFile, String> {
        let backup = Backup::begin(self.app.clone(), first, Some(last)).await;
        let backup =
            backup.map_err(|problem| self.handle_log_error(problem))?.with_bundles(bundles);
        let name = increment_name(first, last);
        let path = own.join(&name);
        DraftFile { dir: own, name }.write_backup(backup, 0, verify_increment).await?;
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

/// Brings a continuous backup up to date before a shutdown, so that a planned move loses no change.
pub async fn save_last_events(app: &App) {
    if app.copies.backups.facts().complete_ms.is_none() {
        return;
    }
    let seq = app.log.head().seq.0;
    let is_behind = || app.copies.backups.facts().own.is_some_and(|it| it.seq < seq);
    app.copies.backups.check_requested.notify_one();
    let saved = timeout(SHUTDOWN_TIMEOUT, async {
        while is_behind() {
            sleep(SHUTDOWN_POLL_INTERVAL).await;
        }
    });
    if saved.await.is_err() {
        tracing::warn!(
            "the backup directory does not reach event {seq}; the next start continues it"
        );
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

async fn save_host(recovery: &Recovery, next: NextBundle) -> SavedName {
    let Some(source) = recovery.host_bundle.clone() else { return Ok(None) };
    blocking(move || {
        let confirmed = source.metadata().and_then(|file| file.modified());
        if !confirmed.is_ok_and(|time| time.elapsed().unwrap_or_default() < HOST_BUNDLE_AGE_MAX) {
            return Err(io::Error::other(
                "the copy of this host's settings and gateway is missing or outdated; `journalctl \
                 -u cvlan-backup-host` shows why",
            ));
        }
        let content = fs::read(source)?;
        next.save(&short_digest(&content), || Ok(content)).map(Some)
    })
    .await
}

/// The place of a round's bundle of one kind.
struct NextBundle {
    dir: PathBuf,
    suffix: &'static str,
    seq: u64,
    root: RootPrefix,
    newest: Option<BundleFile>,
    /// The last round's bundle. A process continues only its own, so that a copy shows a revert without a later event.
    confirmed: Option<String>,
    data: PathBuf,
}

impl NextBundle {
    /// Returns the current bundle's name. Writes nothing if the confirmed bundle has this digest and is intact.
    fn save(
        self,
        digest: &str,
        encrypt: impl FnOnce() -> io::Result<Vec<u8>>,
    ) -> io::Result<String> {
        if let Some((newest, name)) = self.newest.as_ref().zip(self.confirmed)
            && newest.path.ends_with(&name)
            && newest.content_digest() == digest
            && is_bundle_intact(newest)
        {
            return Ok(name);
        }
        let recorded = fs::read_to_string(self.data.join(NUMBER_RECORD)).ok();
        let last = recorded.and_then(|it| it.parse().ok()).max(self.newest.map(|it| it.number));
        let number = now_ms().max(last.unwrap_or(0).saturating_add(1));
        // A full data disk must not stop the backup.
        let _ = file_write(&self.data, NUMBER_RECORD, number.to_string().as_bytes(), 0o600);
        let content = encrypt()?;
        let digests = format!("{digest}{}", short_digest(&content));
        let name = bundle_name(number, self.seq, &digests, self.root, self.suffix);
        DraftFile { dir: self.dir, name: name.clone() }.write(&content).map(|()| name)
    }
}

pub(super) async fn modified_ms(path: &Path) -> Result<u64, String> {
    let path = path.to_owned();
    let time = blocking(move || path.metadata()?.modified()).await?;
    Ok(time.duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64))
}
