//! The cluster keys, which are given only to voters.
//!
//! ```text
//!  founder   generates ──► keys/cluster, keys/ca.key          joins and follows: none
//!  promotion a voter ─► Keys ─► checked against the log ─► both files, durable ─► here ─► only then Raft: it votes
//! ```
//! A cluster member without them forwards to a voter. The keys are never removed: a former voter
//! keeps them.
//!
//! The cluster key can be rotated (service/maintenance/cluster_key.rs). Known limit: requests with an
//! `Idempotency-Key` are hashed under it, so a retry across a rotation is rejected.

use crate::Log;
use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::security::ca::{Ca, CaError, Signer};
use crate::security::identity::IdentityError;
use crate::security::key_files::{Keys, KeysError};
use cvlan_core::State;
use cvlan_core::crypto::ca::KEY_PURPOSE;
use cvlan_core::crypto::seal::ClusterKey;
use cvlan_core::system::SystemState;
use cvlan_proto::v1::ClusterKeys;
use http::StatusCode;
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;

/// Purposes of sealed secrets. A secret can be opened only with the purpose that it was sealed for.
pub mod purpose {
    /// The cookie of a login in progress at an identity provider.
    pub const LOGIN_COOKIE: &str = "cvlan-login-cookie-v1";
    /// The grant that such a login yields.
    pub const LOGIN_GRANT: &str = "cvlan-login-grant-v1";
    /// HMAC keys of user sessions.
    pub const JWT: &str = "cvlan-jwt-v1";
    /// The X25519 key that machines prove their WireGuard key against.
    pub const CHALLENGE: &str = "cvlan-challenge-v1";
    /// Seeds of tenants' token signing keys.
    pub const SIGNING_SEED: &str = "cvlan-signing-seed-v1";
    /// Pre-shared keys of site tunnels.
    pub const SITE_SECRET: &str = "cvlan-site-secret-v1";
    /// Client secrets of identity providers.
    pub const PROVIDER_SECRET: &str = "cvlan-provider-secret-v1";
    /// URLs and signing secrets of webhooks.
    pub const WEBHOOK_SECRET: &str = "cvlan-webhook-secret-v1";
    /// The keys of stand-alone relays.
    pub const RELAY_KEY: &str = "cvlan-relay-key-v1";
    /// Secrets of users' authenticators.
    pub const TOTP_SECRET: &str = "cvlan-totp-secret-v1";
    /// The Noise keys of the apps' control protocol.
    pub const NOISE_KEY: &str = "cvlan-noise-key-v1";
    /// The ticket in an app's login URL.
    pub const APP_TICKET: &str = "cvlan-app-ticket-v1";
    /// Hashes of requests that came with an `Idempotency-Key`.
    pub const IDEMPOTENCY: &str = "cvlan-idempotency-v1";
    /// The account key at an ACME server, which is derived from the cluster key.
    pub const ACME_ACCOUNT: &str = "cvlan-acme-account-v1";
}

/// The secrets that a voter stores in keys/ besides its own identity.
pub struct Secrets {
    /// Seals the secrets in the log.
    pub cluster: ClusterKey,
    /// The certificate authority, with its key.
    pub signer: Arc<Signer>,
}

impl Secrets {
    /// Loads the secrets from keys/; `None` if either is missing.
    pub fn load(keys: &Keys, ca: &Arc<Ca>) -> Result<Option<Self>, IdentityError> {
        let (Some(cluster), Some(key)) = (keys.cluster()?, keys.ca_key()?) else { return Ok(None) };
        let signer = match (Signer::open(&key, ca.clone()), ca.former()) {
            // The process exited between writing the two files, so the key belongs to the former
            // CA, which is still trusted.
            (Err(CaError::KeyMismatch), Some((root, _))) => {
                Signer::open(&key, Arc::new(Ca::read(root)?))
            }
            (signer, _) => signer,
        };
        Ok(Some(Self { cluster, signer: Arc::new(signer?) }))
    }

    /// Builds the secrets for this log. A rotated CA's key is in the log; the first CA's key exists
    /// only in the voters' files.
    pub fn of(
        system: &SystemState,
        cluster: ClusterKey,
        first_ca_key: &str,
        ca: Arc<Ca>,
    ) -> Result<Self, CaError> {
        let broken = |e: &dyn std::fmt::Display| CaError::Broken(e.to_string());
        let key = match system.ca.fingerprint.is_empty() {
            true => first_ca_key.to_owned(),
            false => {
                let opened = cluster.open(KEY_PURPOSE, &system.ca.key).map_err(|e| broken(&e))?;
                String::from_utf8(opened).map_err(|e| broken(&e))?
            }
        };
        Ok(Self { cluster, signer: Arc::new(Signer::open(&key, ca)?) })
    }

