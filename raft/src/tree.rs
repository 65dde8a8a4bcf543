//! The Merkle tree over the events, used for proofs. It is derived from history on demand, off the
//! write path.
//!
//! ```text
//! asked at `size` ─► catch up: leaves of the events applied since ─► root = the head's? ─► roots of subtrees ─► proof
//!                                        │ 65,536 full             └ no: rebuilt from history
//!                                        ▼
//!            tiles/NNNNNNNNNN.tile = header │ 65,536 leaves │ 256 roots of 256 │ 1 root of all          never changed
//! ```
//! One file holds the level 0 and level 1 tiles of C2SP `tlog-tiles`. Files are written atomically
//! (temporary file, sync, rename). Leaves after the last full file are kept only in memory (2 MiB
//! while the disk has free space), and are reread from history after a restart. Before that history
//! is trimmed, they are written to `tiles/partial`. The files outlive the history that they were
//! built from. If a snapshot replaced the history after them, the tree starts from the head's own
//! roots. It then serves proofs from that point on, in memory only, and restarts from a newer head
//! once it exceeds 8 MiB.

use crate::disk::{File, Files};
use crate::error::HistoryError;
use crate::types::Frame;
use cvlan_base::id::Seq;
use cvlan_base::log::entry_decode;
use cvlan_base::log::merkle::{CompactRange, Hash, leaf_hash, node_hash};
use cvlan_base::log::proof::{self, Subtrees};
use std::io;

const DIR: &str = "tiles";
const MAGIC: &[u8; 8] = b"CVLANTIL";
/// Version of the file format.
const FORMAT: u32 = 1;
/// Tree levels per file: 65,536 leaves.
const BLOCK_LEVEL: u32 = 16;
/// Tree levels per tile: 256 hashes.
pub(crate) const TILE_LEVEL: u32 = 8;
pub(crate) const BLOCK: usize = 1 << BLOCK_LEVEL;
pub(crate) const TILE: usize = 1 << TILE_LEVEL;
const HASH: usize = 32;
/// magic │ u32 format │ u64 number │ zeros up to 32 bytes
const HEADER: usize = 32;
const TILE_ROOTS_OFFSET: usize = HEADER + BLOCK * HASH;
const ROOT_OFFSET: usize = TILE_ROOTS_OFFSET + BLOCK / TILE * HASH;
const LEAVES_PER_FILE: usize = ROOT_OFFSET + HASH;

/// "CVLANPRT" │ u32 format │ u64 number of the future file │ zeros up to 32 bytes │ leaves │ root
/// of the whole tree
const PARTIAL: &str = "tiles/partial";
/// The base tree of a history that does not start at event 1: "CVLANBAS" │ u32 format │ u64 events
/// │ zeros up to 32 bytes │ roots
const BASE: &str = "tiles/base";
const BASE_MAGIC: &[u8; 8] = b"CVLANBAS";
/// Maximum number of leaves in memory for a tree that starts from a base.
pub(crate) const MAX_LEAVES_AFTER_BASE: usize = 32 * BLOCK;
const PARTIAL_MAGIC: &[u8; 8] = b"CVLANPRT";

fn name(number: usize) -> String {
    format!("{DIR}/{number:010}.tile")
}

/// The tree of the events so far.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    pub(crate) opened: bool,
    /// Roots of the files.
    blocks: Vec<Hash>,
    /// Leaves after the last file.
    pub(crate) leaves: Vec<Hash>,
    /// The root of each full tile of 256 of those leaves.
    tile_roots: Vec<Hash>,
    /// The compact range of the whole tree.
    pub(crate) range: CompactRange,
    /// For a tree that starts from a base: the subtrees before the leaves, as level, index and
    /// root. The next field counts their events.
    base: Vec<(u32, u64, Hash)>,
    pub(crate) base_size: u64,
}

impl Tree {
    pub(crate) fn size(&self) -> u64 {
        self.range.size()
    }

    /// Creates a tree that starts from a head's compact range.
    pub(crate) fn from_base(range: &CompactRange) -> Self {
        let (mut at, size) = (0, range.size());
        let levels = (0..u64::BITS).rev().filter(|level| size >> level & 1 == 1);
        let base = levels.zip(range.roots()).map(|(level, root)| {
            let index = at >> level;
            at += 1 << level;
            (level, index, *root)
        });
        Self {
            opened: true,
            base: base.collect(),
            base_size: size,
            range: range.clone(),
            ..Self::default()
        }
    }

