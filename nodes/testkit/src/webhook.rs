//! A webhook receiver on loopback, with TLS. It verifies signatures, and records every request.

use crate::machine::{crypto_provider, random};
use crate::wait::until;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// The secret part of every receiver's URL.
pub const WEBHOOK_PATH: &str = "hush";

#[derive(Clone, Debug)]
pub struct WebhookRequest {
    pub id: String,
    pub body: Value,
    /// The status of the response.
    pub status: u16,
}

impl WebhookRequest {
    pub fn text(&self) -> &str {
        self.body["text"].as_str().unwrap()
    }
}

#[derive(Clone)]
pub struct WebhookReceiver {
    port: u16,
    dir: PathBuf,
    key: hmac::Key,
    /// The status for correctly signed requests; `None` delays all responses.
    status: watch::Sender<Option<u16>>,
    requests: Arc<Mutex<Vec<WebhookRequest>>>,
}

impl WebhookReceiver {
    /// Creates `dir`, and writes the files `secret` and `ca.pem` there.
    pub async fn start(dir: &Path) -> Self {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let secret = random::<32>();
        std::fs::create_dir_all(dir).unwrap();
        std::fs::write(dir.join("ca.pem"), identity.cert.pem()).unwrap();
        std::fs::write(dir.join("secret"), format!("whsec_{}\n", STANDARD.encode(secret))).unwrap();
        let private_key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let config = rustls::ServerConfig::builder_with_provider(crypto_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], private_key.into());
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let receiver = Self {
            port: listener.local_addr().unwrap().port(),
            dir: dir.to_owned(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            status: watch::Sender::new(Some(204)),
            requests: Arc::default(),
        };
        let server = receiver.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(acceptor.clone(), stream));
            }
        });
        receiver
    }

    /// The value for `--sink`, with further options.
    pub fn sink(&self, options: &str) -> String {
        let (port, dir) = (self.port, self.dir.display());
        let files = format!("secret-file={dir}/secret&ca-file={dir}/ca.pem");
        format!("webhook+https://127.0.0.1:{port}/{WEBHOOK_PATH}#{files}&{options}")
    }

    /// The body of a superadmin's request for a tenant's webhook with this receiver.
    pub fn resource(&self, name: &str, types: &[&str]) -> Value {
        let read = |file| std::fs::read_to_string(self.dir.join(file)).unwrap();
        serde_json::json!({
            "name": name,
            "url": format!("https://127.0.0.1:{}/{WEBHOOK_PATH}", self.port),
            "types": types,
            "secret": read("secret"),
            "caCertificate": read("ca.pem"),
            "allowsPrivateAddresses": true,
        })
    }

    pub fn request_count(&self) -> usize {
        self.requests.lock().unwrap().len()
    }

    /// `None` delays all responses until a status is set.
    pub fn respond_with(&self, status: Option<u16>) {
        self.status.send_replace(status);
    }

    /// Waits until a request satisfies `holds`, and returns the first one that does.
    pub async fn until_request(&self, holds: impl Fn(&WebhookRequest) -> bool) -> WebhookRequest {
        until("the receiver gets the request", async || {
            let requests = self.requests.lock().unwrap();
            requests.iter().find(|it| holds(it)).cloned().ok_or_else(|| format!("{requests:#?}"))
        })
        .await
    }

    /// Waits for a message that contains `text`, and returns all accepted messages without repeats.
    pub async fn until_accepted(&self, text: &str) -> Vec<WebhookRequest> {
        self.until_request(|it| it.status == 204 && it.text().contains(text)).await;
        let (mut bodies, mut accepted) = (BTreeMap::new(), Vec::<WebhookRequest>::new());
        for request in self.requests.lock().unwrap().iter() {
            let first_body = bodies.entry(&request.id).or_insert(&request.body);
            assert_eq!(**first_body, request.body, "a repeat has the same body");
            if request.status == 204 && accepted.iter().all(|it| it.id != request.id) {
                accepted.push(request.clone());
            }
        }
        accepted
    }

    async fn serve(self, acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(acceptor.accept(stream).await?);
        let (mut headers, mut line) = (BTreeMap::new(), String::new());
        while stream.read_line(&mut line).await? > "\r\n".len() {
            let (name, value) = line.split_once(' ').unwrap();
            headers.insert(name.trim_end_matches(':').to_owned(), value.trim().to_owned());
            line.clear();
        }
        let Some(length) = headers.get("content-length") else { return Ok(()) };
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).await?;
        let id = headers["webhook-id"].clone();
        let prefix = format!("{id}.{}.", headers["webhook-timestamp"]);
        let signature =
            STANDARD.encode(hmac::sign(&self.key, &[prefix.as_bytes(), &body].concat()));
        let is_signed =
            headers["webhook-signature"].split(' ').any(|it| it == format!("v1,{signature}"));
        let status = self.status.subscribe().wait_for(Option::is_some).await.unwrap().unwrap();
        let status = if is_signed { status } else { 401 };
        let body = serde_json::from_slice(&body).unwrap();
        self.requests.lock().unwrap().push(WebhookRequest { id, body, status });
        let response = format!("HTTP/1.1 {status} X\r\nlocation: /\r\nconnection: close\r\n\r\n");
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await
    }
}
