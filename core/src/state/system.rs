//! The cluster-wide part of the state.

use crate::crypto::ca::CaState;
use crate::id::Seq;
use cvlan_proto::v1::NoiseKeyImported;
use cvlan_proto::v1::{CheckpointRecord, JwtKey, Sealed};
use imbl::OrdSet;
use uuid::Uuid;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SystemState {
    /// DER of the embedded CA's certificate; empty before the bootstrap.
    pub ca_certificate: Vec<u8>,
    /// The state of CA rotation.
    pub ca: CaState,
    /// X25519 key that machines prove their WireGuard key against.
    pub challenge_public_key: [u8; 32],
    /// The sealed private key for `challenge_public_key`.
    pub challenge_key: Sealed,
    /// HMAC keys of user sessions, newest last.
    pub jwt_keys: Vec<JwtKey>,
    /// The founder was removed.
    pub founder_removed: bool,
    /// The last `CHECKPOINTS_MAX` completed checkpoints, oldest first.
    pub checkpoints: Vec<CheckpointRecord>,
    /// Events before this one may be trimmed; 0 = keep all.
    pub history_from: Seq,
    /// The log's feature level from [`LEVEL_7`](crate::rules::HEALTH_LEVEL) on, and 0 below it.
    pub feature_level: u32,
    /// The cluster was upgraded from 0.3 or earlier without running 0.4, so its jobs expect the exports of those versions.
    pub skipped_level_10: bool,
    /// Former Noise keys and those of other control servers, oldest first.
    pub noise_keys: Vec<NoiseKeyImported>,
    pub readmission: Readmission,
}

/// Decides whether a certificate that was too old for version 0.5 may be renewed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Readmission {
    /// When the log reached level 12. It is 0 if the log began there, or if all were readmitted.
    pub cutoff_ms: u64,
    /// Only holders from before the cutoff, which bounds the set.
    pub readmitted: OrdSet<Uuid>,
}
