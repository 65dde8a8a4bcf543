//! `cvlan-api restore`: creates a controller from a backup and a copy of a voter's keys.
//!
//! ```text
//!  backup, verified ─► DATA/.restoring: keys of that member ─► its log, entry by entry ─► a new epoch, single member ─► DATA
//! ```
//! Files are moved into place once they are durable, the keys last. An interrupted restore
//! therefore leaves nothing that can start, and the next one starts over. The directory is locked
//! meanwhile, as by a controller.

use crate::base::clock::now_ms;
use crate::base::random::bytes;
use crate::base::task::spawn_blocking;
use crate::cluster::backup_file::{BackupChain, BackupError, to_restored as entry_restored};
use crate::security::ca::MachineCas;
use crate::security::cluster_keys::Secrets;
use crate::security::identity::load_ca;
use crate::security::key_files::{Identity, Keys, KeysError};
use cvlan_core::id::{Epoch, MemberId};
use cvlan_core::log::backup::BackupReport;
use cvlan_core::log::note::Verifier;
use cvlan_core::rules::LEVEL_7;
use cvlan_core::{Rules, State};
use cvlan_raft::{FileDisk, LogStore, OpenError, Options, restore};
use openraft_rt_tokio::TokioRuntime;
use std::ffi::OsString;
use std::path::Path;

/// The staging directory.
const STAGING_DIR: &str = ".restoring";
/// The lock file of a data directory.
const LOCK: &str = "lock";
/// The entries that are moved into place before the keys, and are useless without them.
const BEFORE_KEYS: [&str; 3] = ["log", "snapshots", "tiles"];

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup file is unusable.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A key file is unusable.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A required key file is missing.
    #[error("{dir} lacks {what}: it must be a copy of a voter's keys/")]
    MissingKeyFile {
        /// The given keys directory.
        dir: String,
        /// The missing file.
        what: &'static str,
    },
    /// The keys belong to another log, or not to one of its members.
    #[error("{0}")]
    KeyMismatch(String),
    /// The target directory is not empty.
    #[error("{0} is not empty: restore into an empty directory")]
    NotEmpty(String),
    /// An I/O error.
    #[error("{file}: {source}")]
    Io { file: String, source: std::io::Error },
    /// The log could not be created.
    #[error(transparent)]
    Log(#[from] OpenError),
}

/// The result of a restore.
pub struct Restored {
    /// A summary of the backup.
    pub backup: BackupReport,
    /// The id of the restored member.
    pub member: u64,
    /// The new epoch.
    pub epoch: Epoch,
    /// The state at the end of the backup.
    pub state: State,
}

fn io(path: &Path) -> impl Fn(std::io::Error) -> RestoreError {
    let file = path.display().to_string();
    move |source| RestoreError::Io { file: file.clone(), source }
}

/// Restores a backup into a log of the given `store`. `verifiers` are the voters' keys that must
/// have signed it; if empty, signatures are not checked.
pub async fn restore_backup(
    from: &Path,
    keys_dir: &Path,
    data: &Path,
    store: Option<LogStore>,
    verifiers: Vec<Verifier>,
) -> Result<Restored, RestoreError> {
    identity(keys_dir)?;
    leftovers(data)?;
    // Verify before writing, so that a damaged backup changes nothing.
    let path = from.to_owned();
    let checked = spawn_blocking(move || BackupChain::open(&path, verifiers)).await;
    let chain = checked.map_err(|e| io(from)(std::io::Error::other(e)))??;
    restore_chain(chain, keys_dir, data, store).await
}

