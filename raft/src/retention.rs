//! History retention: the leader decides the first event to retain, and every member removes older
//! files.
//!
//! ```text
//! leader: older than `history_ms`, and a whole file could be deleted? ─► HistoryTrimmed{first} in the log
//! every member: trims up to `first`, limited by the purge marker, the newest snapshots and pins ─► tree synced
//!               ─► the new base snapshot is written ─► files are deleted
//! ```
//! Retention is based on log time, which a clock jump cannot move far. The Merkle tree is kept, so
//! proofs remain available for both retained and trimmed events.

use crate::clock::Clock as _;
use crate::disk::{Files, Lane, on_disk};
use crate::error::HistoryError;
use crate::fault_injection::is_injected;
use crate::member_state::MemberState;
use crate::reading::first_event;
use crate::retained_snapshots::GapFiller;
use crate::running_member::RunningMember;
use crate::store::history::SeekTarget;
use crate::store::snapshot::{self, Snapshot};
use crate::types::{Cfg, index};
use crate::{attest, base_snapshot, proofs, reading};
use cvlan_base::id::Seq;
use cvlan_base::machine::{StateMachine, SystemFact, present_ms};
use openraft::AsyncRuntime;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Runs the periodic check until the member stops.
pub(crate) async fn run_retention<M: StateMachine, RT: AsyncRuntime>(
    member: Weak<RunningMember<M, RT>>,
) {
    let Some((mut halt, interval)) = member
        .upgrade()
        .map(|member| (member.shared.halt(), member.shared.limits.history_check_ms))
    else {
        return;
    };
    let interval = Duration::from_millis(interval.max(1));
    let mut filler = GapFiller::default();
    while !*halt.borrow_watched() {
        if let Select2::First(_) =
            Cfg::<RT>::select2(halt.changed(), Cfg::<RT>::sleep(interval)).await
        {
            return;
        }
        let Some(member) = member.upgrade() else { return };
        if let Err(error) = advance_retention(&member).await {
            tracing::warn!(
                %error,
                "cannot determine which old events to trim from the log; retrying"
            );
        }
        if let Err(error) = trim(&member.shared).await {
            tracing::warn!(%error, "failed to trim history; retrying");
        }
        match filler.fill_gaps(&member.shared).await {
            Ok(()) | Err(HistoryError::Stopped) => {}
            Err(error) => tracing::warn!(
                %error,
                "cannot create a snapshot of a past state, so history queries may be slower; \
                 retrying"
            ),
        }
    }
}

/// On the leader, advances the first retained event if that would free a file.
async fn advance_retention<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
) -> Result<(), HistoryError> {
    let (shared, head) = (&member.shared, member.shared.head());
    let now_ms = present_ms(head.time_ms, shared.voters_clock.wall_ms());
    let oldest_ms = now_ms.min(head.time_ms).saturating_sub(shared.limits.history_ms);
    if shared.limits.history_ms == 0 || oldest_ms == 0 || !shared.pipeline.writable() {
        return Ok(());
    }
    // Events that are already trimmable still exist: they are held, or the disk is full.
    let due = M::history_from(&head.state);
    if due > Seq(1) && shared.wal.trimmable(trim_bound(shared, due).await?) > 0 {
        return Ok(());
    }
    let last = match reading::seq_at_time(shared, oldest_ms).await {
        // All local history is within the retention period.
        Err(HistoryError::Trimmed { .. }) => return Ok(()),
        found => found?,
    };
    let first = Seq(last.0 + 1);
    if first <= due || shared.wal.trimmable(trim_bound(shared, first).await?) == 0 {
        return Ok(());
    }
    match attest::decide(member, SystemFact::HistoryTrimmed { first }, "trimmed").await {
        Ok(_) => {
            tracing::info!(first = first.0, "history before this event is no longer retained")
        }
        Err(error) => {
            tracing::warn!(code = error.code(), %error, "failed to trim history; retrying")
        }
    }
    Ok(())
}

