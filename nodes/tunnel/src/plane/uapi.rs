//! Serves `wg show` like wireguard-go (<https://www.wireguard.com/xplatform/>). Only `get` is
//! supported, because controllers configure the peers. The private key is never returned.

use super::wait::{WaitResult, wait};
use super::*;
use rustix::event::PollFlags;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

/// The directory in which `wg` looks for sockets.
const SOCKET_DIR: &str = "/var/run/wireguard";
/// Timeout for reading a request and for writing the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 128;
/// EOPNOTSUPP.
const NOT_SUPPORTED: i32 = 95;

/// The UAPI socket. Dropping it removes its file.
pub(super) struct UapiListener {
    listener: UnixListener,
    path: PathBuf,
}

impl UapiListener {
    /// `name` is the interface name that `wg show` lists. Returns `None` if another process owns
    /// the socket, or if this one may not create it.
    pub fn listen(name: &str) -> Option<Self> {
        // Only root may write `SOCKET_DIR`. The unit of `cvland` names another directory, and links the socket.
        let directory =
            std::env::var_os("CVLAN_WG_SOCKET_DIR").unwrap_or_else(|| SOCKET_DIR.into());
        let path = Path::new(&directory).join(format!("{name}.sock"));
        let bind = || -> io::Result<UnixListener> {
            fs::DirBuilder::new().recursive(true).mode(0o755).create(&directory)?;
            if UnixStream::connect(&path).is_ok() {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            // A stale socket of a killed process.
            let _ = fs::remove_file(&path);
            let listener = bind_private(&path)?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        };
        match bind() {
            Ok(listener) => Some(Self { listener, path }),
            Err(error) => {
                tracing::debug!("`wg show` will not list {name}: {}: {error}", path.display());
                None
            }
        }
    }
}

/// Creates a socket with mode 0600 under any umask. On Linux, bind(2) takes the file's mode from the socket.
fn bind_private(path: &Path) -> io::Result<UnixListener> {
    use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
    let socket =
        net::socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    rustix::fs::fchmod(&socket, rustix::fs::Mode::from_raw_mode(0o600))?;
    net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

impl Drop for UapiListener {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Plane {
    pub(super) fn uapi(&self, uapi: &UapiListener) {
        while wait(&uapi.listener, PollFlags::IN, Some(&self.stop), None) == WaitResult::Ready {
            if let Ok((client, _)) = uapi.listener.accept()
                && let Err(error) = self.handle_uapi_request(&client)
            {
                tracing::debug!("wg: {error}");
            }
        }
    }

    fn handle_uapi_request(&self, mut client: &UnixStream) -> io::Result<()> {
        client.set_nonblocking(false)?;
        client.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        client.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let mut request = String::new();
        BufReader::new(client).read_line(&mut request)?;
        let response = match request.trim_end() {
            "get=1" => format!("{}errno=0\n\n", self.uapi_state()),
            _ => format!("errno={NOT_SUPPORTED}\n\n"),
        };
        client.write_all(response.as_bytes())
    }

    fn uapi_state(&self) -> String {
        let mut text = format!("listen_port={}\n", self.socket.port());
        let (now, table) = (clock(), self.peers());
        for view in self.views_of(&table) {
            let key: String = view.key.iter().map(|byte| format!("{byte:02x}")).collect();
            let _ = writeln!(text, "public_key={key}");
            let endpoint = match view.destination {
                Destination::Address(at) => Some(at),
                Destination::Routed => {
                    self.transport.as_ref().and_then(|it| it.paths().direct_endpoint(&view.key))
                }
                Destination::Nowhere => None,
            };
            if let Some(at) = endpoint {
                let _ = writeln!(text, "endpoint={at}");
            }
            if let Some(at) = view.session_at {
                let age = now.saturating_duration_since(at);
                let _ = writeln!(text, "last_handshake_time_sec={}", unix_seconds(age));
            }
            let (sent, received) = (view.sent_bytes, view.received_bytes);
            let _ = writeln!(text, "tx_bytes={sent}\nrx_bytes={received}");
            if view.has_keepalive {
                let _ = writeln!(text, "persistent_keepalive_interval={}", crate::KEEPALIVE_S);
            }
            for net in table.allowed(&view.key) {
                let _ = writeln!(text, "allowed_ip={net}");
            }
        }
        text
    }
}

#[allow(clippy::disallowed_methods)] // `wg` compares it with its own clock.
fn unix_seconds(age: Duration) -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().saturating_sub(age).as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source_address::SourceAddresses;
    use cvlan_testkit::{skip, until_blocking};
    use std::process::Command;

    /// Two peered data planes, each with the key `[n; 32]` and the address 10.0.0.n.
    fn pair(name: &str) -> [RunningPlane; 2] {
        let start = |n: u8| {
            let socket = Socket::bind(0, None, SourceAddresses::default()).unwrap();
            let name = format!("{name}{n}");
            let output = Output::Switch(Box::new(crate::plane::tests::ForwardAll));
            let (transport, offloads, mtu) = (None, Offloads::default(), 1_420);
            let private_key = [n; 32];
            let workers = Workers::new(4);
            Plane::start(Start {
                private_key,
                mtu,
                socket,
                output,
                transport,
                offloads,
                workers,
                uses_common_epoch: false,
                name,
            })
            .unwrap()
        };
        let planes = [start(1), start(2)];
        for (n, own, other) in [(2, &planes[0], &planes[1]), (1, &planes[1], &planes[0])] {
            let key = crate::message::OwnKey::new([n; 32]).public().to_owned();
            let allowed = vec![format!("10.0.0.{n}/32").parse().unwrap()];
            let peers = own.plane.patch(&[], [(key, allowed)].into_iter());
            let at = ([127, 0, 0, 1], other.plane.socket.port()).into();
            peers[0].destination_set(Destination::Address(at));
        }
        planes
    }

    #[test]
    fn only_the_owner_may_use_the_socket() {
        use std::os::unix::fs::PermissionsExt;
        let path = std::env::temp_dir().join(format!("cvlan-uapi-{}.sock", std::process::id()));
        let _listener = bind_private(&path).unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        let connected = UnixStream::connect(&path);
        fs::remove_file(&path).unwrap();
        assert_eq!(mode & 0o777, 0o600);
        connected.unwrap();
    }

    #[test]
    fn wg_show_lists_the_peers() {
        let name = format!("cvt{}-", std::process::id());
        let [a, _b] = pair(&name);
        let path = Path::new(SOCKET_DIR).join(format!("{name}1.sock"));
        if !path.exists() {
            return skip(&format!("wg show: this process may not write to {SOCKET_DIR}"));
        }
        let keys: Vec<PublicKey> = a.plane.views().iter().map(|view| view.key).collect();
        a.plane.initiate(keys.into_iter());
        let ask = |request: &str| {
            let mut socket = UnixStream::connect(&path).unwrap();
            socket.write_all(request.as_bytes()).unwrap();
            io::read_to_string(socket).unwrap()
        };
        let uapi_state = until_blocking("the peers have a session", || {
            let uapi_state = ask("get=1\n\n");
            if uapi_state.contains("last_handshake_time_sec") {
                Ok(uapi_state)
            } else {
                Err(uapi_state)
            }
        });
        assert!(
            uapi_state.contains("allowed_ip=10.0.0.2/32\n") && uapi_state.ends_with("errno=0\n\n")
        );
        assert!(!uapi_state.contains("private_key"), "{uapi_state}");
        assert_eq!(ask("set=1\n\n"), "errno=95\n\n");
        match Command::new("wg").args(["show", &format!("{name}1"), "allowed-ips"]).output() {
            Ok(shown) => assert!(String::from_utf8_lossy(&shown.stdout).contains("10.0.0.2/32")),
            Err(error) => skip(&format!("wg: {error}")),
        }
        drop(a);
        until_blocking("the socket is removed", || match path.exists() {
            true => Err("it exists".to_owned()),
            false => Ok(()),
        });
    }
}
