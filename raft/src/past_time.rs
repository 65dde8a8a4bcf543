//! Resolves a time to a moment: the last event at or before it.
//!
//! ```text
//! event time   1 May ─► 2 May ─► a year later ─► TimeSetBack to 4 May ─► 5 May
//! ```
//! Event times rise, except at a repair of the log's time. Events that were dated ahead count as written at the repair.

use crate::error::{HistoryError, PastError};
use crate::member_state::MemberState;
use crate::past_state::explain_missing;
use crate::reading::history;
use cvlan_base::id::Seq;
use cvlan_base::log::entry_decode;
use cvlan_base::machine::{StateMachine, SystemFact};
use openraft::{AsyncRuntime, EntryPayload};
use std::ops::Range;
use std::sync::Arc;

/// See [`crate::Member::moment_at_time`].
pub(crate) async fn moment_at_time<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    time_ms: u64,
) -> Result<Seq, PastError> {
    let head = shared.head();
    if head.time_ms <= time_ms {
        return Ok(head.seq);
    }
    for entries in shared.wal.ranges_at_time(time_ms, head.time_ms) {
        match last_event_within(shared, entries, time_ms).await {
            Ok(Some(seq)) => return Ok(seq),
            Ok(None) | Err(HistoryError::Trimmed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The time precedes the first local event, which is number `from`.
    match shared.history_from().0 {
        0 | 1 => Ok(Seq(0)),
        from => Err(explain_missing(shared, Seq(from - 2)).await),
    }
}

async fn last_event_within<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    mut entries: Range<u64>,
    time_ms: u64,
) -> Result<Option<Seq>, HistoryError> {
    let damaged = |error: &dyn ToString| HistoryError::Damaged(error.to_string());
    let mut found = None;
    while !entries.is_empty() {
        let (page, _) = history(shared, entries.start, entries.end).await?;
        let Some(last) = page.last() else { break };
        entries.start = last.log_id.index + 1;
        for entry in &page {
            let EntryPayload::Normal(frame) = &entry.payload else { continue };
            for bytes in entry_decode(&frame.0).map_err(|error| damaged(&error))?.events {
                let event = M::decode(&bytes).map_err(|error| damaged(&error))?;
                let event_ms = match M::event_fact(&event) {
                    Some(SystemFact::TimeSetBack { to_ms }) => to_ms,
                    Some(_) | None => M::time_ms(&event),
                };
                if event_ms <= time_ms {
                    found = Some(M::seq(&event));
                }
            }
        }
    }
    Ok(found)
}
