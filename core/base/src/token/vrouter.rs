//! Join tokens of vrouters, and the proof that a vrouter holds the key of a gateway.
//!
//! A token is `cvr_` + base64url(protobuf `VRouterTokenClaims`). It needs no signature: the log has
//! the hash of its secret, and the first key presented with it becomes the vrouter's.

use crate::id::{CvlanId, VRouterId};
use crate::name::clean_pasted_secret;
use crate::rejection::Rejection;
use crate::token::key_proof::mac;
use crate::token::member::URLS_TOTAL_MAX;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use cvlan_proto::Message;
use cvlan_proto::v1::VRouterTokenClaims;
use hmac::Mac;
use sha2::{Digest, Sha256};

/// The prefix of every vrouter join token.
pub const PREFIX: &str = "cvr_";

/// Maximum length of a join token in bytes.
pub const VROUTER_TOKEN_MAX: usize = 8192;

const DOMAIN: &[u8] = b"cvlan-vrouter-v1\0";
const PROOF_LABEL: &[u8] = b"cvlan-gateway-v1";

/// The hash of a join token's secret, as stored in the log.
pub fn secret_hash(secret: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(DOMAIN).chain_update(secret).finalize().into()
}

/// Encodes a join token for a new vrouter.
pub fn vrouter_token_make(claims: &VRouterTokenClaims) -> String {
    format!("{PREFIX}{}", BASE64URL.encode(claims.encode_to_vec()))
}

/// Parses a join token.
pub fn vrouter_token_parse(text: &str) -> Result<VRouterTokenClaims, Rejection> {
    let malformed = || {
        Rejection::invalid(
            "vrouter_token_malformed",
            "not a valid vrouter join token; copy the whole token, starting with cvr_",
        )
    };
    let text = clean_pasted_secret(text);
    if text.len() > VROUTER_TOKEN_MAX {
        return Err(malformed());
    }
    let bytes =
        text.strip_prefix(PREFIX).and_then(|t| BASE64URL.decode(t).ok()).ok_or_else(malformed)?;
    let claims = VRouterTokenClaims::decode(bytes.as_slice()).map_err(|_| malformed())?;
    let sizes = [claims.vrouter_id.len(), claims.secret.len(), claims.ca_spki_sha256.len()];
    if sizes != [16, 32, 32] || claims.urls.len() > URLS_TOTAL_MAX {
        return Err(malformed());
    }
    Ok(claims)
}

/// Proves that a vrouter holds the WireGuard key that it registers for a CVLAN's gateway. `shared`
/// is the X25519 secret of that key and the challenge key from `/client/discover`. The proof covers
/// the vrouter's identity and the CVLAN, so it cannot be reused by another caller.
pub fn key_proof_make(
    shared: &[u8; 32],
    vrouter: VRouterId,
    cvlan: CvlanId,
    wg_public: &[u8; 32],
) -> [u8; 32] {
    let parts = [vrouter.0.as_bytes().as_slice(), cvlan.0.as_bytes(), wg_public];
    mac(PROOF_LABEL, shared, &parts).finalize().into_bytes().into()
}

/// Checks [`key_proof_make`] in constant time.
pub fn key_proof_check(
    proof: &[u8],
    shared: &[u8; 32],
    vrouter: VRouterId,
    cvlan: CvlanId,
    wg_public: &[u8; 32],
) -> bool {
    let parts = [vrouter.0.as_bytes().as_slice(), cvlan.0.as_bytes(), wg_public];
    mac(PROOF_LABEL, shared, &parts).verify_slice(proof).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    #[test]
    fn token_round_trips_and_malformed_ones_are_rejected() {
        let claims = VRouterTokenClaims {
            vrouter_id: vec![1; 16],
            secret: vec![7; 32],
            ca_spki_sha256: vec![8; 32],
            urls: vec!["https://192.0.2.1:8444".into()],
        };
        let text = vrouter_token_make(&claims);
        assert_eq!(vrouter_token_parse(&format!(" \"{text}\"\n")), Ok(claims.clone()), "as pasted");
        for bad in [
            String::new(),
            "cvr_".into(),
            text.replace("cvr_", "cvm_"),
            text[..text.len() - 2].into(),
            "x".repeat(VROUTER_TOKEN_MAX + 1),
            vrouter_token_make(&VRouterTokenClaims { vrouter_id: vec![1; 15], ..claims.clone() }),
            vrouter_token_make(&VRouterTokenClaims { secret: Vec::new(), ..claims.clone() }),
            vrouter_token_make(&VRouterTokenClaims { ca_spki_sha256: vec![8; 33], ..claims }),
        ] {
            let refused = vrouter_token_parse(&bad).unwrap_err();
            assert_eq!(refused.code, "vrouter_token_malformed", "{bad}");
        }
    }

    #[test]
    fn a_proof_is_for_one_vrouter_cvlan_and_key() {
        let (one, two) = (VRouterId(Uuid::from_u128(1)), VRouterId(Uuid::from_u128(2)));
        let (net, other) = (CvlanId(Uuid::from_u128(3)), CvlanId(Uuid::from_u128(4)));
        let proof = key_proof_make(&[5; 32], one, net, &[6; 32]);
        assert!(key_proof_check(&proof, &[5; 32], one, net, &[6; 32]));
        for (shared, vrouter, cvlan, key) in [
            ([9; 32], one, net, [6; 32]),
            ([5; 32], two, net, [6; 32]),
            ([5; 32], one, other, [6; 32]),
            ([5; 32], one, net, [9; 32]),
        ] {
            assert!(!key_proof_check(&proof, &shared, vrouter, cvlan, &key));
        }
    }
}
