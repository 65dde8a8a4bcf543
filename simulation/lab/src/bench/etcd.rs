//! etcd as a baseline, on the same host and with the same load generator. Puts use gRPC over mutual
//! TLS, and each is synced, as is etcd's default. Binaries are found through `ETCD_BIN`
//! (colon-separated paths) and PATH.

use super::load::{Latencies, Layout, Workload, run_closed_loop, run_open_loop};
use super::process::START_TIMEOUT;
use super::wire::Target;
use super::{Bench, Skipped, on_one_thread, on_tokio};
use anyhow::Context;
use cvlan_testkit::{Process, free_ports, poll};
use prost::Message;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// A measurement that only finds the highest rate is shorter by this factor.
pub(super) const PEAK_RUN_DIVISOR: u32 = 2;

const PUT: &str = "/etcdserverpb.KV/Put";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const HEADERS: [(&str, &str); 2] = [("content-type", "application/grpc"), ("te", "trailers")];

/// etcdserverpb.PutRequest, api/etcdserverpb/rpc.proto.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Put {
    /// Size of a value.
    pub(super) const BYTES: usize = 256;

    fn body(i: u64) -> Vec<u8> {
        Self { key: format!("node-{i}").into_bytes(), value: vec![b'x'; Self::BYTES] }
            .encode_to_vec()
    }
}

/// etcdserverpb.ResponseHeader.
#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

/// etcdserverpb.StatusResponse.
#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// The etcd server with the best result.
pub(super) struct Best {
    /// `etcd-<version>`.
    pub(super) name: String,
    pub(super) value: f64,
    /// The values of the other servers, `version:value,…`.
    pub(super) others: String,
}

/// An etcd cluster under load, addressed through its leader.
pub(super) struct Etcd {
    _processes: Vec<Process>,
    _dir: tempfile::TempDir,
    target: Target,
    version: String,
    next: AtomicU64,
}

