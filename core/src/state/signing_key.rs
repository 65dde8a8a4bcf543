//! The in-memory record of a tenant's signing key.

use crate::id::KeyId;
use cvlan_proto::v1::Sealed;
use serde::{Deserialize, Serialize};

/// A key that may sign registration tokens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The key id in tokens.
    pub id: KeyId,
    /// Ed25519 (RFC 8032).
    pub public_key: [u8; 32],
    /// The sealed private key, if the controller owns it.
    #[serde(with = "crate::proto_serde::option")]
    pub seed: Option<Sealed>,
}
