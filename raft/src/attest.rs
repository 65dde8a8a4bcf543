//! Checkpoints: the leader opens one, digests its state at that event, and attests the digest in
//! the log; every replica compares its own. This runs on demand, and periodically if the state has
//! changed.

use crate::digests::CheckpointDigest;
use crate::error::WriteError;
use crate::peer::codec::{self, Request};
use crate::peer::limits::RETRY_PAUSE;
use crate::peer::link::CallError;
use crate::pipeline::CommandResponse;
use crate::running_member::RunningMember;
use crate::types::Cfg;
use cvlan_base::id::{Checkpoint, Epoch, Seq};
use cvlan_base::machine::{StateMachine, SystemFact};
use openraft::AsyncRuntime;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use sha2::{Digest, Sha256};
use std::sync::Weak;
use std::time::Duration;

/// A checkpoint in the log, with the root and digest that this member computed for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attested {
    /// The `CheckpointOpened` event.
    pub checkpoint: Checkpoint,
    /// Merkle root after it.
    pub root: [u8; 32],
    /// SHA-256 of the canonical state after it.
    pub digest: [u8; 32],
}

/// Timeout for computing the digest of the state.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for the leader's response.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(70);

/// Opens and attests a checkpoint, or forwards the request to the leader: a leader attests only the
/// digest that it computed itself.
pub(crate) async fn checkpoint<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
) -> Result<Attested, WriteError<M::Rejection>> {
    let shared = &member.shared;
    let until_us = shared.clock.monotonic_us() + shared.limits.leader_wait_ms * 1000;
    loop {
        if shared.digests.diverged().is_some() {
            return Err(WriteError::Diverged);
        }
        if shared.removed() {
            return Err(WriteError::Removed);
        }
        if shared.pipeline.is_stopped() {
            return Err(WriteError::Stopped);
        }
        let attested = match member.leader() {
            Some(leader) if leader == shared.member => checkpoint_as_leader(member).await,
            Some(leader) => forward_to_leader(member, leader).await,
            None => Err(WriteError::NoLeader),
        };
        if !matches!(attested, Err(WriteError::NoLeader)) {
            return attested;
        }
        if shared.clock.monotonic_us() > until_us {
            return Err(WriteError::NoLeader);
        }
        Cfg::<RT>::sleep(RETRY_PAUSE).await;
    }
}

async fn forward_to_leader<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    leader: u64,
) -> Result<Attested, WriteError<M::Rejection>> {
    match member.peers.link(leader).call(Request::Checkpoint, &[], FORWARD_TIMEOUT).await {
        Ok((codec::Response::Attested { epoch, seq, root, digest }, _)) => {
            let checkpoint = Checkpoint { epoch: Epoch(epoch), seq: Seq(seq) };
            Ok(Attested { checkpoint, root, digest })
        }
        Ok((codec::Response::Refused, body)) => {
            Err(codec::get(&body).unwrap_or(WriteError::OutcomeUnknown))
        }
        Ok((codec::Response::NotLeader { .. }, _)) | Err(CallError::Unreachable(_)) => {
            Err(WriteError::NoLeader)
        }
        Ok(_) | Err(CallError::Lost | CallError::TimedOut) => Err(WriteError::OutcomeUnknown),
    }
}

/// Opens and attests a checkpoint on the leader.
pub(crate) async fn checkpoint_as_leader<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
) -> Result<Attested, WriteError<M::Rejection>> {
    let opened = decide(member, SystemFact::CheckpointOpened, "opened").await?;
    attest(member, opened.checkpoint).await
}

/// Attests a checkpoint that was just opened. Runs on the leader.
pub(crate) async fn attest<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    opened: Checkpoint,
) -> Result<Attested, WriteError<M::Rejection>> {
    let seq = opened.seq;
    // If a snapshot replaced that event, it is never digested here.
    let found = Cfg::<RT>::timeout(DIGEST_TIMEOUT, member.shared.digests.wait(seq)).await;
    let CheckpointDigest { root, digest } = match found {
        Ok(Ok(found)) => found,
        Ok(Err(_)) => return Err(WriteError::Stopped),
        Err(_) => return Err(WriteError::OutcomeUnknown),
    };
    decide(member, SystemFact::Checkpointed { seq, root, digest }, "attested").await?;
    Ok(Attested { checkpoint: opened, root, digest })
}

/// Appends a system fact to the log. Runs on the leader.
pub(crate) async fn decide<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    fact: SystemFact,
    label: &str,
) -> Result<CommandResponse<M>, WriteError<M::Rejection>> {
    match member.decide(Box::new(M::system(fact, command_id(member, label))), None).await {
        // This member has just lost leadership, and the new leader accepts no system facts from
        // others.
        Err(WriteError::NotAllowed { .. }) => Err(WriteError::NoLeader),
        decided => decided,
    }
}

/// Opens checkpoints periodically while this member is the leader.
pub(crate) async fn run_periodic_checkpoints<M: StateMachine, RT: AsyncRuntime>(
    member: Weak<RunningMember<M, RT>>,
    interval: Duration,
) {
    let Some(mut halt) = member.upgrade().map(|member| member.shared.halt()) else { return };
    while !*halt.borrow_watched() {
        if let Select2::First(_) =
            Cfg::<RT>::select2(halt.changed(), Cfg::<RT>::sleep(interval)).await
        {
            return;
        }
        let Some(member) = member.upgrade() else { return };
        // The newest checkpoint is always followed by the event that attests it.
        let unchanged_seq = member.shared.digests.newest().map_or(0, |newest| newest.0 + 1);
        let due = member.shared.head().seq.0 > unchanged_seq;
        if due
            && member.shared.pipeline.writable()
            && let Err(error) = checkpoint_as_leader(&member).await
        {
            tracing::warn!(code = error.code(), "checkpoint failed; retrying later");
        }
    }
}

/// The ID of an internal command: unique, but deterministic in a simulation.
fn command_id<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    label: &str,
) -> [u8; 16] {
    let (head, shared) = (member.shared.head(), &member.shared);
    let hash = Sha256::new()
        .chain_update(label)
        .chain_update(head.epoch.0)
        .chain_update(head.root)
        .chain_update(shared.member.to_le_bytes())
        .chain_update(shared.clock.monotonic_us().to_le_bytes())
        .chain_update(shared.clock.wall_ms().to_le_bytes())
        .finalize();
    hash.first_chunk().copied().unwrap_or_default()
}
