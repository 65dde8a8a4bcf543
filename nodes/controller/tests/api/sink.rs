//! Tests event sinks: delivery is complete, ordered and at least once, whatever the receiver does.

use crate::archive::{filled, trimming, write_until_trimmed};
use crate::common::{Controller, Session, options};
use cvlan_admin::http::exposition::render;
use cvlan_controller::process::start::Options;
use cvlan_runtime::security::ca::CertificateFiles;
use cvlan_runtime::service::sinks::Target;
use cvlan_testkit::until_true;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

fn target(text: &str) -> Target {
    Target::parse(text).unwrap()
}

fn metrics(controller: &Controller) -> String {
    controller.metrics()
}

/// The sequence numbers of the events in NDJSON.
fn seqs(text: &str) -> Vec<u64> {
    // The last line may still be incomplete.
    let seq = |line: &str| serde_json::from_str::<Value>(line).ok()?["seq"].as_str()?.parse().ok();
    text.lines().map_while(seq).collect()
}

/// Returns true if every event appears at least once, and none before its predecessor.
fn is_complete(found: &[u64], last: u64) -> bool {
    let mut due = 1;
    for seq in found {
        // A read during a file rotation may show a gap, which must close.
        if *seq > due {
            return false;
        }
        due = due.max(seq + 1);
    }
    due == last + 1
}

