//! The runtime of a cluster member: its keys, log and peer transport, without the admin and agent
//! listeners.
//!
//! ```text
//!  PreparedMember::prepare   keys/ ─► join (with a token) ─► own certificate ─► options for opening the log
//!  PreparedMember::open      recover the log ─► serve other members ─► first entry, or wait for the log
//! ```
//! A founder starts a new log if there is none. A member that joined waits for the log and never
//! starts one.

use crate::Log;
use crate::base::clock::now_ms;
use crate::base::task::spawn_blocking;
use crate::cluster::agent_streams::Streams;
use crate::cluster::bootstrap::{self, Ready};
use crate::cluster::join::join;
use crate::cluster::member_renewal::renew_if_expired;
use crate::cluster::rebuild;
use crate::cluster::restore;
use crate::cluster::runtime_error::RuntimeError;
use crate::cluster::transport::TlsTransport;
use crate::cluster::tree_head_signer::TreeHeadSigner;
use crate::cluster::views::ViewFeed;
use crate::security::ca::{Ca, CaError, LiveCa, LiveCertificate};
use crate::security::cluster_keys::{ClusterKeyStore, Secrets};
use crate::security::identity::{IdentityError, certified, load_ca};
use crate::security::key_files::{FOUNDER, Identity, Keys};
use cvlan_core::Rules;
use cvlan_core::id::MemberId;
use cvlan_raft::{Applied, Disk, Limits, Member, OpenError};
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Time within which a sole voter must accept commands after recovery.
pub const WRITABLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for probing whether another controller is running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time within which a new member must start receiving the log.
pub const FIRST_STATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval for that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The options for opening a member.
pub struct RuntimeOptions<'a> {
    /// The data directory.
    pub data_dir: &'a Path,
    /// The HOST:PORT at which other members reach this one; empty for offline tools.
    pub address: String,
    /// Members to join through; empty uses those in the token.
    pub join: &'a [String],
    /// Joins this directory to an existing cluster, once.
    pub join_token: Option<&'a str>,
    /// No new cluster is founded if a controller responds at one of these addresses.
    pub found_unless: &'a [String],
    pub limits: &'a Limits,
    /// History is exported to a directory before it is pruned.
    pub exports_history: bool,
}

/// The state needed to serve other cluster members.
#[derive(Clone)]
pub struct PeerContext {
    pub log: Log,
    /// DATA/keys.
    pub keys: Keys,
    /// The cluster's keys, if this member has them.
    pub cluster_keys: Arc<ClusterKeyStore>,
    /// The certificate that this member presents to others.
    pub own: Arc<LiveCertificate>,
    /// Signs the tree heads of this member's log.
    pub tree_head_signer: Arc<TreeHeadSigner>,
    /// Accepts connections from other members.
    pub transport: TlsTransport,
    /// Open streams, and the in-memory vrouter state.
    pub streams: Arc<Streams>,
}

/// Starts serving other members. A new member receives the log over connections that they initiate.
pub type ServePeers = Box<dyn FnOnce(PeerContext) -> JoinHandle<()> + Send>;

/// A member whose keys are loaded, but whose log is not open yet.
pub struct PreparedMember {
    /// DATA/keys.
    pub keys: Keys,
    /// The member id and epoch; `None` before a founder's first start.
    pub identity: Option<Identity>,
    /// The cluster's keys, if this member has them.
    pub cluster_keys: Arc<ClusterKeyStore>,
    /// The options for opening the log.
    pub raft: cvlan_raft::Options<Rules>,
    data_dir: PathBuf,
    transport: TlsTransport,
    /// `None` before a founder's first start, which has no CA yet.
    own: Option<PeerCredentials>,
    views: Arc<ViewFeed>,
    streams: Arc<Streams>,
    applied: watch::Sender<u64>,
}

/// The credentials with which members authenticate each other.
struct PeerCredentials {
    /// The certificate that this member presents.
    own: Arc<LiveCertificate>,
    /// The trusted CA.
    ca: Arc<LiveCa>,
}

/// An open cluster member. It is the base of a controller, and is used directly by `views rebuild`
/// and `admin reset-password`.
pub struct MemberRuntime {
    pub log: Log,
    /// DATA/keys.
    pub keys: Keys,
    /// The result of bootstrapping: newly created or existing keys.
    pub ready: Ready,
    pub views: Arc<ViewFeed>,
    /// The connected agents.
    pub streams: Arc<Streams>,
    /// The last applied event.
    pub applied: watch::Sender<u64>,
    /// The transport to other members.
    pub transport: TlsTransport,
    /// The certificate that it presents to them.
    pub own: Arc<LiveCertificate>,
    /// The certificate authority that it trusts.
    pub ca: Arc<LiveCa>,
    /// The cluster's keys, if this member has them.
    pub cluster_keys: Arc<ClusterKeyStore>,
    /// Signs the log's tree heads.
    pub tree_head_signer: Arc<TreeHeadSigner>,
    /// The task that serves other members, if one was requested.
    pub peers: Option<JoinHandle<()>>,
}

