//! `cvlancli nc`: connects stdin and stdout to a TCP port in the CVLAN.

use super::peers;
use crate::ctrl::status::{DaemonLocation, Status, from_store};
use crate::lock::{self, LockWatch};
use anyhow::{Context, Result, bail};
use cvlan_link::local::{Client, Reply, Request, StatusQuery};
use cvlan_link::store::Store;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout for asking cvland for its proxy address.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Connect timeout per address. The proxy's own timeout is shorter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(25);
const BUFFER_BYTES: usize = 1 << 16;

/// Copies bytes in both directions until the remote side closes.
pub async fn run(daemon: &DaemonLocation, host: &str, port: u16) -> Result<()> {
    let (status, proxy) = match Store::open_read_only(&daemon.state_dir) {
        Ok(store) => (store.and_then(|store| from_store(&store).ok()), proxy(daemon).await?),
        // Other users may read neither the state nor cvland's socket.
        Err(_) => {
            let status = daemon.status().await.ok();
            let proxy = status.as_ref().and_then(|status| status.proxy.parse::<SocketAddr>().ok());
            (status, proxy)
        }
    };
    let resolved = match LockWatch::new(lock::FILE).current() {
        Some(lock) => {
            let is_in_cvlan = lock::is_in_ranges(&status.unwrap_or_default().addresses);
            lock.resolve(host, is_in_cvlan).map(|addresses| (host.to_owned(), addresses))
        }
        None => status.and_then(|status| machine(&status, host)),
    };
    let (host, addresses) = resolved.unwrap_or_else(|| (host.to_owned(), Vec::new()));
    let stream = match proxy {
        Some(proxy) => connect_via_socks(proxy, &host, port),
        None => connect(&host, &addresses, port),
    };
    relay_stdio(stream.with_context(|| format!("{host}, port {port}"))?)
}

/// Returns the full name and the addresses of a machine of the CVLAN.
fn machine(status: &Status, name: &str) -> Option<(String, Vec<IpAddr>)> {
    let peer = peers::find(status, &name.to_ascii_lowercase()).ok()?;
    let addresses = [&peer.ipv4, &peer.ipv6].into_iter().filter_map(|text| text.parse().ok());
    Some((format!("{}.{}.internal", peer.name, status.cvlan), addresses.collect()))
}

/// Returns the address of cvland's proxy, if it runs in userspace mode.
async fn proxy(daemon: &DaemonLocation) -> Result<Option<SocketAddr>> {
    let request = async {
        let socket = daemon.cvland_socket().ok()?;
        // cvland closes the connections beyond its limit, as with the parallel logins of Ansible.
        loop {
            let question =
                Request::Status(StatusQuery { without_peers: true, ..StatusQuery::default() });
            match Client::connect(&socket).await.ok()?.call(question).await {
                Ok(Reply::Status(status)) => return status.proxy.parse().ok(),
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    };
    timeout(STATUS_TIMEOUT, request)
        .await
        .context("cvland is not responding; see `cvlancli status`")
}

fn connect(host: &str, resolved: &[IpAddr], port: u16) -> Result<TcpStream> {
    let resolved = resolved.iter().map(|address| SocketAddr::new(*address, port));
    let mut addresses: Vec<SocketAddr> = resolved.collect();
    if addresses.is_empty() {
        addresses = (host, port).to_socket_addrs()?.collect();
    }
    let mut last_error = io::Error::from(ErrorKind::HostUnreachable);
    for address in addresses {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error.into())
}

/// Connects through SOCKS5 (RFC 1928). The proxy resolves the name.
fn connect_via_socks(proxy: SocketAddr, host: &str, port: u16) -> Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&proxy, CONNECT_TIMEOUT)
        .with_context(|| format!("cvland's proxy at {proxy}"))?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    let length = u8::try_from(host.len()).context("the name is too long")?;
    let request = [&[5, 1, 0, 5, 1, 0, 3, length], host.as_bytes(), &port.to_be_bytes()].concat();
    stream.write_all(&request)?;
    let mut response = [0; 12];
    stream
        .read_exact(&mut response)
        .context("cvland's proxy is not responding; see `cvlancli status`")?;
    let [_, _, _, code, ..] = response;
    match code {
        0 => {}
        3 => bail!("network unreachable"),
        4 => bail!("the machine does not exist or is not responding"),
        5 => bail!("connection refused"),
        code => bail!("cvland's proxy failed with code {code}; check the cvland log"),
    }
    stream.set_read_timeout(None)?;
    Ok(stream)
}

fn relay_stdio(stream: TcpStream) -> Result<()> {
    // Interactive use, such as ssh, needs each byte immediately.
    stream.set_nodelay(true)?;
    let input = stream.try_clone()?;
    thread::spawn(move || {
        let _ = copy(io::stdin().lock(), &input);
        let _ = input.shutdown(Shutdown::Write);
    });
    // Rust's own stdout is line-buffered.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    match copy(&stream, &mut output) {
        // A closed pipe is not an error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Forwards each byte immediately. [`io::copy`] delegates to the kernel, which waits for more data
/// between a pipe and a socket.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(read) => to.write_all(buffer.get(..read).unwrap_or_default())?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
