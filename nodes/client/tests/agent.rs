//! Tests the `cvlan-ctrl` process between a scripted controller (real TLS, mTLS and frames) and a
//! scripted data daemon: interrupted enrolment, resumption after kill -9, changes and deletion.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod authority;
mod local_host;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cvlan_base::id::{TenantId, TokenId};
use cvlan_base::token::registration::{compute_proof, token_parse, token_sign, verify_proof};
use cvlan_client::ctrl::status::Status;
use cvlan_link::local::{self, Config, Proof, Reply, Request};
use cvlan_link::sync::codec::{self, Decoder};
use cvlan_link::tls::spki_sha256;
use cvlan_proto::v1::{self, SyncFrame, TokenClaims, sync_frame::Frame};
use cvlan_testkit::{TEST_TIMEOUT, until};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair,
    PublicKeyData,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use uuid::Uuid;
use x25519_dalek::{PublicKey, StaticSecret};

const EPOCH: &str = "000102030405060708090a0b0c0d0e0f";
const NODE: Uuid = Uuid::from_bytes([0xaa; 16]);

fn at(seq: u64) -> String {
    format!("{EPOCH}.{seq}")
}

/// The fields of a registration that identify the machine.
#[derive(Clone, Debug, PartialEq)]
struct Machine {
    wg_key: String,
    csr_key: Vec<u8>,
    nonce: String,
}

/// The scripted response to a registration.
#[derive(Clone, Copy, Debug, PartialEq)]
enum RegisterReply {
    Accept,
    /// Accept, with a certificate that expired yesterday.
    Old,
    /// Accept, and drop the connection before the machine gets the response.
    CutOff,
    /// 503.
    Busy,
    /// 409 `nonce_replayed`.
    Replayed,
    /// 401 `token_expired`.
    Refuse,
}

struct Controller {
    ca: Issuer<'static, KeyPair>,
    ca_der: CertificateDer<'static>,
    ca_pem: String,
    challenge: StaticSecret,
    responses: Mutex<Vec<RegisterReply>>,
    seen: Mutex<Vec<Machine>>,
    streams: mpsc::Sender<Stream>,
    /// Set if a proxy strips the HTTP upgrade. Polls are then delivered here.
    polls: Mutex<Option<mpsc::Sender<Poll>>>,
    /// The next renewed certificate is signed by a clock that is far ahead.
    ahead: AtomicBool,
}

/// A poll, and the channel for its response.
type Poll = (v1::PollRequest, oneshot::Sender<Response>);

type Response = hyper::Response<Full<Bytes>>;

fn json(status: u16, body: &impl serde::Serialize) -> Response {
    let body = Full::new(serde_json::to_vec(body).unwrap().into());
    hyper::Response::builder()
        .status(status)
        .header("content-type", "application/json")
        .body(body)
        .unwrap()
}

fn problem(status: u16, code: &str) -> Response {
    json(
        status,
        &serde_json::json!({"type": "about:blank", "title": "x", "status": status, "code": code, "detail": "because"}),
    )
}

