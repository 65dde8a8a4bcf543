//! `cvlan-api rebuild`: re-creates a cluster member from the others, if its log is damaged or lost,
//! or its state has diverged.
//!
//! ```text
//!  local   keys/rebuild (secret, durable) ─► TLS, own certificate ─► RebuildRequest ───┐
//!  remote  still a member, by its key? silent? ─► Raft: removed, unless the quorum     │
//!          would be lost ─► MemberCommand::Rebuild: old id out, same name in, new id ◄─┘
//!  local   ◄─ JoinResponse ─► keys/rebuild (new id) ─► log/, snapshots/, views.db set aside ─► keys/, identity last
//!  start   as usual: it follows, catches up, and the membership reconciler promotes it again
//! ```
//! A member that has lost its votes must not vote again under its old id, so it gets a new id under
//! the same name. It authenticates with its existing key and needs no token. Either side may crash
//! at any point: the secret in keys/rebuild makes the request idempotent. Once a new id is
//! assigned, the member does not start until the rebuild has finished. A copy of the directory has
//! a different secret and is rejected. Nothing is deleted.

use crate::Log;
use crate::base::clock::{now_ms, rfc3339};
use crate::base::pem;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid};
use crate::cluster::join::{
    JoinError, MESSAGE_MAX, REQUEST_TIMEOUT, RESPONSE_TIMEOUT, build_response, read_message,
    rejection_response, request_with_retry, verify_response, write_message,
};
use crate::cluster::member_renewal::renew_if_expired;
use crate::cluster::runtime_error::open_hint;
use crate::cluster::transport::{REBUILD, client_config};
use crate::security::ca::{CaError, Csr, LiveCa, LiveCertificate, MemberPeer};
use crate::security::cluster_keys::{ClusterKeyStore, Secrets};
use crate::security::identity::{IdentityError, certified, load_ca, own_key};
use crate::security::key_files::{Identity, Keys, KeysError};
use cvlan_core::id::{CommandId, MemberId};
use cvlan_core::member::{MemberCommand, Rebuild, address_check, rebuild as state_of, secret_hash};
use cvlan_core::{Command, CommandEnvelope, Meta, version};
use cvlan_proto::v1::{JoinResponse, RebuildRequest};
use cvlan_raft::{FileDisk, MemberError, OpenError};
use http::StatusCode;
use rcgen::CertificateParams;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// How long the other members are retried, which allows for a leader election.
const PEER_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A member that was last seen within this many milliseconds counts as running.
const RUNNING_WITHIN_MS: u64 = 2_500;
/// The files that a rebuild moves aside, in order. Without log/ the directory no longer belongs to
/// a member.
const MOVED_FILES: [&str; 8] =
    ["snapshots", "tiles", "notes", "past", "views.db-wal", "views.db-shm", "views.db", "log"];
/// Name of the state file in keys/.
const FILE: &str = "rebuild";

/// The options of a rebuild.
pub struct RebuildOptions<'a> {
    /// The data directory.
    pub data: &'a Path,
    /// The HOST:PORT to advertise to other members; `None` keeps the current one.
    pub address: Option<&'a str>,
    /// The members to contact; empty uses their last known addresses.
    pub from: &'a [String],
    /// If false, this is a dry run.
    pub yes: bool,
}

/// Why a member was not rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// A dry run, with a description of its effect.
    #[error("{0}")]
    DryRun(String),
    /// The directory has no member identity.
    #[error("{0} is not a cluster member's data directory: there is nothing to rebuild")]
    NoMember(String),
    /// There is no member to contact.
    #[error("no other cluster member is known")]
    NoAddress,
    /// An invalid address.
    #[error("--from: {0}")]
    Address(String),
    /// The cluster rejected the rebuild.
    #[error("the cluster rejected the rebuild: {detail} ({code})")]
    Rejected {
        /// Stable, snake_case.
        code: String,
        /// What happened and what to do.
        detail: String,
    },
    /// A file could not be moved aside.
    #[error("{what}: {source}")]
    Io {
        /// The file's path.
        what: String,
        source: io::Error,
    },
    /// The directory cannot be locked.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The member's key or certificate is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The other members could not be reached.
    #[error(transparent)]
    Join(#[from] JoinError),
}

