//! The attempts that no controller has confirmed, one file each. Acceptors add them as root, and `cvlan-ctrl` removes them.

use crate::state_file;
use cvlan_proto::v1;
use rustix::fs::{Mode, OFlags};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::{fs, io};
use uuid::Uuid;

const DIRECTORY: &str = "ssh-logins";
const ATTEMPTS_MAX: usize = 10_000;
/// Refusals are dropped from this length on, so that a flood of them leaves space for logins.
const REFUSALS_MAX: usize = 1_000;
/// The limit of `SshLoginsRequest`.
const BATCH_MAX: usize = 100;
/// Marks a file that is still being written.
const PARTIAL: &str = "new";

pub struct Spool<'a> {
    /// The state directory of `cvlan-ctrl`.
    pub state_dir: &'a Path,
    pub server: Uuid,
}

#[derive(Default)]
pub struct SpoolBatch {
    pub attempts: Vec<v1::SshAttempt>,
    files: Vec<PathBuf>,
}

impl Spool<'_> {
    pub fn add(&self, attempt: &v1::SshAttempt) -> io::Result<()> {
        let path = self.state_dir.join(DIRECTORY);
        let _ = fs::create_dir(&path);
        // The daemon's user could replace the directory with a link at any moment.
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = rustix::fs::open(&path, flags, Mode::empty())?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        fchown(&directory, Some(self.state_dir.metadata()?.uid()), None)?;

        let limit = if attempt.refusal.is_empty() { ATTEMPTS_MAX } else { REFUSALS_MAX };
        if fs::read_dir(&path)?.take(limit).count() == limit {
            return Err(io::Error::other(format!(
                "the queue is full: {limit} SSH login records have not been sent to a controller \
                 yet; check the connection with `cvlancli status`"
            )));
        }
        let file = path.join(format!("{}_{}", self.server, attempt.id));
        state_file::write(&file.with_extension(PARTIAL), &serde_json::to_string(attempt)?)?;
        fs::rename(file.with_extension(PARTIAL), file)
    }

    /// Returns the oldest attempts. Removes damaged files, and those of an earlier enrolment, which may be another tenant's.
    pub fn read_batch(&self) -> SpoolBatch {
        let entries = fs::read_dir(self.state_dir.join(DIRECTORY)).into_iter().flatten().flatten();
        let mut files = Vec::from_iter(entries.map(|entry| entry.path()));
        files.retain(|file| file.extension().is_none());
        files.sort();

        let mut batch = SpoolBatch::default();
        for file in files {
            match self.read_attempt(&file) {
                Some(_) if batch.files.len() == BATCH_MAX => break,
                Some(attempt) => {
                    batch.attempts.push(attempt);
                    batch.files.push(file);
                }
                None => drop(fs::remove_file(file)),
            }
        }
        batch
    }

    fn read_attempt(&self, file: &Path) -> Option<v1::SshAttempt> {
        file.file_name()?.to_str()?.strip_prefix(&self.server.to_string())?;
        serde_json::from_str(&state_file::read(file).ok()?).ok()
    }
}

impl SpoolBatch {
    pub fn remove(self) -> io::Result<()> {
        self.files.iter().try_for_each(fs::remove_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(refusal: &str) -> v1::SshAttempt {
        let id = Uuid::now_v7().to_string();
        v1::SshAttempt { id, refusal: refusal.to_owned(), ..Default::default() }
    }

    #[test]
    fn refusals_leave_space_for_logins_and_another_node_gets_neither() {
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool { state_dir: dir.path(), server: Uuid::new_v4() };
        let refusals = Vec::from_iter((0..REFUSALS_MAX).map(|_| attempt("check_required")));
        refusals.iter().for_each(|refusal| spool.add(refusal).unwrap());
        assert!(spool.add(&attempt("check_required")).is_err());
        spool.add(&attempt("")).unwrap();

        for expected in refusals.chunks(BATCH_MAX).take(2) {
            let batch = spool.read_batch();
            assert_eq!(batch.attempts, expected);
            batch.remove().unwrap();
        }
        assert_eq!(Spool { server: Uuid::new_v4(), ..spool }.read_batch().attempts, []);
        assert_eq!(spool.read_batch().attempts, []);
    }

    #[test]
    fn a_linked_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(dir.path(), dir.path().join(DIRECTORY)).unwrap();
        assert!(Spool { state_dir: dir.path(), server: Uuid::nil() }.add(&attempt("")).is_err());
    }
}
