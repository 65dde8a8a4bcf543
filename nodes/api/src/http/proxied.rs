//! Clients behind a reverse proxy or a load balancer. Limits, locks and the record go by the
//! client's address, so the proxies that may name it are set by `--trusted-proxies`.
//!
//! ```text
//!  TCP   proxy ─► PROXY protocol, version 1 or 2 ─► the connection's address
//!  HTTP  proxy ─► Forwarded (RFC 7239), X-Forwarded-For ─► from the right: the first that is no trusted proxy
//! ```
//! From any other address nothing of this is believed.

use cvlan_core::address::network_parse;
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

/// The first bytes of each version of the PROXY protocol. Neither TLS nor HTTP begins like that.
const V1: &[u8] = b"PROXY ";
const V2: &[u8] = v2::PROTOCOL_PREFIX;
/// The longest header of version 1, with its line end.
const V1_MAX: usize = 107;
/// The longest rest of a header of version 2 that is read: addresses and what a proxy adds.
const V2_MAX: usize = 4 << 10;
/// The byte of version 2 with the command LOCAL: a connection of the proxy itself, such as a health check.
const V2_LOCAL: u8 = 0x20;
/// A header must be there within this.
const HEADER_TIME: Duration = Duration::from_secs(5);
/// Between two looks whether enough of it came to tell.
const LOOK: Duration = Duration::from_millis(5);
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Addresses whose word on a client's address counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(Arc<[IpNet]>);

impl TrustedProxies {
    /// Reads networks and single addresses; an error is the text that is neither.
    pub fn parse(texts: &[String]) -> Result<Self, String> {
        let network = |text: &String| {
            let address = IpAddr::from_str(text).ok().map(IpNet::from);
            address.or_else(|| network_parse(text)).ok_or_else(|| text.clone())
        };
        Ok(Self(texts.iter().map(network).collect::<Result<_, _>>()?))
    }

    /// True where this is such a proxy.
    pub fn contain(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }

    /// The client of a new connection: as its proxy says, where it comes from a trusted one.
    pub async fn connected(&self, tcp: &mut TcpStream, peer: SocketAddr) -> io::Result<IpAddr> {
        let peer = peer.ip().to_canonical();
        if !self.contain(peer) {
            return Ok(peer);
        }
        let told = timeout(HEADER_TIME, header_take(tcp)).await??;
        Ok(told.map_or(peer, |address| address.to_canonical()))
    }

    /// The client of a request that came over a connection of `peer`.
    pub fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        if !self.contain(peer) {
            return peer;
        }
        let forwarded = hops(headers, header::FORWARDED, forwarded_for);
        let x_forwarded_for = hops(headers, FORWARDED_FOR, |hop| Some(hop));
        match (forwarded, x_forwarded_for) {
            (None, None) => peer,
            (Some(hops), None) | (None, Some(hops)) => self.first_client(peer, &hops),
            // A proxy sets one of them and may pass on the other as the client sent it. Where they
            // differ it cannot be told which is which, and neither counts.
            (Some(one), Some(other)) => {
                let (one, other) = (self.first_client(peer, &one), self.first_client(peer, &other));
                if one == other { one } else { peer }
            }
        }
    }

    /// From the right, where the nearest proxy wrote: the first address that is no trusted proxy's.
    fn first_client(&self, peer: IpAddr, hops: &[Option<IpAddr>]) -> IpAddr {
        let mut client = peer;
        for hop in hops.iter().rev() {
            // An address that is hidden or unreadable: the hop behind it is the last that is known.
            let Some(hop) = hop else { return client };
            client = *hop;
            if !self.contain(client) {
                return client;
            }
        }
        client
    }
}

/// The addresses of a header that proxies add to; `None` where there is no such header.
fn hops(
    headers: &HeaderMap,
    name: HeaderName,
    address: impl Fn(&str) -> Option<&str>,
) -> Option<Vec<Option<IpAddr>>> {
    let lines = headers.get_all(&name).iter().map(|line| line.to_str().unwrap_or_default());
    let all = lines.flat_map(|line| line.split(','));
    let all = all.map(|hop| address(hop).and_then(address_read)).collect();
    headers.contains_key(&name).then_some(all)
}

