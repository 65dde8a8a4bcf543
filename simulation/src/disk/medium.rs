//! The contents of a disk: durable sectors, and changes that are only in the page cache. It is pure
//! bookkeeping, without time and without faults.
//!
//! ```text
//! write ─► cache (reads see it) ─► pending ── sync ──► durable
//!                                     └── power cut: each 512-byte sector keeps any version since the last sync
//! create, rename, remove ─► folder's pending entries ── sync_folder ──► durable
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
    folders: BTreeMap<String, Folder>,
    next: Inode,
    /// Bytes that can still be allocated; `None` = unlimited.
    room: Option<u64>,
    /// The file system is copy-on-write, so an overwrite also needs free space.
    copies: bool,
    /// A copy-on-write disk has rejected a write.
    refused: bool,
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
struct Folder {
    durable: BTreeMap<String, Inode>,
    now: BTreeMap<String, Inode>,
    pending: Vec<Entry>,
}

#[derive(Clone)]
enum Entry {
    Link(String, Inode),
    Rename(String, String),
    Unlink(String),
}

/// Which unsynced changes survive a power cut, drawn for each file and directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaves {
    Nothing,
    All,
    First,
    Any,
}

impl Leaves {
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
    pub fn list(&self, folder: &str) -> Vec<String> {
        self.folders.get(folder).map(|f| f.now.keys().cloned().collect()).unwrap_or_default()
    }

    /// Creates a directory, durably.
    pub fn make_folder(&mut self, folder: &str) {
        self.folders.entry(folder.to_owned()).or_default();
    }

    /// Finds a file.
    pub fn open(&self, name: &str) -> io::Result<Inode> {
        let (folder, file) = split(name);
        self.folders
            .get(folder)
            .and_then(|f| f.now.get(file))
            .copied()
            .ok_or_else(|| not_found(name))
    }

    /// Creates a file of zeros, replacing any contents. Without enough free space the file exists,
    /// but is shorter.
    pub fn create(&mut self, name: &str, len: usize) -> io::Result<Inode> {
        let inode = self.open(name).or_else(|_| self.link(name))?;
        let have = self.contents(inode)?.cache.len();
        self.give_back(have);
        let granted = self.allocate(len);
        let contents = self.contents(inode)?;
        contents.set_len(0);
        contents.set_len(granted);
        if granted < len { Err(full()) } else { Ok(inode) }
    }

    fn link(&mut self, name: &str) -> io::Result<Inode> {
        let (folder, file) = split(name);
        let inode = self.next;
        let folder = self.folder(folder)?;
        folder.now.insert(file.to_owned(), inode);
        folder.pending.push(Entry::Link(file.to_owned(), inode));
        self.files.insert(inode, Contents::default());
        self.next += 1;
        Ok(inode)
    }

