//! The acceptor's sshd in the journal. It logs by itself, as the host has configured it.

use super::unseen_limits::UNITS;
use jiff::Timestamp;
use std::fs::File;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// The unified, hybrid and legacy layouts.
const CGROUP_ROOTS: [&str; 3] =
    ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];
/// Time for journald to store sshd's last line.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The entries of one sshd.
pub(super) struct SshdLog {
    process: u32,
    started_at: Timestamp,
}

impl SshdLog {
    /// Moves a new sshd into the unit of the ordinary one, if that runs. `journalctl -u ssh` and fail2ban select by the unit.
    pub fn join_host_unit(sshd: &Child) -> Option<Self> {
        let log = Self { process: sshd.id()?, started_at: Timestamp::now() };
        for (root, unit) in CGROUP_ROOTS.into_iter().flat_map(|root| UNITS.map(|unit| (root, unit)))
        {
            let members = File::options()
                .write(true)
                .open(format!("{root}/system.slice/{unit}/cgroup.procs"));
            let _ = members.and_then(|mut file| file.write_all(log.process.to_string().as_bytes()));
        }
        Some(log)
    }

    /// Returns the account that a client has named without logging in.
    pub async fn find_refused_account(&self) -> Option<String> {
        let mut command = Command::new("journalctl");
        command.args(["--follow", "--no-tail", "--quiet", "--output=cat"]);
        command.arg(format!("--since=@{}", self.started_at.as_second()));
        command.arg(format!("_PID={}", self.process));
        let mut reader =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn().ok()?;
        let mut lines = BufReader::new(reader.stdout.take()?).lines();
        let last_line = async {
            loop {
                if let Some(client) = closed_client(&lines.next_line().await.ok()??) {
                    return refused_account(client).map(str::to_owned);
                }
            }
        };
        timeout(READ_TIMEOUT, last_line).await.ok()?
    }
}

/// Returns the description of the client if this is sshd's last line about it.
fn closed_client(line: &str) -> Option<&str> {
    let ends =
        ["Connection closed by ", "Connection reset by ", "Disconnected from ", "Disconnecting "];
    ends.iter().find_map(|end| line.strip_prefix(end))
}

/// PAM never sees a client that offers only keys. The client can forge the line, so it serves only for the record of the
/// client's own refusal.
fn refused_account(client: &str) -> Option<&str> {
    let kinds = ["authenticating user ", "invalid user "];
    kinds.iter().find_map(|kind| client.strip_prefix(kind))?.split(' ').next()
}
