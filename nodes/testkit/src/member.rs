//! A controller as a process of its own, with a folder and ports of its own.

use crate::machine::AgentListener;
use crate::process::{Process, free_ports, program};
use crate::wait::{PATIENCE, until_blocking};
use anyhow::{Context, bail};
use cvlan_core::released_text::BANNER_METRICS;
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

/// The flags of a controller's listeners, in the order of a member's ports.
pub const LISTEN_FLAGS: [&str; 4] =
    ["--listen", "--node-listen", "--metrics-listen", "--cluster-listen"];

/// The command that starts a controller, without the settings of this process's environment.
pub fn command(data: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(program("cvlan-api")?);
    command.env_clear().env("RUST_LOG", "warn").stdin(Stdio::null()).stdout(Stdio::piped());
    command.arg("--data-dir").arg(data);
    Ok(command)
}

/// Starts a controller and reads what it prints until it is up.
pub fn start(command: &mut Command) -> anyhow::Result<(Process, Vec<String>)> {
    let mut process = Process::start(command.stdout(Stdio::piped()))?;
    let mut lines = Vec::new();
    for line in BufReader::new(process.0.stdout.take().context("no output")?).lines() {
        lines.push(line?);
        if lines.last().is_some_and(|line| line.trim_start().starts_with(BANNER_METRICS)) {
            return Ok((process, lines));
        }
    }
    bail!("the controller ended with {}: {lines:?}", process.0.wait()?)
}

/// The word that follows `mark` in what a controller printed.
pub fn announced(lines: &[String], mark: &str) -> Option<String> {
    let rest = lines.iter().find_map(|line| Some(line.split_once(mark)?.1))?;
    rest.split_whitespace().next().map(str::to_owned)
}

pub struct Member {
    process: Option<Process>,
    /// Its data folder.
    pub dir: PathBuf,
    /// Of the REST API, the agents, the metrics and the cluster.
    pub ports: [u16; 4],
    /// The lines that it printed until it was up.
    pub lines: Vec<String>,
    /// Further flags, also of its next start.
    pub flags: Vec<String>,
}

impl AgentListener for Member {
    fn node_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ports[1]))
    }

    fn ca_pem(&self) -> String {
        std::fs::read_to_string(self.dir.join("ca.pem")).unwrap()
    }
}

impl Member {
    /// The command that starts a member on loopback.
    pub fn command(dir: &Path, ports: [u16; 4], token: Option<&str>) -> Command {
        let mut command = command(dir).unwrap();
        for (flag, port) in LISTEN_FLAGS.iter().zip(ports) {
            command.arg(flag).arg(format!("127.0.0.1:{port}"));
        }
        // Only the test of the expiry waits for it, and sets its own.
        command.env("CVLAN_PRESENCE_EXPIRY", "3600");
        command.envs(token.map(|token| ("CVLAN_JOIN_TOKEN", token)));
        command
    }

    /// Starts a member and waits until it is up.
    pub fn start(dir: PathBuf, ports: [u16; 4], token: Option<&str>) -> Self {
        Self::start_with(dir, ports, token, &[])
    }

    /// The same, with further flags.
    pub fn start_with(dir: PathBuf, ports: [u16; 4], token: Option<&str>, flags: &[&str]) -> Self {
        Self::begin(dir, ports, token, flags).unwrap()
    }

    /// Starts a member on free ports. Another process may take one of them first: then a few more
    /// are tried.
    pub fn on_free_ports(dir: &Path, token: Option<&str>, flags: &[&str]) -> anyhow::Result<Self> {
        let mut last = None;
        for _ in 0..5 {
            match Self::begin(dir.to_owned(), free_ports(), token, flags) {
                Ok(member) => return Ok(member),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("no attempt")?)
    }

    fn begin(
        dir: PathBuf,
        ports: [u16; 4],
        token: Option<&str>,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let (process, lines) = start(Self::command(&dir, ports, token).args(&flags))?;
        Ok(Self { process: Some(process), dir, ports, lines, flags })
    }

    /// Stops it in order and starts it with other flags.
    pub async fn restart(&mut self, flags: &[&str]) {
        self.terminate();
        self.ended().await;
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        self.again();
    }

    /// Starts it again on the same folder and ports. A connection from one of these ports may take
    /// it for a moment.
    pub fn again(&mut self) {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        *self = until_blocking("the controller starts again", || {
            Self::begin(self.dir.clone(), self.ports, None, &flags).map_err(|e| format!("{e:#}"))
        });
    }

    pub fn kill(&mut self) {
        drop(self.process.take().unwrap());
    }

    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal).unwrap();
    }

    /// Stops its threads where they are; returns once none of them runs.
    pub fn pause(&self) {
        self.process.as_ref().unwrap().pause().unwrap();
    }

    /// Waits until it has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        let status = self.process.as_mut().unwrap().ended(PATIENCE).await.unwrap();
        self.process = None;
        status
    }

    pub fn runs(&self) -> bool {
        self.process.is_some()
    }
}