    /// Loads the existing files, up to the first missing or invalid one.
    pub(crate) fn open(files: &dyn Files) -> io::Result<Self> {
        let mut tree = Self { opened: true, ..Self::default() };
        files.create_dir(DIR)?;
        let existing = files.list(DIR)?;
        let read_root = |number: usize| -> io::Result<Option<Hash>> {
            if !existing.iter().any(|found| name(number).ends_with(found.as_str())) {
                return Ok(None);
            }
            let file = files.open(&name(number))?;
            let mut header = [0; HEADER];
            if file.len()? < LEAVES_PER_FILE as u64 {
                return Ok(None);
            }
            file.read_at(0, &mut header)?;
            if header != header_of(number) {
                return Ok(None);
            }
            hashes(&*file, ROOT_OFFSET, 1).map(|root| root.first().copied())
        };
        while let Some(root) = read_root(tree.blocks.len())? {
            tree.range.push_subtree(BLOCK_LEVEL, root);
            tree.blocks.push(root);
        }
        if existing.iter().any(|found| PARTIAL.ends_with(found.as_str())) {
            tree.read_partial(files)?;
        }
        Ok(tree)
    }

    /// Loads the leaves saved after the last file, if they match their stored root.
    fn read_partial(&mut self, files: &dyn Files) -> io::Result<()> {
        let file = files.open(PARTIAL)?;
        let len = file.len()? as usize;
        let mut header = [0; HEADER];
        if len < HEADER + HASH
            || !(len - HEADER).is_multiple_of(HASH)
            || len > HEADER + 9 * BLOCK * HASH
        {
            return Ok(());
        }
        file.read_at(0, &mut header)?;
        let mut leaves = hashes(&*file, HEADER, (len - HEADER) / HASH)?;
        let root = leaves.pop();
        let mut range = self.range.clone();
        leaves.iter().for_each(|leaf| range.push_hash(*leaf));
        if header == header_as(PARTIAL_MAGIC, self.blocks.len()) && root == Some(range.root()) {
            self.tile_roots = leaves.as_chunks::<TILE>().0.iter().map(|tile| fold(tile)).collect();
            (self.leaves, self.range) = (leaves, range);
        }
        Ok(())
    }

    /// Saves the leaves after the last file, because their history is about to be trimmed.
    pub(crate) fn write_partial(&self, files: &dyn Files) -> io::Result<()> {
        let mut bytes = header_as(PARTIAL_MAGIC, self.blocks.len()).to_vec();
        bytes.extend(self.leaves.iter().chain([&self.range.root()]).flatten());
        write_atomic(files, PARTIAL, &bytes)
    }

    /// Adds an entry's events that are not yet in the tree. Returns false if the entry belongs to a
    /// different tree.
    pub(crate) fn add(&mut self, frame: &Frame) -> Result<bool, HistoryError> {
        let entry =
            entry_decode(&frame.0).map_err(|error| HistoryError::Damaged(error.to_string()))?;
        if entry.first_seq > self.size() + 1 {
            return Err(HistoryError::Damaged(format!(
                "event {} follows event {}",
                entry.first_seq,
                self.size()
            )));
        }
        let known = self.size() + 1 - entry.first_seq;
        if known == 0 && entry.prev_root != self.range.root() {
            return Ok(false);
        }
        for event in entry.events.iter().skip(known as usize) {
            let leaf = leaf_hash(event);
            self.range.push_hash(leaf);
            self.leaves.push(leaf);
            if let (tiles, []) = self.leaves.as_chunks::<TILE>()
                && let Some(last) = tiles.last()
            {
                self.tile_roots.push(fold(last));
            }
        }
        Ok(true)
    }

    /// Writes full files to disk.
    pub(crate) fn seal(&mut self, files: &dyn Files) -> io::Result<()> {
        while self.base_size == 0
            && let Some((leaves, tile_roots)) =
                self.leaves.get(..BLOCK).zip(self.tile_roots.get(..BLOCK / TILE))
        {
            let number = self.blocks.len();
            let root = fold(tile_roots);
            let mut bytes = header_of(number).to_vec();
            bytes.extend(leaves.iter().chain(tile_roots).chain([&root]).flatten());
            write_atomic(files, &name(number), &bytes)?;
            self.blocks.push(root);
            self.leaves.drain(..BLOCK);
            self.tile_roots.drain(..BLOCK / TILE);
        }
        Ok(())
    }

