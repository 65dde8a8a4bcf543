//! An authenticator app, and a CI system that signs tokens without a server.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

pub fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Returns the present TOTP code of a base32 secret, and the next one. A controller accepts each
/// for at least 30 s.
pub fn totp_codes(secret: &str) -> [String; 2] {
    let value = |c: u8| if c.is_ascii_digit() { c - b'2' + 26 } else { c - b'A' };
    let bits: String = secret.bytes().map(|c| format!("{:05b}", value(c))).collect();
    let byte = |at: usize| u8::from_str_radix(&bits[at..at + 8], 2).unwrap();
    let key: Vec<u8> = (0..bits.len()).step_by(8).map(byte).collect();
    let (key, step) = (hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &key), now_s() / 30);
    [step, step + 1].map(|step| {
        let tag = hmac::sign(&key, &step.to_be_bytes());
        let at = usize::from(tag.as_ref()[19] & 15);
        let word = u32::from_be_bytes(tag.as_ref()[at..at + 4].try_into().unwrap());
        format!("{:06}", (word & 0x7fff_ffff) % 1_000_000)
    })
}

/// The signing key of an issuer whose JWK Set is uploaded.
pub struct OfflineIssuer(Ed25519KeyPair);

impl OfflineIssuer {
    pub const URL: &str = "https://issuer.invalid";

    pub fn new(seed: u8) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap())
    }

    pub fn jwks(&self) -> String {
        let x = BASE64URL.encode(self.0.public_key());
        json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": x}]}).to_string()
    }

    /// Signs a JWT. `iss`, `iat` and `exp` have defaults.
    pub fn mint(&self, claims: Value) -> String {
        let mut payload = json!({"iss": Self::URL, "iat": now_s(), "exp": now_s() + 300});
        payload.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let parts = [json!({"alg": "EdDSA"}), payload];
        let message = parts.map(|part| BASE64URL.encode(part.to_string())).join(".");
        format!("{message}.{}", BASE64URL.encode(self.0.sign(message.as_bytes())))
    }
}
