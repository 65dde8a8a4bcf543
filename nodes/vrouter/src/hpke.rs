//! Encrypts single messages between vrouters with HPKE (RFC 9180) in Auth mode, using X25519,
//! HKDF-SHA256 and ChaCha20-Poly1305.
//!
//! On the wire, the encapsulated key comes before the ciphertext.

use hpke::aead::ChaCha20Poly1305;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as Kem;
use hpke::rand_core::{Infallible, TryCryptoRng, TryRng, utils};
use hpke::{Deserializable, OpModeR, OpModeS, Serializable};
use x25519_dalek::{PublicKey, StaticSecret};

const ENCAPSULATED_KEY_BYTES: usize = 32;

/// Decryption failed, or a public key has low order.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message was altered, or sealed for another recipient or purpose")]
pub(crate) struct HpkeError;

/// Adapts a source of cryptographic randomness to the trait that `hpke` requires.
struct Random<F>(F);

impl<F: FnMut(&mut [u8])> TryRng for Random<F> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        (self.0)(bytes);
        Ok(())
    }
}

impl<F: FnMut(&mut [u8])> TryCryptoRng for Random<F> {}

fn decode_key<K: Deserializable>(bytes: &[u8]) -> Result<K, HpkeError> {
    K::from_bytes(bytes).map_err(|_| HpkeError)
}

/// Seals a message. `info` names its purpose; `fill_random` supplies the ephemeral key.
pub(crate) fn seal(
    (own, to): (&StaticSecret, &PublicKey),
    fill_random: impl FnMut(&mut [u8]),
    info: &[u8],
    aad: &[u8],
    message: &[u8],
) -> Result<Vec<u8>, HpkeError> {
    let sender = (decode_key(own.as_bytes())?, decode_key(PublicKey::from(own).as_bytes())?);
    let sealed = hpke::single_shot_seal_with_rng::<ChaCha20Poly1305, HkdfSha256, Kem>(
        &OpModeS::Auth(sender),
        &decode_key(to.as_bytes())?,
        info,
        message,
        aad,
        &mut Random(fill_random),
    );
    let (encapsulated, ciphertext) = sealed.map_err(|_| HpkeError)?;
    Ok(encapsulated.to_bytes().into_iter().chain(ciphertext).collect())
}

/// Opens a message that `from` sealed.
pub(crate) fn open(
    (own, from): (&StaticSecret, &PublicKey),
    info: &[u8],
    aad: &[u8],
    sealed: &[u8],
) -> Result<Vec<u8>, HpkeError> {
    let (encapsulated, ciphertext) =
        sealed.split_at_checked(ENCAPSULATED_KEY_BYTES).ok_or(HpkeError)?;
    let opened = hpke::single_shot_open::<ChaCha20Poly1305, HkdfSha256, Kem>(
        &OpModeR::Auth(decode_key(from.as_bytes())?),
        &decode_key(own.as_bytes())?,
        &decode_key(encapsulated)?,
        info,
        ciphertext,
        aad,
    );
    opened.map_err(|_| HpkeError)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits = text.as_bytes().chunks(2);
        digits
            .map(|two| u8::from_str_radix(std::str::from_utf8(two).unwrap(), 16).unwrap())
            .collect()
    }

    fn secret(text: &str) -> StaticSecret {
        <[u8; 32]>::try_from(hex(text)).unwrap().into()
    }

    /// RFC 9180, appendix A.2.3.
    #[test]
    fn matches_the_rfc_test_vector() {
        let ikm = hex("938d3daa5a8904540bc24f48ae90eed3f4f7f11839560597b55e7c9598c996c0");
        let random = |bytes: &mut [u8]| bytes.copy_from_slice(&ikm);
        let receiver = secret("3ca22a6d1cda1bb9480949ec5329d3bf0b080ca4c45879c95eddb55c70b80b82");
        let sender = secret("2def0cb58ffcf83d1062dd085c8aceca7f4c0c3fd05912d847b61f3e54121f05");
        let (info, aad) = (b"Ode on a Grecian Urn", b"Count-0");
        let message = b"Beauty is truth, truth beauty";
        let (to, from) = (PublicKey::from(&receiver), PublicKey::from(&sender));
        let sealed = seal((&sender, &to), random, info, aad, message).unwrap();
        let wanted = "f7674cc8cd7baa5872d1f33dbaffe3314239f6197ddf5ded1746760bfc847e0e\
                      ab1a13c9d4f01a87ec3440dbd756e2677bd2ecf9df0ce7ed73869b98e00c09be\
                      111cb9fdf077347aeb88e61bdf";
        assert_eq!(sealed, hex(wanted));
        assert_eq!(open((&receiver, &from), info, aad, &sealed).unwrap(), message);

        let mut altered = sealed.clone();
        altered[40] ^= 1;
        for (what, from, info, sealed) in [
            ("another sender", &to, info.as_slice(), sealed.as_slice()),
            ("another use", &from, b"another", &sealed),
            ("altered", &from, info, &altered),
            ("cut off", &from, info, &sealed[..20]),
        ] {
            assert_eq!(open((&receiver, from), info, aad, sealed), Err(HpkeError), "{what}");
        }
        let invalid = PublicKey::from([0; 32]);
        assert_eq!(seal((&sender, &invalid), random, info, aad, message), Err(HpkeError));
    }
}