async fn tokens(admin: &Session<'_>, n: usize) {
    for _ in 0..n {
        admin.token(1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_has_everything_over_restarts_and_rotations() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.ndjson");
    let sink = format!("file:{}?rotate=6000&keep=50", path.display());
    let with = |data: &Path| Options { sinks: vec![target(&sink)], ..options(data) };
    let controller = Controller::with(with).await;
    let admin = controller.admin().await;
    admin.acme().await;
    tokens(&admin, 20).await;
    let read = || {
        let older = (1..50)
            .rev()
            .filter_map(|n| std::fs::read_to_string(path.with_added_extension(n.to_string())).ok());
        older.chain(std::fs::read_to_string(&path).ok()).collect::<String>()
    };
    let last = controller.seq();
    until_true("all is in the file", || is_complete(&seqs(&read()), last)).await;
    assert!(path.with_added_extension("1").exists(), "it was rotated");
    assert!(!read().contains("$argon2"));
    let metrics = metrics(&controller);
    assert!(
        metrics.contains("cvlan_sink_failing{") && metrics.contains("cvlan_sink_seq{"),
        "{metrics}"
    );

    // The sink's position is persisted: delivered events are not resent, but a torn line is.
    let Controller { running, dir: data, .. } = controller;
    running.stop().await;
    let before = seqs(&read()).len();
    let running = cvlan_controller::process::start::start(with(data.path())).await.unwrap();
    let last = running.app().log.head().seq.0;
    until_true("all is in the file", || is_complete(&seqs(&read()), last)).await;
    assert!(seqs(&read()).len() <= before + (last as usize - before) + 1, "sent again");
    running.stop().await;
}

/// Responds to POSTs with each of `responses` in turn, then with 200. Stores the bodies that it
/// accepted.
pub async fn collector(mut responses: Vec<&'static str>) -> (SocketAddr, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (at, got) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(String::new())));
    let kept = got.clone();
    responses.reverse();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = Vec::new();
            let is_complete = loop {
                let mut chunk = [0; 65536];
                let length = stream.read(&mut chunk).await.unwrap_or(0);
                bytes.extend_from_slice(&chunk[..length]);
                let text = String::from_utf8_lossy(&bytes).into_owned();
                if let Some((head, body)) = text.split_once("\r\n\r\n") {
                    let length = head.lines().find_map(|l| {
                        l.to_lowercase().strip_prefix("content-length: ")?.parse().ok()
                    });
                    if length == Some(body.len()) {
                        assert!(head.to_lowercase().contains("idempotency-key: "), "{head}");
                        break Some(body.to_owned());
                    }
                }
                if length == 0 {
                    break None;
                }
            };
            let response = responses.pop().unwrap_or("HTTP/1.1 200 OK");
            // An empty response closes the connection.
            if response.starts_with("HTTP/1.1 2") {
                kept.lock().unwrap().push_str(&is_complete.unwrap_or_default());
            }
            let _ = stream
                .write_all(
                    format!("{response}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                        .as_bytes(),
                )
                .await;
        }
    });
    (at, got)
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_to_a_failing_collector_is_retried() {
    let (at, got) = collector(vec![
        "HTTP/1.1 503 Busy",
        "HTTP/1.1 201 Created",
        "nonsense",
        "HTTP/1.1 302 Found",
    ])
    .await;
    let sinks = vec![target(&format!("http://{at}/events"))];
    let controller =
        Controller::with(|data| Options { sinks: sinks.clone(), ..options(data) }).await;
    let admin = controller.admin().await;
    admin.acme().await;
    tokens(&admin, 5).await;
    let last = controller.seq();
    until_true("all has arrived", || is_complete(&seqs(&got.lock().unwrap()), last)).await;
    until_true("it does not fail any more", || {
        controller.running.app().copies.sinks[0].last_error().is_none()
    })
    .await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let last = controller.seq();
    until_true("what comes later too", || is_complete(&seqs(&got.lock().unwrap()), last)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_logrotate_moves_is_followed() {
    let dir = tempfile::tempdir().unwrap();
    let (path, moved) = (dir.path().join("events.ndjson"), dir.path().join("events.ndjson.old"));
    let sinks = vec![target(&format!("file:{}", path.display()))];
    let controller =
        Controller::with(|data| Options { sinks: sinks.clone(), ..options(data) }).await;
    let admin = controller.admin().await;
    admin.acme().await;
    let (first, read) =
        (controller.seq(), |path: &Path| seqs(&std::fs::read_to_string(path).unwrap_or_default()));
    until_true("all is in the file", || is_complete(&read(&path), first)).await;
    std::fs::rename(&path, &moved).unwrap();
    tokens(&admin, 3).await;
    let last = controller.seq();
    until_true("the rest is in one of that name", || {
        is_complete(&[read(&moved), read(&path)].concat(), last)
    })
    .await;
    assert_eq!((read(&moved).last(), read(&path).first()), (Some(&first), Some(&(first + 1))));
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_of_urls_are_in_no_metric_and_on_no_disk() {
    let (at, got) = collector(Vec::new()).await;
    let urls =
        ["one", "two"].map(|key| target(&format!("http://user:hidden@{at}/in?key=hidden-{key}")));
    let controller =
        Controller::with(|data| Options { sinks: urls.to_vec(), ..options(data) }).await;
    let last = controller.seq();
    let sinks = &controller.running.app().copies.sinks;
    until_true("both have all", || sinks.iter().all(|sink| sink.seq() >= last)).await;
    assert!(seqs(&got.lock().unwrap()).len() as u64 >= 2 * last, "each got its own");
    let text = metrics(&controller);
    for number in 1..=2 {
        let line = format!("cvlan_sink_seq{{number=\"{number}\",sink=\"http://{at}/in\"}} ");
        assert_eq!(text.matches(&line).count(), 1, "{line}");
    }
    let kept = controller.dir.path().join("sinks");
    until_true("both are kept", || std::fs::read_dir(&kept).is_ok_and(|files| files.count() == 2))
        .await;
    // A file may be in the middle of being rewritten.
    let on_disk = std::fs::read_dir(&kept)
        .unwrap()
        .filter_map(|file| std::fs::read_to_string(file.unwrap().path()).ok());
    assert!(!text.contains("hidden") && !on_disk.collect::<String>().contains("hidden"));
}

/// Receives syslog messages, over TLS if given an acceptor. Closes the connection when notified.
pub async fn syslog(tls: Option<TlsAcceptor>) -> (SocketAddr, Arc<Mutex<Vec<u8>>>, Arc<Notify>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (at, got, hang_up) =
        (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())), Arc::new(Notify::new()));
    let (buffer, hang_up_signal) = (got.clone(), hang_up.clone());
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream: Box<dyn AsyncRead + Send + Unpin> = match &tls {
                None => Box::new(stream),
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => Box::new(stream),
                    Err(_) => continue,
                },
            };
            let mut chunk = [0; 65536];
            loop {
                tokio::select! {
                    read = stream.read(&mut chunk) => match read {
                        Ok(length @ 1..) => buffer.lock().unwrap().extend_from_slice(&chunk[..length]),
                        Ok(0) | Err(_) => break,
                    },
                    () = hang_up_signal.notified() => break,
                }
            }
        }
    });
    (at, got, hang_up)
}

/// Octet counting: RFC 6587 §3.4.1, RFC 5425 §4.3.
pub fn messages(bytes: &[u8]) -> Vec<String> {
    let (mut rest, mut found) = (std::str::from_utf8(bytes).unwrap_or_default(), Vec::new());
    while let Some((length, after)) = rest.split_once(' ') {
        let Some((message, next)) = after.split_at_checked(length.parse().unwrap()) else { break };
        found.push(message.to_owned());
        rest = next;
    }
    found
}

/// The sequence numbers of the events in the messages.
fn received(got: &Mutex<Vec<u8>>) -> Vec<u64> {
    let messages = messages(&got.lock().unwrap());
    messages.iter().flat_map(|message| seqs(message.split_once("] ").unwrap().1)).collect()
}

