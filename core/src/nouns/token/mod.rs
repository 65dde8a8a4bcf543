//! Registration tokens, with which machines enrol. A token is signed and carries the controllers'
//! URLs and the CA pin. Uses are counted in the log, so that the limit holds across all
//! controllers.

mod lifecycle;
pub(crate) mod usage;

use crate::auth::access::{Permission, administrator_behind, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::cvlan::cvlan_unknown;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, LEVEL_8, LEVEL_10, Stamp, check_revision, timestamp, timestamp_ms};
use crate::id::{CvlanId, Key, KeyId, NodeId, Seq, TenantId, TokenId, UserId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::name::{tags_check, text_check};
use crate::noun::Noun;
use crate::nouns::device::normalize_tags;
use crate::rejection::{Rejection, check_limit, level_needed};
use crate::state::saved_row::{self, Rows, array, id, raw};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self, event::Body, saved_row::Row, token_event::Kind};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::state::Token;
pub use cvlan_base::token::registration::*;

/// Maximum number of machines that one token may enrol.
pub const USES_MAX: u32 = 1_000_000;
/// Maximum number of tokens per tenant, including expired ones that are not yet deleted.
pub const TOKENS_MAX: usize = 100_000;
/// Minimum and maximum token lifetime in milliseconds.
pub const LIFETIME_MS: std::ops::RangeInclusive<u64> = 60_000..=366 * 24 * 3_600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TokenCommand {
    Create {
        tenant: TenantId,
        /// The CVLAN that its machines join.
        cvlan: CvlanId,
        id: TokenId,
        /// The signing key.
        key: KeyId,
        /// Tags that its nodes receive.
        tags: Vec<String>,
        /// Number of machines that it may enrol.
        max_uses: u32,
        /// Counted from the event's time, so that the caller's clock need not agree with the log's.
        life_ms: u64,
        /// A human-readable note.
        note: String,
    },
    /// Revokes a token. Nodes that enrolled with it are not affected.
    Delete { tenant: TenantId, id: TokenId },
    /// Creates a token from an API request. Requires feature level 8.
    Add {
        tenant: TenantId,
        id: TokenId,
        /// The signing key.
        key: KeyId,
        /// Its `max_uses` has no default.
        #[serde(with = "crate::proto_serde")]
        request: v1::TokenCreateRequest,
    },
}

impl TokenCommand {
    /// Builds the command that creates a token at this feature level.
    pub fn create(
        tenant_state: &TenantState,
        level: u32,
        (id, key): (TokenId, KeyId),
        mut request: v1::TokenCreateRequest,
    ) -> Result<Self, Rejection> {
        let tenant = tenant_state.record.id;
        let cvlan = tenant_state.cvlan_find(&request.cvlan).ok_or_else(cvlan_unknown)?.record.id;
        (request.cvlan, request.max_uses) = (cvlan.text(), request.max_uses.max(1));
        request.tags = normalize_tags(request.tags);
        if lifecycle::is_requested(&request) {
            level_needed(level, LEVEL_8)?;
            return Ok(Self::Add { tenant, id, key, request });
        }
        let v1::TokenCreateRequest { max_uses, expires_in_seconds, tags, note, .. } = request;
        let life_ms = expires_in_seconds.saturating_mul(1000);
        Ok(Self::Create { tenant, cvlan, id, key, tags, max_uses, life_ms, note })
    }
}

impl Token {
    /// Converts to the API form as of `now_ms`, ignoring its CVLAN. The API uses
    /// [`TenantState::token_proto`].
    pub fn to_proto(&self, now_ms: u64) -> v1::Token {
        let status = if self.expires_ms <= now_ms {
            "expired"
        } else if self.uses >= self.max_uses {
            "used_up"
        } else {
            "active"
        };
        v1::Token {
            id: self.id.to_string(),
            tenant_id: self.tenant.to_string(),
            cvlan_id: self.cvlan.to_string(),
            tags: self.tags.to_vec(),
            max_uses: self.max_uses,
            uses: self.uses,
            expires_at: Some(timestamp(self.expires_ms)),
            created_at: Some(timestamp(self.created_ms)),
            revision: self.revision.0,
            status: status.to_owned(),
            note: self.note.to_string(),
            // The audit log has it, not the state.
            created_by: None,
            owner_id: self.owner.as_ref().map(|owner| owner.user_id.clone()),
            ephemeral: self.is_ephemeral().then_some(true),
            node: self.node_name().map(str::to_owned),
            address: self.address().map(|address| address.to_string()),
            node_id: None,
            replaces_id: self.replaced_machine().map(|(node, _)| node.text()),
        }
    }
}

