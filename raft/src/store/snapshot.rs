//! Snapshot files: compressed heads, each with the checksums to verify it.
//!
//! ```text
//! file = "CVLANSNP" │ u32 format │ u32 length │ SnapshotHead │ u32 crc of these │ head, in frames of zstd
//! ```
//! A file is named after its seq. It is written under a temporary name, synced and renamed, so it
//! is complete unless the disk lost data, which its SHA-256 reveals. A bad snapshot is skipped in
//! favour of an older one and a longer replay. If history does not start at the first event, the
//! oldest snapshot that its entries continue is always kept as the base snapshot.

use crate::disk::Files;
use crate::error::OpenError;
use crate::head::Head;
use crate::saved_fields::Strides;
use crate::store::codec::SnapshotHead;
use crate::types::{LogId, Membership, SnapshotMeta, index};
use cvlan_core::machine::Machine;
use openraft::StoredMembership;
use sha2::{Digest, Sha256};
use std::io;
use std::sync::Arc;

/// The version of the layout above.
pub const SNAPSHOT_FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"CVLANSNP";
const FIXED: usize = 16;
/// For this data, 50% faster than level 1 to compress and decompress, at the same size.
const LEVEL: i32 = -1;
/// Approximate uncompressed size of one zstd frame, which is compressed without yielding.
const FRAME: usize = 32 << 10;
/// Number of bytes written and synced at once. The log's own syncs wait behind them in the disk's
/// queue.
const PIECE: usize = 128 << 10;

/// A head and its position in the log.
pub(crate) struct Snapshot<S> {
    pub(crate) meta: SnapshotMeta,
    pub(crate) skipped: Vec<u64>,
    pub(crate) head: Head<S>,
}

/// The newest snapshot since the process started.
pub(crate) struct LatestSnapshot<S> {
    pub(crate) meta: SnapshotMeta,
    pub(crate) head: Arc<Head<S>>,
    /// When it was created; `None` if it was loaded at startup.
    pub(crate) made_us: Option<u64>,
    /// It has also been written to disk.
    pub(crate) written: bool,
}

impl<S> Clone for LatestSnapshot<S> {
    fn clone(&self) -> Self {
        let Self { meta, head, made_us, written } = self;
        Self { meta: meta.clone(), head: head.clone(), made_us: *made_us, written: *written }
    }
}

/// Why a snapshot file is unusable.
#[derive(Debug)]
enum Bad {
    Newer(u32),
    Damaged(String),
    /// The read failed, so the file may still be valid.
    Unread(String),
}

fn name(seq: u64) -> String {
    format!("snapshots/{seq:020}.snap")
}

/// A serialized and compressed head.
pub(crate) struct Saved {
    /// The uncompressed size and SHA-256.
    pub(crate) length: u64,
    pub(crate) digest: [u8; 32],
    pub(crate) packed: Vec<u8>,
}

/// Serializes and compresses a head without ever holding it uncompressed in memory. This is slow:
/// see [`Files::give_way`].
pub(crate) fn pack<M: Machine>(
    head: &Head<M::State>,
    give_way: &mut dyn FnMut(),
) -> io::Result<Saved> {
    let mut packer = zstd::bulk::Compressor::new(LEVEL)?;
    let (mut saved, mut digest) =
        (Saved { length: 0, digest: [0; 32], packed: Vec::new() }, Sha256::new());
    let mut add = |frame: &[u8]| {
        saved.length += frame.len() as u64;
        digest.update(frame);
        packer.compress(frame).map(|frame| saved.packed.extend(frame))
    };
    let (mut frame, mut added, mut strides) =
        (Vec::with_capacity(2 * FRAME), Ok(()), Strides::default());
    head.pieces::<M>(&mut |piece| {
        frame.extend_from_slice(piece);
        if frame.len() >= FRAME {
            if added.is_ok() {
                added = add(&frame);
            }
            frame.clear();
        }
        strides.after(piece.len(), give_way);
    });
    added?;
    add(&frame)?;
    saved.digest = digest.finalize().into();
    Ok(saved)
}

/// Writes a snapshot, durably.
pub(crate) fn write<M: Machine>(
    files: &dyn Files,
    snapshot: &Snapshot<M::State>,
) -> io::Result<()> {
    let mut saved = pack::<M>(&snapshot.head, &mut || files.give_way())?;
    let membership = &snapshot.meta.last_membership;
    let head = SnapshotHead {
        last: snapshot.meta.last_log_id.as_ref().map(Into::into),
        members_at: membership.log_id().as_ref().map(Into::into),
        members: membership.membership().into(),
        seq: snapshot.head.seq.0,
        skipped: snapshot.skipped.clone(),
        length: saved.length,
        digest: saved.digest,
    };
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&SNAPSHOT_FORMAT.to_le_bytes());
    let mut encoded = Vec::new();
    head.encode(&mut encoded);
    bytes.extend_from_slice(&(encoded.len() as u32).to_le_bytes());
    bytes.append(&mut encoded);
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    bytes.append(&mut saved.packed);

    const MAKING: &str = "snapshots/making.tmp";
    files.make_folder("snapshots")?;
    let written = files.create(MAKING, 0).and_then(|file| {
        let mut at = 0;
        for piece in bytes.chunks(PIECE) {
            file.write_at(at, piece)?;
            file.sync()?;
            at += piece.len() as u64;
        }
        Ok(())
    });
    if let Err(error) = written {
        let _ = files.remove(MAKING);
        return Err(error);
    }
    files.rename(MAKING, &name(head.seq))?;
    files.sync_folder("snapshots")
}

