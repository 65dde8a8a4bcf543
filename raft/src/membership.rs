//! Membership changes and leadership transfers. Any member accepts them, and the leader executes
//! them one at a time. Each change is idempotent, so it can be retried after a loss.
//!
//! ```text
//! learner ─► member without a vote ─► promote, once it has caught up ─► voter ─► remove ─► gone; its id never comes back
//! ```

use crate::error::MemberError;
use crate::peer::codec::{Change, Request, Response};
use crate::peer::limits::RETRY_PAUSE;
use crate::peer::link::CallError;
use crate::ping;
use crate::replica::Raft;
use crate::running_member::RunningMember;
use crate::types::{Cfg, Membership};
use cvlan_base::machine::{Sender, StateMachine};
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, BasicNode, ChangeMembers, ReadPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::AcqRel, Ordering::Relaxed, Ordering::Release};
use std::time::Duration;

/// Maximum lag, in entries, of a member that is to become a voter or the leader.
const LAG_MAX: u64 = 1_000;

/// Timeout for committing a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time within which the future quorum must accept a probe entry.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a change is retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a new leader to emerge.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum address length in bytes.
const ADDRESS_MAX: usize = 255;

/// Why a change was not executed.
pub(crate) enum ChangeError {
    /// This member is not the leader, or cannot confirm it. The value is the probable leader.
    NotLeader(Option<u64>),
    Failed(MemberError),
}

impl From<MemberError> for ChangeError {
    fn from(error: MemberError) -> Self {
        Self::Failed(error)
    }
}

/// Describes a requesting peer; `None` if the local membership does not include it.
pub(crate) fn sender<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
) -> Option<Sender> {
    let members = members(member);
    let known = members.membership().get_node(&peer).is_some();
    known.then(|| Sender { member: peer, is_voter: members.voter_ids().any(|id| id == peer) })
}

/// Returns true if the peer is a voter in the local membership, which is the newest on the leader.
pub(crate) fn votes<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
) -> bool {
    sender(member, peer).is_some_and(|sender| sender.is_voter)
}

/// Handles a change requested by another member, which must be a voter.
pub(crate) async fn handle_change<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
    change: Change,
) -> Response {
    match member.leader() {
        Some(leader) if leader == member.shared.member => {}
        leader => return Response::NotLeader { leader },
    }
    if !votes(member, peer) {
        not_allowed(member, peer, "a membership change");
        return Response::Failed(MemberError::NotAllowed(peer));
    }
    match execute_change(member, change).await {
        Ok(leader) => Response::Changed { leader },
        Err(ChangeError::NotLeader(leader)) => Response::NotLeader { leader },
        Err(ChangeError::Failed(error)) => Response::Failed(error),
    }
}

/// Logs and counts an unauthorised request from a member.
pub(crate) fn not_allowed<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
    what: &str,
) {
    tracing::warn!(
        member = peer,
        what,
        "rejected an unauthorised request from a cluster member; if this repeats, check whether \
         that controller is compromised"
    );
    member.shared.stats.not_allowed.fetch_add(1, Relaxed);
}

/// Requests a change from the leader. Returns the leader after the change.
pub(crate) async fn request_change<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    change: Change,
) -> Result<u64, MemberError> {
    let clock = &member.shared.clock;
    let until_us = clock.monotonic_us() + REQUEST_TIMEOUT.as_micros() as u64;
    // Without a leader, wait only as long as an election takes.
    let leader_us = clock.monotonic_us() + member.shared.limits.leader_wait_ms * 1000;
    let is_query = matches!(change, Change::Promotable { .. });
    let mut sent = false;
    loop {
        if member.shared.removed() {
            return Err(MemberError::Removed);
        }
        if member.shared.pipeline.is_stopped() {
            return Err(MemberError::Stopped);
        }
        let now_us = clock.monotonic_us();
        let leader = member.leader();
        if now_us > until_us || (leader.is_none() && now_us > leader_us && !sent) {
            return Err(if sent { MemberError::OutcomeUnknown } else { MemberError::NoLeader });
        }
        match leader {
            None => {}
            Some(leader) if leader == member.shared.member => {
                match execute_change(member, change.clone()).await {
                    Ok(leader) => return Ok(leader),
                    Err(ChangeError::Failed(error)) => return Err(error),
                    Err(ChangeError::NotLeader(_)) => {}
                }
            }
            Some(leader) => {
                let left = || {
                    Duration::from_micros(until_us.saturating_sub(clock.monotonic_us()))
                        .max(RETRY_PAUSE)
                };
                if let Ok(conn) = member.peers.link(leader).connected(left()).await {
                    // An older version does not support this query, but rejects a premature
                    // promotion itself.
                    if is_query && !conn.parts() {
                        return Ok(leader);
                    }
                    match conn.call(Request::Change(change.clone()), &[], left()).await {
                        Ok((Response::Changed { leader }, _)) => return Ok(leader),
                        Ok((Response::Failed(error), _)) => return Err(error),
                        Ok(_) | Err(CallError::Unreachable(_)) => {}
                        // A query changes nothing, whether or not it arrived.
                        Err(CallError::Lost | CallError::TimedOut) => sent |= !is_query,
                    }
                }
            }
        }
        Cfg::<RT>::sleep(RETRY_PAUSE).await;
    }
}