/// `for=` of one element of `Forwarded`.
fn forwarded_for(element: &str) -> Option<&str> {
    let mut pairs = element.split(';').filter_map(|pair| pair.split_once('='));
    pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("for")).map(|(_, value)| value)
}

/// An address as proxies write it: quoted, with brackets, with a port.
fn address_read(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let address = text.parse().ok().or_else(|| text.parse().ok().map(|at: SocketAddr| at.ip()));
    let bare = || text.strip_prefix('[')?.strip_suffix(']')?.parse().ok();
    address.or_else(bare).map(|address: IpAddr| address.to_canonical())
}

/// Takes the header of the PROXY protocol off a connection that begins with one; `None` where it
/// does not, or where the proxy speaks for itself.
async fn header_take(tcp: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut begin = [0; V2.len()];
    loop {
        let seen = tcp.peek(&mut begin).await?;
        let begin = begin.get(..seen).unwrap_or_default();
        if seen == 0 {
            return Ok(None);
        } else if begin.starts_with(V1) {
            return v1_take(tcp).await;
        } else if begin.starts_with(V2) {
            return v2_take(tcp).await;
        } else if !V1.starts_with(begin) && !V2.starts_with(begin) {
            return Ok(None);
        }
        sleep(LOOK).await;
    }
}

fn broken(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("PROXY protocol: {what}"))
}

/// `PROXY TCP4 192.0.2.1 198.51.100.1 56324 443`
async fn v1_take(tcp: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut line = Vec::with_capacity(V1_MAX);
    while !line.ends_with(b"\r\n") {
        if line.len() == V1_MAX {
            return Err(broken("a header that is too long"));
        }
        line.push(tcp.read_u8().await?);
    }
    Ok(match v1::Header::try_from(line.as_slice()).map_err(broken)?.addresses {
        v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Unknown => None,
    })
}

/// Version and command, family and transport, length (big-endian), then addresses and ports.
async fn v2_take(tcp: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut head = [0; V2.len() + 4];
    tcp.read_exact(&mut head).await?;
    let [.., command, _, high, low] = head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > V2_MAX {
        return Err(broken("a header that is too long"));
    }
    let mut rest = vec![0; length];
    tcp.read_exact(&mut rest).await?;
    // The specification ignores the address family of LOCAL, which `ppp` would validate.
    if command == V2_LOCAL {
        return Ok(None);
    }
    let header = [head.as_slice(), &rest].concat();
    Ok(match v2::Header::try_from(header.as_slice()).map_err(broken)?.addresses {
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
    fn a_client_is_told_by_trusted_proxies_alone() {
        let (x, f) = ("x-forwarded-for", "forwarded");
        for (peer, lines, client) in [
            ("10.0.0.1", vec![], "10.0.0.1"),
            ("198.51.100.1", vec![(x, "203.0.113.9")], "198.51.100.1"),
            ("10.0.0.1", vec![(x, "203.0.113.9")], "203.0.113.9"),
            ("::ffff:10.0.0.1", vec![(x, "203.0.113.9")], "203.0.113.9"),
            // What the client sent itself stands on the left.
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
    async fn the_proxy_protocol_is_read_and_what_follows_is_left() {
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
            let found = trusted().connected(&mut far, peer).await.ok();
            let wanted = client.map(|client| client.parse::<IpAddr>().unwrap());
            assert_eq!(found, wanted, "{}", String::from_utf8_lossy(&header));
            if found.is_some() {
                let mut rest = [0; 5];
                far.read_exact(&mut rest).await.unwrap();
                assert!(rest == *b"OST /" || rest == *b"POST ");
            }
        }
        // A client that is no proxy is not asked.
        let mut near = TcpStream::connect(address).await.unwrap();
        let (mut far, peer) = listener.accept().await.unwrap();
        near.write_all(b"PROXY TCP4 203.0.113.9 10.0.0.1 1 2\r\n").await.unwrap();
        let found = TrustedProxies::default().connected(&mut far, peer).await.unwrap();
        assert_eq!(found, peer.ip());
    }
}
