//! Checks, as root, whether the host's OpenSSH can serve logins by identity.

use super::files::has_current_setup;
use super::listen_addresses::find_excluded;
use super::pam_service::PamService;
use super::sshd::{PROGRAM, Settings, Sshd};
use super::{last_valid_config, unseen_limits};
use crate::ssh::HostCheck;
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Read};
use std::net::{IpAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

const REQUEST_BYTES_MAX: u64 = 1 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(8);

/// Answers `cvland`.
pub(super) async fn respond(socket: &TcpStream) -> Result<()> {
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut request = String::new();
    BufReader::new(socket.take(REQUEST_BYTES_MAX)).read_line(&mut request)?;
    let addresses: Vec<IpAddr> = serde_json::from_str(&request)?;
    let response =
        check(&addresses).await.unwrap_or_else(|error| HostCheck::failed(format!("{error:#}")));
    Ok(serde_json::to_writer(socket, &response)?)
}

async fn check(addresses: &[IpAddr]) -> Result<HostCheck> {
    let mut result = HostCheck { excluded: check_limits(addresses).await?, ..HostCheck::default() };
    let service = unseen_limits::select_service()?;
    Sshd::load(service).await?;
    let Some(address) = addresses.first() else { return Ok(result) };
    result.doubt = match probe_tcp(service, *address).await {
        Ok(true) => None,
        // The tables may admit the peers and not this machine, so a refusal proves no fault.
        Ok(false) => Some(format!(
            "{} refuses connections from {address}; admit that address and the peers in /etc/hosts.allow",
            service.name()
        )),
        Err(error) => Some(format!(
            "cannot test whether sshd accepts connections at {address}: {error}; check that the \
             tunnel is up"
        )),
    };
    Ok(result)
}

/// Fails if our sshd would admit clients that the ordinary one does not. Returns the addresses that it must not serve.
/// Also saves the configuration as the last valid one.
pub(super) async fn check_limits(addresses: &[IpAddr]) -> Result<Vec<IpAddr>> {
    unseen_limits::check_command_line().await?;
    let settings = Settings::read().await?;
    settings.check_pam()?;
    if let Err(error) = last_valid_config::save().await {
        tracing::warn!(
            "cannot save a fallback copy of sshd's configuration: {error:#}. Without the copy, \
             a mistake in sshd_config can briefly block SSH logins through the CVLAN, so \
             check each edit with `sshd -t`"
        );
    }
    if has_current_setup() { find_excluded(&settings, addresses).await } else { Ok(Vec::new()) }
}

/// Returns true if sshd greets a TCP client at this address of the tunnel. Fails while the tunnel is down.
async fn probe_tcp(service: PamService, address: IpAddr) -> Result<bool> {
    let probe = async {
        let listener = TcpListener::bind((address, 0)).await?;
        let mut client = tokio::net::TcpStream::connect(listener.local_addr()?).await?;
        let (server, from) = listener.accept().await?;
        ensure!(from == client.local_addr()?, "{from} has connected to the probe");
        let server = OwnedFd::from(server.into_std()?);
        let mut sshd = Command::new(PROGRAM)
            .arg0(Path::new(PROGRAM).with_file_name(service.name()))
            .args(["-i", "-e", "-oLogLevel=DEBUG"])
            .stdin(server.try_clone()?)
            .stdout(server)
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut log = tokio::io::BufReader::new(sshd.stderr.take().context("no log")?).lines();
        // TCP wrappers wait five seconds before they close a refused connection.
        let refusal = async {
            while let Ok(Some(line)) = log.next_line().await
                && !line.contains("refused by tcp wrapper")
            {}
        };
        tokio::select! {
            greeting = client.read_u8() => Ok(greeting.is_ok()),
            () = refusal => Ok(false),
        }
    };
    timeout(READ_TIMEOUT, probe).await?
}