/// A guard that admits the next change when this one ends, whatever its outcome.
struct ChangeGuard<'a>(&'a AtomicBool);

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Release);
    }
}

/// Executes a change as the leader.
async fn execute_change<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    change: Change,
) -> Result<u64, ChangeError> {
    let me = member.shared.member;
    match member.leader() {
        Some(leader) if leader == me => {}
        leader => return Err(ChangeError::NotLeader(leader)),
    }
    if let Change::Remove { id } = change {
        // Check before contacting a quorum, which may be unreachable.
        check_quorum_without(member, id)?;
    }
    confirm_leadership(member).await?;
    if member.changing.swap(true, AcqRel) {
        return Err(MemberError::InProgress.into());
    }
    let _guard = ChangeGuard(&member.changing);
    if members(member).membership().get_joint_config().len() > 1 {
        finish_joint_consensus(&member.raft).await?;
    }
    let raft = &member.raft;
    let membership = members(member);
    let node = membership.membership().get_node(&change_target(&change));
    let voter = membership.voter_ids().any(|id| id == change_target(&change));
    match change {
        Change::Learner { address, .. } if address.is_empty() || address.len() > ADDRESS_MAX => {
            Err(MemberError::Address.into())
        }
        Change::Learner { address, .. } if node.is_some_and(|node| node.addr == address) => {
            await_applied(member, &membership).await
        }
        Change::Learner { id, address } if node.is_some() => {
            let nodes = BTreeMap::from([(id, BasicNode::new(address))]);
            commit(raft, ChangeMembers::SetNodes(nodes), true).await?;
            Ok(me)
        }
        Change::Learner { id, address } => {
            let nodes = BTreeMap::from([(id, BasicNode::new(address))]);
            commit(raft, ChangeMembers::AddNodes(nodes), true).await?;
            Ok(me)
        }
        Change::Promote { .. } | Change::Promotable { .. } if voter => {
            await_applied(member, &membership).await
        }
        Change::Promotable { id } => {
            promotable(member, id)?;
            Ok(me)
        }
        Change::Promote { id } => {
            promotable(member, id)?;
            if !probe_replication(member, |has| has(id)).await? {
                return Err(MemberError::Behind { id, behind: behind(member, id) }.into());
            }
            commit(raft, ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await?;
            Ok(me)
        }
        Change::Remove { .. } if node.is_none() => await_applied(member, &membership).await,
        Change::Remove { id } if !voter => {
            commit(raft, ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await?;
            Ok(me)
        }
        Change::Remove { id } => remove_voter(member, id, &membership).await,
        Change::Transfer { to } => Ok(hand_over(member, to, TRANSFER_TIMEOUT).await?),
    }
}

/// Removes a voter, if the others keep a quorum without it.
async fn remove_voter<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    id: u64,
    membership: &Membership,
) -> Result<u64, ChangeError> {
    check_quorum_without(member, id)?;
    let left: Vec<u64> = membership.voter_ids().filter(|voter| *voter != id).collect();
    let enough = |has: &dyn Fn(u64) -> bool| {
        left.iter().filter(|voter| has(**voter)).count() * 2 > left.len()
    };
    if !probe_replication(member, enough).await? {
        return Err(MemberError::Quorum(id).into());
    }
    let me = member.shared.member;
    if id == me {
        return Err(ChangeError::NotLeader(Some(hand_over(member, None, TRANSFER_TIMEOUT).await?)));
    }
    commit(&member.raft, ChangeMembers::RemoveVoters(BTreeSet::from([id])), false).await?;
    Ok(me)
}

/// Checks that a member is reachable and has nearly all of the leader's log.
fn promotable<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    id: u64,
) -> Result<(), MemberError> {
    if members(member).membership().get_node(&id).is_none() {
        return Err(MemberError::Unknown(id));
    }
    let behind = behind(member, id);
    match behind > LAG_MAX || !member.peers.is_alive(id) {
        true => Err(MemberError::Behind { id, behind }),
        false => Ok(()),
    }
}

