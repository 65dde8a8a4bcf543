//! `cvlancli ping`: pings a machine of the CVLAN, and reports the path that the packets took.

use super::{Format, peers, print, print_json};
use crate::ctrl::status::{DaemonLocation, GATEWAY, PeerStatus};
use rustix::fd::OwnedFd;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, connect, ipproto, recv, send,
    socket_with,
};
use serde::Serialize;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Reply timeout, and also the interval between pings.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of random payload bytes that identify a ping's reply.
const TOKEN_BYTES: usize = 16;
/// Size of the ICMP header.
const ICMP_HEADER_BYTES: usize = 8;

/// The result of one ping.
#[derive(Debug, Serialize)]
struct PingResult {
    address: IpAddr,
    /// `None` if there was no reply.
    ms: Option<f64>,
    /// As in `cvlancli peers`.
    path: String,
    /// The first hop: an endpoint or a relay.
    via: String,
    reason: String,
}

/// Pings `count` times. Returns false if the last ping got no reply.
pub async fn run(
    daemon: &DaemonLocation,
    name: &str,
    count: u32,
    format: Format,
) -> anyhow::Result<bool> {
    let status = daemon.status().await?;
    status.ensure_enrolled()?;
    status.ensure_up()?;
    if !status.proxy.is_empty() {
        anyhow::bail!(
            "cvland runs with --userspace, which does not support pings from this machine; to \
             test a port instead: cvlancli nc {name} PORT"
        );
    }
    let peer = peers::resolve(&status, name).await?;
    let (address, node_id) = (address_of(peer)?, peer.node_id.clone());
    let mut results = Vec::new();
    for n in 0..count {
        if n > 0 {
            sleep(REPLY_TIMEOUT).await;
        }
        let rtt = ping(address)?;
        // Read the status after the reply: the first packet may have changed the path.
        let status = daemon.status().await?;
        let result = PingResult::new(peers::find(&status, &node_id)?, address, rtt);
        if format == Format::Table {
            print(&format!("{}\n", result.text(name)));
        }
        results.push(result);
    }
    if format == Format::Json {
        print_json(&results)?;
    }
    Ok(results.last().is_some_and(|result| result.ms.is_some()))
}

fn address_of(peer: &PeerStatus) -> anyhow::Result<IpAddr> {
    let address = [&peer.ipv4, &peer.ipv6].into_iter().find_map(|text| text.parse().ok());
    address.ok_or_else(|| anyhow::anyhow!("{} has no address", peer.name))
}

impl PingResult {
    fn new(peer: &PeerStatus, address: IpAddr, rtt: Option<Duration>) -> Self {
        let relayed = peer.path == "relayed";
        let via =
            if relayed { peer.relay.clone() } else { peer.endpoint.clone().unwrap_or_default() };
        let ms = rtt.map(|rtt| (rtt.as_secs_f64() * 10_000.0).round() / 10.0);
        Self { address, ms, path: peer.path.clone(), via, reason: peer.reason.clone() }
    }

    fn text(&self, name: &str) -> String {
        let Self { address, ms, path, via, reason } = self;
        let path_text = match path.as_str() {
            "direct" => format!("directly, at {via}"),
            "relayed" => format!("through relay {via}, which cannot read the packets"),
            GATEWAY => "through the gateway".to_owned(),
            _ => reason.clone(),
        };
        match ms {
            Some(ms) => format!("{name} ({address}) replied in {ms} ms {path_text}"),
            None if !reason.is_empty() => format!("{name} ({address}) did not reply: {reason}"),
            None if path_text.is_empty() => format!("{name} ({address}) did not reply"),
            None if ["direct", "relayed", GATEWAY].contains(&path.as_str()) => format!(
                "{name} ({address}) did not reply; packets go {path_text}. A firewall on that machine \
                 or an access rule may be dropping them; `cvlanctl why` names the rule"
            ),
            None => format!("{name} ({address}) did not reply: {path_text}"),
        }
    }
}

