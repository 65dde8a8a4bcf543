//! Serves one redirected connection as root: starts the host's sshd, answers its PAM steps, and ends a revoked session.
//!
//! An account without a rule authenticates as the host's configuration says, and its session is never ended.

use super::accounts::{AccountSet, is_reserved, parse_uid_min, reserved_accounts};
use super::agent::AgentPaths;
use super::files::{SOCKET_UNIT, run_command};
use super::pam::{HookListener, PamRequest, PamStep};
use super::processes::Descendants;
use super::session::SessionAccess;
use super::sshd::{self, Offer, Sshd};
use super::unseen_limits;
use crate::ssh::consent;
use anyhow::{Context, Result, ensure};
use cvlan_base::name::sanitize_text;
use cvlan_base::policy::ssh_account::Account;
use cvlan_base::policy::ssh_grant::SSH_PORT;
use cvlan_link::flows::unix_ms;
use cvlan_proto::{Timestamp, v1};
use std::net::{IpAddr, TcpStream};
use std::os::fd::AsFd;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A session ends if `cvland` is silent for this long. After a downgrade, the tunnel works and no revocation arrives.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A client must log in within this time, so that it cannot keep a passed check for later.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for sshd to close its PAM session and its log.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const LOG_LINE_BYTES_MAX: u64 = 2 << 10;
const SUSPENSION: &str = "--on-active=30s";
const NO_CONTROLLER_BANNER: &str =
    "CVLAN: this account needs a recent login, which the server cannot check without a controller.";

/// Serves the connection on standard input.
pub async fn serve(agent: AgentPaths) -> Result<()> {
    let socket = TcpStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let address = socket.peer_addr()?.ip();
    // The listener has another port, so only the redirect can produce this one.
    ensure!(
        socket.local_addr()?.port() == SSH_PORT,
        "{address} did not connect through the tunnel"
    );
    // A transparent socket would send to the local network while the tunnel is down. The option also covers IPv6.
    socket2::SockRef::from(&socket).set_ip_transparent_v4(false)?;
    let server = consent::read().context("SSH by identity is off")?;
    sshd::create_privsep_directory()?;
    // The key exchange proceeds meanwhile. No session begins until `run` answers its PAM step.
    let (limits, connection) =
        tokio::join!(unseen_limits::check(), Connection::open(agent, server, address));
    if limits.is_err() {
        close_connection();
        drop(connection);
        return suspend_if_broken().await;
    }

    let is_served = match connection {
        Ok(connection) => connection.run().await,
        Err(error) => {
            tracing::warn!("{address} gets no login by identity: {error:#}");
            let status = Command::new(sshd::PROGRAM).arg("-i").env_clear().status().await;
            status.is_ok_and(|status| status.success())
        }
    };
    close_connection();
    if is_served { Ok(()) } else { suspend_if_broken().await }
}

/// Closes the connection on standard input for every process that has it.
pub fn close_connection() {
    let _ = rustix::net::shutdown(io::stdin(), rustix::net::Shutdown::Both);
}

/// The ordinary sshd keeps running after a bad edit of its configuration, so it gets all connections for a while.
async fn suspend_if_broken() -> Result<()> {
    let Err(error) = sshd::read_settings().await else { return Ok(()) };
    let timer = ["--collect", SUSPENSION, "--timer-property=AccuracySec=1s"];
    run_command("systemd-run", &[timer, ["systemctl", "start", SOCKET_UNIT]].concat()).await?;
    run_command("systemctl", &["stop", SOCKET_UNIT]).await?;
    Err(error.context("suspended SSH by identity"))
}

fn read_uid_min() -> u32 {
    parse_uid_min(&fs::read_to_string("/etc/login.defs").unwrap_or_default())
}

struct HostAccount {
    name: String,
    exists: bool,
    /// Also true if the lookup has failed.
    is_reserved: bool,
}

impl HostAccount {
    /// `getent` also knows the accounts of a directory service.
    async fn find(name: String) -> Self {
        let entry = run_command("getent", &["passwd", "--", &name]).await.unwrap_or_default();
        let is_reserved = is_reserved(entry.trim_end(), read_uid_min());
        Self { name, exists: !entry.is_empty(), is_reserved }
    }

    fn as_account(&self) -> Account<'_> {
        Account { name: &self.name, is_reserved: self.is_reserved }
    }
}

struct Connection {
    agent: AgentPaths,
    address: IpAddr,
    access: SessionAccess,
    /// The accounts for which sshd has the settings of a login by identity.
    offered: AccountSet,
    /// The client's account, once PAM has named one that is offered.
    account: Option<HostAccount>,
    has_session: bool,
    opened_at: Instant,
    refreshed_at: Instant,
    hooks: HookListener,
    sshd: Child,
    report: Option<JoinHandle<Result<()>>>,
}

impl Connection {
    async fn open(agent: AgentPaths, server: Uuid, address: IpAddr) -> Result<Self> {
        let source = agent.look_up(address).await?;
        let source = source.filter(|it| it.nodes.server == server && !it.grants.is_empty());
        let mut access = SessionAccess {
            source: source.context("no SSH rule matches")?,
            check: None,
            reserved: reserved_accounts(
                &String::from_utf8_lossy(&fs::read("/etc/passwd")?),
                read_uid_min(),
            ),
        };
        if !access.unchecked_accounts().is_empty() {
            access.check = agent.check(access.source.nodes.source).await;
        }
        let banner = access.check.as_ref().map_or(NO_CONTROLLER_BANNER, |check| &check.banner);
        let offer = Offer {
            allowed: access.allowed_accounts(),
            unchecked: access.unchecked_accounts(),
            banner: banner.lines().map(|line| sanitize_text(line) + "\n").collect(),
        };

        let sshd = Sshd::load().await?;
        let hooks = HookListener::new()?;
        let mut command = sshd.command(&hooks.directory, &offer)?;
        Ok(Self {
            agent,
            address,
            access,
            offered: offer.allowed,
            account: None,
            has_session: false,
            opened_at: Instant::now(),
            refreshed_at: Instant::now(),
            hooks,
            sshd: command.env_clear().stderr(Stdio::piped()).kill_on_drop(true).spawn()?,
            report: None,
        })
    }

