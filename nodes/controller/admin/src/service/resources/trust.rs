//! Trusts, and the exchange of a CI job's JWT for a session or a registration token (RFC 8693).
//!
//! The caller names a stored trust, and only that trust selects the issuer to contact. Every refusal
//! looks the same to the caller; the tenant's refusals have the cause.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use crate::service::resources::{api_key, token};
use cvlan_core::api_key::{ApiKey, ApiKeyCommand};
use cvlan_core::id::{ApiKeyId, TenantId};
use cvlan_core::name::{TEXT_MAX, clean_pasted_secret, sanitize_text};
use cvlan_core::rules::LEVEL_9;
use cvlan_core::rules::{LEVEL_8, timestamp};
use cvlan_core::state::TenantState;
use cvlan_core::trust::{
    audience, check_customer_claim, trust_invalid, trust_to_proto, trust_unknown,
};
use cvlan_core::{Command, State};
use cvlan_operations as op;
use cvlan_proto::v1::{self, TrustTerms};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::uuid_sorted;
use cvlan_runtime::security::auth::external_jwt::{
    ExpectedClaims, ExternalClaims, KeySet, TokenError, claim_values, unverified_payload,
};
use cvlan_runtime::security::auth::jwt::ACCESS_LIFETIME_S;
use cvlan_runtime::security::auth::{Principal, Session};
use cvlan_runtime::security::oidc::{IssuerConfig, TokenSource, VerifyFailure};
use cvlan_runtime::service::observations::logins::{self, Account, LoginAttempt, LoginMethod};
use cvlan_runtime::service::{App, Caller, Output};
use serde_json::Value;
use std::sync::Arc;

const ACCESS_TOKEN_TYPE: &str = "urn:ietf:params:oauth:token-type:access_token";
const REGISTRATION_TOKEN_TYPE: &str = "urn:cvlan:token-type:registration";

fn to_proto(Source { app, context, time, .. }: Source<'_>, key: &ApiKey) -> Option<v1::Trust> {
    let trust = trust_to_proto(context, key)?;
    let v1::ApiKey { created_by, last_used_at, .. } =
        api_key::key_to_proto(app, context, time, key);
    Some(v1::Trust { created_by, last_used_at, ..trust })
}

fn find<'s>(state: &'s State, tenant: TenantId, name: &str) -> Option<&'s Arc<ApiKey>> {
    state.api_keys.find(tenant, name).filter(|key| key.trust.is_some())
}

pub async fn list(Call { cx, .. }: Call<op::TrustList>) -> Reply<v1::TrustList> {
    let keys = cx.head.state.api_keys.of(cx.tenant_id()).filter(|it| it.name.contains(cx.search()));
    let items = keys.filter_map(|key| to_proto(cx.source(&cx.head), key)).collect();
    Ok(cx.unpaged(items)?.map(|items| v1::TrustList { items }))
}

impl Collection for v1::Trust {
    type Id = ApiKeyId;
    type Delete = op::TrustDelete;

    fn find(cx: &CallContext, name: &str) -> Result<ApiKeyId, Problem> {
        Ok(find(&cx.head.state, cx.tenant_id(), name).ok_or_else(trust_unknown)?.id)
    }

    fn render(source: Source<'_>, id: ApiKeyId) -> Result<Rendered<Self>, Problem> {
        let key = source.state.api_keys.get(id).ok_or_else(trust_unknown)?;
        Ok(Rendered {
            body: to_proto(source, key).ok_or_else(trust_unknown)?,
            revision: key.revision.0,
        })
    }

    fn delete_command(tenant: TenantId, id: ApiKeyId) -> Command {
        Command::ApiKey(ApiKeyCommand::Delete { tenant, id })
    }
}

