//! Bootstraps a new log on the first start.
//!
//! ```text
//! keys/cluster, keys/ca.key ─► keys/bootstrap (synced) ─► one entry at seq 1 ─► keys/identity
//!        a restart before that entry repeats it from keys/bootstrap, byte for byte
//! ```
//! The log holds only the argon2id hash of the initial password. keys/bootstrap keeps the password
//! itself until it is changed.

use crate::Log;
use crate::base::random::{bytes, uuid};
use crate::base::task::spawn_blocking;
use crate::security::auth::password;
use crate::security::ca::{Ca, CaError, generate_ca};
use crate::security::cluster_keys::{ClusterKeyStore, Secrets, purpose, store_ca};
use crate::security::key_files::{BOOTSTRAP, FOUNDER, Identity, Keys, KeysError};
use cvlan_core::crypto::seal::{ClusterKey, SealError};
use cvlan_core::id::{CommandId, Epoch, UserId};
use cvlan_core::system::{Bootstrap, SystemCommand};
use cvlan_core::{Command, CommandEnvelope, Meta, Rejection};
use cvlan_proto::v1::{self, JwtKey};
use cvlan_raft::WriteError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use x25519_dalek::{PublicKey, StaticSecret};

/// The first superadmin's login name.
pub const ADMIN: &str = "admin";

/// Why a log could not be bootstrapped, or the keys do not belong to it.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// keys/ cannot be read or written.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A certificate authority error.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// A key that the log requires is missing from keys/.
    #[error("keys/{0} is missing, and the log needs it")]
    Missing(&'static str),
    /// keys/ and log/ have different epochs.
    #[error("keys/ belongs to log {keys}, but the log here is {log}")]
    EpochMismatch {
        /// Epoch of keys/.
        keys: Epoch,
        /// Epoch of log/; all zero if it is empty.
        log: Epoch,
    },
    /// The first entry was not accepted.
    #[error("cannot write the first log entry: {0}")]
    Write(WriteError<Rejection>),
    /// A secret could not be generated, sealed or opened.
    #[error("{0}")]
    Secret(String),
}

impl BootstrapError {
    /// Returns the remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::EpochMismatch { .. } => {
                "log/ and keys/ come from different controllers; restore a matching pair"
            }
            Self::Missing(_) => "restore it from the backup of keys/",
            Self::Keys(_) => "restore the file from the backup of keys/, or check its permissions",
            Self::Ca(_) => "restore ca.key from the backup of keys/",
            Self::Write(_) | Self::Secret(_) => {
                "start again; if the error persists, use an empty --data-dir"
            }
        }
    }
}

impl From<SealError> for BootstrapError {
    fn from(e: SealError) -> Self {
        Self::Secret(e.to_string())
    }
}

/// The content of keys/bootstrap: everything in the first entry, so that writing it can be retried.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapFile {
    /// Login name of the first superadmin.
    pub user: String,
    /// Its password, until it is changed.
    pub password: String,
    admin_id: String,
    password_hash: String,
    command_id: String,
    bootstrapped: v1::Bootstrapped,
}

/// What this controller needs to serve a bootstrapped log.
pub struct Ready {
    /// The certificate authority.
    pub ca: Arc<Ca>,
    /// Present if this start wrote the first entry; to be shown once.
    pub password: Option<String>,
}

/// Writes the first entry if the log is empty, and loads the keys. A voter requires all of them;
/// other cluster members load those that exist.
pub async fn bootstrap(
    log: &Log,
    keys: &Keys,
    cluster_keys: &ClusterKeyStore,
    now_ms: u64,
) -> Result<Ready, BootstrapError> {
    let epoch = log.head().epoch;
    let file: Option<BootstrapFile> = keys.json_read(BOOTSTRAP)?;
    let mut password = None;
    if log.is_bootstrapped() {
        let keys_epoch = match (keys.identity()?, &file) {
            (Some(keys), _) => Some(keys.epoch),
            (None, Some(file)) => Some(epoch_of(file)?),
            (None, None) => None,
        };
        if let Some(keys_epoch) = keys_epoch.filter(|keys_epoch| *keys_epoch != epoch) {
            return Err(BootstrapError::EpochMismatch { keys: keys_epoch, log: epoch });
        }
        if let Some(file) = file {
            remove_if_password_changed(log, keys, &file)?;
        }
    } else {
        if let Some(keys_epoch) = keys.identity()? {
            return Err(BootstrapError::EpochMismatch { keys: keys_epoch.epoch, log: epoch });
        }
        let file = match file {
            Some(file) => file,
            None => {
                let file = prepare(keys, now_ms).await?;
                keys.json_write(BOOTSTRAP, &file)?;
                file
            }
        };
        let (epoch, command) = first_command(&file)?;
        log.bootstrap(epoch, command).await.map_err(BootstrapError::Write)?;
        password = Some(file.password);
    }
    let identity = keys.identity()?;
    if identity.is_none_or(|i| !i.settled) {
        let (member, left) = identity.map_or((FOUNDER, None), |i| (i.member, i.left));
        keys.identity_write(&Identity { epoch: log.head().epoch, member, settled: true, left })?;
    }
    let (head, status) = (log.head(), log.status());
    let system = &head.state.system;
    let stored = keys.ca_pem()?.map(|pem| Ca::from_pem(&pem)).transpose()?;
    let is_restored = keys.restored_ms()?.is_some();
    let is_behind = stored.as_ref().is_some_and(|stored| {
        stored.is_ahead(system) || is_restored && stored.shows_retirement(system)
    });
    // The rest of the log will be replicated from the other cluster members.
    let ca = Arc::new(stored.filter(|_| is_behind).map_or_else(|| Ca::of(system), Ok)?);
    match (keys.cluster()?, keys.ca_key()?) {
        (Some(_), Some(_)) if is_behind => {
            let secrets = Secrets::load(keys, &ca);
            let secrets = secrets.map_err(|e| BootstrapError::Secret(e.to_string()))?;
            secrets.into_iter().for_each(|secrets| cluster_keys.set(secrets));
        }
        (Some(cluster), Some(ca_key)) => {
            let secrets = Secrets::of(system, cluster, &ca_key, ca.clone())?;
            store_ca(keys, &ca, Some(&secrets.signer))?;
            cluster_keys.set(secrets);
        }
        (cluster, _) if head.members.voters.iter().any(|set| set.contains(&status.member)) => {
            return Err(BootstrapError::Missing(if cluster.is_none() {
                "cluster"
            } else {
                "ca.key"
            }));
        }
        (Some(_) | None, _) => store_ca(keys, &ca, None)?,
    }
    Ok(Ready { ca, password })
}

