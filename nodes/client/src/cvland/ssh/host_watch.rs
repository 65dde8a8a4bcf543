//! Has the root acceptor check the host's OpenSSH whenever its files or listeners change.
//!
//! The request takes the path of a login, through `cvlan-ssh.socket`. A result thus also proves that the units work.

use crate::ssh::{CHECK_PORTS, HostCheck, LISTENER_PORT, consent};
use cvlan_base::policy::ssh_grant::SSH_PORT;
use cvlan_link::network_map::SharedMap;
use cvlan_system::changes::wait_for_file;
use cvlan_system::tcp_sockets::tcp_listeners;
use ipnet::IpNet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Intervals of checks without a visible change. Each check writes to the journal.
const HEALTHY_INTERVAL: Duration = Duration::from_secs(600);
const BROKEN_INTERVAL: Duration = Duration::from_secs(30);
/// New connections wait at most this long for the first check.
const UNCHECKED_MAX: Duration = Duration::from_millis(800);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
const RESPONSE_BYTES_MAX: u64 = 64 << 10;
/// At boot, `cvland` starts before the socket.
const STARTUP_GRACE: Duration = Duration::from_secs(30);
/// A directory includes its entries.
const WATCHED: [&str; 10] = [
    "/usr/sbin/sshd",
    "/etc/ssh",
    "/etc/ssh/sshd_config.d",
    "/etc/default/ssh",
    "/etc/sysconfig/sshd",
    "/etc/pam.d",
    "/etc/security",
    "/etc/hosts.allow",
    "/etc/hosts.deny",
    consent::FILE,
];

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum HostState {
    /// The first check is under way.
    #[default]
    Unchecked,
    /// As `Unreachable`, but no fault: the first check is slow, or has failed within [`STARTUP_GRACE`].
    Starting,
    /// The check has no result. Each acceptor then checks for itself.
    Unreachable(String),
    Checked(HostCheck),
}

pub(super) struct HostWatch {
    map: SharedMap,
    started_at: Instant,
    /// The fingerprint before the last check, and the time of the next. The lock is held during a check.
    last: Mutex<Option<(u64, Instant)>>,
    pub state: watch::Sender<HostState>,
}

impl HostWatch {
    pub fn start(map: SharedMap) -> Arc<Self> {
        let state = watch::Sender::default();
        let host =
            Arc::new(Self { map, started_at: Instant::now(), last: Mutex::default(), state });
        let polled = host.clone();
        tokio::spawn(async move {
            loop {
                polled.update(false).await;
                sleep(POLL_INTERVAL).await;
                if *polled.state.borrow() == HostState::Unchecked {
                    wait_for_file(consent::FILE.as_ref(), || consent::read().is_some()).await;
                }
            }
        });
        host
    }

    /// Checks the host if SSH by identity is on, and a check is due or requested.
    pub async fn update(&self, is_requested: bool) {
        let mut last = self.last.lock().await;
        let node_id = self.map.read().own().map(|own| own.node_id.clone());
        if !node_id.is_some_and(|id| consent::covers(&id)) {
            *last = None;
            return self.publish(HostState::Unchecked);
        }
        let addresses = Vec::from_iter(self.map.read().own_addresses().iter().map(IpNet::addr));
        let fingerprint = read_fingerprint(&addresses);
        if !is_requested
            && last.is_some_and(|(known, due)| known == fingerprint && Instant::now() < due)
        {
            return;
        }

        let mut check = std::pin::pin!(timeout(RESPONSE_TIMEOUT, request_check(&addresses)));
        let is_first = *self.state.borrow() == HostState::Unchecked;
        let result = tokio::select! {
            result = &mut check => result,
            () = sleep(UNCHECKED_MAX), if is_first => {
                self.publish(HostState::Starting);
                check.await
            }
        };
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if result.is_err()
            && !is_requested
            && last.is_none()
            && self.started_at.elapsed() < STARTUP_GRACE
        {
            return self.publish(HostState::Starting);
        }
        let is_healthy = result.as_ref().is_ok_and(|check| check.problem.is_none());
        let interval = if is_healthy { HEALTHY_INTERVAL } else { BROKEN_INTERVAL };
        *last = Some((fingerprint, Instant::now() + interval));
        self.publish(match result {
            Ok(check) => HostState::Checked(check),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                HostState::Unreachable(
                    "cvlan-ssh.socket is not listening; run `cvlancli ssh on` again".to_owned(),
                )
            }
            Err(error) => HostState::Unreachable(format!(
                "cvlan-ssh.socket does not respond on 127.0.0.1:{LISTENER_PORT} ({error}); check that the firewall allows loopback"
            )),
        });
    }

    /// Records an acceptor's own finding until the next check.
    pub async fn suspend(&self, problem: String) {
        let mut last = self.last.lock().await;
        last.iter_mut().for_each(|(_, due)| *due = Instant::now() + BROKEN_INTERVAL);
        self.publish(HostState::Checked(HostCheck::failed(problem)));
    }

    fn publish(&self, state: HostState) {
        if *self.state.borrow() != state {
            self.state.send_replace(state);
        }
    }
}

async fn request_check(addresses: &[IpAddr]) -> io::Result<HostCheck> {
    let socket = TcpSocket::new_v4()?;
    let mut ports = CHECK_PORTS;
    ports
        .find(|port| socket.bind((Ipv4Addr::LOCALHOST, *port).into()).is_ok())
        .ok_or(io::ErrorKind::AddrNotAvailable)?;
    let mut stream =
        timeout(CONNECT_TIMEOUT, socket.connect((Ipv4Addr::LOCALHOST, LISTENER_PORT).into()))
            .await??;
    // The acceptor closes first, so the port is not held in TIME-WAIT.
    stream.write_all((serde_json::to_string(addresses)? + "\n").as_bytes()).await?;
    let mut response = Vec::new();
    let _ = stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await;
    Ok(serde_json::from_slice(&response).unwrap_or_else(|_| {
        HostCheck::failed("cvlan-ssh@.service fails; see `journalctl -u 'cvlan-ssh@*'`".to_owned())
    }))
}

/// Changes with the usual inputs of a check.
fn read_fingerprint(addresses: &[IpAddr]) -> u64 {
    let mut hasher = DefaultHasher::new();
    addresses.hash(&mut hasher);
    let is_tunnel_up = addresses.first().is_some_and(|own| UdpSocket::bind((*own, 0)).is_ok());
    is_tunnel_up.hash(&mut hasher);
    let acceptor = std::env::current_exe().map(|it| it.with_file_name("cvlancli"));
    for path in WATCHED.map(PathBuf::from).into_iter().chain(acceptor) {
        let entries = fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path());
        for file in entries.chain([path]).flat_map(fs::metadata) {
            (file.ino(), file.size(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
        }
    }
    let mut listeners = tcp_listeners().unwrap_or_default();
    listeners.retain(|it| [SSH_PORT, LISTENER_PORT].contains(&it.address.port()));
    listeners.hash(&mut hasher);
    hasher.finish()
}