impl Controller {
    fn new(responses: &[RegisterReply]) -> (Arc<Self>, mpsc::Receiver<Stream>) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let cert = params.self_signed(&key).unwrap();
        let (streams, next_stream) = mpsc::channel(4);
        let mut responses = responses.to_vec();
        responses.reverse();
        let controller = Self {
            ca_der: cert.der().clone(),
            ca_pem: cert.pem(),
            ca: Issuer::new(params, key),
            challenge: StaticSecret::from([9; 32]),
            responses: Mutex::new(responses),
            seen: Mutex::default(),
            streams,
            polls: Mutex::default(),
            ahead: AtomicBool::new(false),
        };
        (Arc::new(controller), next_stream)
    }

    fn token(&self, port: u16) -> String {
        // The first URL refuses connections, so the second is tried.
        self.token_of(2, vec!["https://127.0.0.1:1".into(), format!("https://127.0.0.1:{port}")])
    }

    fn token_of(&self, id: u8, urls: Vec<String>) -> String {
        let claims = TokenClaims {
            token_id: vec![id; 16],
            tenant_id: vec![1; 16],
            cvlan_id: vec![3; 16],
            key_id: vec![4; 16],
            expires_at: u64::MAX,
            max_uses: 1,
            tags: vec![],
            urls,
            ca_spki_sha256: spki_sha256(&self.ca_der).unwrap().to_vec(),
            tenant_slug: "acme".into(),
        };
        token_sign(&claims, &[5; 32])
    }

    /// Starts the listener. Aborting the task closes it with all its streams.
    async fn open(self: &Arc<Self>, port: u16) -> (u16, tokio::task::JoinHandle<()>) {
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new(vec!["127.0.0.1".into()])
            .unwrap()
            .signed_by(&key, &self.ca)
            .unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(self.ca_der.clone()).unwrap();
        let provider = Arc::new(cvlan_testkit::crypto_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap())
            .with_single_cert(
                vec![leaf.der().clone(), self.ca_der.clone()],
                PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let controller = self.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (tcp, _) = listener.accept().await.unwrap();
                let (acceptor, controller) = (acceptor.clone(), controller.clone());
                connections.spawn(async move {
                    let Ok(tls) = acceptor.accept(tcp).await else { return };
                    let proven = tls.get_ref().1.peer_certificates().is_some();
                    let service = hyper::service::service_fn(|request| {
                        controller.clone().respond(request, proven)
                    });
                    let connection = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(tls), service);
                    let _ = connection.with_upgrades().await;
                });
            }
        });
        (port, task)
    }

    async fn respond(
        self: Arc<Self>,
        request: hyper::Request<Incoming>,
        proven: bool,
    ) -> Result<Response, String> {
        match request.uri().path() {
            "/client/discover" => {
                assert_eq!(request.uri().query(), Some("tenant=acme"));
                Ok(json(
                    200,
                    &serde_json::json!({
                        "controllers": [],
                        "caFingerprint": "sha256:00",
                        "challengeKey": BASE64.encode(PublicKey::from(&self.challenge).as_bytes()),
                        "somethingNew": 1,
                    }),
                ))
            }
            "/client/register" => {
                let body = request.into_body().collect().await.unwrap().to_bytes();
                self.register(&serde_json::from_slice(&body).unwrap())
            }
            "/client/renew" => {
                assert!(!proven, "an expired certificate is not presented");
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let received: v1::RenewRequest = serde_json::from_slice(&body).unwrap();
                let mut csr = CertificateSigningRequestParams::from_pem(&received.csr).unwrap();
                let had = CertificateDer::from_pem_slice(received.certificate.as_bytes()).unwrap();
                let key = Sha256::digest(csr.public_key.subject_public_key_info());
                assert_eq!(spki_sha256(&had), Some(key.into()), "the key stays");
                if self.ahead.swap(false, Ordering::Relaxed) {
                    csr.params.not_before = rcgen::date_time_ymd(4000, 1, 1);
                }
                let certificate = csr.signed_by(&self.ca).unwrap().pem();
                Ok(json(
                    200,
                    &v1::RenewResponse {
                        certificate,
                        ca_chain: vec![self.ca_pem.clone()],
                        ca: None,
                    },
                ))
            }
            "/client/sync" if self.polls.lock().unwrap().is_some() => {
                let page = Full::new("<html>no</html>".into());
                Ok(hyper::Response::builder()
                    .status(502)
                    .header("content-type", "text/html")
                    .body(page)
                    .unwrap())
            }
            "/client/poll" => {
                assert!(proven, "poll without a certificate");
                let polls = self.polls.lock().unwrap().clone().ok_or("polling is disabled")?;
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let (response, answered) = oneshot::channel();
                polls
                    .send((serde_json::from_slice(&body).unwrap(), response))
                    .await
                    .map_err(|e| e.to_string())?;
                answered.await.map_err(|e| e.to_string())
            }
            "/client/sync" => {
                assert!(proven, "sync without a certificate");
                assert_eq!(request.headers()["upgrade"], "cvlan-sync/1");
                tokio::spawn(async move {
                    let io = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
                    let _ = self
                        .streams
                        .send(Stream {
                            io,
                            decoder: Decoder::default(),
                            has_checkpoint: false,
                            needs_heartbeat: false,
                        })
                        .await;
                });
                let switching =
                    hyper::Response::builder().status(101).header("connection", "upgrade");
                Ok(switching.header("upgrade", "cvlan-sync/1").body(Full::default()).unwrap())
            }
            // Released controllers lack these routes.
            "/client/leave" | "/client/removal" => Ok(problem(404, "route_not_found")),
            path => panic!("{path}"),
        }
    }

    fn register(&self, body: &v1::RegisterRequest) -> Result<Response, String> {
        let response = self.responses.lock().unwrap().pop().unwrap_or(RegisterReply::Accept);
        let mut csr = CertificateSigningRequestParams::from_pem(&body.csr).unwrap();
        let csr_der =
            rustls::pki_types::CertificateSigningRequestDer::from_pem_slice(body.csr.as_bytes())
                .unwrap();
        let decode = |text: &str| BASE64.decode(text).unwrap();
        let wg_key: [u8; 32] = decode(&body.wg_public_key).try_into().unwrap();
        let shared = self.challenge.diffie_hellman(&PublicKey::from(wg_key)).to_bytes();
        let (tenant, token) =
            (TenantId(Uuid::from_bytes([1; 16])), token_parse(&body.token).unwrap().token());
        let csr_sha256 = Sha256::digest(&csr_der).into();
        let nonce = decode(&body.nonce).try_into().unwrap();
        assert!(
            verify_proof(
                &decode(&body.proof),
                &shared,
                tenant,
                token,
                &wg_key,
                &csr_sha256,
                &nonce
            ),
            "the proof"
        );
        assert_eq!((body.mac.len(), body.hostname.as_str()), (17, "m1"));
        let csr_key = csr.public_key.subject_public_key_info();
        let (wg_key, nonce) = (body.wg_public_key.clone(), body.nonce.clone());
        self.seen.lock().unwrap().push(Machine { wg_key, csr_key, nonce });
        match response {
            RegisterReply::Busy => return Ok(problem(503, "no_leader")),
            RegisterReply::Replayed => return Ok(problem(409, "nonce_replayed")),
            RegisterReply::Refuse => return Ok(problem(401, "token_expired")),
            // A service error drops the connection.
            RegisterReply::CutOff => return Err("cut off".into()),
            RegisterReply::Accept | RegisterReply::Old => {}
        }
        if response == RegisterReply::Old {
            csr.params.not_after = rcgen::date_time_ymd(1970, 1, 1)
                + SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
                - Duration::from_secs(24 * 3600);
        }
        let map = serde_json::to_value(v1::Map {
            checkpoint: at(10),
            self_: Some(own()),
            peers: vec![peer(1)],
            more: false,
            ..Default::default()
        });
        Ok(json(
            200,
            &serde_json::json!({
                "nodeId": NODE.to_string(),
                "certificate": csr.signed_by(&self.ca).unwrap().pem(),
                "caChain": [self.ca_pem],
                "addresses": ["10.0.0.2/24"],
                "checkpoint": at(10),
                "map": map.unwrap(),
                "somethingNew": {},
            }),
        ))
    }
}

