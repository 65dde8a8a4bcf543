//! The contents of a disk: durable sectors, and changes that are only in the page cache. It is pure
//! bookkeeping, without time and without faults.
//!
//! ```text
//! write ─► cache (reads see it) ─► pending ── sync ──► durable
//!                                     └── power cut: each 512-byte sector keeps any version since the last sync
//! create, rename, remove ─► directory's pending entries ── sync_dir ──► durable
//!                                     └── power cut: none, all, the first few, or any subset of them
//! ```
//! Only a power cut loses data; a killed process does not. Everything that survives a cut is
//! durable.

use cvlan_core::generator::Rng;
use std::collections::BTreeMap;
use std::io;

/// The unit that the medium writes atomically.
pub const SECTOR: usize = 512;

/// Identifies a file's contents, independently of its name.
pub type Inode = u64;

/// Directories of files, one level deep.
#[derive(Clone, Default)]
pub struct Medium {
    files: BTreeMap<Inode, Contents>,
    dirs: BTreeMap<String, Dir>,
    next: Inode,
    /// Bytes that can still be allocated; `None` = unlimited.
    free_bytes: Option<u64>,
    /// The file system is copy-on-write, so an overwrite also needs free space.
    copy_on_write: bool,
    /// A copy-on-write disk has rejected a write.
    rejected_write: bool,
}

#[derive(Clone, Default)]
struct Contents {
    durable: Vec<u8>,
    cache: Vec<u8>,
    pending: Vec<Change>,
}

#[derive(Clone)]
enum Change {
    Write { at: usize, bytes: Vec<u8> },
    Length(usize),
}

#[derive(Clone, Default)]
struct Dir {
    durable: BTreeMap<String, Inode>,
    current: BTreeMap<String, Inode>,
    pending: Vec<DirChange>,
}

#[derive(Clone)]
enum DirChange {
    Link(String, Inode),
    Rename(String, String),
    Unlink(String),
}

/// Which unsynced changes survive a power cut, drawn for each file and directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Survival {
    Nothing,
    All,
    First,
    Any,
}

impl Survival {
    fn draw(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 | 1 => Self::Nothing,
            2 => Self::All,
            3 => Self::First,
            _ => Self::Any,
        }
    }
}

fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{name}: no such file"))
}

fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

impl Medium {
    /// The names in a directory; empty if it does not exist.
    pub fn list(&self, dir: &str) -> Vec<String> {
        self.dirs.get(dir).map(|f| f.current.keys().cloned().collect()).unwrap_or_default()
    }

    /// Creates a directory, durably.
    pub fn make_dir(&mut self, dir: &str) {
        self.dirs.entry(dir.to_owned()).or_default();
    }

    /// Finds a file.
    pub fn open(&self, name: &str) -> io::Result<Inode> {
        let (dir, file) = split(name);
        self.dirs.get(dir).and_then(|f| f.current.get(file)).copied().ok_or_else(|| not_found(name))
    }

    /// Creates a file of zeros, replacing any contents. Without enough free space the file exists,
    /// but is shorter.
    pub fn create(&mut self, name: &str, len: usize) -> io::Result<Inode> {
        let inode = self.open(name).or_else(|_| self.link(name))?;
        let current_len = self.contents(inode)?.cache.len();
        self.release(current_len);
        let granted = self.allocate(len);
        let contents = self.contents(inode)?;
        contents.set_len(0);
        contents.set_len(granted);
        if granted < len { Err(disk_full()) } else { Ok(inode) }
    }

    fn link(&mut self, name: &str) -> io::Result<Inode> {
        let (dir, file) = split(name);
        let inode = self.next;
        let dir = self.dir(dir)?;
        dir.current.insert(file.to_owned(), inode);
        dir.pending.push(DirChange::Link(file.to_owned(), inode));
        self.files.insert(inode, Contents::default());
        self.next += 1;
        Ok(inode)
    }

