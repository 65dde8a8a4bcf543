//! Errors that prevent a cluster member from opening its log, and their remedies.

use crate::cluster::bootstrap::BootstrapError;
use crate::cluster::join::JoinError;
use crate::cluster::restore::RestoreError;
use crate::cluster::runtime::{FIRST_STATE_TIMEOUT, WRITABLE_TIMEOUT};
use crate::security::ca::CaError;
use crate::security::identity::IdentityError;
use crate::security::key_files::KeysError;
use cvlan_core::released_text::NO_NEW_CLUSTER;
use cvlan_raft::OpenError;

/// Why a member cannot open its log.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The log's directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Bootstrapping the keys, the CA or the first entry failed.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// Joining the cluster failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// A new directory with --join, but no token.
    #[error("--join requires --join-token: create one with `cvlanctl cluster add NAME`")]
    NoToken,
    /// A new directory without --join-token, while a controller responds at a --found-unless
    /// address.
    #[error(
        "this data directory is empty, but a controller responds at {0}: {NO_NEW_CLUSTER} beside \
         it"
    )]
    OtherControllerRunning(String),
    /// A join was started in this directory but not finished.
    #[error("the data directory has an unfinished cluster join")]
    Joining,
    /// A rebuild was started in this directory but not finished.
    #[error("the data directory has an unfinished rebuild")]
    Rebuilding,
    /// A restore was started in this directory but not finished.
    #[error("the data directory has an unfinished restore, so its data is incomplete")]
    Restoring,
    /// The directory could not be checked for an unfinished restore.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The member's key or certificate is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No other member sent the log.
    #[error("no member sent the log within {} s", FIRST_STATE_TIMEOUT.as_secs())]
    NoState,
    /// The directory has a member's keys, but its log is missing.
    #[error(
        "this member's log is missing, along with its record of Raft votes, so it must not vote \
         again"
    )]
    LogLost,
    /// It was removed from the cluster.
    #[error("this member was removed from the cluster")]
    Removed,
    /// The views database cannot be opened.
    #[error("views.db: {0}")]
    Views(#[from] cvlan_projections::Error),
    /// A thread could not be started.
    #[error("{0}")]
    Setup(String),
    /// The log is open but accepts no commands.
    #[error("the log did not become writable within {} s", WRITABLE_TIMEOUT.as_secs())]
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
    /// Returns the remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Open(e) => open_hint(e),
            Self::Bootstrap(e) => e.hint(),
            Self::Join(e) => e.hint(),
            Self::NoToken => {
                "run that command on a host where cvlanctl is logged in, and pass the token to \
                 this controller"
            }
            Self::OtherControllerRunning(_) => {
                "rejoin that cluster: run `cvlanctl cluster remove NAME`, then `cvlanctl cluster \
                 add NAME`, and start this controller with the new join token"
            }
            Self::Joining => {
                "start it again with the same --join-token, or use an empty --data-dir"
            }
            Self::Rebuilding => "run `cvlan-api rebuild --yes` with this --data-dir to finish it",
            Self::Restoring => {
                "run `cvlan-api restore` again with the same backup, keys and --data-dir; it \
                 starts over, and no other data is lost"
            }
            Self::Restore(_) => "check the disk and the read permissions",
            Self::Identity(e) => e.hint(),
            Self::NoState => {
                "check that the other members are up, and that they can reach this member's \
                 --advertise-cluster address"
            }
            Self::LogLost => LOG_LOST_HINT,
            Self::Removed => {
                "its --data-dir can be deleted; to rejoin as a new member, use `cvlanctl cluster \
                 add` and an empty directory"
            }
            Self::Views(_) => "delete views.db: it is rebuilt from the log",
            Self::Setup(_) => "run with RUST_LOG=debug and check the log output",
            Self::NotWritable => {
                "inspect the log with `cvlan-api log stats`, and check the disk for errors"
            }
        }
    }
}

const LOG_LOST_HINT: &str = "run `cvlan-api rebuild` with this --data-dir to re-create it from the other members; if \
     there are none, restore a backup";

/// Returns the remedy for a log that cannot be opened.
pub fn open_hint(error: &OpenError) -> &'static str {
    match error {
        OpenError::Locked { .. } => {
            "is another cvlan-api running on it? stop it, or use another --data-dir"
        }
        OpenError::Newer { .. } => "start the version that wrote it",
        OpenError::WrongMember { .. } => "use this member's own --data-dir",
        OpenError::OtherStore { .. } => {
            "omit --log-store, or specify the store that holds the log; changing it requires a \
             new log: run `cvlan-api rebuild`, or restore a backup into an empty directory"
        }
        OpenError::WrongEpoch { .. } => {
            "log/ and snapshots/ come from different controllers; restore a matching pair"
        }
        OpenError::Lost | OpenError::Regressed => LOG_LOST_HINT,
        OpenError::Forked(_) => {
            "`cvlan-api log events --from N` prints them; \"Lost events\" in docs/cluster.md shows how to recover them and rejoin"
        }
        OpenError::Damaged { .. } | OpenError::Incomplete(_) => {
            "nothing was changed; run `cvlan-api rebuild` with this --data-dir to re-create this \
             member from the others; if there are none, restore a backup"
        }
        OpenError::Unreadable { .. } => {
            "nothing was changed; start the version that wrote it or, if this is that version, \
             run `cvlan-api rebuild` to re-create this member from the others"
        }
        OpenError::Io { .. } => "check the disk and the write permissions",
        OpenError::Raft(_) => "run with RUST_LOG=debug and check the log output",
    }
}