fn own() -> v1::Self_ {
    v1::Self_ {
        node_id: NODE.to_string(),
        name: "m1".into(),
        addresses: vec!["10.0.0.2/24".into()],
        tenant: "acme".into(),
        cvlan: "prod".into(),
        status: "active".into(),
        ..v1::Self_::default()
    }
}

fn peer(n: u8) -> v1::Peer {
    v1::Peer {
        node_id: Uuid::from_bytes([n; 16]).to_string(),
        name: format!("n{n}"),
        wg_public_key: vec![n; 32],
        ipv4: format!("10.0.0.{}", 100 + n),
        ipv6: String::new(),
        endpoints: vec!["192.0.2.1:51820".into()],
        ..v1::Peer::default()
    }
}

/// The controller's end of a sync stream.
struct Stream {
    io: TokioIo<hyper::upgrade::Upgraded>,
    decoder: Decoder,
    has_checkpoint: bool,
    /// After the first checkpoint, the agent acknowledges only heartbeats.
    needs_heartbeat: bool,
}

impl Stream {
    async fn send(&mut self, frame: Frame) {
        self.needs_heartbeat = matches!(frame, Frame::Delta(_))
            || self.has_checkpoint && matches!(frame, Frame::Map(_));
        self.io
            .write_all(&codec::encode(&SyncFrame { frame: Some(frame) }).unwrap())
            .await
            .unwrap();
        self.io.flush().await.unwrap();
    }

    async fn next(&mut self) -> Frame {
        let mut buffer = [0; 4096];
        loop {
            if let Some(frame) = self.decoder.next_frame().unwrap() {
                return frame.frame.unwrap();
            }
            let length =
                timeout(TEST_TIMEOUT, self.io.read(&mut buffer)).await.expect("a frame").unwrap();
            assert!(length > 0, "the agent closed the stream");
            self.decoder.push(&buffer[..length]);
        }
    }

    async fn hello(&mut self) -> v1::Hello {
        match self.next().await {
            Frame::Hello(hello) => {
                self.has_checkpoint = !hello.checkpoint.is_empty();
                hello
            }
            other => panic!("{other:?} where hello was expected"),
        }
    }

    async fn acked(&mut self, checkpoint: &str) {
        self.has_checkpoint = true;
        if self.needs_heartbeat {
            let heartbeat =
                v1::Heartbeat { checkpoint: checkpoint.to_owned(), ..Default::default() };
            self.send(Frame::Heartbeat(heartbeat)).await;
        }
        loop {
            match self.next().await {
                Frame::Ack(ack) if ack.checkpoint == checkpoint => return,
                Frame::Ack(_) | Frame::Endpoints(_) | Frame::Heartbeat(_) => {}
                other => panic!("{other:?} where an ack of {checkpoint} was expected"),
            }
        }
    }
}

/// A data daemon that records its requests.
fn fake_data_daemon(socket: PathBuf) -> mpsc::Receiver<Request> {
    let (received, requests) = mpsc::channel(64);
    let listener = local::listen(&socket).unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let received = received.clone();
            let response = move |request| handle_daemon_request(request, received.clone());
            tokio::spawn(local::serve(stream, Duration::MAX, response));
        }
    });
    requests
}

async fn handle_daemon_request(request: Request, received: mpsc::Sender<Request>) -> Reply {
    let key = StaticSecret::from([77; 32]);
    let public_key = PublicKey::from(&key).to_bytes();
    match &request {
        Request::Status(_) => Reply::Status(Box::new(local::Status {
            public_key: public_key.to_vec(),
            listen_port: 51820,
            ifname: "cvlan0".into(),
            checkpoint: "x".into(),
            enforces_rules: true,
            protects_ssh_identity: true,
            ..local::Status::default()
        })),
        Request::Prove(c) => {
            let theirs = <[u8; 32]>::try_from(c.challenge_key.as_slice()).unwrap();
            let shared = key.diffie_hellman(&PublicKey::from(theirs)).to_bytes();
            let [tenant, token] = [&c.tenant, &c.token].map(|id| Uuid::from_slice(id).unwrap());
            let (csr, nonce) = (c.csr_sha256.as_slice(), c.nonce.as_slice());
            let (csr, nonce) = (csr.try_into().unwrap(), nonce.try_into().unwrap());
            let (tenant, token) = (TenantId(tenant), TokenId(token));
            let proof = compute_proof(&shared, tenant, token, &public_key, csr, nonce);
            Reply::Proof(Proof { public_key: public_key.to_vec(), proof: proof.to_vec() })
        }
        // Only the addresses of controllers and relays.
        Request::Configure(config) if config.base.as_ref() == Some(&config.checkpoint) => {
            Reply::Done(())
        }
        Request::Configure(_) | Request::Down(()) | Request::Isolate(_) => {
            received.send(request).await.unwrap();
            Reply::Done(())
        }
        Request::Query(_)
        | Request::Flows(())
        | Request::FlowsDelivered(_)
        | Request::WaitForChange(()) => Reply::unknown(),
    }
}

