//! Stores the log directory in a sled database. All other directories stay in files.
//!
//! ```text
//! log/NAME ─► names: NAME ─► id ─┐
//!                                ▼
//!             pages: id ‖ page ─► at most 1 KiB, its zeros at the end left out; no page = zeros
//!                    id ‖ MAX  ─► the file's length
//! ```
//! The log format above it (framing, checksums, torn tail, history, proofs) is identical, byte for
//! byte.
//!
//! sled 0.34's "flush" only requests writeback (`sync_file_range`). A power cut can lose data that
//! it called stable, and data that it overwrote because it believed newer copies were stable. The
//! directory is therefore marked for synchronous writes (`chattr +S`, inherited by new files),
//! which makes sled's writes durable in sled's own order. Each sync also ends with an `fdatasync`
//! of `db`, which covers file systems without that attribute; there, sled's write order is not
//! guaranteed. `conf` has no checksum, so a damaged one may open the database with data missing.
//! Values are small enough that a leaf stays far below sled's limit (128 KiB) for separate files in
//! `blobs/`.

use super::file::LockedDir;
use super::lanes::{Lanes, record_written};
use super::{Disk, File, Files, Freed, Job, Lane, LogStore, SLED, is_out_of_space};
use crate::error::OpenError;
use crate::sync::lock;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

/// Bytes of a file stored under one key. A sled leaf has 16 keys and is rewritten every ten
/// changes.
const PAGE: usize = 1024;

/// The page number under which a file's length is stored.
const LENGTH: u64 = u64::MAX;

/// Page cache size in bytes. Frequently read entries are served from the log's own in-memory tail.
const CACHE_BYTES: u64 = 32 << 20;

/// How long to wait for a closed database's threads to release its file lock, and the poll
/// interval.
const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// sled's write amplification: it rewrites and copies whole leaves when one page changes.
const WRITE_AMPLIFICATION: u64 = 4;

/// A data directory whose log is in a sled database. Dropping it finishes the queued jobs and
/// releases the directory.
pub struct SledDisk(Lanes);

struct Store {
    names: sled::Tree,
    pages: sled::Tree,
    db: sled::Db,
    /// A second handle to sled's file, because sled never syncs it.
    file: fs::File,
    path: PathBuf,
    ids: Mutex<Ids>,
    /// Must be dropped last, because it holds the lock.
    _dir: Arc<LockedDir>,
}

#[derive(Default)]
struct Ids {
    next: u64,
    /// Open files, by id.
    open: BTreeMap<u64, Weak<Node>>,
    /// Unlinked files that are no longer open.
    unlinked: Vec<u64>,
}

struct Node {
    id: u64,
    len: AtomicU64,
    /// The file is unlinked; its pages are erased when it is closed.
    removed: AtomicBool,
    store: Arc<Store>,
}

/// The files shared by the lanes.
struct SledFiles {
    /// Set once a log has been created.
    store: OnceLock<Arc<Store>>,
    data: PathBuf,
    dir: Arc<LockedDir>,
}

struct SledFile(Arc<Node>);

impl SledDisk {
    /// Creates and locks the directory, opens the database if it exists, and starts the threads.
    pub fn open(data: impl AsRef<Path>) -> Result<Arc<Self>, OpenError> {
        Ok(Arc::new(Self(Lanes::start(Arc::new(SledFiles::open(data.as_ref())?))?)))
    }
}

impl Disk for SledDisk {
    fn run(&self, lane: Lane, job: Job) {
        self.0.run(lane, job);
    }

    fn close(&self, freed: Freed) {
        self.0.close(freed);
    }
}

impl SledFiles {
    fn open(data: &Path) -> Result<Self, OpenError> {
        let dir = Arc::new(LockedDir::lock(data)?);
        let found = LogStore::detect(data).map_err(OpenError::io("reading log/"))?;
        let files = Self { store: OnceLock::new(), data: data.to_path_buf(), dir };
        match found {
            Some(found @ LogStore::Wal) => {
                Err(OpenError::OtherStore { found, requested: LogStore::Sled })
            }
            Some(LogStore::Sled) => files.open_store().map_err(open_error).map(|()| files),
            None => Ok(files),
        }
    }

