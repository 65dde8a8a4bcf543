//! Snapshot files: compressed heads, each with the checksums to verify it.
//!
//! ```text
//! file = "CVLANSNP" │ u32 format │ u32 length │ SnapshotHead │ u32 crc of these │ head, in frames of zstd
//! ```
//! A file is named after its seq. It is written under a temporary name, synced and renamed, so it
//! is complete unless the disk lost data, which its SHA-256 reveals. A bad snapshot is skipped in
//! favour of an older one and a longer replay. If history does not start at the first event, the
//! oldest snapshot that its entries continue is always kept as the base snapshot. Snapshots at
//! intervals after it are retained for queries of the past.

use crate::disk::Files;
use crate::error::OpenError;
use crate::head::Head;
use crate::options::Limits;
use crate::saved_fields::YieldCounter;
use crate::store::codec::SnapshotHead;
use crate::types::{LogId, Membership, SnapshotMeta, index};
use cvlan_base::machine::StateMachine;
use openraft::StoredMembership;
use sha2::{Digest, Sha256};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The version of the layout above.
pub const SNAPSHOT_FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"CVLANSNP";
const FIXED_HEADER_BYTES: usize = 16;
/// For this data, 50% faster than level 1 to compress and decompress, at the same size.
const ZSTD_LEVEL: i32 = -1;
/// Approximate uncompressed size of one zstd frame, which is compressed without yielding.
const FRAME_BYTES: usize = 32 << 10;
/// Number of bytes written and synced at once. The log's own syncs wait behind them in the disk's
/// queue.
const WRITE_CHUNK_BYTES: usize = 128 << 10;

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
    pub(crate) created_us: Option<u64>,
    /// It has also been written to disk.
    pub(crate) written: bool,
}

impl<S> Clone for LatestSnapshot<S> {
    fn clone(&self) -> Self {
        let Self { meta, head, created_us, written } = self;
        Self { meta: meta.clone(), head: head.clone(), created_us: *created_us, written: *written }
    }
}

