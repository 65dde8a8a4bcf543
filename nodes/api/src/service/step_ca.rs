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
use crate::security::ca::{Csr, VROUTER_MS, key_sha256_of, peer_read, vrouter_read};
use crate::security::cluster_keys::Secrets;
use crate::security::identity::own_key;
use crate::service::App;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cvlan_core::id::{NodeId, VRouterId};
use http::StatusCode;
use rcgen::KeyPair;
use reqwest::{Certificate, Client, RequestBuilder};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// Timeout for a request to step-ca.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// Maximum response size in bytes.
const ANSWER_MAX: usize = 256 << 10;
/// Lifetime of a one-time token, in seconds.
const TOKEN_S: u64 = 300;
/// Tolerated clock skew, in seconds.
const SKEW_S: u64 = 30;
/// Interval between fetches of step-ca's CAs, and the retry interval after a failure.
const LOOK: Duration = Duration::from_secs(3600);
const AGAIN: Duration = Duration::from_secs(10);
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
    asked: StepCaSettings,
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

    fn is_in(&self, der: &[u8]) -> bool {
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
    step_ca.note(signed.as_ref().err());
    signed.map_err(|_| {
        let detail = "this network's certificate authority cannot sign certificates right now; run \
             `cvlanctl status` for the cause";
        Problem::later(StatusCode::SERVICE_UNAVAILABLE, "step_ca_fails", detail, RETRY_S)
    })
}

/// Refreshes step-ca's CAs until the future is dropped.
pub async fn keep(app: Arc<App>) {
    let Some(step_ca) = &app.security.step_ca else { return };
    let mut was_away = false;
    loop {
        let learned = step_ca.learn(&app).await;
        // A successful fetch does not clear a fault from the last signing attempt.
        if learned.is_err() || was_away {
            step_ca.note(learned.as_ref().err());
        }
        was_away = learned.is_err();
        let wait = match &learned {
            Ok(client) if step_ca.check_ssh(client).await => LOOK,
            Ok(_) => SSH_CHECK_INTERVAL,
            Err(_) => AGAIN,
        };
        sleep(wait).await;
    }
}

impl StepCa {
    /// Sends no request before the first certificate or [`keep`].
    pub fn new(asked: StepCaSettings) -> Self {
        Self {
            asked,
            client: Mutex::default(),
            fault: Mutex::default(),
            ssh_warning: Mutex::default(),
        }
    }

    /// The error of the last attempt, and the warning about an unsafe provisioner.
    pub fn faults(&self) -> Vec<String> {
        let read = |fault: &Mutex<Option<String>>| {
            fault.lock().unwrap_or_else(PoisonError::into_inner).clone()
        };
        [&self.fault, &self.ssh_warning].into_iter().filter_map(read).collect()
    }