impl Etcd {
    /// Runs `measure` on a separate cluster of each etcd version, and returns the one with the
    /// highest value.
    pub(super) fn best(
        bench: &Bench,
        members: usize,
        mut measure: impl FnMut(&Self) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Best> {
        let mut all = Vec::new();
        for program in programs()? {
            let etcd = Self::start(bench, &program, members)
                .with_context(|| program.display().to_string())?;
            all.push((format!("etcd-{}", etcd.version), measure(&etcd)?));
        }
        all.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        let others: Vec<_> =
            all.iter().skip(1).map(|(name, value)| format!("{name}:{:.1}", value.abs())).collect();
        let (name, value) = all.into_iter().next().context("no server")?;
        Ok(Best {
            name,
            value,
            others: if others.is_empty() { "none".to_owned() } else { others.join(",") },
        })
    }

    fn start(bench: &Bench, program: &Path, members: usize) -> anyhow::Result<Self> {
        let dir = bench.dir()?;
        let files = Files::generate(dir.path())?;
        let mut nodes = Vec::new();
        for n in 1..=members {
            nodes.push((format!("m{n}"), free_ports::<2>()));
        }
        let peers: Vec<_> = nodes
            .iter()
            .map(|(name, [_, peer])| format!("{name}=https://127.0.0.1:{peer}"))
            .collect();
        let mut processes = Vec::new();
        for (name, [client, peer]) in &nodes {
            let [client, peer] = [client, peer].map(|port| format!("https://127.0.0.1:{port}"));
            let mut command = Command::new(program);
            command.args(["--name", name, "--data-dir"]).arg(dir.path().join(name));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args([
                "--initial-cluster",
                &peers.join(","),
                "--client-cert-auth",
                "--peer-client-cert-auth",
            ]);
            command.args(["--logger", "zap", "--log-level", "error"]);
            for (flag, file) in [
                ("cert-file", &files.certificate),
                ("key-file", &files.key),
                ("trusted-ca-file", &files.ca),
            ] {
                command.arg(format!("--{flag}")).arg(file).arg(format!("--peer-{flag}")).arg(file);
            }
            let log_file = std::fs::File::create(dir.path().join(format!("{name}.log")))?;
            processes.push(Process::start(command.stdout(Stdio::null()).stderr(log_file))?);
        }
        let ports: Vec<_> = nodes.iter().map(|(_, [client, _])| *client).collect();
        let (target, version) = on_tokio(leader(&ports, &files))?;
        Ok(Self { _processes: processes, _dir: dir, target, version, next: AtomicU64::new(1) })
    }

    fn ask<T>(
        &self,
        load: impl AsyncFnOnce(&Workload<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let ask = Workload {
            target: &self.target,
            path: PUT,
            headers: &HEADERS,
            body: &Put::body,
            next: &self.next,
        };
        on_one_thread(load(&ask))
    }

    /// Sends puts from callers in a closed loop.
    pub(super) fn closed(&self, layout: Layout, length: Duration) -> anyhow::Result<Latencies> {
        self.ask(async |request| run_closed_loop(request, layout, length).await)
    }

    /// Sends puts at a constant rate.
    pub(super) fn open(
        &self,
        connections: usize,
        per_second: f64,
        length: Duration,
    ) -> anyhow::Result<Latencies> {
        self.ask(async |request| run_open_loop(request, connections, per_second, length).await)
    }
}

/// Returns the distinct etcd binaries on this host. `go install` rejects the newest etcd, because
/// its module has replace directives. Build it from a separate module whose main calls
/// `etcdmain.Main(os.Args)`.
fn programs() -> anyhow::Result<BTreeSet<PathBuf>> {
    let named = std::env::var_os("ETCD_BIN").unwrap_or_default();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found: Vec<_> = std::env::split_paths(&named)
        .filter(|path| !path.as_os_str().is_empty())
        .chain(
            std::env::split_paths(&path).map(|dir| dir.join("etcd")).filter(|path| path.is_file()),
        )
        .collect();
    if found.is_empty() {
        return Err(Skipped(
            "etcd not found on PATH or in ETCD_BIN (see docs/benchmarks.md)".to_owned(),
        )
        .into());
    }
    found
        .iter()
        .map(|path| path.canonicalize().with_context(|| path.display().to_string()))
        .collect()
}

/// Returns the leader's client endpoint and version.
async fn leader(ports: &[u16], files: &Files) -> anyhow::Result<(Target, String)> {
    let check = async || {
        let mut last = "no member".to_owned();
        for port in ports {
            let attempt = async {
                let target = Target::etcd(*port, &files.ca, (&files.certificate, &files.key))?;
                let status = target.once("POST", STATUS, &HEADERS, &[]).await?;
                anyhow::Ok((target, StatusResponse::decode(&*status)?))
            };
            match attempt.await {
                Ok((target, status))
                    if status.leader != 0
                        && status.header.as_ref().is_some_and(|h| h.member_id == status.leader) =>
                {
                    return Ok((target, status.version));
                }
                Ok(_) => {}
                Err(error) => last = format!("{error:#}"),
            }
        }
        Err(last)
    };
    poll("a leader is elected", START_TIMEOUT, check).await
}

/// TLS files. One certificate is used for servers, peers and clients.
struct Files {
    ca: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Files {
    fn generate(dir: &Path) -> anyhow::Result<Self> {
        let mut ca = CertificateParams::new(Vec::new())?;
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
        let mut leaf = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()])?;
        leaf.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        let certificate = leaf.signed_by(&key, &ca)?;
        let texts = [
            ("ca.pem", ca.pem()),
            ("leaf.pem", certificate.pem()),
            ("leaf.key", key.serialize_pem()),
        ];
        for (name, text) in texts {
            std::fs::write(dir.join(name), text)?;
        }
        let [ca, certificate, key] = ["ca.pem", "leaf.pem", "leaf.key"].map(|name| dir.join(name));
        Ok(Self { ca, certificate, key })
    }
}
