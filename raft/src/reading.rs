//! Reads history: events from a sequence number on, the frames that hold them, and the sequence
//! number at a given time. Only applied entries are returned. Skipped entries are not part of
//! history.

use crate::disk::{Lane, on_disk};
use crate::error::HistoryError;
use crate::head::Members;
use crate::member_state::MemberState;
use crate::store::history::SeekTarget;
use crate::sync::lock;
use crate::types::{Entry, Frame, index};
use bytes::Bytes;
use cvlan_base::id::Seq;
use cvlan_base::log::{Hash, entry_decode};
use cvlan_base::machine::StateMachine;
use openraft::{AsyncRuntime, EntryPayload, StoredMembership};
use std::sync::Arc;

/// Size in bytes beyond which no further entry is added to a page.
pub const PAGE_BYTES: usize = 1 << 20;

/// Page size of a backup in bytes. It is small so that concurrent writers do not wait for it.
const BACKUP_BYTES: usize = 256 << 10;

/// Maximum number of entries read in one step.
const PAGE_ENTRIES_MAX: u64 = 1024;

/// One entry of history, as stored.
#[derive(Clone, Debug)]
pub struct EntryFrame {
    /// Number of its first event.
    pub first_seq: Seq,
    /// The frame, verbatim.
    pub frame: Bytes,
}

/// A part of a backup, from which [`crate::restore()`] rebuilds a log.
#[derive(Clone, Debug)]
pub enum Item {
    /// An entry with events.
    Frame(EntryFrame),
    /// The members from this point on.
    Members(Members),
}

/// Reads entries from `from` up to `end`: at least one, and at most [`PAGE_BYTES`] or [`PAGE_ENTRIES_MAX`].
pub(crate) async fn page<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: u64,
    end: u64,
) -> Result<Vec<Entry>, HistoryError> {
    read_page(shared, from, end, PAGE_BYTES).await
}

/// Reads a page of at most `bytes`.
async fn read_page<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: u64,
    end: u64,
    bytes: usize,
) -> Result<Vec<Entry>, HistoryError> {
    // The entries may have been trimmed in the meantime.
    let trimmed = || {
        (from < shared.wal.oldest()).then(|| HistoryError::Trimmed { first: shared.history_from() })
    };
    if let Some(trimmed) = trimmed() {
        return Err(trimmed);
    }
    let plan = shared.wal.plan(from..end.min(from.saturating_add(PAGE_ENTRIES_MAX)));
    if plan.in_memory() {
        return Ok(plan.memory());
    }
    let read =
        on_disk::<RT, _>(&shared.disk, Lane::Read, move |files| plan.read(files, bytes)).await;
    let damaged = |error: std::io::Error| {
        trimmed().unwrap_or_else(|| HistoryError::Damaged(error.to_string()))
    };
    read.map_err(|_| HistoryError::Stopped)?.map_err(damaged)
}

/// Calls `visit` with the frames of applied entries from index `from` on, until it returns false.
async fn walk<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    mut from: u64,
    mut visit: impl FnMut(&Frame) -> Result<bool, HistoryError>,
) -> Result<(), HistoryError> {
    loop {
        let position = lock(&shared.position).clone();
        let end = index(&position.last).map_or(0, |last| last + 1);
        let entries = page(shared, from, end).await?;
        let Some(last) = entries.last() else { return Ok(()) };
        from = last.log_id.index + 1;
        for entry in &entries {
            if let EntryPayload::Normal(frame) = &entry.payload
                && position.skipped.binary_search(&entry.log_id.index).is_err()
                && !visit(frame)?
            {
                return Ok(());
            }
        }
    }
}

/// The first event at or after an entry, and the root before it.
pub(crate) async fn first_event<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    mut from: u64,
) -> Result<Option<(Seq, Hash)>, HistoryError> {
    loop {
        let (entries, _) = history(shared, from, u64::MAX).await?;
        let Some(last) = entries.last() else { return Ok(None) };
        from = last.log_id.index + 1;
        for entry in &entries {
            if let EntryPayload::Normal(frame) = &entry.payload {
                let entry = entry_decode(&frame.0)
                    .map_err(|error| HistoryError::Damaged(error.to_string()))?;
                let root = entry.prev_root.as_slice().try_into();
                let root =
                    root.map_err(|_| HistoryError::Damaged("an entry without a root".into()))?;
                return Ok(Some((Seq(entry.first_seq), root)));
            }
        }
    }
}

/// A page of applied entries, with skipped ones blanked, and the index after the last applied
/// entry.
pub(crate) async fn history<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: u64,
    end: u64,
) -> Result<(Vec<Entry>, u64), HistoryError> {
    let position = lock(&shared.position).clone();
    let applied = index(&position.last).map_or(0, |last| last + 1);
    let mut entries = page(shared, from, end.min(applied)).await?;
    for entry in &mut entries {
        if position.skipped.binary_search(&entry.log_id.index).is_ok() {
            entry.payload = EntryPayload::Blank;
        }
    }
    Ok((entries, applied))
}

