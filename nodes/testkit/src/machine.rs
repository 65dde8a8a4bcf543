//! A test agent: a machine with its keys, certificate and sync stream.

use crate::wait::{TEST_TIMEOUT, until};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Buf, BytesMut};
use cvlan_base::token::registration::{compute_proof, token_parse};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use rcgen::{CertificateParams, KeyPair};
use reqwest::{Client, Method};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x25519_dalek::{PublicKey, StaticSecret};

/// A controller's agent listener.
pub trait AgentListener {
    fn node_address(&self) -> SocketAddr;
    fn ca_pem(&self) -> String;
}

pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).unwrap();
    bytes
}

/// Returns a unique WireGuard public key.
pub fn wg_key() -> String {
    BASE64.encode(PublicKey::from(&StaticSecret::from(random::<32>())).as_bytes())
}

/// Returns a deterministic key for a number.
pub fn wg_key_of(n: u64) -> String {
    let mut key = [0x5a; 32];
    key[..8].copy_from_slice(&n.to_le_bytes());
    BASE64.encode(key)
}

/// A machine with its keys.
pub struct Machine {
    pub key: KeyPair,
    pub wg: StaticSecret,
    pub nonce: [u8; 16],
    pub name: String,
    /// The agent version with which it registers.
    pub version: &'static str,
}

impl Machine {
    pub fn new(name: &str) -> Self {
        Self {
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            wg: StaticSecret::from(random::<32>()),
            nonce: random(),
            name: name.to_owned(),
            version: "0",
        }
    }

    /// In base64.
    pub fn wg_public_key(&self) -> String {
        BASE64.encode(PublicKey::from(&self.wg))
    }

    /// Returns the body of a valid registration request.
    pub async fn request(&self, controller: &impl AgentListener, token: &str) -> Value {
        let tenant = token_parse(token).unwrap().claims.tenant_slug;
        let path = format!("/client/discover?tenant={tenant}");
        let discovered = request_ok(controller, Method::GET, &path, String::new()).await;
        let discovered: Value = serde_json::from_str(&discovered).unwrap();
        self.request_for(token, discovered["challengeKey"].as_str().unwrap())
    }

    /// Like `request`, but with a known challenge key (base64).
    pub fn request_for(&self, token: &str, challenge: &str) -> Value {
        let parsed = token_parse(token).unwrap();
        let challenge = <[u8; 32]>::try_from(BASE64.decode(challenge).unwrap()).unwrap();
        let csr = CertificateParams::default().serialize_request(&self.key).unwrap();
        let public = PublicKey::from(&self.wg);
        let proof = compute_proof(
            self.wg.diffie_hellman(&PublicKey::from(challenge)).as_bytes(),
            parsed.tenant(),
            parsed.token(),
            public.as_bytes(),
            &Sha256::digest(csr.der()).into(),
            &self.nonce,
        );
        json!({
            "token": token,
            "csr": csr.pem().unwrap(),
            "wgPublicKey": BASE64.encode(public.as_bytes()),
            "proof": BASE64.encode(proof),
            "mac": "02:00:5e:10:00:01",
            "nonce": BASE64.encode(self.nonce),
            "hostname": self.name,
            "os": "test",
            "agentVersion": self.version,
            "endpoints": ["192.0.2.1:51820"],
        })
    }

    pub async fn register(
        &self,
        controller: &impl AgentListener,
        token: &str,
    ) -> v1::RegisterResponse {
        let body = self.request(controller, token).await.to_string();
        serde_json::from_str(&request_ok(controller, Method::POST, "/client/register", body).await)
            .unwrap()
    }

    /// Returns the body of a certificate renewal request.
    pub fn renewal(&self, certificate: &str) -> Value {
        let csr = CertificateParams::default().serialize_request(&self.key).unwrap();
        json!({"certificate": certificate, "csr": csr.pem().unwrap()})
    }

