//! A self-test of the capture. A host firewall or another program's NAT rule can drop the captured queries
//! or their replies, and the machine would then resolve no name at all.

use cvlan_system::tick::Deadline;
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
/// Time between probes of an unchanged target.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a failed probe. It doubles with each failure, up to [`PROBE_INTERVAL`].
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);

pub(super) enum Outcome {
    Passed,
    Failed(String),
    /// No attempt reached `cvland` during a flood, which may have filled the kernel's queue.
    Displaced,
}

pub(super) struct ProbeResult {
    /// When the next probe is due, and the delay that led to that time.
    pub due: Deadline,
    delay: Duration,
    pub target: IpAddr,
    pub error: Option<String>,
}

impl ProbeResult {
    /// A displaced probe proves nothing: the last result for its target stands, and it is repeated soon.
    pub fn new(last: Option<Self>, target: IpAddr, outcome: Outcome) -> Self {
        let (error, delay) = match outcome {
            Outcome::Passed => (None, PROBE_INTERVAL),
            Outcome::Failed(error) => {
                let backoff = last.filter(|last| last.error.is_some()).map(|last| last.delay * 2);
                (Some(error), backoff.unwrap_or(RETRY_DELAY_MIN).min(PROBE_INTERVAL))
            }
            Outcome::Displaced => match last.filter(|last| last.target == target) {
                Some(last) => (last.error, RETRY_DELAY_MIN),
                None => {
                    let error = format!("a test query to {target} was lost during a flood");
                    (Some(error), RETRY_DELAY_MIN)
                }
            },
        };
        Self { due: Deadline::after(delay), delay, target, error }
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_displaced_probe_keeps_the_result_of_its_target_and_is_repeated_soon() {
        let failed = || Outcome::Failed("no reply".to_owned());
        let steps = [
            (1, Outcome::Displaced, false, 1),
            (1, Outcome::Passed, true, 30),
            (1, Outcome::Displaced, true, 1),
            (1, failed(), false, 1),
            (1, failed(), false, 2),
            (1, Outcome::Displaced, false, 1),
            (1, Outcome::Passed, true, 30),
            (2, Outcome::Displaced, false, 1),
        ];
        let mut last = None;
        for (step, (host, outcome, is_verified, delay_s)) in steps.into_iter().enumerate() {
            let result = ProbeResult::new(last, [192, 0, 2, host].into(), outcome);
            let found = (result.error.is_none(), result.delay.as_secs());
            assert_eq!(found, (is_verified, delay_s), "step {step}");
            last = Some(result);
        }
    }
}
