//! A self-test of the capture. A host firewall or another program's NAT rule can drop the captured queries
//! or their replies, and the machine would then resolve no name at all.

use socket2::SockRef;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// Shorter than a DNS header, so a real server ignores it.
const PAYLOAD: &[u8] = b"cvlan-probe";
const PORT: u16 = 53;
const ATTEMPTS: usize = 5;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const UDP_BYTES: usize = 8;

/// An ordinary socket, routed like that of any program.
pub(super) struct Probe {
    socket: UdpSocket,
    server: IpAddr,
}

impl Probe {
    pub async fn open(server: IpAddr) -> io::Result<Self> {
        let any: IpAddr = if server.is_ipv6() {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        // A probe that escapes the capture ends at the first router.
        match server {
            IpAddr::V4(_) => socket.set_ttl(1)?,
            IpAddr::V6(_) => SockRef::from(&socket).set_unicast_hops_v6(1)?,
        }
        Ok(Self { socket, server })
    }

    pub fn port(&self) -> io::Result<u16> {
        Ok(self.socket.local_addr()?.port())
    }

    /// Succeeds if a datagram reaches `cvland`, and its echo returns.
    pub async fn run(&self) -> io::Result<()> {
        let mut echo = [0; PAYLOAD.len()];
        for _ in 0..ATTEMPTS {
            self.socket.send_to(PAYLOAD, (self.server, PORT)).await?;
            let received = timeout(ATTEMPT_TIMEOUT, self.socket.recv(&mut echo)).await;
            if received.is_ok() && echo == PAYLOAD {
                return Ok(());
            }
        }
        let reason = format!("a test query to {} got no reply", self.server);
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    }
}

/// Returns the reply if the packet is a probe. Swapping addresses and ports keeps the checksums valid.
pub(super) fn echo(packet: &[u8]) -> Option<Vec<u8>> {
    let headers = packet.strip_suffix(PAYLOAD)?;
    let (addresses, length) = match (headers.first()? >> 4, headers.len().checked_sub(UDP_BYTES)?) {
        (4, length @ 20) => (12, length),
        (6, length @ 40) => (8, length),
        _ => return None,
    };
    let mut reply = packet.to_vec();
    for pair in [addresses..length, length..length + 4] {
        let half = pair.len() / 2;
        reply.get_mut(pair)?.rotate_left(half);
    }
    Some(reply)
}
