//! Requests to an ACME server: orders by HTTP-01 (RFC 8555), and renewal information (ARI, RFC 9773).

use crate::base::causes::with_causes;
use crate::base::clock::now_ms;
use crate::base::proxy;
use crate::security::acme::{AcmeAccount, AcmeSettings};
use crate::security::ca::certificates_read;
use bytes::Bytes;
use http::header::RETRY_AFTER;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType,
    Error, HttpClient, Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use reqwest::redirect::Policy;
use reqwest::{Body, Certificate, Client};
use rustls::pki_types::PrivateKeyDer;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

/// Timeout of a single request to the ACME server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of name validation, and separately of certificate issuance.
const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum response size in bytes.
const RESPONSE_MAX: usize = 1 << 20;
/// The longest `Retry-After` that is honoured. No rate limit of Let's Encrypt lasts longer.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval between requests for renewal information, unless the server specifies another (RFC
/// 9773, section 4.3.3).
pub(crate) const ARI_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// One order, or one request for renewal information.
pub(crate) struct AcmeClient<'a> {
    settings: &'a AcmeSettings,
    account: &'a AcmeAccount,
    retry_at_ms: Arc<AtomicU64>,
}

impl<'a> AcmeClient<'a> {
    pub(crate) fn new(settings: &'a AcmeSettings, account: &'a AcmeAccount) -> Self {
        Self { settings, account, retry_at_ms: Arc::default() }
    }

    /// The end of the last response's `Retry-After`, milliseconds since 1970; 0 if it had none.
    pub(crate) fn retry_at_ms(&self) -> u64 {
        self.retry_at_ms.load(Relaxed)
    }

    async fn connect(&self) -> Result<Account, String> {
        let explained = |error: Error| explain(&error, self.settings);
        let http = Https::open(self.settings, self.retry_at_ms.clone())?;
        let key = Key::from_pkcs8_der(self.account.key.clone_key()).map_err(explained)?;
        let key = (key, PrivateKeyDer::Pkcs8(self.account.key.clone_key()));
        let builder = Account::builder_with_http(Box::new(http));
        let created = builder.create_from_key(key, self.settings.directory.clone()).await;
        Ok(created.map_err(explained)?.0)
    }

    /// The suggested renewal window, milliseconds since 1970.
    pub(crate) async fn renewal_window(
        &self,
        certificate: &CertificateIdentifier<'_>,
    ) -> Result<Range<u64>, String> {
        let info = self.connect().await?.renewal_info(certificate).await;
        let window = info.map_err(|error| explain(&error, self.settings))?.0.suggested_window;
        let [start, end] = [window.start, window.end].map(|time| {
            u64::try_from(time.unix_timestamp()).unwrap_or_default().saturating_mul(1000)
        });
        if start < end { Ok(start..end) } else { Err("its renewal window is empty".to_owned()) }
    }

    /// A new certificate, PEM with its chain, and its key. An error names the cause and the remedy.
    pub(crate) async fn order(
        &self,
        replaces: Option<CertificateIdentifier<'_>>,
    ) -> Result<(KeyPair, String), String> {
        let explained = |error: Error| explain(&error, self.settings);
        let account = self.connect().await?;
        if let Some(contact) = &self.settings.contact {
            account.update_contacts(&[contact]).await.map_err(explained)?;
        }
        let mut order = self.new_order(&account, replaces).await.map_err(explained)?;
        if order.state().status == OrderStatus::Pending {
            validate_names(&mut order).await.map_err(explained)?;
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|e| e.to_string())?;
        let mut params =
            CertificateParams::new(self.settings.names.clone()).map_err(|e| e.to_string())?;
        params.distinguished_name = DistinguishedName::new();
        let csr = params.serialize_request(&key).map_err(|e| e.to_string())?;
        order.finalize_csr(csr.der()).await.map_err(explained)?;
        let retry_policy = RetryPolicy::new().timeout(ORDER_TIMEOUT);
        let certificate = order.poll_certificate(&retry_policy).await.map_err(explained)?;
        Ok((key, certificate))
    }

