//! Proof of possession of a WireGuard private key, based on the controllers' challenge key.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// HMAC-SHA256 under HKDF-SHA256(X25519 shared secret), over `label` and the parts after it (RFC
/// 2104, RFC 5869, RFC 7748).
pub(crate) fn mac(label: &[u8], shared: &[u8; 32], parts: &[&[u8]]) -> Hmac<Sha256> {
    // One HMAC block; a 32-byte key is padded with zeros to it (RFC 2104 §2).
    let mut key = [0u8; 64];
    if let Some(half) = key.first_chunk_mut::<32>() {
        // 32 bytes are always a valid HKDF-SHA256 output length.
        let _ = hkdf::Hkdf::<Sha256>::new(None, shared).expand(label, half);
    }
    let mut mac = Hmac::<Sha256>::new(&key.into());
    mac.update(label);
    parts.iter().for_each(|part| mac.update(part));
    mac
}
