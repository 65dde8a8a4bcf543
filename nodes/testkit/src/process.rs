//! Child processes that are killed with their owner, and helpers to pick ports and wait for exit.

use crate::wait::poll;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::collections::VecDeque;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// Finds a workspace binary next to the running one. Test binaries are one directory deeper.
pub fn program(name: &str) -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let found = own.ancestors().skip(1).take(2).map(|dir| dir.join(name)).find(|p| p.exists());
    found.with_context(|| format!("{name} not found next to {}; run `make build`", own.display()))
}

/// Number of recent ports that [`free_ports`] does not return again.
const RESERVED_PORTS_MAX: usize = 256;

/// Returns loopback ports that are currently free; another process may take them before they are
/// used. The ports of a stopped controller stay reserved for its restart.
pub fn free_ports<const N: usize>() -> [u16; N] {
    static RESERVED: Mutex<VecDeque<u16>> = Mutex::new(VecDeque::new());
    let mut reserved = RESERVED.lock().unwrap();
    [(); N].map(|()| {
        let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let mut candidates = std::iter::repeat_with(free).take(RESERVED_PORTS_MAX);
        let port = candidates.find(|port| !reserved.contains(port)).expect("a free port");
        reserved.push_front(port);
        reserved.truncate(RESERVED_PORTS_MAX);
        port
    })
}

/// A child process. It is killed when this value is dropped.
pub struct Process(pub Child);

impl Process {
    pub fn start(command: &mut Command) -> anyhow::Result<Self> {
        let program = command.get_program().display().to_string();
        Ok(Self(
            command.stdin(Stdio::null()).spawn().with_context(|| format!("starting {program}"))?,
        ))
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Suspends the process. On a busy host some threads keep running after the signal, so this
    /// waits until the kernel reports that all have stopped.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        let stopped = waitpid(Some(Pid::from_child(&self.0)), WaitOptions::UNTRACED)?;
        ensure!(stopped.is_some_and(|(_, status)| status.stopped()), "the process has exited");
        Ok(())
    }

    /// Waits for the process to exit and returns its status.
    pub async fn wait_for_exit(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        let check = async || match self.0.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err("still running".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        poll("the process exits", limit, check).await
    }

    /// Returns the resident memory in MiB.
    pub fn resident_mib(&self) -> anyhow::Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id()))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).context("no VmRSS")?;
        let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
        ensure!(kib > 0.0, "the process has exited");
        Ok(kib / 1024.0)
    }

    /// Returns the proportional set size (PSS) in MiB, which divides shared pages among their
    /// processes.
    pub fn pss_mib(&self) -> anyhow::Result<f64> {
        let maps = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", self.0.id()))?;
        let line = maps.lines().find_map(|l| l.strip_prefix("Pss:")).context("no Pss")?;
        let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
        Ok(kib / 1024.0)
    }

    /// Returns the CPU time used.
    pub fn cpu(&self) -> anyhow::Result<Duration> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id()))?;
        // Fields 14 and 15 of proc(5), located relative to the parenthesized name.
        let fields: Vec<&str> =
            stat.rsplit_once(')').context("no name")?.1.split_whitespace().collect();
        let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
        let ticks = ticks(11).zip(ticks(12)).context("no times")?;
        // USER_HZ: hundredths of a second.
        Ok(Duration::from_millis((ticks.0 + ticks.1) * 10))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