    /// Returns true if the cluster key is the one that the log names.
    pub fn seals_for(&self, system: &SystemState) -> bool {
        self.cluster.id == system.challenge_key.key_id
    }

    /// Returns true if these keys can open the log's sealed secrets.
    pub fn can_open(&self, state: &State) -> bool {
        self.cluster.open(purpose::CHALLENGE, &state.system.challenge_key).is_ok()
    }

    /// The form sent to a cluster member that is about to become a voter.
    pub fn to_proto(&self) -> ClusterKeys {
        let Self { cluster, signer } = self;
        ClusterKeys { id: cluster.id.clone(), key: cluster.key.to_vec(), ca_key: signer.key_pem() }
    }
}

/// Stores the CA for the next start, which needs it before the log is available. The certificate is
/// written first, because it also validates the former CA's key.
pub fn store_ca(keys: &Keys, ca: &Ca, signer: Option<&Signer>) -> Result<(), KeysError> {
    let pem = ca.files_pem();
    if keys.ca_pem()?.as_deref() != Some(pem.as_str()) {
        keys.ca_pem_write(&pem)?;
    }
    let key = signer.map(Signer::key_pem);
    match key {
        Some(key) if keys.ca_key()?.as_deref() != Some(key.as_str()) => keys.ca_key_write(&key),
        Some(_) | None => Ok(()),
    }
}

/// Parses the cluster key sent by another voter; `None` if its length is wrong.
pub fn cluster_key_of(received: &ClusterKeys) -> Option<ClusterKey> {
    Some(ClusterKey::new(received.id.clone(), received.key.as_slice().try_into().ok()?))
}

/// Holds the cluster keys in this process.
#[derive(Default)]
pub struct ClusterKeyStore {
    current: RwLock<Option<Arc<Secrets>>>,
    /// Serialises key updates.
    receiving: Mutex<()>,
    /// A key generated here to replace the cluster key. It does not seal anything yet.
    next: Mutex<Option<ClusterKey>>,
}

/// The 503 response for a cluster member without the cluster keys.
pub fn keys_missing() -> Problem {
    let detail = "this controller is not a voter and has no cluster keys; send the request to a voter (`cvlanctl cluster status` lists them)";
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "keys_elsewhere", detail, 1)
}

impl ClusterKeyStore {
    pub fn new(secrets: Option<Secrets>) -> Arc<Self> {
        Arc::new(Self { current: RwLock::new(secrets.map(Arc::new)), ..Self::default() })
    }

    /// Returns the keys, if this cluster member has them.
    pub fn get(&self) -> Option<Arc<Secrets>> {
        self.current.read().clone()
    }

    /// Returns the keys for a request to the leader, which accepts it only from a voter. Fails with
    /// 503 `keys_elsewhere` if this member has no keys or is not a voter. A rebuilt member still
    /// has its keys.
    pub fn require_voter(&self, log: &Log) -> Result<Arc<Secrets>, Problem> {
        self.get().filter(|_| log.votes()).ok_or_else(keys_missing)
    }

    /// Returns the keys, or 503 `keys_elsewhere` if this cluster member has none.
    pub fn require(&self) -> Result<Arc<Secrets>, Problem> {
        self.get().ok_or_else(keys_missing)
    }

    /// Returns the next cluster key. It stays the same until a rotation completes; otherwise each
    /// attempt would leave a key behind and evict earlier ones.
    pub fn next(&self) -> ClusterKey {
        let mut next = self.next.lock();
        next.get_or_insert_with(|| ClusterKey::new(hex::encode(bytes::<4>()), bytes())).clone()
    }

    /// Replaces the CA signer. The cluster key is unchanged.
    pub fn signer_set(&self, signer: Arc<Signer>) {
        let _guard = self.receiving.lock();
        if let Some(secrets) = self.get() {
            self.set(Secrets { cluster: secrets.cluster.clone(), signer });
        }
    }

    /// Durably stores an additional cluster key, which may soon seal the log's secrets. Blocks on
    /// disk I/O.
    pub fn store_additional_key(&self, keys: &Keys, other: ClusterKey) -> Result<(), Problem> {
        let _guard = self.receiving.lock();
        let secrets = self.require()?;
        if secrets.cluster.id != other.id {
            self.cluster_set(keys, &secrets, secrets.cluster.with_other(other))?;
        }
        Ok(())
    }