impl From<KeysError> for RebuildError {
    fn from(e: KeysError) -> Self {
        Self::Identity(e.into())
    }
}

impl From<CaError> for RebuildError {
    fn from(e: CaError) -> Self {
        Self::Identity(e.into())
    }
}

impl RebuildError {
    /// Returns the stable error code; the cluster's own if it sent one.
    pub fn code(&self) -> &str {
        match self {
            Self::DryRun(_) => "rebuild_not_confirmed",
            Self::NoMember(_) => "folder_no_member",
            Self::NoAddress => "rebuild_without_address",
            Self::Address(_) => "address_invalid",
            Self::Rejected { code, .. } => code,
            Self::Io { .. } | Self::Open(_) => "data_folder_io",
            Self::Identity(e) => e.code(),
            Self::Join(e) => e.code(),
        }
    }

    /// Returns the remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::DryRun(_) => "nothing was changed",
            Self::NoMember(_) => "specify the member's --data-dir",
            Self::NoAddress => {
                "specify one with --from HOST:8445; if this is the only member, restore a backup instead"
            }
            Self::Address(_) => "specify a cluster member with --from HOST:8445",
            Self::Rejected { code, .. } => match code.as_str() {
                "quorum_would_be_lost" => {
                    "start the other members first: the voters must have a quorum without this one"
                }
                "last_member" => "restore a backup",
                _ => "`cvlanctl cluster status` shows the members",
            },
            Self::Io { .. } => "check the disk and the write permissions, then run it again",
            Self::Open(e) => open_hint(e),
            Self::Identity(e) => e.hint(),
            Self::Join(e) => e.hint(),
        }
    }
}

/// The contents of keys/rebuild.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RebuildState {
    /// A random secret that makes the request idempotent.
    secret: String,
    /// The old member id.
    from: u64,
    /// The subdirectory of the data directory to which the old files are moved.
    aside: String,
    /// The new member id, once the cluster has assigned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<u64>,
}

impl RebuildState {
    /// Creates the initial state of a rebuild of member `from`.
    fn new(from: u64) -> Self {
        let now: String = rfc3339(now_ms()).chars().take("2000-01-01T00:00:00".len()).collect();
        let aside = format!("set-aside-{}Z", now.replace(':', "-"));
        Self { secret: hex::encode(bytes::<32>()), from, aside, to: None }
    }

    /// Returns the state of an interrupted rebuild, or a new one.
    fn load_or_new(keys: &Keys, member: u64) -> Result<Self, KeysError> {
        let progress = keys.json_read::<Self>(FILE)?.filter(|progress| progress.from == member);
        Ok(match progress {
            // Some files may already have been moved there.
            Some(progress) if progress.to.is_some() => progress,
            Some(progress) => Self { aside: Self::new(member).aside, ..progress },
            None => Self::new(member),
        })
    }
}

/// Returns true if the cluster has assigned a new id that this directory does not have yet. The
/// member must not start then.
pub fn is_unfinished(keys: &Keys) -> Result<bool, KeysError> {
    let to = keys.json_read::<RebuildState>(FILE)?.and_then(|progress| progress.to);
    Ok(to.is_some() && to != keys.identity()?.map(|identity| identity.member))
}

