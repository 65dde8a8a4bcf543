//! The base snapshot: the state before the first retained event, if history does not start at event 1.
//! It is the oldest snapshot.
//!
//! ```text
//! gone │ base: the state after event n │ entries from event n+1 on, all of them                 snapshots/ │ log/, past/
//! trim:  base ─► entries to trim, folded ─► the next base, written ─► the entries and the old base are deleted
//! ```
//! A member that joined later has the snapshot that it caught up from. Once it has older history
//! (see `backfill`), it also fetches the state before that. Replay, backup and log verification
//! start from it. The next entry must continue its root, and the next attested checkpoint verifies
//! its state.

use crate::disk::{Files, Lane, on_disk};
use crate::error::{HistoryError, OpenError};
use crate::head::Head;
use crate::member_state::MemberState;
use crate::peer::codec::{Request, Response};
use crate::peer::limits::{
    CHUNK_BYTES, CHUNK_TIMEOUT, LOST_MS, SNAPSHOT_COMPRESSED_MAX, SNAPSHOT_UNCOMPRESSED_MAX,
};
use crate::peer::link::Link;
use crate::reading::{history, page};
use crate::replay::{self, Replay};
use crate::running_member::TaskContext;
use crate::store::codec::SnapshotHead;
use crate::store::snapshot::{self, LoadedSnapshot, Snapshot};
use crate::types::{Cfg, SnapshotMeta, index};
use bytes::Bytes;
use cvlan_base::id::Seq;
use cvlan_base::log::{CompactRange, Hash};
use cvlan_base::machine::StateMachine;
use openraft::async_runtime::Mutex as _;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, EntryPayload};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A base snapshot, in the form that a backup stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseSnapshot {
    /// The last event in it.
    pub seq: Seq,
    /// The Merkle tree of the events up to that one.
    pub tree: CompactRange,
    /// SHA-256 of the canonical state, as in checkpoints.
    pub digest: Hash,
    /// Uncompressed size of the state, in bytes.
    pub length: u64,
    /// The state, compressed (zstd).
    pub packed: Bytes,
}

impl BaseSnapshot {
    /// Unpacks the state, and verifies it against the metadata.
    pub(crate) fn head<M: StateMachine>(&self) -> Result<Head<M::State>, OpenError> {
        let failure = |why: String| {
            OpenError::Incomplete(format!("the state after event {}: {why}", self.seq))
        };
        if self.length > SNAPSHOT_UNCOMPRESSED_MAX {
            return Err(failure(format!("it is {} bytes long", self.length)));
        }
        let head =
            snapshot::unpack::<M>(&self.packed, self.length, &self.digest).map_err(failure)?;
        match head.seq == self.seq && head.tree == self.tree && head.seq.0 > 0 {
            true => Ok(head),
            false => Err(failure("it belongs to a different history".into())),
        }
    }
}

impl<S> From<LoadedSnapshot<S>> for BaseSnapshot {
    fn from(LoadedSnapshot { snapshot, length, digest, packed }: LoadedSnapshot<S>) -> Self {
        let Head { seq, tree, .. } = snapshot.head;
        Self { seq, tree, digest, length, packed: packed.into() }
    }
}

/// The base snapshot for a history whose first entry is `oldest`; `None` if that is the very first
/// entry.
pub(crate) async fn find<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    oldest: u64,
) -> Result<Option<LoadedSnapshot<M::State>>, HistoryError> {
    if oldest == 0 {
        return Ok(None);
    }
    let found = on_disk::<RT, _>(&shared.disk, Lane::Work, move |files| {
        snapshot::base::<M>(files, oldest, true)
    })
    .await;
    let found = found.map_err(|_| HistoryError::Stopped)?;
    let found = found.map_err(|error| HistoryError::Damaged(format!("snapshots/: {error}")))?;
    // Purged entries always have a snapshot, but it may be corrupt on disk.
    found.map(Some).ok_or_else(|| HistoryError::Trimmed { first: shared.history_from() })
}