    pub async fn renew(
        &self,
        controller: &impl AgentListener,
        certificate: &str,
    ) -> v1::RenewResponse {
        let body = self.renewal(certificate).to_string();
        serde_json::from_str(&request_ok(controller, Method::POST, "/client/renew", body).await)
            .unwrap()
    }

    /// Opens a sync stream with its certificate.
    pub async fn sync(
        &self,
        controller: &impl AgentListener,
        certificate: &str,
    ) -> Result<Sync, String> {
        let tls = tls_connect(controller, Some((certificate, &self.key))).await?;
        Sync::upgrade(tls).await
    }
}

/// Returns true if this response only means that the cluster is electing a leader or catching up. A
/// stall of the test host can cause it at any time, so tests retry.
pub fn is_transient(status: u16, problem: &Value) -> bool {
    const CODES: [&str; 8] = [
        "no_leader",
        "outcome_unknown",
        "timed_out",
        "change_in_progress",
        "member_behind",
        "view_behind",
        "behind",
        "voter_unreachable",
    ];
    status == 503 && CODES.iter().any(|code| problem["code"] == *code)
}

/// Sends a request that must succeed. Agents' requests are idempotent, so it retries them during an
/// election.
pub(crate) async fn request_ok(
    controller: &impl AgentListener,
    method: Method,
    path: &str,
    body: String,
) -> String {
    let url = format!("https://{}{path}", controller.node_address());
    let request = http_client(&controller.ca_pem())
        .request(method, url)
        .header("content-type", "application/json")
        .body(body);
    let attempt = move || {
        let sent = request.try_clone().unwrap().send();
        async move {
            let response = sent.await.unwrap();
            let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
            let problem = || serde_json::from_str(&text).unwrap_or_default();
            let is_final = status == 200 || !is_transient(status, &problem());
            if is_final { Ok((status, text)) } else { Err(text) }
        }
    };
    let (status, text) = until(path, attempt).await;
    assert_eq!(status, 200, "{path}: {text}");
    text
}

/// reqwest cannot build a client without a default provider.
pub fn install_tls_provider() {
    let _ = crypto_provider().install_default();
}

/// The crypto provider of every TLS connection.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would be a second crypto library"
)]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key share for its first group. The default is P-384, which costs far more CPU time.
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    provider
}

pub fn http_client(ca_pem: &str) -> Client {
    install_tls_provider();
    let ca = reqwest::Certificate::from_pem(ca_pem.as_bytes()).unwrap();
    Client::builder().tls_certs_only([ca]).timeout(TEST_TIMEOUT).build().unwrap()
}

pub async fn tls_connect(
    controller: &impl AgentListener,
    identity: Option<(&str, &KeyPair)>,
) -> Result<TlsStream<TcpStream>, String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(controller.ca_pem().as_bytes()).unwrap()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(crypto_provider().into());
    let builder =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let config = match identity {
        None => builder.with_no_client_auth(),
        Some((pem, key)) => {
            let chain =
                CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect();
            let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    };
    let tcp = TcpStream::connect(controller.node_address()).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, tcp).await.map_err(|e| e.to_string())
}

/// The agent's end of a sync stream.
pub struct Sync {
    io: TlsStream<TcpStream>,
    buffer: BytesMut,
}

impl Sync {
    /// The error is the response's status line and body, or the TLS error.
    pub async fn upgrade(io: TlsStream<TcpStream>) -> Result<Self, String> {
        Self::upgrade_at(io, "/client/sync").await
    }

    pub async fn upgrade_at(io: TlsStream<TcpStream>, path: &str) -> Result<Self, String> {
        let (io, buffer) = Self::upgrade_to(io, path, "cvlan-sync/1").await?;
        Ok(Self { io, buffer })
    }

    /// Opens a vrouter's stream for one of its gateway nodes.
    pub async fn upgrade_as(io: TlsStream<TcpStream>, node: &str) -> Result<Self, String> {
        let extra_headers = format!("cvlan-node: {node}\r\n");
        let (io, buffer) =
            Self::upgrade_with(io, "/client/sync", "cvlan-sync/1", &extra_headers).await?;
        Ok(Self { io, buffer })
    }