/// Removes all snapshots except the newest `retained` and the base snapshot of a history whose
/// first entry is `oldest`.
pub(crate) fn thin(files: &dyn Files, kept: usize, oldest: u64) -> io::Result<()> {
    let mut base = oldest == 0;
    let seqs = list(files)?;
    for seq in seqs.iter().take(seqs.len().saturating_sub(kept)) {
        match header(files, *seq) {
            Ok((head, _)) if !base && continued(&head.last.map(Into::into), oldest) => base = true,
            Ok(_) | Err(Bad::Damaged(_)) => files.remove(&name(*seq))?,
            // It may be the base snapshot.
            Err(Bad::Newer(_) | Bad::Unread(_)) => {}
        }
    }
    Ok(())
}

/// Returns true if the entries from `oldest` on leave no gap after a snapshot that ends at `last`.
fn continued(last: &Option<LogId>, oldest: u64) -> bool {
    index(last).map_or(0, |last| last + 1) >= oldest
}

/// Sequence numbers of the local snapshots, oldest first.
pub(crate) fn list(files: &dyn Files) -> io::Result<Vec<u64>> {
    let names = files.list("snapshots")?;
    Ok(names.iter().filter_map(|name| name.strip_suffix(".snap")?.parse().ok()).collect())
}

/// The newest valid snapshot that the entries from `oldest` on continue. A snapshot of a newer
/// format is an error: a newer version has written the directory.
pub(crate) fn newest<M: Machine>(
    files: &dyn Files,
    oldest: u64,
) -> Result<Option<Snapshot<M::State>>, OpenError> {
    let seqs = list(files).map_err(OpenError::io("reading snapshots/"))?;
    Ok(first::<M>(files, seqs.into_iter().rev(), oldest, false)?.map(|read| read.snapshot))
}

/// The base snapshot of a history that starts at entry `oldest`: the oldest valid one that it
/// continues. With `clean_up`, corrupt older ones are removed, so that they are fetched from
/// another member.
pub(crate) fn base<M: Machine>(
    files: &dyn Files,
    oldest: u64,
    tidy: bool,
) -> Result<Option<Read<M::State>>, OpenError> {
    let seqs = list(files).map_err(OpenError::io("reading snapshots/"))?;
    first::<M>(files, seqs.into_iter(), oldest, tidy)
}

fn first<M: Machine>(
    files: &dyn Files,
    seqs: impl Iterator<Item = u64>,
    oldest: u64,
    tidy: bool,
) -> Result<Option<Read<M::State>>, OpenError> {
    for seq in seqs {
        match read::<M>(files, seq) {
            Ok(read) if continued(&read.snapshot.meta.last_log_id, oldest) => {
                return Ok(Some(read));
            }
            Ok(_) => {
                tracing::warn!(file = name(seq), "skipping a snapshot that the log does not continue")
            }
            Err(Bad::Newer(found)) => {
                return Err(OpenError::Newer { what: name(seq), found, known: SNAPSHOT_FORMAT });
            }
            Err(Bad::Damaged(why)) => {
                tracing::warn!(file = name(seq), why, "skipping a corrupt snapshot");
                if tidy {
                    files
                        .remove(&name(seq))
                        .map_err(OpenError::io("removing a corrupt snapshot"))?;
                }
            }
            Err(Bad::Unread(why)) => {
                tracing::warn!(file = name(seq), why, "skipping an unreadable snapshot")
            }
        }
    }
    Ok(None)
}

impl From<io::Error> for Bad {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Damaged("truncated".into()),
            _ => Self::Unread(error.to_string()),
        }
    }
}

/// Reads the header of a file. Also returns the offset of the compressed head.
fn header(files: &dyn Files, seq: u64) -> Result<(SnapshotHead, u64), Bad> {
    let damaged = |why: &str| Bad::Damaged(why.into());
    let file = files.open(&name(seq))?;
    let mut fixed = [0; FIXED];
    file.read_at(0, &mut fixed)?;
    let [word_8, word_12] = [8, 12].map(|at| word(&fixed, at).unwrap_or_default());
    if !fixed.starts_with(MAGIC) {
        return Err(damaged("not a snapshot file"));
    }
    let crc_at = FIXED as u64 + u64::from(word_12);
    if crc_at + 4 > file.len()? {
        return Err(damaged("truncated"));
    }
    let mut bytes = vec![0; crc_at as usize + 4];
    file.read_at(0, &mut bytes)?;
    let fields = bytes.get(..crc_at as usize).unwrap_or_default();
    if word(&bytes, fields.len()) != Some(crc32c::crc32c(fields)) {
        return Err(damaged("bad header checksum"));
    }
    // The checksum is verified first, so that a flipped bit is not mistaken for a newer version.
    if word_8 > SNAPSHOT_FORMAT {
        return Err(Bad::Newer(word_8));
    }
    let head = SnapshotHead::decode(fields.get(FIXED..).unwrap_or_default())
        .map_err(|e| damaged(&e.to_string()))?;
    Ok((head, crc_at + 4))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|word| u32::from_le_bytes(*word))
}

