//! Proves to a controller that this machine holds its WireGuard private key, which never leaves the
//! daemon.

use super::Daemon;
use cvlan_base::id::{TenantId, TokenId};
use cvlan_base::token::registration::compute_proof;
use cvlan_link::local::{Challenge, Proof, Reply};
use cvlan_tunnel::Tunnel;
use uuid::Uuid;
use x25519_dalek::PublicKey;

impl<T: Tunnel> Daemon<T> {
    pub(super) fn prove(&self, challenge: &Challenge) -> Reply {
        let Challenge { challenge_key, tenant, token, csr_sha256, nonce } = challenge;
        let (Ok(key), Ok(tenant), Ok(token), Ok(csr), Ok(nonce)) = (
            <[u8; 32]>::try_from(challenge_key.as_slice()),
            Uuid::from_slice(tenant).map(TenantId),
            Uuid::from_slice(token).map(TokenId),
            csr_sha256.as_slice().try_into(),
            nonce.as_slice().try_into(),
        ) else {
            return Reply::error(
                "challenge_invalid",
                "cannot enrol this machine: the controller sent a malformed challenge; check \
                 that the agent and the controller run compatible versions",
            );
        };
        let shared = self.key.diffie_hellman(&PublicKey::from(key));
        if !shared.was_contributory() {
            let detail = "the controller's challenge key is not a valid X25519 key";
            return Reply::error("challenge_invalid", detail);
        }
        let public_key = self.public_key();
        let proof = compute_proof(shared.as_bytes(), tenant, token, &public_key, csr, nonce);
        Reply::Proof(Proof { public_key: public_key.to_vec(), proof: proof.to_vec() })
    }
}