/// Rebuilds the member, or describes the effect in a dry run. `report` is called for each step.
pub async fn rebuild(
    options: RebuildOptions<'_>,
    report: impl Fn(&str),
) -> Result<(), RebuildError> {
    let no_member = || RebuildError::NoMember(options.data.display().to_string());
    if !options.data.join("keys").is_dir() {
        return Err(no_member());
    }
    // A second call in the same process finds it already installed, which is fine.
    let _ = crate::base::tls::crypto_provider().install_default();
    let _lock = FileDisk::open(options.data)?;
    let keys = Keys::open(options.data)?;
    let (Some(identity), Some(ca)) = (keys.identity()?, load_ca(&keys)?) else {
        return Err(no_member());
    };
    if !identity.settled && !options.data.join("log").exists() && !is_unfinished(&keys)? {
        // The member has not started since the last rebuild.
        return finish(&keys, identity.member, &report);
    }
    let mut progress = RebuildState::load_or_new(&keys, identity.member)?;
    let addresses = addresses(&options, &keys, identity.member)?;
    let key = own_key(&keys)?;
    let csr = CertificateParams::default().serialize_request(&key).map_err(CaError::from)?;
    let secrets = Secrets::load(&keys, &ca)?;
    let signer = secrets.as_ref().map(|secrets| &*secrets.signer);
    let ca = match (signer, progress.to) {
        (None, None) => {
            renew_if_expired(&keys, &ca, identity.member, options.from).await?.unwrap_or(ca)
        }
        _ => ca,
    };
    let certificate = match (certified(&keys, &ca, signer, identity.member, now_ms()), progress.to)
    {
        // Killed between writing the new certificate and the new id.
        (Err(IdentityError::Expired), Some(to)) => certified(&keys, &ca, signer, to, now_ms()),
        (certificate, _) => certificate,
    };
    let own = LiveCertificate::new(certificate?);
    let tls = client_config(&LiveCa::new(ca.clone())?, own, REBUILD).map_err(CaError::from)?;
    let request = RebuildRequest {
        epoch: identity.epoch.to_string(),
        secret: progress.secret.clone().into_bytes(),
        csr: csr.der().to_vec(),
        address: options.address.unwrap_or_default().to_owned(),
        version: version::get().to_owned(),
        look: !options.yes,
    };
    if options.yes {
        keys.json_write(FILE, &progress)?;
    }
    report(&format!("1/4 contacting {}", addresses.join(", ")));
    let response = match request_with_retry(tls, &addresses, &request, PEER_REQUEST_TIMEOUT).await {
        Err(JoinError::Rejected { code, detail }) => {
            return Err(RebuildError::Rejected { code, detail });
        }
        result => result?,
    };
    if !options.yes {
        return Err(RebuildError::DryRun(describe_dry_run(
            options.data,
            &identity,
            &progress,
            &response,
        )));
    }
    let given = verify_response(response.member_id, &ca.spki_sha256(), &key, &response, now_ms())?;
    report(&format!(
        "2/4 {} is now member {}; id {} is permanently removed",
        response.name, response.member_id, identity.member
    ));
    progress.to = Some(response.member_id);
    keys.json_write(FILE, &progress)?;
    let aside = options.data.join(&progress.aside);
    let moved_bytes = set_aside(options.data, &aside)?;
    report(&format!(
        "3/4 moved {moved_bytes} bytes to {}; delete that directory once this member is a voter again",
        aside.display()
    ));
    given.persist(&keys)?;
    finish(&keys, response.member_id, &report)
}

fn finish(keys: &Keys, member: u64, report: &impl Fn(&str)) -> Result<(), RebuildError> {
    keys.remove(FILE)?;
    report(&format!(
        "4/4 member {member} is ready: start cvlan-api as usual; it catches up as a learner and \
         becomes a voter automatically (`cvlanctl cluster status`)"
    ));
    Ok(())
}

fn addresses(
    options: &RebuildOptions<'_>,
    keys: &Keys,
    own: u64,
) -> Result<Vec<String>, RebuildError> {
    for address in options.from {
        address_check(address).map_err(|r| RebuildError::Address(r.detail))?;
    }
    if !options.from.is_empty() {
        return Ok(options.from.to_vec());
    }
    let others =
        keys.members()?.into_iter().filter(|(id, address)| *id != own && !address.is_empty());
    let others: Vec<String> = others.map(|(_, address)| address).collect();
    if others.is_empty() { Err(RebuildError::NoAddress) } else { Ok(others) }
}

fn describe_dry_run(
    data: &Path,
    identity: &Identity,
    progress: &RebuildState,
    response: &JoinResponse,
) -> String {
    let bytes: u64 = MOVED_FILES.iter().map(|name| size(&data.join(name))).sum();
    if response.member_id != identity.member {
        return format!(
            "a rebuild is in progress: {} is now member {}; pass --yes to finish it",
            response.name, response.member_id
        );
    }
    format!(
        "rebuild re-creates {} from the other members of {}: member {} is permanently removed, \
         and its name rejoins under a new id. The local data ({bytes} bytes: log, snapshots, \
         views) is moved to {}, and the new log needs as much free space again. Pass --yes to \
         proceed",
        response.name, identity.epoch, identity.member, progress.aside
    )
}

