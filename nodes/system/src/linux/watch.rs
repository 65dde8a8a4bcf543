//! Detects changes to this machine's network through rtnetlink(7).

use super::readable;
use crate::network_watch::NetworkWatch;
use crate::tick::{self, Deadline};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, netlink};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};

/// Debounce time, because an interface that comes up causes several messages.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// Multicast groups of rtnetlink(7): links, IPv4 and IPv6 addresses.
pub(super) const ADDRESSES: u32 = 0x1 | 0x10 | 0x100;
/// Multicast groups for routes and rules.
pub(super) const ROUTES: u32 = 0x40 | 0x80 | 0x400 | 0x4_0000;
/// The multicast group for IPv4 sysctls, such as `rp_filter`.
const SYSCTLS: u32 = 0x80_0000;

/// A subscription to the kernel's network notifications.
pub struct Watch {
    socket: Option<AsyncFd<OwnedFd>>,
    /// Name servers change without a kernel notification, and some systems have no netlink.
    poll: Deadline,
    /// When the pending change is reported.
    due: Option<Instant>,
}

impl Watch {
    fn of(groups: u32) -> Self {
        let socket = subscribe(groups).and_then(readable).inspect_err(
            |error| tracing::debug!(%error, "rtnetlink is unavailable; falling back to polling"),
        );
        Self { socket: socket.ok(), poll: Deadline::after(tick::INTERVAL), due: None }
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
        if let (Some(socket), None) = (&self.socket, self.due) {
            tokio::select! {
                drained = drain(socket) => match drained {
                    Ok(()) => self.due = Some(Instant::now() + DEBOUNCE),
                    Err(_) => self.socket = None,
                },
                () = self.poll.wait() => {}
            }
        }
        match self.due {
            Some(due) => sleep_until(due).await,
            None => self.poll.wait().await,
        }
        (self.poll, self.due) = (Deadline::after(tick::INTERVAL), None);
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
        let poll = Deadline::after(Duration::from_millis(10));
        let mut watch = Watch { socket: None, poll, due: None };
        watch.changed().await;
        assert!(poll.is_over() && !watch.poll.is_over() && watch.due.is_none());
    }
}
