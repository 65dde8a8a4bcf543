//! Fork detection: this member has committed entries that the leader's log lacks.
//!
//! Raft rules this out as long as disks keep what they acknowledged. A voter that is rolled back to
//! an older disk can elect a leader without a committed entry. The members that still have the entry
//! are the only evidence of the loss, so they stop replicating and keep their logs.
//!
//! | what the leader sends | check |
//! |---|---|
//! | entries, heartbeats | [`contradicts`]: its log ids against the commit index, which survives a restart |
//! | a snapshot | [`snapshot_forks`]: the same, and the leader's copy of the last entry applied here |
//! | known log ids with other contents | [`watch`]: a rolled-back voter can lead the same term twice |
//!
//! Known limits: the commit index reaches the disk within one housekeeping tick, so a crash in that
//! time loses the evidence. A snapshot is accepted if the leader cannot supply the entry to compare.

use crate::disk::{Files, Lane, on_disk};
use crate::fault_injection::is_injected;
use crate::head::Head;
use crate::member_state::MemberState;
use crate::peer::codec::{self, Request, Response};
use crate::peer::link::Link;
use crate::reading::{first_event, history};
use crate::running_member::TaskContext;
use crate::status::LostEvents;
use crate::store::fork_marker;
use crate::store::history::SeekTarget;
use crate::sync::lock;
use crate::types::{Cfg, Entry, LeaderId, LogId, SnapshotMeta, index};
use cvlan_base::machine::StateMachine;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, EntryPayload};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Timeout of a request for one of the leader's entries.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between checks for a new leader, and between searches for the fork point.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of searches for the fork point. A new leader serves an entry only after applying it.
const SEARCHES_MAX: u32 = 3;

/// Returns true if no log can contain both ids. Leader ids never decrease along a log.
fn conflict(committed: LogId, id: LogId) -> bool {
    match id.index.cmp(&committed.index) {
        std::cmp::Ordering::Less => id.leader_id > committed.leader_id,
        std::cmp::Ordering::Equal => id.leader_id != committed.leader_id,
        std::cmp::Ordering::Greater => id.leader_id < committed.leader_id,
    }
}

/// Records a sender, and returns true unless a newer leader is known. A deposed leader may lack
/// committed entries without any fault.
fn is_current<M: StateMachine, RT: AsyncRuntime>(
    shared: &MemberState<M, RT>,
    leader: LeaderId,
) -> bool {
    let voted = shared.wal.marks().vote.map(|vote| vote.leader_id);
    let mut newest = lock(&shared.newest_leader);
    *newest = (*newest).max(voted).max(Some(leader));
    *newest == Some(leader)
}

/// Returns true if `ids`, which are in the log of `leader`, exclude an entry that is committed here.
pub(crate) fn contradicts<M: StateMachine, RT: AsyncRuntime>(
    shared: &MemberState<M, RT>,
    leader: LeaderId,
    mut ids: impl Iterator<Item = LogId>,
) -> bool {
    // Read first: the leader that committed this entry is then known to `is_current`.
    let applied = lock(&shared.position).last;
    let committed = shared.wal.marks().committed.max(applied);
    is_current(shared, leader)
        && committed.is_some_and(|committed| ids.any(|id| conflict(committed, id)))
}

/// Returns true if a snapshot from `leader` lacks entries that are committed here.
pub(crate) async fn snapshot_forks<M: StateMachine, RT: AsyncRuntime>(
    context: &TaskContext<M, RT>,
    leader: LeaderId,
    meta: &SnapshotMeta,
    head: &Head<M::State>,
) -> bool {
    let TaskContext { shared, peers, .. } = context;
    if contradicts(shared, leader, meta.last_log_id.into_iter()) {
        return true;
    }
    let (applied, own) = {
        let position = lock(&shared.position);
        (position.last, shared.head())
    };
    if !is_current(shared, leader) || applied.is_none() || meta.last_log_id <= applied {
        return false;
    }
    if head.seq < own.seq || (head.seq == own.seq && head.root != own.root) {
        return true;
    }
    if is_injected(shared.faults.passive_fork_checks) {
        return false;
    }
    // The leader may have joined after the last membership that is known here.
    let link = peers.link(leader.node_id);
    if let Some(node) = meta.last_membership.membership().get_node(&leader.node_id) {
        link.set_address(&node.addr);
    }
    differs_from_leader(shared, &link).await == Some(true)
}

/// Compares this log with the leader's after a start, an election or a skipped entry.
pub(crate) async fn watch<M: StateMachine, RT: AsyncRuntime>(context: TaskContext<M, RT>) {
    let TaskContext { shared, raft, peers } = &context;
    let metrics = raft.server_metrics();
    let compare = async {
        let mut compared = None;
        while !shared.forked() {
            Cfg::<RT>::sleep(POLL_INTERVAL).await;
            let vote = metrics.borrow_watched().vote;
            let due = Some((vote.leader_id, shared.stats.skipped.load(Relaxed)));
            let link = peers.existing_link(vote.leader_id.node_id);
            let Some(link) = link.filter(|_| vote.committed && due != compared) else { continue };
            match differs_from_leader(shared, &link).await {
                Some(true) => stop_replication(&context, link.to),
                Some(false) => compared = due,
                None => {}
            }
        }
    };
    until_halt(shared, compare).await;
}

/// Takes this member out of Raft, then determines and records the lost events.
pub(crate) fn stop_replication<M: StateMachine, RT: AsyncRuntime>(
    context: &TaskContext<M, RT>,
    leader: u64,
) {
    if context.shared.forked.swap(true, Relaxed) {
        return;
    }
    context.raft.runtime_config().elect(false);
    let (shared, link) = (context.shared.clone(), context.peers.link(leader));
    let _report =
        Cfg::<RT>::spawn(async move { until_halt(&shared, report(&shared, &link)).await });
}

