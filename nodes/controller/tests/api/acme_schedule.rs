//! Tests when the controller orders a certificate. The ACME server is scripted, because step-ca has
//! no ARI and no rate limits.

use crate::common::{Controller, options};
use axum::body::{Body, to_bytes};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cvlan_controller::process::start::Options;
use cvlan_runtime::security::acme::AcmeSettings;
use cvlan_testkit::{install_tls_provider, until, web_certificate};
use hyper::{Request, Response, body::Incoming};
use hyper_util::rt::TokioIo;
use instant_acme::CertificateIdentifier;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa,
    KeyPair,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;

const RETRY_AFTER: SignedDuration = SignedDuration::from_hours(34);

#[derive(Clone, Copy, PartialEq)]
enum Script {
    RateLimit,
    /// The renewal window of the first certificate is in the past.
    Revoke,
    /// The same, and the server rejects `replaces`.
    RevokeAndRejectReplaces,
}

struct Server {
    script: Script,
    url: String,
    ca: CertifiedIssuer<'static, KeyPair>,
    /// `replaces` of each order.
    orders: Mutex<Vec<Value>>,
    issued: Mutex<Vec<rcgen::Certificate>>,
}

fn decode(text: &Value) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text.as_str().unwrap_or_default()).unwrap()
}

impl Server {
    async fn start(script: Script) -> Arc<Self> {
        install_tls_provider();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "ACME CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let leaf =
            CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let tls = rustls::ServerConfig::builder_with_provider(
            CryptoProvider::get_default().unwrap().clone(),
        );
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls = tls.with_single_cert(vec![leaf.der().clone()], key).unwrap();
        let tls = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let server =
            Arc::new(Self { script, url, ca, orders: Mutex::default(), issued: Mutex::default() });
        let shared = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (server, tls) = (shared.clone(), tls.clone());
                tokio::spawn(async move {
                    let Ok(stream) = tls.accept(stream).await else { return };
                    let service =
                        hyper::service::service_fn(move |request| server.clone().serve(request));
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        server
    }

    async fn serve(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, hyper::http::Error> {
        let path = request.uri().path().to_owned();
        let jws = to_bytes(Body::new(request.into_body()), 1 << 16).await.unwrap();
        let jws: Value = serde_json::from_slice(&jws).unwrap_or_default();
        let payload = serde_json::from_slice(&decode(&jws["payload"])).unwrap_or_default();
        let (status, body) = self.respond(&path, &payload);
        let mut response = Response::builder().status(status).header("replay-nonce", "n");
        if status == 429 {
            response = response.header("retry-after", RETRY_AFTER.as_secs());
        }
        let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
        response.header("location", format!("{}/order", self.url)).body(body.into())
    }

    fn respond(&self, path: &str, payload: &Value) -> (u16, Value) {
        let at = |path: &str| format!("{}/{path}", self.url);
        let problem = |kind: &str| json!({"type": format!("urn:ietf:params:acme:error:{kind}")});
        let mut order = json!({"status": "valid", "authorizations": [], "finalize": at("finalize"), "certificate": at("certificate")});
        match path {
            "/directory" => (
                200,
                json!({"newNonce": at("nonce"), "newAccount": at("account"), "newOrder": at("new"), "renewalInfo": at("ari")}),
            ),
            "/nonce" | "/account" | "/order" => (200, order),
            "/new" => {
                let replaces = &payload["replaces"];
                self.orders.lock().unwrap().push(replaces.clone());
                (order["status"], order["replaces"]) = ("ready".into(), replaces.clone());
                match self.script {
                    Script::RateLimit => (429, problem("rateLimited")),
                    Script::RevokeAndRejectReplaces if !replaces.is_null() => {
                        (409, problem("alreadyReplaced"))
                    }
                    _ => (201, order),
                }
            }
            "/finalize" => {
                let mut csr =
                    CertificateSigningRequestParams::from_der(&decode(&payload["csr"]).into())
                        .unwrap();
                csr.params.use_authority_key_identifier_extension = true;
                self.issued.lock().unwrap().push(csr.signed_by(&self.ca).unwrap());
                (200, order)
            }
            "/certificate" => (200, self.issued.lock().unwrap().last().unwrap().pem().into()),
            _ => {
                let year = if path == format!("/ari/{}", self.first_id()) { 2020 } else { 3000 };
                let [start, end] = [1, 2].map(|day| format!("{year}-01-0{day}T00:00:00Z"));
                (200, json!({"suggestedWindow": {"start": start, "end": end}}))
            }
        }
    }

    fn first_id(&self) -> String {
        CertificateIdentifier::try_from(self.issued.lock().unwrap()[0].der()).unwrap().to_string()
    }

    async fn controller(&self) -> Controller {
        Controller::with(|data| {
            let ca = data.join("acme-ca.pem");
            std::fs::write(&ca, self.ca.pem()).unwrap();
            let acme = AcmeSettings {
                names: vec!["localhost".to_owned()],
                directory: format!("{}/directory", self.url),
                contact: None,
                ca: Some(ca),
                listen: ([127, 0, 0, 1], 0).into(),
                initial_retry_delay: Duration::from_millis(1),
            };
            Options { acme: Some(acme), ..options(data) }
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_postpones_the_next_order() {
    let (server, began) = (Server::start(Script::RateLimit).await, Timestamp::now());
    let controller = server.controller().await;
    let admin = controller.admin().await;
    let check = async || {
        let warnings = admin.get("/cluster").await.expect(200).json()["warnings"].take();
        let next = warnings[0].as_str().and_then(|text| text.split_once("the next attempt is at "));
        next.map(|(_, time)| time.parse::<Timestamp>().unwrap()).ok_or_else(|| warnings.to_string())
    };
    let next = until("the refusal is a warning", check).await;
    assert!(next >= began + RETRY_AFTER, "{next}");
    assert_eq!(server.orders.lock().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_information_replaces_a_young_certificate() {
    for script in [Script::Revoke, Script::RevokeAndRejectReplaces] {
        let server = Server::start(script).await;
        let controller = server.controller().await;
        let check = async || {
            let port = controller.running.rest_address().port();
            let shown = web_certificate(port, &server.ca.pem()).await?;
            let is_second =
                server.issued.lock().unwrap().get(1).is_some_and(|one| **one.der() == *shown);
            if is_second { Ok(()) } else { Err("the first certificate".to_owned()) }
        };
        until("browsers get the second certificate", check).await;
        let mut orders = vec![Value::Null, server.first_id().into()];
        orders.extend((script == Script::RevokeAndRejectReplaces).then_some(Value::Null));
        assert_eq!(*server.orders.lock().unwrap(), orders);
    }
}
