//! Sessions: from a password to tokens, from a token to a user of the state. A request with an API
//! key is a session of its own.

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::security::auth::api_key_uses::ApiKeyUses;
use crate::security::auth::jwt::{
    ACCESS_S, Claims, ISSUER, Jwt, REFRESH_S, TokenType, claims_read,
};
use crate::security::auth::lockout::{Attempt, Lockout};
use crate::security::auth::password::Passwords;
use crate::security::auth::principal::Principal;
use crate::security::cluster_keys::ClusterKeyStore;
use cvlan_core::State;
use cvlan_core::access::api_key_gone;
use cvlan_core::id::{ApiKeyId, SessionId, TenantId, UserId};
use cvlan_core::user::{PASSWORD_MAX, User};
use cvlan_proto::v1;
use http::StatusCode;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

/// Members that run show a new certificate authority after this time.
const CA_FOLLOWED_MS: u64 = 60_000;

/// Sessions that were logged out and whose tokens have not expired yet; beyond, the one that
/// expires first is forgotten.
pub const REVOKED_MAX: usize = 65_536;

/// Checked tokens remembered; beyond, they are all forgotten and checked again.
pub const CHECKED_MAX: usize = 4096;

/// What a caller has shown, and this cluster has made.
#[derive(Clone, Debug)]
pub enum Proof {
    /// An access token.
    Token(Arc<Claims>),
    /// An API key.
    ApiKey(ApiKeyId),
}

/// A session, proven by one of its tokens or by an API key.
#[derive(Clone, Debug)]
pub struct Session {
    /// Who, as in the state now.
    pub principal: Principal,
    /// Which; empty for an API key.
    pub sid: String,
    /// When what proved it ends, seconds since 1970.
    pub expires_s: u64,
}

impl Session {
    fn new(user: Arc<User>, claims: &Claims) -> Self {
        let (sid, expires_s) = (claims.sid.clone(), claims.exp);
        Self { principal: Principal::User(user), sid, expires_s }
    }

    /// The caller's own tenant; nil = global.
    pub fn home(&self) -> TenantId {
        self.principal.home()
    }

    /// The user who has logged in. An API key is none.
    pub fn user(&self) -> Result<&Arc<User>, Problem> {
        match &self.principal {
            Principal::User(user) => Ok(user),
            Principal::ApiKey(key) => {
                let detail = format!(
                    "API key {:?} is no user, and has no password; log in as a user",
                    key.name
                );
                Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
            }
        }
    }
}

/// Everything that proves people.
pub struct Auth {
    /// argon2id.
    pub passwords: Passwords,
    /// Opens the JWT keys, where it has what that takes.
    cluster_keys: Arc<ClusterKeyStore>,
    jwt: Jwt,
    lockout: Lockout,
    /// Session → when its refresh token ends, seconds. It was ended through this member, and may
    /// not be so in the log: nobody leads, or a member does not know of such events yet. In memory:
    /// a restart forgets it, the tokens' ends do not move.
    revoked: Mutex<HashMap<String, u64>>,
    /// Access tokens whose signature was checked before, by their SHA-256; what their user may do
    /// is asked each time.
    checked: RwLock<HashMap<[u8; 32], Arc<Claims>>>,
    /// When API keys were used here.
    pub api_key_uses: ApiKeyUses,
}

/// A voter that is cut off answers this too if the user or the password is newer than its state.
fn login_failed() -> Problem {
    Problem::unproven(
        "login_failed",
        "the name, the password or the tenant is wrong; a user of a tenant has to name that tenant",
    )
}

/// 401.
pub fn session_over() -> Problem {
    Problem::unproven("session_invalid", "the session has ended; log in again")
}

impl Auth {
    /// With the place of the key that opens the log's secrets.
    pub async fn new(cluster_keys: Arc<ClusterKeyStore>) -> Result<Self, Problem> {
        Ok(Self {
            passwords: Passwords::new().await?,
            cluster_keys,
            jwt: Jwt::new(),
            lockout: Lockout::default(),
            revoked: Mutex::default(),
            checked: RwLock::default(),
            api_key_uses: ApiKeyUses::default(),
        })
    }

    /// From a password to tokens. `state` is asked again after the hash: the user may be gone by
    /// then.
    pub async fn login(
        &self,
        state: impl Fn() -> State,
        request: v1::LoginRequest,
        from: IpAddr,
        now_ms: u64,
    ) -> Result<v1::LoginResponse, Problem> {
        let v1::LoginRequest { name, password, tenant } = request;
        if name.len().max(tenant.len()) > cvlan_core::name::TEXT_MAX
            || password.len() > PASSWORD_MAX
        {
            return Err(login_failed());
        }
        let attempt = Attempt::new(&state(), &tenant, name, from);
        self.locked(&attempt, now_ms)?;
        let found = user_of(&state(), &attempt);
        let known = self
            .passwords
            .verify(password, found.as_ref().map(|u| u.password_hash.clone()))
            .await?;
        // Guesses that were sent at once waited for each other's turn: what failed meanwhile
        // counts.
        self.locked(&attempt, now_ms)?;
        let Some(user) = found.filter(|_| known) else {
            self.lockout.failed(attempt, now_ms);
            return Err(login_failed());
        };
        let state = state();
        let user = state
            .users
            .get(&user.id)
            .filter(|u| u.password_hash == user.password_hash)
            .ok_or_else(login_failed)?;
        self.lockout.forget(&attempt);
        self.issue(&state, user, hex::encode(bytes::<16>()), now_ms / 1000 + REFRESH_S, now_ms)
    }