    /// Renames a file in its directory, and replaces a file that has that name.
    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let inode = self.open(from)?;
        let ((dir, old), (other, new)) = (split(from), split(to));
        if dir != other {
            return Err(io::Error::new(
                io::ErrorKind::CrossesDevices,
                "cannot rename across directories",
            ));
        }
        if let Ok(replaced) = self.open(to) {
            let len = self.contents(replaced)?.cache.len();
            self.release(len);
        }
        let dir = self.dir(dir)?;
        dir.current.remove(old);
        dir.current.insert(new.to_owned(), inode);
        dir.pending.push(DirChange::Rename(old.to_owned(), new.to_owned()));
        Ok(())
    }

    /// Removes a file's name. An open file stays readable.
    pub fn remove(&mut self, name: &str) -> io::Result<()> {
        let inode = self.open(name)?;
        let len = self.contents(inode)?.cache.len();
        self.release(len);
        let (dir, file) = split(name);
        let dir = self.dir(dir)?;
        dir.current.remove(file);
        dir.pending.push(DirChange::Unlink(file.to_owned()));
        Ok(())
    }

    /// Makes the first `count` pending entries durable.
    pub fn sync_dir(&mut self, dir: &str, count: usize) -> io::Result<()> {
        let dir = self.dir(dir)?;
        let count = count.min(dir.pending.len());
        for entry in dir.pending.drain(..count) {
            entry.apply(&mut dir.durable);
        }
        Ok(())
    }

    /// The number of a directory's entries that are not durable.
    pub fn pending_entries(&self, dir: &str) -> usize {
        self.dirs.get(dir).map_or(0, |f| f.pending.len())
    }

    /// Length in bytes.
    pub fn len(&mut self, inode: Inode) -> io::Result<usize> {
        Ok(self.contents(inode)?.cache.len())
    }

    /// Fills `buf` from `at`.
    pub fn read(&mut self, inode: Inode, at: usize, buf: &mut [u8]) -> io::Result<()> {
        let from = self
            .contents(inode)?
            .cache
            .get(at..at + buf.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(from);
        Ok(())
    }

    /// Writes into the cache. An extending or copy-on-write write is cut short when space runs out.
    pub fn write(&mut self, inode: Inode, at: usize, bytes: &[u8]) -> io::Result<()> {
        let current_len = self.contents(inode)?.cache.len();
        let new = if self.copy_on_write {
            bytes.len()
        } else {
            (at + bytes.len()).saturating_sub(current_len)
        };
        let fits = bytes.len() - (new - self.allocate(new)).min(bytes.len());
        self.rejected_write |= self.copy_on_write && fits < bytes.len();
        self.contents(inode)?.write(at, bytes.get(..fits).unwrap_or_default());
        if fits < bytes.len() { Err(disk_full()) } else { Ok(()) }
    }

    /// Makes the first `count` pending changes of a file durable.
    pub fn sync(&mut self, inode: Inode, count: usize) -> io::Result<()> {
        self.contents(inode)?.sync(count);
        Ok(())
    }

    /// Simulates a failed sync: the kernel marks the changes clean. Some reached the medium and
    /// some never will, but reads show all of them until a power cut.
    pub fn sync_lost(&mut self, inode: Inode, count: usize, rng: &mut Rng) -> io::Result<()> {
        let contents = self.contents(inode)?;
        let later = contents.pending.split_off(count.min(contents.pending.len()));
        contents.tear(rng);
        contents.pending = later;
        Ok(())
    }

    /// The number of a file's changes that are not durable.
    pub fn pending(&mut self, inode: Inode) -> usize {
        self.files.get(&inode).map_or(0, |f| f.pending.len())
    }

    /// Sets the free space. An odd number also makes the disk copy-on-write.
    pub fn set_free_bytes(&mut self, free_bytes: Option<u64>) {
        self.free_bytes = free_bytes;
        self.copy_on_write = free_bytes.is_some_and(|free_bytes| free_bytes % 2 == 1);
    }

    /// Returns true if a copy-on-write disk has rejected a write since the last call. A log that
    /// rewrites its newest block may then fail to open.
    pub fn take_rejected_write(&mut self) -> bool {
        std::mem::take(&mut self.rejected_write)
    }

    /// Cuts and restores the power. Returns the number of files and directories that had unsynced
    /// changes.
    pub fn power_cut(&mut self, rng: &mut Rng) -> usize {
        let mut unsynced = 0;
        for contents in self.files.values_mut().filter(|f| !f.pending.is_empty()) {
            unsynced += 1;
            match Survival::draw(rng) {
                Survival::Nothing => {}
                Survival::All => contents.sync(usize::MAX),
                Survival::First => {
                    contents.sync(rng.below(contents.pending.len() as u64 + 1) as usize)
                }
                Survival::Any => contents.tear(rng),
            }
        }
        for contents in self.files.values_mut() {
            contents.pending.clear();
            contents.cache.clone_from(&contents.durable);
        }
        for dir in self.dirs.values_mut() {
            unsynced += usize::from(!dir.pending.is_empty());
            dir.power_cut(rng);
        }
        let named: Vec<Inode> =
            self.dirs.values().flat_map(|f| f.current.values().copied()).collect();
        self.files.retain(|inode, _| named.contains(inode));
        unsynced
    }

    /// Durably flips a bit or truncates a file, like a bad medium.
    pub fn damage(&mut self, name: &str, rng: &mut Rng) -> io::Result<()> {
        let inode = self.open(name)?;
        let contents = self.contents(inode)?;
        contents.sync(usize::MAX);
        let len = contents.durable.len() as u64;
        let at = rng.below(len) as usize;
        if rng.one_in(4) {
            contents.durable.truncate(at);
        } else if let Some(byte) = contents.durable.get_mut(at) {
            *byte ^= 1 << rng.below(8);
        }
        contents.cache.clone_from(&contents.durable);
        Ok(())
    }

    /// Flips a durable bit in the first half of a file's data, well before its newest bytes.
    /// Returns the offset, or `None` if the file has too little data.
    pub fn damage_early(&mut self, name: &str, rng: &mut Rng) -> Option<usize> {
        let inode = self.open(name).ok()?;
        let contents = self.contents(inode).ok()?;
        let used = contents.durable.iter().rposition(|byte| *byte != 0)?;
        let at = rng.below(used as u64 / 2) as usize;
        let byte = contents.durable.get_mut(at).filter(|_| used >= 8 * SECTOR)?;
        *byte ^= 1 << rng.below(8);
        contents.cache.clone_from(&contents.durable);
        Some(at)
    }

    /// Bytes of all files, as reads see them.
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|f| f.cache.len() as u64).sum()
    }

    fn contents(&mut self, inode: Inode) -> io::Result<&mut Contents> {
        self.files.get_mut(&inode).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn dir(&mut self, dir: &str) -> io::Result<&mut Dir> {
        if dir.is_empty() {
            return Ok(self.dirs.entry(String::new()).or_default());
        }
        self.dirs.get_mut(dir).ok_or_else(|| not_found(dir))
    }

    fn allocate(&mut self, bytes: usize) -> usize {
        let Some(free_bytes) = &mut self.free_bytes else { return bytes };
        let granted = (bytes as u64).min(*free_bytes);
        *free_bytes -= granted;
        granted as usize
    }

    fn release(&mut self, bytes: usize) {
        if let Some(free_bytes) = &mut self.free_bytes {
            *free_bytes += bytes as u64;
        }
    }
}

