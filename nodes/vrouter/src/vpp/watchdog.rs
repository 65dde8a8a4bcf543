//! A child process that removes gateways with a standby from VPP if `vrouterd` dies or hangs. The
//! standby takes over then, and VPP would keep serving revoked peers beside it.
//!
//! `vrouterd` writes heartbeats to its standard input, each a line with the numbers of those gateways.

use super::driver::{DriverError, with_timeout};
use cvlan_base::gateway::FAILOVER_TIMEOUT_MS;
use cvlan_vpp_plan::{APIS, Dumps, Number, State, actual, plan, run};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};
use vpp_api_client::Client;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The standby is active by then.
const HANG_TIMEOUT: Duration = Duration::from_millis(FAILOVER_TIMEOUT_MS);

/// The parent's end.
pub(crate) struct Watchdog {
    socket: PathBuf,
    /// Started for the first gateway with a standby.
    child: Option<Child>,
}

impl Watchdog {
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, child: None }
    }

    /// Sends the heartbeats, and restarts the child if it has ended. Calls `resumed` after a hang.
    pub async fn feed(
        &mut self,
        shared: impl Fn() -> BTreeSet<Number>,
        resumed: impl Fn(),
    ) -> Infallible {
        loop {
            let started = Instant::now();
            if let Err(error) = self.send(&shared()).await {
                tracing::warn!(
                    "the watchdog process, which removes gateways from VPP if vrouterd fails, is \
                     not running: {error}; restarting it"
                );
                self.child = None;
            }
            sleep(HEARTBEAT_INTERVAL).await;
            if started.elapsed() >= HANG_TIMEOUT {
                resumed();
            }
        }
    }

    /// Lets the child remove what is left, before the next `vrouterd` starts.
    pub async fn finish(mut self) {
        if let Some(child) = &mut self.child {
            // This closes its standard input.
            let _ = timeout(HANG_TIMEOUT, child.wait()).await;
        }
    }

    async fn send(&mut self, shared: &BTreeSet<Number>) -> io::Result<()> {
        if self.child.is_none() && !shared.is_empty() {
            self.child = Some(self.spawn()?);
        }
        let Some(pipe) = self.child.as_mut().and_then(|child| child.stdin.as_mut()) else {
            return Ok(());
        };
        let numbers: Vec<String> = shared.iter().map(Number::to_string).collect();
        let line = numbers.join(" ") + "\n";
        timeout(HANG_TIMEOUT, pipe.write_all(line.as_bytes())).await?
    }

    fn spawn(&self) -> io::Result<Child> {
        // An upgrade may have replaced the program's file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("cvlan-vpp-watchdog").arg("--vpp-watchdog").arg(&self.socket);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn()
    }
}

/// The child's main function. Returns when the parent has ended.
pub async fn watch(socket: &Path) -> io::Result<()> {
    // systemd terminates the rest of a service as soon as its main process has died.
    let _ignored = signal(SignalKind::terminate())?;
    let pipe = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut heartbeats = BufReader::new(pipe).lines();
    let mut shared = BTreeSet::new();
    loop {
        let has_ended = match timeout(HANG_TIMEOUT, heartbeats.next_line()).await {
            Ok(Ok(Some(line))) => {
                shared = line.split(' ').filter_map(|number| number.parse().ok()).collect();
                continue;
            }
            Ok(Ok(None) | Err(_)) => true,
            Err(_) => false,
        };

        match withdraw(socket, &shared).await {
            Ok(()) => shared.clear(),
            Err(error) => tracing::error!(
                "vrouterd has stopped or hangs, and its watchdog cannot withdraw the gateways \
                 from VPP: {error}; two vrouters may forward for one gateway, so restart \
                 vrouterd"
            ),
        }
        if has_ended {
            return Ok(());
        }
    }
}

async fn withdraw(socket: &Path, shared: &BTreeSet<Number>) -> Result<(), DriverError> {
    if shared.is_empty() {
        return Ok(());
    }
    let vpp = Client::connect(socket, APIS).await?;
    let (mut found, mut indexes) = actual(&with_timeout(Dumps::read(&vpp)).await?);
    found.retain(|number, _| shared.contains(number));

    with_timeout(run(&vpp, &mut indexes, plan(&State::new(), &found))).await?;
    if !found.is_empty() {
        tracing::warn!(
            gateways = found.len(),
            "vrouterd has failed; withdrew its gateways from VPP, so that their standby vrouters \
             can take over; see the log of vrouterd for the cause"
        );
    }
    Ok(())
}