    fn locked(&self, attempt: &Attempt, now_ms: u64) -> Result<(), Problem> {
        let Some(seconds) = self.lockout.locked_for(attempt, now_ms) else { return Ok(()) };
        let minutes = seconds.div_ceil(60);
        let detail = format!(
            "too many failed logins for this name from here: wait {minutes} min, or ask an administrator for a new password"
        );
        Err(Problem::later(StatusCode::TOO_MANY_REQUESTS, "login_locked", detail, seconds))
    }

    fn issue(
        &self,
        state: &State,
        user: &User,
        sid: String,
        ends_s: u64,
        now_ms: u64,
    ) -> Result<v1::LoginResponse, Problem> {
        let (now_s, secrets) = (now_ms / 1000, self.cluster_keys.need()?);
        let access_ends_s = ends_s.min(now_s + ACCESS_S);
        let claims = |token_type, exp| Claims {
            iss: ISSUER.to_owned(),
            sub: user.id.to_string(),
            role: user.role.as_str().to_owned(),
            tenant: if user.tenant.is_nil() { String::new() } else { user.tenant.to_string() },
            scopes: Vec::new(),
            token_type,
            iat: now_s,
            exp,
            sid: sid.clone(),
            pwv: user.sessions_valid_from_ms,
            rev: Some(user.revision.0),
        };
        // A member that is behind shows the former one still. A member that is down does not hold the others up for long.
        let (_, waiting) = state.ca_waiting(now_ms, 1);
        let former = state.system.ca.former.as_ref();
        let is_shown = waiting.first().is_none_or(|first| first.kind != "member")
            || former.is_some_and(|former| now_ms >= former.replaced_ms + CA_FOLLOWED_MS);
        let ca_fingerprint = is_shown.then(|| state.system.ca.fingerprint.clone());
        Ok(v1::LoginResponse {
            ca_fingerprint: ca_fingerprint.filter(|other| !other.is_empty()),
            access_token: self.jwt.sign(
                &secrets.cluster,
                &state.system,
                &claims(TokenType::Access, access_ends_s),
            )?,
            refresh_token: self.jwt.sign(
                &secrets.cluster,
                &state.system,
                &claims(TokenType::Refresh, ends_s),
            )?,
            expires_in_seconds: access_ends_s.saturating_sub(now_s),
            user: Some(user.to_proto()),
        })
    }

    /// A new pair of tokens for a refresh token. It ends when that does.
    pub fn refresh(
        &self,
        state: &State,
        token: &str,
        now_ms: u64,
    ) -> Result<v1::LoginResponse, Problem> {
        let secrets = self.cluster_keys.need()?;
        let claims = self.jwt.check(&secrets.cluster, &state.system, token, TokenType::Refresh)?;
        let user = self.logged_in(state, &claims)?;
        self.issue(state, &user, claims.sid, claims.exp, now_ms)
    }

    /// Ends a session at this member, named by either of its tokens; one that has ended here may
    /// not have ended elsewhere.
    pub fn logout(&self, state: &State, token: &str, now_ms: u64) -> Result<Session, Problem> {
        let secrets = self.cluster_keys.need()?;
        let check = |kind| self.jwt.check(&secrets.cluster, &state.system, token, kind);
        let claims = check(TokenType::Access).or_else(|_| check(TokenType::Refresh))?;
        let session = Session::new(named(state, &claims)?, &claims);
        self.revoke(session.sid.clone(), now_ms);
        Ok(session)
    }

    fn revoke(&self, sid: String, now_ms: u64) {
        let now_s = now_ms / 1000;
        let mut revoked = self.revoked.lock().unwrap_or_else(PoisonError::into_inner);
        if revoked.len() >= REVOKED_MAX {
            revoked.retain(|_, ends| *ends > now_s);
        }
        if revoked.len() >= REVOKED_MAX
            && let Some(first) =
                revoked.iter().min_by_key(|(_, ends)| **ends).map(|(sid, _)| sid.clone())
        {
            revoked.remove(&first);
        }
        revoked.insert(sid, now_s + REFRESH_S);
    }

    /// A voter has ended the session of this token of either kind: it is over here too.
    pub fn logged_out(&self, token: &str, now_ms: u64) {
        let read = |kind| claims_read(token, kind, now_ms / 1000);
        if let Ok(claims) = read(TokenType::Access).or_else(|_| read(TokenType::Refresh)) {
            self.revoke(claims.sid, now_ms);
        }
    }