    /// Returns true if the client got as far as naming an account.
    async fn run(mut self) -> bool {
        let log = tokio::spawn(forward_log(self.sshd.stderr.take(), self.address));
        if let Err(error) = self.supervise().await {
            tracing::warn!("closing the connection of {}: {error:#}", self.address);
            let commands = Descendants::find();
            close_connection();
            let _ = timeout(EXIT_TIMEOUT, self.sshd.wait()).await;
            commands.hang_up();
        }
        if !self.has_session {
            if let (None, Ok(Ok(Some(name)))) = (&self.account, timeout(EXIT_TIMEOUT, log).await) {
                self.account = Some(HostAccount::find(name).await);
            }
            self.record();
        }
        if let Some(report) = self.report.take() {
            let _ = report.await;
        }
        self.has_session || self.account.is_some()
    }

    /// Returns when sshd has exited, or with the reason to close the connection.
    async fn supervise(&mut self) -> Result<()> {
        loop {
            let is_ordinary = self.has_session && self.account.is_none();
            tokio::select! {
                _ = self.sshd.wait() => return Ok(()),
                hook = self.hooks.accept() => {
                    let mut hook = hook?;
                    let request = hook.read().await?;
                    // PAM continues after a failed session hook, so the connection closes first.
                    let verdict = self.answer(request).await.inspect_err(|_| close_connection())?;
                    hook.reply(verdict).await;
                }
                () = sleep(POLL_INTERVAL), if !is_ordinary => {
                    self.refresh().await;
                    ensure!(self.is_allowed(), "its access has ended");
                }
            }
        }
    }

    async fn answer(&mut self, request: PamRequest) -> Result<bool> {
        if self.has_session {
            return Ok(false);
        }
        if !self.offered.contains(&request.account) {
            self.has_session = matches!(request.step, PamStep::Session);
            return Ok(!matches!(request.step, PamStep::Identity));
        }
        if self.account.as_ref().is_none_or(|known| known.name != request.account) {
            self.account = Some(HostAccount::find(request.account).await);
        }
        self.refresh().await;
        ensure!(self.opened_at.elapsed() < LOGIN_TIMEOUT, "the login took too long");
        match request.step {
            PamStep::Identity => Ok(self.is_allowed()),
            // sshd permits an empty password for this account.
            PamStep::Host => Ok(false),
            PamStep::Session => {
                ensure!(self.is_allowed(), "no SSH rule allows its account");
                self.has_session = true;
                self.record();
                Ok(true)
            }
        }
    }

    async fn refresh(&mut self) {
        if let Ok(found) = self.agent.look_up(self.address).await {
            self.access.update(found);
            self.refreshed_at = Instant::now();
        }
        let has_consent = consent::read() == Some(self.access.source.nodes.server);
        if !has_consent || self.refreshed_at.elapsed() > SILENCE_MAX {
            self.access.update(None);
        }
        self.access.expire(unix_ms());
    }

    fn is_allowed(&self) -> bool {
        match &self.account {
            Some(account) => self.access.allows(account.as_account()),
            None => self.offered.without(&self.access.allowed_accounts()).is_empty(),
        }
    }

    /// Reports the login, or the refusal if there is no session.
    fn record(&mut self) {
        let Some(found) = &self.account else { return };
        let account = found.as_account();
        let grant = self.access.best_grant(account);
        // Any other text could be a password.
        let is_known = found.exists || grant.is_some();
        let nodes = self.access.source.nodes;
        let now = jiff::Timestamp::now();
        let attempt = v1::SshAttempt {
            id: Uuid::now_v7().to_string(),
            at: Some(Timestamp { seconds: now.as_second(), nanos: now.subsec_nanosecond() }),
            source_id: nodes.source.to_string(),
            address: self.address.to_string(),
            account: if is_known { found.name.clone() } else { String::new() },
            rule: grant.map(|it| it.rule.clone()).unwrap_or_default(),
            refusal: if self.has_session { "" } else { self.access.refusal(account) }.to_owned(),
        };
        let result = if self.has_session { "login" } else { &attempt.refusal };
        tracing::info!(node = %nodes.source, address = %self.address, account = attempt.account, rule = attempt.rule, "{result}");
        self.report = Some(self.agent.report(nodes.server, &attempt));
    }
}

/// Copies sshd's log to the journal. Returns the account of a client that did not log in.
async fn forward_log(log: Option<ChildStderr>, address: IpAddr) -> Option<String> {
    let mut log = BufReader::new(log?);
    let mut account = None;
    let mut bytes = Vec::new();
    while let Ok(1..) = (&mut log).take(LOG_LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await {
        let line = sanitize_text(String::from_utf8_lossy(&bytes).trim_end());
        tracing::info!(target: "sshd", "{address}: {line}");
        account = sshd::refused_account(&line).map(str::to_owned).or(account);
        bytes.clear();
    }
    account
}
