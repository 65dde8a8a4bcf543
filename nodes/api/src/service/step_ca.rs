//! Certificates of machines and gateways: signed by the cluster's own CA, or by a step-ca that the operator names.
//!
//! ```text
//!  CSR ─┬─ no --step-ca ─► the cluster's CA
//!       └─ --step-ca ─► one-time token, signed with this voter's certificate (provisioner X5C) ─► step-ca ─► checked
//! ```
//! Controllers keep certificates of the cluster's CA. While step-ca is away, machines go on with the certificates that they
//! have, and ask again.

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

/// step-ca answers within this time.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// The longest answer that is read, bytes.
const ANSWER_MAX: usize = 256 << 10;
/// A one-time token is good for this time, seconds.
const TOKEN_S: u64 = 300;
/// Clocks may differ by this time, seconds.
const SKEW_S: u64 = 30;
/// Between two looks at the CAs of step-ca; after a failure, the second one.
const LOOK: Duration = Duration::from_secs(3600);
const AGAIN: Duration = Duration::from_secs(10);
/// Between two checks of a provisioner that signs SSH certificates, or whose check failed.
const SSH_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of pages, of 100 provisioners each, that are searched.
const PROVISIONER_PAGES_MAX: usize = 16;
/// A machine whose certificate is not signed asks again after this time, seconds.
const RETRY_S: u64 = 30;

/// What an operator names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepCaSettings {
    /// Its address, without a slash at its end.
    pub url: String,
    /// SHA-256 of its root certificate, DER.
    pub root_sha256: [u8; 32],
    /// The name of its provisioner for this cluster.
    pub provisioner: String,
}

/// The step-ca that signs for machines and gateways.
pub struct StepCa {
    asked: StepCaSettings,
    /// A client that trusts the root alone, once the root is here.
    client: Mutex<Option<Client>>,
    fault: Mutex<Option<String>>,
    /// Set while the provisioner may sign SSH certificates.
    ssh_warning: Mutex<Option<String>>,
}

/// A certificate for a machine or gateway.
pub struct Issued {
    /// PEM.
    pub certificate: String,
    /// The certificates between it and its root, PEM.
    pub chain: Vec<String>,
}

/// Whom a certificate is for.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// A machine.
    Node {
        /// Its id.
        id: NodeId,
        /// The device binding.
        binding: &'a [u8; 32],
        /// Certificates from before this time are refused.
        from_ms: u64,
    },
    /// The program behind gateways.
    VRouter(VRouterId),
}

impl Holder<'_> {
    /// The one URI of its certificate.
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
        let detail = "the certificate authority of this network does not sign now; `cvlanctl status` says why";
        Problem::later(StatusCode::SERVICE_UNAVAILABLE, "step_ca_fails", detail, RETRY_S)
    })
}

/// Until it is dropped: has the present CAs of step-ca.
pub async fn keep(app: Arc<App>) {
    let Some(step_ca) = &app.security.step_ca else { return };
    let mut was_away = false;
    loop {
        let learned = step_ca.learn(&app).await;
        // An answer here does not end a fault of the last signature.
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
    /// Nothing is asked for before the first certificate, or [`keep`].
    pub fn new(asked: StepCaSettings) -> Self {
        Self {
            asked,
            client: Mutex::default(),
            fault: Mutex::default(),
            ssh_warning: Mutex::default(),
        }
    }

    /// The failure of the last attempt, and the warning of an unsafe provisioner.
    pub fn faults(&self) -> Vec<String> {
        let read = |fault: &Mutex<Option<String>>| {
            fault.lock().unwrap_or_else(PoisonError::into_inner).clone()
        };
        [&self.fault, &self.ssh_warning].into_iter().filter_map(read).collect()
    }

    /// Updates the warning of SSH signing. Returns true if the provisioner is known to be safe.
    ///
    /// The provisioner trusts every certificate of the cluster's CA, and its template restricts only X.509 requests.
    async fn check_ssh(&self, client: &Client) -> bool {
        let StepCaSettings { url, provisioner, .. } = &self.asked;
        let finding = match self.find_provisioner(client).await {
            Ok(found) => match found.map(|found| found.claims.and_then(|claims| claims.ssh)) {
                Some(Some(true)) => Some("has SSH signing on"),
                // The provisioner inherits a default that step-ca does not publish.
                Some(None) if answer(client.get(format!("{url}/ssh/roots"))).await.is_ok() => {
                    Some("does not turn SSH signing off")
                }
                Some(_) => None,
                None => return false,
            },
            Err(cause) => {
                tracing::debug!("the provisioners of step-ca were not checked: {cause}");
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
                "step-ca at {} does not sign for machines and gateways: {cause}",
                self.asked.url
            )
        });
        let mut fault = self.fault.lock().unwrap_or_else(PoisonError::into_inner);
        match &said {
            Some(said) if *fault != Some(said.clone()) => tracing::error!("{said}"),
            None if fault.is_some() => tracing::info!("step-ca at {} signs again", self.asked.url),
            _ => {}
        }
        *fault = said;
    }

    /// Fetches root and intermediate CAs, and trusts what they sign for machines.
    async fn learn(&self, app: &App) -> Result<Client, String> {
        let StepCaSettings { url, root_sha256, .. } = &self.asked;
        // What proves the root is its fingerprint.
        let anyone = proxy::client_builder()?.timeout(ANSWER_TIME);
        let anyone =
            anyone.tls_danger_accept_invalid_certs(true).build().map_err(request_causes)?;
        let named = format!("{url}/root/{}", hex::encode(root_sha256));
        let answer = answer(anyone.get(named)).await?;
        let root = der(&answer.ca)?;
        if <[u8; 32]>::from(Sha256::digest(&root)) != *root_sha256 {
            return Err("its root is not the one that --step-ca-root names; check both".to_owned());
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
        // Without an end, step-ca's provisioner says how long the certificate of a machine lasts.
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
                "its certificate does not name the machine; the provisioner {:?} needs the template in docs/certificates.md",
                self.asked.provisioner
            ));
        }
        if !app.security.machine_cas.is_outside(&leaf) {
            // It has another intermediate CA since the last look.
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
        // Also while the cluster's CA is replaced: the chain then leads to the former CA, which step-ca knows.
        let shown = app.security.ca.now().chain(own, &key).map_err(|e| e.to_string())?;
        token(&self.asked, holder, csr, &shown.cert, &key)
    }
}

/// A one-time token for the provisioner X5C: `key` belongs to the first certificate of `shown`.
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
        // step-ca compares it with the request. Released machines ask for a name of no meaning.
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

/// What step-ca answers, each field in some of its answers. Certificates are PEM.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Answer {
    ca: String,
    crt: String,
    crts: Vec<String>,
    /// The certificate itself comes first.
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

/// The JSON that step-ca answers with. An error has the cause and the remedy.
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
            return Err(format!("its answer is too long; {remedy}"));
        }
    }
    let read = serde_json::from_slice::<Answer>(&body).unwrap_or_default();
    match status.is_success() {
        true => Ok(read),
        false => {
            let cause = if read.message.is_empty() { "it does not say why" } else { &read.message };
            Err(format!("it refuses ({status}): {cause}; its own log says more"))
        }
    }
}

fn der(pem: &str) -> Result<CertificateDer<'static>, String> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| "its answer has no certificate; check --step-ca".to_owned())
}