fn disk_full() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "no space left on the simulated disk")
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Self::Length(len) => to.resize(*len, 0),
            Self::Write { at, bytes } => {
                if to.len() < at + bytes.len() {
                    to.resize(at + bytes.len(), 0);
                }
                if let Some(target) = to.get_mut(*at..at + bytes.len()) {
                    target.copy_from_slice(bytes);
                }
            }
        }
    }

    /// Applies a change to one sector. The file keeps its length.
    fn apply_sector(&self, start: usize, sector: &mut [u8]) {
        match self {
            Self::Length(len) => {
                let from = len.saturating_sub(start).min(sector.len());
                sector.iter_mut().skip(from).for_each(|byte| *byte = 0);
            }
            Self::Write { at, bytes } => {
                let (from, to) = ((*at).max(start), (at + bytes.len()).min(start + sector.len()));
                if from < to
                    && let (Some(target), Some(bytes)) =
                        (sector.get_mut(from - start..to - start), bytes.get(from - at..to - at))
                {
                    target.copy_from_slice(bytes);
                }
            }
        }
    }

    fn end(&self) -> usize {
        match self {
            Self::Length(len) => *len,
            Self::Write { at, bytes } => at + bytes.len(),
        }
    }
}

impl Contents {
    fn set_len(&mut self, len: usize) {
        self.cache.resize(len, 0);
        self.pending.push(Change::Length(len));
    }

