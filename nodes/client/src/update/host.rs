//! Performs the steps of an update, and owns the updater's files.
//!
//! The updater inspects and installs its own copy of the package, which only root can read. If the running version's .deb is
//! missing, it builds one from the installed files for the rollback.

use super::failure::{Failure, FailureCode};
use super::plan::{Candidate, Observation, Preparation, Record, Rollback, Step, rolled_back};
use super::system::{InstallError, System};
use super::{ASKED, DIRECTORY, DOWNLOAD, FAILED, RECORD, health};
use crate::lock;
use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The package of the running version, which a rollback installs.
const OLD_PACKAGE: &str = "installed";
const NEW_PACKAGE: &str = "new";
/// The SHA-256 of each package that has failed a health check, one per line.
const BLOCKLIST: &str = "refused";
/// The node ids of the peers that replied before the update. Missing if the machine had no path to any peer.
const WITNESSES: &str = "witnesses";
const STATE_BACKUP: &str = "state";
/// Disk space that a rollback frees for itself.
const RESERVE: &str = "reserve";
const REPACK_TREE: &str = "tree";
const REPACKED: &str = "repacked";

/// The package's `prerm` makes this file non-empty, which cancels the update of the lock's holder.
const LOCK: &str = "lock";

/// The mode of packages and of the lock. Any user who can open the lock can block updates.
const PRIVATE_MODE: u32 = 0o600;
/// The age at which a download counts as left behind by an interrupted command.
const DOWNLOAD_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The size of the reserve, in multiples of the compressed package.
const RESERVE_FACTOR: u64 = 4;
const STATE_PARENT: &str = "/var/lib";
const STATE_DIRECTORIES: [&str; 2] = ["cvlan", "cvland"];
const BACKUP_ATTEMPTS_MAX: usize = 10;
const BACKUP_RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Time to wait for another package manager.
const INSTALL_LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const ROLLBACK_LOCK_TIMEOUT: Duration = Duration::from_secs(1800);
const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Holds the copy of the updater. It is under /usr because /var may be mounted noexec.
pub const SAVED_UPDATER: &str = "/usr/lib/cvlan/updater";
/// Overrides the unit of the package, which the update replaces.
pub const RESUME_UNIT: &str = "/usr/local/lib/systemd/system/cvlan-update.service";
const RESUME_UNIT_LINK: &str =
    "/usr/local/lib/systemd/system/multi-user.target.wants/cvlan-update.service";
const RESUME_UNIT_TEXT: &str = "\
# Written by `cvlancli update`, and removed when the update ends.
[Unit]
Description=CVLAN: finish an interrupted update
Wants=network-online.target
After=network-online.target
ConditionPathExists=/var/lib/cvlan-update/trial

[Service]
Type=exec
ExecStart=/usr/lib/cvlan/updater/cvlancli update --run
";

pub struct Host<S> {
    pub system: S,
    root: PathBuf,
    package: PathBuf,
    force: bool,
    lock: Option<File>,
    /// A rollback deletes the new package before it knows whether to unblock it.
    rolled_back_hash: Option<String>,
}

impl<S: System> Host<S> {
    pub fn new(root: &Path, system: S, package: Option<&Path>, force: bool) -> Self {
        let package = package.map(Path::to_owned).unwrap_or_default();
        Self { system, root: root.to_owned(), package, force, lock: None, rolled_back_hash: None }
    }

    pub fn path(&self, absolute: &str) -> PathBuf {
        self.root.join(absolute.trim_start_matches('/'))
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.path(DIRECTORY).join(name)
    }

