//! Why a member of the cluster does not open its log, and what to do about it.

use crate::cluster::bootstrap::BootstrapError;
use crate::cluster::join::JoinError;
use crate::cluster::restore::RestoreError;
use crate::cluster::runtime::{FIRST_STATE, WRITABLE};
use crate::security::ca::CaError;
use crate::security::identity::IdentityError;
use crate::security::key_files::KeysError;
use cvlan_core::released_text::NO_NEW_CLUSTER;
use cvlan_raft::OpenError;

/// Why a member does not open its log.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The log's folder.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Keys, CA, first entry.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// It could not become a member.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// A new folder, --join, and no token.
    #[error("--join needs --join-token: `cvlanctl cluster add NAME` makes one")]
    NoToken,
    /// A new folder, no --join-token, and a controller at an address of --found-unless.
    #[error("this folder is empty, but a controller answers at {0}: {NO_NEW_CLUSTER} beside it")]
    OthersThere(String),
    /// A join was begun in this folder and did not finish.
    #[error("this folder has begun to join a cluster, and has not finished")]
    Joining,
    /// A rebuild was begun in this folder and did not finish.
    #[error("a rebuild of this folder was begun, and has not finished")]
    Rebuilding,
    /// A restore was begun in this folder and did not finish.
    #[error(
        "a restore into this folder was begun, and has not finished: its controller is not whole"
    )]
    Restoring,
    /// The folder could not be searched for an unfinished restore.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// What the member proves itself with.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No other member sent the log.
    #[error("no member sent the log within {} s", FIRST_STATE.as_secs())]
    NoState,
    /// The folder's keys are of a member whose log is missing.
    #[error("this member's log is gone; one that forgot how it voted must not vote again")]
    Lost,
    /// It was removed from the cluster.
    #[error("this member was removed from the cluster")]
    Removed,
    /// The views' file.
    #[error("views.db: {0}")]
    Views(#[from] cvlan_projections::Error),
    /// A thread could not be started.
    #[error("{0}")]
    Setup(String),
    /// The log is there but takes no commands.
    #[error("the log takes no commands after {} s", WRITABLE.as_secs())]
    NotWritable,
}

impl From<KeysError> for RuntimeError {
    fn from(e: KeysError) -> Self {
        Self::Bootstrap(e.into())
    }
}

impl From<CaError> for RuntimeError {
    fn from(e: CaError) -> Self {
        Self::Bootstrap(e.into())
    }
}

impl RuntimeError {
    /// What to do about it.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Open(e) => open_hint(e),
            Self::Bootstrap(e) => e.hint(),
            Self::Join(e) => e.hint(),
            Self::NoToken => {
                "run that on a machine that is logged in, and give this one what it prints"
            }
            Self::OthersThere(_) => {
                "let it join that cluster again: `cvlanctl cluster remove`, then `cluster add`, and start this one with the token"
            }
            Self::Joining => {
                "start it again with the same --join-token, or use an empty --data-dir"
            }
            Self::Rebuilding => "`cvlan-api rebuild --yes` with this --data-dir finishes it",
            Self::Restoring => {
                "`cvlan-api restore` with the same backup, keys and --data-dir begins anew and finishes it; nothing else is lost"
            }
            Self::Restore(_) => "check the disk and who may read there",
            Self::Identity(e) => e.hint(),
            Self::NoState => {
                "are the other members up, and does --advertise-cluster reach this one from there?"
            }
            Self::Lost => LOST,
            Self::Removed => {
                "its --data-dir can be deleted; `cvlanctl cluster add` and an empty one make it a new member"
            }
            Self::Views(_) => "delete views.db: it is rebuilt from the log",
            Self::Setup(_) => "run with RUST_LOG=debug and look at the log",
            Self::NotWritable => {
                "`cvlan-api log stats` shows the log, and the disk has its own errors"
            }
        }
    }
}

const LOST: &str = "`cvlan-api rebuild` with this --data-dir takes it anew from the others; where there are none, restore a backup";

/// What to do about a log that does not open.
pub fn open_hint(error: &OpenError) -> &'static str {
    match error {
        OpenError::Locked { .. } => {
            "is another cvlan-api running on it? stop it, or use another --data-dir"
        }
        OpenError::Newer { .. } => "start the version that wrote it",
        OpenError::WrongMember { .. } => "use this member's own --data-dir",
        OpenError::OtherStore { .. } => {
            "leave --log-store out, or name the one that keeps it; only a new log can have another: `cvlan-api rebuild`, or a backup restored into an empty folder"
        }
        OpenError::WrongEpoch { .. } => {
            "log/ and snapshots/ were taken from different controllers; put back what belongs together"
        }
        OpenError::Lost | OpenError::Regressed => LOST,
        OpenError::Forked(_) => {
            "`cvlan-api log events --from N` prints them; \"Lost events\" in docs/cluster.md shows how to recover them and rejoin"
        }
        OpenError::Damaged { .. } | OpenError::Incomplete(_) => {
            "nothing was changed; `cvlan-api rebuild` with this --data-dir takes this member anew from the others; where there are none, restore a backup"
        }
        OpenError::Unreadable { .. } => {
            "nothing was changed; start the version that wrote it, or, where that is the one, `cvlan-api rebuild` takes this member anew from the others"
        }
        OpenError::Io { .. } => "check the disk and who may write there",
        OpenError::Raft(_) => "run with RUST_LOG=debug and look at the log",
    }
}