/// Returns the entry before which files may be removed. History must still include event `first`,
/// and recovery must work from each of the newest snapshots.
async fn trim_bound<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    first: Seq,
) -> Result<u64, HistoryError> {
    let listed = on_disk::<RT, _>(&shared.disk, Lane::Work, snapshot::list)
        .await
        .map_err(|_| HistoryError::Stopped)?;
    let listed = listed.map_err(|error| HistoryError::Damaged(format!("snapshots/: {error}")))?;
    // Recovery needs no older snapshot. Those are the base snapshot, or serve queries of the past.
    let Some(snapshot) = listed.iter().rev().take(shared.limits.snapshots_kept).next_back() else {
        return Ok(0);
    };
    let wal = &shared.wal;
    let purged = index(&wal.purged()).map_or(0, |purged| purged + 1);
    Ok(wal
        .locate(SeekTarget::Seq(first))
        .min(wal.locate(SeekTarget::Seq(Seq(*snapshot))))
        .min(purged))
}

fn removal_error(error: io::Error) -> HistoryError {
    HistoryError::Damaged(format!("removing old files: {error}"))
}

/// Removes history that is no longer retained. A full disk delays this, because the tree's last
/// leaves and the new base state are written before any file is removed.
async fn trim<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
) -> Result<(), HistoryError> {
    use openraft::async_runtime::Mutex as _;
    let _guard = shared.history_lock.lock().await;
    let wal = shared.wal.clone();
    let buried =
        on_disk::<RT, _>(&shared.disk, Lane::Work, move |files| wal.remove_superseded(files)).await;
    buried.map_err(|_| HistoryError::Stopped)?.map_err(removal_error)?;
    let head = shared.head();
    let retained_from = if is_injected(shared.faults.trims_retained) {
        head.seq
    } else {
        M::history_from(&head.state)
    };
    let held = if is_injected(shared.faults.trims_pinned) {
        Seq(u64::MAX)
    } else {
        Seq(shared.history_held.load(Relaxed))
    };
    let (due, read) = (retained_from.min(held), shared.readers.from());
    let (first, from) = (due.min(read), shared.history_from());
    if due <= Seq(1) || shared.wal.full() {
        return Ok(());
    }
    if read < due {
        tracing::info!(
            from = read.0,
            "history from this event on is being read; keeping it until the read finishes"
        );
    }
    let bound = trim_bound(shared, first).await?;
    if shared.wal.trimmable(bound) == 0 {
        return Ok(());
    }
    let Some(oldest) = shared.wal.oldest_after(bound) else { return Ok(()) };
    let Some((begins, root)) = first_event(shared, oldest).await? else { return Ok(()) };
    let base = base_snapshot::advance_base(shared, oldest).await?;
    if let Some(Snapshot { head, .. }) = &base
        && (head.seq.0 + 1, head.root) != (begins.0, root)
    {
        return Err(HistoryError::Damaged(format!(
            "the history to be trimmed ends at event {}, which does not match the first retained \
             event {begins}",
            head.seq
        )));
    }
    proofs::prepare_for_trim(shared, Seq(begins.0 - 1)).await?;
    let (wal, member_state) = (shared.wal.clone(), shared.clone());
    // Use a single job, because other snapshot jobs treat the old base as current until it
    // completes.
    let job = move |files: &dyn Files| {
        base.map_or(Ok(()), |base| snapshot::write::<M>(files, &base))?;
        // If a reader has started in the meantime, the next check resumes the trim.
        let can_trim = member_state
            .readers
            .run_if_unpinned(begins, || member_state.move_history_start(from, begins));
        let removed = if can_trim { Some(wal.trim(files, bound)?) } else { None };
        snapshot::prune(files, &member_state.limits, wal.oldest())?;
        Ok::<_, io::Error>(removed)
    };
    let removed = on_disk::<RT, _>(&shared.disk, Lane::Work, job).await;
    let removed = removed.map_err(|_| HistoryError::Stopped)?;
    let removed = removed.map_err(removal_error)?;
    if let Some(removed) = removed {
        tracing::info!(files = removed, begins = begins.0, "history was trimmed");
    }
    Ok(())
}
