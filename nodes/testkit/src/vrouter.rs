//! A test vrouter: its certificate, its requests and the sync streams of its gateways.

use crate::machine::{AgentListener, Sync, request_ok, tls_connect};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_base::id::{CvlanId, VRouterId};
use cvlan_base::token::vrouter::key_proof_make;
use cvlan_proto::v1;
use rcgen::{CertificateParams, KeyPair};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use x25519_dalek::{PublicKey, StaticSecret};

/// A vrouter that has joined.
pub struct VRouter {
    pub key: KeyPair,
    pub id: String,
    pub certificate: String,
}

/// Returns the body of a join request for this key.
pub fn vrouter_join_body(key: &KeyPair, token: &str, endpoint: &str) -> Value {
    let csr = CertificateParams::default().serialize_request(key).unwrap().pem().unwrap();
    json!({"token": token, "csr": csr, "endpoint": endpoint, "version": "0"})
}

/// Sends a request with a certificate. Returns the status and the body.
pub async fn request_as(
    controller: &impl AgentListener,
    identity: (&str, &KeyPair),
    head: &str,
    body: &str,
) -> (u16, Value) {
    let mut io = tls_connect(controller, Some(identity)).await.unwrap();
    let length = body.len();
    let request = format!(
        "{head}\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n{body}"
    );
    io.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // The response is complete even if the peer closes without a TLS close_notify.
    let _ = io.read_to_end(&mut response).await;
    let response = String::from_utf8(response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{response}"));
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {response}")))
}

impl VRouter {
    pub async fn join(controller: &impl AgentListener, token: &str, endpoint: &str) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let body = vrouter_join_body(&key, token, endpoint).to_string();
        let response = request_ok(controller, Method::POST, "/vrouter/join", body).await;
        let response: v1::VRouterJoinResponse = serde_json::from_str(&response).unwrap();
        Self { key, id: response.vrouter_id, certificate: response.certificate }
    }

    /// `head` is the request line followed by any extra headers.
    pub async fn request(
        &self,
        controller: &impl AgentListener,
        head: &str,
        body: &str,
    ) -> (u16, Value) {
        request_as(controller, (&self.certificate, &self.key), head, body).await
    }

    /// Offers a WireGuard key for the gateway of a CVLAN.
    pub async fn offer(
        &self,
        controller: &impl AgentListener,
        cvlan: &str,
        wg: &StaticSecret,
    ) -> (u16, Value) {
        let found =
            request_ok(controller, Method::GET, "/client/discover?tenant=", String::new()).await;
        let found: Value = serde_json::from_str(&found).unwrap();
        let challenge = BASE64.decode(found["challengeKey"].as_str().unwrap()).unwrap();
        let challenge = PublicKey::from(<[u8; 32]>::try_from(challenge).unwrap());
        let public = PublicKey::from(wg).to_bytes();
        let shared = wg.diffie_hellman(&challenge);
        let (vrouter, cvlan_id) = (VRouterId::of(&self.id), CvlanId::of(cvlan));
        let proof = key_proof_make(shared.as_bytes(), vrouter, cvlan_id, &public);
        let body = json!({"wgPublicKey": BASE64.encode(public), "proof": BASE64.encode(proof)});
        let head = format!("POST /vrouter/gateways/{cvlan}/key HTTP/1.1");
        self.request(controller, &head, &body.to_string()).await
    }

    /// Opens the sync stream of a gateway's node.
    pub async fn sync(&self, controller: &impl AgentListener, node: &str) -> Result<Sync, String> {
        let identity = Some((self.certificate.as_str(), &self.key));
        Sync::upgrade_as(tls_connect(controller, identity).await?, node).await
    }
}