    /// Removes the files, because their contents do not yield the expected root.
    pub(crate) fn remove_files(&mut self, files: &dyn Files) -> io::Result<()> {
        for number in 0..self.blocks.len() {
            files.remove(&name(number))?;
        }
        if files.list(DIR)?.iter().any(|found| PARTIAL.ends_with(found.as_str())) {
            files.remove(PARTIAL)?;
        }
        *self = Self { opened: true, ..Self::default() };
        files.sync_dir(DIR)
    }
}

/// A read view of the tree for a disk job.
pub(crate) struct View<'t> {
    pub(crate) tree: &'t Tree,
    pub(crate) files: &'t dyn Files,
}

impl View<'_> {
    /// Returns a subtree root from the in-memory leaves. `index` is relative to the first of them.
    fn memory(&self, level: u32, index: usize) -> Option<Hash> {
        match level {
            0 => self.tree.leaves.get(index).copied(),
            TILE_LEVEL => self.tree.tile_roots.get(index).copied(),
            _ => Some(node_hash(
                &self.memory(level - 1, 2 * index)?,
                &self.memory(level - 1, 2 * index + 1)?,
            )),
        }
    }

    /// Returns a subtree root of a tree that starts from a base.
    fn subtree_from_base(&self, level: u32, index: u64) -> Result<Hash, HistoryError> {
        let is = |at: &&(u32, u64, Hash)| (at.0, at.1) == (level, index);
        if let Some((_, _, root)) = self.tree.base.iter().find(is) {
            return Ok(*root);
        }
        let leaf = (index << level)
            .checked_sub(self.tree.base_size)
            .and_then(|at| self.tree.leaves.get(at as usize));
        match (level, leaf) {
            (0, Some(leaf)) => Ok(*leaf),
            // Subtrees inside the base roots are not available.
            _ if level == 0 || ((index + 1) << level) <= self.tree.base_size => {
                Err(HistoryError::Trimmed { first: Seq(self.tree.base_size + 1) })
            }
            _ => Ok(node_hash(
                &self.subtree_from_base(level - 1, 2 * index)?,
                &self.subtree_from_base(level - 1, 2 * index + 1)?,
            )),
        }
    }

    /// Returns the root of a subtree that lies within one file.
    fn block(&self, level: u32, index: u64) -> io::Result<Hash> {
        let leaf = index << level;
        let (number, within) = ((leaf >> BLOCK_LEVEL) as usize, (leaf as usize) % BLOCK);
        let file = self.files.open(&name(number))?;
        let below = level % TILE_LEVEL;
        let at = match level < TILE_LEVEL {
            true => HEADER + within * HASH,
            false => TILE_ROOTS_OFFSET + within / TILE * HASH,
        };
        hashes(&*file, at, 1 << below).map(|hashes| fold(&hashes))
    }
}

impl View<'_> {
    /// Returns the first `width` hashes of a tile, or `None` if a file is corrupt.
    pub(crate) fn tile(
        &self,
        level: u32,
        index: u64,
        width: usize,
    ) -> Result<Option<Vec<Hash>>, HistoryError> {
        let (below, first) = (level * TILE_LEVEL, index << TILE_LEVEL);
        let (leaf, sealed) = (first << below, (self.tree.blocks.len() as u64) << BLOCK_LEVEL);
        if self.tree.base_size > 0 || below >= BLOCK_LEVEL || leaf >= sealed {
            return (first..first + width as u64)
                .map(|at| self.subtree(below, at))
                .collect::<Result<_, _>>()
                .map(Some);
        }
        let (number, within) = ((leaf >> BLOCK_LEVEL) as usize, leaf as usize % BLOCK);
        let at = if level == 0 { HEADER + within * HASH } else { TILE_ROOTS_OFFSET };
        let read = self.files.open(&name(number)).and_then(|file| hashes(&*file, at, TILE));
        let mut tile =
            read.map_err(|error| HistoryError::Damaged(format!("Merkle tree: {error}")))?;
        // Verify the tile against its parent hash.
        let good = fold(&tile) == self.subtree(below + TILE_LEVEL, index)?;
        tile.truncate(width);
        Ok(good.then_some(tile))
    }
}