/// Checks that all events arrive, even after the collector closes a connection. They count as
/// delivered once the collector has read a connection to its end.
async fn streams(controller: &Controller, got: &Mutex<Vec<u8>>, hang_up: &Notify) {
    // The hang-up comes first: after five quiet seconds the controller would confirm the events.
    let (first, sink) = (controller.seq(), &controller.running.app().copies.sinks[0]);
    until_true("all came", || is_complete(&received(got), first)).await;
    hang_up.notify_one();
    until_true("the sink reports the error", || {
        sink.last_error().is_some_and(|why| why.contains("closed the connection before confirming"))
    })
    .await;
    assert_eq!(sink.seq(), 0, "nothing of that connection counts");
    controller.admin().await.acme().await;
    let (last, epoch) = (controller.seq(), controller.running.app().log.head().epoch);
    until_true("all came again over another one", || {
        let seqs = received(got);
        is_complete(&seqs, last) && seqs.len() as u64 == first + last
    })
    .await;
    for message in messages(&got.lock().unwrap()) {
        let event: Value = serde_json::from_str(message.split_once("] ").unwrap().1).unwrap();
        let log = format!("log=\"{epoch}.{}\"", event["seq"].as_str().unwrap());
        assert!(message.starts_with("<110>1 20") && message.contains(&log), "{message}");
    }
    until_true("all is confirmed", || sink.seq() >= last).await;
    assert_eq!(sink.last_error(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn syslog_is_framed_by_its_length() {
    let (at, got, hang_up) = syslog(None).await;
    let sinks = vec![target(&format!("syslog+tcp://{at}"))];
    let controller =
        Controller::with(|data| Options { sinks: sinks.clone(), ..options(data) }).await;
    streams(&controller, &got, &hang_up).await;
}

/// A certificate and its key in files.
struct Identity {
    key: KeyPair,
    certificate: rcgen::Certificate,
    files: CertificateFiles,
}

impl Identity {
    fn new(dir: &Path, name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let files = CertificateFiles {
            certificate: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}.key")),
        };
        std::fs::write(&files.certificate, certificate.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        Self { key, certificate, files }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn syslog_over_tls_needs_certificates_on_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let [collector, sender, stranger] =
        ["collector", "sender", "stranger"].map(|name| Identity::new(dir.path(), name));
    let provider = Arc::new(cvlan_testkit::crypto_provider());
    let mut senders = rustls::RootCertStore::empty();
    senders.add(sender.certificate.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(senders), provider.clone())
        .build()
        .unwrap();
    let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(collector.key.serialize_der()));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier);
    let config = config.with_single_cert(vec![collector.certificate.der().clone()], private);
    let (at, got, hang_up) = syslog(Some(TlsAcceptor::from(Arc::new(config.unwrap())))).await;
    let with = |ca: &Identity, shown: Option<&Identity>| {
        let sinks = vec![target(&format!("syslog+tls://{at}"))];
        let sink_ca = Some(ca.files.certificate.clone());
        let sink_certificate = shown.map(|shown| shown.files.clone());
        move |data: &Path| Options {
            sinks: sinks.clone(),
            sink_ca: sink_ca.clone(),
            sink_certificate: sink_certificate.clone(),
            ..options(data)
        }
    };
    for (ca, shown, output) in [
        (&stranger, Some(&sender), "certificate"),
        (&collector, None, "--sink-cert"),
        (&collector, Some(&stranger), "alert"),
    ] {
        let controller = Controller::with(with(ca, shown)).await;
        let sink = &controller.running.app().copies.sinks[0];
        until_true(output, || sink.last_error().is_some_and(|why| why.contains(output))).await;
        assert!(got.lock().unwrap().is_empty(), "nothing is sent to an untrusted peer");
        assert_eq!(sink.seq(), 0, "what was sent before the refusal does not count");
        controller.running.stop().await;
    }
    let controller = Controller::with(with(&collector, Some(&sender))).await;
    streams(&controller, &got, &hang_up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_trimmed_before_delivery_are_counted() {
    let (data, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let controller = Controller::with(|_| trimming(data.path(), None)).await;
    let admin = filled(&controller).await;
    write_until_trimmed(&admin, 50).await;
    controller.running.stop().await;

    let path = dir.path().join("events.ndjson");
    let sinks = vec![target(&format!("file:{}", path.display()))];
    let running =
        cvlan_controller::process::start::start(Options { sinks, ..options(data.path()) })
            .await
            .unwrap();
    let (app, read) = (running.app(), || seqs(&std::fs::read_to_string(&path).unwrap_or_default()));
    let (first, last) = (app.log.status().history_from, app.log.head().seq.0);
    assert!(first > 2 && first < last, "{first} {last}");
    until_true("the remaining events are delivered", || {
        read() == (first..=last).collect::<Vec<_>>()
    })
    .await;
    assert_eq!(app.copies.sinks[0].skipped(), first - 1);
    let line = format!(
        "cvlan_sink_skipped_events_total{{number=\"1\",sink=\"file:{}\"}} {}\n",
        path.display(),
        first - 1
    );
    assert!(render(app).contains(&line), "{line}");
    running.stop().await;
}
