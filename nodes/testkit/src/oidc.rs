//! A real OpenID Connect provider (ui/e2e/provider.mjs), and a client that logs in there as a browser does.

use crate::machine::install_tls_provider;
use crate::process::Process;
use crate::wait::TEST_TIMEOUT;
use reqwest::header::{COOKIE, HeaderMap, LOCATION, SET_COOKIE};
use reqwest::{Certificate, Client, Url};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ui/e2e/provider.mjs");
/// The verifier of RFC 7636, appendix B.
pub const PKCE_VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
/// The S256 challenge of [`PKCE_VERIFIER`].
pub const PKCE_CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";
/// Maximum number of redirects in one login.
const REDIRECTS_MAX: usize = 8;

fn client_without_redirects(trusted: Option<Certificate>) -> Client {
    install_tls_provider();
    let builder = Client::builder().tls_certs_only(trusted).no_proxy().timeout(TEST_TIMEOUT);
    // The provider closes an idle connection after 5 s, which could collide with a request.
    let builder = builder.pool_max_idle_per_host(0);
    builder.redirect(reqwest::redirect::Policy::none()).build().unwrap()
}

/// The provider's process, on loopback. It ends when this value is dropped.
pub struct OidcProvider {
    pub issuer: String,
    http: Client,
    _process: Process,
}

impl OidcProvider {
    pub async fn start() -> Self {
        let mut command = Command::new("node");
        command.arg(SCRIPT).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process(command.spawn().expect("Node.js is installed"));
        let stdout = BufReader::new(process.0.stdout.take().unwrap());
        let read_issuer = || {
            // The pipe stays open, because the provider may print more.
            let mut lines = stdout.lines();
            let issuer = lines.by_ref().map_while(Result::ok).find(|l| l.starts_with("http://"));
            std::thread::spawn(|| lines.map_while(Result::ok).count());
            issuer
        };
        let issuer = tokio::task::spawn_blocking(read_issuer).await.unwrap();
        let issuer = issuer.expect("the provider starts; run `npm ci` in ui/");
        Self { issuer, http: client_without_redirects(None), _process: process }
    }

    /// The body with which a superadmin creates this provider at the controller with the origin `web_url`.
    pub fn request_body(&self, name: &str, web_url: &str) -> Value {
        json!({
            "name": name,
            "issuer": self.issuer,
            "clientId": "cvlan",
            "clientSecret": "secret:of+the%test/client",
            "webUrl": web_url,
            "allowsPrivateAddresses": true,
        })
    }

    async fn control(&self, method: &str, arguments: Value) -> Value {
        let request = self.http.post(format!("{}/control/{method}", self.issuer)).json(&arguments);
        request.send().await.unwrap().json().await.unwrap()
    }

    /// Creates an account, or replaces its claims.
    pub async fn set_account(&self, subject: &str, claims: Value) {
        self.control("setAccount", json!([subject, claims])).await;
    }

    /// Replaces the signing key with a new one for the JWS algorithm `alg`.
    pub async fn rotate_keys(&self, alg: &str) {
        self.control("rotateKeys", json!([alg])).await;
    }

    /// Changes the provider's behaviour; see `DEFAULTS` in the script. Other settings return to their defaults.
    pub async fn configure(&self, settings: Value) {
        self.control("configure", json!([settings])).await;
    }

    pub async fn set_down(&self, is_down: bool) {
        self.control("setDown", json!([is_down])).await;
    }

    pub async fn set_clock_offset(&self, seconds: i64) {
        self.control("setClockOffset", json!([seconds])).await;
    }

    /// Signs a JWT as a CI system does. `iss`, `iat` and `exp` have defaults.
    pub async fn mint(&self, claims: Value) -> String {
        self.control("mint", json!([claims])).await.as_str().unwrap().to_owned()
    }

    /// Counts the requests to a path such as `/jwks`.
    pub async fn request_count(&self, path: &str) -> u64 {
        self.control("requestCount", json!([path])).await.as_u64().unwrap()
    }
}

