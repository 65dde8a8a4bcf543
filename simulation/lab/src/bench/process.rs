//! Controllers as processes of their own, on loopback, with a folder of their own: one, or three
//! that vote.

use super::wire::Target;
use super::{Bench, on_one_thread, on_tokio};
use anyhow::Context;
use cvlan_proto::v1;
use cvlan_testkit::{LISTEN_FLAGS, Process, announced, command, free_ports, poll, start};
use rustix::process::Signal;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A process must be up within this.
pub(super) const START: Duration = Duration::from_secs(20);

/// What `look` finds, as soon as it finds something.
pub(super) fn wait<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> anyhow::Result<T> {
    let look = async || look().ok_or_else(|| "not yet".to_owned());
    on_one_thread(poll(what, limit, look))
}

/// The text of a file, once it ends with a line's end.
pub(super) fn wait_for(path: &Path) -> anyhow::Result<String> {
    wait(&path.display().to_string(), START, || {
        std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))
    })
}

/// A controller of its own.
pub(super) struct Controller {
    pub(super) process: Process,
    ports: [u16; 4],
    password: Option<String>,
    folder: PathBuf,
}

impl Controller {
    /// Founds a cluster in an empty folder, or continues the one that is there. `node_listen` is
    /// the host that agents connect to.
    pub(super) fn start(folder: &Path, node_listen: &str) -> anyhow::Result<Self> {
        Self::with(folder, node_listen, &[])
    }

    /// The same, with flags as the environment has them.
    pub(super) fn with(
        folder: &Path,
        node_listen: &str,
        flags: &[(&str, &OsStr)],
    ) -> anyhow::Result<Self> {
        Self::on(free_ports(), folder, node_listen, flags)
    }

    fn on(
        ports: [u16; 4],
        folder: &Path,
        node_listen: &str,
        flags: &[(&str, &OsStr)],
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let mut command = command(&Self::data(folder))?;
        for (flag, port) in LISTEN_FLAGS.iter().zip(ports) {
            let host = if *flag == "--node-listen" { node_listen } else { "127.0.0.1" };
            command.arg(flag).arg(format!("{host}:{port}"));
        }
        command.env("RUST_LOG", "error").envs(flags.iter().copied());
        let (process, lines) = start(&mut command)?;
        let password = announced(&lines, "superadmin     admin");
        Ok(Self { process, ports, password, folder: folder.to_owned() })
    }