    /// Updates the SSH signing warning. Returns true if the provisioner is known to be safe.
    ///
    /// The provisioner trusts every certificate of the cluster's CA, and its template restricts only X.509 requests.
    async fn check_ssh(&self, client: &Client) -> bool {
        let StepCaSettings { url, provisioner, .. } = &self.asked;
        let finding = match self.find_provisioner(client).await {
            Ok(found) => match found.map(|found| found.claims.and_then(|claims| claims.ssh)) {
                Some(Some(true)) => Some("has SSH signing enabled"),
                // The provisioner inherits a default that step-ca does not publish.
                Some(None) if answer(client.get(format!("{url}/ssh/roots"))).await.is_ok() => {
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
        let mut known = self.ssh_warning.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(new) = warning.as_ref().filter(|_| *known != warning) {
            tracing::warn!("{new}");
        }
        *known = warning;
        known.is_none()
    }

    async fn find_provisioner(&self, client: &Client) -> Result<Option<Provisioner>, String> {
        let StepCaSettings { url, provisioner: name, .. } = &self.asked;
        let mut cursor = String::new();
        for _ in 0..PROVISIONER_PAGES_MAX {
            let page =
                answer(client.get(format!("{url}/provisioners?limit=100&cursor={cursor}"))).await?;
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

    fn note(&self, failed: Option<&String>) {
        let said = failed.map(|cause| {
            format!(
                "step-ca at {} cannot sign certificates for machines and gateways: {cause}",
                self.asked.url
            )
        });
        let mut fault = self.fault.lock().unwrap_or_else(PoisonError::into_inner);
        match &said {
            Some(said) if *fault != Some(said.clone()) => tracing::error!("{said}"),
            None if fault.is_some() => tracing::info!("step-ca at {} is signing certificates again", self.asked.url),
            _ => {}
        }
        *fault = said;
    }

    /// Fetches the root and intermediate CAs and trusts them for machine certificates.
    async fn learn(&self, app: &App) -> Result<Client, String> {
        let StepCaSettings { url, root_sha256, .. } = &self.asked;
        // The root is authenticated by its fingerprint, not by TLS.
        let anyone = proxy::client_builder()?.timeout(ANSWER_TIME);
        let anyone =
            anyone.tls_danger_accept_invalid_certs(true).build().map_err(request_causes)?;
        let named = format!("{url}/root/{}", hex::encode(root_sha256));
        let answer = answer(anyone.get(named)).await?;
        let root = der(&answer.ca)?;
        if <[u8; 32]>::from(Sha256::digest(&root)) != *root_sha256 {
            return Err("its root certificate does not match --step-ca-root; check both".to_owned());
        }
        let trusted = Certificate::from_der(&root).map_err(request_causes)?;
        let client = proxy::client_builder()?.timeout(ANSWER_TIME).tls_certs_only([trusted]);
        let client = client.build().map_err(request_causes)?;
        let answer = self::answer(client.get(format!("{url}/intermediates"))).await?;
        let found = answer.crts.iter().map(|pem| Ok(der(pem)?.to_vec()));
        let found = found.collect::<Result<Vec<_>, String>>()?;
        app.security
            .machine_cas
            .learn(&app.security.keys, &root, &found)
            .map_err(|e| e.to_string())?;
        *self.client.lock().unwrap_or_else(PoisonError::into_inner) = Some(client.clone());
        Ok(client)
    }

    async fn sign(&self, app: &App, holder: Holder<'_>, csr: &Csr) -> Result<Issued, String> {
        let known = self.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let client = match known {
            Some(client) => client,
            None => self.learn(app).await?,
        };
        // Without `notAfter`, the provisioner decides the lifetime of a machine's certificate.
        let end = match holder {
            Holder::Node { .. } => String::new(),
            Holder::VRouter(_) => format!("{}s", VROUTER_MS / 1000),
        };
        let body = json!({"csr": csr.pem, "ott": self.token(app, holder, csr)?, "notAfter": end});
        let answer =
            answer(client.post(format!("{}/1.0/sign", self.asked.url)).json(&body)).await?;
        let leaf = der(&answer.crt)?;
        if !holder.is_in(&leaf) || key_sha256_of(&leaf) != Some(csr.key_sha256) {
            return Err(format!(
                "the issued certificate does not identify the machine; the provisioner {:?} \
                 needs the template in docs/certificates.md",
                self.asked.provisioner
            ));
        }
        if !app.security.machine_cas.is_outside(&leaf) {
            // step-ca has changed its intermediate CA since the last fetch.
            self.learn(app).await?;
        }
        let chain = answer.cert_chain.into_iter().skip(1).collect();
        Ok(Issued { certificate: answer.crt, chain })
    }

    /// The one-time token for this request, signed with the certificate of this voter.
    fn token(&self, app: &App, holder: Holder<'_>, csr: &Csr) -> Result<String, String> {
        let keys = &app.security.keys;
        let key = own_key(keys).map_err(|e| e.to_string())?;
        let own = keys.member_pem().map_err(|e| e.to_string())?.unwrap_or_default();
        let own = CertificateDer::from_pem_slice(own.as_bytes()).map_err(|e| e.to_string())?;
        // This also works during a CA rotation: the chain then leads to the former CA, which
        // step-ca trusts.
        let shown = app.security.ca.now().chain(own, &key).map_err(|e| e.to_string())?;
        token(&self.asked, holder, csr, &shown.cert, &key)
    }
}

/// Builds a one-time token for the X5C provisioner. `key` belongs to the first certificate of the
/// chain.
pub fn token(
    asked: &StepCaSettings,
    holder: Holder<'_>,
    csr: &Csr,
    shown: &[CertificateDer<'_>],
    key: &KeyPair,
) -> Result<String, String> {
    let StepCaSettings { url, provisioner, .. } = asked;
    let shown: Vec<_> = shown.iter().map(|der| STANDARD.encode(der)).collect();
    let (uri, now_s) = (holder.uri(), now_ms() / 1000);
    let (_, id) = uri.split_once(':').unwrap_or_default();
    let header = json!({"alg": "ES256", "typ": "JWT", "x5c": shown});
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
        "exp": now_s + TOKEN_S,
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
struct Answer {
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
async fn answer(request: RequestBuilder) -> Result<Answer, String> {
    let remedy = format!(
        "check --step-ca, and whether this controller can connect to it{}",
        proxy::remedy()
    );
    let away = |error| format!("{}; {remedy}", request_causes(error));
    let mut answer = request.send().await.map_err(away)?;
    let (status, mut body) = (answer.status(), Vec::new());
    while let Some(piece) = answer.chunk().await.map_err(away)? {
        body.extend_from_slice(&piece);
        if body.len() > ANSWER_MAX {
            return Err(format!("its response is too long; {remedy}"));
        }
    }
    let read = serde_json::from_slice::<Answer>(&body).unwrap_or_default();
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