impl Subtrees for View<'_> {
    type Error = HistoryError;

    fn subtree(&self, level: u32, index: u64) -> Result<Hash, HistoryError> {
        if self.tree.base_size > 0 {
            return self.subtree_from_base(level, index);
        }
        let sealed = (self.tree.blocks.len() as u64) << BLOCK_LEVEL;
        let damaged =
            |why: &dyn ToString| HistoryError::Damaged(format!("Merkle tree: {}", why.to_string()));
        match level {
            BLOCK_LEVEL if index < self.tree.blocks.len() as u64 => self
                .tree
                .blocks
                .get(index as usize)
                .copied()
                .ok_or_else(|| damaged(&"file not found")),
            0..BLOCK_LEVEL if index << level < sealed => {
                self.block(level, index).map_err(|error| damaged(&error))
            }
            0..=BLOCK_LEVEL => {
                let index = (index - (sealed >> level)) as usize;
                self.memory(level, index).ok_or_else(|| damaged(&"index out of range"))
            }
            _ => Ok(node_hash(
                &self.subtree(level - 1, 2 * index)?,
                &self.subtree(level - 1, 2 * index + 1)?,
            )),
        }
    }
}

/// Returns the root of `hashes`, whose length must be a power of two.
fn fold(hashes: &[Hash]) -> Hash {
    match hashes {
        [one] => *one,
        many => {
            let (left, right) = many.split_at(many.len() / 2);
            node_hash(&fold(left), &fold(right))
        }
    }
}

fn header_of(number: usize) -> [u8; HEADER] {
    header_as(MAGIC, number)
}

/// Writes a file atomically: temporary file, sync, rename.
fn write_atomic(files: &dyn Files, name: &str, bytes: &[u8]) -> io::Result<()> {
    // The temporary name is unique, because backfill writes at the same time.
    let tmp_name = format!("{name}.tmp");
    let write = || {
        let file = files.create(&tmp_name, bytes.len() as u64)?;
        file.write_at(0, bytes)?;
        file.sync()?;
        files.rename(&tmp_name, name)?;
        files.sync_dir(DIR)
    };
    write().inspect_err(|_| {
        let _ = files.remove(&tmp_name);
    })
}

fn header_as(magic: &[u8; 8], number: usize) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    let fields =
        magic.iter().copied().chain(FORMAT.to_le_bytes()).chain((number as u64).to_le_bytes());
    for (to, from) in header.iter_mut().zip(fields) {
        *to = from;
    }
    header
}

fn hashes(file: &dyn File, at: usize, count: usize) -> io::Result<Vec<Hash>> {
    let mut bytes = vec![0; count * HASH];
    file.read_at(at as u64, &mut bytes)?;
    Ok(bytes.as_chunks::<HASH>().0.to_vec())
}

impl View<'_> {
    /// Returns true if `root` is the root of the first `size` events. The check uses all files, so
    /// that no single file is trusted.
    pub(crate) fn has_root(&self, size: u64, root: &Hash) -> Result<bool, HistoryError> {
        let (all, range) = (self.tree.size(), &self.tree.range);
        let path = proof::consistency_proof(self, size, all)?;
        Ok(size <= all && proof::check_continuation(size, root, all, &range.root(), &path))
    }
}

/// Saves the base tree of the history.
pub(crate) fn write_base(files: &dyn Files, base: &CompactRange) -> io::Result<()> {
    files.create_dir(DIR)?;
    let mut bytes = header_as(BASE_MAGIC, base.size() as usize).to_vec();
    bytes.extend(base.roots().iter().flatten());
    write_atomic(files, BASE, &bytes)
}

pub(crate) fn read_base(files: &dyn Files) -> io::Result<Option<CompactRange>> {
    if !files.list(DIR)?.iter().any(|found| BASE.ends_with(found.as_str())) {
        return Ok(None);
    }
    let file = files.open(BASE)?;
    let len = file.len()? as usize;
    let mut header = [0; HEADER];
    if !(HEADER..=HEADER + 64 * HASH).contains(&len) {
        return Ok(None);
    }
    file.read_at(0, &mut header)?;
    let size = header
        .get(12..20)
        .and_then(|size| size.first_chunk())
        .map_or(0, |size| u64::from_le_bytes(*size));
    let range = CompactRange::new(size, hashes(&*file, HEADER, (len - HEADER) / HASH)?);
    Ok(range.filter(|_| header == header_as(BASE_MAGIC, size as usize)))
}