    /// Was the session of this refresh token ended through this member?
    pub fn is_logged_out(&self, token: &str, now_ms: u64) -> bool {
        let claims = claims_read(token, TokenType::Refresh, now_ms / 1000);
        claims.is_ok_and(|claims| self.is_revoked(&claims.sid))
    }

    fn is_revoked(&self, sid: &str) -> bool {
        self.revoked.lock().unwrap_or_else(PoisonError::into_inner).contains_key(sid)
    }

    /// What an access token says that this cluster made, and that has not ended; its user may be
    /// gone, or not be here yet. `None` where it takes a voter to know.
    pub fn claims(
        &self,
        state: &State,
        token: &str,
        now_ms: u64,
    ) -> Result<Option<Arc<Claims>>, Problem> {
        let digest = checked_digest(state, token);
        let known =
            self.checked.read().unwrap_or_else(PoisonError::into_inner).get(&digest).cloned();
        if let Some(claims) = known.filter(|c| c.exp > now_ms / 1000) {
            return Ok(Some(claims));
        }
        let Some(secrets) = self.cluster_keys.get() else { return Ok(None) };
        let claims =
            Arc::new(self.jwt.check(&secrets.cluster, &state.system, token, TokenType::Access)?);
        self.remember(digest, claims.clone());
        Ok(Some(claims))
    }

    /// A voter says that this is an access token of this cluster.
    pub fn vouched(&self, state: &State, token: &str, claims: Claims) -> Arc<Claims> {
        let claims = Arc::new(claims);
        self.remember(checked_digest(state, token), claims.clone());
        claims
    }

    fn remember(&self, digest: [u8; 32], claims: Arc<Claims>) {
        let mut map = self.checked.write().unwrap_or_else(PoisonError::into_inner);
        if map.len() >= CHECKED_MAX {
            map.clear();
        }
        map.insert(digest, claims);
    }

    /// Who has shown this. `now_ms`: the present, by which API keys end.
    pub fn session_of(
        &self,
        state: &State,
        proof: &Proof,
        now_ms: u64,
    ) -> Result<Session, Problem> {
        let id = match proof {
            Proof::Token(claims) => {
                return Ok(Session::new(self.logged_in(state, claims)?, claims));
            }
            Proof::ApiKey(id) => *id,
        };
        let key = state.api_keys.get(id).ok_or_else(api_key_gone)?;
        if key.has_expired(now_ms) {
            let detail = format!(
                "API key {:?} has expired; `cvlanctl api-key create` makes another one",
                key.name
            );
            return Err(Problem::unproven("api_key_expired", detail));
        }
        self.api_key_uses.note(id, now_ms);
        let (principal, expires_s) = (Principal::ApiKey(key.clone()), key.expires_ms / 1000);
        Ok(Session { principal, sid: String::new(), expires_s })
    }

    /// The user of such a token, while the session goes on.
    fn logged_in(&self, state: &State, claims: &Claims) -> Result<Arc<User>, Problem> {
        let user = named(state, claims)?;
        if self.is_over(&user, &claims.sid) { Err(session_over()) } else { Ok(user) }
    }

    /// Was it logged out, here or elsewhere?
    fn is_over(&self, user: &User, sid: &str) -> bool {
        !user.ended.is_empty() && user.has_ended(SessionId::of(sid)) || self.is_revoked(sid)
    }

    /// Is it still good: neither logged out, nor its user gone or with another password, nor its
    /// API key deleted or over?
    pub fn still_good(&self, state: &State, session: &Session, now_ms: u64) -> bool {
        match &session.principal {
            Principal::User(user) => state.users.get(&user.id).is_some_and(|now| {
                now.revision == user.revision && !self.is_over(now, &session.sid)
            }),
            Principal::ApiKey(key) => {
                state.api_keys.get(key.id).is_some_and(|key| !key.has_expired(now_ms))
            }
        }
    }
}

/// The user that a token was made for, while that user is as then.
fn named(state: &State, claims: &Claims) -> Result<Arc<User>, Problem> {
    let user = state.users.get(&UserId::of(&claims.sub)).ok_or_else(session_over)?;
    if user.sessions_valid_from_ms != claims.pwv
        || claims.rev.is_some_and(|rev| rev != user.revision.0)
    {
        return Err(session_over());
    }
    Ok(user.clone())
}

fn user_of(state: &State, attempt: &Attempt) -> Option<Arc<User>> {
    let tenant = match attempt.tenant.as_str() {
        "" => TenantId::default(),
        slug => state.tenant_find(slug)?.record.id,
    };
    state.user_find(tenant, &attempt.name).cloned()
}

/// What a token is remembered under once it was checked. The name of the newest key is in it: with another key, all tokens
/// are checked again.
fn checked_digest(state: &State, token: &str) -> [u8; 32] {
    let kid = state.system.jwt_keys.last().map(|key| key.kid.as_str()).unwrap_or_default();
    Sha256::new().chain_update(kid).chain_update([0]).chain_update(token).finalize().into()
}
