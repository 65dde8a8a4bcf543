//! The persistent state of a simulated vrouter: its identity, and the private keys of its gateways.
//!
//! Keys are random bytes, a public key is a hash of the private one, and sealing provides no
//! secrecy. The tests of nodes/vrouter cover the real cryptography. A sealed key opens only with
//! the inputs that sealed it, which shows whether the log keeps them consistent.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::generator::Rng;
use cvlan_core::id::{CvlanId, VRouterId};
use cvlan_core::state::WgKey;
use cvlan_proto::v1::VRouterGateway;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

type PrivateKey = [u8; 32];

/// The vrouter's data directory. It outlives the process.
pub(super) struct VrouterStore {
    pub(super) id: VRouterId,
    /// Hash of the join token's secret.
    pub(super) secret_hash: [u8; 32],
    /// Hash of the certificate's key.
    pub(super) key_sha256: [u8; 32],
    /// Other vrouters seal keys to it.
    pub(super) box_key: [u8; 32],
    /// This vrouter has been in the state, so if it is missing, it was removed.
    pub(super) is_known: bool,
    /// Keyed by public key.
    keys: BTreeMap<WgKey, PrivateKey>,
    /// The public keys that this vrouter generated, keyed by the gateway's CVLAN.
    generated: BTreeMap<CvlanId, WgKey>,
}

impl VrouterStore {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self {
            id: VRouterId(rng.uuid()),
            secret_hash: rng.bytes(),
            key_sha256: rng.bytes(),
            box_key: rng.bytes(),
            is_known: false,
            keys: BTreeMap::new(),
            generated: BTreeMap::new(),
        }
    }

    /// Generates a key for the gateway of a CVLAN, once, and returns its public half.
    pub(super) fn generate_key(&mut self, cvlan: CvlanId, rng: &mut Rng) -> WgKey {
        let Self { keys, generated, .. } = self;
        *generated.entry(cvlan).or_insert_with(|| {
            let key: PrivateKey = rng.bytes();
            keys.insert(public_key(&key), key);
            public_key(&key)
        })
    }

    /// The private key of a gateway, sealed for the other vrouter; `None` if that one does not need it.
    pub(super) fn seal_key(&self, cvlan: CvlanId, listed: &VRouterGateway) -> Option<Vec<u8>> {
        let (to, public) = (decode_key(&listed.seal_to)?, decode_key(&listed.wg_public_key)?);
        Some(seal((&self.box_key, &to), cvlan, self.keys.get(&public)?))
    }

    /// Unseals the private key of a listed gateway. Returns true if the key is new to this vrouter.
    pub(super) fn unseal_key(
        &mut self,
        cvlan: CvlanId,
        listed: &VRouterGateway,
    ) -> Result<bool, &'static str> {
        let Some(public) = decode_key(&listed.wg_public_key) else { return Ok(false) };
        if listed.sealed_key.is_empty() {
            let lacks = listed.active && !self.keys.contains_key(&public);
            return if lacks {
                Err("it is the active vrouter of a gateway whose key it lacks")
            } else {
                Ok(false)
            };
        }
        let opened = || {
            let sealed = BASE64.decode(&listed.sealed_key).ok()?;
            let key = open((&decode_key(&listed.sealed_by)?, &self.box_key), cvlan, &sealed)?;
            (public_key(&key) == public).then_some(key)
        };
        let key = opened().ok_or("the private key from the other vrouter cannot be unsealed")?;
        Ok(self.keys.insert(public, key).is_none())
    }
}

fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE64.decode(text).ok()?.try_into().ok()
}

fn hash(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Sha256::new();
    parts.iter().for_each(|part| hash.update(part));
    hash.finalize().into()
}

fn public_key(key: &PrivateKey) -> WgKey {
    hash(&[b"public", key])
}

/// Masks or unmasks a key. `ends` are the box keys of sender and receiver.
fn mask(ends: (&[u8; 32], &[u8; 32]), cvlan: CvlanId, key: &PrivateKey) -> PrivateKey {
    let mut masked = hash(&[ends.0, ends.1, cvlan.0.as_bytes()]);
    masked.iter_mut().zip(key).for_each(|(byte, other)| *byte ^= other);
    masked
}

/// The result has the size of a real sealed key: 80 bytes.
fn seal(ends: (&[u8; 32], &[u8; 32]), cvlan: CvlanId, key: &PrivateKey) -> Vec<u8> {
    let (masked, tag) = (mask(ends, cvlan, key), hash(&[b"tag", key]));
    masked.into_iter().chain(public_key(key)).chain(tag.into_iter().take(16)).collect()
}

fn open(ends: (&[u8; 32], &[u8; 32]), cvlan: CvlanId, sealed: &[u8]) -> Option<PrivateKey> {
    let key = mask(ends, cvlan, sealed.first_chunk()?);
    (seal(ends, cvlan, &key) == sealed).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_key_opens_only_for_the_other_vrouter() {
        let mut rng = Rng(1);
        let [mut one, mut two, mut three] = [(); 3].map(|()| VrouterStore::new(&mut rng));
        let (cvlan, text) = (CvlanId(rng.uuid()), |key: &[u8; 32]| BASE64.encode(key));
        let public = one.generate_key(cvlan, &mut rng);
        assert_eq!(one.generate_key(cvlan, &mut rng), public, "it makes one key");
        let listed = VRouterGateway {
            active: true,
            wg_public_key: text(&public),
            seal_to: text(&two.box_key),
            ..VRouterGateway::default()
        };
        assert_eq!(one.unseal_key(cvlan, &listed), Ok(false));
        assert!(two.unseal_key(cvlan, &listed).is_err(), "it has no key yet");
        let sealed = one.seal_key(cvlan, &listed).unwrap();
        assert_eq!((sealed.len(), two.seal_key(cvlan, &listed)), (80, None));
        let listed = VRouterGateway {
            sealed_key: BASE64.encode(&sealed),
            sealed_by: text(&one.box_key),
            ..listed
        };
        assert_eq!([(); 2].map(|()| two.unseal_key(cvlan, &listed)), [Ok(true), Ok(false)]);
        let by_another = VRouterGateway { sealed_by: text(&three.box_key), ..listed.clone() };
        assert!(two.unseal_key(cvlan, &by_another).is_err());
        assert!(two.unseal_key(CvlanId(rng.uuid()), &listed).is_err(), "of another CVLAN");
        assert!(three.unseal_key(cvlan, &listed).is_err());
    }
}