    /// Kills it and starts it again on the same ports.
    pub(super) fn crash_and_start(&mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::KILL)?;
        self.process.0.wait()?;
        self.process = Self::on(self.ports, &self.folder, "127.0.0.1", &[])?.process;
        Ok(())
    }

    /// Where machines connect on loopback.
    pub(super) fn node_address(&self) -> SocketAddr {
        let [_, nodes, ..] = self.ports;
        SocketAddr::from(([127, 0, 0, 1], nodes))
    }

    /// Its CA's certificate, PEM.
    pub(super) fn ca(&self) -> PathBuf {
        Self::data(&self.folder).join("ca.pem")
    }

    /// The data folder of a controller in `folder`.
    pub(super) fn data(folder: &Path) -> PathBuf {
        folder.join("data")
    }

    /// Its REST API.
    pub(super) fn target(&self) -> anyhow::Result<Target> {
        let [rest, ..] = self.ports;
        Target::controller(rest, &self.ca())
    }

    /// True once /readyz says so.
    pub(super) fn ready(&self) -> bool {
        self.plain("/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
    }

    /// A gauge of its metrics.
    pub(super) fn metric(&self, name: &str) -> Option<f64> {
        let answer = self.plain("/metrics")?;
        answer
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?
            .trim()
            .parse()
            .ok()
    }

    fn plain(&self, path: &str) -> Option<String> {
        let [_, _, metrics, _] = self.ports;
        let mut answer = String::new();
        let mut tcp = TcpStream::connect(("127.0.0.1", metrics)).ok()?;
        tcp.write_all(
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .ok()?;
        tcp.read_to_string(&mut answer).ok()?;
        Some(answer)
    }

    /// Stops it in order.
    pub(super) fn stop(mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::TERM)?;
        self.process.0.wait()?;
        Ok(())
    }

    /// Logs in: the `Authorization` header from now on.
    pub(super) async fn login(&self, target: &Target) -> anyhow::Result<String> {
        let password = self.password.clone().context("no password was printed")?;
        let login = v1::LoginRequest { name: "admin".into(), password, ..Default::default() };
        let answer = post(target, "/auth/login", "none", &serde_json::to_string(&login)?).await?;
        let session: v1::LoginResponse = serde_json::from_slice(&answer)?;
        Ok(format!("Bearer {}", session.access_token))
    }

    /// Logs in, makes tenant `acme` and its CVLAN `net`; the `Authorization` header from now on.
    pub(super) async fn found(&self, target: &Target) -> anyhow::Result<String> {
        let bearer = self.login(target).await?;
        post(target, "/tenants", &bearer, r#"{"slug":"acme"}"#).await?;
        post(target, "/tenants/acme/cvlans", &bearer, r#"{"name":"net","ipv4Cidr":"10.0.0.0/8"}"#)
            .await?;
        Ok(bearer)
    }
}

/// One request to a route of the API.
pub(super) async fn post(
    target: &Target,
    route: &str,
    bearer: &str,
    body: &str,
) -> anyhow::Result<Vec<u8>> {
    target.once("POST", &format!("/api/v1{route}"), &headers(bearer), body.as_bytes()).await
}

/// Headers of a request.
pub(super) fn headers(bearer: &str) -> [(&str, &str); 1] {
    [("Authorization", bearer)]
}

/// Controllers that vote. The first founded the cluster and leads it.
pub(super) struct Cluster {
    members: Vec<Controller>,
    _folder: tempfile::TempDir,
}

impl Cluster {
    /// One member, or several of which all vote.
    pub(super) fn of(bench: &Bench, voters: usize) -> anyhow::Result<Self> {
        let folder = bench.folder()?;
        let founder = Controller::start(&folder.path().join("1"), "127.0.0.1")?;
        let mut cluster = Self { members: vec![founder], _folder: folder };
        if voters > 1 {
            on_tokio(cluster.grow(voters))?;
        }
        Ok(cluster)
    }

    async fn grow(&mut self, voters: usize) -> anyhow::Result<()> {
        let target = self.first()?.target()?;
        let bearer = self.first()?.login(&target).await?;
        for n in 2..=voters {
            let made = post(&target, "/cluster/members", &bearer, &format!(r#"{{"name":"m{n}"}}"#))
                .await?;
            let made: v1::MemberAddResponse = serde_json::from_slice(&made)?;
            let folder = self._folder.path().join(n.to_string());
            let token = [("CVLAN_JOIN_TOKEN", OsStr::new(&made.join_token))];
            self.members.push(Controller::with(&folder, "127.0.0.1", &token)?);
        }
        let vote = async || {
            let list = target.once("GET", "/api/v1/cluster/members", &headers(&bearer), b"").await;
            let list = list.map_err(|error| format!("{error:#}"))?;
            let list: serde_json::Value = serde_json::from_slice(&list).unwrap_or_default();
            let members = list.get("items").and_then(|items| items.as_array());
            let is = |member: &&serde_json::Value| member.get("voter").is_some_and(|v| v == true);
            let count = members.map_or(0, |members| members.iter().filter(is).count());
            if count == voters { Ok(()) } else { Err(list.to_string()) }
        };
        poll("all members vote", START, vote).await
    }

    /// The founder, which takes the writes.
    pub(super) fn first(&self) -> anyhow::Result<&Controller> {
        self.members.first().context("no member")
    }
}
