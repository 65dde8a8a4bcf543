//! Session tokens: JWTs (RFC 7519), signed with HS256 and the key from the log that `kid` names.

use crate::base::problem::Problem;
use crate::security::auth::hmac_provider;
use crate::security::cluster_keys::purpose;
use cvlan_core::crypto::seal::ClusterKey;
use cvlan_core::system::SystemState;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// `iss` of every token.
pub const ISSUER: &str = "cvlan";
/// Lifetime of an access token, in seconds.
pub const ACCESS_LIFETIME_S: u64 = 15 * 60;
/// Lifetime of a session from login, in seconds.
pub const REFRESH_LIFETIME_S: u64 = 7 * 24 * 3600;
/// Maximum lifetime of a session that began at an OIDC provider, in seconds.
pub const SESSION_LIFETIME_MAX_S: u64 =
    *cvlan_core::provider::request::LIFETIME_DAYS.end() as u64 * 24 * 3600;
/// Maximum token length, in bytes.
pub const JWT_MAX: usize = 4096;

/// The purpose of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenType {
    /// Authenticates requests.
    Access,
    /// Is exchanged for a new token pair.
    Refresh,
}

/// A token's claims. Role, tenant and scopes are informational for the holder; the controller uses
/// its own state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claims {
    /// [`ISSUER`].
    pub iss: String,
    /// The ID of a user or of a trust.
    pub sub: String,
    /// The user's role when the token was issued.
    pub role: String,
    /// The user's tenant id; empty for a global user.
    pub tenant: String,
    /// Empty means everything that the role allows.
    pub scopes: Vec<String>,
    pub token_type: TokenType,
    /// Issue time, in Unix seconds.
    pub iat: u64,
    /// Expiry, in Unix seconds.
    pub exp: u64,
    /// The random session id. Logging out revokes both of its tokens.
    pub sid: String,
    /// The user's `sessions_valid_from_ms` at issue time. The session ends if it changes. It is
    /// compared for equality, so clocks do not matter.
    pub pwv: u64,
    /// The user's revision, which a password change also advances; the log's time may not advance
    /// between two changes. `pwv` in turn distinguishes equal revisions before and after a restore.
    /// Absent in tokens from an older member during an upgrade.
    #[serde(default)]
    pub rev: Option<u64>,
    /// Expiry of a session that began at an OIDC provider, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_exp: Option<u64>,
    /// When the user proved their identity, in Unix seconds. Absent if a provider did not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth_time: Option<u64>,
    /// The TOTP enrolment that the user had at issue time. A later enrolment ends the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totp: Option<u64>,
}

struct Key {
    kid: String,
    encode: EncodingKey,
    decode: DecodingKey,
}

/// Signs and verifies tokens.
pub struct Jwt {
    /// The log's decrypted keys, cached until the log has a newer one.
    keys: RwLock<Arc<Vec<Key>>>,
    validation: Validation,
}

fn expired() -> Problem {
    Problem::unauthorized(
        "session_invalid",
        "the session has expired or the token is invalid; log in again",
    )
}

impl Jwt {
    /// Creates an instance with an empty key cache.
    pub fn new() -> Self {
        hmac_provider::install();
        let mut validation = Validation::new(Algorithm::HS256);
        validation.set_issuer(&[ISSUER]);
        validation.set_required_spec_claims(&["exp", "iss", "sub"]);
        validation.leeway = 0;
        Self { keys: RwLock::default(), validation }
    }

    fn keys(&self, cluster: &ClusterKey, system: &SystemState) -> Result<Arc<Vec<Key>>, Problem> {
        let keys = self.keys.read().clone();
        let newest = |kid: Option<&str>| kid == system.jwt_keys.last().map(|k| k.kid.as_str());
        if keys.len() == system.jwt_keys.len() && newest(keys.last().map(|k| k.kid.as_str())) {
            return Ok(keys);
        }
        let mut opened = Vec::with_capacity(system.jwt_keys.len());
        for key in &system.jwt_keys {
            let sealed = key.secret.clone().unwrap_or_default();
            let secret = cluster.open(purpose::JWT, &sealed).map_err(Problem::internal)?;
            let encode = EncodingKey::from_secret(&secret).map_err(Problem::internal)?;
            let decode = DecodingKey::from_secret(&secret).map_err(Problem::internal)?;
            opened.push(Key { kid: key.kid.clone(), encode, decode });
        }
        let opened = Arc::new(opened);
        *self.keys.write() = opened.clone();
        Ok(opened)
    }

