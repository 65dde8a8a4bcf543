//! The app's side of the protocol, for tests and benchmarks. It has no data plane.

use super::noise_stream::NoiseStream;
use crate::base::task::spawn;
use anyhow::{Context, Result, ensure};
use axum::body::{Body, BodyDataStream, to_bytes};
use base64::prelude::{BASE64_STANDARD, Engine};
use cvlan_apps::frame;
use cvlan_apps::key::{DiscoKey, MachineKey, NodeKey};
use cvlan_apps::noise::{HANDSHAKE_HEADER, HEADER_BYTES, Initiator, PROTOCOL, public_key};
use futures_util::StreamExt;
use http::{Request, Response, header};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

/// The capability version of Tailscale 1.102.
const CAPABILITY: u16 = 142;

/// One Noise connection.
pub struct AppClient {
    /// Derived from the machine key, so that a second connection is the same app.
    pub node_key: NodeKey,
    url: String,
    sender: SendRequest<Body>,
}

/// An open map stream.
pub struct MapReader {
    body: BodyDataStream,
    received: Vec<u8>,
}

impl AppClient {
    /// Connects to the login server at `url` with a private machine key. `http` must use HTTP/1.1.
    pub async fn connect(http: &reqwest::Client, url: &str, private_key: [u8; 32]) -> Result<Self> {
        let keys =
            http.get(format!("{url}/key?v={CAPABILITY}")).send().await?.error_for_status()?;
        let keys: Value = keys.json().await?;
        let server: MachineKey =
            serde_json::from_value(keys.get("publicKey").context("no key")?.clone())?;

        let (initiator, initiation) = Initiator::new(&private_key, server, CAPABILITY)?;
        let upgrade = http
            .post(format!("{url}/ts2021"))
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, PROTOCOL)
            .header(HANDSHAKE_HEADER, BASE64_STANDARD.encode(initiation));
        let mut io = upgrade.send().await?.error_for_status()?.upgrade().await?;

        let mut header = [0; HEADER_BYTES];
        io.read_exact(&mut header).await?;
        let [_, length @ ..] = header;
        let mut payload = vec![0; u16::from_be_bytes(length).into()];
        io.read_exact(&mut payload).await?;
        let transport = initiator.finish(&[header.as_slice(), &payload].concat())?;

        let io = TokioIo::new(NoiseStream::new(io, transport));
        let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
        spawn(connection);
        Ok(Self {
            node_key: NodeKey(public_key(&public_key(&private_key).0).0),
            url: url.to_owned(),
            sender,
        })
    }

    /// Sends `fields`, and the version and keys unless `fields` has them. An error has the status and the body.
    pub async fn post(&self, path: &str, mut fields: Value) -> Result<Response<Body>> {
        let object = fields.as_object_mut().context("not an object")?;
        object.entry("Version").or_insert(json!(CAPABILITY));
        object.entry("NodeKey").or_insert(json!(self.node_key));
        object.entry("DiscoKey").or_insert(json!(DiscoKey(public_key(&self.node_key.0).0)));

        let request =
            Request::post(format!("{}{path}", self.url)).body(fields.to_string().into())?;
        let response = self.sender.clone().send_request(request).await?.map(Body::new);
        let status = response.status().as_u16();
        if status != 200 {
            let body = to_bytes(response.into_body(), usize::MAX).await?;
            anyhow::bail!("{status}: {}", String::from_utf8_lossy(&body));
        }
        Ok(response)
    }

    /// Fetches the JSON at a URL from a map.
    pub async fn get(&self, url: &str) -> Result<Value> {
        let request = Request::get(url).body(Body::empty())?;
        let body = self.sender.clone().send_request(request).await?.into_body();
        Ok(serde_json::from_slice(&to_bytes(Body::new(body), usize::MAX).await?)?)
    }

    /// Registers with a token. A refusal is an error.
    pub async fn register(&self, token: &str, hostname: &str) -> Result<Value> {
        let request =
            json!({"Auth": {"AuthKey": token}, "Hostinfo": {"Hostname": hostname, "OS": "linux"}});
        self.register_with(request).await
    }

    pub async fn register_with(&self, request: Value) -> Result<Value> {
        let body = self.post("/machine/register", request).await?.into_body();
        let response: Value = serde_json::from_slice(&to_bytes(body, usize::MAX).await?)?;

        let error = response.get("Error").and_then(Value::as_str).unwrap_or_default();
        ensure!(error.is_empty(), "{error}");
        Ok(response)
    }

    pub async fn report_endpoints(&self, endpoints: &[String]) -> Result<()> {
        self.post("/machine/map", json!({"OmitPeers": true, "Endpoints": endpoints}))
            .await
            .map(drop)
    }

    pub async fn open_map(&self) -> Result<MapReader> {
        let request = json!({"Stream": true, "KeepAlive": true, "Compress": "zstd"});
        let body = self.post("/machine/map", request).await?.into_body().into_data_stream();
        Ok(MapReader { body, received: Vec::new() })
    }
}

impl MapReader {
    /// Returns the JSON of the next message. The end of the stream is an error.
    pub async fn next_text(&mut self) -> Result<String> {
        loop {
            if let Some(json) = frame::decode(&mut self.received)? {
                return Ok(String::from_utf8(json)?);
            }
            self.received.extend_from_slice(&self.body.next().await.context("the stream ended")??);
        }
    }

    /// Skips to the next message that contains `text`.
    pub async fn next_with(&mut self, text: &str) -> Result<Value> {
        loop {
            let message = self.next_text().await?;
            if message.contains(text) {
                return Ok(serde_json::from_str(&message)?);
            }
        }
    }
}