    /// Returns the connection and the bytes after the response header.
    pub async fn upgrade_to(
        io: TlsStream<TcpStream>,
        path: &str,
        protocol: &str,
    ) -> Result<(TlsStream<TcpStream>, BytesMut), String> {
        Self::upgrade_with(io, path, protocol, "").await
    }

    async fn upgrade_with(
        mut io: TlsStream<TcpStream>,
        path: &str,
        protocol: &str,
        extra_headers: &str,
    ) -> Result<(TlsStream<TcpStream>, BytesMut), String> {
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n{extra_headers}\r\n"
        );
        io.write_all(request.as_bytes()).await.map_err(|e| e.to_string())?;
        let mut buffer = BytesMut::new();
        let head = loop {
            let read = io.read_buf(&mut buffer).await.map_err(|e| e.to_string())?;
            let text = String::from_utf8_lossy(&buffer).into_owned();
            match text.find("\r\n\r\n") {
                Some(end) if text.starts_with("HTTP/1.1 101 ") => break end + 4,
                Some(_) if text.ends_with('}') => return Err(text),
                Some(_) | None => {}
            }
            if read == 0 {
                return Err(format!("closed: {text}"));
            }
        };
        buffer.advance(head);
        Ok((io, buffer))
    }

    pub async fn send(&mut self, frame: Frame) {
        let bytes = SyncFrame { frame: Some(frame) }.encode_length_delimited_to_vec();
        self.io.write_all(&bytes).await.unwrap();
    }

    pub async fn hello(&mut self, checkpoint: &str) {
        self.hello_with_features(checkpoint, &[]).await;
    }

    /// Sends the hello of an agent that supports these features.
    pub async fn hello_with_features(&mut self, checkpoint: &str, features: &[&str]) {
        let hello = v1::Hello {
            checkpoint: checkpoint.into(),
            agent_version: "0".into(),
            features: features.iter().map(|&feature| feature.to_owned()).collect(),
            ..v1::Hello::default()
        };
        self.send(Frame::Hello(hello)).await;
    }

    /// Reports an SSH server in this state, on a machine that vouches.
    pub async fn report_ssh(&mut self, server: &str, detail: &str) {
        let ssh = Some(v1::SshReport {
            vouches: true,
            lacks_rule: false,
            server: server.into(),
            detail: detail.into(),
        });
        let health = Some(v1::Health { ssh, ..Default::default() });
        self.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
    }

    /// Returns the next frame, or `None` if the stream has ended.
    pub async fn next(&mut self) -> Option<Frame> {
        let read = async {
            loop {
                let mut peek = self.buffer.as_ref();
                if let Ok(length) = prost::encoding::decode_varint(&mut peek) {
                    let start = self.buffer.len() - peek.len();
                    if peek.len() >= length as usize {
                        self.buffer.advance(start);
                        let frame =
                            SyncFrame::decode(self.buffer.split_to(length as usize)).unwrap();
                        return frame.frame;
                    }
                }
                match self.io.read_buf(&mut self.buffer).await {
                    Ok(0) | Err(_) => return None,
                    Ok(_) => {}
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, read)
            .await
            .expect("timed out waiting for a frame or the end of the stream")
    }

    pub async fn map(&mut self) -> v1::Map {
        match self.next().await {
            Some(Frame::Map(map)) => map,
            other => panic!("expected a map, got {other:?}"),
        }
    }

    pub async fn delta(&mut self) -> v1::Delta {
        match self.next().await {
            Some(Frame::Delta(delta)) => delta,
            other => panic!("expected a delta, got {other:?}"),
        }
    }

    pub async fn bye(&mut self) -> v1::Bye {
        match self.next().await {
            Some(Frame::Bye(bye)) => bye,
            other => panic!("expected a bye, got {other:?}"),
        }
    }
}