/// Like [`restore_backup`], for files that are already verified.
pub async fn restore_chain(
    chain: BackupChain,
    keys_dir: &Path,
    data: &Path,
    store: Option<LogStore>,
) -> Result<Restored, RestoreError> {
    let identity = identity(keys_dir)?;
    leftovers(data)?;
    let locked = FileDisk::open(data)?;
    let staging = data.join(STAGING_DIR);
    // Check again under the lock: another restore may have started meanwhile.
    for name in leftovers(data)? {
        remove_dir_if_exists(&data.join(name))?;
    }
    remove_dir_if_exists(&staging)?;
    let built = build_data_dir(&chain, keys_dir, &staging, store, identity.member).await;
    let moved = built.and_then(|built| move_into_place(&staging, data).map(|()| built));
    if moved.is_err()
        && let Ok(names) = leftovers(data)
    {
        names.iter().try_for_each(|name| remove_dir_if_exists(&data.join(name)))?;
    }
    // The staging directory has keys. It is removed last, because it marks the other entries as
    // leftovers.
    remove_dir_if_exists(&staging)?;
    drop(locked);
    let (epoch, state) = moved?;
    Ok(Restored { backup: chain.report, member: identity.member, epoch, state })
}

/// Returns true if a restore into this directory was started but not finished. One that left only
/// an empty staging directory counts as finished.
pub fn is_unfinished(data: &Path) -> Result<bool, RestoreError> {
    let staging = data.join(STAGING_DIR);
    if list_dir(&staging)?.iter().any(|name| name != LOCK)
        || (staging.is_dir() && !data.join("keys").is_dir())
    {
        return Ok(true);
    }
    remove_dir_if_exists(&staging).map(|()| false)
}

/// Lists a directory's entries; empty if it does not exist.
fn list_dir(dir: &Path) -> Result<Vec<OsString>, RestoreError> {
    match std::fs::read_dir(dir) {
        Ok(found) => found
            .map(|entry| Ok(entry?.file_name()))
            .collect::<std::io::Result<_>>()
            .map_err(io(dir)),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(io(dir)(e)),
    }
}

/// Returns the entries that an interrupted restore has already moved into place. Fails if the
/// directory contains anything else.
fn leftovers(data: &Path) -> Result<Vec<OsString>, RestoreError> {
    let entries = list_dir(data)?;
    let has_staging = entries.iter().any(|name| name == STAGING_DIR);
    let moved = |name: &OsString| has_staging && BEFORE_KEYS.iter().any(|moved| name == moved);
    // The root of a file system also has lost+found.
    let own = |name: &OsString| name == STAGING_DIR || name == LOCK || name == "lost+found";
    match entries.iter().all(|name| own(name) || moved(name)) {
        true => Ok(entries.into_iter().filter(moved).collect()),
        false => Err(RestoreError::NotEmpty(data.display().to_string())),
    }
}