    /// Durably switches to the cluster key that the log names. Returns false if that key is missing
    /// here. Blocks on disk I/O.
    pub fn cluster_follow(&self, keys: &Keys, system: &SystemState) -> Result<bool, Problem> {
        let _guard = self.receiving.lock();
        let Some(secrets) = self.get().filter(|secrets| !secrets.seals_for(system)) else {
            return Ok(true);
        };
        let Some(cluster) = secrets.cluster.sealing_with(&system.challenge_key.key_id) else {
            return Ok(false);
        };
        self.cluster_set(keys, &secrets, cluster)?;
        *self.next.lock() = None;
        tracing::info!("switched to a new cluster key for the log's secrets");
        Ok(true)
    }

    fn cluster_set(
        &self,
        keys: &Keys,
        before: &Secrets,
        cluster: ClusterKey,
    ) -> Result<(), Problem> {
        keys.cluster_write(&cluster).map_err(Problem::internal)?;
        self.set(Secrets { cluster, signer: before.signer.clone() });
        Ok(())
    }

    pub fn set(&self, secrets: Secrets) {
        *self.current.write() = Some(Arc::new(secrets));
    }

    /// Durably stores received keys if they belong to this log, and returns the keys now in use.
    /// Blocks on disk I/O. Keys are never removed, not even from a rebuilt cluster member that is
    /// not a voter yet.
    pub fn receive(
        &self,
        keys: &Keys,
        state: &State,
        received: &ClusterKeys,
    ) -> Result<Arc<Secrets>, Problem> {
        let invalid = |what: &str| {
            Problem::invalid("keys_invalid", format!("the keys do not belong to this log: {what}"))
        };
        let cluster =
            cluster_key_of(received).ok_or_else(|| invalid("the cluster key is not 32 bytes"))?;
        let opened = cluster.open(purpose::CHALLENGE, &state.system.challenge_key);
        opened.map_err(|e| invalid(&e.to_string()))?;
        let ca = Arc::new(Ca::of(&state.system).map_err(Problem::internal)?);
        let secrets = Secrets::of(&state.system, cluster, &received.ca_key, ca);
        let secrets = secrets.map_err(|e| invalid(&e.to_string()))?;
        let _guard = self.receiving.lock();
        if self.get().is_none() {
            let Secrets { cluster, signer } = &secrets;
            store_ca(keys, signer.ca(), Some(signer)).map_err(Problem::internal)?;
            keys.cluster_write(cluster).map_err(Problem::internal)?;
            self.set(secrets);
            tracing::info!("received the cluster keys; this controller is about to become a voter");
        }
        self.require()
    }
}

#[cfg(test)]
mod tests {
    use crate::security::ca::generate_ca;
    use crate::security::cluster_keys::*;
    use cvlan_core::system::SystemState;

    const NOW: u64 = 1_700_000_000_000;

    #[test]
    fn only_keys_that_match_the_log_are_stored() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keys::open(dir.path()).unwrap();
        let (ca_key, ca_certificate) = generate_ca(NOW).unwrap();
        let cluster = ClusterKey::new("k", [1; 32]);
        let challenge_key = cluster.seal(purpose::CHALLENGE, [2; 24], &[3; 32]).unwrap();
        let system = SystemState {
            ca_certificate: ca_certificate.clone(),
            challenge_key,
            ..SystemState::default()
        };
        let state = State { system: Arc::new(system), ..State::default() };
        let good = ClusterKeys { id: "k".into(), key: vec![1; 32], ca_key };
        let cluster_keys = ClusterKeyStore::default();
        for (what, bad) in [
            ("short", ClusterKeys { key: vec![1; 31], ..good.clone() }),
            ("another key", ClusterKeys { key: vec![2; 32], ..good.clone() }),
            ("another name", ClusterKeys { id: "l".into(), ..good.clone() }),
            ("another CA", ClusterKeys { ca_key: generate_ca(NOW).unwrap().0, ..good.clone() }),
            ("no CA", ClusterKeys { ca_key: String::new(), ..good.clone() }),
        ] {
            assert_eq!(
                cluster_keys.receive(&keys, &state, &bad).err().unwrap().code,
                "keys_invalid",
                "{what}"
            );
            assert!(
                cluster_keys.get().is_none()
                    && keys.cluster().unwrap().is_none()
                    && keys.ca_key().unwrap().is_none()
            );
        }
        assert_eq!(cluster_keys.require().err().unwrap().code, "keys_elsewhere");
        cluster_keys.receive(&keys, &state, &good).unwrap();
        let ca = Arc::new(Ca::read(&ca_certificate).unwrap());
        for load in
            [cluster_keys.require().unwrap(), Arc::new(Secrets::load(&keys, &ca).unwrap().unwrap())]
        {
            assert_eq!(
                load.to_proto(),
                ClusterKeys { ca_key: load.signer.key_pem(), ..good.clone() }
            );
        }
        cluster_keys.receive(&keys, &state, &good).unwrap();
    }
}