pub async fn create(Call { cx, body: request, .. }: Call<op::TrustCreate>) -> Reply<v1::Trust> {
    let tenant = cx.tenant_id();
    cx.app.require_level(if request.scopes.is_some() { LEVEL_9 } else { LEVEL_8 })?;
    check_jwks(&request.jwks)?;
    let id = ApiKeyId(uuid_sorted(now_ms()));
    let command = ApiKeyCommand::CreateTrust { tenant, id, request };
    cx.write_resource(id, Command::ApiKey(command)).await
}

/// The log is readable by auditors and must never receive a private or symmetric key.
fn check_jwks(jwks: &str) -> Result<(), Problem> {
    let set: Value = serde_json::from_str(jwks).unwrap_or_default();
    let mut keys = set.get("keys").and_then(Value::as_array).into_iter().flatten();
    let has_secret = keys.any(|key| key.get("d").or(key.get("k")).is_some());
    if jwks.is_empty() || (!has_secret && KeySet::parse(jwks.as_bytes()).is_some()) {
        return Ok(());
    }
    let detail = "the keys must be a JWK Set with a public signing key and without private keys, \
                  such as the output of `kubectl get --raw /openid/v1/jwks`";
    Err(trust_invalid(detail).into())
}

/// Makes a claim's value fit a note or a refusal.
fn excerpt(value: &str) -> String {
    let text = sanitize_text(value);
    let fitting = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= TEXT_MAX);
    fitting.map(|(_, c)| c).collect()
}

fn subject_of(claims: &ExternalClaims) -> String {
    excerpt(claims.get("sub").and_then(Value::as_str).unwrap_or_default())
}

/// Why a trust refused a token.
struct Cause {
    code: &'static str,
    detail: String,
    claim: Option<String>,
}

impl Cause {
    /// The token's value comes from an unauthenticated caller.
    fn mismatch(claim: &str, expected: &str, found: Option<&Value>) -> Self {
        let found = found.map_or("missing".to_owned(), |value| excerpt(&value.to_string()));
        let detail = format!("the claim {claim} is {found}, not {expected:?}");
        Self { code: "claim_mismatch", detail, claim: Some(claim.to_owned()) }
    }
}

impl From<Problem> for Cause {
    fn from(problem: Problem) -> Self {
        Self { code: problem.code, detail: problem.detail.into_owned(), claim: None }
    }
}

impl From<TokenError> for Cause {
    fn from(error: TokenError) -> Self {
        Self { code: "subject_token_invalid", detail: error.to_string(), claim: None }
    }
}

fn exchange_refused() -> Problem {
    let detail = "the token was not accepted; check the tenant and the trust's name, or ask an \
                  administrator to run `cvlanctl node refusals`";
    Problem::unauthorized("exchange_refused", detail)
}

/// Exchanges a JWT.
pub async fn exchange(
    Call { cx, body: request, .. }: Call<op::AuthExchange>,
) -> Reply<v1::ExchangeResponse> {
    let mut attempt = LoginAttempt::new(LoginMethod::Trust, cx.source);
    let result = try_exchange(&cx, request, &mut attempt).await;
    logins::record(&cx.app, &attempt, result.as_ref().err()).await;
    result
}

async fn try_exchange(
    cx: &CallContext,
    request: v1::ExchangeRequest,
    attempt: &mut LoginAttempt,
) -> Reply<v1::ExchangeResponse> {
    let app = &cx.app;
    let head = app.log.head();
    let tenant = head.state.tenant_find(&request.tenant).ok_or_else(exchange_refused)?;
    attempt.account = Account::unknown_in(&head.state, tenant.record.id);
    let key = find(&head.state, tenant.record.id, &request.trust).ok_or_else(exchange_refused)?;
    attempt.account = Account::of_trust(&head.state, key);

    let terms = key.trust.as_deref().ok_or_else(exchange_refused)?;
    let caller = cx.caller_of(Session {
        principal: Principal::ApiKey(key.clone()),
        sid: String::new(),
        expires_s: 0,
        login_expires_ms: None,
        auth_time: None,
    });
    let jwt = clean_pasted_secret(&request.subject_token);
    let cause = match verify(app, terms, &audience(&head.state, key.tenant), &jwt).await {
        Ok(claims) => match issue(app, &caller, tenant, (key, terms), &claims).await {
            Err(problem) if problem.status.is_client_error() => Cause::from(problem),
            issued => {
                attempt.detail = subject_of(&claims);
                return issued;
            }
        },
        Err(cause) => cause,
    };
    let Cause { code, detail, claim } = cause;
    attempt.concealed_reason = Some(code);
    let refusal = v1::Refusal {
        time: Some(timestamp(now_ms())),
        code: code.to_owned(),
        detail,
        source: caller.source.to_string(),
        member_id: app.member.0,
        trust: Some(key.name.to_string()),
        claim,
        ..v1::Refusal::default()
    };
    app.refusals.add(key.tenant, refusal);
    Err(exchange_refused())
}