    async fn new_order(
        &self,
        account: &Account,
        replaces: Option<CertificateIdentifier<'_>>,
    ) -> Result<Order, Error> {
        let names: Vec<_> = self.settings.names.iter().cloned().map(Identifier::Dns).collect();
        if let Some(replaces) = replaces {
            match account.new_order(&NewOrder::new(&names).replaces(replaces)).await {
                // The server may lack ARI, or the certificate may already be replaced or belong to
                // an earlier account.
                Err(error) if !is_rate_limit(&error) && self.retry_at_ms() <= now_ms() => {
                    tracing::debug!(%error, "ordering without `replaces`");
                }
                result => return result,
            }
        }
        account.new_order(&NewOrder::new(&names)).await
    }
}

fn is_rate_limit(error: &Error) -> bool {
    matches!(error, Error::Api(problem) if problem.r#type.as_deref().is_some_and(|kind| kind.ends_with(":rateLimited")))
}

/// Has the ACME server validate all names.
async fn validate_names(order: &mut Order) -> Result<(), Error> {
    let mut names = order.authorizations();
    while let Some(name) = names.next().await {
        let mut name = name?;
        if name.status == AuthorizationStatus::Pending {
            let challenge = name.challenge(ChallengeType::Http01);
            challenge.ok_or(Error::Unsupported("HTTP-01"))?.set_ready().await?;
        }
    }
    let status = order.poll_ready(&RetryPolicy::new().timeout(ORDER_TIMEOUT)).await;
    if matches!(status, Ok(OrderStatus::Ready)) {
        return Ok(());
    }
    // The order only reports failure; the cause is in its challenges.
    let mut names = order.authorizations();
    while let Some(name) = names.next().await {
        let mut name = name?;
        let challenges = &name.refresh().await?.challenges;
        if let Some(cause) = challenges.iter().find_map(|challenge| challenge.error.clone()) {
            return Err(cause.into());
        }
    }
    status.and(Err(Error::Str("the server gave no reason for rejecting the names")))
}

/// The cause and the remedy of a failure, on one line.
fn explain(error: &Error, settings: &AcmeSettings) -> String {
    let names = settings.names.join(", ");
    let (cause, remedy) = match error {
        Error::Api(problem) => {
            let kind = problem.r#type.as_deref().unwrap_or_default();
            let kind = kind.rsplit(':').next().unwrap_or_default();
            let remedy = match kind {
                "connection" | "dns" | "unauthorized" | "incorrectResponse" | "tls" => format!(
                    "http://{}/ must be reachable from the ACME server and forward to the \
                     controllers' --acme-listen ({})",
                    settings.names.first().map_or("", String::as_str),
                    settings.listen
                ),
                "rejectedIdentifier" | "caa" => {
                    format!("check --acme-domain, and the CAA records of {names}")
                }
                "invalidContact" | "unsupportedContact" => "check --acme-contact".to_owned(),
                "externalAccountRequired" => {
                    "this server requires external account binding, which CVLAN does not support; use another --acme-directory".to_owned()
                }
                "rateLimited" => "wait until the server allows another attempt".to_owned(),
                _ => "see the log of the ACME server".to_owned(),
            };
            (problem.detail.clone().unwrap_or_else(|| kind.to_owned()), remedy)
        }
        Error::Json(_) => {
            ("the response is not valid ACME".to_owned(), "check --acme-directory".to_owned())
        }
        Error::Other(source) => {
            let cause = with_causes(&**source);
            let remedy = match cause.contains("certificate") {
                true => "pass the PEM file of the server's certificate authority with --acme-ca"
                    .to_owned(),
                false => format!(
                    "check --acme-directory, and whether this controller can connect to it{}",
                    proxy::remedy()
                ),
            };
            (cause, remedy)
        }
        other => (other.to_string(), "see the log of the ACME server".to_owned()),
    };
    let cause = cause.split_whitespace().collect::<Vec<_>>().join(" ");
    format!("{}; {remedy}", cause.trim_end_matches('.'))
}

/// Reads `Retry-After`: seconds or a date (RFC 9110, section 10.2.3).
fn parse_retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let value = value.trim();
    let delay = match !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Duration::from_secs(value.parse().unwrap_or(u64::MAX)),
        false => httpdate::parse_http_date(value).ok()?.duration_since(now).unwrap_or_default(),
    };
    Some(delay.min(RETRY_AFTER_MAX))
}

/// The HTTP client for instant-acme, whose errors lack the response's `Retry-After`.
struct Https {
    client: Client,
    retry_at_ms: Arc<AtomicU64>,
}