    /// Renames a file in its directory, and replaces a file that has that name.
    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let inode = self.open(from)?;
        let ((folder, old), (other, new)) = (split(from), split(to));
        if folder != other {
            return Err(io::Error::new(
                io::ErrorKind::CrossesDevices,
                "cannot rename across directories",
            ));
        }
        if let Ok(replaced) = self.open(to) {
            let len = self.contents(replaced)?.cache.len();
            self.give_back(len);
        }
        let folder = self.folder(folder)?;
        folder.now.remove(old);
        folder.now.insert(new.to_owned(), inode);
        folder.pending.push(Entry::Rename(old.to_owned(), new.to_owned()));
        Ok(())
    }

    /// Removes a file's name. An open file stays readable.
    pub fn remove(&mut self, name: &str) -> io::Result<()> {
        let inode = self.open(name)?;
        let len = self.contents(inode)?.cache.len();
        self.give_back(len);
        let (folder, file) = split(name);
        let folder = self.folder(folder)?;
        folder.now.remove(file);
        folder.pending.push(Entry::Unlink(file.to_owned()));
        Ok(())
    }

    /// Makes the first `count` pending entries durable.
    pub fn sync_folder(&mut self, folder: &str, count: usize) -> io::Result<()> {
        let folder = self.folder(folder)?;
        let count = count.min(folder.pending.len());
        for entry in folder.pending.drain(..count) {
            entry.apply(&mut folder.durable);
        }
        Ok(())
    }

    /// The number of a directory's entries that are not durable.
    pub fn pending_entries(&self, folder: &str) -> usize {
        self.folders.get(folder).map_or(0, |f| f.pending.len())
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
        let have = self.contents(inode)?.cache.len();
        let new = if self.copies { bytes.len() } else { (at + bytes.len()).saturating_sub(have) };
        let fits = bytes.len() - (new - self.allocate(new)).min(bytes.len());
        self.refused |= self.copies && fits < bytes.len();
        self.contents(inode)?.write(at, bytes.get(..fits).unwrap_or_default());
        if fits < bytes.len() { Err(full()) } else { Ok(()) }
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
    pub fn set_room(&mut self, room: Option<u64>) {
        self.room = room;
        self.copies = room.is_some_and(|room| room % 2 == 1);
    }

    /// Returns true if a copy-on-write disk has rejected a write since the last call. A log that
    /// rewrites its newest block may then fail to open.
    pub fn has_refused(&mut self) -> bool {
        std::mem::take(&mut self.refused)
    }

    /// Cuts and restores the power. Returns the number of files and directories that had unsynced
    /// changes.
    pub fn power_cut(&mut self, rng: &mut Rng) -> usize {
        let mut unsynced = 0;
        for contents in self.files.values_mut().filter(|f| !f.pending.is_empty()) {
            unsynced += 1;
            match Leaves::draw(rng) {
                Leaves::Nothing => {}
                Leaves::All => contents.sync(usize::MAX),
                Leaves::First => {
                    contents.sync(rng.below(contents.pending.len() as u64 + 1) as usize)
                }
                Leaves::Any => contents.tear(rng),
            }
        }
        for contents in self.files.values_mut() {
            contents.pending.clear();
            contents.cache.clone_from(&contents.durable);
        }
        for folder in self.folders.values_mut() {
            unsynced += usize::from(!folder.pending.is_empty());
            folder.power_cut(rng);
        }
        let named: Vec<Inode> =
            self.folders.values().flat_map(|f| f.now.values().copied()).collect();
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

    fn folder(&mut self, folder: &str) -> io::Result<&mut Folder> {
        if folder.is_empty() {
            return Ok(self.folders.entry(String::new()).or_default());
        }
        self.folders.get_mut(folder).ok_or_else(|| not_found(folder))
    }

    fn allocate(&mut self, bytes: usize) -> usize {
        let Some(room) = &mut self.room else { return bytes };
        let granted = (bytes as u64).min(*room);
        *room -= granted;
        granted as usize
    }

    fn give_back(&mut self, bytes: usize) {
        if let Some(room) = &mut self.room {
            *room += bytes as u64;
        }
    }
}

fn full() -> io::Error {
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
                if let Some(place) = to.get_mut(*at..at + bytes.len()) {
                    place.copy_from_slice(bytes);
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
                    && let (Some(place), Some(bytes)) =
                        (sector.get_mut(from - start..to - start), bytes.get(from - at..to - at))
                {
                    place.copy_from_slice(bytes);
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

impl Entry {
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

impl Folder {
    fn power_cut(&mut self, rng: &mut Rng) {
        let pending = std::mem::take(&mut self.pending);
        let first = rng.below(pending.len() as u64 + 1) as usize;
        let leaves = Leaves::draw(rng);
        for (n, entry) in pending.into_iter().enumerate() {
            let kept = match leaves {
                Leaves::Nothing => false,
                Leaves::All => true,
                Leaves::First => n < first,
                Leaves::Any => rng.one_in(2),
            };
            if kept {
                entry.apply(&mut self.durable);
            }
        }
        self.now.clone_from(&self.durable);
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
        medium.make_folder("f");
        let inode = medium.create(name, len).unwrap();
        medium.sync(inode, usize::MAX).unwrap();
        medium.sync_folder("f", usize::MAX).unwrap();
        (medium, inode)
    }

    #[test]
    fn what_was_synced_survives_every_power_cut() {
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
    fn sectors_that_were_not_synced_keep_any_version_and_nothing_else() {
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
    fn entries_that_were_not_synced_may_vanish_or_come_back() {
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
    fn a_failed_sync_forgets_what_was_pending() {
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
    fn a_full_disk_grants_what_is_left() {
        let (mut medium, inode) = with_file("f/a", 100);
        medium.set_room(Some(50));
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
        medium.set_room(Some(51));
        medium.write(inode, 0, &[2; 50]).unwrap();
        assert_eq!(
            medium.write(inode, 0, &[3; 100]).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        assert_eq!(read(&mut medium, "f/a").unwrap()[..3], [3, 2, 2]);
        medium.set_room(None);
        medium.create("f/b", 80).unwrap();
    }
}