    /// Excludes other updaters until the host is dropped.
    pub fn lock(&mut self) -> Result<(), Failure> {
        let unwritable = |error: io::Error| {
            Failure::new(FailureCode::BackupFailed, format!("cannot write to {DIRECTORY}: {error}"))
        };
        fs::create_dir_all(self.path(DIRECTORY)).map_err(unwritable)?;
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(PRIVATE_MODE);
        let lock = options.open(self.file(LOCK)).map_err(unwritable)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            let detail = "another update of this machine is running; it ends within a few minutes";
            Failure::new(FailureCode::Busy, detail)
        })?;
        lock.set_len(0).map_err(unwritable)?;
        self.lock = Some(lock);
        Ok(())
    }

    fn is_uninstalled(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.metadata().is_ok_and(|found| found.len() > 0))
    }

    pub fn perform(&mut self, step: &Step) -> Observation {
        if self.is_uninstalled() && !matches!(step, Step::CleanUp(_)) {
            return Observation::Uninstalled;
        }
        let result = match step {
            Step::ReadRecord => return self.read_record(),
            Step::Inspect => return self.inspect(),
            Step::Install => return self.install_new(),
            Step::AdoptPackage if self.is_installed(OLD_PACKAGE) => Ok(()),
            Step::AdoptPackage => {
                fs::rename(self.file(NEW_PACKAGE), self.file(OLD_PACKAGE)).context(OLD_PACKAGE)
            }
            Step::Prepare(preparation) => self.prepare(*preparation),
            Step::RecordInstalled => self.write_record(&Record::Installed),
            Step::VerifyInstalled => self.verify_installed(),
            Step::CheckHealth => self.check_health(),
            Step::Blocklist { .. } => self.blocklist(),
            Step::RecordKept => {
                remove(&self.file(RESERVE));
                self.write_record(&Record::Kept)
            }
            Step::Commit => self.commit(),
            Step::Rollback { stage, reason } => self.roll_back(*stage, reason),
            Step::Suspend(failure) => {
                let reported = self.report(failure);
                self.system.start_control();
                reported
            }
            Step::Unblock(failure) => self.unblock().and(self.report(failure)),
            Step::CleanUp(_) => self.clean_up(),
        };
        match result {
            Ok(()) => Observation::Done,
            Err(error) => Observation::Failed(format!("{error:#}")),
        }
    }

    fn read_record(&self) -> Observation {
        match fs::read_to_string(self.file(RECORD)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Observation::Done,
            text => {
                self.system.log("resuming an interrupted update");
                Observation::Interrupted(Record::decode(&text.unwrap_or_default()))
            }
        }
    }

    /// Stages the package first, so the file that is inspected is the one that is installed.
    fn inspect(&self) -> Observation {
        let (path, staged) = (self.package.display().to_string(), self.file(NEW_PACKAGE));
        let mut source = match File::open(&self.package) {
            Ok(source) => source,
            Err(error) => {
                return Observation::Failed(format!("{path}: {error}; run the command again"));
            }
        };
        if let Err(error) = create_file(&staged, PRIVATE_MODE, &mut source) {
            return Observation::Unchanged(format!("copying {path} to {DIRECTORY}: {error}"));
        }
        if self.is_download(&self.package) {
            remove(&self.package);
        }
        let hash = match hash_file(&staged) {
            Ok(hash) => hash,
            Err(error) => return Observation::Failed(format!("{error:#}; run the command again")),
        };
        let label = self.system.package_label(&staged);
        Observation::Candidate(Candidate {
            path,
            force: self.force,
            is_installed: label == self.system.installed_label(),
            label,
            is_held: self.system.is_held(),
            is_blocklisted: self.read_lines(BLOCKLIST).is_some_and(|list| list.contains(&hash)),
            is_connected: health::connection_problem(self.system.status().as_ref()).is_none(),
        })
    }

    fn is_download(&self, path: &Path) -> bool {
        path.with_extension("") == self.file(DOWNLOAD)
    }

    /// A recent download may belong to a command that has not started its updater yet.
    fn remove_stale_downloads(&self) {
        for entry in fs::read_dir(self.path(DIRECTORY)).into_iter().flatten().flatten() {
            let modified = entry.metadata().and_then(|found| found.modified());
            let age = modified.ok().and_then(|at| at.elapsed().ok());
            if self.is_download(&entry.path()) && age.is_some_and(|age| age > DOWNLOAD_AGE_MAX) {
                remove(&entry.path());
            }
        }
    }

    fn prepare(&mut self, preparation: Preparation) -> Result<()> {
        match preparation {
            Preparation::RollbackPackage => self.provide_old_package(),
            Preparation::FindWitnesses => {
                remove(&self.file(WITNESSES));
                let witnesses = health::find_witnesses(&self.system);
                witnesses.map_or(Ok(()), |witnesses| self.write_lines(WITNESSES, &witnesses))
            }
            Preparation::BackUpState => self.back_up_state(),
            Preparation::SaveUpdater => self.save_updater(),
            Preparation::ReserveSpace => {
                let size = fs::metadata(self.file(OLD_PACKAGE))?.len() * RESERVE_FACTOR;
                // A compressing file system would store zeros in no space.
                let mut random = File::open("/dev/urandom")?.take(size);
                create_file(&self.file(RESERVE), PRIVATE_MODE, &mut random)
                    .with_context(|| format!("reserving {size} bytes in {DIRECTORY}"))
            }
            Preparation::Record => self.write_record(&Record::Installing),
        }
    }

    fn provide_old_package(&self) -> Result<()> {
        if !self.is_installed(OLD_PACKAGE)
            && self.system.repack(&self.file(REPACK_TREE), &self.file(REPACKED)).is_ok()
        {
            fs::rename(self.file(REPACKED), self.file(OLD_PACKAGE))?;
        }
        ensure!(
            self.is_installed(OLD_PACKAGE),
            "a rollback needs the package of the running version, {}: copy it to {DIRECTORY}/{OLD_PACKAGE}",
            self.system.installed_label().as_deref().unwrap_or("which is not completely installed")
        );
        Ok(())
    }

    /// `cvlan-ctrl` may write its database meanwhile. The copy is consistent if it equals the database afterwards.
    fn back_up_state(&mut self) -> Result<()> {
        let (live, backup) = (self.path(STATE_PARENT), self.file(STATE_BACKUP));
        let database = |parent: &Path| {
            ["cvlan/state.db", "cvlan/state.db-wal"].map(|name| hash_file(&parent.join(name)).ok())
        };
        let mut problem = "the database kept changing".to_owned();
        for _ in 0..BACKUP_ATTEMPTS_MAX {
            remove(&backup);
            match self.copy_state(&live, &backup) {
                Ok(()) if database(&backup) == database(&live) => return Ok(()),
                Ok(()) => {}
                Err(error) => problem = format!("{error:#}"),
            }
            self.system.sleep(BACKUP_RETRY_INTERVAL);
        }
        bail!("copying the state to {DIRECTORY}: {problem}")
    }

    fn copy_state(&self, from: &Path, to: &Path) -> Result<()> {
        fs::create_dir_all(to)?;
        STATE_DIRECTORIES
            .iter()
            .try_for_each(|name| self.system.copy_directory(&from.join(name), to))
    }

    fn save_updater(&self) -> Result<()> {
        let directory = self.path(SAVED_UPDATER);
        remove(&directory);
        fs::create_dir_all(&directory).context(SAVED_UPDATER)?;
        // The program selects its role by its file name.
        self.system.copy_program(&directory.join("cvlancli")).context(SAVED_UPDATER)?;
        // /usr/local may be read-only. The new package's launcher then starts the copy.
        if let Err(error) = self.install_resume_unit() {
            remove(&self.path(RESUME_UNIT));
            self.system.log(&format!("continuing without {RESUME_UNIT}: {error:#}"));
        }
        Ok(())
    }

    fn install_resume_unit(&self) -> Result<()> {
        let link = self.path(RESUME_UNIT_LINK);
        link.parent().map_or(Ok(()), fs::create_dir_all)?;
        self.write_durably(&self.path(RESUME_UNIT), RESUME_UNIT_TEXT)?;
        remove(&link);
        Ok(std::os::unix::fs::symlink("../cvlan-update.service", link)?)
    }

    fn install_new(&mut self) -> Observation {
        // A controller can delay the download until root has locked the machine.
        if self.is_download(&self.package) && lock::may_exist(self.path(lock::FILE)) {
            return Observation::Unchanged(lock::NO_PACKAGES.to_owned());
        }
        let old = self.system.installed_label();
        let new = self.system.package_label(&self.file(NEW_PACKAGE)).unwrap_or_default();
        self.system.log(&format!("replacing {} with {new}", old.as_deref().unwrap_or_default()));
        match self.install(NEW_PACKAGE, INSTALL_LOCK_TIMEOUT) {
            Ok(()) => Observation::Done,
            Err(error) if self.system.installed_label() == old => {
                Observation::Unchanged(error.to_string())
            }
            Err(error) => Observation::Failed(error.to_string()),
        }
    }

    fn install(&mut self, name: &str, lock_timeout: Duration) -> Result<()> {
        let (package, mut waited) = (self.file(name), Duration::ZERO);
        let label = self.system.package_label(&package).unwrap_or_default();
        loop {
            // This includes a rollback, which a controller could cause by failing the health check.
            ensure!(
                !ignores_lock(&label) || !lock::may_exist(self.path(lock::FILE)),
                "this machine is locked, and {label} is too old to enforce the lock; to \
                 downgrade, first run `cvlancli lock off`"
            );
            // The package manager that held the lock may have removed CVLAN.
            ensure!(!self.is_uninstalled(), "the package was removed");
            match self.system.install(&package) {
                Ok(()) => return Ok(()),
                Err(InstallError::Locked(_)) if waited < lock_timeout => {}
                Err(InstallError::Locked(error) | InstallError::Failed(error)) => bail!(error),
            }
            if waited.is_zero() {
                self.system.log("waiting for another package manager");
            }
            self.system.sleep(LOCK_POLL_INTERVAL);
            waited += LOCK_POLL_INTERVAL;
        }
    }

    fn is_installed(&self, name: &str) -> bool {
        let label = self.system.package_label(&self.file(name));
        label.is_some() && label == self.system.installed_label()
    }

    fn verify_installed(&self) -> Result<()> {
        ensure!(self.is_installed(NEW_PACKAGE), "the new package was removed or replaced");
        Ok(())
    }

    fn check_health(&mut self) -> Result<()> {
        let witnesses = self.read_lines(WITNESSES);
        health::check(&mut self.system, witnesses.as_deref())
    }

    fn blocklist(&self) -> Result<()> {
        remove(&self.file(RESERVE));
        let mut hashes = self.read_lines(BLOCKLIST).unwrap_or_default();
        let hash = hash_file(&self.file(NEW_PACKAGE))?;
        if !hashes.contains(&hash) {
            hashes.push(hash);
        }
        self.write_lines(BLOCKLIST, &hashes)
    }

    fn unblock(&self) -> Result<()> {
        let mut hashes = self.read_lines(BLOCKLIST).unwrap_or_default();
        hashes.retain(|hash| Some(hash) != self.rolled_back_hash.as_ref());
        self.write_lines(BLOCKLIST, &hashes)
    }

    fn commit(&self) -> Result<()> {
        remove(&self.file(FAILED));
        if self.file(NEW_PACKAGE).exists() {
            fs::rename(self.file(NEW_PACKAGE), self.file(OLD_PACKAGE))?;
        }
        Ok(())
    }

    fn roll_back(&mut self, stage: Rollback, reason: &str) -> Result<()> {
        match stage {
            Rollback::Record => {
                remove(&self.file(RESERVE));
                self.system.log(&format!("rolling back: {reason}"));
                self.rolled_back_hash = hash_file(&self.file(NEW_PACKAGE)).ok();
                self.write_record(&Record::RollingBack { reason: reason.to_owned() })?;
            }
            Rollback::StopControl => self.system.stop_control(),
            Rollback::Install => self.install(OLD_PACKAGE, ROLLBACK_LOCK_TIMEOUT)?,
            Rollback::StopDaemons => self.system.stop_daemons(),
            Rollback::RestoreState => self.restore_state()?,
            Rollback::Report => self.report(&rolled_back(reason))?,
            Rollback::CleanUp => self.clean_up()?,
            Rollback::StartDaemons => self.system.start_daemons(),
            Rollback::CheckHealth => self.check_health()?,
        }
        Ok(())
    }

    fn restore_state(&self) -> Result<()> {
        let (live, backup) = (self.path(STATE_PARENT), self.file(STATE_BACKUP));
        // The live state holds the only other copy of the machine's keys.
        for name in STATE_DIRECTORIES {
            ensure!(backup.join(name).exists(), "{} is missing", backup.join(name).display());
        }
        for name in STATE_DIRECTORIES {
            remove(&live.join(name));
        }
        self.copy_state(&backup, &live)
    }

    fn report(&self, failure: &Failure) -> Result<()> {
        let request = fs::read_to_string(self.file(ASKED)).unwrap_or_default();
        self.write_durably(&self.file(FAILED), &failure.encode(request.trim_end()))
    }

    /// The record goes first, because a resumed update needs all other files.
    fn clean_up(&mut self) -> Result<()> {
        self.system.sync_all();
        remove(&self.file(RECORD));
        ensure!(!self.file(RECORD).exists(), "cannot remove {DIRECTORY}/{RECORD}");
        self.system.sync(&self.path(DIRECTORY))?;
        for name in [NEW_PACKAGE, STATE_BACKUP, RESERVE, REPACK_TREE, REPACKED] {
            remove(&self.file(name));
        }
        self.remove_stale_downloads();
        remove(&self.path(RESUME_UNIT_LINK));
        if fs::remove_file(self.path(RESUME_UNIT)).is_ok() {
            self.system.reload_units();
        }
        remove(&self.path(SAVED_UPDATER));
        Ok(())
    }

    /// Everything that earlier steps have written is on disk before the record names the next phase.
    fn write_record(&self, record: &Record) -> Result<()> {
        self.system.sync_all();
        self.write_durably(&self.file(RECORD), &record.encode())
    }

    fn read_lines(&self, name: &str) -> Option<Vec<String>> {
        let text = fs::read_to_string(self.file(name)).ok()?;
        Some(text.split_whitespace().map(str::to_owned).collect())
    }

    fn write_lines(&self, name: &str, lines: &[String]) -> Result<()> {
        let text: String = lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
        self.write_durably(&self.file(name), &text)
    }

    fn write_durably(&self, path: &Path, text: &str) -> Result<()> {
        let temporary = path.with_extension("new");
        let written = fs::write(&temporary, text)
            .and_then(|()| self.system.sync(&temporary))
            .and_then(|()| fs::rename(&temporary, path))
            .and_then(|()| path.parent().map_or(Ok(()), |parent| self.system.sync(parent)));
        written.inspect_err(|_| remove(&temporary)).with_context(|| path.display().to_string())
    }
}