/// Why a snapshot file is unusable.
#[derive(Debug)]
enum SnapshotFileError {
    Newer(u32),
    Damaged(String),
    /// The read failed, so the file may still be valid.
    Unreadable(String),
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
/// see [`Files::yield_cpu`].
pub(crate) fn pack<M: StateMachine>(
    head: &Head<M::State>,
    yield_cpu: &mut dyn FnMut(),
) -> io::Result<Saved> {
    let mut packer = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
    let (mut saved, mut digest) =
        (Saved { length: 0, digest: [0; 32], packed: Vec::new() }, Sha256::new());
    let mut add = |frame: &[u8]| {
        saved.length += frame.len() as u64;
        digest.update(frame);
        packer.compress(frame).map(|frame| saved.packed.extend(frame))
    };
    let (mut frame, mut added, mut strides) =
        (Vec::with_capacity(2 * FRAME_BYTES), Ok(()), YieldCounter::default());
    head.write_chunks::<M>(&mut |chunk| {
        frame.extend_from_slice(chunk);
        if frame.len() >= FRAME_BYTES {
            if added.is_ok() {
                added = add(&frame);
            }
            frame.clear();
        }
        strides.add_bytes(chunk.len(), yield_cpu);
    });
    added?;
    add(&frame)?;
    saved.digest = digest.finalize().into();
    Ok(saved)
}

/// Writes a snapshot, durably.
pub(crate) fn write<M: StateMachine>(
    files: &dyn Files,
    snapshot: &Snapshot<M::State>,
) -> io::Result<()> {
    let mut saved = pack::<M>(&snapshot.head, &mut || files.yield_cpu())?;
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

    const TEMP_PATH: &str = "snapshots/making.tmp";
    files.create_dir("snapshots")?;
    let written = files.create(TEMP_PATH, 0).and_then(|file| {
        let mut at = 0;
        for chunk in bytes.chunks(WRITE_CHUNK_BYTES) {
            file.write_at(at, chunk)?;
            file.sync()?;
            at += chunk.len() as u64;
        }
        Ok(())
    });
    if let Err(error) = written {
        let _ = files.remove(TEMP_PATH);
        return Err(error);
    }
    files.rename(TEMP_PATH, &name(head.seq))?;
    files.sync_dir("snapshots")
}

/// Prunes the snapshots of a history whose first entry is `oldest`. The newest ones and the base snapshot remain. So
/// does each snapshot whose removal would leave too long a gap for queries of the past.
pub(crate) fn prune(files: &dyn Files, limits: &Limits, oldest: u64) -> io::Result<()> {
    // The last state that remains; the empty one is the base of a complete history.
    let mut previous = (oldest == 0).then_some(0);
    let seqs = list(files)?;
    let older = seqs.iter().take(seqs.len().saturating_sub(limits.snapshots_kept));
    for (seq, next) in older.zip(seqs.iter().skip(1)) {
        let is_needed = previous.is_none_or(|previous| next - previous > limits.snapshot_gap_max());
        match header(files, *seq) {
            Ok((head, _)) if is_needed && is_continued(&head.last.map(Into::into), oldest) => {
                previous = Some(*seq);
            }
            Ok(_) | Err(SnapshotFileError::Damaged(_)) => files.remove(&name(*seq))?,
            // It may be the base snapshot.
            Err(SnapshotFileError::Newer(_) | SnapshotFileError::Unreadable(_)) => {}
        }
    }
    Ok(())
}

/// The newest valid snapshot within `seqs` that the entries from `oldest` on continue. Corrupt ones are reported to
/// `on_corrupt`. Snapshots may be pruned meanwhile.
pub(crate) fn newest_within<M: StateMachine>(
    files: &dyn Files,
    seqs: RangeInclusive<u64>,
    oldest: u64,
    on_corrupt: &mut dyn FnMut(u64),
) -> io::Result<Option<Snapshot<M::State>>> {
    for seq in list(files)?.into_iter().rev().filter(|seq| seqs.contains(seq)) {
        match read::<M>(files, seq) {
            Ok(LoadedSnapshot { snapshot, .. }) => {
                return Ok(is_continued(&snapshot.meta.last_log_id, oldest).then_some(snapshot));
            }
            Err(SnapshotFileError::Damaged(why)) => {
                tracing::warn!(file = name(seq), why, "removing a corrupt snapshot");
                on_corrupt(seq);
            }
            Err(SnapshotFileError::Newer(_) | SnapshotFileError::Unreadable(_)) => {}
        }
    }
    Ok(None)
}

/// A failure is only logged: the next query that finds the file tries again.
pub(crate) fn remove_corrupt(files: &dyn Files, seq: u64) {
    if let Err(error) = files.remove(&name(seq)) {
        tracing::debug!(file = name(seq), %error, "cannot remove a corrupt snapshot");
    }
}

/// Returns true if the entries from `oldest` on leave no gap after a snapshot that ends at `last`.
fn is_continued(last: &Option<LogId>, oldest: u64) -> bool {
    index(last).map_or(0, |last| last + 1) >= oldest
}

/// Sequence numbers of the local snapshots, oldest first.
pub(crate) fn list(files: &dyn Files) -> io::Result<Vec<u64>> {
    let names = files.list("snapshots")?;
    Ok(names.iter().filter_map(|name| name.strip_suffix(".snap")?.parse().ok()).collect())
}

/// The newest valid snapshot that the entries from `oldest` on continue. A snapshot of a newer
/// format is an error: a newer version has written the directory.
pub(crate) fn newest<M: StateMachine>(
    files: &dyn Files,
    oldest: u64,
) -> Result<Option<Snapshot<M::State>>, OpenError> {
    let seqs = list(files).map_err(OpenError::io("reading snapshots/"))?;
    Ok(first_usable::<M>(files, seqs.into_iter().rev(), oldest, false)?.map(|read| read.snapshot))
}

/// The base snapshot of a history that starts at entry `oldest`: the oldest valid one that it
/// continues. With `clean_up`, corrupt older ones are removed, so that they are fetched from
/// another member.
pub(crate) fn base<M: StateMachine>(
    files: &dyn Files,
    oldest: u64,
    clean_up: bool,
) -> Result<Option<LoadedSnapshot<M::State>>, OpenError> {
    let seqs = list(files).map_err(OpenError::io("reading snapshots/"))?;
    first_usable::<M>(files, seqs.into_iter(), oldest, clean_up)
}

fn first_usable<M: StateMachine>(
    files: &dyn Files,
    seqs: impl Iterator<Item = u64>,
    oldest: u64,
    clean_up: bool,
) -> Result<Option<LoadedSnapshot<M::State>>, OpenError> {
    for seq in seqs {
        match read::<M>(files, seq) {
            Ok(read) if is_continued(&read.snapshot.meta.last_log_id, oldest) => {
                return Ok(Some(read));
            }
            Ok(_) => {
                tracing::warn!(
                    file = name(seq),
                    "skipping a snapshot, because the log lacks the entries that follow it; \
                     trying another snapshot, if there is one"
                )
            }
            Err(SnapshotFileError::Newer(found)) => {
                return Err(OpenError::Newer { what: name(seq), found, known: SNAPSHOT_FORMAT });
            }
            Err(SnapshotFileError::Damaged(why)) => {
                tracing::warn!(file = name(seq), why, "skipping a corrupt snapshot");
                if clean_up {
                    files
                        .remove(&name(seq))
                        .map_err(OpenError::io("removing a corrupt snapshot"))?;
                }
            }
            Err(SnapshotFileError::Unreadable(why)) => {
                tracing::warn!(file = name(seq), why, "skipping an unreadable snapshot")
            }
        }
    }
    Ok(None)
}

impl From<io::Error> for SnapshotFileError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Damaged("truncated".into()),
            _ => Self::Unreadable(error.to_string()),
        }
    }
}