async fn until_halt<M: StateMachine, RT: AsyncRuntime>(
    shared: &MemberState<M, RT>,
    work: impl Future<Output = ()> + Send,
) {
    let mut halt = shared.halt();
    if !*halt.borrow_watched() {
        let _: Select2<_, ()> = Cfg::<RT>::select2(halt.changed(), work).await;
    }
}

async fn report<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    link: &Arc<Link<RT>>,
) {
    let mut lost = find_lost_events(shared, link).await;
    for _ in 1..SEARCHES_MAX {
        if lost.exact {
            break;
        }
        Cfg::<RT>::sleep(POLL_INTERVAL).await;
        lost = find_lost_events(shared, link).await;
    }
    tracing::error!(leader = link.to, "{}", lost.explain());
    let write = move |files: &dyn Files| fork_marker::write(files, lost);
    if let Err(error) = on_disk::<RT, _>(&shared.disk, Lane::Work, write).await.flatten() {
        tracing::warn!(
            %error,
            "cannot record in the data directory that the cluster lost events, so this controller \
             forgets the loss at a restart; check the disk"
        );
    }
    *lock(&shared.lost_events) = Some(lost);
}

/// Searches for the first entry that differs. It starts at the end, because the leader may have
/// trimmed old entries. An entry that cannot be compared counts as lost.
async fn find_lost_events<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    link: &Arc<Link<RT>>,
) -> LostEvents {
    let (end, last) = {
        let position = lock(&shared.position);
        (index(&position.last).map_or(0, |last| last + 1), shared.head().seq.0)
    };
    // The fork point is in `low..=high`.
    let (mut low, mut high) = (shared.wal.oldest(), end);
    let (mut step, mut has_common, mut exact) = (1_u64, false, false);
    while low < high {
        let at = match has_common {
            true => low.midpoint(high),
            false => high.saturating_sub(step).max(low),
        };
        step = step.saturating_mul(2);
        match is_common_through(shared, link, at).await {
            Some(true) => (low, has_common) = (at + 1, true),
            compared => (high, exact) = (at, compared.is_some()),
        }
    }
    match first_event(shared, high).await {
        Ok(first) if has_common => {
            LostEvents { first: first.map_or(last + 1, |(seq, _)| seq.0), last, exact }
        }
        Ok(_) | Err(_) => LostEvents { first: 1, last, exact: false },
    }
}

/// Returns true if both logs have the same events up to this index. Only an entry with events proves that, by its Merkle
/// root: where log ids repeat, this member accepts the leader's blank entries after the fork point.
async fn is_common_through<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    link: &Arc<Link<RT>>,
    last: u64,
) -> Option<bool> {
    for at in (0..=last).rev() {
        let own = own_entry(shared, at).await?;
        let is_equal = own == leader_entry(link, at).await?;
        if !is_equal || matches!(own.payload, EntryPayload::Normal(_)) {
            return Some(is_equal);
        }
    }
    Some(true)
}

/// Compares the last applied entry that has events. Its Merkle root covers all earlier events.
/// Returns `None` if the leader does not supply its entry.
async fn differs_from_leader<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    link: &Arc<Link<RT>>,
) -> Option<bool> {
    let applied = lock(&shared.position).last?;
    let Some(own) = last_entry_with_events(shared).await else {
        return Some(leader_entry(link, applied.index).await?.log_id != applied);
    };
    let leaders_entry = leader_entry(link, own.log_id.index).await?;
    // A member serves an entry that it skipped as a blank one.
    let has_events = matches!(leaders_entry.payload, EntryPayload::Normal(_));
    Some(leaders_entry.log_id != own.log_id || (has_events && leaders_entry != own))
}

async fn last_entry_with_events<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
) -> Option<Entry> {
    let end = lock(&shared.position).last?.index + 1;
    let mut from = shared.wal.locate(SeekTarget::Seq(shared.head().seq));
    let mut found = None;
    while from < end {
        let (entries, _) = history(shared, from, end).await.ok()?;
        from = entries.last()?.log_id.index + 1;
        let has_events = |entry: &Entry| matches!(entry.payload, EntryPayload::Normal(_));
        found = entries.into_iter().rfind(has_events).or(found);
    }
    found
}

async fn own_entry<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    at: u64,
) -> Option<Entry> {
    history(shared, at, at + 1).await.ok()?.0.pop()
}

/// Fetches an entry that the leader has applied.
async fn leader_entry<RT: AsyncRuntime>(link: &Arc<Link<RT>>, at: u64) -> Option<Entry> {
    let request = Request::Past { from: at, end: at + 1 };
    let Ok((Response::Past, body)) = link.call(request, &[], FETCH_TIMEOUT).await else {
        return None;
    };
    codec::get_entries(body).ok()?.pop().filter(|entry| entry.log_id.index == at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_ids_conflict_if_no_log_can_hold_both() {
        let id = |term, node_id, index| LogId { leader_id: LeaderId { term, node_id }, index };
        for (other, expected) in [
            (id(3, 2, 9), false),
            (id(3, 2, 4), false),
            (id(2, 1, 4), false),
            (id(3, 2, 12), false),
            (id(4, 1, 10), false),
            (id(4, 1, 9), true),
            (id(2, 1, 9), true),
            (id(3, 3, 9), true),
            (id(4, 1, 8), true),
            (id(2, 1, 10), true),
        ] {
            assert_eq!(conflict(id(3, 2, 9), other), expected, "{other}");
        }
    }
}