/// Deletes the plaintext initial password once it has been changed.
pub fn remove_if_password_changed(
    log: &Log,
    keys: &Keys,
    file: &BootstrapFile,
) -> Result<(), KeysError> {
    let head = log.head();
    let user = head.state.users.get(&UserId::of(&file.admin_id));
    if user.is_some_and(|u| *u.password_hash == *file.password_hash) {
        return Ok(());
    }
    keys.remove(BOOTSTRAP)
}

fn epoch_of(file: &BootstrapFile) -> Result<Epoch, BootstrapError> {
    let mut epoch = [0; 16];
    hex::decode_to_slice(&file.bootstrapped.epoch, &mut epoch)
        .map_err(|e| BootstrapError::Secret(format!("keys/bootstrap: epoch: {e}")))?;
    Ok(Epoch(epoch))
}

async fn prepare(keys: &Keys, now_ms: u64) -> Result<BootstrapFile, BootstrapError> {
    let cluster = match keys.cluster()? {
        Some(key) => key,
        None => {
            let key = ClusterKey::new(hex::encode(bytes::<4>()), bytes());
            keys.cluster_write(&key)?;
            key
        }
    };
    let (ca_key, ca_certificate) = generate_ca(now_ms)?;
    keys.ca_key_write(&ca_key)?;
    let challenge = StaticSecret::from(bytes::<32>());
    let password = password::generate();
    let text = password.clone();
    let hashed = spawn_blocking(move || password::hash_blocking(&text)).await;
    let password_hash = hashed.map_err(|e| BootstrapError::Secret(e.to_string()))?;
    let password_hash = password_hash.map_err(|e| BootstrapError::Secret(e.detail.into_owned()))?;
    Ok(BootstrapFile {
        user: ADMIN.to_owned(),
        password,
        admin_id: uuid().to_string(),
        password_hash,
        command_id: uuid().to_string(),
        bootstrapped: v1::Bootstrapped {
            epoch: hex::encode(bytes::<16>()),
            ca_certificate,
            challenge_public_key: PublicKey::from(&challenge).as_bytes().to_vec(),
            challenge_key: Some(cluster.seal(purpose::CHALLENGE, bytes(), challenge.as_bytes())?),
            jwt_key: Some(JwtKey {
                kid: hex::encode(bytes::<4>()),
                secret: Some(cluster.seal(purpose::JWT, bytes(), &bytes::<32>())?),
            }),
            // The leader announces its feature level later.
            feature_level: 0,
        },
    })
}

fn first_command(file: &BootstrapFile) -> Result<(Epoch, CommandEnvelope), BootstrapError> {
    let b = &file.bootstrapped;
    let corrupt = |what: &str| BootstrapError::Secret(format!("keys/bootstrap is corrupt: {what}"));
    let epoch = epoch_of(file)?;
    let command = Bootstrap {
        epoch,
        ca_certificate: b.ca_certificate.clone(),
        challenge_public_key: b
            .challenge_public_key
            .as_slice()
            .try_into()
            .map_err(|_| corrupt("challenge key"))?,
        challenge_key: b.challenge_key.clone().ok_or_else(|| corrupt("challenge key"))?,
        jwt_key: b.jwt_key.clone().ok_or_else(|| corrupt("JWT key"))?,
        admin_id: UserId::of(&file.admin_id),
        admin_name: file.user.clone(),
        admin_password_hash: file.password_hash.clone(),
    };
    let meta = Meta { id: CommandId::of(&file.command_id), ..Meta::default() };
    Ok((
        epoch,
        CommandEnvelope {
            meta,
            command: Command::System(SystemCommand::Bootstrap(Box::new(command))),
        },
    ))
}