/// A response that the [`Browser`] has received.
#[derive(Debug)]
pub struct BrowserResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl BrowserResponse {
    /// The target of a redirect, or else the problem's code.
    pub fn location(&self) -> Result<String, String> {
        let location = self.headers.get(LOCATION).map(|url| url.to_str().unwrap().to_owned());
        location.ok_or_else(|| self.code())
    }

    fn code(&self) -> String {
        let problem: Value = serde_json::from_str(&self.text).unwrap_or_default();
        problem["code"].as_str().unwrap_or_else(|| panic!("{self:?}")).to_owned()
    }

    /// The grant in a redirect to the web UI, or else the problem's code.
    pub fn grant(&self) -> Result<String, String> {
        Ok(self.location()?.split_once("/#/login?grant=").unwrap().1.to_owned())
    }
}

/// An HTTP client with cookies, which it sends to every origin.
pub struct Browser {
    http: Client,
    pub cookies: BTreeMap<String, String>,
    /// The `Accept` header. With `text/html`, errors are pages instead of problems.
    pub accept: &'static str,
}

impl Browser {
    pub fn new(ca_pem: &str) -> Self {
        let http = client_without_redirects(Certificate::from_pem(ca_pem.as_bytes()).ok());
        Self { http, cookies: BTreeMap::new(), accept: "*/*" }
    }

    /// Sends one request, and does not follow a redirect.
    pub async fn get(&mut self, url: &str) -> BrowserResponse {
        let cookies: Vec<_> = self.cookies.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let request = self.http.get(url).header(COOKIE, cookies.join("; "));
        let response = read_response(request.header("accept", self.accept)).await;
        for cookie in response.headers.get_all(SET_COOKIE) {
            let pair = cookie.to_str().unwrap().split(';').next().unwrap();
            match pair.split_once('=').unwrap() {
                (name, "") => self.cookies.remove(name),
                (name, value) => self.cookies.insert(name.to_owned(), value.to_owned()),
            };
        }
        response
    }

    /// Follows the redirects from `url` and logs in as `subject`. Returns the callback's URL, without visiting it.
    pub async fn authorize(&mut self, url: &str, subject: &str) -> Result<String, String> {
        let mut url = Url::parse(url).unwrap();
        for _ in 0..REDIRECTS_MAX {
            if url.path().starts_with("/api/v1/auth/callback") {
                return Ok(url.into());
            }
            if url.path().starts_with("/interaction/") {
                url.query_pairs_mut().append_pair("account", subject);
            }
            url = url.join(&self.get(url.as_str()).await.location()?).unwrap();
        }
        panic!("too many redirects: {url}");
    }

    /// Returns the LoginResponse of the controller at `origin`, or else the problem's code.
    pub async fn redeem(&self, origin: &str, grant: &str, verifier: &str) -> Result<Value, String> {
        let body = json!({"grant": grant, "verifier": verifier});
        let request = self.http.post(format!("{origin}/api/v1/auth/redeem")).json(&body);
        match read_response(request).await {
            response if response.status == 200 => Ok(serde_json::from_str(&response.text).unwrap()),
            response => Err(response.code()),
        }
    }
}

async fn read_response(request: reqwest::RequestBuilder) -> BrowserResponse {
    let response = request.send().await.unwrap();
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    BrowserResponse { status, headers, text: response.text().await.unwrap() }
}

/// The URL at which the web UI starts a login at the tenant's only provider.
pub fn sso_start_url(origin: &str, tenant: &str) -> String {
    format!("{origin}/api/v1/auth/start?tenant={tenant}&challenge={PKCE_CHALLENGE}&return=ui")
}

/// Logs in at the tenant's only provider, in a new browser. Returns the LoginResponse, or else the problem's code.
pub async fn sso_login(
    ca_pem: &str,
    origin: &str,
    tenant: &str,
    subject: &str,
) -> Result<Value, String> {
    let mut browser = Browser::new(ca_pem);
    let callback = browser.authorize(&sso_start_url(origin, tenant), subject).await?;
    let grant = browser.get(&callback).await.grant()?;
    browser.redeem(origin, &grant, PKCE_VERIFIER).await
}
