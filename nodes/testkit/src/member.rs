//! A controller in its own process, with its own directory and ports.

use crate::machine::AgentListener;
use crate::process::{Process, free_ports, program};
use crate::wait::{TEST_TIMEOUT, until_blocking};
use anyhow::{Context, bail};
use cvlan_base::released_text::BANNER_METRICS;
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

/// The flags of a controller's listeners, in the order of a member's ports.
pub const LISTEN_FLAGS: [&str; 4] =
    ["--listen", "--node-listen", "--metrics-listen", "--cluster-listen"];

/// Returns the command that starts a controller with a clean environment.
pub fn command(data: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(program("cvlan-api")?);
    command.env_clear().env("RUST_LOG", "warn").stdin(Stdio::null()).stdout(Stdio::piped());
    command.arg("--data-dir").arg(data);
    Ok(command)
}

/// Starts a controller and reads its output until it is up.
pub fn start(command: &mut Command) -> anyhow::Result<(Process, Vec<String>)> {
    let mut process = Process::start(command.stdout(Stdio::piped()))?;
    let mut lines = Vec::new();
    for line in BufReader::new(process.0.stdout.take().context("no output")?).lines() {
        lines.push(line?);
        if lines.last().is_some_and(|line| line.trim_start().starts_with(BANNER_METRICS)) {
            return Ok((process, lines));
        }
    }
    bail!("the controller exited with {}: {lines:?}", process.0.wait()?)
}

/// Returns the word after `mark` in a controller's output.
pub fn announced(lines: &[String], mark: &str) -> Option<String> {
    let rest = lines.iter().find_map(|line| Some(line.split_once(mark)?.1))?;
    rest.split_whitespace().next().map(str::to_owned)
}

pub struct Member {
    process: Option<Process>,
    /// The data directory.
    pub dir: PathBuf,
    /// The ports of the admin, agent, metrics and peer listeners.
    pub ports: [u16; 4],
    /// The output lines up to the end of startup.
    pub lines: Vec<String>,
    /// Extra flags, which are reused on restart.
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
    /// Returns the command that starts a member on loopback.
    pub fn command(dir: &Path, ports: [u16; 4], token: Option<&str>) -> Command {
        let mut command = command(dir).unwrap();
        for (flag, port) in LISTEN_FLAGS.iter().zip(ports) {
            command.arg(flag).arg(format!("127.0.0.1:{port}"));
        }
        // Only the presence expiry test waits for the expiry, and it sets its own value.
        command.env("CVLAN_PRESENCE_EXPIRY", "3600");
        command.envs(token.map(|token| ("CVLAN_JOIN_TOKEN", token)));
        command
    }

    /// Starts a member and waits until it is up.
    pub fn start(dir: PathBuf, ports: [u16; 4], token: Option<&str>) -> Self {
        Self::start_with(dir, ports, token, &[])
    }

    /// Like `start`, with extra flags.
    pub fn start_with(dir: PathBuf, ports: [u16; 4], token: Option<&str>, flags: &[&str]) -> Self {
        Self::try_start(dir, ports, token, flags).unwrap()
    }

    /// Starts a member on free ports. Retries a few times, because another process may take a port
    /// first.
    pub fn on_free_ports(dir: &Path, token: Option<&str>, flags: &[&str]) -> anyhow::Result<Self> {
        let mut last = None;
        for _ in 0..5 {
            match Self::try_start(dir.to_owned(), free_ports(), token, flags) {
                Ok(member) => return Ok(member),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("no attempt")?)
    }

    fn try_start(
        dir: PathBuf,
        ports: [u16; 4],
        token: Option<&str>,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let (process, lines) = start(Self::command(&dir, ports, token).args(&flags))?;
        Ok(Self { process: Some(process), dir, ports, lines, flags })
    }

    /// Stops the member gracefully and restarts it with different flags.
    pub async fn restart(&mut self, flags: &[&str]) {
        self.terminate();
        self.wait_for_exit().await;
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        self.start_again();
    }

    /// Restarts the member with the same directory and ports. Retries, because an outgoing
    /// connection may briefly occupy a port.
    pub fn start_again(&mut self) {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        *self = until_blocking("the controller restarts", || {
            Self::try_start(self.dir.clone(), self.ports, None, &flags)
                .map_err(|e| format!("{e:#}"))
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

    /// Suspends the process, and returns once all its threads have stopped.
    pub fn pause(&self) {
        self.process.as_ref().unwrap().pause().unwrap();
    }

    /// Waits for the process to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let status = self.process.as_mut().unwrap().wait_for_exit(TEST_TIMEOUT).await.unwrap();
        self.process = None;
        status
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }
}