/// Checks that the reachable voters still form a quorum without this member.
fn check_quorum_without<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    id: u64,
) -> Result<(), MemberError> {
    let (leaves, left): (Vec<u64>, Vec<u64>) =
        members(member).voter_ids().partition(|voter| *voter == id);
    let alive = left.iter().filter(|voter| member.peers.is_alive(**voter)).count();
    if !leaves.is_empty() && alive * 2 <= left.len() {
        Err(MemberError::Quorum(id))
    } else {
        Ok(())
    }
}

/// Writes a no-op entry and returns true if it reaches `enough` members in time. A ping needs no
/// disk, so a member with a full disk still responds. Once needed for a quorum, it would block all
/// writes, including further membership changes.
async fn probe_replication<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    enough: impl Fn(&dyn Fn(u64) -> bool) -> bool + Send + Sync,
) -> Result<bool, ChangeError> {
    let me = member.shared.member;
    let node =
        members(member).membership().get_node(&me).cloned().ok_or(ChangeError::NotLeader(None))?;
    let mut metrics = member.raft.data_metrics();
    let replicated = async {
        let entry =
            commit(&member.raft, ChangeMembers::SetNodes(BTreeMap::from([(me, node)])), true)
                .await?;
        loop {
            let is_replicated = {
                let now = metrics.borrow_and_update();
                let at = |id: u64| {
                    now.replication.as_ref().and_then(|all| all.get(&id).copied().flatten())
                };
                enough(&|id| id == me || at(id).is_some_and(|log_id| log_id.index >= entry))
            };
            if is_replicated || metrics.changed().await.is_err() {
                return Ok::<_, ChangeError>(is_replicated);
            }
        }
    };
    let replicated = Cfg::<RT>::timeout(PROBE_TIMEOUT, replicated).await.unwrap_or(Ok(false))?;
    // A former leader no longer receives replication progress.
    if replicated || member.leader() == Some(me) {
        Ok(replicated)
    } else {
        Err(ChangeError::NotLeader(member.leader()))
    }
}

/// Confirms leadership with a quorum, so that the local membership is current. A deposed,
/// partitioned leader would otherwise report a change as done that the cluster never saw.
///
/// It also waits for the first entry of this term to be committed. Raft refuses a change before that.
async fn confirm_leadership<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
) -> Result<(), ChangeError> {
    let read = member.raft.ensure_linearizable(ReadPolicy::ReadIndex);
    match Cfg::<RT>::timeout(CHANGE_TIMEOUT, read).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::Fatal(_))) => Err(MemberError::Stopped.into()),
        Ok(Err(RaftError::APIError(_))) | Err(_) => Err(ChangeError::NotLeader(None)),
    }
}

/// The member that a change concerns; 0 if there is none.
fn change_target(change: &Change) -> u64 {
    match change {
        Change::Learner { id, .. }
        | Change::Promote { id }
        | Change::Remove { id }
        | Change::Promotable { id } => *id,
        Change::Transfer { to } => to.unwrap_or_default(),
    }
}

/// The effective membership, committed or not.
fn members<M: StateMachine, RT: AsyncRuntime>(member: &RunningMember<M, RT>) -> Membership {
    Membership::clone(&member.raft.server_metrics().borrow_watched().membership_config)
}

/// Number of the leader's entries that a member is not known to have.
fn behind<M: StateMachine, RT: AsyncRuntime>(member: &RunningMember<M, RT>, id: u64) -> u64 {
    let metrics = member.raft.data_metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log.map_or(0, |id| id.index + 1);
    let matched = metrics
        .replication
        .as_ref()
        .and_then(|replication| replication.get(&id).copied().flatten());
    last.saturating_sub(matched.map_or(0, |id| id.index + 1))
}