/// Reads the header of a file. Also returns the offset of the compressed head.
fn header(files: &dyn Files, seq: u64) -> Result<(SnapshotHead, u64), SnapshotFileError> {
    let damaged = |why: &str| SnapshotFileError::Damaged(why.into());
    let file = files.open(&name(seq))?;
    let mut fixed = [0; FIXED_HEADER_BYTES];
    file.read_at(0, &mut fixed)?;
    let [format, header_len] = [8, 12].map(|at| word(&fixed, at).unwrap_or_default());
    if !fixed.starts_with(MAGIC) {
        return Err(damaged("not a snapshot file"));
    }
    let crc_at = FIXED_HEADER_BYTES as u64 + u64::from(header_len);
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
    if format > SNAPSHOT_FORMAT {
        return Err(SnapshotFileError::Newer(format));
    }
    let head = SnapshotHead::decode(fields.get(FIXED_HEADER_BYTES..).unwrap_or_default())
        .map_err(|e| damaged(&e.to_string()))?;
    Ok((head, crc_at + 4))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|word| u32::from_le_bytes(*word))
}

/// A snapshot as it was read.
pub(crate) struct LoadedSnapshot<S> {
    pub(crate) snapshot: Snapshot<S>,
    /// Size and SHA-256 of the serialized head.
    pub(crate) length: u64,
    pub(crate) digest: [u8; 32],
    /// The serialized head, compressed.
    pub(crate) packed: Vec<u8>,
}

fn read<M: StateMachine>(
    files: &dyn Files,
    seq: u64,
) -> Result<LoadedSnapshot<M::State>, SnapshotFileError> {
    let (metadata, at) = header(files, seq)?;
    let file = files.open(&name(seq))?;
    let mut packed = vec![0; file.len()?.saturating_sub(at) as usize];
    file.read_at(at, &mut packed)?;
    let (length, digest, matches_name) = (metadata.length, metadata.digest, metadata.seq == seq);
    let snapshot = decode_received::<M>(metadata, &packed).map_err(SnapshotFileError::Damaged)?;
    match matches_name {
        true => Ok(LoadedSnapshot { snapshot, length, digest, packed }),
        false => Err(SnapshotFileError::Damaged(
            "its sequence number does not match its file name".into(),
        )),
    }
}

