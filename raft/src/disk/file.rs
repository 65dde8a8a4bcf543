//! The real disk: a locked directory, with one thread per lane.

use super::lanes::{Lanes, record_written};
use super::{Disk, File, Files, Freed, Job, Lane};
use crate::error::OpenError;
use rustix::fs::{FlockOperation, flock};
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Zeros are written and synced in chunks of this size, because the log's own syncs wait for all
/// writes in flight.
const ZERO_CHUNK_BYTES: usize = 1 << 20;

/// Minimum sleep of a yielding thread. The kernel adds about 50 µs.
const YIELD_PAUSE: Duration = Duration::from_micros(20);

/// A directory in the local file system. Dropping it finishes the queued jobs and releases the
/// lock.
pub struct FileDisk(Lanes);

/// A directory that this process has locked.
pub(super) struct LockedDir {
    path: PathBuf,
    /// Held while the directory is in use. Closing it releases the lock.
    _lock: fs::File,
}

impl FileDisk {
    /// Creates the directory if it is missing, locks it, and starts the threads.
    pub fn open(path: impl AsRef<Path>) -> Result<Arc<Self>, OpenError> {
        Ok(Arc::new(Self(Lanes::start(Arc::new(LockedDir::lock(path.as_ref())?))?)))
    }
}

impl Disk for FileDisk {
    fn run(&self, lane: Lane, job: Job) {
        self.0.run(lane, job);
    }

    fn close(&self, freed: Freed) {
        self.0.close(freed);
    }
}

impl LockedDir {
    /// Creates the directory if it is missing, and locks it.
    pub(super) fn lock(path: &Path) -> Result<Self, OpenError> {
        let what = |doing: &str| format!("{doing} {}", path.display());
        fs::create_dir_all(path).map_err(OpenError::io(what("creating")))?;
        let lock_path = path.join("lock");
        let lock = fs::File::options().create(true).truncate(false).write(true).open(&lock_path);
        let lock = lock.map_err(OpenError::io(what("locking")))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            if error == rustix::io::Errno::WOULDBLOCK {
                OpenError::Locked { dir: path.display().to_string() }
            } else {
                OpenError::Io { what: what("locking"), source: error.into() }
            }
        })?;
        Ok(Self { path: path.to_path_buf(), _lock: lock })
    }
}

impl Files for LockedDir {
    /// Sleeps instead of yielding. A waking thread can wait a whole scheduler slice (milliseconds)
    /// behind a busy one, whatever its nice value, and a thread that only yields often resumes
    /// immediately.
    fn yield_cpu(&self) {
        std::thread::sleep(YIELD_PAUSE);
    }

    fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.path).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.path.join(dir)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut names = Vec::new();
        for entry in entries {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        match fs::create_dir(self.path.join(dir)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.sync_dir("")
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = fs::File::options().read(true).write(true).open(self.path.join(name))?;
        Ok(Arc::new(DiskFile(file)))
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn File>> {
        // Check first: a file that almost fits would use up the remaining disk space on every
        // attempt.
        if len > 0 {
            super::check_free_space(&self.path, len)?;
        }
        let path = self.path.join(name);
        let file =
            fs::File::options().read(true).write(true).create(true).truncate(true).open(path)?;
        let zeros = vec![0; ZERO_CHUNK_BYTES.min(len as usize)];
        let mut at = 0;
        while at < len {
            let chunk =
                zeros.get(..(len - at).min(ZERO_CHUNK_BYTES as u64) as usize).unwrap_or_default();
            file.write_all_at(chunk, at)?;
            file.sync_data()?;
            at += chunk.len() as u64;
        }
        Ok(Arc::new(DiskFile(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        fs::File::open(self.path.join(dir))?.sync_all()
    }
}

struct DiskFile(fs::File);

impl File for DiskFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, at: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buf, at)
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        record_written(bytes.len());
        self.0.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