/// A leader of version 0.7 or earlier changes the voters in two steps. If it is lost between them,
/// the log ends with the joint configuration, which needs a majority of both sets. The next leader
/// takes the second step (Raft dissertation, section 4.3).
pub(crate) async fn finish_joint_consensus<M: StateMachine, RT: AsyncRuntime>(
    raft: &Raft<M, RT>,
) -> Result<(), ChangeError> {
    commit(raft, ChangeMembers::AddVoterIds(BTreeSet::new()), true).await.map(drop)
}

/// Completes a change that is already in effect, once its membership is applied.
async fn await_applied<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    membership: &Membership,
) -> Result<u64, ChangeError> {
    let index = membership.log_id().as_ref().map(|id| id.index);
    let applied =
        member.raft.wait(Some(CHANGE_TIMEOUT)).applied_index_at_least(index, "membership").await;
    match applied {
        Ok(_) if members(member).log_id() == membership.log_id() => Ok(member.shared.member),
        _ => Err(MemberError::OutcomeUnknown.into()),
    }
}

/// Commits a membership change and returns the entry's index.
async fn commit<M: StateMachine, RT: AsyncRuntime>(
    raft: &Raft<M, RT>,
    change: ChangeMembers<u64, BasicNode>,
    retain: bool,
) -> Result<u64, ChangeError> {
    let changed = Cfg::<RT>::timeout(CHANGE_TIMEOUT, raft.change_membership(change, retain)).await;
    let error = match changed {
        Ok(Ok(done)) => return Ok(done.log_id.index),
        Ok(Err(RaftError::APIError(error))) => error,
        Ok(Err(RaftError::Fatal(_))) => return Err(MemberError::Stopped.into()),
        Err(_) => return Err(MemberError::OutcomeUnknown.into()),
    };
    Err(match error {
        ClientWriteError::ForwardToLeader(forward) => ChangeError::NotLeader(forward.leader_id),
        ClientWriteError::LogEntryDiscarded(_) => MemberError::OutcomeUnknown.into(),
        ClientWriteError::ChangeMembershipError(error) => match error {
            ChangeMembershipError::LearnerNotFound(missing) => {
                MemberError::Unknown(missing.node_id).into()
            }
            error => {
                tracing::info!(%error, "a membership change was temporarily rejected");
                MemberError::InProgress.into()
            }
        },
        ClientWriteError::PreconditionFailed(_) => MemberError::InProgress.into(),
    })
}

/// Returns true if this member is the leader and another voter is reachable.
pub(crate) fn can_hand_over<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
) -> bool {
    let me = member.shared.member;
    member.leader() == Some(me)
        && member.raft.voter_ids().any(|id| id != me && member.peers.is_alive(id))
}

/// Transfers leadership to the given voter, or to the most caught-up reachable one. Returns the new
/// leader.
///
/// Once the transfer starts, this leader accepts no writes and sends no heartbeats, and its
/// followers may vote for others. If the target dies, an up-to-date voter is elected within
/// about one election timeout. The target is therefore pinged first.
pub(crate) async fn hand_over<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    to: Option<u64>,
    limit: Duration,
) -> Result<u64, MemberError> {
    let me = member.shared.member;
    let voters: BTreeSet<u64> = members(member).voter_ids().collect();
    let to = match to {
        Some(to) if !voters.contains(&to) => return Err(MemberError::NotVoter(to)),
        Some(to) => to,
        None => {
            let others =
                voters.iter().copied().filter(|id| *id != me && member.peers.is_alive(*id));
            others.min_by_key(|id| behind(member, *id)).ok_or(MemberError::Quorum(me))?
        }
    };
    if to == me {
        return Ok(me);
    }
    let behind = behind(member, to);
    if behind > LAG_MAX
        || !member.peers.is_alive(to)
        || !ping::is_reachable(&member.peers, to).await
    {
        return Err(MemberError::Behind { id: to, behind });
    }
    let mut metrics = member.raft.server_metrics();
    member.raft.trigger().transfer_leader(to).await.map_err(|_| MemberError::Stopped)?;
    let new_leader = async {
        loop {
            let leader = metrics.borrow_and_update().current_leader;
            if let Some(leader) = leader.filter(|leader| *leader != me) {
                return Ok(leader);
            }
            metrics.changed().await.map_err(|_| MemberError::Stopped)?;
        }
    };
    match Cfg::<RT>::select2(new_leader, Cfg::<RT>::sleep(limit)).await {
        Select2::First(new_leader) => new_leader,
        Select2::Second(()) => Err(MemberError::TimedOut),
    }
}