    /// Signs with the newest key. `cluster` decrypts the log's secrets.
    pub fn sign(
        &self,
        cluster: &ClusterKey,
        system: &SystemState,
        claims: &Claims,
    ) -> Result<String, Problem> {
        let keys = self.keys(cluster, system)?;
        let key = keys.last().ok_or_else(|| Problem::internal("the log has no JWT key"))?;
        let header = Header { kid: Some(key.kid.clone()), ..Header::new(Algorithm::HS256) };
        jsonwebtoken::encode(&header, claims, &key.encode).map_err(Problem::internal)
    }

    /// Verifies signature, algorithm, issuer and expiry. With a single key, the header is parsed
    /// only once.
    pub fn check(
        &self,
        cluster: &ClusterKey,
        system: &SystemState,
        token: &str,
        token_type: TokenType,
    ) -> Result<Claims, Problem> {
        if token.len() > JWT_MAX {
            return Err(expired());
        }
        let keys = self.keys(cluster, system)?;
        let key = match keys.as_slice() {
            [only] => only,
            several => {
                let kid = jsonwebtoken::decode_header(token)
                    .map_err(|_| expired())?
                    .kid
                    .ok_or_else(expired)?;
                several.iter().find(|k| k.kid == kid).ok_or_else(expired)?
            }
        };
        let data = jsonwebtoken::decode::<Claims>(token, &key.decode, &self.validation)
            .map_err(|_| expired())?;
        if data.claims.token_type != token_type
            || data.header.kid.as_deref() != Some(key.kid.as_str())
        {
            return Err(expired());
        }
        Ok(data.claims)
    }
}

impl Default for Jwt {
    fn default() -> Self {
        Self::new()
    }
}

/// Maximum clock skew of other members, in seconds.
const CLOCK_SKEW_S: u64 = 5 * 60;

/// Returns the unverified claims of an access token that another member will verify. Rejects a
/// token that cannot be from this log: wrong issuer, unknown key, or too long a lifetime.
pub fn plausible_claims(system: &SystemState, token: &str, now_s: u64) -> Result<Claims, Problem> {
    let claims = unverified_claims(token, TokenType::Access, now_s)?;
    let header = jsonwebtoken::decode_header(token).map_err(|_| expired())?;
    let has_key = system.jwt_keys.iter().any(|key| Some(&key.kid) == header.kid.as_ref());
    let is_plausible = header.alg == Algorithm::HS256
        && claims.iss == ISSUER
        && claims.exp <= now_s + ACCESS_LIFETIME_S + CLOCK_SKEW_S;
    if has_key && is_plausible { Ok(claims) } else { Err(expired()) }
}

/// Parses the claims without verifying the signature, which another member does.
pub fn unverified_claims(
    token: &str,
    token_type: TokenType,
    now_s: u64,
) -> Result<Claims, Problem> {
    use base64::Engine as _;
    let mut parts = token.split('.').take(4);
    let (Some(_), Some(body), Some(_), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(expired());
    };
    let body = if token.len() > JWT_MAX { "" } else { body };
    let body =
        base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(body).map_err(|_| expired())?;
    let claims: Claims = serde_json::from_slice(&body).map_err(|_| expired())?;
    if claims.token_type != token_type || claims.exp <= now_s { Err(expired()) } else { Ok(claims) }
}

#[cfg(test)]
mod tests {
    use crate::base::random::bytes;
    use crate::security::auth::jwt::*;
    use cvlan_proto::v1::JwtKey;

    fn system(cluster: &ClusterKey, kids: &[&str]) -> SystemState {
        let key = |kid: &&str| JwtKey {
            kid: (*kid).to_owned(),
            secret: Some(cluster.seal(purpose::JWT, bytes(), kid.as_bytes()).unwrap()),
        };
        SystemState { jwt_keys: kids.iter().map(key).collect(), ..SystemState::default() }
    }

