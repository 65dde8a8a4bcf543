//! Determines the client's address behind a reverse proxy or load balancer. Rate limits, lockouts
//! and the audit log depend on it, so only `--trusted-proxies` may supply it.
//!
//! ```text
//!  TCP   proxy ─► PROXY protocol, version 1 or 2 ─► the connection's address
//!  HTTP  proxy ─► Forwarded (RFC 7239), X-Forwarded-For ─► from the right: the first that is not a trusted proxy
//! ```
//! Proxy headers from any other address are ignored.

use cvlan_core::net::address::network_parse;
use http::{HeaderMap, HeaderName, header};
use ipnet::IpNet;
use ppp::{v1, v2};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The signature of each PROXY protocol version. Neither TLS nor HTTP starts with these bytes.
const V1: &[u8] = b"PROXY ";
const V2: &[u8] = v2::PROTOCOL_PREFIX;
/// Maximum length of a version 1 header, including CRLF.
const V1_MAX: usize = 107;
/// Maximum length of the variable part of a version 2 header: addresses and TLVs.
const V2_MAX: usize = 4 << 10;
/// The version 2 byte for the LOCAL command: the proxy's own connection, such as a health check.
const V2_LOCAL: u8 = 0x20;
/// Timeout for receiving the header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks whether enough bytes have arrived to recognise it.
const PEEK_INTERVAL: Duration = Duration::from_millis(5);
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Addresses that are trusted to report a client's address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(Arc<[IpNet]>);

impl TrustedProxies {
    /// Parses networks and single addresses. The error is the first invalid entry.
    pub fn parse(texts: &[String]) -> Result<Self, String> {
        let network = |text: &String| {
            let address = IpAddr::from_str(text).ok().map(IpNet::from);
            address.or_else(|| network_parse(text)).ok_or_else(|| text.clone())
        };
        Ok(Self(texts.iter().map(network).collect::<Result<_, _>>()?))
    }

    /// Returns true if the address is a trusted proxy.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }

    /// Returns the client address of a new connection, from the PROXY header if the peer is
    /// trusted.
    pub async fn connection_client(
        &self,
        tcp: &mut TcpStream,
        peer: SocketAddr,
    ) -> io::Result<IpAddr> {
        let peer = peer.ip().to_canonical();
        if !self.contains(peer) {
            return Ok(peer);
        }
        let reported = timeout(HEADER_TIMEOUT, read_header(tcp)).await??;
        Ok(reported.map_or(peer, |address| address.to_canonical()))
    }

    /// Returns the client address of a request received from `peer`.
    pub fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        if !self.contains(peer) {
            return peer;
        }
        let forwarded = hops(headers, header::FORWARDED, forwarded_for);
        let x_forwarded_for = hops(headers, FORWARDED_FOR, |hop| Some(hop));
        match (forwarded, x_forwarded_for) {
            (None, None) => peer,
            (Some(hops), None) | (None, Some(hops)) => self.first_client(peer, &hops),
            // A proxy sets one header and may pass the other through from the client. If they
            // differ, the genuine one is unknown, so neither is used.
            (Some(one), Some(other)) => {
                let (one, other) = (self.first_client(peer, &one), self.first_client(peer, &other));
                if one == other { one } else { peer }
            }
        }
    }

    /// Returns the first untrusted address from the right, where the nearest proxy appends.
    fn first_client(&self, peer: IpAddr, hops: &[Option<IpAddr>]) -> IpAddr {
        let mut client = peer;
        for hop in hops.iter().rev() {
            // For an obfuscated or invalid address, use the last known hop.
            let Some(hop) = hop else { return client };
            client = *hop;
            if !self.contains(client) {
                return client;
            }
        }
        client
    }
}

/// Returns the addresses in a forwarding header, or `None` if it is absent.
fn hops(
    headers: &HeaderMap,
    name: HeaderName,
    address: impl Fn(&str) -> Option<&str>,
) -> Option<Vec<Option<IpAddr>>> {
    let lines = headers.get_all(&name).iter().map(|line| line.to_str().unwrap_or_default());
    let all = lines.flat_map(|line| line.split(','));
    let all = all.map(|hop| address(hop).and_then(parse_address)).collect();
    headers.contains_key(&name).then_some(all)
}

/// `for=` of one element of `Forwarded`.
fn forwarded_for(element: &str) -> Option<&str> {
    let mut pairs = element.split(';').filter_map(|pair| pair.split_once('='));
    pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("for")).map(|(_, value)| value)
}

