//! The proposer: encodes the entries that the sequencer has decided, and proposes them to Raft.
//! Raft rejects an entry if this member is no longer the leader in the term of its decision.
//!
//! ```text
//! draft ─► bytes and leaves ─► the tree of the entry before, grown ─► entry_prepared ─► Raft
//! ```
//! Decisions need neither the encoding nor the Merkle tree, so the next turn does not wait for
//! them. The heads of turns keep the tree from the start of their term; only the proposer has the
//! newest one.

use crate::member_state::{EssentialTask, MemberState};
use crate::replica::Raft;
use crate::sync::yield_now;
use crate::types::Hook;
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use openraft::errors::{ClientWriteError, ForwardReason};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Runs until the member stops.
pub(crate) async fn run<M: StateMachine, RT: AsyncRuntime>(
    shared: Arc<MemberState<M, RT>>,
    raft: Raft<M, RT>,
) {
    let _watch = EssentialTask(shared.clone(), "the proposer");
    let mut newest_tree = Default::default();
    while let Some((serial, leader, draft)) =
        poll_fn(|context| shared.pipeline.poll_draft(context)).await
    {
        let prepared = draft.prepare(&mut newest_tree);
        let (frame, events) = (prepared.frame.clone(), prepared.events.len() as u64);
        if !shared.pipeline.entry_prepared(serial, prepared) {
            continue;
        }
        shared.stats.entry_events.add(events);
        shared.stats.entries.fetch_add(1, Relaxed);
        let state = shared.clone();
        let hook = Hook(Box::new(move |result: openraft::raft::ClientWriteResult<_>| {
            if let Err(ClientWriteError::ForwardToLeader(forward)) = result {
                let same_term = match forward.reason {
                    ForwardReason::LeaseExpired | ForwardReason::LeadershipTransfer => true,
                    ForwardReason::NotLeader => false,
                };
                state.pipeline.entry_rejected(serial, leader, same_term);
            }
        }));
        if let Err(fatal) = raft.write(frame).with_leader(leader).responder(hook).await {
            shared.fail(format!("raft has stopped: {fatal}"));
        }
        if shared.pipeline.has_draft() {
            yield_now().await;
        }
    }
}
