//! `--force-new-cluster[=EPOCH]`: turns this member into a single-member cluster after quorum is
//! permanently lost, or after machines have left its epoch. Without the epoch, it only explains the consequences. With it, it takes effect
//! once, because the epoch then changes.

use crate::base::clock::now_ms;
use crate::base::random::bytes;
use crate::cluster::runtime::PreparedMember;
use crate::cluster::runtime_error::open_hint;
use crate::security::key_files::{Identity, KeysError};
use cvlan_core::Rules;
use cvlan_core::id::Epoch;
use cvlan_raft::{Forced, OpenError, force_new_cluster};
use openraft_rt_tokio::TokioRuntime;
use std::str::FromStr;

/// The requested action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    /// Only explain the consequences.
    DryRun,
    /// Form a new cluster, if the log has this epoch.
    Apply(LeftEpoch),
}

/// `EPOCH`, or `EPOCH@TIME` from an agent's refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeftEpoch {
    pub epoch: Epoch,
    /// The time of the epoch that the agent follows. The new epoch is later, whichever clock was wrong.
    pub left_ms: u64,
}

impl FromStr for LeftEpoch {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (epoch, time) = text.split_once('@').unwrap_or((text, "0"));
        let left_ms = time.parse().ok().filter(|ms| *ms < Epoch::TIME_MAX_MS / 2);
        let parsed = epoch.parse().ok().zip(left_ms);
        let (epoch, left_ms) = parsed.ok_or("copy EPOCH@TIME from a machine's refusal")?;
        Ok(Self { epoch, left_ms })
    }
}

/// Why a new cluster was not forced.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// The consequences, or the reason for the rejection.
    #[error("{0}")]
    Rejected(String),
    /// There is no log to continue from.
    #[error("--force-new-cluster: this data directory has no cluster log yet")]
    NoLog,
    /// This member is a learner, so it lacks the cluster's keys.
    #[error(
        "--force-new-cluster: this member has never been a voter, and does not have the \
         cluster's keys"
    )]
    NoKeys,
    /// The log's directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// keys/ cannot be written.
    #[error(transparent)]
    Keys(#[from] KeysError),
}

impl ForceError {
    /// Returns the remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Rejected(_) => {
                "if a majority of the voters can still be started, start them instead, and no \
                 data is lost"
            }
            Self::NoLog => "use it on a member of the cluster that has lost quorum",
            Self::NoKeys => {
                "use it on a voter, or copy the files cluster and ca.key from a voter into this member's keys/"
            }
            Self::Open(e) => open_hint(e),
            Self::Keys(_) => "check the disk and its write permissions",
        }
    }
}

/// Forces a new cluster. Must run before the log is opened.
pub async fn force(action: Force, opening: &PreparedMember) -> Result<(), ForceError> {
    let PreparedMember { keys, raft, .. } = opening;
    let identity = opening.identity.filter(|identity| identity.settled);
    let identity = identity.ok_or(ForceError::NoLog)?;
    if opening.cluster_keys.get().is_none() {
        return Err(ForceError::NoKeys);
    }
    let (from, left_ms) = match action {
        Force::DryRun => (None, 0),
        Force::Apply(left) => (Some(left.epoch), left.left_ms),
    };
    let to = identity.epoch.successor(bytes(), now_ms().max(left_ms + 1));
    let found = force_new_cluster::<Rules, TokioRuntime>(raft, from, to).await?;
    let others = others(&found, raft.member);
    let current_epoch = match from {
        Some(epoch) if identity.left == Some(epoch) && identity.epoch == found.epoch => {
            tracing::warn!("--force-new-cluster={epoch} has already been applied; remove the flag");
            return Ok(());
        }
        Some(_) if found.done => {
            let (seq, left) = (found.seq.0, found.epoch);
            tracing::warn!(member = raft.member, seq, %left, epoch = %to, removed = others, "FORCED A NEW CLUSTER: this is now the only member, and no other can rejoin");
            to
        }
        _ if others.is_empty() => {
            tracing::warn!(epoch = %found.epoch, "this is already the only cluster member; --force-new-cluster has no effect without this epoch as its value");
            found.epoch
        }
        None => {
            return Err(ForceError::Rejected(describe_consequences(&found, raft.member, &others)));
        }
        Some(epoch) if identity.epoch != epoch => {
            return Err(ForceError::Rejected(format!(
                "--force-new-cluster={epoch} is for another log; this log has epoch {}. Omit the \
                 value to see what would happen to this log",
                found.epoch
            )));
        }
        // An earlier run exited after changing the log, but before updating keys/.
        Some(_) => found.epoch,
    };
    if identity.epoch != current_epoch {
        keys.restored_write(now_ms())?;
        keys.identity_write(&Identity { epoch: current_epoch, left: from, ..identity })?;
    }
    Ok(())
}

fn others(found: &Forced, member: u64) -> String {
    let others = found.members.addresses.iter().filter(|(id, _)| **id != member);
    let others: Vec<String> =
        others.map(|(id, address)| format!("member {id} at {address}")).collect();
    others.join(", ")
}

fn describe_consequences(found: &Forced, member: u64, others: &str) -> String {
    format!(
        "--force-new-cluster permanently makes this member ({member}) the only member of a new \
         cluster. Its log ends at event {}. The other members ({others}) cannot rejoin, and \
         events that only they have will be lost. To proceed, use --force-new-cluster={}",
        found.seq, found.epoch
    )
}
