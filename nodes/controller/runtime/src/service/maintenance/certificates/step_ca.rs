//! Issues machine and gateway certificates, signed by the cluster's CA or by a configured step-ca.
//!
//! ```text
//!  CSR ─┬─ no --step-ca ─► the cluster's CA
//!       └─ --step-ca ─► one-time token, signed with this voter's certificate (provisioner X5C) ─► step-ca ─► checked
//! ```
//! Controllers always use certificates of the cluster's CA. While step-ca is unreachable, machines
//! keep their current certificates and retry.

use crate::base::causes::request_causes;
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::proxy;
use crate::base::random::bytes;
use crate::security::ca::{Csr, VROUTER_LIFETIME_MS, key_sha256_of, peer_read, vrouter_read};
use crate::security::cluster_keys::Secrets;
use crate::security::identity::own_key;
use crate::service::App;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cvlan_core::id::{NodeId, VRouterId};
use http::StatusCode;
use parking_lot::Mutex;
use rcgen::KeyPair;
use reqwest::{Certificate, Client, RequestBuilder};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Timeout for a request to step-ca.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum response size in bytes.
const RESPONSE_MAX: usize = 256 << 10;
/// Lifetime of a one-time token, in seconds.
const TOKEN_LIFETIME_S: u64 = 300;
/// Tolerated clock skew, in seconds.
const SKEW_S: u64 = 30;
/// Interval between fetches of step-ca's CAs, and the retry interval after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks of a provisioner that signs SSH certificates, or whose check failed.
const SSH_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of pages, of 100 provisioners each, that are searched.
const PROVISIONER_PAGES_MAX: usize = 16;
/// Seconds after which a machine retries when signing fails.
const RETRY_S: u64 = 30;

/// The step-ca settings given by the administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepCaSettings {
    /// Base URL, without a trailing slash.
    pub url: String,
    /// SHA-256 of its root certificate, DER.
    pub root_sha256: [u8; 32],
    /// The name of its provisioner for this cluster.
    pub provisioner: String,
}

/// The step-ca that signs for machines and gateways.
pub struct StepCa {
    settings: StepCaSettings,
    /// A client that trusts only the root, once the root has been fetched.
    client: Mutex<Option<Client>>,
    fault: Mutex<Option<String>>,
    /// Set while the provisioner may sign SSH certificates.
    ssh_warning: Mutex<Option<String>>,
}

/// A certificate for a machine or gateway.
pub struct Issued {
    /// PEM.
    pub certificate: String,
    /// Intermediate certificates, PEM.
    pub chain: Vec<String>,
}

/// The subject of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    Node {
        id: NodeId,
        /// The device binding.
        binding: &'a [u8; 32],
        /// Certificates from before this time are rejected.
        from_ms: u64,
    },
    VRouter(VRouterId),
}

impl Holder<'_> {
    /// The only URI in the certificate.
    fn uri(&self) -> String {
        match self {
            Self::Node { id, .. } => format!("node:{id}"),
            Self::VRouter(id) => format!("vrouter:{id}"),
        }
    }

    fn is_subject_of(&self, der: &[u8]) -> bool {
        match self {
            Self::Node { id, from_ms, .. } => peer_read(der)
                .is_some_and(|peer| peer.node == *id && peer.not_before_ms >= *from_ms),
            Self::VRouter(id) => vrouter_read(der).is_some_and(|peer| peer.vrouter == *id),
        }
    }
}

/// Signs the certificate of a machine or gateway for the key of this request.
pub async fn issue(
    app: &App,
    secrets: &Secrets,
    holder: Holder<'_>,
    csr: &Csr,
) -> Result<Issued, Problem> {
    let Some(step_ca) = &app.security.step_ca else {
        let signer = &secrets.signer;
        let certificate = match holder {
            Holder::Node { id, binding, from_ms } => {
                signer.node(id, csr, binding, now_ms(), from_ms)
            }
            Holder::VRouter(id) => signer.vrouter(id, csr, now_ms()),
        };
        let certificate = certificate.map_err(Problem::internal)?;
        return Ok(Issued { certificate, chain: signer.ca().chain_pem() });
    };
    let signed = step_ca.sign(app, holder, csr).await;
    step_ca.record_fault(signed.as_ref().err());
    signed.map_err(|_| {
        let detail = "this network's certificate authority cannot sign certificates right now; run \
             `cvlanctl status` for the cause";
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "step_ca_fails", detail, RETRY_S)
    })
}

/// Refreshes step-ca's CAs until the future is dropped.
pub async fn run_refresh(app: Arc<App>) {
    let Some(step_ca) = &app.security.step_ca else { return };
    let mut was_unreachable = false;
    loop {
        let fetched = step_ca.fetch_cas(&app).await;
        // A successful fetch does not clear a fault from the last signing attempt.
        if fetched.is_err() || was_unreachable {
            step_ca.record_fault(fetched.as_ref().err());
        }
        was_unreachable = fetched.is_err();
        let wait = match &fetched {
            Ok(client) if step_ca.check_ssh(client).await => REFRESH_INTERVAL,
            Ok(_) => SSH_CHECK_INTERVAL,
            Err(_) => RETRY_INTERVAL,
        };
        sleep(wait).await;
    }
}