/// Returns the round-trip time, or `None` on timeout.
fn ping(to: IpAddr) -> anyhow::Result<Option<Duration>> {
    let mut token = [0; TOKEN_BYTES];
    getrandom::fill(&mut token)
        .map_err(|error| anyhow::anyhow!("cannot get random bytes: {error}"))?;
    let socket = open(to)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(REPLY_TIMEOUT))?;
    connect(&socket, &SocketAddr::new(to, 0))?;
    let sent = Instant::now();
    if let Err(error) = send(&socket, &request(to, &token), SendFlags::empty()) {
        return Err(anyhow::anyhow!("cannot send to {to}: {}", io::Error::from(error)));
    }
    let mut packet = [0; 1_500];
    while sent.elapsed() < REPLY_TIMEOUT {
        match recv(&socket, &mut packet[..], RecvFlags::empty()) {
            Ok((length, _)) if is_echo_reply(packet.get(..length).unwrap_or_default(), &token) => {
                return Ok(Some(sent.elapsed()));
            }
            Ok(_) => {}
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            // For example, the kernel has no route.
            Err(_) => return Ok(None),
        }
    }
    Ok(None)
}

/// Tries a raw socket, which needs a privilege, then the ping socket that some systems allow for
/// all users.
fn open(to: IpAddr) -> anyhow::Result<OwnedFd> {
    let (family, protocol) = match to {
        IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP),
        IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6),
    };
    let open = |kind| socket_with(family, kind, SocketFlags::CLOEXEC, Some(protocol));
    open(SocketType::RAW).or_else(|_| open(SocketType::DGRAM)).map_err(|error| {
        anyhow::anyhow!(
            "ping requires root or CAP_NET_RAW on this system: {}",
            io::Error::from(error)
        )
    })
}

/// An echo request (RFC 792, RFC 4443).
fn request(to: IpAddr, token: &[u8; TOKEN_BYTES]) -> Vec<u8> {
    let kind = if to.is_ipv4() { 8 } else { 128 };
    let mut packet = vec![kind, 0, 0, 0, 0, 1, 0, 1];
    packet.extend_from_slice(token);
    // For ICMPv6 the kernel computes the checksum.
    let (pairs, _) = packet.as_chunks::<2>();
    let sum: u32 = pairs.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    let checksum = !(((folded & 0xffff) + (folded >> 16)) as u16);
    if let Some(field) = packet.get_mut(2..4) {
        field.copy_from_slice(&checksum.to_be_bytes());
    }
    packet
}

/// Returns true if the packet is the echo reply. A raw socket also delivers the IPv4 header, and
/// the request itself if the machine pings itself.
fn is_echo_reply(packet: &[u8], token: &[u8]) -> bool {
    let Some(data) = packet.len().checked_sub(token.len()) else { return false };
    let head = data.checked_sub(ICMP_HEADER_BYTES).and_then(|at| packet.get(at));
    matches!(head, Some(0 | 129)) && packet.get(data..) == Some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_reply_is_distinguished_from_other_packets() {
        let token = [7; TOKEN_BYTES];
        let request = request("10.0.0.1".parse().unwrap(), &token);
        // RFC 1071: with its checksum, a message sums to all ones.
        let pairs = request.as_chunks::<2>().0;
        let sum: u32 = pairs.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
        assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
        let echo_message = |kind: u8| [&[kind][..], &request[1..]].concat();
        let with_header = [&[0x45; 20][..], &echo_message(0)].concat();
        for (packet, expected) in [
            (echo_message(0), true),
            (echo_message(129), true),
            (with_header, true),
            (request.clone(), false),
            ([&echo_message(0)[..23], &[8]].concat(), false),
            (vec![], false),
        ] {
            assert_eq!(is_echo_reply(&packet, &token), expected, "{packet:?}");
        }
    }

    #[test]
    fn output_names_the_path() {
        let result = |ms, path: &str, via: &str, reason: &str| PingResult {
            address: "10.0.0.3".parse().unwrap(),
            ms,
            path: path.into(),
            via: via.into(),
            reason: reason.into(),
        };
        for (result, text) in [
            (
                result(Some(1.5), "direct", "192.0.2.1:1", ""),
                "db (10.0.0.3) replied in 1.5 ms directly, at 192.0.2.1:1",
            ),
            (
                result(Some(30.0), "relayed", "https://c:1", ""),
                "db (10.0.0.3) replied in 30 ms through relay https://c:1, which cannot read the packets",
            ),
            (
                result(None, "direct", "192.0.2.1:1", ""),
                "db (10.0.0.3) did not reply; packets go directly, at 192.0.2.1:1. A firewall on that machine \
                 or an access rule may be dropping them; `cvlanctl why` names the rule",
            ),
            (
                result(None, "away", "", "it may be off"),
                "db (10.0.0.3) did not reply: it may be off",
            ),
            (result(None, "", "", ""), "db (10.0.0.3) did not reply"),
        ] {
            assert_eq!(result.text("db"), text);
        }
    }
}
