//! Each issuer's discovery document (OpenID Connect Discovery 1.0) and signing keys, fetched on first use.

use crate::base::problem::Problem;
use crate::security::auth::external_jwt::{ExpectedClaims, ExternalClaims, KeySet, TokenError};
use crate::security::oidc::cached::Cached;
use crate::security::oidc::fetch::{Fetcher, IssuerConfig, REQUESTS_MAX, response_invalid};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use url::Url;

/// Maximum number of cached issuers. When full, the idle ones are evicted.
const ISSUERS_MAX: usize = 1024;
/// Maximum age of a cached document. A key that the issuer has withdrawn is accepted for at most this time.
pub const DOCUMENT_MAX_AGE: Duration = Duration::from_secs(15 * 60);
/// Minimum interval between the key fetches that unauthenticated callers can cause.
const REFETCH_INTERVAL: Duration = Duration::from_secs(10);

/// The part of a discovery document that the controller uses. CI systems publish only the first two fields.
#[derive(Debug, Deserialize)]
pub struct Discovery {
    issuer: String,
    jwks_uri: String,
    pub authorization_endpoint: Option<String>,
    pub token_endpoint: Option<String>,
    pub userinfo_endpoint: Option<String>,
    pub token_endpoint_auth_methods_supported: Option<Vec<String>>,
    pub authorization_response_iss_parameter_supported: Option<bool>,
}

/// Parses the URL in the field `name` of a discovery document.
pub fn parse_endpoint(name: &str, url: Option<&str>) -> Result<Url, Problem> {
    let url = url.and_then(|url| Url::parse(url).ok());
    url.filter(|url| matches!(url.scheme(), "https" | "http")).ok_or_else(|| {
        response_invalid(format!(
            "the issuer's discovery document has no valid {name}; check the issuer's URL"
        ))
    })
}

/// Who supplied a token. This decides how soon an unknown key causes another fetch of the key set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// The issuer's token endpoint: immediately.
    Issuer,
    /// An unauthenticated caller: at most every 10 s.
    Caller,
}

/// Why [`Issuer::verify`] failed.
#[derive(Clone, Debug, PartialEq)]
pub enum VerifyFailure {
    /// The issuer's keys are not available.
    Keys(Problem),
    Token(TokenError),
}

/// The cache of all issuers.
pub struct Issuers {
    by_config: Mutex<HashMap<IssuerConfig, Arc<Issuer>>>,
    slots: Arc<Semaphore>,
}

impl Default for Issuers {
    fn default() -> Self {
        Self { by_config: Mutex::default(), slots: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }
}

impl Issuers {
    /// `config` must come from the replicated state, never from a token.
    pub fn get(&self, config: IssuerConfig) -> Arc<Issuer> {
        let mut issuers = self.by_config.lock();
        if issuers.len() >= ISSUERS_MAX && !issuers.contains_key(&config) {
            issuers.retain(|_, issuer| Arc::strong_count(issuer) > 1);
        }
        let issuer = issuers.entry(config).or_insert_with_key(|config| {
            Arc::new(Issuer {
                fetcher: Arc::new(Fetcher::new(config.clone(), self.slots.clone())),
                discovery: Cached::default(),
                keys: Cached::default(),
            })
        });
        issuer.clone()
    }
}

/// One issuer's client and cached documents.
pub struct Issuer {
    pub fetcher: Arc<Fetcher>,
    discovery: Cached<Discovery>,
    keys: Cached<KeySet>,
}

impl Issuer {
    /// Returns the discovery document, and fetches it if the cached one is older than `max_age`.
    pub async fn discover(&self, max_age: Duration) -> Result<Arc<Discovery>, Problem> {
        match self.discovery.get(max_age) {
            Some(discovery) => Ok(discovery),
            None => {
                self.discovery.refresh(Duration::ZERO, fetch_discovery(self.fetcher.clone())).await
            }
        }
    }

    /// Verifies a token's signature, `iss`, `aud`, and its validity at `now_s`.
    pub async fn verify(
        self: &Arc<Self>,
        token: &str,
        audience: &str,
        now_s: u64,
        source: TokenSource,
    ) -> Result<ExternalClaims, VerifyFailure> {
        let expected = ExpectedClaims { issuer: &self.fetcher.config.url, audience, now_s };
        match self.keys.get(DOCUMENT_MAX_AGE).map(|keys| keys.verify(token, &expected)) {
            None | Some(Err(TokenError::Signature)) => {}
            Some(result) => return result.map_err(VerifyFailure::Token),
        }
        let min_interval = match source {
            TokenSource::Issuer => Duration::ZERO,
            TokenSource::Caller => REFETCH_INTERVAL,
        };
        let keys = self.keys.refresh(min_interval, self.clone().fetch_keys()).await;
        keys.map_err(VerifyFailure::Keys)?.verify(token, &expected).map_err(VerifyFailure::Token)
    }

    async fn fetch_keys(self: Arc<Self>) -> Result<KeySet, Problem> {
        let discovery = self.discover(DOCUMENT_MAX_AGE).await?;
        let url = parse_endpoint("jwks_uri", Some(&discovery.jwks_uri))?;
        KeySet::parse(&self.fetcher.get(&url).await?).ok_or_else(|| {
            response_invalid(format!(
                "{url} contains no supported signing key; the issuer must publish an RSA, P-256, \
                 P-384 or Ed25519 key"
            ))
        })
    }
}

async fn fetch_discovery(fetcher: Arc<Fetcher>) -> Result<Discovery, Problem> {
    let issuer = &fetcher.config.url;
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let url = Url::parse(&url)
        .map_err(|e| response_invalid(format!("the issuer {issuer:?} is not a URL: {e}")))?;
    let discovery: Discovery = serde_json::from_slice(&fetcher.get(&url).await?).map_err(|_| {
        response_invalid(format!("{url} is not a discovery document; check the issuer's URL"))
    })?;
    if discovery.issuer != *issuer {
        let named: String = discovery.issuer.chars().take(200).collect();
        return Err(response_invalid(format!(
            "the discovery document names the issuer {named:?}, not {issuer:?}; configure exactly that value"
        )));
    }
    Ok(discovery)
}