async fn next_request(requests: &mut mpsc::Receiver<Request>) -> Request {
    timeout(TEST_TIMEOUT, requests.recv()).await.expect("a request to the data daemon").unwrap()
}

/// The next full configuration.
async fn next_config(requests: &mut mpsc::Receiver<Request>) -> Config {
    let Request::Configure(config) = next_request(requests).await else { panic!() };
    assert_eq!(config.base, None);
    *config
}

/// The base and the contents of the next patch.
async fn next_patch(requests: &mut mpsc::Receiver<Request>) -> (String, Config) {
    let Request::Configure(config) = next_request(requests).await else { panic!() };
    (config.base.clone().unwrap(), *config)
}

struct Agent(Child);

impl Agent {
    fn start(dir: &Path, token: Option<&str>) -> Self {
        Self::start_with(dir, token, &[])
    }

    fn start_with(dir: &Path, token: Option<&str>, settings: &[(&str, &str)]) -> Self {
        Self(Self::command(dir, token, settings).spawn().unwrap())
    }

    fn command(dir: &Path, token: Option<&str>, settings: &[(&str, &str)]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cvlan-ctrl"));
        command
            .arg("--state-dir")
            .arg(dir.join("state"))
            .arg("--cvland-socket")
            .arg(dir.join("cvland.sock"));
        command.args(["--hostname", "m1"]).env_remove("CVLAN_TOKEN");
        command.envs(settings.iter().copied());
        command.arg("--hosts-file").arg(dir.join("hosts"));
        if let Some(token) = token {
            command.args(["--token", token]);
        }
        command.stdin(Stdio::null());
        command
    }

