//! Runs controllers as separate processes on loopback, each with its own directory: a single one,
//! or a cluster.

use super::wire::Target;
use super::{Bench, on_one_thread, on_tokio};
use anyhow::Context;
use cvlan_proto::v1;
use cvlan_runtime::cluster::membership_reconciler::VOTERS_MAX;
use cvlan_testkit::{
    AgentListener, LISTEN_FLAGS, Process, announced, command, free_ports, poll, start,
};
use rustix::process::Signal;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Deadline for a process to start.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `check` until it returns a value.
pub(super) fn wait<T>(
    what: &str,
    limit: Duration,
    mut check: impl FnMut() -> Option<T>,
) -> anyhow::Result<T> {
    let check = async || check().ok_or_else(|| "not yet".to_owned());
    on_one_thread(poll(what, limit, check))
}

/// Waits until a file ends with a newline, and returns its contents.
pub(super) fn wait_for(path: &Path) -> anyhow::Result<String> {
    wait(&path.display().to_string(), START_TIMEOUT, || {
        std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))
    })
}

/// A controller in a separate process.
pub(super) struct Controller {
    pub(super) process: Process,
    ports: [u16; 4],
    password: Option<String>,
    ca_pin: Option<String>,
    dir: PathBuf,
}

impl Controller {
    /// Bootstraps a cluster in an empty directory, or resumes the existing one. `node_listen` is
    /// the host that agents and other controllers connect to.
    pub(super) fn start(dir: &Path, node_listen: &str) -> anyhow::Result<Self> {
        Self::start_with_env(dir, node_listen, &[])
    }

    /// Like `start`, with extra flags given as environment variables.
    pub(super) fn start_with_env(
        dir: &Path,
        node_listen: &str,
        flags: &[(&str, &OsStr)],
    ) -> anyhow::Result<Self> {
        Self::start_on_ports(free_ports(), dir, node_listen, flags)
    }

    fn start_on_ports(
        ports: [u16; 4],
        dir: &Path,
        node_listen: &str,
        flags: &[(&str, &OsStr)],
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut command = command(&Self::data(dir))?;
        for (flag, port) in LISTEN_FLAGS.iter().zip(ports) {
            let is_public = ["--node-listen", "--cluster-listen"].contains(flag);
            let host = if is_public { node_listen } else { "127.0.0.1" };
            command.arg(flag).arg(format!("{host}:{port}"));
        }
        command.env("RUST_LOG", "error").envs(flags.iter().copied());
        let (process, lines) = start(&mut command)?;
        let password = announced(&lines, "superadmin     admin");
        let ca_pin = announced(&lines, "sha256:");
        Ok(Self { process, ports, password, ca_pin, dir: dir.to_owned() })
    }