    fn claims(exp: u64) -> Claims {
        Claims {
            iss: ISSUER.into(),
            sub: "u".into(),
            role: "member".into(),
            tenant: String::new(),
            scopes: vec![],
            token_type: TokenType::Access,
            iat: 0,
            exp,
            sid: "s".into(),
            pwv: 1,
            rev: Some(1),
            login_exp: None,
            auth_time: None,
            totp: None,
        }
    }

    #[test]
    fn only_a_valid_token_is_accepted() {
        let cluster = ClusterKey::new("k", [1; 32]);
        let state = system(&cluster, &["one"]);
        let jwt = Jwt::new();
        let later = jsonwebtoken::get_current_timestamp() + 60;
        let good = jwt.sign(&cluster, &state, &claims(later)).unwrap();
        assert_eq!(jwt.check(&cluster, &state, &good, TokenType::Access).unwrap().sub, "u");
        let rotated = system(&cluster, &["one", "two"]);
        assert!(
            jwt.check(&cluster, &rotated, &good, TokenType::Access).is_ok(),
            "the older key still counts"
        );

        let read = |token: &str, kind, now| {
            unverified_claims(token, kind, now).map(|c| c.sub).map_err(|p| p.code)
        };
        assert_eq!(read(&good, TokenType::Access, later - 1), Ok("u".into()));
        for (bad, kind, now) in [
            (good.as_str(), TokenType::Access, later),
            (&good, TokenType::Refresh, 0),
            (&good[..good.len() / 2], TokenType::Access, 0),
            (&format!("{good}.x"), TokenType::Access, 0),
            (&"x".repeat(JWT_MAX + 1), TokenType::Access, 0),
            ("..", TokenType::Access, 0),
        ] {
            assert_eq!(read(bad, kind, now), Err("session_invalid"), "{bad}");
        }

        // What a member without the keys can check.
        let at = |system: &SystemState, claims: &Claims, now| {
            let token = jwt.sign(&cluster, system, claims).unwrap();
            plausible_claims(&state, &token, now).map(|c| c.sub).map_err(|p| p.code)
        };
        let other = Claims { iss: "other".into(), ..claims(later) };
        let refresh = Claims { token_type: TokenType::Refresh, ..claims(later) };
        let (now, over) = (later - ACCESS_LIFETIME_S, Err("session_invalid"));
        for (what, got, wanted) in [
            ("good", at(&state, &claims(later), now), Ok("u".to_owned())),
            (
                "of a clock that is ahead",
                at(&state, &claims(later), now - CLOCK_SKEW_S),
                Ok("u".to_owned()),
            ),
            ("too long", at(&state, &claims(later), now - CLOCK_SKEW_S - 1), over.clone()),
            ("ended", at(&state, &claims(later), later), over.clone()),
            ("another issuer", at(&state, &other, now), over.clone()),
            ("another kind", at(&state, &refresh, now), over.clone()),
            ("another key", at(&system(&cluster, &["three"]), &claims(later), now), over.clone()),
        ] {
            assert_eq!(got, wanted, "{what}");
        }
        let none = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.eyJzdWIiOiJ1In0.";
        for (bad, what) in [
            (jwt.sign(&cluster, &state, &claims(1)).unwrap(), "expired"),
            (jwt.sign(&cluster, &state, &other).unwrap(), "issuer"),
            (
                jwt.sign(&cluster, &system(&cluster, &["three"]), &claims(later)).unwrap(),
                "another key",
            ),
            (format!("{}x", &good[..good.len() - 1]), "altered"),
            (none.into(), "alg none"),
            ("x".repeat(JWT_MAX + 1), "long"),
            (String::new(), "empty"),
        ] {
            let fresh = Jwt::new();
            assert_eq!(
                fresh.check(&cluster, &state, &bad, TokenType::Access).err().map(|p| p.code),
                Some("session_invalid"),
                "{what}"
            );
        }
        assert!(
            jwt.check(&cluster, &state, &good, TokenType::Refresh).is_err(),
            "an access token does not refresh"
        );
    }
}