    fn write(&mut self, at: usize, bytes: &[u8]) {
        let change = Change::Write { at, bytes: bytes.to_vec() };
        change.apply(&mut self.cache);
        self.pending.push(change);
    }

    fn sync(&mut self, count: usize) {
        let count = count.min(self.pending.len());
        for change in self.pending.drain(..count) {
            change.apply(&mut self.durable);
        }
    }

    /// Sets each sector, and the length, to its state after a random number of the pending changes.
    /// Nothing is pending afterwards.
    fn tear(&mut self, rng: &mut Rng) {
        let changes = std::mem::take(&mut self.pending);
        let versions = changes.len() as u64 + 1;
        let mut len = self.durable.len();
        for change in changes.iter().take(rng.below(versions) as usize) {
            len = match change {
                Change::Length(to) => *to,
                Change::Write { .. } => len.max(change.end()),
            };
        }
        let longest =
            changes.iter().map(Change::end).max().unwrap_or_default().max(self.durable.len());
        self.durable.resize(longest, 0);
        for (n, sector) in self.durable.chunks_mut(SECTOR).enumerate() {
            for change in changes.iter().take(rng.below(versions) as usize) {
                change.apply_sector(n * SECTOR, sector);
            }
        }
        self.durable.truncate(len);
    }
}

impl DirChange {
    fn apply(&self, to: &mut BTreeMap<String, Inode>) {
        match self {
            Self::Link(name, inode) => drop(to.insert(name.clone(), *inode)),
            Self::Unlink(name) => drop(to.remove(name)),
            Self::Rename(from, name) => {
                if let Some(inode) = to.remove(from) {
                    to.insert(name.clone(), inode);
                }
            }
        }
    }
}

