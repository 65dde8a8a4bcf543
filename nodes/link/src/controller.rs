//! The agents' HTTP client for controllers: one request per connection, and the upgrade to a sync
//! stream.

use crate::https::{HttpsClient, HttpsOptions, RequestError, read_body};
use crate::proxy::{self, Proxy};
use crate::store::LeftEpochs;
use cvlan_base::id::Epoch;
use cvlan_base::sync::{FEATURES, SUPPORTED_FEATURES};
use parking_lot::Mutex;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Upgraded, header};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;
use uuid::Uuid;

/// Maximum response size. The largest is a registration with its first map.
const BODY_MAX: usize = 4 << 20;
/// Response timeout, once the connection is established.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum length kept of a problem's code or detail.
const TEXT_MAX: usize = 512;

/// The header in which a vrouter names the node that it acts for.
const NODE: &str = "cvlan-node";
/// The header in which a controller names its epoch.
const EPOCH: &str = "cvlan-epoch";

/// Connections are not reused, so that each new one presents the latest certificate.
const OPTIONS: HttpsOptions = HttpsOptions {
    user_agent: concat!("cvlan/", env!("CARGO_PKG_VERSION")),
    connect_timeout: Duration::from_secs(5),
    idle_connections_max: 0,
};

/// Error codes with which a controller reports a deleted or disabled node.
pub(crate) const DELETED: &str = "node_deleted";
pub(crate) const DISABLED: &str = "node_disabled";
/// Sent by a controller in an epoch that the machine has not seen, such as after a restore. The
/// node is missing, but was not necessarily deleted.
pub(crate) const UNKNOWN: &str = "node_unknown";
/// Another stream of this node is open: another machine has a copy of its state.
pub(crate) const SUPERSEDED: &str = "superseded";
const CERTIFICATE_EXPIRED: &str = "certificate_expired";

/// The URL of a controller's agent listener: `https://HOST[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerUrl {
    host: String,
    port: u16,
}

impl FromStr for ControllerUrl {
    type Err = ControllerError;

    fn from_str(text: &str) -> Result<Self, ControllerError> {
        let bad = || ControllerError::Url(text.chars().take(TEXT_MAX).collect());
        let uri: http::Uri = text.parse().map_err(|_| bad())?;
        let authority = uri.authority().ok_or_else(bad)?;
        let plain = matches!(uri.path(), "" | "/")
            && uri.query().is_none()
            && !authority.as_str().contains('@');
        if uri.scheme_str() != Some("https") || !plain {
            return Err(bad());
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        ServerName::try_from(host.as_str()).map_err(|_| bad())?;
        Ok(Self { host, port: authority.port_u16().unwrap_or(443) })
    }
}

impl fmt::Display for ControllerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.authority())
    }
}

impl ControllerUrl {
    /// Returns the host name or address, and the port.
    pub fn host(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// Why a request to a controller failed.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    /// The URL is invalid.
    #[error("{0:?} is not a valid controller URL: expected https://HOST[:PORT]")]
    Url(String),
    /// The connection could not be established.
    #[error("{0}")]
    Unreachable(String),
    /// The server is not the expected controller.
    #[error("{what}")]
    Untrusted {
        /// Stable, snake_case.
        code: &'static str,
        /// What is wrong with its certificate, and what to do.
        what: String,
    },
    /// The connection broke.
    #[error("{0}")]
    Broken(String),
    #[error("the request timed out")]
    Timeout,
    /// The response is malformed.
    #[error("{0}")]
    InvalidResponse(String),
    /// The controller rejected the request (RFC 9457).
    #[error("{detail} ({code}, {status})")]
    Problem {
        /// HTTP status.
        status: u16,
        /// Stable, snake_case.
        code: String,
        /// What happened and what to do.
        detail: String,
    },
}

impl ControllerError {
    /// Returns the stable error code; the controller's own if it sent one.
    pub fn code(&self) -> &str {
        match self {
            ControllerError::Url(_) => "url_invalid",
            ControllerError::Unreachable(_) => "door_unreachable",
            ControllerError::Untrusted { code, .. } => code,
            ControllerError::Broken(_) => "door_http",
            ControllerError::Timeout => "door_timeout",
            ControllerError::InvalidResponse(_) => "door_answer",
            ControllerError::Problem { code, .. } => code,
        }
    }