async fn verify(
    app: &App,
    terms: &TrustTerms,
    audience: &str,
    jwt: &str,
) -> Result<ExternalClaims, Cause> {
    // A caller who does not know the audience causes no request to the issuer.
    let unverified = unverified_payload(jwt)?;
    for (claim, expected) in [("iss", terms.issuer.as_str()), ("aud", audience)] {
        if !claim_values(unverified.get(claim)).iter().any(|value| value == expected) {
            return Err(Cause::mismatch(claim, expected, unverified.get(claim)));
        }
    }
    // An earlier version may have stored such a trust.
    check_customer_claim(&terms.issuer, &terms.claims).map_err(Problem::from)?;
    let now_s = now_ms() / 1000;
    let claims = if terms.jwks.is_empty() {
        let issuer = app.security.issuers.get(IssuerConfig {
            url: terms.issuer.clone(),
            ca_certificate: terms.ca_certificate.clone(),
            allows_private_addresses: terms.allows_private_addresses,
        });
        match issuer.verify(jwt, audience, now_s, TokenSource::Caller).await {
            Ok(claims) => claims,
            Err(VerifyFailure::Keys(problem)) => return Err(problem.into()),
            Err(VerifyFailure::Token(error)) => return Err(error.into()),
        }
    } else {
        let keys = KeySet::parse(terms.jwks.as_bytes()).ok_or(TokenError::Signature)?;
        keys.verify(jwt, &ExpectedClaims { issuer: &terms.issuer, audience, now_s })?
    };
    for (claim, expected) in &terms.claims {
        let found = claims.get(claim);
        // A list never equals a value, even if it contains it.
        if claim_values(found.filter(|value| !value.is_array())).first() != Some(expected) {
            return Err(Cause::mismatch(claim, expected, found));
        }
    }
    Ok(claims)
}

async fn issue(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    (key, terms): (&ApiKey, &TrustTerms),
    claims: &ExternalClaims,
) -> Result<Output<v1::ExchangeResponse>, Problem> {
    let (output, issued_token_type, token_type) = if terms.cvlan_id.is_empty() {
        let head = app.log.head();
        let token = app.security.auth.issue_for_trust(&head.state, key, now_ms())?;
        (Output::read(&head, token), ACCESS_TOKEN_TYPE, "Bearer")
    } else {
        let request = v1::TokenCreateRequest {
            cvlan: terms.cvlan_id.clone(),
            max_uses: 1,
            expires_in_seconds: ACCESS_LIFETIME_S,
            tags: terms.tags.clone(),
            note: subject_of(claims),
            ephemeral: terms.ephemeral,
            ..v1::TokenCreateRequest::default()
        };
        let created = token::issue(app, caller, tenant, request).await?;
        (created.map(|created| created.secret), REGISTRATION_TOKEN_TYPE, "N_A")
    };
    app.security.auth.api_key_uses.record_use(key.id, now_ms());
    let response = output.map(|access_token| v1::ExchangeResponse {
        access_token,
        issued_token_type: issued_token_type.to_owned(),
        token_type: token_type.to_owned(),
        expires_in: ACCESS_LIFETIME_S as u32,
    });
    Ok(Output { revision: None, ..response })
}