/// Moves aside the files that a rebuild replaces, and returns their size. Files moved earlier stay
/// there.
fn set_aside(data: &Path, aside: &Path) -> Result<u64, RebuildError> {
    let io_error = |path: &Path| {
        let what = path.display().to_string();
        move |source| RebuildError::Io { what, source }
    };
    fs::create_dir_all(aside).map_err(io_error(aside))?;
    for name in MOVED_FILES {
        let from = data.join(name);
        match fs::rename(&from, aside.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error(&from)(error));
            }
            Ok(()) | Err(_) => {}
        }
    }
    for dir in [aside, data] {
        fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error(dir))?;
    }
    Ok(MOVED_FILES.iter().map(|name| size(&aside.join(name))).sum())
}

/// Returns the size of a file or directory tree in bytes; 0 if it does not exist.
fn size(path: &Path) -> u64 {
    let Ok(found) = fs::metadata(path) else { return 0 };
    if !found.is_dir() {
        return found.len();
    }
    fs::read_dir(path).into_iter().flatten().flatten().map(|file| size(&file.path())).sum()
}

/// Handles a rebuild request from a member that lost its log.
pub async fn serve(
    log: &Log,
    cluster_keys: &ClusterKeyStore,
    peer: MemberPeer,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    source: IpAddr,
) -> io::Result<()> {
    let request: RebuildRequest =
        timeout(REQUEST_TIMEOUT, read_message(&mut stream, MESSAGE_MAX)).await??;
    let (member, dry_run) = (peer.member, request.look);
    let response =
        match timeout(RESPONSE_TIMEOUT, rebuild_member(log, cluster_keys, &peer, request, source))
            .await
        {
            Ok(Ok(response)) => response,
            Ok(Err(problem)) => rejection_response(problem.code, &problem.detail),
            Err(_) => rejection_response(
                "no_leader",
                "the cluster did not commit the change in time; try again",
            ),
        };
    if !response.refused.is_empty() {
        tracing::warn!(
            member,
            %source,
            code = response.refused,
            "rejected a rebuild request; `cvlan-api rebuild` on that cluster member prints the \
             cause"
        );
    } else if !dry_run {
        tracing::warn!(
            member,
            now = response.member_id,
            %source,
            "rebuilt a cluster member; it rejoins under a new id when it starts, and no action is \
             needed here"
        );
    }
    timeout(REQUEST_TIMEOUT, write_message(&mut stream, &response)).await??;
    stream.shutdown().await
}

async fn rebuild_member(
    log: &Log,
    cluster_keys: &ClusterKeyStore,
    peer: &MemberPeer,
    request: RebuildRequest,
    source: IpAddr,
) -> Result<JoinResponse, Problem> {
    // Check this before anything is removed.
    cluster_keys.require_voter(log)?;
    let csr = Csr::read(&pem::encode("CERTIFICATE REQUEST", &request.csr))?;
    if csr.key_sha256 != peer.key_sha256 {
        return Err(Problem::invalid(
            "csr_invalid",
            "the certificate request's key does not match the client certificate",
        ));
    }
    if !request.address.is_empty() {
        address_check(&request.address)?;
    }
    let (id, secret_hash) = (MemberId(peer.member), secret_hash(&request.secret));
    log.linearize().await?;
    let head = log.head();
    if request.epoch != head.epoch.to_string() {
        let detail = format!(
            "that data directory belongs to another log: the cluster has moved on to epoch {} \
             without this member; add a new member with `cvlanctl cluster add` and an empty \
             --data-dir",
            head.epoch
        );
        return Err(Problem::new(StatusCode::CONFLICT, "epoch_other", detail));
    }
    if let Rebuild::Due(name) = state_of(&head.state, id, &peer.key_sha256, &secret_hash)? {
        ensure_stopped(log, id)?;
        if request.look {
            return Ok(JoinResponse {
                member_id: id.0,
                name: name.to_string(),
                ..JoinResponse::default()
            });
        }
        if head.members.addresses.contains_key(&id.0) {
            log.member_remove(id.0).await?;
        }
        let (key_sha256, address, version) = (peer.key_sha256, request.address, request.version);
        let command = MemberCommand::Rebuild { id, key_sha256, secret_hash, address, version };
        let meta = Meta { id: CommandId(uuid()), source: source.to_string(), ..Meta::default() };
        log.write(CommandEnvelope { meta, command: Command::Member(command) }).await?;
        log.linearize().await?;
    }
    let head = log.head();
    match state_of(&head.state, id, &peer.key_sha256, &secret_hash)? {
        // The new member has since started and voted, and the caller has none of that state.
        Rebuild::Done(new_id) if head.members.voters.iter().any(|set| set.contains(&new_id.0)) => {
            let detail = format!(
                "this member was already rebuilt as member {new_id}, which is a voter: this data \
                 directory is an old copy. Use the data directory of member {new_id}"
            );
            Err(Problem::new(StatusCode::CONFLICT, "member_rebuilt", detail))
        }
        Rebuild::Done(new_id) => {
            let name =
                head.state.members.get(&new_id).map(|m| m.name.to_string()).unwrap_or_default();
            Ok(JoinResponse { name, ..build_response(log, cluster_keys, new_id, &csr)? })
        }
        Rebuild::Due(_) => Err(MemberError::OutcomeUnknown.into()),
    }
}