impl TenantState {
    /// The token with its status at `now_ms`, which also depends on its CVLAN.
    pub fn token_proto(&self, token: &Token, now_ms: u64) -> v1::Token {
        let mut proto = token.to_proto(now_ms);
        if proto.status == "active" && !self.cvlans.contains_key(&token.cvlan) {
            "cvlan_deleted".clone_into(&mut proto.status);
        }
        if token.max_uses == 1 {
            let mut admitted = self.nonces.range((token.id, [0; 16])..=(token.id, [0xff; 16]));
            proto.node_id = admitted.next().map(|(_, node)| node.text());
        }
        proto
    }

    /// The unused token that is about to enrol a machine under this name.
    pub(crate) fn reserving_token(
        &self,
        cvlan: CvlanId,
        name: &str,
        now_ms: u64,
    ) -> Option<&Arc<Token>> {
        let mut named = self.tokens.values().filter(|it| it.node_name() == Some(name));
        named.find(|it| it.cvlan == cvlan && it.uses == 0 && it.expires_ms > now_ms)
    }

    /// Returns true if a new machine can enrol with the token at `now_ms`.
    pub fn is_token_active(&self, token: &Token, now_ms: u64) -> bool {
        let is_valid = token.expires_ms > now_ms && token.uses < token.max_uses;
        is_valid && self.cvlans.contains_key(&token.cvlan)
    }
}

/// The rejection for a token that does not exist in the tenant.
pub fn token_unknown() -> Rejection {
    Rejection::not_found(
        "token_not_found",
        "token not found in this tenant; `cvlanctl token list` shows the tokens",
    )
}

fn expired() -> Rejection {
    Rejection::unproven("token_expired", "this token has expired; ask for a new one")
}

fn token_invalid() -> Rejection {
    Rejection::unproven(
        "token_invalid",
        "this token was altered, revoked, or signed by a key that does not belong to this \
         tenant; ask for a new one",
    )
}

/// Verifies the signature against the claimed tenant's keys. `decide` checks expiry and uses
/// against the head; this checks only the expiry of a deleted token.
pub fn token_verify(state: &State, token: &ParsedToken, now_ms: u64) -> Result<(), Rejection> {
    let tenant = state.tenants.get(&token.tenant()).ok_or_else(token_invalid)?;
    let key = tenant
        .record
        .signing_keys
        .iter()
        .find(|k| k.id == token.key())
        .ok_or_else(token_invalid)?;
    if !token.is_signed_by(&key.public_key) {
        return Err(token_invalid());
    }
    // Tokens are deleted some time after they expire.
    let is_expired = token.claims.expires_at <= now_ms / 1000;
    if is_expired && !tenant.tokens.contains_key(&token.token()) { Err(expired()) } else { Ok(()) }
}

/// Returns the token if a machine may enrol with it now. The caller counts uses, because it knows
/// whether the request is a retry.
pub(crate) fn usable_token<'a>(
    tenant: &'a TenantState,
    ctx: &Context,
    id: TokenId,
    key: KeyId,
) -> Result<&'a Token, Rejection> {
    let token = tenant.tokens.get(&id).ok_or_else(token_invalid)?;
    if token.key != key || !tenant.record.signing_keys.iter().any(|k| k.id == key) {
        return Err(token_invalid());
    }
    // Known limitation: if a registration's response is lost, a retry after the token has expired
    // is rejected.
    if token.expires_ms <= ctx.present_ms() {
        return Err(expired());
    }
    Ok(token)
}