/// A snapshot as it was read.
pub(crate) struct Read<S> {
    pub(crate) snapshot: Snapshot<S>,
    /// Size and SHA-256 of the serialized head.
    pub(crate) length: u64,
    pub(crate) digest: [u8; 32],
    /// The serialized head, compressed.
    pub(crate) packed: Vec<u8>,
}

fn read<M: Machine>(files: &dyn Files, seq: u64) -> Result<Read<M::State>, Bad> {
    let (about, at) = header(files, seq)?;
    let file = files.open(&name(seq))?;
    let mut packed = vec![0; file.len()?.saturating_sub(at) as usize];
    file.read_at(at, &mut packed)?;
    let (length, digest, named) = (about.length, about.digest, about.seq == seq);
    let snapshot = received::<M>(about, &packed).map_err(Bad::Damaged)?;
    match named {
        true => Ok(Read { snapshot, length, digest, packed }),
        false => Err(Bad::Damaged("its sequence number does not match its file name".into())),
    }
}

/// Decompresses a head of `length` bytes, verifies its SHA-256, and decodes it.
pub(crate) fn unpack<M: Machine>(
    packed: &[u8],
    length: u64,
    digest: &[u8; 32],
) -> Result<Head<M::State>, String> {
    let saved =
        zstd::bulk::decompress(packed, length as usize).map_err(|error| error.to_string())?;
    if <[u8; 32]>::from(Sha256::digest(&saved)) != *digest {
        return Err("digest mismatch".into());
    }
    Head::load::<M>(&saved).map_err(|error| error.to_string())
}

/// The header and compressed size of the base snapshot, without reading its state.
pub(crate) fn base_about(
    files: &dyn Files,
    oldest: u64,
) -> io::Result<Option<(SnapshotHead, u64)>> {
    for seq in list(files)? {
        if let Ok((head, at)) = header(files, seq)
            && continued(&head.last.map(Into::into), oldest)
        {
            let packed = files.open(&name(seq))?.len()?.saturating_sub(at);
            return Ok(Some((head, packed)));
        }
    }
    Ok(None)
}

/// Reads at most `limit` bytes of a compressed state, from `offset` on.
pub(crate) fn piece(files: &dyn Files, seq: u64, offset: u64, limit: usize) -> io::Result<Vec<u8>> {
    let (_, at) = header(files, seq).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    let file = files.open(&name(seq))?;
    let from = at.saturating_add(offset);
    let mut piece = vec![0; file.len()?.saturating_sub(from).min(limit as u64) as usize];
    file.read_at(from, &mut piece)?;
    Ok(piece)
}

/// Decodes a header and a compressed state from another member.
pub(crate) fn received<M: Machine>(
    about: SnapshotHead,
    packed: &[u8],
) -> Result<Snapshot<M::State>, String> {
    let head = unpack::<M>(packed, about.length, &about.digest)?;
    if head.seq.0 != about.seq {
        return Err("its sequence number does not match its header".into());
    }
    let members =
        about.members.try_into().map_err(|e: crate::store::codec::CodecError| e.to_string())?;
    let last_membership: Membership =
        StoredMembership::new(about.members_at.map(Into::into), members);
    let meta = SnapshotMeta { last_log_id: about.last.map(Into::into), last_membership };
    Ok(Snapshot { meta, skipped: about.skipped, head })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::{Count, Counter};
    use cvlan_core::id::Seq;
    use cvlan_core::machine::Once;

    /// Decompresses in one call, like earlier versions, which wrote a single frame.
    #[test]
    fn a_head_of_several_frames_is_read_back() {
        let mut head = Head::<Count>::default();
        for (session, n) in (1..=5).flat_map(|session| (1..=1000).map(move |n| (session, n))) {
            head.sessions.note(Once { session, n }, Seq(session * 1000 + n));
        }
        let saved = head.save::<Counter>();
        let packed = pack::<Counter>(&head, &mut || ()).unwrap();
        assert!(saved.len() > 2 * FRAME && packed.length == saved.len() as u64);
        let read = unpack::<Counter>(&packed.packed, packed.length, &packed.digest).unwrap();
        assert!(read.save::<Counter>() == saved);
        let cut = &packed.packed[..packed.packed.len() - 1];
        assert!(unpack::<Counter>(cut, packed.length, &packed.digest).is_err());
    }
}