impl Https {
    fn open(settings: &AcmeSettings, retry_at_ms: Arc<AtomicU64>) -> Result<Self, String> {
        let mut builder = proxy::client_builder()?.https_only(true).timeout(REQUEST_TIMEOUT);
        if let Some(file) = &settings.ca {
            let trusted = certificates_read(file).map_err(|e| format!("--acme-ca: {e}"))?;
            let trusted = trusted.iter().map(|der| Certificate::from_der(der));
            let trusted: Vec<_> = trusted.collect::<Result<_, _>>().map_err(|e| e.to_string())?;
            builder = builder.tls_certs_only(trusted);
        }
        let client = builder.redirect(Policy::limited(3)).build();
        Ok(Self { client: client.map_err(|e| with_causes(&e))?, retry_at_ms })
    }
}

impl HttpClient for Https {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (client, retry_at_ms) = (self.client.clone(), self.retry_at_ms.clone());
        Box::pin(async move {
            let failed = |error: reqwest::Error| Error::Other(Box::new(error));
            let is_get = request.method() == http::Method::GET;
            let request = request.map(Body::wrap);
            let request = reqwest::Request::try_from(request).map_err(failed)?;
            let mut response = client.execute(request).await.map_err(failed)?;
            let mut body = Vec::new();
            while let Some(chunk) = response.chunk().await.map_err(failed)? {
                body.extend_from_slice(&chunk);
                if body.len() > RESPONSE_MAX {
                    return Err(Error::Str("a response of at most 1 MiB"));
                }
            }
            let (mut parts, _) = http::Response::from(response).into_parts();
            let header = parts.headers.remove(RETRY_AFTER);
            let delay =
                header.and_then(|value| parse_retry_after(value.to_str().ok()?, SystemTime::now()));
            retry_at_ms
                .store(delay.map_or(0, |delay| now_ms() + delay.as_millis() as u64), Relaxed);
            // instant-acme overflows on a huge value, and discards renewal information without this header.
            if let Some(delay) = delay.or(is_get.then_some(ARI_INTERVAL)) {
                parts.headers.insert(RETRY_AFTER, delay.as_secs().into());
            }
            Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) })
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::security::acme::INITIAL_RETRY_DELAY;
    use crate::service::maintenance::certificates::acme_client::*;

    #[test]
    fn a_failure_names_its_cause_and_its_remedy() {
        let settings = AcmeSettings {
            names: vec!["vpn.example".to_owned()],
            directory: "https://ca.example/directory".to_owned(),
            contact: None,
            ca: None,
            listen: ([0, 0, 0, 0], 80).into(),
            initial_retry_delay: INITIAL_RETRY_DELAY,
        };
        let refusal = |kind: &str| {
            let kind = format!("urn:ietf:params:acme:error:{kind}");
            let problem = serde_json::json!({"type": kind, "detail": "no\nway.", "status": 400});
            Error::Api(serde_json::from_value(problem).unwrap())
        };
        for (error, remedy) in [
            (
                refusal("connection"),
                "http://vpn.example/ must be reachable from the ACME server and forward to the \
                 controllers' --acme-listen",
            ),
            (refusal("caa"), "CAA records of vpn.example"),
            (refusal("invalidContact"), "--acme-contact"),
            (refusal("externalAccountRequired"), "another --acme-directory"),
            (refusal("rateLimited"), "wait"),
            (refusal("serverInternal"), "the log of the ACME server"),
        ] {
            let message = explain(&error, &settings);
            assert!(message.starts_with("no way; ") && message.contains(remedy), "{message}");
        }
        let broken = serde_json::from_str::<u8>("<html>").unwrap_err();
        assert!(explain(&Error::Json(broken), &settings).contains("check --acme-directory"));
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_and_bounded() {
        let now = httpdate::parse_http_date("Thu, 01 Jan 2026 00:00:00 GMT").unwrap();
        let week_s = RETRY_AFTER_MAX.as_secs();
        for (value, seconds) in [
            (" 122400 ", Some(122_400)),
            ("Fri, 02 Jan 2026 10:00:00 GMT", Some(122_400)),
            ("Wed, 31 Dec 2025 00:00:00 GMT", Some(0)),
            ("99999999999999999999999", Some(week_s)),
            ("Fri, 01 Jan 2027 00:00:00 GMT", Some(week_s)),
            ("-1", None),
            ("", None),
        ] {
            assert_eq!(parse_retry_after(value, now), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