impl Noun for TokenCommand {
    type Event = v1::TokenEvent;
    type Row = v1::SavedToken;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let (Self::Create { tenant, .. } | Self::Add { tenant, .. } | Self::Delete { tenant, .. }) =
            self;
        // A directory deletes the tokens of the users that it disables.
        let is_offboarding = matches!(self, Self::Delete { .. })
            && permit(state, &meta.actor, Permission::Provision, *tenant).is_ok();
        if !is_offboarding {
            permit(state, &meta.actor, Permission::NetworkWrite, *tenant)?;
        }
        let tenant_state = state.tenants.get(tenant).ok_or_else(tenant_unknown)?;
        let kind = match self {
            Self::Create { cvlan, id, key, tags, max_uses, life_ms, note, .. } => {
                let terms =
                    Terms { cvlan: *cvlan, tags, max_uses: *max_uses, life_ms: *life_ms, note };
                Kind::Created(Box::new(decide_create(tenant_state, ctx, (*id, *key), terms)?))
            }
            Self::Add { id, key, request, .. } => {
                let cvlan = tenant_state.cvlan_find(&request.cvlan).ok_or_else(cvlan_unknown)?;
                let terms = Terms {
                    cvlan: cvlan.record.id,
                    tags: &request.tags,
                    max_uses: request.max_uses,
                    life_ms: request.expires_in_seconds.saturating_mul(1000),
                    note: &request.note,
                };
                let created = decide_create(tenant_state, ctx, (*id, *key), terms)?;
                let lifecycle = lifecycle::decide(tenant_state, cvlan, ctx, request)?;
                Kind::Created(Box::new(v1::TokenCreated { lifecycle, ..created }))
            }
            Self::Delete { id, .. } => {
                let token = tenant_state.tokens.get(id).ok_or_else(token_unknown)?;
                check_revision(meta, token.revision)?;
                Kind::Deleted(v1::TokenDeleted { token_id: id.to_string() })
            }
        };
        Ok(vec![Fact { tenant: *tenant, body: Body::Token(v1::TokenEvent { kind: Some(kind) }) }])
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } => (TrustedSender::User, "token.create"),
            Self::Add { .. } => (TrustedSender::User, "token.add"),
            Self::Delete { .. } => (TrustedSender::User, "token.delete"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::TokenEvent) {
        let Some(tenant_state) = state.tenant_mut(tenant) else { return };
        match &event.kind {
            Some(Kind::Created(e)) => {
                let id = TokenId::of(&e.token_id);
                let token = Token {
                    id,
                    tenant,
                    cvlan: CvlanId::of(&e.cvlan_id),
                    key: KeyId::of(&e.key_id),
                    tags: e.tags.as_slice().into(),
                    max_uses: e.max_uses,
                    uses: 0,
                    expires_ms: e.expires_at.as_ref().map(timestamp_ms).unwrap_or_default(),
                    note: e.note.as_str().into(),
                    owner: e.owner.clone().map(Arc::new),
                    lifecycle: e.lifecycle.clone().map(Arc::new),
                    administrator: None,
                    created_ms: stamp.time_ms,
                    revision: stamp.seq,
                };
                insert(tenant_state, token);
            }
            Some(Kind::Deleted(e)) => {
                let id = TokenId::of(&e.token_id);
                if let Some(token) = tenant_state.tokens.remove(&id) {
                    tenant_state.reserved_addresses.remove(&(token.expires_ms, id));
                }
                let nonces: Vec<_> = tenant_state
                    .nonces
                    .range((id, [0; 16])..=(id, [0xff; 16]))
                    .map(|(k, _)| *k)
                    .collect();
                for nonce in nonces {
                    let node = tenant_state.nonces.remove(&nonce).unwrap_or_default();
                    if tenant_state.lapsed_nodes.get(&node) == Some(&id) {
                        tenant_state.lapsed_nodes.remove(&node);
                    }
                }
            }
            None => {}
        }
    }

    /// Only the envelope has a token's creator.
    fn follow(state: &mut State, tenant: TenantId, event: &v1::Event) {
        if let Some(Body::Token(v1::TokenEvent { kind: Some(Kind::Created(e)) })) = &event.body
            && state.system.feature_level >= LEVEL_10
            && let Some(user) = administrator_behind(state, event.actor.as_ref(), tenant)
            && let Some(tenant) = state.tenant_mut(tenant)
            && let Some(token) = tenant.tokens.get_mut(&TokenId::of(&e.token_id))
        {
            Arc::make_mut(token).administrator = Some(user);
        }
    }

    fn touched(tenant: TenantId, event: &v1::TokenEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Created(e)) => &e.token_id,
            Some(Kind::Deleted(e)) => &e.token_id,
            None => return Vec::new(),
        };
        vec![Key::Token(tenant, TokenId::of(id))]
    }

    fn effects(_: EventOrigin, event: &v1::TokenEvent) -> Effects {
        match &event.kind {
            Some(Kind::Deleted(_)) => Effects::FINAL,
            Some(Kind::Created(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Create { .. } | Self::Add { .. } | Self::Delete { .. } => None,
        }
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::TokenEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        tenant.tokens.values().for_each(|token| rows.put(Row::Token(token_row(token))));
        for ((token, nonce), node) in &tenant.nonces {
            let (token_id, nonce, node_id) = (raw(token.0), nonce.to_vec(), raw(node.0));
            let lapsed = tenant.lapsed_nodes.get(node) == Some(token);
            rows.put(Row::Nonce(v1::SavedNonce { token_id, nonce, node_id, lapsed }));
        }
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedToken) -> Result<(), Unreadable> {
        let token = token_of(tenant, row)?;
        insert(saved_row::tenant(state, tenant)?, token);
        Ok(())
    }
}

/// The fields that both commands for a new token have.
struct Terms<'c> {
    cvlan: CvlanId,
    tags: &'c [String],
    max_uses: u32,
    life_ms: u64,
    note: &'c str,
}

