//! Sinks stream the event log out of this controller, in order and at least once. Each sink has its
//! own checkpoint.
//!
//! | `--sink` | events are acknowledged when |
//! |---|---|
//! | `file:PATH[?rotate=BYTES&keep=N]` | NDJSON is synced; PATH.1 is the previous file |
//! | `https://…`, `http://…` | POST of NDJSON returns 2xx; `Idempotency-Key` identifies the log and the events |
//! | `syslog+tls://HOST:PORT`, `syslog+tcp://HOST:PORT` | the collector has read the whole connection |
//!
//! A sink belongs to one controller: with a sink on several cluster members, each of them delivers
//! every event. Sequence numbers identify duplicates. A new epoch starts from the beginning. Start
//! reading at `feed.rs`.

mod feed;
mod file;
mod syslog;
mod syslog_message;
mod target;
mod wire;

pub use feed::feed;
pub use target::{SinkError, Target};
pub use wire::TlsFiles;

use crate::security::key_files::file_write;
use cvlan_core::id::{Checkpoint, Seq};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// Maximum number of sinks per controller.
pub const SINKS_MAX: usize = 16;
/// The subdirectory of the data directory that holds the sinks' positions.
const FOLDER: &str = "sinks";

/// The runtime status of a sink.
pub struct Sink {
    target: Target,
    shown: String,
    number: usize,
    /// The last acknowledged event.
    seq: AtomicU64,
    /// Number of events trimmed before the sink received them.
    skipped: AtomicU64,
    /// Why the last attempt failed, if it did.
    why: Mutex<Option<String>>,
}

impl Sink {
    /// `number` is the sink's position on this controller, from 1; two sinks may have the same
    /// display name.
    pub fn new(number: usize, target: Target) -> Self {
        let (seq, skipped, why) = (AtomicU64::new(0), AtomicU64::new(0), Mutex::new(None));
        Self { shown: target.shown(), target, number, seq, skipped, why }
    }

    /// The display name, with secrets redacted.
    pub fn name(&self) -> &str {
        &self.shown
    }

    /// The sink's position on this controller, from 1.
    pub fn number(&self) -> usize {
        self.number
    }

    /// The last acknowledged event.
    pub fn seq(&self) -> u64 {
        self.seq.load(Relaxed)
    }

    /// Number of events trimmed before the sink received them, since this process started.
    pub fn skipped(&self) -> u64 {
        self.skipped.load(Relaxed)
    }

    /// Why the last attempt failed, if it did.
    pub fn why(&self) -> Option<String> {
        self.why.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records a failure. Logs once per distinct error, not once per attempt.
    fn failed(&self, why: &str) {
        let mut last = self.why.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_deref() != Some(why) {
            let (sink, number) = (self.name(), self.number);
            tracing::warn!(sink, number, why, "the sink is not accepting events; they stay queued in the log");
            *last = Some(why.to_owned());
        }
    }

    fn took(&self, seq: Seq) {
        self.seq.store(seq.0, Relaxed);
        if self.why.lock().unwrap_or_else(PoisonError::into_inner).take().is_some() {
            tracing::info!(sink = self.name(), number = self.number, "the sink is accepting events again");
        }
    }

    /// Skips trimmed events and returns the checkpoint just before the first available one.
    fn gone(&self, at: Checkpoint, first: Seq) -> Checkpoint {
        let next = Checkpoint { seq: Seq(first.0.saturating_sub(1)).max(at.seq), ..at };
        let (from, to, events) = (at.seq.0 + 1, next.seq.0, next.seq.0 - at.seq.0);
        self.skipped.fetch_add(events, Relaxed);
        let (sink, number) = (self.name(), self.number);
        tracing::error!(
            sink,
            number,
            from,
            to,
            events,
            "the sink will never receive these events; they were already trimmed from this \
             controller's log"
        );
        next
    }
}

/// A sink's position, as stored on disk.
#[derive(Serialize, Deserialize)]
struct Kept {
    sink: String,
    checkpoint: String,
}

/// Stores a sink's position in a file named after its target.
struct Place {
    data: PathBuf,
    name: String,
    sink: String,
}

impl Place {
    fn new(data: &Path, target: &Target) -> Self {
        let name = hex::encode(Sha256::digest(target.place())).chars().take(16).collect();
        Self { data: data.to_owned(), name, sink: target.shown() }
    }

    /// An unreadable position restarts the sink from the beginning, which keeps delivery at least
    /// once.
    fn read(&self) -> Option<Checkpoint> {
        kept(&self.data.join(FOLDER).join(&self.name)).map(|(_, at)| at)
    }

    fn write(&self, at: Checkpoint) -> io::Result<()> {
        let folder = self.data.join(FOLDER);
        if !folder.is_dir() {
            // Another sink may be doing the same concurrently.
            std::fs::create_dir_all(&folder)?;
            File::open(&self.data)?.sync_all()?;
        }
        let kept = Kept { sink: self.sink.clone(), checkpoint: at.to_string() };
        file_write(&folder, &self.name, &serde_json::to_vec(&kept)?, 0o600)
    }
}

/// Returns the stored positions of a data directory's sinks, by display name.
pub fn places(data: &Path) -> io::Result<Vec<(String, Checkpoint)>> {
    let found = match std::fs::read_dir(data.join(FOLDER)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    let mut all = Vec::new();
    for entry in found {
        all.extend(kept(&entry?.path()));
    }
    all.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(all)
}

fn kept(path: &Path) -> Option<(String, Checkpoint)> {
    let Kept { sink, checkpoint } = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
    Some((sink, checkpoint.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::*;

    fn sink() -> Sink {
        Sink::new(1, Target::parse("file:/nowhere/x").unwrap())
    }

    #[test]
    fn where_it_is_is_kept_under_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let place = |text: &str| Place::new(dir.path(), &Target::parse(text).unwrap());
        let at = Checkpoint { epoch: cvlan_core::id::Epoch([3; 16]), seq: Seq(9) };
        place("https://u:secret@x.example/in?k=secret").write(at).unwrap();
        assert_eq!(place("https://u:secret@x.example/in?k=secret").read(), Some(at));
        assert_eq!(place("https://x.example/in").read(), None);
        let file = std::fs::read_dir(dir.path().join(FOLDER)).unwrap().next().unwrap().unwrap();
        assert!(!std::fs::read_to_string(file.path()).unwrap().contains("secret"));
        place("file:/a?rotate=10").write(at).unwrap();
        assert_eq!(place("file:/a?keep=3").read(), Some(at));
    }

    #[test]
    fn what_is_gone_is_counted() {
        let sink = sink();
        let at = |seq| Checkpoint { seq: Seq(seq), ..Checkpoint::default() };
        assert_eq!((sink.gone(at(3), Seq(10)), sink.skipped()), (at(9), 6));
        assert_eq!((sink.gone(at(9), Seq(10)), sink.skipped()), (at(9), 6));
        assert_eq!((sink.gone(at(9), Seq(12)), sink.skipped()), (at(11), 8));
    }
}
