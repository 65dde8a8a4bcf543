//! Seals secrets that must be recoverable under a cluster key, with XChaCha20-Poly1305
//! (draft-irtf-cfrg-xchacha-03). The secret's purpose is the associated data, so a secret sealed
//! for one purpose cannot be opened for another.

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use cvlan_proto::v1::Sealed;
use hmac::{Hmac, Mac};
use sha2::Sha256;

/// A key that is stored only on voters, in `keys/`. Sealed secrets record its ID.
#[derive(Clone)]
pub struct ClusterKey {
    pub id: String,
    /// 32 random bytes.
    pub key: [u8; 32],
    /// The previous and next keys of a key rotation, newest first. They can still open what they
    /// sealed.
    pub others: Vec<ClusterKey>,
}

/// Maximum number of keys besides the active one. An earlier key is needed for backups from its
/// time.
const OTHERS_MAX: usize = 4;

/// Redacts a sealed secret in an event.
pub(crate) fn clear(sealed: &mut Option<Sealed>) {
    if let Some(sealed) = sealed {
        sealed.ciphertext.clear();
        sealed.nonce.clear();
    }
}

/// A sealed secret cannot be opened.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SealError {
    /// Sealed under a key that this member lacks.
    #[error("the secret is encrypted with cluster key {0}, which is not on this member")]
    OtherKey(String),
    /// Altered, or sealed for another purpose.
    #[error("cannot decrypt the sealed secret: it was altered, or sealed for another purpose")]
    Broken,
}

impl SealError {
    /// Stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::OtherKey(_) => "seal_other_key",
            Self::Broken => "seal_broken",
        }
    }
}

impl ClusterKey {
    /// Creates a key without previous or next keys.
    pub fn new(id: impl Into<String>, key: [u8; 32]) -> Self {
        Self { id: id.into(), key, others: Vec::new() }
    }

    /// Returns a copy with one more key for opening secrets.
    pub fn with_other(&self, other: Self) -> Self {
        let rest = self.others.iter().filter(|each| each.id != other.id).cloned();
        let others = std::iter::once(other.clone()).chain(rest).take(OTHERS_MAX).collect();
        Self { others, ..self.clone() }
    }

    /// Returns a copy in which the key with this ID is the active one; `None` if it is not among
    /// the others.
    pub fn sealing_with(&self, id: &str) -> Option<Self> {
        let next = self.others.iter().find(|other| other.id == id)?;
        let rest = self.others.iter().filter(|other| other.id != id).cloned();
        let others = std::iter::once(Self::new(self.id.clone(), self.key)).chain(rest).collect();
        Some(Self { id: next.id.clone(), key: next.key, others })
    }

    /// Seals `secret` for `purpose`; the 24-byte nonce must be random.
    pub fn seal(&self, purpose: &str, nonce: [u8; 24], secret: &[u8]) -> Result<Sealed, SealError> {
        let payload = Payload { msg: secret, aad: purpose.as_bytes() };
        let cipher = XChaCha20Poly1305::new(&self.key.into());
        let ciphertext = cipher.encrypt(&nonce.into(), payload).map_err(|_| SealError::Broken)?;
        Ok(Sealed { key_id: self.id.clone(), nonce: nonce.to_vec(), ciphertext })
    }

    /// Opens what was sealed for `purpose`.
    pub fn open(&self, purpose: &str, sealed: &Sealed) -> Result<Vec<u8>, SealError> {
        if sealed.key_id != self.id {
            let other = self.others.iter().find(|other| other.id == sealed.key_id);
            let other = other.ok_or_else(|| SealError::OtherKey(sealed.key_id.clone()))?;
            return other.open(purpose, sealed);
        }
        let nonce: [u8; 24] = sealed.nonce.as_slice().try_into().map_err(|_| SealError::Broken)?;
        let payload = Payload { msg: &sealed.ciphertext, aad: purpose.as_bytes() };
        let cipher = XChaCha20Poly1305::new(&self.key.into());
        cipher.decrypt(&nonce.into(), payload).map_err(|_| SealError::Broken)
    }
}

impl ClusterKey {
    /// A keyed hash of the concatenated `parts`, which cannot be brute-forced without the cluster
    /// key: HMAC-SHA256 under a key derived for this purpose (HKDF, RFC 5869).
    pub fn mac(&self, purpose: &str, parts: &[&[u8]]) -> [u8; 32] {
        // One HMAC block; a 32-byte key is padded with zeros to it (RFC 2104 §2).
        let mut key = [0u8; 64];
        if let Some(half) = key.first_chunk_mut::<32>() {
            // 32 bytes are always a valid HKDF-SHA256 output length.
            let _ = hkdf::Hkdf::<Sha256>::new(None, &self.key).expand(purpose.as_bytes(), half);
        }
        let mut mac = Hmac::<Sha256>::new(&key.into());
        parts.iter().for_each(|part| mac.update(part));
        mac.finalize().into_bytes().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opens_only_for_its_purpose_and_unaltered() {
        let key = ClusterKey::new("k1", [1; 32]);
        let sealed = key.seal("jwt", [2; 24], b"secret").unwrap();
        assert_eq!(key.open("jwt", &sealed).unwrap(), b"secret");
        assert_eq!(key.open("token", &sealed), Err(SealError::Broken));
        let mut bad = sealed.clone();
        bad.ciphertext[0] ^= 1;
        assert_eq!(key.open("jwt", &bad), Err(SealError::Broken));
        let other = ClusterKey::new("k2", [1; 32]);
        assert_eq!(other.open("jwt", &sealed), Err(SealError::OtherKey("k1".into())));
        let next = ClusterKey::new("k3", [3; 32]);
        let both = key.with_other(next.clone()).with_other(next);
        assert_eq!((both.id.as_str(), both.others.len()), ("k1", 1));
        assert!(both.sealing_with("k2").is_none());
        let after = both.sealing_with("k3").unwrap();
        assert_eq!((after.id.as_str(), after.key, after.others.len()), ("k3", [3; 32], 1));
        assert_eq!(after.open("jwt", &sealed).unwrap(), b"secret");
    }

    /// Logs store these bytes. The expected values come from libsodium and Python's `hmac`.
    #[test]
    fn ciphertext_and_mac_never_change() {
        let key = ClusterKey::new("k1", [1; 32]);
        let sealed = key.seal("jwt", [2; 24], b"secret").unwrap();
        assert_eq!(hex::encode(sealed.ciphertext), "bf03559dcf0366582376aa69e7930529fe2ea8a003ee");
        let mac = "fb4425371e2ff0f36fac0f869d5e35f4f0146a4f02cf8ad55999cde4dd699432";
        assert_eq!(hex::encode(key.mac("a", &[b"onetwo"])), mac);
    }

    #[test]
    fn mac_depends_on_key_purpose_and_message() {
        let (key, other) = (ClusterKey::new("k1", [1; 32]), ClusterKey::new("k1", [2; 32]));
        let mac = key.mac("a", &[b"one", b"two"]);
        assert_eq!(mac, key.mac("a", &[b"onetwo"]));
        for different in
            [key.mac("b", &[b"onetwo"]), key.mac("a", &[b"onetwo!"]), other.mac("a", &[b"onetwo"])]
        {
            assert_ne!(mac, different);
        }
    }
}