fn remove_dir_if_exists(dir: &Path) -> Result<(), RestoreError> {
    match std::fs::remove_dir_all(dir) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(io(dir)(e)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Builds a member's complete data directory. Known limit: the tests do not interrupt a restore at
/// each write, as they do for a forced new cluster.
async fn build_data_dir(
    chain: &BackupChain,
    keys_dir: &Path,
    dir: &Path,
    store: Option<LogStore>,
    member: u64,
) -> Result<(Epoch, State), RestoreError> {
    std::fs::create_dir(dir).map_err(io(dir))?;
    let keys = copy_keys(keys_dir, dir)?;
    let mismatch = |e: &dyn std::fmt::Display| {
        RestoreError::KeyMismatch(format!(
            "the keys do not match each other: {e}; use an unchanged copy of one voter's keys/"
        ))
    };
    let ca = load_ca(&keys)
        .map_err(|e| mismatch(&e))?
        .ok_or_else(|| missing_key_file(keys_dir, "ca.pem"))?;
    let secrets = Secrets::load(&keys, &ca)
        .map_err(|e| mismatch(&e))?
        .ok_or_else(|| missing_key_file(keys_dir, "cluster"))?;
    let epoch = chain.report.epoch.successor(bytes(), now_ms());
    let mut options = Options::<Rules>::single(LogStore::open(store, dir)?);
    options.member = member;
    let backup = &chain.report;
    let mut reader = chain.reader()?;
    let base = reader.base()?;
    let mut next_entry = chain.entries(reader);
    let next = || Ok(next_entry().map_err(std::io::Error::other)?.map(entry_restored));
    let restored = std::sync::OnceLock::new();
    let check_keys = |state: &State| {
        restored.get_or_init(|| state.clone());
        // The first start writes a newer CA into the log (certificates/restored_ca.rs).
        let is_later = ca.can_succeed(&state.system)
            && secrets.can_open(state)
            && secrets.signer.ca().der() == ca.der()
            && state.system.feature_level >= LEVEL_7;
        if state.system.ca_certificate != ca.der().to_vec() && !is_later {
            return Err(
                "these keys belong to a different cluster than the backup, or their certificate \
                 authority does not match it; use the copy of keys/ from the time of the backup"
                    .to_owned(),
            );
        }
        if !secrets.can_open(state) {
            return Err(
                "these keys predate a rotation of the cluster key; use a newer copy of keys/"
                    .to_owned(),
            );
        }
        match state.members.contains_key(&MemberId(member)) {
            true => Ok(()),
            false => Err(format!(
                "these keys belong to member {member}, which was not in the cluster when the \
                 backup was taken; use the keys/ of a member that was a voter then"
            )),
        }
    };
    let forced = match restore::<Rules, TokioRuntime>(&options, base, next, check_keys, epoch).await
    {
        Err(OpenError::Incomplete(why)) => return Err(RestoreError::KeyMismatch(why)),
        result => result?,
    };
    if (forced.done, forced.seq.0) != (true, backup.events) {
        let what = format!(
            "the log ends at event {} of {}: it contains entries from a different history",
            forced.seq, backup.events
        );
        return Err(RestoreError::Log(OpenError::Incomplete(what)));
    }
    keys.restored_write(now_ms())?;
    keys.identity_write(&Identity { epoch, member, settled: true, left: None })?;
    Ok((epoch, restored.into_inner().unwrap_or_default()))
}

/// Moves everything into place, the keys last, because nothing starts without them.
fn move_into_place(staging: &Path, data: &Path) -> Result<(), RestoreError> {
    // The data directory has its own lock file, which is held.
    let mut names: Vec<_> = list_dir(staging)?.into_iter().filter(|name| name != LOCK).collect();
    names.sort_by_key(|name| name == "keys");
    let synced = || std::fs::File::open(data).and_then(|dir| dir.sync_all()).map_err(io(data));
    for name in names {
        synced()?;
        std::fs::rename(staging.join(&name), data.join(&name)).map_err(io(data))?;
    }
    synced()
}

fn missing_key_file(dir: &Path, what: &'static str) -> RestoreError {
    RestoreError::MissingKeyFile { dir: dir.display().to_string(), what }
}

/// Reads the member identity from a copy of keys/.
fn identity(dir: &Path) -> Result<Identity, RestoreError> {
    Keys::of(dir).identity()?.ok_or_else(|| missing_key_file(dir, "identity"))
}

/// Copies the keys that a member cannot regenerate.
fn copy_keys(dir: &Path, data: &Path) -> Result<Keys, RestoreError> {
    let (from, to) = (Keys::of(dir), Keys::open(data)?);
    to.cluster_write(&from.cluster()?.ok_or_else(|| missing_key_file(dir, "cluster"))?)?;
    to.ca_key_write(&from.ca_key()?.ok_or_else(|| missing_key_file(dir, "ca.key"))?)?;
    to.ca_pem_write(&from.ca_pem()?.ok_or_else(|| missing_key_file(dir, "ca.pem"))?)?;
    to.member_key_write(&from.member_key()?.ok_or_else(|| missing_key_file(dir, "member.key"))?)?;
    if let Some(seed) = from.note_key()? {
        to.note_key_write(&seed)?;
    }
    MachineCas::copy_external(&from, &to)?;
    Ok(to)
}