    /// Returns the code and detail if the controller reports that the node is deleted, disabled,
    /// unknown, or syncing elsewhere.
    pub(crate) fn refusal(&self) -> Option<(String, String)> {
        let ControllerError::Problem { code, detail, .. } = self else { return None };
        matches!(code.as_str(), DELETED | DISABLED | UNKNOWN | SUPERSEDED)
            .then(|| (code.clone(), detail.clone()))
    }

    /// Returns true if a retry cannot help, because the controller understood and rejected the
    /// request.
    pub fn is_final(&self) -> bool {
        match self {
            ControllerError::Problem { status, code, .. } => {
                (400..500).contains(status)
                    && !matches!(status, 408 | 425 | 429)
                    && code != CERTIFICATE_EXPIRED
            }
            ControllerError::Url(_)
            | ControllerError::Unreachable(_)
            | ControllerError::Untrusted { .. }
            | ControllerError::Broken(_)
            | ControllerError::Timeout
            | ControllerError::InvalidResponse(_) => false,
        }
    }

    fn from_request_error(url: &ControllerUrl, error: RequestError) -> Self {
        let untrusted = |code, what| Self::Untrusted { code, what };
        match error {
            RequestError::UnknownCa => untrusted(
                "ca_pin_mismatch",
                format!(
                    "{url} does not present a certificate from the pinned CA: either another \
                     server is responding there, or the controller has a new CA, in which case \
                     this machine must enrol again with a new token"
                ),
            ),
            RequestError::NameMismatch(_) => untrusted(
                "name_mismatch",
                format!(
                    "the certificate of {url} is not valid for that name: set the controller's \
                     name with --advertise-node"
                ),
            ),
            RequestError::Tls(why) => {
                untrusted("tls", format!("TLS handshake with {url} failed: {why}"))
            }
            RequestError::Unreachable(why) => Self::Unreachable(why),
            RequestError::Broken(why) => Self::Broken(why),
            RequestError::Timeout { .. } => Self::Timeout,
            RequestError::TooLong(_) => Self::InvalidResponse(error.to_string()),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Problem {
    code: String,
    title: String,
    detail: String,
}

/// A client for controllers. All clones share one TLS configuration.
#[derive(Clone)]
pub struct ControllerClient {
    https: Arc<Mutex<HttpsClient>>,
    proxy: Option<Proxy>,
    quiet: bool,
    /// The gateway's node that a vrouter acts for.
    node: Option<Uuid>,
    left_epochs: LeftEpochs,
    /// Why the last controller that named its epoch was refused.
    epoch_refusal: Arc<Mutex<Option<String>>>,
    /// Notified when a controller reports that the certificate has expired.
    pub(crate) expired: Arc<Notify>,
    renewal_refusal: Arc<Mutex<Option<String>>>,
}

/// A connection that was upgraded to a byte stream.
pub type Stream = Upgraded;

/// The local and remote addresses of a connection, if known.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionAddrs {
    /// This machine's address.
    pub own: Option<IpAddr>,
    /// The controller's address. Behind a proxy, it is only known if the URL contains it.
    pub controller: Option<SocketAddr>,
}

impl ControllerClient {
    /// Creates a client with the trust roots and identity of `tls`, using the process-wide proxy.
    pub fn new(tls: &ClientConfig) -> Result<Self, RequestError> {
        Self::with(tls, proxy::process_proxy().cloned(), false)
    }

    /// Like `new`, for streams whose protocol detects dead peers itself. An idle connection then
    /// carries only that protocol's keepalives.
    pub fn quiet(tls: &ClientConfig) -> Result<Self, RequestError> {
        Self::with(tls, proxy::process_proxy().cloned(), true)
    }

    /// Returns a clone of a vrouter's client that acts for one of its gateways.
    pub fn for_gateway(&self, node: Uuid) -> Self {
        Self { node: Some(node), ..self.clone() }
    }

    /// Returns a client that refuses every response from these epochs, including errors.
    pub fn refusing(self, left_epochs: LeftEpochs) -> Self {
        Self { left_epochs, ..self }
    }

    /// Fails if this agent has left the epoch of the controller that has just responded at `url`.
    pub fn check_epoch(&self, url: &ControllerUrl, epoch: Epoch) -> Result<(), ControllerError> {
        let Some(left_ms) = self.left_epochs.replacement_of(epoch).map(Epoch::time_ms) else {
            *self.epoch_refusal.lock() = None;
            return Ok(());
        };
        let host = self.https().avoid(&url.host.to_ascii_lowercase());
        let host = host.map_or_else(|| url.host.clone(), |address| address.to_string());
        let what = format!(
            "refusing the controller at {host}, because a restore or a forced new cluster has \
             replaced it; switch it off. To use it again instead, as the only cluster member, run \
             `sudo cvlan-api reclaim {epoch}@{left_ms}` on its host"
        );
        *self.epoch_refusal.lock() = Some(what.clone());
        Err(ControllerError::Untrusted { code: "epoch_left", what })
    }

    /// Completes an error for a status, in which an unreachable controller must not hide a refused one.
    pub fn with_epoch_refusal(&self, error: String) -> String {
        match &*self.epoch_refusal.lock() {
            Some(refusal) if *refusal != error => format!("{error}; earlier: {refusal}"),
            Some(_) | None => error,
        }
    }

    pub(crate) fn with(
        tls: &ClientConfig,
        proxy: Option<Proxy>,
        quiet: bool,
    ) -> Result<Self, RequestError> {
        let https = HttpsClient::for_agent(tls, OPTIONS, proxy.clone(), quiet)?;
        Ok(Self {
            https: Arc::new(Mutex::new(https)),
            proxy,
            quiet,
            node: None,
            left_epochs: LeftEpochs::default(),
            epoch_refusal: Arc::default(),
            expired: Arc::default(),
            renewal_refusal: Arc::default(),
        })
    }

    /// Replaces the trust roots and identity for new connections. TLS sessions of the old identity
    /// are not resumed.
    pub fn set_tls(&self, tls: &ClientConfig) -> Result<(), RequestError> {
        let https = HttpsClient::for_agent(tls, OPTIONS, self.proxy.clone(), self.quiet)?;
        *self.https.lock() = https;
        Ok(())
    }

    /// Why a controller refused the latest renewal of the certificate, with the remedy.
    pub fn renewal_refusal(&self) -> Option<String> {
        self.renewal_refusal.lock().clone()
    }

    pub(crate) fn set_renewal_refusal(&self, refusal: Option<String>) {
        *self.renewal_refusal.lock() = refusal;
    }

    fn https(&self) -> HttpsClient {
        self.https.lock().clone()
    }

    /// Sends a GET and parses the JSON response.
    pub async fn get<A: DeserializeOwned>(
        &self,
        url: &ControllerUrl,
        path: &str,
    ) -> Result<A, ControllerError> {
        self.get_with_timeout(url, path, RESPONSE_TIMEOUT).await
    }

    /// Like `get`, with a response timeout of `within`.
    pub async fn get_with_timeout<A: DeserializeOwned>(
        &self,
        url: &ControllerUrl,
        path: &str,
        within: Duration,
    ) -> Result<A, ControllerError> {
        let response = self.send(url, Method::GET, path, within, |request| request).await?;
        self.parse(url, response, BODY_MAX).await
    }

    /// Sends a JSON POST and parses the JSON response.
    pub async fn post<A: DeserializeOwned>(
        &self,
        url: &ControllerUrl,
        path: &str,
        body: Vec<u8>,
    ) -> Result<A, ControllerError> {
        self.post_with_limits(url, path, (body, Vec::new()), RESPONSE_TIMEOUT, BODY_MAX).await
    }

    /// Like `post`, with a response timeout of `within` and a size limit of `bytes_max`. `headers`
    /// override the defaults.
    pub(crate) async fn post_with_limits<A: DeserializeOwned>(
        &self,
        url: &ControllerUrl,
        path: &str,
        (body, headers): (Vec<u8>, Vec<(&'static str, String)>),
        within: Duration,
        bytes_max: usize,
    ) -> Result<A, ControllerError> {
        let with_body = |request: RequestBuilder| {
            let request = request.header(header::CONTENT_TYPE, "application/json").body(body);
            let headers = headers.into_iter().filter_map(|(name, value)| {
                Some((
                    header::HeaderName::from_static(name),
                    header::HeaderValue::try_from(value).ok()?,
                ))
            });
            request.headers(headers.collect())
        };
        let response = self.send(url, Method::POST, path, within, with_body).await?;
        self.parse(url, response, bytes_max).await
    }

    /// Sends a POST whose only successful response is 204.
    pub async fn post_bytes(
        &self,
        url: &ControllerUrl,
        path: &str,
        content_type: &'static str,
        body: Vec<u8>,
    ) -> Result<(), ControllerError> {
        let with_body =
            |request: RequestBuilder| request.header(header::CONTENT_TYPE, content_type).body(body);
        let response = self.send(url, Method::POST, path, RESPONSE_TIMEOUT, with_body).await?;
        let status = response.status();
        if status == StatusCode::NO_CONTENT {
            return Ok(());
        }
        self.parse::<serde::de::IgnoredAny>(url, response, BODY_MAX).await?;
        Err(ControllerError::InvalidResponse(format!("expected status 204, got {status}")))
    }

    /// GET with an upgrade to `protocol` (RFC 9110 §7.8).
    pub async fn upgrade(
        &self,
        url: &ControllerUrl,
        path: &str,
        protocol: &'static str,
    ) -> Result<Stream, ControllerError> {
        self.upgrade_at(url, path, protocol).await.map(|(stream, _)| stream)
    }

    /// Like `upgrade`, but also returns the addresses of both ends.
    pub async fn upgrade_at(
        &self,
        url: &ControllerUrl,
        path: &str,
        protocol: &'static str,
    ) -> Result<(Stream, ConnectionAddrs), ControllerError> {
        let with_upgrade = |request: RequestBuilder| {
            request.header(header::CONNECTION, "upgrade").header(header::UPGRADE, protocol)
        };
        let response = self.send(url, Method::GET, path, RESPONSE_TIMEOUT, with_upgrade).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            self.parse::<serde::de::IgnoredAny>(url, response, BODY_MAX).await?;
            return Err(ControllerError::InvalidResponse(
                "the controller did not upgrade the connection".to_owned(),
            ));
        }
        let https = self.https();
        let (own, controller) = (https.own_address_of(&response), https.address_of(&response));
        let stream = response.upgrade().await;
        let stream = stream.map_err(|error| ControllerError::Broken(error.to_string()))?;
        Ok((stream, ConnectionAddrs { own, controller }))
    }

    /// Resolves a controller's addresses. Returns none if a proxy resolves the name.
    pub async fn addresses(&self, url: &ControllerUrl) -> Vec<SocketAddr> {
        match url.to_string().parse() {
            Ok(url) => self.https().addresses_of(&url).await,
            Err(_) => Vec::new(),
        }
    }

    async fn parse<A: DeserializeOwned>(
        &self,
        url: &ControllerUrl,
        response: Response,
        bytes_max: usize,
    ) -> Result<A, ControllerError> {
        let parsed = parse_response(url, response, bytes_max).await;
        if parsed.as_ref().is_err_and(|error| error.code() == CERTIFICATE_EXPIRED) {
            self.expired.notify_one();
        }
        parsed
    }

    async fn send(
        &self,
        url: &ControllerUrl,
        method: Method,
        path: &str,
        within: Duration,
        complete: impl FnOnce(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, ControllerError> {
        let https = self.https();
        let request = https
            .request(method, format!("{url}{path}"))
            .header(FEATURES, SUPPORTED_FEATURES.join(","));
        let request = complete(request);
        let request = match self.node {
            Some(node) => request.header(NODE, node.to_string()),
            None => request,
        };
        let sent = https.send(request, OPTIONS.connect_timeout + within).await;
        let response = sent.map_err(|error| ControllerError::from_request_error(url, error))?;
        let epoch = response.headers().get(EPOCH).and_then(|it| it.to_str().ok()?.parse().ok());
        epoch.map_or(Ok(()), |epoch| self.check_epoch(url, epoch))?;
        Ok(response)
    }
}

async fn parse_response<A: DeserializeOwned>(
    url: &ControllerUrl,
    response: Response,
    bytes_max: usize,
) -> Result<A, ControllerError> {
    let status = response.status();
    let body = timeout(RESPONSE_TIMEOUT, read_body(response, bytes_max)).await;
    let body = body
        .map_err(|_| ControllerError::Timeout)?
        .map_err(|error| ControllerError::from_request_error(url, error))?;
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|error| invalid_body(status, &body, &error));
    }
    let problem: Problem = serde_json::from_slice(&body).unwrap_or_default();
    let or = |text: String, other: &str| {
        if text.is_empty() { other.to_owned() } else { text.chars().take(TEXT_MAX).collect() }
    };
    let reason = status.canonical_reason().unwrap_or("refused");
    Err(ControllerError::Problem {
        status: status.as_u16(),
        code: or(problem.code, "unexplained"),
        detail: or(problem.detail, &or(problem.title, reason)),
    })
}

fn invalid_body(status: StatusCode, body: &[u8], error: &serde_json::Error) -> ControllerError {
    ControllerError::InvalidResponse(if body.starts_with(b"<") {
        "the controller's URL returned a web page; its --advertise-node must lead to the port of \
         --node-listen, not to the web UI"
            .to_owned()
    } else {
        format!("{status}, but the body is invalid: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::https::tests::server_that_closes;
    use crate::tls;

    #[tokio::test]
    async fn untrusted_server_is_distinguished_from_an_unreachable_one() {
        let (ours, theirs) = (tls::tests::ca(), tls::tests::ca());
        let tls = tls::client_config(tls::spki_sha256(&ours.der).unwrap(), None).unwrap();
        let client = ControllerClient::new(&tls).unwrap();
        for (ca, name, code, expected) in [
            (&theirs, "127.0.0.1", "ca_pin_mismatch", "enrol again"),
            (&ours, "10.0.0.1", "name_mismatch", "--advertise-node"),
            (&ours, "127.0.0.1", "door_http", ""),
        ] {
            let (address, server) = server_that_closes(ca, name).await;
            let url: ControllerUrl = format!("https://{address}").parse().unwrap();
            let error = client.get::<serde::de::IgnoredAny>(&url, "/").await.unwrap_err();
            assert_eq!(error.code(), code, "{error}");
            assert!(error.to_string().contains(expected) && !error.is_final(), "{error}");
            server.await.unwrap();
        }
    }

    #[test]
    fn urls() {
        let check = |text: &str, expected: Option<&str>| {
            assert_eq!(
                text.parse::<ControllerUrl>().ok().map(|url| url.to_string()).as_deref(),
                expected,
                "{text}"
            );
        };
        check("https://10.0.0.1:8444", Some("https://10.0.0.1:8444"));
        check("https://c.example/", Some("https://c.example:443"));
        check("https://[fd00::1]:8444", Some("https://[fd00::1]:8444"));
        check("http://c.example", None);
        check("https://c.example/x", None);
        check("https://u:p@c.example", None);
        check("https://c.example?x=1", None);
        check("https://", None);
        check("c.example:8444", None);
        check("", None);
    }

    #[test]
    fn rejection_is_final_but_a_busy_controller_is_not() {
        let check = |status: u16, expected: bool| {
            let problem = ControllerError::Problem { status, code: "x".into(), detail: "y".into() };
            assert_eq!(problem.is_final(), expected, "{status}");
        };
        check(400, true);
        check(401, true);
        check(409, true);
        check(429, false);
        check(500, false);
        check(503, false);
        assert!(!ControllerError::Timeout.is_final());
    }

    #[test]
    fn a_web_page_is_reported_as_the_wrong_port() {
        for (body, expected) in [("<!doctype html>", "--node-listen"), ("x", "body is invalid")] {
            let error = serde_json::from_str::<bool>(body).unwrap_err();
            let text = invalid_body(StatusCode::OK, body.as_bytes(), &error).to_string();
            assert!(text.contains(expected), "{text}");
        }
    }
}