    /// Opens the database, creating it if needed.
    fn open_store(&self) -> io::Result<()> {
        if self.store.get().is_none() {
            let store = Store::open(&self.data, self.dir.clone())?;
            let _ = self.store.set(Arc::new(store));
        }
        Ok(())
    }

    /// Returns the database, or an error if no log has been created.
    fn store(&self) -> io::Result<&Arc<Store>> {
        self.store.get().ok_or(io::ErrorKind::NotFound.into())
    }

    /// Returns the plain directory for any name outside the log.
    fn other_dir(&self, name: &str) -> Option<&LockedDir> {
        (name != "log" && !name.starts_with("log/")).then_some(&self.dir)
    }
}

impl Store {
    fn open(data: &Path, dir: Arc<LockedDir>) -> io::Result<Self> {
        let path = data.join(SLED);
        create_dirs_durably(data, &path)?;
        let database = || -> sled::Result<_> {
            let db = sled::Config::new().path(&path).cache_capacity(CACHE_BYTES).open()?;
            Ok((db.open_tree("names")?, db.open_tree("pages")?, db))
        };
        let end = Instant::now() + LOCK_RELEASE_TIMEOUT;
        let opened = loop {
            // sled panics on invalid data.
            match catch_unwind(AssertUnwindSafe(database)) {
                // This process holds the directory lock, so only threads of its own previous
                // database can still hold the file.
                Ok(Err(error))
                    if error.to_string().contains("could not acquire lock")
                        && Instant::now() < end =>
                {
                    std::thread::sleep(LOCK_POLL_INTERVAL);
                }
                Ok(opened) => break opened,
                Err(_) => {
                    break Err(sled::Error::ReportableBug("it read invalid data".into()));
                }
            }
        };
        let (names, pages, db) = opened.map_err(|error| match error {
            error @ sled::Error::Io(_) => convert_error(error),
            error => damaged(error.to_string()),
        })?;
        let file = fs::File::options().read(true).write(true).open(path.join("db"))?;
        sync_all_files(&path)?;
        let store = Self { names, pages, db, file, path, ids: Mutex::default(), _dir: dir };
        store.sweep()?;
        Ok(store)
    }

    /// Erases the pages of unlinked files left by a crash, and finds the next id.
    fn sweep(&self) -> io::Result<()> {
        let mut named = BTreeSet::new();
        for entry in self.names.iter() {
            named.insert(number(&entry.map_err(convert_error)?.1)?);
        }
        let mut next = named.last().map_or(0, |last| last + 1);
        let mut from = 0;
        while let Some(entry) = self.pages.range(key(from, 0)..).next() {
            let id = number(&entry.map_err(convert_error)?.0)?;
            if !named.contains(&id) {
                self.erase(id)?;
            }
            from = id + 1;
            next = next.max(from);
        }
        lock(&self.ids).next = next;
        Ok(())
    }

    fn erase(&self, id: u64) -> io::Result<()> {
        for entry in self.pages.range(key(id, 0)..=key(id, LENGTH)) {
            self.pages.remove(entry.map_err(convert_error)?.0).map_err(convert_error)?;
        }
        Ok(())
    }

    /// Erases unlinked files that have been closed.
    fn erase_unlinked(&self) -> io::Result<()> {
        let unlinked = std::mem::take(&mut lock(&self.ids).unlinked);
        unlinked.into_iter().try_for_each(|id| self.erase(id))
    }

    /// Handles a file that was unlinked.
    fn unlink(&self, id: &[u8]) -> io::Result<()> {
        let id = number(id)?;
        let open = {
            let mut ids = lock(&self.ids);
            let open = ids.open.get(&id).and_then(Weak::upgrade);
            if open.is_none() {
                ids.unlinked.push(id);
            }
            open
        };
        if let Some(node) = open {
            node.removed.store(true, SeqCst);
        }
        self.erase_unlinked()
    }

    fn node(self: &Arc<Self>, id: u64, len: u64) -> Arc<Node> {
        let mut ids = lock(&self.ids);
        if let Some(node) = ids.open.get(&id).and_then(Weak::upgrade) {
            return node;
        }
        let node =
            Arc::new(Node { id, len: len.into(), removed: false.into(), store: self.clone() });
        ids.open.insert(id, Arc::downgrade(&node));
        node
    }

