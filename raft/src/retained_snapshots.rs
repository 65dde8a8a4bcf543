//! Fills gaps between retained snapshots, so that every moment of history is a short replay away from one.
//!
//! ```text
//! snapshot ──────── too many events ────────► snapshot        becomes        snapshot ──► new ──► new ──► snapshot
//! ```
//! Gaps arise when snapshots come late under load, when history is backfilled, and when a corrupt snapshot is removed.
//! An older version also leaves them, because it prunes all but the newest snapshots.

use crate::disk::{Files, Lane, on_disk};
use crate::error::HistoryError;
use crate::member_state::MemberState;
use crate::past_state::{
    earliest_moment, fold_page, has_whole_history, list_snapshots, load_snapshot, next_index,
    replay_entry, snapshots_error,
};
use crate::replay::Replay;
use crate::store::snapshot::{self, Snapshot};
use crate::sync::lock;
use crate::types::{Cfg, Entry, SnapshotMeta};
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use openraft::type_config::TypeConfigExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Gaps stay open while the disk has less free space, because the log needs it more.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The events of two neighbouring snapshots. 0 stands for the empty state.
type Gap = (u64, u64);

#[derive(Default)]
pub(crate) struct GapFiller {
    /// Gaps with damaged history, or without an entry boundary to split them at. They are retried after a restart.
    unfillable: BTreeSet<Gap>,
}

impl GapFiller {
    /// Fills gaps, newest first. It returns after about one check interval, so that trimming is not delayed.
    pub(crate) async fn fill_gaps<M: StateMachine, RT: AsyncRuntime>(
        &mut self,
        shared: &Arc<MemberState<M, RT>>,
    ) -> Result<(), HistoryError> {
        let gap_max = shared.limits.snapshot_gap_max();
        if shared.head().seq.0 <= gap_max {
            return Ok(());
        }
        let until_us = shared.clock.monotonic_us() + shared.limits.history_check_ms * 1000;
        while has_free_space(shared).await {
            let first = earliest_moment(shared).await?.0;
            let listed = list_snapshots(shared).await?.into_iter().filter(|seq| *seq > first);
            let seqs: Vec<u64> = [first].into_iter().chain(listed).collect();
            let gaps = seqs.iter().copied().zip(seqs.iter().copied().skip(1));
            let mut open = gaps.filter(|(from, to)| to - from > gap_max);
            let Some(gap) = open.rfind(|gap| !self.unfillable.contains(gap)) else { break };
            match split_gap(shared, gap).await {
                Ok(Split::At(snapshot)) => write_snapshot(shared, *snapshot).await?,
                Ok(Split::Impossible) => drop(self.unfillable.insert(gap)),
                Ok(Split::Later) | Err(HistoryError::Trimmed { .. }) => break,
                Err(error) => {
                    self.unfillable.insert(gap);
                    return Err(error);
                }
            }
            if shared.clock.monotonic_us() >= until_us {
                break;
            }
        }
        Ok(())
    }
}

async fn has_free_space<M: StateMachine, RT: AsyncRuntime>(shared: &MemberState<M, RT>) -> bool {
    let free = on_disk::<RT, _>(&shared.disk, Lane::Replay, |files| files.free_bytes()).await;
    !shared.wal.full() && free.is_ok_and(|free| free.is_none_or(|free| free >= FREE_BYTES_MIN))
}

enum Split<S> {
    At(Box<Snapshot<S>>),
    Impossible,
    /// The snapshot before the gap could not be loaded.
    Later,
}

/// Builds the first of the evenly spaced snapshots that close a gap.
async fn split_gap<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    (from, to): Gap,
) -> Result<Split<M::State>, HistoryError> {
    let mut replay = Replay::<M>::default();
    if from > 0 || !has_whole_history(shared) {
        let Some(start) = load_snapshot(shared, from..=from).await? else {
            return Ok(Split::Later);
        };
        replay.position.last = start.meta.last_log_id;
        replay.position.membership = start.meta.last_membership;
        replay.head = start.head;
    }
    let target = from + (to - from) / (to - from).div_ceil(shared.limits.retained_snapshot_events);
    while replay.head.seq.0 < target {
        let (began_us, next) = (shared.clock.monotonic_us(), next_index(&replay.position.last));
        let fold = move |entries: &[Entry]| {
            for entry in entries {
                if replay.head.seq.0 < target {
                    replay_entry(&mut replay, entry, |_, _| ())?;
                }
            }
            Ok(replay)
        };
        replay = fold_page(shared, next, fold).await?;
        // Sleep as long as the work took, so that writers and queries are barely affected.
        let took_us = shared.clock.monotonic_us().saturating_sub(began_us);
        Cfg::<RT>::sleep(Duration::from_micros(took_us)).await;
    }
    if replay.head.seq.0 >= to {
        return Ok(Split::Impossible);
    }
    let Replay { head, position, .. } = replay;
    let mut skipped = lock(&shared.position).skipped.clone();
    skipped.retain(|index| *index < next_index(&position.last));
    let meta = SnapshotMeta { last_log_id: position.last, last_membership: position.membership };
    Ok(Split::At(Box::new(Snapshot { meta, skipped, head })))
}

async fn write_snapshot<M: StateMachine, RT: AsyncRuntime>(
    shared: &MemberState<M, RT>,
    snapshot: Snapshot<M::State>,
) -> Result<(), HistoryError> {
    let seq = snapshot.head.seq.0;
    let job = move |files: &dyn Files| snapshot::write::<M>(files, &snapshot);
    let written = on_disk::<RT, _>(&shared.disk, Lane::Work, job).await;
    written.map_err(|_| HistoryError::Stopped)?.map_err(snapshots_error)?;
    tracing::info!(seq, "wrote a snapshot for queries of the past");
    Ok(())
}