impl StepCa {
    /// Sends no request before the first certificate or [`run_refresh`].
    pub fn new(settings: StepCaSettings) -> Self {
        Self {
            settings,
            client: Mutex::default(),
            fault: Mutex::default(),
            ssh_warning: Mutex::default(),
        }
    }

    /// The error of the last attempt, and the warning about an unsafe provisioner.
    pub fn faults(&self) -> Vec<String> {
        let read = |fault: &Mutex<Option<String>>| fault.lock().clone();
        [&self.fault, &self.ssh_warning].into_iter().filter_map(read).collect()
    }

    /// Updates the SSH signing warning. Returns true if the provisioner is known to be safe.
    ///
    /// The provisioner trusts every certificate of the cluster's CA, and its template restricts only X.509 requests.
    async fn check_ssh(&self, client: &Client) -> bool {
        let StepCaSettings { url, provisioner, .. } = &self.settings;
        let finding = match self.find_provisioner(client).await {
            Ok(found) => match found.map(|found| found.claims.and_then(|claims| claims.ssh)) {
                Some(Some(true)) => Some("has SSH signing enabled"),
                // The provisioner inherits a default that step-ca does not publish.
                Some(None) if response(client.get(format!("{url}/ssh/roots"))).await.is_ok() => {
                    Some("does not disable SSH signing")
                }
                Some(_) => None,
                None => return false,
            },
            Err(cause) => {
                tracing::debug!("cannot check the provisioners of step-ca: {cause}");
                return false;
            }
        };
        let warning = finding.map(|finding| {
            format!(
                "the provisioner {provisioner:?} of step-ca at {url} {finding}, so machines and gateways may get SSH \
                 certificates for any user; run `step ca provisioner update {provisioner} --ssh=false`, and reload step-ca"
            )
        });
        let mut current = self.ssh_warning.lock();
        if let Some(new) = warning.as_ref().filter(|_| *current != warning) {
            tracing::warn!("{new}");
        }
        *current = warning;
        current.is_none()
    }

    async fn find_provisioner(&self, client: &Client) -> Result<Option<Provisioner>, String> {
        let StepCaSettings { url, provisioner: name, .. } = &self.settings;
        let mut cursor = String::new();
        for _ in 0..PROVISIONER_PAGES_MAX {
            let page =
                response(client.get(format!("{url}/provisioners?limit=100&cursor={cursor}")))
                    .await?;
            let is_ours =
                |one: &Provisioner| one.name == *name && one.kind.eq_ignore_ascii_case("X5C");
            let found = page.provisioners.into_iter().find(is_ours);
            if found.is_some() || page.next_cursor.is_empty() {
                return Ok(found);
            }
            cursor = form_urlencoded::byte_serialize(page.next_cursor.as_bytes()).collect();
        }
        Ok(None)
    }

    fn record_fault(&self, failed: Option<&String>) {
        let message = failed.map(|cause| {
            format!(
                "step-ca at {} cannot sign certificates for machines and gateways: {cause}",
                self.settings.url
            )
        });
        let mut fault = self.fault.lock();
        match &message {
            Some(message) if *fault != Some(message.clone()) => tracing::error!("{message}"),
            None if fault.is_some() => {
                tracing::info!("step-ca at {} is signing certificates again", self.settings.url)
            }
            _ => {}
        }
        *fault = message;
    }

    /// Fetches the root and intermediate CAs and trusts them for machine certificates.
    async fn fetch_cas(&self, app: &App) -> Result<Client, String> {
        let StepCaSettings { url, root_sha256, .. } = &self.settings;
        // The root is authenticated by its fingerprint, not by TLS.
        let unverified = proxy::client_builder()?.timeout(REQUEST_TIMEOUT);
        let unverified =
            unverified.tls_danger_accept_invalid_certs(true).build().map_err(request_causes)?;
        let root_url = format!("{url}/root/{}", hex::encode(root_sha256));
        let response = response(unverified.get(root_url)).await?;
        let root = der(&response.ca)?;
        if <[u8; 32]>::from(Sha256::digest(&root)) != *root_sha256 {
            return Err("its root certificate does not match --step-ca-root; check both".to_owned());
        }
        let trusted = Certificate::from_der(&root).map_err(request_causes)?;
        let client = proxy::client_builder()?.timeout(REQUEST_TIMEOUT).tls_certs_only([trusted]);
        let client = client.build().map_err(request_causes)?;
        let response = self::response(client.get(format!("{url}/intermediates"))).await?;
        let found = response.crts.iter().map(|pem| Ok(der(pem)?.to_vec()));
        let found = found.collect::<Result<Vec<_>, String>>()?;
        app.security
            .machine_cas
            .trust_external(&app.security.keys, &root, &found)
            .map_err(|e| e.to_string())?;
        *self.client.lock() = Some(client.clone());
        Ok(client)
    }