    /// Returns an error if writing `bytes` more would leave too little free space.
    fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        super::check_free_space(&self.path, bytes.saturating_mul(WRITE_AMPLIFICATION))
    }

    /// Makes all writes to all files durable.
    fn sync(&self) -> io::Result<()> {
        self.db.flush().map_err(convert_error)?;
        self.file.sync_data()
    }

    fn put(&self, id: u64, page: u64, bytes: &[u8]) -> io::Result<()> {
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let done = match bytes.get(..end) {
            Some(kept) if end > 0 => self.pages.insert(key(id, page), kept),
            Some(_) | None => self.pages.remove(key(id, page)),
        };
        done.map(drop).map_err(convert_error)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let mut ids = lock(&self.store.ids);
        if ids.open.get(&self.id).is_some_and(|open| open.strong_count() == 0) {
            ids.open.remove(&self.id);
        }
        if self.removed.load(SeqCst) {
            ids.unlinked.push(self.id);
        }
    }
}

impl Files for SledFiles {
    fn yield_cpu(&self) {
        self.dir.yield_cpu();
    }

    fn free_bytes(&self) -> Option<u64> {
        self.dir.free_bytes()
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        if let Some(files) = self.other_dir(dir) {
            return files.list(dir);
        }
        let Some(store) = self.store.get() else { return Ok(Vec::new()) };
        let prefix = format!("{dir}/");
        let mut names = Vec::new();
        for entry in store.names.scan_prefix(&prefix) {
            let name = String::from_utf8_lossy(&entry.map_err(convert_error)?.0).into_owned();
            names.extend(name.strip_prefix(&prefix).map(str::to_owned));
        }
        Ok(names)
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        match self.other_dir(dir) {
            Some(files) => files.create_dir(dir),
            None => self.open_store(),
        }
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        if let Some(files) = self.other_dir(name) {
            return files.open(name);
        }
        let store = self.store()?;
        let id =
            number(&store.names.get(name).map_err(convert_error)?.ok_or(io::ErrorKind::NotFound)?)?;
        let len = store.pages.get(key(id, LENGTH)).map_err(convert_error)?;
        let len = number(&len.ok_or_else(|| damaged(format!("{name} has no length")))?)?;
        Ok(Arc::new(SledFile(store.node(id, len))))
    }

    /// Zeros take no space, so this can only check that there is enough for the later writes.
    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn File>> {
        if let Some(files) = self.other_dir(name) {
            return files.create(name, len);
        }
        let store = self.store()?;
        store.check_free_space(len)?;
        let id = {
            let mut ids = lock(&store.ids);
            ids.next += 1;
            ids.next - 1
        };
        store.pages.insert(key(id, LENGTH), &len.to_be_bytes()).map_err(convert_error)?;
        if let Some(old) = store.names.insert(name, &id.to_be_bytes()).map_err(convert_error)? {
            store.unlink(&old)?;
        }
        Ok(Arc::new(SledFile(store.node(id, len))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        match (self.other_dir(from), self.other_dir(to)) {
            (Some(files), Some(_)) => return files.rename(from, to),
            (None, None) => {}
            _ => return Err(io::ErrorKind::CrossesDevices.into()),
        }
        let names = &self.store()?.names;
        let id = names.get(from).map_err(convert_error)?.ok_or(io::ErrorKind::NotFound)?;
        let old = names.get(to).map_err(convert_error)?.filter(|old| *old != id);
        let mut both = sled::Batch::default();
        both.remove(from);
        both.insert(to, id);
        names.apply_batch(both).map_err(convert_error)?;
        old.map_or(Ok(()), |old| self.store()?.unlink(&old))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if let Some(files) = self.other_dir(name) {
            return files.remove(name);
        }
        let store = self.store()?;
        let id = store.names.remove(name).map_err(convert_error)?.ok_or(io::ErrorKind::NotFound)?;
        store.unlink(&id)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        match self.other_dir(dir) {
            Some(files) => files.sync_dir(dir),
            None => self.store()?.sync(),
        }
    }
}

impl File for SledFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.len.load(SeqCst))
    }

    fn read_at(&self, at: u64, buf: &mut [u8]) -> io::Result<()> {
        let Node { id, len, store, .. } = &*self.0;
        let end = at.saturating_add(buf.len() as u64);
        if end > len.load(SeqCst) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        buf.fill(0);
        if buf.is_empty() {
            return Ok(());
        }
        for entry in
            store.pages.range(key(*id, at / PAGE as u64)..=key(*id, (end - 1) / PAGE as u64))
        {
            let (page_key, bytes) = entry.map_err(convert_error)?;
            let start = number(page_key.get(8..).unwrap_or_default())? * PAGE as u64;
            // The requested part of the page.
            let skip = at.saturating_sub(start) as usize;
            let into = start.saturating_sub(at) as usize;
            let (from, to) =
                (bytes.get(skip..).unwrap_or_default(), buf.get_mut(into..).unwrap_or_default());
            to.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
        }
        Ok(())
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let Node { id, len, store, .. } = &*self.0;
        store.check_free_space(bytes.len() as u64)?;
        record_written(bytes.len());
        let end = at.saturating_add(bytes.len() as u64);
        if end > len.load(SeqCst) {
            store.pages.insert(key(*id, LENGTH), &end.to_be_bytes()).map_err(convert_error)?;
            len.store(end, SeqCst);
        }
        let (mut page, mut skip) = (at / PAGE as u64, (at % PAGE as u64) as usize);
        let mut rest = bytes;
        while !rest.is_empty() {
            let (chunk, later) = rest.split_at(rest.len().min(PAGE - skip));
            if chunk.len() == PAGE {
                store.put(*id, page, chunk)?;
            } else {
                let mut whole = [0; PAGE];
                let old = store.pages.get(key(*id, page)).map_err(convert_error)?;
                whole
                    .iter_mut()
                    .zip(old.iter().flat_map(|old| old.iter()))
                    .for_each(|(to, from)| *to = *from);
                whole.iter_mut().skip(skip).zip(chunk).for_each(|(to, from)| *to = *from);
                store.put(*id, page, &whole)?;
            }
            (rest, page, skip) = (later, page + 1, 0);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.store.sync()
    }
}