fn decide_create(
    tenant_state: &TenantState,
    ctx: &Context,
    (id, key): (TokenId, KeyId),
    Terms { cvlan, tags, max_uses, life_ms, note }: Terms<'_>,
) -> Result<v1::TokenCreated, Rejection> {
    tenant_state.cvlans.get(&cvlan).ok_or_else(cvlan_unknown)?;
    tags_check(tags)?;
    text_check("note", note)?;
    if !(1..=USES_MAX).contains(&max_uses) {
        return Err(Rejection::invalid(
            "max_uses_invalid",
            format!("max_uses must be between 1 and {USES_MAX}"),
        ));
    }
    if !LIFETIME_MS.contains(&life_ms) {
        let (min, max) = (LIFETIME_MS.start() / 1000, LIFETIME_MS.end() / 1000);
        let detail = format!(
            "a token's lifetime must be between {min} s and {max} s (one minute to one year)"
        );
        return Err(Rejection::invalid("expiry_invalid", detail));
    }
    if tenant_state.tokens.contains_key(&id)
        || !tenant_state.record.signing_keys.iter().any(|k| k.id == key)
    {
        return Err(Rejection::conflict(
            "token_exists",
            "a token with this id already exists, or the signing key was not found; try again",
        ));
    }
    check_limit("tokens", "tenant", tenant_state.tokens.len() + 1, TOKENS_MAX)?;
    Ok(v1::TokenCreated {
        token_id: id.to_string(),
        cvlan_id: cvlan.to_string(),
        key_id: key.to_string(),
        max_uses,
        expires_at: Some(timestamp(ctx.present_ms() + life_ms)),
        tags: normalize_tags(tags.to_vec()),
        note: note.to_owned(),
        owner: None,
        lifecycle: None,
    })
}

fn insert(tenant: &mut TenantState, token: Token) {
    let reserved = token.address().filter(|_| token.uses == 0);
    tenant.reserved_addresses.extend(reserved.map(|it| ((token.expires_ms, token.id), it)));
    tenant.tokens.insert(token.id, Arc::new(token));
}