impl PreparedMember {
    /// Loads the keys of a directory that this process has locked, and joins the cluster if there
    /// is a join token.
    pub async fn prepare(
        options: RuntimeOptions<'_>,
        disk: Arc<dyn Disk>,
    ) -> Result<Self, RuntimeError> {
        let RuntimeOptions { data_dir, address, join: join_addresses, .. } = options;
        let (keys, identity) =
            load_identity(data_dir, options.join_token, join_addresses, &address).await?;
        if identity.is_none() {
            ensure_no_other_controller(options.found_unless).await?;
        }
        let member = identity.map_or(FOUNDER, |i| i.member);
        let transport = TlsTransport::default();
        transport.set_seed_addresses(join_addresses);
        // A founder's first start has no CA yet, and no other member to talk to.
        let ca = if identity.is_some() { load_ca(&keys)? } else { None };
        let secrets = ca.as_ref().map(|ca| Secrets::load(&keys, ca)).transpose()?.flatten();
        let ca = match ca {
            Some(ca) if secrets.is_none() => {
                renew_if_expired(&keys, &ca, member, join_addresses).await?.or(Some(ca))
            }
            ca => ca,
        };
        let cluster_keys = ClusterKeyStore::new(secrets);
        let own = ca
            .as_ref()
            .map(|ca| install_credentials(&keys, ca, &cluster_keys, member, &transport, &address));
        let own = own.transpose()?;

        let view_path = data_dir.join("views.db");
        let views = spawn_blocking(move || ViewFeed::open(&view_path)).await;
        let views = views.map_err(|e| RuntimeError::Setup(e.to_string()))??;
        let (streams, applied) = (Arc::new(Streams::default()), watch::channel(0).0);
        let (to_views, to_streams, to_live) = (views.clone(), streams.clone(), applied.clone());
        let observer = move |a: &Applied<Rules>| {
            to_views.applied(a);
            to_streams.on_applied(&a.head.state, &a.events);
            to_live.send_replace(a.head.seq.0);
        };
        let mut raft = cvlan_raft::Options::single(disk);
        raft.member = member;
        raft.address = address;
        // A member that has already joined never starts a new log, even if its own is missing.
        raft.initialize = member == FOUNDER && !identity.is_some_and(|i| i.settled);
        raft.observers.push(Arc::new(observer));
        raft.limits = options.limits.clone();
        if options.exports_history {
            // Nothing is pruned until it is known what has been exported.
            raft.limits.history_held = 1;
        }
        let data_dir = data_dir.to_owned();
        Ok(Self {
            keys,
            identity,
            cluster_keys,
            raft,
            data_dir,
            transport,
            own,
            views,
            streams,
            applied,
        })
    }

    /// Opens the log, and waits until it has its first entry.
    pub async fn open(self, mut peers: Option<ServePeers>) -> Result<MemberRuntime, RuntimeError> {
        let Self { keys, identity, cluster_keys, raft, data_dir, transport, own, views, .. } = self;
        let (member, address) = (raft.member, raft.address.clone());
        let log = open_log(raft, transport.clone()).await?;
        let tree_head_signer = match TreeHeadSigner::open(&keys, &data_dir, log.clone()) {
            Ok(tree_head_signer) => tree_head_signer,
            Err(error) => {
                close(&log, views, None).await;
                return Err(error.into());
            }
        };
        let mut serving = None;
        let mut serve = |own: &Arc<LiveCertificate>| {
            let context = PeerContext {
                log: log.clone(),
                keys: keys.clone(),
                cluster_keys: cluster_keys.clone(),
                own: own.clone(),
                tree_head_signer: tree_head_signer.clone(),
                transport: transport.clone(),
                streams: self.streams.clone(),
            };
            if let Some(peers) = peers.take() {
                serving = Some(peers(context));
            }
        };
        if let Some(credentials) = &own {
            serve(&credentials.own);
        }
        let finished = async {
            let ready = ready(&log, &keys, &cluster_keys, identity, &transport).await?;
            let credentials = match own {
                Some(credentials) => credentials,
                None => install_credentials(
                    &keys,
                    &ready.ca,
                    &cluster_keys,
                    member,
                    &transport,
                    &address,
                )?,
            };
            // The log may have a different CA than the files.
            credentials.ca.set(ready.ca.clone()).map_err(IdentityError::from)?;
            serve(&credentials.own);
            views.start(&log)?;
            Ok::<_, RuntimeError>((ready, credentials))
        };
        let finished = finished.await;
        let (streams, applied, peers) = (self.streams, self.applied, serving);
        match finished {
            Ok((ready, PeerCredentials { own, ca })) => {
                applied.send_replace(log.head().seq.0);
                Ok(MemberRuntime {
                    log,
                    keys,
                    ready,
                    views,
                    streams,
                    applied,
                    transport,
                    own,
                    ca,
                    cluster_keys,
                    tree_head_signer,
                    peers,
                })
            }
            Err(error) => {
                close(&log, views, peers).await;
                Err(error)
            }
        }
    }
}

