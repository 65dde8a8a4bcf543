//! `--force-new-cluster[=EPOCH]`: this member goes on alone, because a majority of the others is
//! lost for good. Without the epoch it only says what that would mean. With it, it is done once:
//! the epoch is then another one.

use crate::base::clock::now_ms;
use crate::base::random::uuid;
use crate::cluster::runtime::Opening;
use crate::cluster::runtime_error::open_hint;
use crate::security::key_files::{Identity, KeysError};
use cvlan_core::Rules;
use cvlan_core::id::Epoch;
use cvlan_raft::{Forced, OpenError, force_new_cluster};
use openraft_rt_tokio::TokioRuntime;

/// What was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    /// To know what it would mean.
    Look,
    /// To go on alone, if the log is one of this epoch.
    Leave(Epoch),
}

/// Why a member does not go on alone.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// What going on alone means, or why it is refused.
    #[error("{0}")]
    Refused(String),
    /// There is no log to go on with.
    #[error("--force-new-cluster: this folder has no log of a cluster yet")]
    NoLog,
    /// The member follows, and so it has no keys to go on with.
    #[error("--force-new-cluster: this member never voted, and does not have the cluster's keys")]
    NoKeys,
    /// The log's folder.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// keys/ cannot be written.
    #[error(transparent)]
    Keys(#[from] KeysError),
}

impl ForceError {
    /// What to do about it.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Refused(_) => {
                "where a majority can still be started, start it instead: then nothing is lost"
            }
            Self::NoLog => "use it on a member of the cluster whose majority is lost",
            Self::NoKeys => {
                "use it on a member that votes, or put cluster and ca.key of one that did into this member's keys/"
            }
            Self::Open(e) => open_hint(e),
            Self::Keys(_) => "check the disk and who may write there",
        }
    }
}

/// Does it, before the log is opened.
pub async fn force(asked: Force, opening: &Opening) -> Result<(), ForceError> {
    let Opening { keys, raft, .. } = opening;
    let identity = opening.identity.filter(|identity| identity.settled);
    let identity = identity.ok_or(ForceError::NoLog)?;
    if opening.cluster_keys.get().is_none() {
        return Err(ForceError::NoKeys);
    }
    let from = match asked {
        Force::Look => None,
        Force::Leave(epoch) => Some(epoch),
    };
    let to = Epoch(uuid().into_bytes());
    let found = force_new_cluster::<Rules, TokioRuntime>(raft, from, to).await?;
    let others = others(&found, raft.member);
    let now = match asked {
        Force::Leave(epoch) if identity.left == Some(epoch) && identity.epoch == found.epoch => {
            tracing::warn!("--force-new-cluster={epoch} was carried out before: leave it out");
            return Ok(());
        }
        _ if others.is_empty() => {
            tracing::warn!(epoch = %found.epoch, "this member is the only one already: --force-new-cluster does nothing");
            found.epoch
        }
        Force::Look => return Err(ForceError::Refused(meaning(&found, raft.member, &others))),
        Force::Leave(_) if found.done => {
            let (seq, left) = (found.seq.0, found.epoch);
            tracing::warn!(member = raft.member, seq, %left, epoch = %to, "A NEW CLUSTER: this member goes on alone; {others} cannot come back");
            to
        }
        Force::Leave(epoch) if identity.epoch != epoch => {
            return Err(ForceError::Refused(format!(
                "--force-new-cluster={epoch} is of another log: this one is of epoch {}",
                found.epoch
            )));
        }
        // The process ended between the log and what follows.
        Force::Leave(_) => found.epoch,
    };
    if identity.epoch != now {
        keys.restored_write(now_ms())?;
        keys.identity_write(&Identity { epoch: now, left: from, ..identity })?;
    }
    Ok(())
}

fn others(found: &Forced, member: u64) -> String {
    let others = found.members.addresses.iter().filter(|(id, _)| **id != member);
    let others: Vec<String> =
        others.map(|(id, address)| format!("member {id} at {address}")).collect();
    others.join(", ")
}

fn meaning(found: &Forced, member: u64, others: &str) -> String {
    format!(
        "--force-new-cluster makes this member ({member}) the only one of a new cluster, for good: it has events up to {}; \
         what only the others have ({others}) is lost, and none of them can come back. To go on: \
         --force-new-cluster={}",
        found.seq, found.epoch
    )
}