    /// Kills the controller and restarts it on the same ports.
    pub(super) fn crash_and_restart(&mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::KILL)?;
        self.process.0.wait()?;
        self.process = Self::start_on_ports(self.ports, &self.dir, "127.0.0.1", &[])?.process;
        Ok(())
    }

    /// The loopback address of the agent listener.
    pub(super) fn node_address(&self) -> SocketAddr {
        let [_, nodes, ..] = self.ports;
        SocketAddr::from(([127, 0, 0, 1], nodes))
    }

    pub(super) fn cluster_port(&self) -> u16 {
        let [.., cluster] = self.ports;
        cluster
    }

    /// Path of the CA certificate, in PEM.
    pub(super) fn ca(&self) -> PathBuf {
        Self::data(&self.dir).join("ca.pem")
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        Self::data(&self.dir)
    }

    /// The data directory of a controller in `dir`.
    pub(super) fn data(dir: &Path) -> PathBuf {
        dir.join("data")
    }

    /// The controller's REST API.
    pub(super) fn target(&self) -> anyhow::Result<Target> {
        let [rest, ..] = self.ports;
        Target::controller(rest, &self.ca())
    }

    pub(super) fn target_http2(&self) -> anyhow::Result<Target> {
        let [rest, ..] = self.ports;
        Target::controller_http2(rest, &self.ca())
    }

    /// Returns true if /readyz returns 200.
    pub(super) fn ready(&self) -> bool {
        self.get_plain("/readyz").is_some_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    /// Reads a gauge from /metrics.
    pub(super) fn metric(&self, name: &str) -> Option<f64> {
        let response = self.get_plain("/metrics")?;
        response
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?
            .trim()
            .parse()
            .ok()
    }

    fn get_plain(&self, path: &str) -> Option<String> {
        let [_, _, metrics, _] = self.ports;
        let mut response = String::new();
        let mut tcp = TcpStream::connect(("127.0.0.1", metrics)).ok()?;
        tcp.write_all(
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .ok()?;
        tcp.read_to_string(&mut response).ok()?;
        Some(response)
    }

    /// Shuts the controller down gracefully.
    pub(super) fn stop(mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::TERM)?;
        self.process.0.wait()?;
        Ok(())
    }

    /// The password of `admin`.
    pub(super) fn password(&self) -> anyhow::Result<&str> {
        self.password.as_deref().context("no password was printed")
    }

    /// The URL and the pin for `cvlanctl login`.
    pub(super) fn login_arguments(&self) -> anyhow::Result<String> {
        let [rest, ..] = self.ports;
        let pin = self.ca_pin.as_ref().context("no CA pin was printed")?;
        Ok(format!("https://127.0.0.1:{rest} --ca-pin sha256:{pin}"))
    }

    /// Logs in and returns the `Authorization` header value.
    pub(super) async fn login(&self, target: &Target) -> anyhow::Result<String> {
        let password = self.password()?.to_owned();
        let login = v1::LoginRequest { name: "admin".into(), password, ..Default::default() };
        let response = post(target, "/auth/login", "none", &serde_json::to_string(&login)?).await?;
        let session: v1::LoginResponse = serde_json::from_slice(&response)?;
        Ok(format!("Bearer {}", session.access_token))
    }

    /// Logs in and creates tenant `acme`. Returns the `Authorization` header value.
    pub(super) async fn create_tenant(&self, target: &Target) -> anyhow::Result<String> {
        let bearer = self.login(target).await?;
        post(target, "/tenants", &bearer, r#"{"slug":"acme"}"#).await?;
        Ok(bearer)
    }

    /// Like [`Self::create_tenant`], and also creates CVLAN `net`.
    pub(super) async fn bootstrap(&self, target: &Target) -> anyhow::Result<String> {
        let bearer = self.create_tenant(target).await?;
        post(target, "/tenants/acme/cvlans", &bearer, r#"{"name":"net","ipv4Cidr":"10.0.0.0/8"}"#)
            .await?;
        Ok(bearer)
    }
}

impl AgentListener for Controller {
    fn node_address(&self) -> SocketAddr {
        self.node_address()
    }

    fn ca_pem(&self) -> String {
        std::fs::read_to_string(self.ca()).unwrap_or_default()
    }
}

/// Sends one POST request to an API route.
pub(super) async fn post(
    target: &Target,
    route: &str,
    bearer: &str,
    body: &str,
) -> anyhow::Result<Vec<u8>> {
    target.once("POST", &format!("/api/v1{route}"), &headers(bearer), body.as_bytes()).await
}

pub(super) fn headers(bearer: &str) -> [(&str, &str); 1] {
    [("Authorization", bearer)]
}

/// A cluster of voters. The first one bootstrapped the cluster and is its leader.
pub(super) struct Cluster {
    pub(super) members: Vec<Controller>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts a cluster with this number of members. Those beyond the fifth are learners.
    pub(super) fn start(bench: &Bench, voters: usize) -> anyhow::Result<Self> {
        let dir = bench.dir()?;
        let founder = Controller::start(&dir.path().join("1"), "127.0.0.1")?;
        let mut cluster = Self { members: vec![founder], _dir: dir };
        if voters > 1 {
            on_tokio(cluster.grow(voters))?;
        }
        Ok(cluster)
    }

    async fn grow(&mut self, voters: usize) -> anyhow::Result<()> {
        let target = self.first()?.target()?;
        let bearer = self.first()?.login(&target).await?;
        for n in 2..=voters {
            let created =
                post(&target, "/cluster/members", &bearer, &format!(r#"{{"name":"m{n}"}}"#))
                    .await?;
            let created: v1::MemberAddResponse = serde_json::from_slice(&created)?;
            let dir = self._dir.path().join(n.to_string());
            let token = [("CVLAN_JOIN_TOKEN", OsStr::new(&created.join_token))];
            self.members.push(Controller::start_with_env(&dir, "127.0.0.1", &token)?);
        }
        until_voters(&target, &bearer, voters.min(VOTERS_MAX)).await
    }

    /// The bootstrap member, which accepts the writes.
    pub(super) fn first(&self) -> anyhow::Result<&Controller> {
        self.members.first().context("the cluster has no members")
    }
}

/// Waits until the cluster has this number of voters.
pub(super) async fn until_voters(
    target: &Target,
    bearer: &str,
    voters: usize,
) -> anyhow::Result<()> {
    let all_are_voters = async || {
        let list = target.once("GET", "/api/v1/cluster/members", &headers(bearer), b"").await;
        let list = list.map_err(|error| format!("{error:#}"))?;
        let list: serde_json::Value = serde_json::from_slice(&list).unwrap_or_default();
        let members = list.get("items").and_then(|items| items.as_array());
        let is_voter = |member: &&serde_json::Value| member.get("voter").is_some_and(|v| v == true);
        let count = members.map_or(0, |members| members.iter().filter(is_voter).count());
        if count == voters { Ok(()) } else { Err(list.to_string()) }
    };
    poll("all cluster members are voters", START_TIMEOUT, all_are_voters).await
}