    async fn exit_code(&mut self) -> Option<i32> {
        let check = async || self.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned());
        until("cvlan-ctrl ends", check).await.code()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn status(dir: &Path) -> Status {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_cvlan-ctrl"));
    command.arg("status").arg("--state-dir").arg(dir.join("state")).args(["-o", "json"]);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Waits until the running agent reports an error that contains `text`.
async fn until_error(dir: &Path, text: &str) -> Status {
    until(&format!("the agent reports an error with {text:?}"), async || {
        let shown = status(dir).await;
        let is_reported = shown.running && !shown.error.is_empty() && shown.error.contains(text);
        if is_reported { Ok(shown) } else { Err(format!("{shown:?}")) }
    })
    .await
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

async fn next_stream(streams: &mut mpsc::Receiver<Stream>) -> Stream {
    timeout(TEST_TIMEOUT, streams.recv()).await.expect("a sync stream").unwrap()
}

#[test]
fn machine_enrols_syncs_and_resumes_after_every_restart() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) =
            Controller::new(&[RegisterReply::Busy, RegisterReply::CutOff, RegisterReply::Accept]);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let agent = Agent::start(dir.path(), Some(&controller.token(port)));

        // Enrolment: busy, then interrupted after it was accepted, then retried. It is the same
        // machine each time.
        let mut stream = next_stream(&mut streams).await;
        let seen = controller.seen.lock().unwrap().clone();
        assert_eq!(seen.len(), 3);
        assert!(seen.iter().all(|machine| *machine == seen[0]), "{seen:?}");

        // The network map from the registration is applied before the first sync frame.
        let hello = stream.hello().await;
        assert_eq!(hello.checkpoint, at(10));
        let config = next_config(&mut requests).await;
        assert_eq!((config.checkpoint.as_str(), config.peers.len()), (at(10).as_str(), 1));
        assert_eq!(config.own.unwrap().addresses, ["10.0.0.2/24"]);
        stream.acked(&at(10)).await;

        // A delta in two parts is applied atomically, with the last part.
        let checkpoint = at(12);
        let part = |upserts, more| v1::Delta {
            checkpoint: checkpoint.clone(),
            upserts,
            more,
            ..v1::Delta::default()
        };
        stream.send(Frame::Delta(part(vec![peer(2)], true))).await;
        stream.send(Frame::Delta(part(vec![peer(3)], false))).await;
        let (base, patch) = next_patch(&mut requests).await;
        assert_eq!((base, patch.checkpoint, patch.peers.len()), (at(10), at(12), 2));
        stream.acked(&at(12)).await;
        // Nothing changed: the checkpoint advances, and the data daemon is not reconfigured.
        stream
            .send(Frame::Heartbeat(v1::Heartbeat { checkpoint: at(15), ..Default::default() }))
            .await;
        stream.acked(&at(15)).await;
        let shown = status(dir.path()).await;
        assert_eq!(
            (shown.node_id.as_str(), shown.name.as_str()),
            (NODE.to_string().as_str(), "m1")
        );
        assert_eq!((shown.checkpoint.as_str(), shown.peers.len()), (at(15).as_str(), 3));
        assert_eq!(
            (shown.full_maps, shown.deltas, shown.connected, shown.running),
            (1, 1, true, true)
        );

        // After kill -9 it resumes from the checkpoint of its last change with a delta, without a token.
        drop(agent);
        drop(stream);
        let shown = status(dir.path()).await;
        assert_eq!(
            (shown.checkpoint.as_str(), shown.connected, shown.running),
            (at(12).as_str(), false, false)
        );
        let mut agent = Agent::start(dir.path(), None);
        let config = next_config(&mut requests).await;
        assert_eq!((config.checkpoint, config.peers.len()), (at(12), 3));
        let mut stream = next_stream(&mut streams).await;
        assert_eq!(stream.hello().await.checkpoint, at(12));
        let removed = vec![peer(1).node_id];
        stream
            .send(Frame::Delta(v1::Delta { checkpoint: at(16), removed, ..v1::Delta::default() }))
            .await;
        let (base, patch) = next_patch(&mut requests).await;
        assert_eq!((base, patch.removed), (at(12), vec![peer(1).node_id]));
        stream.acked(&at(16)).await;

        // The controller fails in the middle of a map, and returns at another checkpoint. No
        // partial map was applied.
        stream
            .send(Frame::Map(v1::Map {
                checkpoint: at(17),
                self_: None,
                peers: vec![peer(9)],
                more: true,
                ..Default::default()
            }))
            .await;
        listener.abort();
        let _ = listener.await;
        drop(stream);
        let (_, listener) = controller.open(port).await;
        let mut stream = next_stream(&mut streams).await;
        assert_eq!(stream.hello().await.checkpoint, at(16));
        // A checkpoint that goes backwards is rejected.
        stream.send(Frame::Delta(v1::Delta { checkpoint: at(3), ..v1::Delta::default() })).await;
        let mut stream = next_stream(&mut streams).await;
        assert_eq!(stream.hello().await.checkpoint, at(16));
        let shown = status(dir.path()).await;
        assert_eq!(
            (shown.full_maps, shown.deltas, shown.full_maps_total, shown.deltas_total),
            (0, 1, 1, 2)
        );

        // A new epoch of the log: the full map is accepted at any sequence number.
        let epoch = format!("ff{}.1", &EPOCH[2..]);
        let map = v1::Map {
            checkpoint: epoch.clone(),
            self_: Some(own()),
            peers: vec![peer(4)],
            more: false,
            ..Default::default()
        };
        stream.send(Frame::Map(map)).await;
        let config = next_config(&mut requests).await;
        assert_eq!((&config.checkpoint, config.peers.len()), (&epoch, 1));
        stream.acked(&epoch).await;

        // Deleted: the tunnel goes down, and the agent exits with a specific exit code.
        stream
            .send(Frame::Bye(v1::Bye { code: "node_deleted".into(), detail: "deleted".into() }))
            .await;
        assert_eq!(next_request(&mut requests).await, Request::Down(()));
        assert_eq!(agent.exit_code().await, Some(4));
        let shown = status(dir.path()).await;
        assert_eq!((shown.status.as_str(), shown.peers.len()), ("deleted", 0));
        let text = shown.to_string();
        assert!(text.starts_with("deleted: to enrol again, run a new install command"), "{text}");
        assert_eq!(["deleted", "new token"].map(|part| text.matches(part).count()), [1, 1]);
        listener.abort();
    });
}

#[test]
fn expired_certificate_is_renewed_and_presented() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[RegisterReply::Old]);
        let (port, listener) = controller.open(0).await;
        let _requests = fake_data_daemon(dir.path().join("cvland.sock"));
        // Two controllers. The clock of the first is ahead, so its certificate is not yet valid.
        controller.ahead.store(true, Ordering::Relaxed);
        let urls = vec![format!("https://127.0.0.1:{port}"), format!("https://127.0.0.1:{port}/")];
        let agent = Agent::start(dir.path(), Some(&controller.token_of(2, urls)));
        // TLS rejects an expired certificate.
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        let shown = status(dir.path()).await;
        assert!(shown.certificate_until.as_str() > "2100", "{}", shown.certificate_until);
        // The new certificate is persisted.
        drop((agent, stream));
        let _agent = Agent::start(dir.path(), None);
        next_stream(&mut streams).await.hello().await;
        assert!(!controller.ahead.load(Ordering::Relaxed));
        listener.abort();
    });
}