/// Decompresses a head of `length` bytes, verifies its SHA-256, and decodes it.
pub(crate) fn unpack<M: StateMachine>(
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
pub(crate) fn base_metadata(
    files: &dyn Files,
    oldest: u64,
) -> io::Result<Option<(SnapshotHead, u64)>> {
    for seq in list(files)? {
        if let Ok((head, at)) = header(files, seq)
            && is_continued(&head.last.map(Into::into), oldest)
        {
            let packed = files.open(&name(seq))?.len()?.saturating_sub(at);
            return Ok(Some((head, packed)));
        }
    }
    Ok(None)
}

/// The header and compressed size of the snapshot to offer to a member whose history starts at entry `wanted`. That is
/// the base snapshot, or a retained snapshot if the local history starts earlier.
pub(crate) fn offered_metadata(
    files: &dyn Files,
    limits: &Limits,
    oldest: u64,
    wanted: u64,
) -> io::Result<Option<(SnapshotHead, u64)>> {
    let seqs = list(files)?;
    let (older, mut base) = (seqs.len().saturating_sub(limits.snapshots_kept), None);
    for (nth, seq) in seqs.into_iter().enumerate() {
        if base.is_some() && nth >= older {
            break;
        }
        let Ok((head, at)) = header(files, seq) else { continue };
        let last = head.last.map(Into::into);
        if is_continued(&last, oldest) {
            base = Some((head, files.open(&name(seq))?.len()?.saturating_sub(at)));
            if is_continued(&last, wanted) {
                break;
            }
        }
    }
    Ok(base)
}

/// Reads at most `limit` bytes of a compressed state, from `offset` on.
pub(crate) fn chunk(files: &dyn Files, seq: u64, offset: u64, limit: usize) -> io::Result<Vec<u8>> {
    let (_, at) = header(files, seq).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    let file = files.open(&name(seq))?;
    let from = at.saturating_add(offset);
    let mut chunk = vec![0; file.len()?.saturating_sub(from).min(limit as u64) as usize];
    file.read_at(from, &mut chunk)?;
    Ok(chunk)
}

/// Decodes a header and a compressed state from another member.
pub(crate) fn decode_received<M: StateMachine>(
    metadata: SnapshotHead,
    packed: &[u8],
) -> Result<Snapshot<M::State>, String> {
    let head = unpack::<M>(packed, metadata.length, &metadata.digest)?;
    if head.seq.0 != metadata.seq {
        return Err("its sequence number does not match its header".into());
    }
    let members =
        metadata.members.try_into().map_err(|e: crate::store::codec::CodecError| e.to_string())?;
    let last_membership: Membership =
        StoredMembership::new(metadata.members_at.map(Into::into), members);
    let meta = SnapshotMeta { last_log_id: metadata.last.map(Into::into), last_membership };
    Ok(Snapshot { meta, skipped: metadata.skipped, head })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::{Count, Counter};
    use cvlan_base::id::Seq;
    use cvlan_base::machine::DedupId;

    /// Decompresses in one call, like earlier versions, which wrote a single frame.
    #[test]
    fn a_head_of_several_frames_is_read_back() {
        let mut head = Head::<Count>::default();
        for (session, n) in (1..=5).flat_map(|session| (1..=1000).map(move |n| (session, n))) {
            head.sessions.record(DedupId { session, n }, Seq(session * 1000 + n));
        }
        let saved = head.save::<Counter>();
        let packed = pack::<Counter>(&head, &mut || ()).unwrap();
        assert!(saved.len() > 2 * FRAME_BYTES && packed.length == saved.len() as u64);
        let read = unpack::<Counter>(&packed.packed, packed.length, &packed.digest).unwrap();
        assert!(read.save::<Counter>() == saved);
        let cut = &packed.packed[..packed.packed.len() - 1];
        assert!(unpack::<Counter>(cut, packed.length, &packed.digest).is_err());
    }
}