/// Returns true for the package of a version before 0.5.
fn ignores_lock(label: &str) -> bool {
    (0..5).any(|minor| label.contains(&format!(" 0.{minor}.")))
}

fn hash_file(path: &Path) -> Result<String> {
    let mut hasher = digest_io::IoWrapper(Sha256::new());
    let hashed = File::open(path).and_then(|mut file| io::copy(&mut file, &mut hasher));
    hashed.with_context(|| path.display().to_string())?;
    Ok(hex::encode(hasher.0.finalize()))
}

/// Replaces `path` with a new file, so it inherits neither the source's mode nor that of an earlier file.
pub fn create_file(path: &Path, mode: u32, content: &mut impl Read) -> io::Result<()> {
    remove(path);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    io::copy(content, &mut file).map(drop).inspect_err(|_| remove(path))
}

/// A package from a controller, in a file of this process. Dropping it removes the file.
pub struct Download(PathBuf);

impl Download {
    pub fn store(directory: &Path, mut content: &[u8]) -> Result<Self> {
        let path = directory.join(format!("{DOWNLOAD}.{}", std::process::id()));
        create_file(&path, PRIVATE_MODE, &mut content)
            .with_context(|| path.display().to_string())?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Removes a file or a directory tree, as far as possible. A mount point is emptied.
fn remove(path: &Path) {
    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
}
