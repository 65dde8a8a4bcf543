//! Benchmarks `POST nodes` over TLS against controller processes, with authentication, allocation
//! and projections enabled. The baselines are etcd and the same listener with an empty handler.
//! Both servers get the same connections: one for each caller, or 20 of HTTP/2 with 10 callers each, where etcd is fastest.

use super::etcd::{Etcd, PEAK_RUN_DIVISOR, Put};
use super::load::{Latencies, Layout, Workload, run_closed_loop, run_open_loop};
use super::process::{Cluster, headers, wait_for};
use super::wire::Target;
use super::{Bench, Sample, on_one_thread, on_tokio};
use anyhow::Context;
use axum::Router;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::post;
use cvlan_runtime::base::counters::Metrics;
use cvlan_runtime::http::body::{BODY_MAX, read_body};
use cvlan_runtime::http::server::{Listener, serve};
use cvlan_runtime::security::ca::{Ca, Signer, generate_ca};
use cvlan_testkit::Process;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// How long a process idles before its memory use is read.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(3);

/// The API path that creates nodes.
pub(super) const NODES: &str = "/api/v1/tenants/acme/nodes";

/// `https_write_m{voters}_c{connections}`, and `…x{streams}` with HTTP/2.
pub(super) fn write<const VOTERS: usize, const CONNECTIONS: usize, const STREAMS: usize>(
    bench: &Bench,
) -> anyhow::Result<Sample> {
    let mut ours = CvlanCluster::start(bench, VOTERS)?;
    if STREAMS > 1 {
        ours.target = ours.cluster.first()?.target_http2()?;
    }
    let layout = Layout { connections: CONNECTIONS, in_flight: STREAMS };
    let latencies = ours.closed(layout, bench.length())?;
    Ok(latencies.sample(1.0, vec![("callers", (CONNECTIONS * STREAMS).to_string())]))
}

/// `https_latency_m1_c1`: median write latency with one caller, compared with etcd.
pub(super) fn latency(bench: &Bench) -> anyhow::Result<Sample> {
    let baseline = Etcd::best(bench, 1, |etcd| {
        Ok(-(etcd.closed(Layout::serial(1), bench.length())?.quantile(0.5) as f64))
    })?;
    let ours = CvlanCluster::start(bench, 1)?.closed(Layout::serial(1), bench.length())?;
    Ok(Sample::new(ours.quantile(0.5) as f64, Vec::new())
        .with_peer(&baseline.name, -baseline.value))
}

/// `https_p99_open_m1`: p99 write latency, compared with etcd, at 70 % of the slower server's
/// throughput.
pub(super) fn p99_open(bench: &Bench) -> anyhow::Result<Sample> {
    let ours = CvlanCluster::start(bench, 1)?;
    let max_rate =
        ours.closed(Layout::serial(OPEN_CONNECTIONS), bench.length() / PEAK_RUN_DIVISOR)?.rate();
    let mut rate = max_rate * LOAD_FRACTION;
    let baseline = Etcd::best(bench, 1, |etcd| {
        rate = rate.min(
            etcd.closed(Layout::serial(OPEN_CONNECTIONS), bench.length() / PEAK_RUN_DIVISOR)?
                .rate()
                * LOAD_FRACTION,
        );
        Ok(-(etcd.open(OPEN_CONNECTIONS, rate, bench.length())?.quantile(0.99) as f64))
    })?;
    let latencies = ours.open(OPEN_CONNECTIONS, rate, bench.length())?;
    let keys =
        vec![("per_second", format!("{rate:.0}")), ("p50_us", latencies.quantile(0.5).to_string())];
    Ok(Sample::new(latencies.quantile(0.99) as f64, keys)
        .with_peer(&baseline.name, -baseline.value))
}

/// Number of connections of an open-loop load.
const OPEN_CONNECTIONS: usize = 200;
/// Open-loop rate, as a fraction of the server's maximum throughput.
const LOAD_FRACTION: f64 = 0.7;

/// The cluster under test, with one tenant and one CVLAN.
struct CvlanCluster {
    cluster: Cluster,
    target: Target,
    bearer: String,
    next: AtomicU64,
}

impl CvlanCluster {
    fn start(bench: &Bench, voters: usize) -> anyhow::Result<Self> {
        let cluster = Cluster::start(bench, voters)?;
        let target = cluster.first()?.target()?;
        let bearer = on_tokio(async { cluster.first()?.bootstrap(&target).await })?;
        Ok(Self { cluster, target, bearer, next: AtomicU64::new(1) })
    }

