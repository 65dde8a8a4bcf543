//! Detects changes to this machine's network through rtnetlink(7).

use super::readable;
use crate::network_watch::NetworkWatch;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, netlink};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Debounce time, because an interface that comes up causes several messages.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// Fallback poll interval. Name servers change without a kernel notification, and some systems have
/// no netlink.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Multicast groups of rtnetlink(7): links, IPv4 and IPv6 addresses.
pub(super) const ADDRESSES: u32 = 0x1 | 0x10 | 0x100;
/// Multicast groups for routes and rules.
pub(super) const ROUTES: u32 = 0x40 | 0x80 | 0x400 | 0x4_0000;
/// The multicast group for IPv4 sysctls, such as `rp_filter`.
const SYSCTLS: u32 = 0x80_0000;

/// A subscription to the kernel's network notifications.
pub struct Watch {
    socket: Option<AsyncFd<OwnedFd>>,
    /// When to check next.
    due: Instant,
    /// True if a change is pending; otherwise `due` is the next regular poll.
    changed: bool,
}

impl Watch {
    fn of(groups: u32) -> Self {
        let socket = subscribe(groups).and_then(readable).inspect_err(
            |error| tracing::debug!(%error, "rtnetlink is unavailable; falling back to polling"),
        );
        Self { socket: socket.ok(), due: Instant::now() + POLL_INTERVAL, changed: false }
    }
}

impl NetworkWatch for Watch {
    fn new() -> Self {
        Self::of(ADDRESSES)
    }

    fn with_routes() -> Self {
        Self::of(ADDRESSES | ROUTES | SYSCTLS)
    }

    async fn changed(&mut self) {
        if let (Some(socket), false) = (&self.socket, self.changed) {
            match timeout_at(self.due, drain(socket)).await {
                Ok(Ok(())) => (self.due, self.changed) = (Instant::now() + DEBOUNCE, true),
                Ok(Err(_)) => self.socket = None,
                Err(_) => {}
            }
        }
        sleep_until(self.due).await;
        (self.due, self.changed) = (Instant::now() + POLL_INTERVAL, false);
    }
}

pub(super) fn subscribe(groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
    rustix::net::bind(&socket, &netlink::SocketAddrNetlink::new(0, groups))?;
    Ok(socket)
}

/// Waits for a message and discards all queued ones. The caller rereads the state from the system.
pub(super) async fn drain(socket: &AsyncFd<OwnedFd>) -> io::Result<()> {
    let mut buffer = [0u8; 4096];
    let mut ready = socket.readable().await?;
    loop {
        let read = ready.try_io(|socket| {
            let (length, _) =
                rustix::net::recv(socket.get_ref(), &mut buffer[..], RecvFlags::DONTWAIT)?;
            Ok(length)
        });
        match read {
            Err(_) => return Ok(()),
            // Lost messages also indicate a change.
            Ok(Err(error))
                if error.raw_os_error() == Some(rustix::io::Errno::NOBUFS.raw_os_error()) => {}
            Ok(Err(error)) => return Err(error),
            Ok(Ok(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polls_periodically_without_messages() {
        let soon = Instant::now() + Duration::from_millis(10);
        let mut watch = Watch { socket: None, due: soon, changed: false };
        watch.changed().await;
        assert!(watch.due >= soon + POLL_INTERVAL && !watch.changed);
    }
}