/// See [`crate::Member::history`].
pub(crate) async fn events<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: Seq,
    limit: usize,
) -> Result<Vec<(Seq, Bytes)>, HistoryError> {
    let mut found = Vec::new();
    let mut bytes_left = PAGE_BYTES;
    each_entry(shared, from, &mut |first_seq, events, _| {
        for (event, seq) in events.into_iter().zip(first_seq.0..) {
            if seq >= from.0 && found.len() < limit && bytes_left > 0 {
                bytes_left = bytes_left.saturating_sub(event.len());
                found.push((Seq(seq), event));
            }
        }
        found.len() < limit && bytes_left > 0
    })
    .await?;
    Ok(found)
}

/// See [`crate::Member::entries_from`].
pub(crate) async fn frames<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: Seq,
    limit: usize,
) -> Result<Vec<EntryFrame>, HistoryError> {
    let mut found = Vec::new();
    let mut bytes_left = PAGE_BYTES;
    each_entry(shared, from, &mut |first_seq, _, frame| {
        if found.len() < limit {
            bytes_left = bytes_left.saturating_sub(frame.0.len());
            found.push(EntryFrame { first_seq, frame: frame.0.clone() });
        }
        found.len() < limit && bytes_left > 0
    })
    .await?;
    Ok(found)
}

/// See [`crate::Member::backup_from`].
pub(crate) async fn items<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: Seq,
    limit: usize,
) -> Result<Vec<Item>, HistoryError> {
    if from > shared.head().seq {
        return Ok(Vec::new());
    }
    check_history_from(shared, from)?;
    // A membership entry lies between two entries with events, so reading starts with the event
    // before.
    let mut at = match from.0 {
        0 | 1 => shared.wal.oldest(),
        from => shared.wal.locate(SeekTarget::Seq(Seq(from - 1))),
    };
    let (mut found, mut bytes_left) = (Vec::new(), BACKUP_BYTES);
    loop {
        let position = lock(&shared.position).clone();
        let entries =
            read_page(shared, at, index(&position.last).map_or(0, |last| last + 1), BACKUP_BYTES)
                .await?;
        let Some(last) = entries.last() else { return Ok(found) };
        at = last.log_id.index + 1;
        for entry in entries {
            match entry.payload {
                EntryPayload::Membership(membership) => {
                    found.push(Item::Members(Members::from(&StoredMembership::new(
                        None, membership,
                    ))));
                }
                EntryPayload::Normal(frame)
                    if position.skipped.binary_search(&entry.log_id.index).is_err() =>
                {
                    let read = entry_decode(&frame.0)
                        .map_err(|error| HistoryError::Damaged(error.to_string()))?;
                    if read.first_seq + read.events.len() as u64 <= from.0 {
                        found.clear();
                        continue;
                    }
                    bytes_left = bytes_left.saturating_sub(frame.0.len());
                    found.push(Item::Frame(EntryFrame {
                        first_seq: Seq(read.first_seq),
                        frame: frame.0,
                    }));
                    if found.len() >= limit || bytes_left == 0 {
                        return Ok(found);
                    }
                }
                EntryPayload::Normal(_) | EntryPayload::Blank => {}
            }
        }
    }
}

/// Fails unless history reaches back to event `from`.
pub(crate) fn check_history_from<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: Seq,
) -> Result<(), HistoryError> {
    let first = shared.history_from();
    if first > from.max(Seq(1)) { Err(HistoryError::Trimmed { first }) } else { Ok(()) }
}

/// Visits the entries from the one that holds event `from`, until `visit` returns false.
async fn each_entry<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    from: Seq,
    visit: &mut (dyn FnMut(Seq, Vec<Bytes>, &Frame) -> bool + Send),
) -> Result<(), HistoryError> {
    if from > shared.head().seq {
        return Ok(());
    }
    check_history_from(shared, from)?;
    let mut first = None;
    walk(shared, shared.wal.locate(SeekTarget::Seq(from)), |frame| {
        let entry =
            entry_decode(&frame.0).map_err(|error| HistoryError::Damaged(error.to_string()))?;
        let oldest = *first.get_or_insert(Seq(entry.first_seq));
        if oldest > from.max(Seq(1)) {
            return Err(HistoryError::Trimmed { first: oldest });
        }
        if entry.first_seq + entry.events.len() as u64 <= from.0 {
            return Ok(true);
        }
        Ok(visit(Seq(entry.first_seq), entry.events, frame))
    })
    .await
}

/// See [`crate::Member::seq_at_time`].
pub(crate) async fn seq_at_time<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    time_ms: u64,
) -> Result<Seq, HistoryError> {
    let head = shared.head();
    if head.time_ms <= time_ms {
        return Ok(head.seq);
    }
    let mut found = Seq(0);
    walk(shared, shared.wal.locate(SeekTarget::Time(time_ms)), |frame| {
        let damaged = |error: &dyn ToString| HistoryError::Damaged(error.to_string());
        for bytes in entry_decode(&frame.0).map_err(|error| damaged(&error))?.events {
            let event = M::decode(&bytes).map_err(|error| damaged(&error))?;
            if M::time_ms(&event) > time_ms {
                return Ok(false);
            }
            found = M::seq(&event);
        }
        Ok(true)
    })
    .await?;
    if found == Seq(0) {
        // The last event at or before that time is not in the local history.
        check_history_from(shared, Seq(1))?;
    }
    Ok(found)
}
