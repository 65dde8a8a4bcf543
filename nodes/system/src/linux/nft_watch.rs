//! Detects that another program has changed nftables rules, as a firewall does when it reloads.

use super::raw_netlink::field;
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
/// The offset of `nlmsg_type`.
const TYPE_OFFSET: usize = 4;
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
        let is_deletion = |_, message: &[u8]| {
            field(message, TYPE_OFFSET)
                .is_some_and(|it| DELETIONS.contains(&u16::from_ne_bytes(it)))
        };
        self.wait(is_deletion).await
    }

    /// Waits until something with this name, or a rule that refers to it, may have changed. Cancel-safe.
    pub async fn named_changed(&self, name: &str) {
        let has_name = |is_found: bool, message: &[u8]| {
            is_found || message.windows(name.len()).any(|it| it == name.as_bytes())
        };
        self.wait(has_name).await;
    }

    /// Waits until any table has changed. It discards the notifications, so no other wait may run beside it. Cancel-safe.
    pub async fn ruleset_changed(&self) {
        let Some(socket) = &self.socket else { return std::future::pending().await };
        if super::watch::drain(socket).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Folds each burst of the table's notifications, until the result is true.
    async fn wait(&self, fold: impl Fn(bool, &[u8]) -> bool) -> RuleLoss {
        if let Some(socket) = &self.socket
            && let Ok(loss) = self.read_until(socket, fold).await
        {
            return loss;
        }
        std::future::pending().await
    }

    async fn read_until(
        &self,
        socket: &AsyncFd<OwnedFd>,
        fold: impl Fn(bool, &[u8]) -> bool,
    ) -> io::Result<RuleLoss> {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let mut ready = socket.readable().await?;
            let mut is_found = false;
            let mut has_overflowed = false;
            loop {
                match rustix::net::recv(socket.get_ref(), &mut buffer[..], RecvFlags::DONTWAIT) {
                    Ok((length, _)) => {
                        let messages = self.messages(buffer.get(..length).unwrap_or_default());
                        is_found = messages.into_iter().fold(is_found, &fold);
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
            if is_found {
                return Ok(RuleLoss::Certain);
            }
        }
    }

    /// The messages of a datagram that concern the table.
    fn messages<'a>(&self, mut datagram: &'a [u8]) -> Vec<&'a [u8]> {
        let mut messages = Vec::new();
        while let Some(length) = field(datagram, 0).map(u32::from_ne_bytes) {
            let length = (length as usize).next_multiple_of(4).max(16);
            let (message, rest) = datagram.split_at(length.min(datagram.len()));
            if message.get(NAME_OFFSET..).is_some_and(|name| name.starts_with(&self.name)) {
                messages.push(message);
            }
            datagram = rest;
        }
        messages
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