/// Parses an address as proxies write it, with optional quotes, brackets and port.
fn parse_address(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let address = text.parse().ok().or_else(|| text.parse().ok().map(|at: SocketAddr| at.ip()));
    let bare = || text.strip_prefix('[')?.strip_suffix(']')?.parse().ok();
    address.or_else(bare).map(|address: IpAddr| address.to_canonical())
}

/// Consumes a PROXY protocol header. Returns `None` if there is none, or if the connection is the
/// proxy's own.
async fn read_header(tcp: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut begin = [0; V2.len()];
    loop {
        let seen = tcp.peek(&mut begin).await?;
        let begin = begin.get(..seen).unwrap_or_default();
        if seen == 0 {
            return Ok(None);
        } else if begin.starts_with(V1) {
            return read_v1(tcp).await;
        } else if begin.starts_with(V2) {
            return read_v2(tcp).await;
        } else if !V1.starts_with(begin) && !V2.starts_with(begin) {
            return Ok(None);
        }
        sleep(PEEK_INTERVAL).await;
    }
}

fn invalid_header(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("PROXY protocol: {what}"))
}

/// `PROXY TCP4 192.0.2.1 198.51.100.1 56324 443`
async fn read_v1(tcp: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut line = Vec::with_capacity(V1_MAX);
    while !line.ends_with(b"\r\n") {
        if line.len() == V1_MAX {
            return Err(invalid_header("header too long"));
        }
        line.push(tcp.read_u8().await?);
    }
    Ok(match v1::Header::try_from(line.as_slice()).map_err(invalid_header)?.addresses {
        v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Unknown => None,
    })
}

/// Version and command, family and transport, length (big-endian), then addresses and ports.
async fn read_v2(tcp: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut head = [0; V2.len() + 4];
    tcp.read_exact(&mut head).await?;
    let [.., command, _, high, low] = head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > V2_MAX {
        return Err(invalid_header("header too long"));
    }
    let mut rest = vec![0; length];
    tcp.read_exact(&mut rest).await?;
    // The specification ignores the address family of LOCAL, which `ppp` would validate.
    if command == V2_LOCAL {
        return Ok(None);
    }
    let header = [head.as_slice(), &rest].concat();
    Ok(match v2::Header::try_from(header.as_slice()).map_err(invalid_header)?.addresses {
        v2::Addresses::IPv4(addresses) => Some(addresses.source_address.into()),
        v2::Addresses::IPv6(addresses) => Some(addresses.source_address.into()),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    })
}

#[cfg(test)]
mod tests {
    use crate::http::proxied::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    fn trusted() -> TrustedProxies {
        let texts = ["10.0.0.0/8", "192.0.2.7", "2001:db8::/32", "127.0.0.0/8"];
        TrustedProxies::parse(&texts.map(str::to_owned)).unwrap()
    }

    #[test]
    fn only_trusted_proxies_can_set_the_client_address() {
        let (x, f) = ("x-forwarded-for", "forwarded");
        for (peer, lines, client) in [
            ("10.0.0.1", vec![], "10.0.0.1"),
            ("198.51.100.1", vec![(x, "203.0.113.9")], "198.51.100.1"),
            ("10.0.0.1", vec![(x, "203.0.113.9")], "203.0.113.9"),
            ("::ffff:10.0.0.1", vec![(x, "203.0.113.9")], "203.0.113.9"),
            // Values that the client sent itself are on the left.
            ("10.0.0.1", vec![(x, "1.1.1.1, 203.0.113.9, 10.0.0.2")], "203.0.113.9"),
            ("10.0.0.1", vec![(x, "1.1.1.1"), (x, "203.0.113.9")], "203.0.113.9"),
            ("10.0.0.1", vec![(x, "10.0.0.3, 10.0.0.2")], "10.0.0.3"),
            ("10.0.0.1", vec![(x, "1.1.1.1, nonsense, 10.0.0.2")], "10.0.0.2"),
            ("10.0.0.1", vec![(x, "203.0.113.9:4711")], "203.0.113.9"),
            ("10.0.0.1", vec![(f, "for=203.0.113.9;proto=https;by=10.0.0.1")], "203.0.113.9"),
            ("10.0.0.1", vec![(f, "For=\"[2001:DB9::17]:4711\"")], "2001:db9::17"),
            ("192.0.2.7", vec![(f, "for=1.1.1.1, for=203.0.113.9")], "203.0.113.9"),
            ("10.0.0.1", vec![(f, "for=203.0.113.9, for=unknown")], "10.0.0.1"),
            ("10.0.0.1", vec![(f, "proto=https")], "10.0.0.1"),
            ("10.0.0.1", vec![(x, "203.0.113.9"), (f, "for=203.0.113.9")], "203.0.113.9"),
            ("10.0.0.1", vec![(x, "203.0.113.9"), (f, "for=1.1.1.1")], "10.0.0.1"),
        ] {
            let headers: HeaderMap = lines
                .iter()
                .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
                .collect();
            let found = trusted().client(peer.parse().unwrap(), &headers);
            assert_eq!(found, client.parse::<IpAddr>().unwrap(), "{peer} {lines:?}");
        }
        let none = TrustedProxies::default();
        let headers = HeaderMap::from_iter([(FORWARDED_FOR, "1.1.1.1".parse().unwrap())]);
        let peer = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(none.client(peer, &headers), peer);
        assert_eq!(TrustedProxies::parse(&["10.0.0.0/40".to_owned()]).unwrap_err(), "10.0.0.0/40");
    }