#[test]
fn new_token_updates_controller_urls_of_registered_machine() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[RegisterReply::Accept]);
        let (port, listener) = controller.open(0).await;
        let _requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let agent = Agent::start(dir.path(), Some(&controller.token(port)));
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        // In this order: an agent whose stream closes opens another one.
        drop((agent, stream));
        listener.abort();
        let _ = listener.await;
        let old_port = format!(":{port}");

        let (port, listener) = controller.open(0).await;
        let token = controller.token_of(7, vec![format!("https://127.0.0.1:{port}")]);
        // A token for another certificate authority changes nothing.
        let other_ca = Controller::new(&[]).0.token_of(8, vec!["https://127.0.0.1:1".into()]);
        for token in [other_ca, "cvj_nonsense".into()] {
            let _agent = Agent::start(dir.path(), Some(&token));
            let shown = until_error(dir.path(), "").await;
            assert!(shown.controller.ends_with(":1") || shown.controller.ends_with(&old_port));
            assert!(streams.try_recv().is_err());
        }
        let agent = Agent::start(dir.path(), Some(&token));
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        drop((agent, stream));
        // The new addresses are persisted.
        let _agent = Agent::start(dir.path(), None);
        next_stream(&mut streams).await.hello().await;
        assert_eq!(controller.seen.lock().unwrap().len(), 1, "it registered once");
        listener.abort();
    });
}

#[test]
fn deleted_machine_rejoins_only_with_new_token() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[]);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let urls = vec![format!("https://127.0.0.1:{port}")];
        let (first, second) = (controller.token_of(2, urls.clone()), controller.token_of(7, urls));
        let deleted =
            || Frame::Bye(v1::Bye { code: "node_deleted".into(), detail: "deleted".into() });
        // Each start: the token, the number of registrations by then, and the exit code.
        for (token, registered, exit_code) in
            [(Some(&first), 1, Some(4)), (Some(&second), 2, None), (Some(&second), 2, Some(4))]
        {
            let mut agent = Agent::start(dir.path(), token.map(String::as_str));
            let mut stream = next_stream(&mut streams).await;
            stream.hello().await;
            assert_eq!(
                controller.seen.lock().unwrap().len(),
                registered.min(2) - usize::from(exit_code.is_none())
            );
            stream.send(deleted()).await;
            while next_request(&mut requests).await != Request::Down(()) {}
            match exit_code {
                Some(code) => assert_eq!(agent.exit_code().await, Some(code)),
                None => {
                    next_stream(&mut streams).await.hello().await;
                    let seen = controller.seen.lock().unwrap().clone();
                    assert_eq!(seen.len(), registered);
                    assert_eq!(seen[0].wg_key, seen[1].wg_key);
                    assert_ne!(seen[0].csr_key, seen[1].csr_key, "it is another node");
                }
            }
        }
        listener.abort();
    });
}

/// Waits until the hosts file has all of `names` and none of `others`.
async fn until_hosts_file_has(dir: &Path, names: &[&str], others: &[&str]) -> String {
    until(&format!("the hosts file has {names:?} and not {others:?}"), async || {
        let text = std::fs::read_to_string(dir.join("hosts")).unwrap_or_default();
        let has = |name: &&str| text.contains(name);
        if names.iter().all(has) && !others.iter().any(has) { Ok(text) } else { Err(text) }
    })
    .await
}

#[test]
fn hosts_file_has_peer_names_until_machine_leaves() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let system = "127.0.0.1 localhost\n";
        std::fs::write(dir.path().join("hosts"), system).unwrap();
        let (controller, mut streams) = Controller::new(&[]);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let urls = vec![format!("https://127.0.0.1:{port}")];
        let (first, second) = (controller.token_of(2, urls.clone()), controller.token_of(7, urls));
        let mut agent = Agent::start(dir.path(), Some(&first));
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        let own = "10.0.0.2 m1.prod.internal\n";
        until_hosts_file_has(dir.path(), &[own, "10.0.0.101 n1.prod.internal\n"], &[]).await;
        let (upserts, removed) = (vec![peer(2)], vec![peer(1).node_id]);
        let delta = v1::Delta { checkpoint: at(12), upserts, removed, ..v1::Delta::default() };
        stream.send(Frame::Delta(delta)).await;
        let text =
            until_hosts_file_has(dir.path(), &[own, "10.0.0.102 n2.prod.internal\n"], &["n1."])
                .await;
        assert!(text.starts_with(system), "{text}");
        // Another program, such as Kubernetes' kubelet, rewrites the file. The agent's periodic
        // check, every 30 s, could not restore it four times within the limit.
        let restores = async {
            for _ in 0..4 {
                std::fs::write(dir.path().join("hosts.new"), system).unwrap();
                std::fs::rename(dir.path().join("hosts.new"), dir.path().join("hosts")).unwrap();
                until_hosts_file_has(dir.path(), &[own, "10.0.0.102 n2.prod.internal\n"], &["n1."])
                    .await;
            }
        };
        timeout(TEST_TIMEOUT, restores).await.expect("the agent watches the file");

        // It leaves permanently, and can only rejoin with a new token.
        let leave = async || {
            let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_cvlancli"));
            command.arg("--state-dir").arg(dir.path().join("state")).args(["leave", "--yes"]);
            command.output().await.unwrap()
        };
        let output = leave().await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        while next_request(&mut requests).await != Request::Down(()) {}
        assert_eq!(agent.exit_code().await, Some(4));
        assert_eq!(std::fs::read_to_string(dir.path().join("hosts")).unwrap(), system);
        assert!(leave().await.status.success(), "the fake daemon still reports a tunnel");
        assert_eq!(next_request(&mut requests).await, Request::Down(()));
        for token in [Some(&first), None] {
            let mut agent = Agent::start(dir.path(), token.map(String::as_str));
            assert_eq!(agent.exit_code().await, Some(4));
        }
        let _agent = Agent::start(dir.path(), Some(&second));
        next_stream(&mut streams).await.hello().await;
        assert_eq!(controller.seen.lock().unwrap().len(), 2);
        until_hosts_file_has(dir.path(), &[own], &[]).await;
        listener.abort();
    });
}

