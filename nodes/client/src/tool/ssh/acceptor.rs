//! Serves one redirected connection as root: with the identity of a node that vouches for it, or else as the ordinary sshd.

pub use super::files::close_connection;

use super::agent::AgentPaths;
use super::connection::Connection;
use super::journal::SshdLog;
use super::sshd::{self, HOST_CONFIG, Settings};
use super::{host_check, last_valid_config};
use crate::ssh::{CHECK_PORTS, SourceAccess, consent};
use anyhow::{Context, Result, ensure};
use cvlan_base::policy::ssh_grant::SSH_PORT;
use cvlan_system::tcp_sockets::TcpEnds;
use socket2::SockRef;
use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use tokio::process::Command;

/// Serves the connection on standard input.
pub async fn serve(agent: AgentPaths) -> Result<()> {
    let socket = TcpStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let ends = TcpEnds { client: socket.peer_addr()?, server: socket.local_addr()? };
    let address = ends.client.ip();
    // The listener has another port, so only the redirect can produce this one.
    if ends.server.port() != SSH_PORT {
        let is_check = address.is_loopback() && CHECK_PORTS.contains(&ends.client.port());
        ensure!(is_check, "{address} did not connect through the tunnel");
        consent::read().context("SSH by identity is off")?;
        return host_check::respond(&socket).await;
    }
    // A transparent socket would send to the local network while the tunnel is down. The option also covers IPv6.
    SockRef::from(&socket).set_ip_transparent_v4(false)?;
    sshd::create_privsep_directory()?;
    let source = agent.look_up(address).await;
    if !matches!(source, Ok(Some(SourceAccess { is_host_checked: true, .. })))
        && Settings::read().await.is_ok()
        && let Err(problem) = host_check::check_limits(&[ends.server.ip()]).await
    {
        let _ = agent.suspend_redirect(&problem).await;
        return Err(problem);
    }

    let connection = async {
        let source =
            source?.filter(|it| consent::read() == Some(it.nodes.server) && !it.grants.is_empty());
        let source = source.context("no SSH rule matches")?;
        ensure!(!is_translated(&socket, ends), "it connected to another port or address");
        if source.must_vouch {
            agent.require_vouching(source.nodes.source, ends).await?;
        }
        Connection::open(agent.clone(), source, ends).await
    };
    let is_served = match connection.await {
        Ok(connection) => connection.run().await,
        Err(error) => {
            tracing::warn!(
                "{address} gets no login by identity: {error:#}; the ordinary sshd handles this \
                 connection"
            );
            run_ordinary_sshd(HOST_CONFIG).await?;
            Settings::read().await.is_ok()
        }
    };
    if !is_served {
        let suspension = async {
            if let Err(problem) = Settings::read().await {
                let _ = agent.suspend_redirect(&problem).await;
            }
        };
        tokio::join!(run_ordinary_sshd(last_valid_config::FILE), suspension).0?;
    }
    close_connection();
    Ok(())
}

/// Returns true if this host's NAT has changed the destination. Access rules have then allowed something other than port 22,
/// which a gateway or an app cannot know.
fn is_translated(socket: &TcpStream, ends: TcpEnds) -> bool {
    let socket = SockRef::from(socket);
    let original =
        if ends.server.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    // Without connection tracking, the call fails, and there is no NAT.
    let original = original.ok().and_then(|address| address.as_socket());
    original.is_some_and(|it| it.ip() != ends.server.ip() || it.port() != SSH_PORT)
}

async fn run_ordinary_sshd(config: &str) -> Result<()> {
    let mut sshd = Command::new(sshd::PROGRAM).args(["-i", "-f", config]).env_clear().spawn()?;
    SshdLog::join_host_unit(&sshd);
    sshd.wait().await?;
    Ok(())
}
