//! Notifies the service manager of a daemon's readiness and liveness (sd_notify(3)).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// Returns true if a service manager started this process, and restarts it on failure.
pub fn is_service() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|address| !address.is_empty())
}

/// Reports that the daemon is ready. Does nothing if no service manager is waiting.
pub fn ready() {
    if let Err(error) = notify("READY=1") {
        tracing::warn!(
            "cannot notify the service manager that the daemon is ready: {error}; systemd may \
             time out and stop the daemon"
        );
    }
}

/// Asks the service manager to kill this process unless [`feed_watchdog`] is called within every
/// `timeout`. The request ends with the process, unlike `WatchdogSec=` in a unit, which would also
/// kill an older version of the program.
pub fn start_watchdog(timeout: Duration) -> io::Result<()> {
    // Otherwise the socket is inherited, and the watchdog would kill another program's service.
    if std::os::unix::process::parent_id() != 1 {
        return Ok(());
    }
    notify(&format!("WATCHDOG_USEC={}", timeout.as_micros()))
}

/// Restarts the timeout of [`start_watchdog`].
pub fn feed_watchdog() -> io::Result<()> {
    notify("WATCHDOG=1")
}

fn notify(state: &str) -> io::Result<()> {
    let address = std::env::var_os("NOTIFY_SOCKET").filter(|address| !address.is_empty());
    address.map_or(Ok(()), |address| send(address.as_bytes(), state))
}

fn send(address: &[u8], state: &str) -> io::Result<()> {
    let address = match address.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(address))?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_manager_is_notified() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let abstract_name = format!("cvlan-test-{}", std::process::id());
        for (socket, address) in [
            (UnixDatagram::bind(&path).unwrap(), path.as_os_str().as_bytes().to_vec()),
            (
                UnixDatagram::bind_addr(
                    &SocketAddr::from_abstract_name(abstract_name.as_bytes()).unwrap(),
                )
                .unwrap(),
                format!("@{abstract_name}").into_bytes(),
            ),
        ] {
            send(&address, "READY=1").unwrap();
            let mut received = [0; 16];
            let length = socket.recv(&mut received).unwrap();
            assert_eq!(&received[..length], b"READY=1");
        }
        assert!(send(b"/nowhere/at/all", "READY=1").is_err());
    }
}
