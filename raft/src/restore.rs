//! Restores a log from a backup's entries into an empty directory, and starts a new epoch after
//! them.
//!
//! ```text
//! a state, if needed │ entries and memberships as they were │ membership: only this member │ EpochBegun{previous}, in a new epoch
//! ```
//! A base state is installed as a snapshot at entry 0. The entries after it must yield the digests
//! that the log attests. Such a backup is therefore replayed twice: once to restore it, once to
//! verify it. The log keeps its sequence numbers, Merkle tree and history. Members of the old
//! cluster cannot rejoin on their own. Clients with a checkpoint of the old epoch start over.

use crate::base_snapshot::BaseSnapshot;
use crate::disk::{Files, Lane, on_disk};
use crate::error::{OpenError, VerifyError};
use crate::force::{Forced, close_log, epoch_begin, recovered};
use crate::head::{Head, Members};
use crate::options::Options;
use crate::store::log::await_durable;
use crate::store::snapshot::{self, Snapshot};
use crate::tree;
use crate::types::{Entry, Frame, Leader, LeaderId, LogId, Payload, SnapshotMeta, Vote};
use crate::verify::verify_dir;
use bytes::Bytes;
use cvlan_base::id::Epoch;
use cvlan_base::machine::StateMachine;
use openraft::{AsyncRuntime, BasicNode, EntryPayload, StoredMembership};
use std::collections::BTreeMap;
use std::io;

/// A record of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// An entry with events, verbatim.
    Frame(Bytes),
    /// The membership from this point on.
    Members(Members),
}

fn membership(Members { voters, addresses }: Members) -> Result<Payload, OpenError> {
    let nodes: BTreeMap<u64, BasicNode> =
        addresses.into_iter().map(|(id, at)| (id, BasicNode::new(at))).collect();
    let membership = openraft::Membership::new(voters, nodes);
    membership.map(EntryPayload::Membership).map_err(|error| OpenError::Raft(error.to_string()))
}

/// Bytes written and synced per batch.
const WRITE_BATCH_BYTES: usize = 1 << 20;

/// Writes the records from `next` to a new log, in order, after `base`. Then starts epoch `to` with
/// `options.member` as the only member. `fits` validates the resulting state. The log is durable on
/// success; after an error the directory is unusable.
pub async fn restore<M: StateMachine, RT: AsyncRuntime>(
    options: &Options<M>,
    base: Option<BaseSnapshot>,
    mut next: impl FnMut() -> io::Result<Option<Restored>>,
    fits: impl FnOnce(&M::State) -> Result<(), String>,
    to: Epoch,
) -> Result<Forced, OpenError> {
    let empty = recovered::<M, RT>(options).await?;
    let wal = empty.wal;
    if wal.marks().last.is_some() {
        close_log::<RT>(options, &wal).await?;
        return Err(OpenError::Incomplete(
            "a backup must be restored into an empty directory, but this one contains a log".into(),
        ));
    }
    let leader_id = LeaderId { term: 1, node_id: options.member };
    let at = |index: u64| LogId { leader_id: Leader::from(leader_id), index };
    let writing = || OpenError::io("writing the log");
    let (mut batch, mut next_index, mut bytes) = (Vec::new(), 0, 0);
    let has_base = base.is_some();
    if let Some(base) = base {
        install_base_state::<M, RT>(options, base.head::<M>()?, at(0)).await?;
        await_durable::<RT>(|done| wal.purge(at(0), done)).await.map_err(writing())?;
        next_index = 1;
    }
    loop {
        let record = next().map_err(OpenError::io("reading the backup"))?;
        let end = record.is_none();
        let payload = match record {
            None => None,
            Some(Restored::Frame(frame)) => {
                bytes += frame.len();
                Some(EntryPayload::Normal(Frame(frame)))
            }
            Some(Restored::Members(members)) => Some(membership(members)?),
        };
        if let Some(payload) = payload {
            batch.push(Entry { log_id: at(next_index), payload });
            next_index += 1;
        }
        if end || bytes >= WRITE_BATCH_BYTES {
            let entries = std::mem::take(&mut batch);
            await_durable::<RT>(|done| wal.append(entries, done)).await.map_err(writing())?;
            bytes = 0;
        }
        if end {
            break;
        }
    }
    let Some(last) = next_index.checked_sub(1) else {
        close_log::<RT>(options, &wal).await?;
        return Err(OpenError::Incomplete("the backup is empty".into()));
    };
    wal.committed(Some(at(last)));
    await_durable::<RT>(|done| wal.vote(&Vote { leader_id, committed: true }, done))
        .await
        .map_err(writing())?;
    close_log::<RT>(options, &wal).await?;
    drop(wal);
    if has_base {
        verify_base_state::<M, RT>(options).await?;
    }
    let written = recovered::<M, RT>(options).await?;
    if let Err(why) = fits(&written.replay.head.state) {
        close_log::<RT>(options, &written.wal).await?;
        return Err(OpenError::Incomplete(why));
    }
    epoch_begin::<M, RT>(options, written, Some(to)).await
}

/// Installs a base state as the snapshot at entry `at`.
async fn install_base_state<M: StateMachine, RT: AsyncRuntime>(
    options: &Options<M>,
    head: Head<M::State>,
    at: LogId,
) -> Result<(), OpenError> {
    let EntryPayload::Membership(membership) = membership(Members::clone(&head.members))? else {
        return Err(OpenError::Incomplete("the state has no members".into()));
    };
    let meta = SnapshotMeta {
        last_log_id: Some(at),
        last_membership: StoredMembership::new(Some(at), membership),
    };
    let snapshot = Snapshot { meta, skipped: Vec::new(), head };
    let job = move |files: &dyn Files| {
        tree::write_base(files, &snapshot.head.tree)?;
        snapshot::write::<M>(files, &snapshot)
    };
    let written = on_disk::<RT, _>(&options.disk, Lane::Work, job).await;
    written.and_then(|written| written).map_err(OpenError::io("writing the state"))
}

/// Verifies the directory's base state against the checkpoints in its log.
async fn verify_base_state<M: StateMachine, RT: AsyncRuntime>(
    options: &Options<M>,
) -> Result<(), OpenError> {
    let refused = |why: String| {
        OpenError::Incomplete(format!("the backup's base state does not match its log: {why}"))
    };
    match verify_dir::<M, RT>(options.disk.clone()).await {
        Ok(report) if report.checkpoints.is_empty() => {
            Err(refused("no later checkpoint attests it".into()))
        }
        Ok(_) => Ok(()),
        Err(VerifyError::Open(error)) => Err(error),
        Err(error) => Err(refused(error.to_string())),
    }
}