    async fn sign(&self, app: &App, holder: Holder<'_>, csr: &Csr) -> Result<Issued, String> {
        let current = self.client.lock().clone();
        let client = match current {
            Some(client) => client,
            None => self.fetch_cas(app).await?,
        };
        // Without `notAfter`, the provisioner decides the lifetime of a machine's certificate.
        let end = match holder {
            Holder::Node { .. } => String::new(),
            Holder::VRouter(_) => format!("{}s", VROUTER_LIFETIME_MS / 1000),
        };
        let body = json!({"csr": csr.pem, "ott": self.token(app, holder, csr)?, "notAfter": end});
        let response =
            response(client.post(format!("{}/1.0/sign", self.settings.url)).json(&body)).await?;
        let leaf = der(&response.crt)?;
        if !holder.is_subject_of(&leaf) || key_sha256_of(&leaf) != Some(csr.key_sha256) {
            return Err(format!(
                "the issued certificate does not identify the machine; the provisioner {:?} \
                 needs the template in docs/certificates.md",
                self.settings.provisioner
            ));
        }
        if !app.security.machine_cas.is_external(&leaf) {
            // step-ca has changed its intermediate CA since the last fetch.
            self.fetch_cas(app).await?;
        }
        let chain = response.cert_chain.into_iter().skip(1).collect();
        Ok(Issued { certificate: response.crt, chain })
    }

    /// The one-time token for this request, signed with the certificate of this voter.
    fn token(&self, app: &App, holder: Holder<'_>, csr: &Csr) -> Result<String, String> {
        let keys = &app.security.keys;
        let key = own_key(keys).map_err(|e| e.to_string())?;
        let own = keys.member_pem().map_err(|e| e.to_string())?.unwrap_or_default();
        let own = CertificateDer::from_pem_slice(own.as_bytes()).map_err(|e| e.to_string())?;
        // This also works during a CA rotation: the chain then leads to the former CA, which
        // step-ca trusts.
        let chain = app.security.ca.now().chain(own, &key).map_err(|e| e.to_string())?;
        token(&self.settings, holder, csr, &chain.cert, &key)
    }
}

/// Builds a one-time token for the X5C provisioner. `key` belongs to the first certificate of the
/// chain.
pub fn token(
    settings: &StepCaSettings,
    holder: Holder<'_>,
    csr: &Csr,
    chain: &[CertificateDer<'_>],
    key: &KeyPair,
) -> Result<String, String> {
    let StepCaSettings { url, provisioner, .. } = settings;
    let chain: Vec<_> = chain.iter().map(|der| STANDARD.encode(der)).collect();
    let (uri, now_s) = (holder.uri(), now_ms() / 1000);
    let (_, id) = uri.split_once(':').unwrap_or_default();
    let header = json!({"alg": "ES256", "typ": "JWT", "x5c": chain});
    let claims = json!({
        "iss": provisioner,
        "aud": format!("{url}/1.0/sign#x5c/{provisioner}"),
        // step-ca compares this with the CSR. Released agents request a meaningless name.
        "sub": if csr.common_name.is_empty() { id } else { &csr.common_name },
        "sans": [],
        "id": id,
        "uri": uri,
        "iat": now_s,
        "nbf": now_s - SKEW_S,
        "exp": now_s + TOKEN_LIFETIME_S,
        "jti": hex::encode(bytes::<16>()),
    });
    let part = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
    let signed = format!("{}.{}", part(header), part(claims));
    let (random, key) = (SystemRandom::new(), key.serialize_der());
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key, &random);
    let signature = key.map_err(|e| e.to_string())?.sign(&random, signed.as_bytes());
    let signature = signature.map_err(|e| e.to_string())?;
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// The union of step-ca's response fields. Certificates are PEM.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Response {
    ca: String,
    crt: String,
    crts: Vec<String>,
    /// Leaf first.
    cert_chain: Vec<String>,
    message: String,
    provisioners: Vec<Provisioner>,
    next_cursor: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Provisioner {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    claims: Option<Claims>,
}

#[derive(Deserialize)]
struct Claims {
    #[serde(rename = "enableSSHCA")]
    ssh: Option<bool>,
}

/// Sends a request to step-ca and parses the JSON response. An error includes the cause and the
/// remedy.
async fn response(request: RequestBuilder) -> Result<Response, String> {
    let remedy = format!(
        "check --step-ca, and whether this controller can connect to it{}",
        proxy::remedy()
    );
    let connection_error = |error| format!("{}; {remedy}", request_causes(error));
    let mut response = request.send().await.map_err(connection_error)?;
    let (status, mut body) = (response.status(), Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(connection_error)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_MAX {
            return Err(format!("its response is too long; {remedy}"));
        }
    }
    let read = serde_json::from_slice::<Response>(&body).unwrap_or_default();
    match status.is_success() {
        true => Ok(read),
        false => {
            let cause = if read.message.is_empty() { "no reason given" } else { &read.message };
            Err(format!("it rejected the request ({status}): {cause}; see its log for details"))
        }
    }
}

fn der(pem: &str) -> Result<CertificateDer<'static>, String> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| "its response contains no certificate; check --step-ca".to_owned())
}
