//! The first step of a login: selects the provider, and builds the authorization request.

use crate::service::resources::oidc::client::{REACHABLE_MAX_AGE, issuer_of};
use crate::service::resources::oidc::sealed::{Validity, challenge_of, random_text, seal};
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::provider::Provider;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::security::cluster_keys::purpose;
use cvlan_runtime::security::oidc::issuer::parse_endpoint;
use cvlan_runtime::service::App;
use cvlan_runtime::service::app::list::Params;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU16;
use std::sync::Arc;

/// Time for the user to log in at the provider, in seconds.
pub const LOGIN_LIFETIME_S: u64 = 10 * 60;
/// Maximum length of a loopback client's `state`.
const CLIENT_STATE_MAX: usize = 128;
/// The `max_age` of a fresh login, in seconds. It obliges the provider to report `auth_time`.
const FRESH_MAX_AGE_S: u32 = 30;
/// Length of a SHA-256 hash in base64url.
const CHALLENGE_LENGTH: usize = 43;

/// Where the browser takes the grant. The client cannot name any other host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnTo {
    Ui,
    /// The user copies it from a page.
    Paste,
    /// A program on the browser's machine (RFC 8252, section 7.3).
    Loopback {
        port: NonZeroU16,
        state: String,
    },
}

/// The client's parameters of /auth/start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StartRequest {
    pub(super) challenge: String,
    pub(super) return_to: ReturnTo,
    pub(super) utc_offset_minutes: i32,
    /// The provider's own session must not replace an authentication.
    #[serde(skip)]
    is_fresh: bool,
}

impl StartRequest {
    pub fn parse(query: &Params) -> Result<Self, Problem> {
        let invalid = |detail: &'static str| Problem::invalid("query_invalid", detail);
        let text = |name| query.get(name).unwrap_or_default().to_owned();
        let is_base64url =
            |text: &str| text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
        let (challenge, state) = (text("challenge"), text("state"));
        if challenge.len() != CHALLENGE_LENGTH || !is_base64url(&challenge) {
            return Err(invalid("challenge must be the SHA-256 of a verifier, in base64url"));
        }
        if state.len() > CLIENT_STATE_MAX || !is_base64url(&state) {
            return Err(invalid("state must be at most 128 characters of base64url"));
        }
        let return_to = match text("return").as_str() {
            "ui" => ReturnTo::Ui,
            "paste" => ReturnTo::Paste,
            port => {
                let port =
                    port.parse().map_err(|_| invalid("return must be ui, paste or a port"))?;
                ReturnTo::Loopback { port, state }
            }
        };
        let utc_offset_minutes = query.get("utcOffset").map_or(Ok(0), str::parse);
        let utc_offset_minutes =
            utc_offset_minutes.map_err(|_| invalid("utcOffset must be minutes east of UTC"))?;
        Ok(Self { challenge, return_to, utc_offset_minutes, is_fresh: query.flag("fresh")? })
    }
}

/// The content of the login cookie.
#[derive(Serialize, Deserialize)]
pub(super) struct PendingLogin {
    pub validity: Validity,
    pub state: String,
    pub nonce: String,
    /// For the provider. The client's verifier is another value, which only the client knows.
    pub code_verifier: String,
    pub request: StartRequest,
}

/// An authorization request, and the cookie that binds it to the browser.
pub struct Authorization {
    pub url: String,
    pub state: String,
    pub cookie: String,
}

/// An empty slug selects the global providers. An unknown tenant has none.
fn providers_of<'s>(state: &'s State, slug: &str) -> Vec<&'s Arc<Provider>> {
    let tenant = match slug {
        "" => Some(TenantId::default()),
        slug => state.tenant_find(slug).map(|tenant| tenant.record.id),
    };
    let mut providers: Vec<_> = tenant.into_iter().flat_map(|id| state.providers_of(id)).collect();
    providers.sort_by(|a, b| a.name.cmp(&b.name));
    providers
}

/// The caller is anonymous, so a cluster with several tenants names only the one that its operator chose.
fn default_tenant(state: &State, login_tenant: Option<&str>) -> Option<String> {
    if let Some(slug) = login_tenant {
        return Some(slug.to_owned());
    }

    let only = &state.tenants.values().next().filter(|_| state.tenants.len() == 1)?.record;
    state.providers_of(only.id).next().map(|_| only.slug.to_string())
}

pub fn list_providers(
    state: &State,
    query: &Params,
    login_tenant: Option<&str>,
) -> v1::LoginProviderList {
    let tenant = query.get("tenant").unwrap_or_default();
    let item = |provider: &Arc<Provider>| {
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("tenant", tenant)
            .append_pair("provider", &provider.name)
            .finish();
        let start_url = format!("{}/api/v1/auth/start?{query}", provider.web_url);
        v1::LoginProvider { name: provider.name.to_string(), start_url }
    };
    v1::LoginProviderList {
        items: providers_of(state, tenant).into_iter().map(item).collect(),
        default_tenant: default_tenant(state, login_tenant).filter(|_| tenant.is_empty()),
    }
}

/// Returns the named provider, or else the tenant's only one.
pub fn select_provider(state: &State, query: &Params) -> Result<Arc<Provider>, Problem> {
    let mut providers = providers_of(state, query.get("tenant").unwrap_or_default());
    providers.retain(|provider| query.get("provider").is_none_or(|name| *provider.name == *name));
    match providers.as_slice() {
        [only] => Ok(Arc::clone(only)),
        [] => Err(Problem::not_found(
            "provider_not_found",
            "there is no such identity provider; check the names of the tenant and the provider",
        )),
        several => {
            let names: Vec<_> = several.iter().map(|provider| &*provider.name).collect();
            let detail =
                format!("choose an identity provider with --provider: {}", names.join(", "));
            Err(Problem::invalid("provider_ambiguous", detail))
        }
    }
}

/// Builds the authorization request (Core 1.0, section 3.1.2.1).
pub async fn authorize(
    app: &App,
    provider: &Provider,
    request: StartRequest,
) -> Result<Authorization, Problem> {
    // A recent document, so that an outage is reported here and not by the browser.
    let discovery = issuer_of(app, provider).discover(REACHABLE_MAX_AGE).await?;
    let endpoint = discovery.authorization_endpoint.as_deref();
    let mut url = parse_endpoint("authorization_endpoint", endpoint)?;
    let login = PendingLogin {
        validity: Validity::new(provider, LOGIN_LIFETIME_S),
        state: random_text(),
        nonce: random_text(),
        code_verifier: random_text(),
        request,
    };
    url.query_pairs_mut()
        .append_pair("response_type", "code")
        .append_pair("client_id", &provider.client_id)
        .append_pair("redirect_uri", &provider.redirect_uri())
        .append_pair("scope", &provider.scopes.join(" "))
        .append_pair("state", &login.state)
        .append_pair("nonce", &login.nonce)
        .append_pair("code_challenge", &challenge_of(&login.code_verifier))
        .append_pair("code_challenge_method", "S256");
    // Some providers loop on max_age=0.
    if login.request.is_fresh {
        url.query_pairs_mut()
            .append_pair("prompt", "login")
            .append_pair("max_age", &FRESH_MAX_AGE_S.to_string());
    } else if provider.max_age_s > 0 {
        url.query_pairs_mut().append_pair("max_age", &provider.max_age_s.to_string());
    }
    let cookie = seal(app, purpose::LOGIN_COOKIE, &login)?;
    Ok(Authorization { url: url.into(), state: login.state, cookie })
}