impl Dir {
    fn power_cut(&mut self, rng: &mut Rng) {
        let pending = std::mem::take(&mut self.pending);
        let first = rng.below(pending.len() as u64 + 1) as usize;
        let survival = Survival::draw(rng);
        for (n, entry) in pending.into_iter().enumerate() {
            let kept = match survival {
                Survival::Nothing => false,
                Survival::All => true,
                Survival::First => n < first,
                Survival::Any => rng.one_in(2),
            };
            if kept {
                entry.apply(&mut self.durable);
            }
        }
        self.current.clone_from(&self.durable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn read(medium: &mut Medium, name: &str) -> Option<Vec<u8>> {
        let inode = medium.open(name).ok()?;
        let mut bytes = vec![0; medium.len(inode).unwrap()];
        medium.read(inode, 0, &mut bytes).unwrap();
        Some(bytes)
    }

    fn with_file(name: &str, len: usize) -> (Medium, Inode) {
        let mut medium = Medium::default();
        medium.make_dir("f");
        let inode = medium.create(name, len).unwrap();
        medium.sync(inode, usize::MAX).unwrap();
        medium.sync_dir("f", usize::MAX).unwrap();
        (medium, inode)
    }

    #[test]
    fn synced_data_survives_every_power_cut() {
        for seed in 0..200 {
            let (mut medium, inode) = with_file("f/a", 4096);
            medium.write(inode, 100, &[7; 2000]).unwrap();
            medium.sync(inode, usize::MAX).unwrap();
            medium.write(inode, 3000, &[9; 500]).unwrap();
            medium.power_cut(&mut Rng(seed));
            let bytes = read(&mut medium, "f/a").unwrap();
            assert_eq!(&bytes[100..2100], [7; 2000]);
            assert_eq!(bytes.len(), 4096);
        }
    }

    #[test]
    fn unsynced_sectors_hold_one_of_their_written_versions() {
        let mut seen = BTreeSet::new();
        for seed in 0..2000 {
            let (mut medium, inode) = with_file("f/a", 3 * SECTOR);
            medium.write(inode, 0, &[1; 3 * SECTOR]).unwrap();
            medium.write(inode, 0, &[2; 3 * SECTOR]).unwrap();
            medium.power_cut(&mut Rng(seed));
            let bytes = read(&mut medium, "f/a").unwrap();
            let sectors: Vec<u8> = bytes.chunks(SECTOR).map(|s| s[0]).collect();
            assert!(bytes.chunks(SECTOR).all(|s| s.iter().all(|b| *b == s[0])), "a sector is torn");
            seen.insert(sectors);
        }
        assert_eq!(seen.len(), 27, "every combination of old, first and second version");
    }

    #[test]
    fn unsynced_entries_may_vanish_or_reappear() {
        let mut seen = BTreeSet::new();
        for seed in 0..300 {
            let (mut medium, _) = with_file("f/old", 1);
            medium.create("f/new", 1).unwrap();
            medium.rename("f/new", "f/renamed").unwrap();
            medium.remove("f/old").unwrap();
            assert_eq!(medium.list("f"), ["renamed"]);
            medium.power_cut(&mut Rng(seed));
            seen.insert(medium.list("f"));
        }
        let all = [
            vec!["new", "old"],
            vec!["new"],
            vec!["old"],
            vec!["old", "renamed"],
            vec!["renamed"],
            vec![],
        ];
        assert_eq!(
            seen,
            all.iter().map(|names| names.iter().map(|n| (*n).to_owned()).collect()).collect()
        );
    }

    #[test]
    fn failed_sync_discards_pending_changes() {
        let mut lost = 0;
        for seed in 0..100 {
            let (mut medium, inode) = with_file("f/a", SECTOR);
            medium.write(inode, 0, &[5; SECTOR]).unwrap();
            medium.sync_lost(inode, usize::MAX, &mut Rng(seed)).unwrap();
            assert_eq!(read(&mut medium, "f/a").unwrap(), [5; SECTOR], "reads still show it");
            medium.sync(inode, usize::MAX).unwrap();
            medium.power_cut(&mut Rng(seed));
            lost += u32::from(read(&mut medium, "f/a").unwrap() == [0; SECTOR]);
        }
        assert!((20..80).contains(&lost), "{lost}");
    }

    #[test]
    fn full_disk_allows_partial_write() {
        let (mut medium, inode) = with_file("f/a", 100);
        medium.set_free_bytes(Some(50));
        assert!(medium.write(inode, 0, &[1; 100]).is_ok(), "no new bytes");
        assert_eq!(medium.create("f/b", 80).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(read(&mut medium, "f/b").unwrap().len(), 50);
        medium.remove("f/b").unwrap();
        assert_eq!(
            medium.write(inode, 90, &[1; 100]).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        assert_eq!(medium.len(inode).unwrap(), 150);
        // A copy-on-write file system also needs free space for an overwrite.
        medium.set_free_bytes(Some(51));
        medium.write(inode, 0, &[2; 50]).unwrap();
        assert_eq!(
            medium.write(inode, 0, &[3; 100]).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        assert_eq!(read(&mut medium, "f/a").unwrap()[..3], [3, 2, 2]);
        medium.set_free_bytes(None);
        medium.create("f/b", 80).unwrap();
    }
}
