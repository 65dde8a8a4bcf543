//! An agent's key for disco, the path discovery protocol of the Tailscale apps.
//!
//! ```text
//!  factor      = SHA-256("cvlan-disco-v1" ‖ WireGuard public key)
//!  disco key   = X25519(factor, WireGuard public key)
//!  its secret with an app = X25519(factor, X25519(WireGuard private key, the app's disco key))
//! ```
//! The key is a blinded WireGuard key, so a controller computes it without a report from the agent.
//! Disco headers are not encrypted. The WireGuard key itself would let an observer compute `mac1`.

use crate::net::relay::Key;
use sha2::{Digest, Sha256};

/// The first bytes of every disco message.
pub const MAGIC: &[u8] = "TS💬".as_bytes();

/// The scalar that turns this WireGuard key into its disco key.
pub fn blinding_factor(wg_key: &Key) -> [u8; 32] {
    Sha256::new().chain_update("cvlan-disco-v1").chain_update(wg_key).finalize().into()
}

/// The disco key of the agent with this WireGuard key. It costs a scalar multiplication.
pub fn agent_key(wg_key: &Key) -> Key {
    x25519_dalek::x25519(blinding_factor(wg_key), *wg_key)
}