#[test]
fn records_reach_cvland_and_the_hosts_file_also_after_a_restart_without_a_controller() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("hosts"), "").unwrap();
        let (controller, mut streams) = Controller::new(&[]);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let agent = Agent::start(dir.path(), Some(&controller.token(port)));
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        next_config(&mut requests).await;
        let record = |n: u8, name: &str| v1::Name {
            id: peer(n).node_id,
            name: name.into(),
            nodes: vec![peer(1).node_id],
            ..v1::Name::default()
        };
        let (wiki, git) = (record(7, "wiki.corp.test"), record(8, "git.prod.internal"));
        let added = v1::Names { upserts: vec![wiki.clone(), git.clone()], removed: vec![] };
        let removed = v1::Names { upserts: vec![], removed: vec![git.id] };
        let (wiki_line, git_line) = ("10.0.0.101 wiki.corp.test ", "10.0.0.101 git.prod.internal ");
        for (seq, names, present, absent) in [
            (12, added, &[wiki_line, git_line][..], &[][..]),
            (13, removed, &[wiki_line], &[git_line]),
        ] {
            let (checkpoint, names) = (at(seq), Some(names));
            let delta = v1::Delta { checkpoint, names: names.clone(), ..v1::Delta::default() };
            stream.send(Frame::Delta(delta)).await;
            assert_eq!(next_patch(&mut requests).await.1.names, names);
            until_hosts_file_has(dir.path(), present, absent).await;
        }
        drop(agent);
        listener.abort();
        let _agent = Agent::start(dir.path(), None);
        assert_eq!(next_config(&mut requests).await.names.unwrap().upserts, [wiki]);
    });
}

#[test]
fn a_support_bundle_has_the_status_and_no_secret() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[]);
        let (port, listener) = controller.open(0).await;
        let _requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let token = controller.token(port);
        // Connections to this machine need no proxy.
        let proxy = [("CVLAN_PROXY", "http://ann:hush-4711@proxy.test:3128")];
        let _agent = Agent::start_with(dir.path(), Some(&token), &proxy);
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        until_hosts_file_has(dir.path(), &["m1.prod.internal"], &[]).await;

        let archive = dir.path().join("bundle.tar.gz");
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_cvlancli"));
        command.arg("--state-dir").arg(dir.path().join("state"));
        let output = command.arg("support-bundle").arg("--to").arg(&archive).output().await;
        let output = output.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.contains("names and addresses"), "{stderr}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), archive.to_str().unwrap());
        let text = std::process::Command::new("tar").arg("-xzOf").arg(&archive).output().unwrap();
        let text = String::from_utf8(text.stdout).unwrap();
        for part in ["proxy = proxy.test:3128", "\"dropped\"", "peers        ", "$ ip route show"] {
            assert!(text.contains(part), "{part:?} is missing: {text}");
        }
        let store = cvlan_link::store::Store::open_read_only(&dir.path().join("state"));
        let key = store.unwrap().unwrap().identity().unwrap().unwrap().device_key;
        let key = BASE64.encode(key);
        for secret in ["hush-4711", &token, &key] {
            assert!(!text.contains(secret), "{secret} is in the archive: {text}");
        }
        listener.abort();
    });
}

#[test]
fn status_during_registration_reports_why_it_waits() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, _streams) = Controller::new(&[RegisterReply::Busy; 64]);
        let (port, listener) = controller.open(0).await;
        let _requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let url = format!("https://127.0.0.1:{port}");
        // The token as an 80-column terminal wraps it, and as Notepad saves it.
        let token = controller.token_of(2, vec![url.clone()]);
        let broken = format!("\u{feff}{}\r\n{}\r\n", &token[..80], &token[80..]);
        let _agent = Agent::start(dir.path(), Some(&broken));
        let shown = until_error(dir.path(), "no_leader").await;
        assert_eq!((shown.controller.as_str(), shown.running), (url.as_str(), true));
        assert!(shown.to_string().starts_with("registering with https://127.0.0.1:"), "{shown}");
        listener.abort();
    });
}

#[test]
fn disabled_node_is_isolated_and_keeps_retrying() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) =
            Controller::new(&[RegisterReply::Replayed, RegisterReply::Accept]);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let _agent = Agent::start(dir.path(), Some(&controller.token(port)));
        let mut stream = next_stream(&mut streams).await;
        let seen = controller.seen.lock().unwrap().clone();
        assert_eq!((&seen[0].wg_key, &seen[0].csr_key), (&seen[1].wg_key, &seen[1].csr_key));
        assert_ne!(seen[0].nonce, seen[1].nonce, "a nonce that was seen is not sent again");
        next_config(&mut requests).await;
        stream.hello().await;
        stream
            .send(Frame::Bye(v1::Bye { code: "node_disabled".into(), detail: "disabled".into() }))
            .await;
        assert!(matches!(next_request(&mut requests).await, Request::Isolate(_)));
        let mut stream = next_stream(&mut streams).await;
        assert_eq!(stream.hello().await.checkpoint, "", "back with nothing: a full map");
        let map = v1::Map {
            checkpoint: at(20),
            self_: Some(own()),
            peers: vec![],
            more: false,
            ..Default::default()
        };
        stream.send(Frame::Map(map)).await;
        next_config(&mut requests).await;
        stream.acked(&at(20)).await;
        listener.abort();
    });
}

