//! Verifies JWTs that other parties sign: ID tokens, and the tokens of CI systems (RFC 7515, 7517, 7519).
//!
//! This code shares nothing with the verification of session tokens and contains no HMAC. A public key can
//! therefore never act as a shared secret.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Maximum token length, in bytes.
pub const EXTERNAL_TOKEN_MAX: usize = 64 << 10;
/// Tolerance for `exp`, `nbf`, `iat` and `auth_time`, in seconds.
pub const LEEWAY_S: u64 = 60;
/// Maximum number of signing keys that are read from a key set.
const KEYS_MAX: usize = 128;
/// Maximum number of keys that are tried on one token. Several match if the token has no `kid`.
const CANDIDATES_MAX: usize = 8;

/// The payload of an external JWT.
pub type ExternalClaims = serde_json::Map<String, Value>;

/// Why a token is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token is not a signed JWT of at most {} KiB", EXTERNAL_TOKEN_MAX >> 10)]
    Malformed,
    #[error("the token's algorithm is not one of RS*, PS*, ES256, ES384 and EdDSA")]
    Algorithm,
    /// A newer key set may contain the key.
    #[error("none of the issuer's keys verifies the token's signature")]
    Signature,
    #[error("the token's {0} claim is missing or has an unexpected value")]
    Claim(&'static str),
    #[error("the token expired {0} s ago; check the clocks")]
    Expired(u64),
    #[error("the token becomes valid in {0} s; check the clocks")]
    NotYetValid(u64),
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

#[derive(Clone, Copy)]
enum Scheme {
    Rsa(&'static signature::RsaParameters),
    /// With the name of the curve.
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

impl Scheme {
    fn from_name(alg: &str) -> Option<Self> {
        Some(match alg {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
            "EdDSA" | "Ed25519" => Self::Curve("Ed25519", &signature::ED25519),
            _ => return None,
        })
    }

    fn accepts(self, key: &Jwk) -> bool {
        match self {
            Self::Rsa(_) => key.kty == "RSA",
            Self::Curve(curve, _) => key.crv == curve,
        }
    }

    fn verify(self, key: &Jwk, message: &[u8], signature: &[u8]) -> Option<()> {
        // Some issuers pad their keys, or write them as signed integers.
        let bytes = |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
        let integer =
            |text: &str| Some(bytes(text)?.into_iter().skip_while(|b| *b == 0).collect::<Vec<_>>());
        match self {
            Self::Rsa(parameters) => {
                let key = RsaPublicKeyComponents { n: integer(&key.n)?, e: integer(&key.e)? };
                key.verify(parameters, message, signature).ok()
            }
            Self::Curve(_, algorithm) => {
                let point = match key.kty.as_str() {
                    // The uncompressed form of SEC 1.
                    "EC" => [vec![4], bytes(&key.x)?, bytes(&key.y)?].concat(),
                    _ => bytes(&key.x)?,
                };
                UnparsedPublicKey::new(algorithm, point).verify(message, signature).ok()
            }
        }
    }
}

/// The public signing keys of an issuer.
#[derive(Clone, Debug)]
pub struct KeySet(Vec<Jwk>);

impl KeySet {
    /// Parses a JWK Set, and skips keys of unknown types. Returns `None` if no signing key remains.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let set: Value = serde_json::from_slice(json).ok()?;
        let keys = set.get("keys")?.as_array()?.iter().filter_map(|key| Jwk::deserialize(key).ok());
        let signs = |key: &Jwk| {
            matches!(key.kty.as_str(), "RSA" | "EC" | "OKP")
                && key.r#use.as_deref().is_none_or(|usage| usage == "sig")
        };
        let keys: Vec<_> = keys.filter(signs).take(KEYS_MAX).collect();
        (!keys.is_empty()).then_some(Self(keys))
    }

    /// Verifies the signature, and then the registered claims.
    pub fn verify(
        &self,
        token: &str,
        expected: &ExpectedClaims<'_>,
    ) -> Result<ExternalClaims, TokenError> {
        let (header, payload, signature) = split(token)?;
        let message = format!("{header}.{payload}");
        let header: Header = decode_json(header)?;
        let scheme = Scheme::from_name(&header.alg).ok_or(TokenError::Algorithm)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenError::Malformed)?;
        // No extension is supported (RFC 7515, section 4.1.11).
        if header.crit.is_some() {
            return Err(TokenError::Malformed);
        }
        let candidates = self.0.iter().filter(|key| {
            scheme.accepts(key)
                && (header.kid.is_none() || key.kid == header.kid)
                && key.alg.as_ref().is_none_or(|alg| *alg == header.alg)
        });
        candidates
            .take(CANDIDATES_MAX)
            .find_map(|key| scheme.verify(key, message.as_bytes(), &signature))
            .ok_or(TokenError::Signature)?;
        let claims = decode_json(payload)?;
        expected.check(&claims)?;
        Ok(claims)
    }
}

/// The values that a token's registered claims must have.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedClaims<'a> {
    pub issuer: &'a str,
    /// `aud` must be this value, or a list that contains it.
    pub audience: &'a str,
    /// The current time, in Unix seconds.
    pub now_s: u64,
}