fn key(id: u64, page: u64) -> [u8; 16] {
    (u128::from(id) << 64 | u128::from(page)).to_be_bytes()
}

/// Parses the first eight bytes as a big-endian number.
fn number(bytes: &[u8]) -> io::Result<u64> {
    let bytes =
        bytes.first_chunk().ok_or_else(|| damaged("a number shorter than 8 bytes".into()))?;
    Ok(u64::from_be_bytes(*bytes))
}

fn damaged(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

/// Converts a sled error. A full disk in the middle of sled's work is fatal, not transient.
fn convert_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) if is_out_of_space(&error) => {
            io::Error::other("log/sled: the disk is full; free up space and restart")
        }
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } => damaged("a page has an invalid checksum".into()),
        error => io::Error::other(format!("log/sled: {error}")),
    }
}

/// Converts an error from opening an existing database.
fn open_error(error: io::Error) -> OpenError {
    match error.kind() {
        io::ErrorKind::InvalidData => {
            OpenError::Damaged { record: SLED.into(), detail: error.to_string() }
        }
        _ => OpenError::Io { what: format!("opening {SLED}"), source: error },
    }
}

/// Durably creates log/ and the database directory, and marks the latter for synchronous writes.
fn create_dirs_durably(data: &Path, path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    for made in [data.join("log"), data.to_path_buf()] {
        fs::File::open(made)?.sync_all()?;
    }
    let mark = write_through(path, IFlags::SYNC | IFlags::DIRSYNC);
    if let Err(error) = &mark {
        tracing::warn!(
            %error,
            "log/sled: this file system does not support synchronous writes (chattr +S), so a \
             power cut may corrupt the log; prefer a file system that does, such as ext4"
        );
    }
    Ok(())
}

fn write_through(path: &Path, mark: IFlags) -> io::Result<()> {
    let file = fs::File::open(path)?;
    let flags = ioctl_getflags(&file)?;
    if !flags.contains(mark) {
        ioctl_setflags(&file, flags | mark)?;
    }
    Ok(())
}

/// Syncs all files of the database. sled never syncs its file `conf` and the directory entries, so
/// every start does.
fn sync_all_files(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            // Not every file system inherits the attribute from the directory.
            let _ = write_through(&entry.path(), IFlags::SYNC);
        }
        fs::File::open(entry.path())?.sync_all()?;
    }
    fs::File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests;