/// Builds a response.
type MakeResponse = Box<dyn Fn() -> Response + Send>;

/// Responds to polls by the agent's checkpoint, with the same response for a repeated poll. Polls
/// without a scripted response are held.
fn respond_to_polls<const N: usize>(
    responses: [(String, MakeResponse); N],
) -> (mpsc::Sender<Poll>, mpsc::Receiver<Poll>) {
    let (polls, mut coming) = mpsc::channel::<Poll>(4);
    let (hold, held) = mpsc::channel(4);
    tokio::spawn(async move {
        while let Some((request, response)) = coming.recv().await {
            assert!((1..=55).contains(&request.wait), "{request:?}");
            let known = responses.iter().find(|(checkpoint, _)| *checkpoint == request.checkpoint);
            match known.map(|(_, make)| make()) {
                // The agent has abandoned this poll and sent another, because its endpoints have
                // changed.
                Some(body) => drop(response.send(body)),
                None => {
                    if hold.send((request, response)).await.is_err() {
                        return;
                    }
                }
            }
        }
    });
    (polls, held)
}

#[test]
fn agent_polls_if_upgrade_is_stripped_and_returns_to_stream() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[RegisterReply::Accept]);
        let delta = || {
            let delta =
                v1::Delta { checkpoint: at(12), upserts: vec![peer(2)], ..v1::Delta::default() };
            json(
                200,
                &v1::PollResponse {
                    checkpoint: at(12),
                    delta: Some(delta),
                    ..v1::PollResponse::default()
                },
            )
        };
        let keepalive = || {
            json(
                200,
                &v1::PollResponse {
                    checkpoint: at(15),
                    keepalive: true,
                    ..v1::PollResponse::default()
                },
            )
        };
        let (polls, mut held) =
            respond_to_polls([(at(10), Box::new(delta)), (at(12), Box::new(keepalive))]);
        *controller.polls.lock().unwrap() = Some(polls);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let mut agent = Agent::start(dir.path(), Some(&controller.token(port)));
        next_config(&mut requests).await;
        let (base, patch) = next_patch(&mut requests).await;
        assert_eq!((base, patch.checkpoint, patch.peers.len()), (at(10), at(12), 1));
        // Nothing changed: the checkpoint advances, and the data daemon is not reconfigured.
        let (request, response) =
            timeout(TEST_TIMEOUT, held.recv()).await.expect("a poll").unwrap();
        assert_eq!(request.checkpoint, at(15));
        let shown = status(dir.path()).await;
        assert_eq!(
            (shown.checkpoint.as_str(), shown.peers.len(), shown.connected),
            (at(15).as_str(), 2, true)
        );

        // The poll fails and the proxy is gone, so the agent opens a stream.
        *controller.polls.lock().unwrap() = None;
        drop((response, held));
        let mut stream = next_stream(&mut streams).await;
        assert_eq!(stream.hello().await.checkpoint, at(15));

        // Back to polling. A poll reports a deleted node like the stream does.
        let deleted = || problem(401, "node_deleted");
        let (polls, _held) = respond_to_polls([(at(15), Box::new(deleted))]);
        *controller.polls.lock().unwrap() = Some(polls);
        drop(stream);
        assert_eq!(next_request(&mut requests).await, Request::Down(()));
        assert_eq!(agent.exit_code().await, Some(4));
        listener.abort();
    });
}

#[test]
fn rejected_registration_exits_with_specific_code() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, _streams) = Controller::new(&[RegisterReply::Refuse]);
        let (port, listener) = controller.open(0).await;
        let _requests = fake_data_daemon(dir.path().join("cvland.sock"));
        assert_eq!(
            Agent::start(dir.path(), Some(&controller.token(port))).exit_code().await,
            Some(3)
        );
        let shown = status(dir.path()).await;
        assert!(!shown.error.is_empty() && shown.to_string().contains(&shown.error), "{shown}");
        assert_eq!(Agent::start(dir.path(), Some("cvj_nonsense")).exit_code().await, Some(3));
        assert_eq!(Agent::start(dir.path(), None).exit_code().await, Some(1));
        // The agent sends nothing to a controller with another CA.
        let (other, _streams) = Controller::new(&[]);
        let (other_port, other_listener) = other.open(0).await;
        let mut agent = Agent::start(dir.path(), Some(&controller.token(other_port)));
        until_error(dir.path(), "pinned").await;
        assert!(other.seen.lock().unwrap().is_empty());
        assert!(agent.0.try_wait().unwrap().is_none(), "it keeps trying");
        listener.abort();
        other_listener.abort();
    });
}