/// Builds the base snapshot for a history that will start at entry `oldest`; `None` if the current
/// one suffices. Replays all entries to be purged in one run, with a second state in memory. The
/// first run over a long log takes minutes, and starts again after a restart.
pub(crate) async fn advance_base<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    oldest: u64,
) -> Result<Option<Snapshot<M::State>>, HistoryError> {
    let mut replay = Replay::<M>::default();
    let (mut from, halt) = (shared.wal.oldest(), shared.halt());
    if let Some(LoadedSnapshot { snapshot: Snapshot { meta, skipped, head }, .. }) =
        find(shared, from).await?
    {
        from = index(&meta.last_log_id).map_or(0, |last| last + 1);
        (replay.position.last, replay.position.membership, replay.position.skipped) =
            (meta.last_log_id, meta.last_membership, skipped);
        replay.head = head;
    }
    if from >= oldest {
        return Ok(None);
    }
    while from < oldest {
        if *halt.borrow_watched() {
            return Err(HistoryError::Stopped);
        }
        let began = shared.clock.monotonic_us();
        let entries = page(shared, from, oldest).await?;
        let Some(last) = entries.last() else {
            return Err(HistoryError::Damaged(format!("entry {from} is missing")));
        };
        from = last.log_id.index + 1;
        let job = move |_: &dyn Files| {
            let folded = entries.iter().try_for_each(|entry| replay.entry(entry).map(drop));
            folded.map(|()| replay)
        };
        let folded = on_disk::<RT, _>(&shared.disk, Lane::Work, job)
            .await
            .map_err(|_| HistoryError::Stopped)?;
        replay = folded.map_err(|fault| HistoryError::Damaged(fault.to_string()))?;
        // Sleep as long as the work took, so that writers are barely affected.
        let took = shared.clock.monotonic_us().saturating_sub(began);
        Cfg::<RT>::sleep(Duration::from_micros(took)).await;
    }
    let meta = SnapshotMeta {
        last_log_id: replay.position.last,
        last_membership: replay.position.membership,
    };
    Ok(Some(Snapshot { meta, skipped: replay.position.skipped, head: replay.head }))
}

/// Fetches an older base snapshot if this member has the history that follows it. Only its root is
/// checked here; the state is trusted until the next `log verify`.
pub(crate) async fn fetch<M: StateMachine, RT: AsyncRuntime>(
    context: &TaskContext<M, RT>,
) -> Result<(), String> {
    let TaskContext { shared, peers, .. } = context;
    let oldest = shared.wal.oldest();
    if oldest == 0 || shared.wal.full() || shared.removed() {
        return Ok(());
    }
    let Some((own, _)) = base_metadata(shared, oldest).await.map_err(|error| error.to_string())?
    else {
        return Ok(());
    };
    let end = next_index(&own);
    if end <= oldest {
        return Ok(());
    }
    let (members, mut failure) = (shared.head().members.clone(), None);
    let mut may_have_base = false;
    for id in members.addresses.keys().filter(|id| **id != shared.member) {
        let is_responsive = |link: &Arc<Link<RT>>| {
            link.activity.response_age_ms(&*shared.clock).is_some_and(|ms| ms <= LOST_MS)
        };
        let Some(link) = peers
            .existing_link(*id)
            .filter(is_responsive)
            .filter(|link| link.activity.level() >= BASE_REQUEST_LEVEL)
        else {
            may_have_base = true;
            continue;
        };
        match fetch_from_member(shared, &link, oldest..end).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(why) => failure = Some(format!("the base snapshot of member {id}: {why}")),
        }
    }
    shared.no_base_for.store(if may_have_base { 0 } else { oldest }, Relaxed);
    failure.map_or(Ok(()), Err)
}

/// The feature level that introduced these requests.
const BASE_REQUEST_LEVEL: u32 = 2;

fn next_index(metadata: &SnapshotHead) -> u64 {
    metadata.last.map_or(0, |last| last.index + 1)
}

async fn base_metadata<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    oldest: u64,
) -> io::Result<Option<(SnapshotHead, u64)>> {
    on_disk::<RT, _>(&shared.disk, Lane::Work, move |files| snapshot::base_metadata(files, oldest))
        .await?
}

