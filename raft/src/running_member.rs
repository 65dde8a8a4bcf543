//! The state that the tasks and handles of a running member share.

use crate::error::WriteError;
use crate::member_state::MemberState;
use crate::options::Events;
use crate::peer::peers::Peers;
use crate::peer::snapshot_transfer::IncomingSnapshot;
use crate::pipeline::{CommandResponse, Completed};
use crate::reading;
use crate::replica::Raft;
use crate::sessions::Outcome;
use crate::types::Cfg;
use cvlan_base::id::{Checkpoint, Epoch, Seq};
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The state that a member's tasks need.
pub(crate) struct TaskContext<M: StateMachine, RT: AsyncRuntime> {
    pub(crate) shared: Arc<MemberState<M, RT>>,
    pub(crate) raft: Raft<M, RT>,
    pub(crate) peers: Arc<Peers<RT>>,
}

impl<M: StateMachine, RT: AsyncRuntime> Clone for TaskContext<M, RT> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), raft: self.raft.clone(), peers: self.peers.clone() }
    }
}

/// The inner state of [`crate::Member`].
pub(crate) struct RunningMember<M: StateMachine, RT: AsyncRuntime> {
    pub(crate) shared: Arc<MemberState<M, RT>>,
    pub(crate) raft: Raft<M, RT>,
    pub(crate) peers: Arc<Peers<RT>>,
    pub(crate) incoming: IncomingSnapshot,
    /// A membership change is in progress.
    pub(crate) changing: AtomicBool,
    /// An event was rejected because it needs a higher feature level than the log has.
    pub(crate) level_wanted: AtomicBool,
}

impl<M: StateMachine, RT: AsyncRuntime> From<&RunningMember<M, RT>> for TaskContext<M, RT> {
    fn from(member: &RunningMember<M, RT>) -> Self {
        let RunningMember { shared, raft, peers, .. } = member;
        Self { shared: shared.clone(), raft: raft.clone(), peers: peers.clone() }
    }
}

/// The tasks stop when the last handle is dropped.
impl<M: StateMachine, RT: AsyncRuntime> Drop for RunningMember<M, RT> {
    fn drop(&mut self) {
        self.shared.stop();
        self.peers.close();
    }
}

impl<M: StateMachine, RT: AsyncRuntime> RunningMember<M, RT> {
    /// Returns the most recent leader known to this member.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.raft.server_metrics().borrow_watched().current_leader
    }

    /// Returns true if the cluster has no other member.
    pub(crate) fn is_alone(&self) -> bool {
        self.shared.head().members.addresses.keys().all(|id| *id == self.shared.member)
    }

    /// Executes a command, locally or on the leader.
    pub(crate) async fn decide(
        &self,
        command: Box<M::Command>,
        epoch: Option<Epoch>,
    ) -> Result<CommandResponse<M>, WriteError<M::Rejection>> {
        let shared = &self.shared;
        if shared.wal.full() {
            return Err(WriteError::DiskFull);
        }
        // A leader whose disk stalls does not learn of the next leader, because Raft writes each
        // new term to the disk first.
        let others = || self.raft.voter_ids().any(|id| id != shared.member);
        if shared.wal.stalled() && self.leader() == Some(shared.member) && others() {
            return Err(WriteError::NoLeader);
        }
        if shared.digests.diverged().is_some() {
            return Err(WriteError::Diverged);
        }
        if shared.removed() {
            return Err(WriteError::Removed);
        }
        let (tx, rx) = Cfg::<RT>::oneshot();
        shared.pipeline.push(command, epoch, tx)?;
        match rx.await {
            Ok(Ok(Completed::CommandResponse(response))) => Ok(response),
            Ok(Ok(Completed::Repeated(outcome))) => self.original_response(outcome).await,
            Ok(Err(error)) => Err(error),
            Err(_) => Err(WriteError::Stopped),
        }
    }

    /// Reads the original response to a duplicate command from history.
    async fn original_response(
        &self,
        outcome: Outcome,
    ) -> Result<CommandResponse<M>, WriteError<M::Rejection>> {
        let mut events = Vec::with_capacity(outcome.count as usize);
        while events.len() < outcome.count as usize {
            let from = Seq(outcome.first_seq.0 + events.len() as u64);
            let page =
                reading::events(&self.shared, from, outcome.count as usize - events.len()).await;
            let page = page.map_err(|_| WriteError::OutcomeUnknown)?;
            if page.is_empty() {
                return Err(WriteError::OutcomeUnknown);
            }
            for (_, bytes) in page {
                events.push(M::decode(&bytes).map_err(|_| WriteError::OutcomeUnknown)?);
            }
        }
        let seq = Seq(outcome.first_seq.0 + u64::from(outcome.count) - 1);
        let checkpoint = Checkpoint { epoch: self.shared.head().epoch, seq };
        Ok(CommandResponse {
            checkpoint,
            first_seq: outcome.first_seq,
            events: Events::of(events),
            repeated: true,
        })
    }
}