impl MemberRuntime {
    /// Flushes the views and closes the log.
    pub async fn close(self) {
        close(&self.log, self.views, self.peers).await;
    }
}

/// An async function is compiled in the crate that polls it. The box keeps openraft's code in this one.
fn open_log(
    options: cvlan_raft::Options<Rules>,
    transport: TlsTransport,
) -> BoxFuture<'static, Result<Log, OpenError>> {
    Box::pin(Member::open(options, transport))
}

/// Stops the log's readers, then the log. Other members are served until the end, because a leader
/// transfers leadership over their connections.
pub async fn close(log: &Log, views: Arc<ViewFeed>, peers: Option<JoinHandle<()>>) {
    let _ = spawn_blocking(move || views.stop()).await;
    log.shutdown().await;
    if let Some(peers) = peers {
        peers.abort();
        // It holds a handle of the log.
        let _ = peers.await;
    }
}

/// Returns this directory's keys and member identity, after joining the cluster if necessary.
async fn load_identity(
    data_dir: &Path,
    join_token: Option<&str>,
    join_addresses: &[String],
    address: &str,
) -> Result<(Keys, Option<Identity>), RuntimeError> {
    if restore::is_unfinished(data_dir)? {
        return Err(RuntimeError::Restoring);
    }
    let keys = Keys::open(data_dir)?;
    if rebuild::is_unfinished(&keys)? {
        return Err(RuntimeError::Rebuilding);
    }
    let identity = match join_token {
        Some(token) => Some(join(&keys, token, join_addresses, address).await?),
        None if keys.joining()? => return Err(RuntimeError::Joining),
        None => keys.identity()?,
    };
    if identity.is_none() && !join_addresses.is_empty() {
        return Err(RuntimeError::NoToken);
    }
    Ok((keys, identity))
}

/// Fails if a controller responds at one of these addresses. This member has then lost its
/// directory, and must not found a new cluster.
async fn ensure_no_other_controller(addresses: &[String]) -> Result<(), RuntimeError> {
    let probes = addresses.iter().map(|address| async move {
        matches!(timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
    });
    let responded = join_all(probes).await;
    match addresses.iter().zip(responded).find(|(_, responded)| *responded) {
        Some((address, _)) => Err(RuntimeError::OtherControllerRunning(address.clone())),
        None => Ok(()),
    }
}

/// Loads this member's certificate and installs it in the transport, which can then connect to
/// other members.
fn install_credentials(
    keys: &Keys,
    ca: &Arc<Ca>,
    cluster_keys: &ClusterKeyStore,
    member: u64,
    transport: &TlsTransport,
    address: &str,
) -> Result<PeerCredentials, IdentityError> {
    let secrets = cluster_keys.get();
    let signer = secrets.as_ref().map(|secrets| &*secrets.signer);
    let own = LiveCertificate::new(certified(keys, ca, signer, member, now_ms())?);
    let ca = LiveCa::new(ca.clone())?;
    transport.set(&ca, own.clone(), address).map_err(CaError::from)?;
    Ok(PeerCredentials { own, ca })
}

/// Returns true if this is the only member, so it commits immediately on its own.
pub fn is_sole_member(log: &Log, member: u64) -> bool {
    let members = &log.head().members;
    let voters = members.voters.iter().flatten();
    voters.chain(members.addresses.keys()).all(|id| *id == member)
}

async fn ready(
    log: &Log,
    keys: &Keys,
    cluster_keys: &ClusterKeyStore,
    identity: Option<Identity>,
    transport: &TlsTransport,
) -> Result<Ready, RuntimeError> {
    let member = identity.map_or(FOUNDER, |i| i.member);
    if identity.is_some_and(|i| i.settled) && log.status().last_index == 0 && !log.is_bootstrapped()
    {
        return Err(RuntimeError::LogLost);
    }
    if is_sole_member(log, member) && (member == FOUNDER || log.is_bootstrapped()) {
        if !log.writable(WRITABLE_TIMEOUT).await {
            return Err(RuntimeError::NotWritable);
        }
    } else {
        let deadline = Instant::now() + FIRST_STATE_TIMEOUT;
        // The log may begin with an epoch that the cluster has left.
        let joined = identity.filter(|identity| !identity.settled).map(|identity| identity.epoch);
        while !log.is_bootstrapped() || joined.is_some_and(|epoch| log.head().epoch != epoch) {
            if transport.removed() || log.status().removed {
                return Err(RuntimeError::Removed);
            }
            if Instant::now() >= deadline {
                return Err(RuntimeError::NoState);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    let head = log.head();
    if member <= head.seq.0 && !head.state.members.contains_key(&MemberId(member)) {
        return Err(RuntimeError::Removed);
    }
    Ok(bootstrap::bootstrap(log, keys, cluster_keys, now_ms()).await?)
}