impl ExpectedClaims<'_> {
    fn check(&self, claims: &ExternalClaims) -> Result<(), TokenError> {
        if claims.get("iss").and_then(Value::as_str) != Some(self.issuer) {
            return Err(TokenError::Claim("iss"));
        }
        if !claim_values(claims.get("aud")).iter().any(|audience| audience == self.audience) {
            return Err(TokenError::Claim("aud"));
        }
        let expires_s = time_claim(claims, "exp").ok_or(TokenError::Claim("exp"))?;
        if expires_s.saturating_add(LEEWAY_S) <= self.now_s {
            return Err(TokenError::Expired(self.now_s - expires_s));
        }
        let issued_s = time_claim(claims, "iat").ok_or(TokenError::Claim("iat"))?;
        let valid_from_s = time_claim(claims, "nbf").unwrap_or_default().max(issued_s);
        if valid_from_s > self.now_s.saturating_add(LEEWAY_S) {
            return Err(TokenError::NotYetValid(valid_from_s - self.now_s));
        }
        Ok(())
    }
}

/// Reads a NumericDate, which may have a fraction.
pub fn time_claim(claims: &ExternalClaims, name: &str) -> Option<u64> {
    claims.get(name).and_then(Value::as_f64).map(|seconds| seconds as u64)
}

/// Returns a scalar claim, or the scalars of a list, as text.
pub fn claim_values(claim: Option<&Value>) -> Vec<String> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    match claim {
        Some(Value::Array(values)) => values.iter().filter_map(scalar).collect(),
        other => other.and_then(scalar).into_iter().collect(),
    }
}

/// Parses the payload without any verification. Use it only to select the issuer whose keys verify the token.
pub fn unverified_payload(token: &str) -> Result<ExternalClaims, TokenError> {
    decode_json(split(token)?.1)
}

fn split(token: &str) -> Result<(&str, &str, &str), TokenError> {
    let mut parts = token.split('.');
    match (parts.next(), parts.next(), parts.next(), parts.next()) {
        (Some(header), Some(payload), Some(signature), None)
            if token.len() <= EXTERNAL_TOKEN_MAX =>
        {
            Ok((header, payload, signature))
        }
        _ => Err(TokenError::Malformed),
    }
}

fn decode_json<T: DeserializeOwned>(part: &str) -> Result<T, TokenError> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&json).map_err(|_| TokenError::Malformed)
}

#[cfg(test)]
mod tests {
    use crate::security::auth::external_jwt::*;
    use ring::signature::{Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    #[test]
    fn header_and_key_must_agree_and_times_have_a_leeway() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let x = URL_SAFE_NO_PAD.encode(pair.public_key());
        let keys = json!({"keys": [
            {"kty": "oct", "kid": "shared", "k": x},
            {"kty": "AKP", "kid": 7},
            {"kty": "OKP", "crv": "Ed25519", "kid": "enc", "use": "enc", "x": x},
            {"kty": "OKP", "crv": "Ed25519", "kid": "other", "alg": "ES256", "x": x},
            {"kty": "OKP", "crv": "Ed25519", "kid": "sig", "x": x},
        ]});
        let keys = KeySet::parse(keys.to_string().as_bytes()).unwrap();
        let verify = |header: Value, now_s| {
            let claims = json!({"iss": "i", "aud": "a", "iat": 1000, "exp": 2000.5});
            let message =
                [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
            let token =
                format!("{message}.{}", URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes())));
            keys.verify(&token, &ExpectedClaims { issuer: "i", audience: "a", now_s }).err()
        };
        for (header, error) in [
            (json!({"alg": "EdDSA", "kid": "sig"}), None),
            (json!({"alg": "EdDSA", "kid": "enc"}), Some(TokenError::Signature)),
            (json!({"alg": "EdDSA", "kid": "other"}), Some(TokenError::Signature)),
            (json!({"alg": "ES256", "kid": "sig"}), Some(TokenError::Signature)),
            (json!({"alg": "HS256", "kid": "shared"}), Some(TokenError::Algorithm)),
            (json!({"alg": "none"}), Some(TokenError::Algorithm)),
            (json!({"alg": "EdDSA", "crit": ["b64"]}), Some(TokenError::Malformed)),
        ] {
            assert_eq!(verify(header.clone(), 1500), error, "{header}");
        }
        let errors = [939, 940, 2059, 2060].map(|now_s| verify(json!({"alg": "EdDSA"}), now_s));
        let (early, late) = (TokenError::NotYetValid(61), TokenError::Expired(60));
        assert_eq!(errors, [Some(early), None, None, Some(late)]);
    }
}
