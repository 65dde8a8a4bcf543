//! API keys, which scripts authenticate with instead of a user session. A key belongs to a tenant
//! or to the cluster, has a role like a user, and outlives the user who created it.
//!
//! ```text
//! cvk_ + base64url( 32 random bytes ‖ their CRC-32C )        the log has a SHA-256 of the bytes
//! ```
//! Secrets are random, so a fast hash is enough to prevent brute force.

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::auth::scope::Scopes;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision, timestamp, timestamp_ms};
use crate::id::{ApiKeyId, Key, MemberId, Seq, TenantId, UserId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::name::{clean_pasted_secret, name_check};
use crate::noun::Noun;
use crate::rejection::{Rejection, check_limit};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
#[cfg(feature = "test-support")]
use crate::state::TenantState;
use crate::state::saved_row::{Rows, array, corrupt, id, raw, raw_tenant, tenant_id};
use crate::state::{Role, State};
use crate::trust::{NEVER_MS, decide_terms};
use crate::user::role_check;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use cvlan_proto::v1::{
    self, Event, api_key_event::Kind, event::Body, saved_row::Row, tenant_event,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

pub use crate::state::api_key::{ApiKey, ApiKeys};

pub const PREFIX: &str = "cvk_";
/// Maximum length in bytes of the text that is parsed as a key.
pub const API_KEY_MAX: usize = 256;
/// Maximum number of keys per tenant, including expired ones.
pub const API_KEYS_MAX: usize = 1_000;
/// Minimum and maximum key lifetime in milliseconds.
pub const LIFETIME_MS: std::ops::RangeInclusive<u64> = 60_000..=366 * 24 * 3_600_000;
/// Maximum number of keys in one usage report.
pub const REPORTED_MAX: usize = 1_000;

const DOMAIN: &[u8] = b"cvlan-api-key-v1\0";
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ApiKeyCommand {
    Create {
        /// Nil = global.
        tenant: TenantId,
        id: ApiKeyId,
        /// Unique in the tenant.
        name: String,
        /// The name of a [`Role`].
        role: String,
        /// Computed by [`secret_hash`].
        secret_hash: [u8; 32],
        /// Counted from the event's time.
        life_ms: u64,
    },
    /// Revokes a key; every cluster member rejects it from now on.
    Delete {
        /// Nil = global.
        tenant: TenantId,
        id: ApiKeyId,
    },
    /// A cluster member reports which keys were used on it. The log records at most one use per key
    /// per day.
    ReportUse {
        /// The reporting member.
        member: MemberId,
        /// At most [`REPORTED_MAX`].
        ids: Vec<ApiKeyId>,
    },
    CreateTrust {
        tenant: TenantId,
        id: ApiKeyId,
        #[serde(with = "crate::proto_serde")]
        request: v1::TrustCreateRequest,
    },
    /// Limits the key that `create` creates. Requires feature level 9.
    Scoped { scopes: Vec<String>, create: Box<ApiKeyCommand> },
}

impl ApiKey {
    /// Returns true if the key has expired.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms <= now_ms
    }

    /// Returns true if the log has no use of this key on the current day (UTC).
    pub fn is_use_due(&self, now_ms: u64) -> bool {
        self.used_ms / DAY_MS < now_ms / DAY_MS
    }

    /// Converts to the API form as of `now_ms`. The service layer adds the creator.
    pub fn to_proto(&self, now_ms: u64) -> v1::ApiKey {
        v1::ApiKey {
            id: self.id.text(),
            tenant_id: if self.tenant.is_nil() { String::new() } else { self.tenant.text() },
            name: self.name.to_string(),
            role: self.role.as_str().to_owned(),
            status: if self.has_expired(now_ms) { "expired" } else { "active" }.to_owned(),
            expires_at: Some(timestamp(self.expires_ms)),
            created_at: Some(timestamp(self.created_ms)),
            last_used_at: (self.used_ms > 0).then(|| timestamp(self.used_ms)),
            created_by: None,
            revision: self.revision.0,
            trust: self.trust.is_some().then_some(true),
            scopes: self.scopes.to_proto(),
            creator_offboarded: None,
        }
    }

    /// Represents the key as a user, for when it is the caller.
    pub fn to_user(&self) -> v1::User {
        let v1::ApiKey { id, tenant_id, name, role, created_at, revision, .. } = self.to_proto(0);
        let (updated_at, api_key) = (created_at, Some(true));
        v1::User {
            id,
            tenant_id,
            name,
            role,
            created_at,
            updated_at,
            revision,
            api_key,
            ..v1::User::default()
        }
    }
}

/// The rejection for a key that does not exist in the tenant.
pub fn api_key_unknown() -> Rejection {
    Rejection::not_found(
        "api_key_not_found",
        "API key not found; `cvlanctl api-key list` shows the keys",
    )
}

/// The hash of a key's secret, which the log stores.
pub fn secret_hash(secret: &[u8; 32]) -> [u8; 32] {
    Sha256::new().chain_update(DOMAIN).chain_update(secret).finalize().into()
}

/// Encodes a secret as an API key.
pub fn api_key_encode(secret: &[u8; 32]) -> String {
    let checksum = crc32c::crc32c(secret).to_le_bytes();
    format!("{PREFIX}{}", BASE64URL.encode([secret.as_slice(), &checksum].concat()))
}

/// Parses an API key and returns the hash of its secret. The checksum distinguishes a truncated key
/// from a deleted one.
pub fn api_key_parse(text: &str) -> Result<[u8; 32], Rejection> {
    let read = || {
        let text = Some(text).filter(|text| text.len() <= API_KEY_MAX).map(clean_pasted_secret)?;
        let bytes = BASE64URL.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (secret, checksum) = bytes.split_first_chunk::<32>()?;
        (crc32c::crc32c(secret).to_le_bytes() == *checksum).then(|| secret_hash(secret))
    };
    read().ok_or_else(|| {
        Rejection::unproven(
            "api_key_malformed",
            "this API key is malformed or incomplete; copy the whole key, starting with cvk_",
        )
    })
}

fn fact(tenant: TenantId, kind: Kind) -> Fact {
    Fact { tenant, body: Body::ApiKey(v1::ApiKeyEvent { kind: Some(kind) }) }
}

fn duplicate_key() -> Rejection {
    Rejection::conflict("api_key_exists", "an API key with this id or secret already exists")
}

fn check_new_key(
    state: &State,
    tenant: TenantId,
    id: ApiKeyId,
    name: &str,
    role: &str,
) -> Result<(), Rejection> {
    name_check("API key", name)?;
    role_check(role, tenant)?;
    if role == Role::Basic.as_str() {
        let detail =
            "an API key owns no nodes, so it cannot have the role basic; use readonly or member";
        return Err(Rejection::invalid("role_invalid", detail));
    }
    let keys = &state.api_keys;
    if let Some(key) = keys.of(tenant).find(|key| *key.name == *name) {
        let noun = if key.trust.is_some() { "trust" } else { "API key" };
        let detail = format!("{noun} {name:?} already exists; delete it or choose another name");
        return Err(Rejection::conflict("api_key_exists", detail));
    }
    if keys.get(id).is_some() {
        return Err(duplicate_key());
    }
    check_limit("API keys", "tenant", keys.of(tenant).count() + 1, API_KEYS_MAX)
}

fn parse_scopes(state: &State, tenant: TenantId, texts: Vec<String>) -> Result<Scopes, Rejection> {
    Scopes::parse(texts, |name| state.providers_of(tenant).any(|it| *it.name == *name))
}

fn check_lifetime(life_ms: u64) -> Result<(), Rejection> {
    if LIFETIME_MS.contains(&life_ms) {
        return Ok(());
    }
    let (min, max) = (LIFETIME_MS.start() / 1000, LIFETIME_MS.end() / 1000);
    let detail = format!(
        "an API key's lifetime must be between {min} s and {max} s (one minute to one year)"
    );
    Err(Rejection::invalid("expiry_invalid", detail))
}

/// Returns, by tenant, the given keys whose use the log has not recorded today.
fn newly_used(
    state: &State,
    ids: &[ApiKeyId],
    now_ms: u64,
) -> BTreeMap<TenantId, BTreeSet<ApiKeyId>> {
    let mut used: BTreeMap<TenantId, BTreeSet<ApiKeyId>> = BTreeMap::new();
    let known = ids.iter().filter_map(|id| state.api_keys.get(*id));
    for key in known.filter(|key| key.is_use_due(now_ms)) {
        used.entry(key.tenant).or_default().insert(key.id);
    }
    used
}

impl Noun for ApiKeyCommand {
    type Event = v1::ApiKeyEvent;
    type Row = v1::SavedApiKey;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        match self {
            Self::Create { tenant, id, name, role, secret_hash, life_ms } => {
                permit(state, &meta.actor, Permission::UsersWrite, *tenant)?;
                if !tenant.is_nil() && !state.tenants.contains_key(tenant) {
                    return Err(tenant_unknown());
                }
                check_new_key(state, *tenant, *id, name, role)?;
                check_lifetime(*life_ms)?;
                if state.api_keys.by_secret(secret_hash).is_some() {
                    return Err(duplicate_key());
                }
                let created = v1::ApiKeyCreated {
                    api_key_id: id.text(),
                    name: name.clone(),
                    role: role.clone(),
                    secret_hash: secret_hash.to_vec(),
                    expires_at: Some(timestamp(ctx.present_ms() + life_ms)),
                    trust: None,
                    scopes: None,
                };
                Ok(vec![fact(*tenant, Kind::Created(created.into()))])
            }
            Self::CreateTrust { tenant, id, request } => {
                permit(state, &meta.actor, Permission::UsersWrite, *tenant)?;
                let (role, terms) = decide_terms(state, meta, *tenant, request)?;
                name_check("trust", &request.name)?;
                check_new_key(state, *tenant, *id, &request.name, role)?;
                let scopes = match request.scopes.clone() {
                    Some(scopes) => parse_scopes(state, *tenant, scopes.into())?.to_proto(),
                    None => None,
                };
                let created = v1::ApiKeyCreated {
                    api_key_id: id.text(),
                    name: request.name.clone(),
                    role: role.to_owned(),
                    secret_hash: Vec::new(),
                    expires_at: Some(timestamp(NEVER_MS)),
                    trust: Some(terms),
                    scopes,
                };
                Ok(vec![fact(*tenant, Kind::Created(created.into()))])
            }
            Self::Scoped { scopes, create } => {
                let mut facts = create.decide(state, ctx, meta)?;
                let [
                    Fact {
                        tenant,
                        body: Body::ApiKey(v1::ApiKeyEvent { kind: Some(Kind::Created(created)) }),
                    },
                ] = facts.as_mut_slice()
                else {
                    return Err(Rejection::invalid(
                        "scope_invalid",
                        "scopes can be set only when an API key is created; create a new key with \
                         these scopes",
                    ));
                };
                created.scopes = parse_scopes(state, *tenant, scopes.clone())?.to_proto();
                Ok(facts)
            }
            Self::Delete { tenant, id } => {
                permit(state, &meta.actor, Permission::UsersWrite, *tenant)?;
                let found = state.api_keys.get(*id).filter(|key| key.tenant == *tenant);
                let key = found.ok_or_else(api_key_unknown)?;
                check_revision(meta, key.revision)?;
                let deleted = v1::ApiKeyDeleted { api_key_id: id.text() };
                Ok(vec![fact(*tenant, Kind::Deleted(deleted))])
            }
            Self::ReportUse { ids, .. } => {
                if meta.actor != Actor::System {
                    let detail = "only cluster members may report API key use";
                    return Err(Rejection::forbidden("forbidden", detail));
                }
                if ids.len() > REPORTED_MAX {
                    let detail = format!("{} API keys; the maximum is {REPORTED_MAX}", ids.len());
                    return Err(Rejection::invalid("too_many_api_keys", detail));
                }
                let used = newly_used(state, ids, ctx.time_ms).into_iter();
                let of_tenant = |(tenant, ids): (TenantId, BTreeSet<ApiKeyId>)| {
                    let api_key_ids = ids.iter().map(ApiKeyId::text).collect();
                    fact(tenant, Kind::Used(v1::ApiKeysUsed { api_key_ids }))
                };
                Ok(used.map(of_tenant).collect())
            }
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } | Self::Scoped { .. } => (TrustedSender::User, "api_key.create"),
            Self::CreateTrust { .. } => (TrustedSender::User, "api_key.create_trust"),
            Self::Delete { .. } => (TrustedSender::User, "api_key.delete"),
            Self::ReportUse { member, .. } => (TrustedSender::Own(member.0), "api_key.report_use"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::ApiKeyEvent) {
        match &event.kind {
            Some(Kind::Created(e)) => {
                let Some(role) = Role::of(&e.role) else { return };
                state.api_keys.insert(ApiKey {
                    id: ApiKeyId::of(&e.api_key_id),
                    tenant,
                    name: e.name.as_str().into(),
                    role,
                    secret_hash: e.secret_hash.as_slice().try_into().unwrap_or_default(),
                    expires_ms: e.expires_at.as_ref().map(timestamp_ms).unwrap_or_default(),
                    used_ms: 0,
                    trust: e.trust.clone().map(Arc::new),
                    scopes: Scopes::new(e.scopes.clone().unwrap_or_default()),
                    creator: UserId::default(),
                    creator_name: "".into(),
                    created_ms: stamp.time_ms,
                    revision: stamp.seq,
                });
            }
            Some(Kind::Deleted(e)) => state.api_keys.remove(ApiKeyId::of(&e.api_key_id)),
            Some(Kind::Used(e)) => {
                for id in &e.api_key_ids {
                    if let Some(key) = state.api_keys.get_mut(ApiKeyId::of(id)) {
                        key.used_ms = stamp.time_ms;
                    }
                }
            }
            None => {}
        }
    }

    fn follow(state: &mut State, _: TenantId, event: &Event) {
        match &event.body {
            // Only the envelope names a key's creator. The state stores it, because a key may
            // outlive the retained history.
            Some(Body::ApiKey(v1::ApiKeyEvent { kind: Some(Kind::Created(e)) })) => {
                let key = state.api_keys.get_mut(ApiKeyId::of(&e.api_key_id));
                if let (Some(key), Some(actor)) = (key, &event.actor) {
                    key.creator = UserId::of(&actor.id);
                    key.creator_name = actor.name.as_str().into();
                }
            }
            Some(Body::Tenant(v1::TenantEvent { kind: Some(tenant_event::Kind::Deleted(e)) })) => {
                let tenant = TenantId::of(&e.tenant_id);
                let tenant_keys: Vec<ApiKeyId> =
                    state.api_keys.of(tenant).map(|key| key.id).collect();
                tenant_keys.into_iter().for_each(|id| state.api_keys.remove(id));
            }
            _ => {}
        }
    }

    fn touched(tenant: TenantId, event: &v1::ApiKeyEvent) -> Vec<Key> {
        let ids = match &event.kind {
            Some(Kind::Created(e)) => std::slice::from_ref(&e.api_key_id),
            Some(Kind::Deleted(e)) => std::slice::from_ref(&e.api_key_id),
            Some(Kind::Used(e)) => e.api_key_ids.as_slice(),
            None => return Vec::new(),
        };
        ids.iter().map(|id| Key::ApiKey(tenant, ApiKeyId::of(id))).collect()
    }

    fn effects(_: EventOrigin, event: &v1::ApiKeyEvent) -> Effects {
        match &event.kind {
            Some(Kind::Deleted(_)) => Effects::FINAL,
            Some(Kind::Created(_) | Kind::Used(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Create { .. }
            | Self::CreateTrust { .. }
            | Self::Scoped { .. }
            | Self::Delete { .. }
            | Self::ReportUse { .. } => None,
        }
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(event: &mut v1::ApiKeyEvent) -> bool {
        match &mut event.kind {
            Some(Kind::Created(created)) => {
                created.secret_hash.clear();
                true
            }
            Some(Kind::Deleted(_) | Kind::Used(_)) | None => false,
        }
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        state.api_keys.values().for_each(|key| rows.put(Row::ApiKey(api_key_row(key))));
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedApiKey) -> Result<(), Unreadable> {
        state.api_keys.insert(api_key_of(row)?);
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, tenant: &TenantState) -> Option<Self> {
        // Rarely, because the other nouns have more cases to cover.
        if !rng.one_in(6) {
            return None;
        }
        let tenant = tenant.record.id;
        let known: Vec<ApiKeyId> = state.api_keys.of(tenant).map(|key| key.id).collect();
        Some(match (rng.pick(known.iter()).copied(), rng.below(4)) {
            (Some(id), 0) => Self::Delete { tenant, id },
            (Some(id), 1) => Self::ReportUse { member: MemberId::FOUNDER, ids: vec![id] },
            _ if rng.one_in(4) => {
                let request = v1::TrustCreateRequest {
                    name: format!("k{}", rng.below(8)),
                    issuer: "https://ci.example".to_owned(),
                    claims: [("sub".to_owned(), "job".to_owned())].into(),
                    role: "member".to_owned(),
                    ..v1::TrustCreateRequest::default()
                };
                Self::CreateTrust { tenant, id: ApiKeyId(rng.uuid()), request }
            }
            _ => Self::Create {
                tenant,
                id: ApiKeyId(rng.uuid()),
                name: format!("k{}", rng.below(8)),
                role: "member".to_owned(),
                secret_hash: rng.bytes(),
                life_ms: 60_000 + rng.below(DAY_MS),
            },
        })
    }

    #[cfg(feature = "test-support")]
    fn check(state: &State, tenant: &TenantState) -> Result<(), String> {
        let (keys, tenant) = (&state.api_keys, tenant.record.id);
        let is_found = |key: &ApiKey| {
            keys.find(tenant, &key.name).is_some_and(|found| found.id == key.id)
                && keys.by_secret(&key.secret_hash).map(|found| found.id)
                    == key.trust.is_none().then_some(key.id)
        };
        if let Some(key) = keys.values().find(|key| key.tenant == tenant && !is_found(key)) {
            return Err(format!("name and secret of API key {}: {key:?}", key.id));
        }
        let is_known =
            |key: &ApiKey| key.tenant.is_nil() || state.tenants.contains_key(&key.tenant);
        match keys.values().find(|key| !is_known(key)) {
            Some(key) => Err(format!("tenant of API key {}: {key:?}", key.id)),
            None => Ok(()),
        }
    }
}

fn api_key_row(key: &ApiKey) -> v1::SavedApiKey {
    v1::SavedApiKey {
        id: raw(key.id.0),
        tenant_id: raw_tenant(key.tenant),
        name: key.name.to_string(),
        role: key.role.as_str().to_owned(),
        secret_hash: key.secret_hash.to_vec(),
        expires_ms: key.expires_ms,
        created_ms: key.created_ms,
        revision: key.revision.0,
        used_ms: key.used_ms,
        maker_id: if key.creator.is_nil() { Vec::new() } else { raw(key.creator.0) },
        maker_name: key.creator_name.to_string(),
        trust: key.trust.as_deref().cloned(),
        scopes: key.scopes.texts().to_vec(),
    }
}

fn api_key_of(r: v1::SavedApiKey) -> Result<ApiKey, Unreadable> {
    Ok(ApiKey {
        id: ApiKeyId(id(&r.id)?),
        tenant: tenant_id(&r.tenant_id)?,
        name: r.name.into(),
        role: Role::of(&r.role).ok_or_else(|| corrupt(format!("role {}", r.role)))?,
        secret_hash: array(&r.secret_hash)?,
        expires_ms: r.expires_ms,
        used_ms: r.used_ms,
        trust: r.trust.map(Arc::new),
        scopes: Scopes::new(r.scopes),
        creator: UserId(if r.maker_id.is_empty() { Uuid::nil() } else { id(&r.maker_id)? }),
        creator_name: r.maker_name.into(),
        created_ms: r.created_ms,
        revision: Seq(r.revision),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cvlan::CvlanCommand;
    use crate::event::LEVEL_7;
    use crate::generator::check_invariants;
    use crate::id::Epoch;
    use crate::machine::StateMachine as _;
    use crate::tenant::TenantCommand;
    use crate::testing::{World, cvlan, cvlan_create, given, tenant, user, user_create};
    use crate::user::UserCommand;
    use crate::{Command, CommandEnvelope, Rules};

    fn key(n: u128) -> ApiKeyId {
        ApiKeyId(Uuid::from_u128(0x9000 + n))
    }

    fn create(t: Option<u128>, n: u128, name: &str, role: &str) -> Command {
        Command::ApiKey(ApiKeyCommand::Create {
            tenant: t.map(tenant).unwrap_or_default(),
            id: key(n),
            name: name.to_owned(),
            role: role.to_owned(),
            secret_hash: [n as u8; 32],
            life_ms: DAY_MS,
        })
    }

    fn delete(t: u128, n: u128) -> Command {
        Command::ApiKey(ApiKeyCommand::Delete { tenant: tenant(t), id: key(n) })
    }

    fn report(ids: Vec<ApiKeyId>) -> Command {
        Command::ApiKey(ApiKeyCommand::ReportUse { member: MemberId::FOUNDER, ids })
    }

    /// Round-trips a state through a snapshot.
    fn reloaded(state: &State) -> State {
        let mut bytes = Vec::new();
        Rules::save(state, &mut |row| bytes.extend_from_slice(row));
        Rules::load(&bytes).unwrap()
    }

    #[test]
    fn pasted_key_parses_and_truncated_key_is_rejected() {
        let text = api_key_encode(&[7; 32]);
        assert_eq!((text.len(), api_key_parse(&text)), (52, Ok(secret_hash(&[7; 32]))));
        assert_eq!(api_key_parse(&format!(" “{text}”\n")), Ok(secret_hash(&[7; 32])));
        for bad in [
            "",
            "cvk_",
            &text[1..],
            &text[..51],
            &text.replace("cvk_", "cvj_"),
            &text.replacen('B', "C", 1),
            &format!("{text}AAAA"),
            &" ".repeat(API_KEY_MAX + 1),
        ] {
            assert_eq!(api_key_parse(bad).unwrap_err().code, "api_key_malformed", "{bad}");
        }
    }

    #[test]
    fn rejections() {
        let lives = |life_ms| {
            let (tenant, id, name) = (tenant(1), key(2), "other".to_owned());
            let (role, secret_hash) = ("member".to_owned(), [2; 32]);
            let create = ApiKeyCommand::Create { tenant, id, name, role, secret_hash, life_ms };
            Command::ApiKey(create)
        };
        for (command, code) in [
            (create(Some(1), 2, "ci", "member"), "api_key_exists"),
            (create(Some(1), 1, "other", "member"), "api_key_exists"),
            (create(Some(1), 2, "No Name", "member"), "name_invalid"),
            (create(Some(1), 2, "other", "emperor"), "role_invalid"),
            (create(Some(1), 2, "other", "superadmin"), "role_place"),
            (create(None, 2, "other", "member"), "role_place"),
            (create(Some(9), 2, "other", "member"), "tenant_not_found"),
            (lives(59_999), "expiry_invalid"),
            (lives(LIFETIME_MS.end() + 1), "expiry_invalid"),
            (delete(2, 1), "api_key_not_found"),
            (delete(1, 2), "api_key_not_found"),
            (report(vec![key(1); REPORTED_MAX + 1]), "too_many_api_keys"),
        ] {
            let mut w = given();
            w.ok(create(Some(1), 1, "ci", "member"));
            assert_eq!(w.code(command.clone()), code, "{command:?}");
        }
        let mut w = given();
        w.ok(create(Some(1), 1, "ci", "member"));
        w.ok(create(Some(2), 2, "ci", "member"));
        w.ok(delete(1, 1));
        w.ok(create(Some(1), 3, "ci", "member"));
    }

    #[test]
    fn key_has_its_role_but_cannot_create_keys() {
        let mut w = given();
        w.ok(create(Some(1), 1, "ci", "member"));
        w.ok(create(Some(1), 2, "admin", "tenantadmin"));
        w.ok(create(None, 3, "backup", "superadmin"));
        let actor = |n, name: &str| Actor::ApiKey(key(n), name.to_owned());
        let net = |t, n| cvlan_create(t, n, &format!("net{n}"), "", "");
        let ann = crate::testing::user(1);
        let of_user = crate::Command::User;
        let password = crate::user::UserCommand::Password { id: ann, password_hash: "x".into() };
        let session = crate::id::SessionId::default();
        let logout = crate::user::UserCommand::EndSession { id: ann, session };
        for (n, command, wanted) in [
            (1, net(1, 11), Ok(1)),
            (1, net(2, 12), Err("tenant_not_found")),
            (1, user_create(Some(1), 1, "ann", "member"), Err("forbidden")),
            (2, user_create(Some(1), 1, "ann", "member"), Ok(1)),
            (2, create(Some(1), 9, "more", "member"), Err("forbidden")),
            (3, create(Some(1), 9, "more", "member"), Err("forbidden")),
            (2, of_user(password.clone()), Err("forbidden")),
            (3, of_user(password), Err("forbidden")),
            (3, of_user(logout), Err("forbidden")),
            (3, net(2, 12), Ok(1)),
            (3, report(vec![key(1)]), Err("forbidden")),
            (2, delete(1, 1), Ok(1)),
            (1, net(1, 13), Err("api_key_invalid")),
        ] {
            let made = w.when(actor(n, "x"), command.clone());
            let made = made.map(|events| events.len()).map_err(|r| r.code);
            assert_eq!(made, wanted, "key {n}: {command:?}");
        }
        let events = w.when(actor(2, "admin"), net(1, 14)).unwrap();
        let actor = events[0].actor.clone().unwrap();
        assert_eq!((actor.kind.as_str(), actor.name.as_str()), ("api_key", "admin"));
        assert_eq!(actor.id, key(2).text());
    }

    #[test]
    fn key_outlives_its_creator_but_not_its_tenant() {
        let mut w = given();
        w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
        w.when(Actor::User(user(1), "ann".into()), create(Some(1), 1, "ci", "member")).unwrap();
        w.ok(create(None, 2, "ci", "auditor"));
        w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id: user(1) }));
        w.state = reloaded(&w.state);
        let ci = w.state.api_keys.find(tenant(1), "ci").unwrap().clone();
        assert_eq!((ci.id, ci.creator, &*ci.creator_name), (key(1), user(1), "ann"));
        assert_eq!(w.state.api_keys.by_secret(&[1; 32]), Some(&ci));

        w.ok(Command::Cvlan(CvlanCommand::Delete { tenant: tenant(1), id: cvlan(1) }));
        w.ok(Command::Tenant(TenantCommand::Delete { id: tenant(1) }));
        let left: Vec<_> = w.state.api_keys.values().map(|key| key.id).collect();
        assert_eq!((left, w.state.api_keys.by_secret(&[1; 32])), (vec![key(2)], None));
        check_invariants(&w.state).unwrap();
    }

    #[test]
    fn log_records_one_use_per_key_per_day() {
        let mut w = given();
        for (t, n) in [(1, 1), (1, 2), (2, 3)] {
            w.ok(create(Some(t), n, &format!("k{n}"), "member"));
        }
        let revision = w.state.api_keys.get(key(1)).unwrap().revision;
        w.now_ms = w.now_ms.next_multiple_of(DAY_MS);
        let noon = w.now_ms + DAY_MS / 2;
        for (now_ms, ids, events) in [
            (w.now_ms, vec![key(1), key(1), key(9)], 1),
            (noon, vec![key(1)], 0),
            (noon, vec![key(1), key(2), key(3)], 2),
            (noon + DAY_MS / 2, vec![key(1), key(2)], 1),
        ] {
            w.now_ms = now_ms;
            assert_eq!(w.ok(report(ids)).len(), events, "at {now_ms}");
        }
        let used = w.state.api_keys.get(key(1)).unwrap();
        assert_eq!((used.used_ms, used.revision), (w.now_ms, revision), "a use is no change");
    }

    #[test]
    fn keys_are_rejected_below_their_feature_level() {
        let w = given();
        let decide = |level| {
            let (epoch, next_seq, time_ms) = (Epoch([1; 16]), Seq(w.seq + 1), w.now_ms);
            let known_level = Rules::LEVEL;
            let ctx = Context {
                epoch,
                next_seq,
                time_ms,
                clock_ms: time_ms,
                level,
                supported_level: known_level,
            };
            let command = create(Some(1), 1, "ci", "member");
            let command = CommandEnvelope { meta: Meta::default(), command };
            Rules::decide(&w.state, &ctx, &command).map(|events| events.len()).map_err(|r| r.code)
        };
        assert_eq!(decide(LEVEL_7 - 1), Err("feature_level"));
        assert_eq!(decide(LEVEL_7), Ok(1));
    }

    #[test]
    fn keys_per_tenant_are_limited() {
        let mut w: World = given();
        w.ok(create(Some(1), 0, "first", "member"));
        let first = ApiKey::clone(w.state.api_keys.get(key(0)).unwrap());
        for n in 1..API_KEYS_MAX as u128 {
            let (name, mut secret_hash) = (format!("k{n}").as_str().into(), [9; 32]);
            secret_hash[..16].copy_from_slice(&n.to_le_bytes());
            w.state.api_keys.insert(ApiKey { id: key(n), name, secret_hash, ..first.clone() });
        }
        assert_eq!(w.code(create(Some(1), 5_000, "more", "member")), "limit_reached");
        w.ok(create(Some(2), 5_000, "more", "member"));
    }
}
