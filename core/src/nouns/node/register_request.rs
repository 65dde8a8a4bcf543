//! The payload of a registration, which creates a node or replaces its machine.

use crate::id::{KeyId, NodeId, TenantId, TokenId};
use crate::nouns::device::MachineInfo;
use crate::state::WgKey;
use cvlan_proto::v1;
use serde::{Deserialize, Serialize};

/// A registration whose token signature, CSR and key proof the listener has verified.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Register {
    /// A new id, used unless the machine is already a node.
    pub id: NodeId,
    /// From the token's claims.
    pub tenant: TenantId,
    /// From the token's claims.
    pub token: TokenId,
    /// From the token's claims.
    pub key: KeyId,
    /// X25519 public key.
    pub wg_key: WgKey,
    /// SHA-256 of the CSR's SubjectPublicKeyInfo.
    pub csr_key_hash: [u8; 32],
    /// Chosen by the machine.
    pub nonce: [u8; 16],
    /// SHA-256(mac ‖ nonce).
    pub device_binding: [u8; 32],
    /// Details reported by the machine.
    pub machine: MachineInfo,
}

impl Register {
    pub(super) fn enrolment(&self) -> v1::Enrolment {
        v1::Enrolment {
            token_id: self.token.text(),
            csr_key_hash: self.csr_key_hash.to_vec(),
            nonce: self.nonce.to_vec(),
            device_binding: self.device_binding.to_vec(),
        }
    }
}