/// Loads the row that maps a nonce to its registration.
pub(crate) fn load_nonce(
    state: &mut State,
    tenant: TenantId,
    row: v1::SavedNonce,
) -> Result<(), Unreadable> {
    let key = (TokenId(id(&row.token_id)?), array(&row.nonce)?);
    let node = NodeId(id(&row.node_id)?);
    let tenant = saved_row::tenant(state, tenant)?;
    tenant.nonces.insert(key, node);
    tenant.lapsed_nodes.extend(row.lapsed.then_some((node, key.0)));
    Ok(())
}

fn token_row(t: &Token) -> v1::SavedToken {
    v1::SavedToken {
        id: raw(t.id.0),
        cvlan_id: raw(t.cvlan.0),
        key_id: raw(t.key.0),
        tags: t.tags.to_vec(),
        max_uses: t.max_uses,
        uses: t.uses,
        expires_ms: t.expires_ms,
        note: t.note.to_string(),
        owner: t.owner.as_deref().cloned(),
        lifecycle: t.lifecycle.as_deref().cloned(),
        by_administrator: t.administrator.is_some(),
        administrator_id: t
            .administrator
            .filter(|it| !it.is_nil())
            .map(|it| raw(it.0))
            .unwrap_or_default(),
        created_ms: t.created_ms,
        revision: t.revision.0,
    }
}