/// Fetches one member's base snapshot, which must be followed by one of `entries`. Returns false if
/// it has none, or is unavailable.
async fn fetch_from_member<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    link: &Arc<Link<RT>>,
    entries: Range<u64>,
) -> Result<bool, String> {
    let result = link
        .call(Request::Base { oldest: entries.start, end: entries.end }, &[], CHUNK_TIMEOUT)
        .await;
    let Ok((Response::Base { about: metadata, packed: packed_len }, _)) = result else {
        return Ok(false);
    };
    let (seq, after) = (metadata.seq, next_index(&metadata));
    if !entries.contains(&after)
        || packed_len > SNAPSHOT_COMPRESSED_MAX
        || metadata.length > SNAPSHOT_UNCOMPRESSED_MAX
    {
        return Err("it does not match the request".into());
    }
    let mut packed = Vec::new();
    while (packed.len() as u64) < packed_len {
        let result = link
            .call(Request::State { seq, offset: packed.len() as u64 }, &[], CHUNK_TIMEOUT)
            .await;
        let Ok((Response::State, chunk)) = result else { return Ok(false) };
        if chunk.is_empty() || (packed.len() + chunk.len()) as u64 > packed_len {
            return Err("its size differs from the announced size".into());
        }
        packed.extend_from_slice(&chunk);
    }
    let unpacked = on_disk::<RT, _>(&shared.disk, Lane::Work, move |_| {
        snapshot::decode_received::<M>(*metadata, &packed)
    })
    .await;
    let base = unpacked.map_err(|error| error.to_string())??;
    let level = base.head.feature_level;
    if level > shared.limits.known_level::<M>() {
        return Err(format!("it requires feature level {level}"));
    }
    let _guard = shared.history_lock.lock().await;
    // The entries after it must be the same on both members.
    if !log_continues(shared, after, &base.head).await? {
        return Err("the local log does not continue it".into());
    }
    let wal = shared.wal.clone();
    let job = move |files: &dyn Files| {
        // Write it only if the entries that follow it were not purged in the meantime.
        if wal.oldest() <= after {
            snapshot::write::<M>(files, &base).map(|()| true)
        } else {
            Ok(false)
        }
    };
    let written = on_disk::<RT, _>(&shared.disk, Lane::Work, job).await.and_then(|written| written);
    let written = written.map_err(|error| error.to_string())?;
    if written {
        tracing::info!(seq, "fetched the base snapshot of the retained history");
    }
    Ok(written)
}

/// Returns true if the first event at or after entry `from` continues this head.
async fn log_continues<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    mut from: u64,
    head: &Head<M::State>,
) -> Result<bool, String> {
    loop {
        let (entries, _) =
            history(shared, from, u64::MAX).await.map_err(|error| error.to_string())?;
        let Some(last) = entries.last() else { return Ok(false) };
        from = last.log_id.index + 1;
        for entry in &entries {
            if let EntryPayload::Normal(frame) = &entry.payload {
                let read = replay::decode_frame::<M>(frame).map_err(|fault| fault.to_string())?;
                return Ok(head.is_continued_by(read.continues, read.first_seq, &read.prev_root));
            }
        }
    }
}

/// Handles a [`Request::Base`].
pub(crate) async fn handle_base<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    oldest: u64,
    end: u64,
) -> Response {
    let (limits, own_oldest) = (shared.limits.clone(), shared.wal.oldest().max(1));
    let job =
        move |files: &dyn Files| snapshot::offered_metadata(files, &limits, own_oldest, oldest);
    match on_disk::<RT, _>(&shared.disk, Lane::Work, job).await.flatten() {
        Ok(Some((metadata, packed))) if (oldest..end).contains(&next_index(&metadata)) => {
            Response::Base { about: Box::new(metadata), packed }
        }
        Ok(_) => Response::Nothing,
        Err(error) => Response::Unable(error.to_string()),
    }
}

/// Handles a [`Request::State`].
pub(crate) async fn chunk<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    seq: u64,
    offset: u64,
) -> (Response, Bytes) {
    let job = move |files: &dyn Files| snapshot::chunk(files, seq, offset, CHUNK_BYTES);
    match on_disk::<RT, _>(&shared.disk, Lane::Work, job).await.and_then(|chunk| chunk) {
        Ok(chunk) => (Response::State, chunk.into()),
        Err(error) => (Response::Unable(error.to_string()), Bytes::new()),
    }
}