/// Fails if the member is still running. Known limit: a voter that has just started has not seen
/// any other member yet, and mistakes a running one for a stopped one.
fn ensure_stopped(log: &Log, id: MemberId) -> Result<(), Problem> {
    let status = log.status();
    let peer = status.peers.iter().find(|p| p.id == id.0);
    let itself = status.member == id.0;
    if itself || peer.and_then(|p| p.last_seen_ms).is_some_and(|ms| ms <= RUNNING_WITHIN_MS) {
        let detail = format!("member {id} is running, or was a moment ago; stop it first");
        return Err(Problem::retry_later(
            StatusCode::SERVICE_UNAVAILABLE,
            "member_alive",
            detail,
            3,
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::cluster::rebuild::*;
    use cvlan_core::id::Epoch;

    #[test]
    fn set_aside_is_complete_even_after_an_interruption() {
        let dir = tempfile::tempdir().unwrap();
        let (data, aside) = (dir.path(), dir.path().join("aside"));
        for dir in ["log", "snapshots", "keys"] {
            fs::create_dir(data.join(dir)).unwrap();
            fs::write(data.join(dir).join("a"), dir).unwrap();
        }
        fs::write(data.join("views.db"), "views").unwrap();
        // A rebuild that was interrupted after moving the views.
        fs::create_dir(&aside).unwrap();
        fs::rename(data.join("snapshots"), aside.join("snapshots")).unwrap();
        let bytes = ("log".len() + "snapshots".len() + "views".len()) as u64;
        for _ in 0..2 {
            assert_eq!(set_aside(data, &aside).unwrap(), bytes);
            assert!(
                !data.join("log").exists()
                    && !data.join("snapshots").exists()
                    && data.join("keys/a").exists()
            );
        }
        assert_eq!(fs::read(aside.join("log/a")).unwrap(), b"log");
        // Another log never overwrites it.
        fs::create_dir(data.join("log")).unwrap();
        fs::write(data.join("log/b"), "new").unwrap();
        assert!(matches!(set_aside(data, &aside), Err(RebuildError::Io { .. })));
        assert_eq!(fs::read(aside.join("log/a")).unwrap(), b"log");
    }

    #[test]
    fn member_does_not_start_during_an_unfinished_rebuild() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keys::open(dir.path()).unwrap();
        let is = |member| {
            keys.identity_write(&Identity {
                epoch: Epoch([3; 16]),
                member,
                settled: true,
                left: None,
            })
        };
        is(6).unwrap();
        assert!(!is_unfinished(&keys).unwrap());
        let mut progress = RebuildState::new(6);
        keys.json_write(FILE, &progress).unwrap();
        assert!(!is_unfinished(&keys).unwrap(), "the others may have said nothing, or no");
        progress.to = Some(57);
        keys.json_write(FILE, &progress).unwrap();
        assert!(is_unfinished(&keys).unwrap());
        is(57).unwrap();
        assert!(!is_unfinished(&keys).unwrap(), "it only was not tidied up");
        assert!(
            progress.aside.starts_with("set-aside-20") && progress.aside.ends_with('Z'),
            "{}",
            progress.aside
        );
    }
}