fn token_of(tenant: TenantId, r: v1::SavedToken) -> Result<Token, Unreadable> {
    let administrator = match r.administrator_id.as_slice() {
        [] => UserId::default(),
        bytes => UserId(id(bytes)?),
    };
    Ok(Token {
        id: TokenId(id(&r.id)?),
        tenant,
        cvlan: CvlanId(id(&r.cvlan_id)?),
        key: KeyId(id(&r.key_id)?),
        tags: r.tags.into(),
        max_uses: r.max_uses,
        uses: r.uses,
        expires_ms: r.expires_ms,
        note: r.note.into(),
        owner: r.owner.map(Arc::new),
        lifecycle: r.lifecycle.map(Arc::new),
        administrator: r.by_administrator.then_some(administrator),
        created_ms: r.created_ms,
        revision: Seq(r.revision),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Register;
    use crate::testing::{cvlan, given, key, machine, seed, tenant, token, token_create};
    use crate::{Actor, Command};
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
    use cvlan_proto::v1::TokenClaims;
    use uuid::Uuid;

    fn claims() -> TokenClaims {
        let id = |u: Uuid| u.as_bytes().to_vec();
        TokenClaims {
            token_id: id(token(1).0),
            tenant_id: id(tenant(1).0),
            cvlan_id: id(cvlan(1).0),
            key_id: id(key(1).0),
            expires_at: 1_800_000_000,
            max_uses: 2,
            ca_spki_sha256: vec![7; 32],
            ..TokenClaims::default()
        }
    }

    #[test]
    fn only_the_tenants_own_key_signs() {
        let state = given().state;
        let verify = |text: &str| {
            token_parse(text).and_then(|t| token_verify(&state, &t, 0)).map_err(|r| r.code)
        };
        let good = token_sign(&claims(), &seed(1));
        assert_eq!(verify(&good), Ok(()));
        assert_eq!(verify(&format!("  {good}\n")), Ok(()), "copied with white space");
        assert_eq!(
            verify(&token_sign(&claims(), &seed(2))),
            Err("token_invalid"),
            "wrong tenant's key"
        );
        let foreign = TokenClaims { key_id: key(2).0.as_bytes().to_vec(), ..claims() };
        assert_eq!(
            verify(&token_sign(&foreign, &seed(2))),
            Err("token_invalid"),
            "another tenant's key by its name"
        );
        // A token that no longer exists has expired or was revoked.
        let gone = token_sign(&TokenClaims { token_id: vec![9; 16], ..claims() }, &seed(1));
        let at = |now_ms| {
            token_parse(&gone).and_then(|t| token_verify(&state, &t, now_ms)).map_err(|r| r.code)
        };
        assert_eq!((at(1_799_999_999_999), at(1_800_000_000_000)), (Ok(()), Err("token_expired")));
        for text in [
            "",
            "cvj_",
            "cvj_AAAA",
            "abc",
            &good[1..],
            &good[..good.len() - 4],
            &"x".repeat(TOKEN_MAX + 1),
        ] {
            assert!(verify(text).is_err(), "{text}");
        }
    }

    #[test]
    fn token_parses_after_line_wrapping() {
        let good = token_sign(&claims(), &seed(1));
        let (first, rest) = good.split_at(80);
        for text in [
            format!("\u{feff}{first}\r\n{rest}\r\n"),
            format!("\"{first}\n  {rest}\""),
            format!("“{first}\u{200b}{rest}”"),
        ] {
            assert_eq!(token_parse(&text).unwrap().claims, claims(), "{text:?}");
        }
    }

    #[test]
    fn every_altered_byte_is_detected() {
        let state = given().state;
        let good = token_sign(&claims(), &seed(1));
        let bytes = BASE64URL.decode(&good[PREFIX.len()..]).unwrap();
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            let text = format!("{PREFIX}{}", BASE64URL.encode(bad));
            assert!(
                token_parse(&text).and_then(|t| token_verify(&state, &t, 0)).is_err(),
                "byte {at}"
            );
        }
    }

    #[test]
    fn rejections() {
        let hour = 3_600_000;
        for (command, code) in [
            (token_create(1, 5, 0, hour), "max_uses_invalid"),
            (token_create(1, 5, USES_MAX + 1, hour), "max_uses_invalid"),
            (token_create(1, 1, 1, hour), "token_exists"),
            (token_create(9, 5, 1, hour), "tenant_not_found"),
            (
                Command::Token(TokenCommand::Delete { tenant: tenant(2), id: token(1) }),
                "token_not_found",
            ),
        ] {
            assert_eq!(given().code(command.clone()), code, "{command:?}");
        }
    }

    #[test]
    fn token_lifetime_is_a_minute_to_a_year_of_log_time() {
        let year = 366 * 24 * 3_600_000;
        for (life_ms, taken) in [
            (0, false),
            (59_999, false),
            (60_000, true),
            (year, true),
            (year + 1, false),
            (u64::MAX, false),
        ] {
            let mut w = given();
            let made = w
                .when(Actor::System, token_create(1, 5, 1, life_ms))
                .map(|_| ())
                .map_err(|r| r.code);
            assert_eq!(made, if taken { Ok(()) } else { Err("expiry_invalid") }, "{life_ms} ms");
            let ends = w.state.tenants[&tenant(1)].tokens.get(&token(5)).map(|t| t.expires_ms);
            assert_eq!(ends, taken.then(|| w.now_ms + life_ms), "{life_ms} ms");
        }
        // Valid until the moment of expiry, and no longer.
        for (later_ms, comes) in [(59_999, Ok(1)), (60_000, Err("token_expired"))] {
            let mut w = given();
            w.ok(token_create(1, 5, 1, 60_000));
            w.now_ms += later_ms;
            let machine = Register { token: token(5), ..machine(1) };
            assert_eq!(w.register(machine), comes, "after {later_ms} ms");
        }
    }

    #[test]
    fn a_proof_is_for_one_registration_only() {
        let make = |s: u8, n: u128, w: u8, c: u8, x: u8| {
            compute_proof(&[s; 32], tenant(n), token(n), &[w; 32], &[c; 32], &[x; 16])
        };
        let good = make(1, 1, 1, 1, 1);
        assert!(verify_proof(&good, &[1; 32], tenant(1), token(1), &[1; 32], &[1; 32], &[1; 16]));
        for other in [
            make(2, 1, 1, 1, 1),
            make(1, 2, 1, 1, 1),
            make(1, 1, 2, 1, 1),
            make(1, 1, 1, 2, 1),
            make(1, 1, 1, 1, 2),
        ] {
            assert_ne!(good, other);
        }
        assert!(!verify_proof(
            &good[..31],
            &[1; 32],
            tenant(1),
            token(1),
            &[1; 32],
            &[1; 32],
            &[1; 16]
        ));
    }
}
