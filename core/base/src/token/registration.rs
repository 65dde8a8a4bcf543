//! Registration tokens, and the proof that an enrolling machine holds its WireGuard key.
//!
//! ```text
//! cvj_ + base64url( claims (protobuf TokenClaims) ‖ 64-byte Ed25519 signature over "cvlan-token-v1\0" ‖ claims )
//! ```

use crate::id::{KeyId, TenantId, TokenId};
use crate::name::clean_pasted_secret;
use crate::rejection::Rejection;
use crate::token::key_proof::mac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use cvlan_proto::Message;
use cvlan_proto::v1::TokenClaims;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use hmac::{Hmac, Mac};
use sha2::Sha256;
use uuid::Uuid;

pub const PREFIX: &str = "cvj_";
/// Maximum length of a token in bytes.
pub const TOKEN_MAX: usize = 8192;
const DOMAIN: &[u8] = b"cvlan-token-v1\0";
const SIGNATURE_BYTES: usize = 64;

/// A parsed token. Its claims are unverified until [`Self::is_signed_by`].
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedToken {
    pub claims: TokenClaims,
    signed: Vec<u8>,
    signature: [u8; SIGNATURE_BYTES],
}

impl ParsedToken {
    /// The claimed tenant.
    pub fn tenant(&self) -> TenantId {
        TenantId(uuid_of(&self.claims.tenant_id))
    }

    /// The claimed token ID.
    pub fn token(&self) -> TokenId {
        TokenId(uuid_of(&self.claims.token_id))
    }

    /// The claimed signing key.
    pub fn key(&self) -> KeyId {
        KeyId(uuid_of(&self.claims.key_id))
    }

    /// Returns true if the signature is valid for this Ed25519 key.
    pub fn is_signed_by(&self, public_key: &[u8; 32]) -> bool {
        let message = [DOMAIN, &self.signed].concat();
        let signature = Signature::from_bytes(&self.signature);
        VerifyingKey::from_bytes(public_key)
            .is_ok_and(|key| key.verify_strict(&message, &signature).is_ok())
    }
}

fn uuid_of(bytes: &[u8]) -> Uuid {
    Uuid::from_slice(bytes).unwrap_or_default()
}

fn malformed() -> Rejection {
    Rejection::invalid(
        "token_malformed",
        "this is not a valid registration token; copy the whole token, starting with cvj_",
    )
}

/// Signs the claims and encodes them as a token.
pub fn token_sign(claims: &TokenClaims, seed: &[u8; 32]) -> String {
    let mut bytes = claims.encode_to_vec();
    let signature = SigningKey::from_bytes(seed).sign(&[DOMAIN, &bytes].concat());
    bytes.extend_from_slice(&signature.to_bytes());
    format!("{PREFIX}{}", BASE64URL.encode(bytes))
}

/// Parses a token without verifying it.
pub fn token_parse(text: &str) -> Result<ParsedToken, Rejection> {
    let text = clean_pasted_secret(text);
    if text.len() > TOKEN_MAX {
        return Err(malformed());
    }
    let bytes =
        text.strip_prefix(PREFIX).and_then(|t| BASE64URL.decode(t).ok()).ok_or_else(malformed)?;
    let at = bytes.len().checked_sub(SIGNATURE_BYTES).ok_or_else(malformed)?;
    let (signed, signature) = bytes.split_at(at);
    let claims = TokenClaims::decode(signed).map_err(|_| malformed())?;
    let ids = [&claims.token_id, &claims.tenant_id, &claims.cvlan_id, &claims.key_id];
    if ids.iter().any(|id| id.len() != 16) || claims.ca_spki_sha256.len() != 32 {
        return Err(malformed());
    }
    Ok(ParsedToken {
        claims,
        signed: signed.to_vec(),
        signature: signature.try_into().map_err(|_| malformed())?,
    })
}

/// Proof that a machine holds its WireGuard key: HMAC-SHA256 under HKDF-SHA256(X25519 shared
/// secret), over `"cvlan-register-v1" ‖ tenant ‖ token ‖ WireGuard key ‖ SHA-256(CSR DER) ‖ nonce`
/// (RFC 2104, RFC 5869, RFC 7748).
pub fn compute_proof(
    shared: &[u8; 32],
    tenant: TenantId,
    token: TokenId,
    wg_public: &[u8; 32],
    csr_sha256: &[u8; 32],
    nonce: &[u8; 16],
) -> [u8; 32] {
    proof_mac(shared, tenant, token, wg_public, csr_sha256, nonce).finalize().into_bytes().into()
}

/// Verifies the output of [`compute_proof`] in constant time.
pub fn verify_proof(
    proof: &[u8],
    shared: &[u8; 32],
    tenant: TenantId,
    token: TokenId,
    wg_public: &[u8; 32],
    csr_sha256: &[u8; 32],
    nonce: &[u8; 16],
) -> bool {
    proof_mac(shared, tenant, token, wg_public, csr_sha256, nonce).verify_slice(proof).is_ok()
}

fn proof_mac(
    shared: &[u8; 32],
    tenant: TenantId,
    token: TokenId,
    wg_public: &[u8; 32],
    csr_sha256: &[u8; 32],
    nonce: &[u8; 16],
) -> Hmac<Sha256> {
    let (tenant, token) = (tenant.0.as_bytes(), token.0.as_bytes());
    mac(b"cvlan-register-v1", shared, &[tenant, token, wg_public, csr_sha256, nonce])
}
