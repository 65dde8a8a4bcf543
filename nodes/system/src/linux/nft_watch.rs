//! Detects that another program has removed nftables rules, as a firewall does when it reloads.

use super::readable;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, netlink};
use std::io;
use std::os::fd::OwnedFd;
use tokio::io::unix::AsyncFd;

/// The bit of the multicast group `NFNLGRP_NFTABLES`.
const GROUP: u32 = 1 << 6;
/// `NFT_MSG_DELTABLE`, `NFT_MSG_DELCHAIN` and `NFT_MSG_DELRULE` of `NFNL_SUBSYS_NFTABLES`.
const DELETIONS: [u16; 3] = [0xa02, 0xa05, 0xa08];
/// The table's name is the first attribute. It follows `nlmsghdr`, `nfgenmsg` and `nlattr`.
const NAME_OFFSET: usize = 16 + 4 + 4;
const DATAGRAM_BYTES_MAX: usize = 8 << 10;

/// What the kernel's notifications show about a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleLoss {
    Certain,
    /// The kernel has dropped notifications.
    Possible,
}

/// A subscription to the changes of one table.
pub struct TableWatch {
    socket: Option<AsyncFd<OwnedFd>>,
    /// With its terminating NUL.
    name: Vec<u8>,
}

impl TableWatch {
    pub fn new(table: &str) -> Self {
        let socket = subscribe()
            .inspect_err(|error| tracing::debug!(%error, "nftables sends no notifications"));
        Self { socket: socket.ok(), name: [table.as_bytes(), &[0]].concat() }
    }

    /// Waits until the table's latest change is a deletion, so a replacement does not count. Cancel-safe.
    pub async fn rules_lost(&self) -> RuleLoss {
        if let Some(socket) = &self.socket
            && let Ok(loss) = self.read_until_loss(socket).await
        {
            return loss;
        }
        std::future::pending().await
    }

    async fn read_until_loss(&self, socket: &AsyncFd<OwnedFd>) -> io::Result<RuleLoss> {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let mut ready = socket.readable().await?;
            let mut is_deleted = false;
            let mut has_overflowed = false;
            loop {
                match rustix::net::recv(socket.get_ref(), &mut buffer[..], RecvFlags::DONTWAIT) {
                    Ok((length, _)) => {
                        let kind = self.last_message_type(buffer.get(..length).unwrap_or_default());
                        is_deleted = kind.map_or(is_deleted, |kind| DELETIONS.contains(&kind));
                    }
                    Err(Errno::NOBUFS) => has_overflowed = true,
                    Err(Errno::AGAIN) => break,
                    Err(error) => return Err(error.into()),
                }
            }
            ready.clear_ready();

            if has_overflowed {
                return Ok(RuleLoss::Possible);
            }
            if is_deleted {
                return Ok(RuleLoss::Certain);
            }
        }
    }

    fn last_message_type(&self, mut messages: &[u8]) -> Option<u16> {
        let mut last = None;
        while let Some((length, rest)) = messages.split_first_chunk() {
            if messages.get(NAME_OFFSET..).is_some_and(|name| name.starts_with(&self.name)) {
                last = rest.first_chunk().copied().map(u16::from_ne_bytes);
            }
            let length = (u32::from_ne_bytes(*length) as usize).next_multiple_of(4);
            messages = messages.get(length.max(16)..).unwrap_or_default();
        }
        last
    }
}

fn subscribe() -> io::Result<AsyncFd<OwnedFd>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let protocol = Some(netlink::NETFILTER);
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    rustix::net::bind(&socket, &netlink::SocketAddrNetlink::new(0, GROUP))?;
    readable(socket)
}