    #[tokio::test]
    async fn proxy_header_is_consumed_and_the_payload_left_intact() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let v2 = |command: u8, family: u8, rest: &[u8]| {
            [V2, &[command, family], &(rest.len() as u16).to_be_bytes(), rest].concat()
        };
        let v4 = [203, 0, 113, 9, 10, 0, 0, 1, 1, 2, 3, 4];
        let v6: Vec<u8> = (0..36).collect();
        for (header, client) in [
            (b"PROXY TCP4 203.0.113.9 10.0.0.1 56324 443\r\n".to_vec(), Some("203.0.113.9")),
            (b"PROXY TCP6 2001:db9::1 2001:db9::2 1 2\r\n".to_vec(), Some("2001:db9::1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), Some("127.0.0.1")),
            (b"PROXY UNKNOWN ::1 ::2 1 2\r\n".to_vec(), Some("127.0.0.1")),
            (b"PROXY TCP4 203.0.113.9\r\n".to_vec(), None),
            (b"PROXY nonsense\r\n".to_vec(), None),
            ([b"PROXY ".as_slice(), &[b'x'; 200]].concat(), None),
            (v2(0x21, 0x11, &v4), Some("203.0.113.9")),
            (v2(0x21, 0x21, &v6), Some("1:203:405:607:809:a0b:c0d:e0f")),
            (v2(0x20, 0, &[]), Some("127.0.0.1")),
            (v2(0x20, 0x11, &[]), Some("127.0.0.1")),
            (v2(0x20, 0x11, &v4), Some("127.0.0.1")),
            (v2(0x21, 0, &[]), Some("127.0.0.1")),
            // A TLV follows the addresses.
            (v2(0x21, 0x11, &[v4.as_slice(), &[0xea, 0, 1, 7]].concat()), Some("203.0.113.9")),
            (v2(0x21, 0x11, &[1, 2]), None),
            (v2(0x31, 0x11, &v4), None),
            // No header: TLS, and HTTP that begins with the same letter.
            (Vec::new(), Some("127.0.0.1")),
            (b"P".to_vec(), Some("127.0.0.1")),
        ] {
            let mut near = TcpStream::connect(address).await.unwrap();
            let (mut far, peer) = listener.accept().await.unwrap();
            near.write_all(&header).await.unwrap();
            near.write_all(b"OST /").await.unwrap();
            let found = trusted().connection_client(&mut far, peer).await.ok();
            let wanted = client.map(|client| client.parse::<IpAddr>().unwrap());
            assert_eq!(found, wanted, "{}", String::from_utf8_lossy(&header));
            if found.is_some() {
                let mut rest = [0; 5];
                far.read_exact(&mut rest).await.unwrap();
                assert!(rest == *b"OST /" || rest == *b"POST ");
            }
        }
        // A header from an untrusted address is not read.
        let mut near = TcpStream::connect(address).await.unwrap();
        let (mut far, peer) = listener.accept().await.unwrap();
        near.write_all(b"PROXY TCP4 203.0.113.9 10.0.0.1 1 2\r\n").await.unwrap();
        let found = TrustedProxies::default().connection_client(&mut far, peer).await.unwrap();
        assert_eq!(found, peer.ip());
    }
}