    fn run_load<T>(
        &self,
        load: impl AsyncFnOnce(&Workload<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let headers = headers(&self.bearer);
        let run_load = Workload {
            target: &self.target,
            path: NODES,
            headers: &headers,
            body: &node_body,
            next: &self.next,
        };
        on_one_thread(load(&run_load))
    }

    fn closed(&self, layout: Layout, length: Duration) -> anyhow::Result<Latencies> {
        self.run_load(async |run_load| run_closed_loop(run_load, layout, length).await)
    }

    fn open(
        &self,
        connections: usize,
        per_second: f64,
        length: Duration,
    ) -> anyhow::Result<Latencies> {
        self.run_load(async |run_load| {
            run_open_loop(run_load, connections, per_second, length).await
        })
    }
}

/// Returns the request body that creates node `i`.
pub(super) fn node_body(i: u64) -> Vec<u8> {
    use base64::Engine as _;
    let mut key = [0x5a; 32];
    let (head, _) = key.split_at_mut(8);
    head.copy_from_slice(&i.to_le_bytes());
    let key = base64::engine::general_purpose::STANDARD.encode(key);
    format!(r#"{{"cvlan":"net","name":"node-{i}","wgPublicKey":"{key}"}}"#).into_bytes()
}

/// `floor_http`: the controller's listener with an empty handler, 200 callers.
pub(super) fn floor(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let program = std::env::current_exe()?;
    let _floor = Process::start(Command::new(program).arg("floor").arg(dir.path()))?;
    let port: u16 = wait_for(&dir.path().join("port"))?
        .trim()
        .parse()
        .context("parsing the baseline server's port")?;
    let target = Target::controller(port, &dir.path().join("ca.pem"))?;
    let (next, headers) = (AtomicU64::new(1), headers("none"));
    let ask = Workload {
        target: &target,
        path: "/floor",
        headers: &headers,
        body: &node_body,
        next: &next,
    };
    let latencies = on_one_thread(run_closed_loop(&ask, Layout::serial(200), bench.length()))?;
    Ok(latencies.sample(1.0, vec![("callers", "200".to_owned())]))
}

/// `rss_controller`: resident memory of an idle controller, MiB.
pub(super) fn rss_controller(bench: &Bench) -> anyhow::Result<Sample> {
    let cluster = Cluster::start(bench, 1)?;
    std::thread::sleep(IDLE_TIME);
    Ok(Sample::new(cluster.first()?.process.resident_mib()?, Vec::new()))
}

/// `etcd_write_*`, named as `https_write_*`: puts into the fastest etcd server found.
pub(super) fn etcd<const MEMBERS: usize, const CONNECTIONS: usize, const STREAMS: usize>(
    bench: &Bench,
) -> anyhow::Result<Sample> {
    let mut latencies = None;
    let best = Etcd::best(bench, MEMBERS, |etcd| {
        let current =
            etcd.closed(Layout { connections: CONNECTIONS, in_flight: STREAMS }, bench.length())?;
        let rate = current.rate();
        if latencies.as_ref().is_none_or(|latencies: &Latencies| latencies.rate() < rate) {
            latencies = Some(current);
        }
        Ok(rate)
    })?;
    let latencies = latencies.context("nothing was measured")?;
    let mut sample = latencies.sample(
        1.0,
        vec![("callers", (CONNECTIONS * STREAMS).to_string()), ("bytes", Put::BYTES.to_string())],
    );
    sample.keys.push(("others", best.others));
    sample.label = Some(best.name);
    Ok(sample)
}

/// Reads the body and returns a response as large as that of a node creation.
async fn empty_handler(request: Request) -> impl IntoResponse {
    // Only the round trip to the handler is measured; a bad body shows up as a broken connection.
    let _ = read_body(request.into_body(), BODY_MAX).await;
    ([(CONTENT_TYPE, "application/json")], bytes::Bytes::from_static(&[b'x'; 620]))
}

/// The server process of `floor_http`. Writes its CA and port into `dir` and serves until it is
/// killed.
pub fn floor_serve(dir: &Path) -> anyhow::Result<()> {
    on_tokio(async {
        let now_ms = u64::try_from(
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis(),
        )?;
        let (key, der) = generate_ca(now_ms)?;
        let ca = Arc::new(Ca::read(&der)?);
        let (signer, server_key) = (
            Signer::open(&key, ca.clone())?,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        std::fs::write(dir.join("ca.pem"), ca.pem())?;
        let certificate =
            ca.chain(signer.server(&["localhost".to_owned()], &server_key, now_ms)?, &server_key)?;
        let tls = cvlan_runtime::base::tls_acceptor::TlsAcceptor::new(|provider| {
            Ok(rustls::ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(
                    certificate.as_ref().clone(),
                ))))
        })?;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        std::fs::write(dir.join("port"), format!("{}\n", listener.local_addr()?.port()))?;
        let listener = Listener {
            listener,
            tls: Some(tls),
            descriptors_max: None,
            connections_max: 1000,
            tcp_user_timeout: None,
            address_share: None,
            trusted_proxies: Default::default(),
            metrics: Arc::new(Metrics::default()),
        };
        let (_open, draining) = tokio::sync::watch::channel(false);
        serve(listener, Router::new().route("/floor", post(empty_handler)), draining).await;
        Ok(())
    })
}
