//! What the controller of one member is made of, sorted by purpose.

use crate::base::disk::Room;
use crate::base::quota::{FairQueue, Polls, Slots};
use crate::base::rate_limits::Limits;
use crate::cluster::backup_file::LastBackup;
use crate::cluster::membership_reconciler::Waiting;
use crate::cluster::transport::TlsTransport;
use crate::cluster::tree_head_signer::TreeHeadSigner;
use crate::cluster::voter_client::Voters;
use crate::security::acme::PageCertificate;
use crate::security::auth::Auth;
use crate::security::ca::{InUse, LiveCa, MachineCas};
use crate::security::cluster_keys::ClusterKeyStore;
use crate::security::key_files::Keys;
use crate::service::sinks::Sink;
use crate::service::step_ca::StepCa;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;
use tokio::sync::{Semaphore, watch};

/// Proves people and machines.
pub struct Security {
    /// People's passwords and sessions.
    pub auth: Auth,
    /// The certificate authority.
    pub ca: Arc<LiveCa>,
    /// The CAs of machines and gateways.
    pub machine_cas: Arc<MachineCas>,
    /// The outside CA that signs for machines and gateways, if the operator names one.
    pub step_ca: Option<StepCa>,
    /// DATA/keys.
    pub keys: Keys,
    /// The cluster's keys, where they are here: on members that vote.
    pub cluster_keys: Arc<ClusterKeyStore>,
    /// The certificates that this member shows; set before its ports open.
    pub certificates: OnceLock<Vec<InUse>>,
    /// The page's certificate, if it is from an ACME server.
    pub page: Option<Arc<PageCertificate>>,
}

/// The other members.
pub struct Peers {
    /// The way to them.
    pub transport: TlsTransport,
    /// Answers what takes keys that this member does not have.
    pub voters: Arc<Voters>,
    /// Signs tree heads of the log, with the other voters.
    pub tree_head_signer: Arc<TreeHeadSigner>,
    /// Members that do not vote though they could, and why.
    pub waiting: Arc<Waiting>,
}

/// What each kind of request may take at once.
pub struct Quotas {
    /// Rate limits of requests that need no proof.
    pub rate: Limits,
    /// Followers of live events.
    pub followers: Slots,
    /// Readers of pages of events.
    pub audits: FairQueue,
    /// Readers of the whole list of nodes.
    pub node_columns: FairQueue,
    /// The whole lists that are made at once, of all homes.
    pub node_columns_made: Arc<Semaphore>,
    /// Long answers that wait for their readers.
    pub answers: Slots,
    /// Exports.
    pub exports: Slots,
    /// Backups that are fetched: no export takes their place.
    pub backups: Slots,
    /// Machines that poll.
    pub polls: Polls,
    /// Reads that wait for the newest state.
    pub waiters: Semaphore,
    /// Verifications of the log.
    pub verifying: Semaphore,
}

/// Where this process is between its start and its end.
pub struct Lifecycle {
    /// When it started.
    pub started: Instant,
    /// True once its first words are written: before, nobody knows the first password.
    pub announced: AtomicBool,
    /// True once it stops: streams end.
    pub draining: watch::Sender<bool>,
    /// How often machines were sent away because nothing new comes here.
    pub cut_offs: watch::Sender<u64>,
    /// The data folder has no room, as last seen.
    pub disk_full: AtomicBool,
    /// The file system of the data folder, as last seen.
    pub disk_room: Mutex<Option<Room>>,
}

/// Copies of the record that leave this member.
pub struct Copies {
    /// Where events are streamed to.
    pub sinks: Vec<Arc<Sink>>,
    /// The newest backup that this member made.
    pub backups: LastBackup,
    /// Seconds between two backups for `--backup-dir`; `None` without that setting.
    pub backup_interval_s: Option<u64>,
    /// When the newest backup in `--backup-dir` last contained the whole log; the start, before the first backup.
    pub backup_current_ms: AtomicU64,
    /// The last attempt to make a backup for `--backup-dir` failed.
    pub backup_fails: AtomicBool,
    /// The last attempt to write history into `--history-export` failed.
    pub history_export_fails: AtomicBool,
}

/// Where this member is.
pub struct Site {
    /// DATA, with the log.
    pub data: PathBuf,
    /// A second, world-readable copy of DATA/ca.pem.
    pub ca_export: Option<PathBuf>,
    /// Folder of what new machines fetch.
    pub install: PathBuf,
    /// Where machines reach it.
    pub node_urls: Vec<String>,
    /// Where people reach it.
    pub api_urls: Vec<String>,
    /// Its settings without secrets, YAML.
    pub settings: String,
    /// What machines that follow this member do without, as in `Relays`.
    pub offloads_off: Vec<String>,
}
