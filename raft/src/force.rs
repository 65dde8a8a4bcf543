//! Forces a new cluster from one member's data after the old cluster has permanently lost its
//! quorum.
//!
//! ```text
//! … last entry of the old epoch, committed or not │ membership: only this member │ EpochBegun{previous}, in a new epoch
//! ```
//! The log continues with the same numbers, tree and history. Two entries and a vote in a later
//! term are appended while no member has the directory open. Entries that others acknowledged but
//! this member lacks are lost. Members of the old cluster have a different epoch, so the handshake
//! rejects them and their entries never apply here.

use crate::disk::{Files, Lane, on_disk};
use crate::error::OpenError;
use crate::head::Members;
use crate::options::Options;
use crate::recovery::{Recovered, RecoveryParams, recover};
use crate::status::Stats;
use crate::store::log::await_durable;
use crate::store::{fork_marker, regressed};
use crate::types::{Entry, Frame, Leader, LeaderId, LogId, Payload, Vote};
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::log::EntryWriter;
use cvlan_base::machine::{Context, StateMachine, SystemFact};
use openraft::{AsyncRuntime, BasicNode, EntryPayload};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The directory's state before any change, including uncommitted entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forced {
    pub epoch: Epoch,
    /// The last event.
    pub seq: Seq,
    /// Time of that event, in milliseconds since 1970 (UTC).
    pub time_ms: u64,
    /// The members of the old cluster.
    pub members: Members,
    /// True if the new cluster was created.
    pub done: bool,
}

/// Makes `options.member` the only member of a new cluster in epoch `to`, if the log's epoch is
/// `from`. No member may have the directory open. The change is durable on return. Until then the
/// old log is unchanged, except that a newer snapshot may be recorded in it, as at any start.
pub async fn force_new_cluster<M: StateMachine, RT: AsyncRuntime>(
    options: &Options<M>,
    from: Option<Epoch>,
    to: Epoch,
) -> Result<Forced, OpenError> {
    let recovered = recovered::<M, RT>(options).await?;
    let should_force = from == Some(recovered.replay.head.epoch);
    epoch_begin::<M, RT>(options, recovered, should_force.then_some(to)).await
}

/// Recovers a data directory with its whole log, committed or not.
pub(crate) async fn recovered<M: StateMachine, RT: AsyncRuntime>(
    options: &Options<M>,
) -> Result<Recovered<M>, OpenError> {
    let disk = &options.disk;
    let dir = RecoveryParams {
        member: options.member,
        disk: disk.clone(),
        clock: options.clock.clone(),
        stats: Arc::new(Stats::default()),
        limits: options.limits.clone().clamped(),
        faults: options.faults,
        include_uncommitted: true,
    };
    let recovered = on_disk::<RT, _>(disk, Lane::Log, move |files| recover::<M>(files, dir)).await;
    let recovered = recovered.map_err(OpenError::io("recovering"))??;
    // No running member would retry, so a write on a full disk must fail.
    recovered.wal.abort_waiting_write();
    Ok(recovered)
}

/// Starts epoch `to` after the existing log, with only this member. Without `to`, only reports the
/// current state.
pub(crate) async fn epoch_begin<M: StateMachine, RT: AsyncRuntime>(
    options: &Options<M>,
    recovered: Recovered<M>,
    to: Option<Epoch>,
) -> Result<Forced, OpenError> {
    if to.is_some() {
        recovered.repair::<RT>().await?;
    }
    let (head, wal) = (recovered.replay.head, recovered.wal);
    let found = Forced {
        epoch: head.epoch,
        seq: head.seq,
        time_ms: head.time_ms,
        members: Members::clone(&head.members),
        done: false,
    };
    let marks = wal.marks();
    let Some((last, to)) = marks.last.max(marks.purged).zip(to) else {
        close_log::<RT>(options, &wal).await?;
        return Ok(found);
    };

    let fact = SystemFact::EpochBegun { previous: head.epoch, member: options.member };
    let id = Sha256::new().chain_update("epoch").chain_update(to.0).finalize();
    let id = id.first_chunk().copied().unwrap_or_default();
    let (clock_ms, next_seq) = (options.clock.wall_ms(), Seq(head.seq.0 + 1));
    let time_ms = head.time_ms.max(clock_ms);
    let (level, known_level) = (head.feature_level, options.limits.known_level::<M>());
    let context =
        Context { epoch: to, next_seq, time_ms, clock_ms, level, supported_level: known_level };
    let rejected = |error: M::Rejection| {
        OpenError::Raft(format!("the state machine rejected the new epoch: {error}"))
    };
    let events = M::decide(&head.state, &context, &M::system(fact, id)).map_err(rejected)?;
    let mut entry = EntryWriter::new(to, context.next_seq, head.root, events.len(), 0);
    for event in &events {
        entry.push(|out| M::encode(event, out));
    }
    let frame = Frame(entry.finish().0);

    let voted = marks.vote.map_or(0, |vote| vote.leader_id.term);
    let leader_id = LeaderId { term: voted.max(last.leader_id.term) + 1, node_id: options.member };
    let at = |index: u64| LogId { leader_id: Leader::from(leader_id), index };
    let entries = [
        Entry { log_id: at(last.index + 1), payload: single_member(options)? },
        Entry { log_id: at(last.index + 2), payload: EntryPayload::Normal(frame) },
    ];
    let writing = || OpenError::io("starting a new epoch");
    let unmark = |files: &dyn Files| {
        let names = files.list("log")?;
        fork_marker::remove(files, &names)?;
        regressed::unmark(files, &names)
    };
    let unmarked = on_disk::<RT, _>(&options.disk, Lane::Work, unmark).await;
    unmarked.and_then(|unmarked| unmarked).map_err(writing())?;
    // One block makes both entries atomic.
    await_durable::<RT>(|done| wal.append(entries, done)).await.map_err(writing())?;
    wal.committed(Some(at(last.index + 2)));
    await_durable::<RT>(|done| wal.vote(&Vote { leader_id, committed: true }, done))
        .await
        .map_err(writing())?;
    close_log::<RT>(options, &wal).await?;
    Ok(Forced { done: true, ..found })
}

/// A membership with only this member.
pub(crate) fn single_member(options: &Options<impl StateMachine>) -> Result<Payload, OpenError> {
    let address = BasicNode::new(options.address.clone());
    let single_member = BTreeSet::from([options.member]);
    let membership =
        openraft::Membership::new(vec![single_member], BTreeMap::from([(options.member, address)]));
    membership.map(EntryPayload::Membership).map_err(|error| OpenError::Raft(error.to_string()))
}

/// Waits for the log to close and for its pending disk jobs.
pub(crate) async fn close_log<RT: AsyncRuntime>(
    options: &Options<impl StateMachine>,
    wal: &Arc<crate::store::wal::Wal>,
) -> Result<(), OpenError> {
    let closing = || OpenError::io("closing the log");
    let closed = await_durable::<RT>(|done| {
        wal.close(done);
        Ok(())
    });
    closed.await.map_err(closing())?;
    on_disk::<RT, _>(&options.disk, Lane::Work, |_| ()).await.map_err(closing())
}
