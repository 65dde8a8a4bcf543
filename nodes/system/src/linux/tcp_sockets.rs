//! Reads the TCP sockets of this network namespace. `/proc/net/tcp` has all of them, and also serves kernels without sock_diag.

use super::conntrack::find_original;
use super::sock_diag::{
    self, TCP_CLOSE_WAIT, TCP_ESTABLISHED, TCP_FIN_WAIT2, TCP_LISTEN, TCP_SYN_SENT,
};
use crate::tcp_sockets::{TcpConnection, TcpEnds, TcpListenerEntry};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::{fs, io};

const OPEN: [u8; 3] = [TCP_ESTABLISHED, TCP_FIN_WAIT2, TCP_CLOSE_WAIT];

struct TableRow {
    local: SocketAddr,
    remote: SocketAddr,
    state: u8,
    inode: u32,
}

/// The open connections.
pub fn tcp_connections() -> io::Result<Vec<TcpConnection>> {
    Ok(parse_connections(&read_table()?))
}

pub fn tcp_listeners() -> io::Result<Vec<TcpListenerEntry>> {
    sock_diag::list_listeners().or_else(|_| Ok(parse_listeners(&read_table()?)))
}

/// Returns true if a socket of this host is the client of a connection that leaves through `ifname` with these ends.
///
/// NAT is undone first. A forwarded connection can hold the very port that a local socket has, whose own packets then get another.
pub fn is_local_client(ends: TcpEnds, ifname: &str) -> bool {
    let ends = find_original(ends).unwrap_or(ends);
    let interface = getifaddrs::if_nametoindex(ifname).unwrap_or_default();
    let state = sock_diag::find_state(ends, interface);
    let state = state.unwrap_or_else(|_| parse_state(&read_table().ok()?, ends));
    matches!(state, Some(TCP_ESTABLISHED | TCP_SYN_SENT))
}

fn read_table() -> io::Result<String> {
    // A kernel without IPv6 lacks the second file.
    let ipv6 = fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    Ok(fs::read_to_string("/proc/net/tcp")? + &ipv6)
}

fn parse_rows(table: &str) -> impl Iterator<Item = TableRow> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        Some(TableRow {
            local: parse_address(fields.next()?)?,
            remote: parse_address(fields.next()?)?,
            state: u8::from_str_radix(fields.next()?, 16).ok()?,
            inode: fields.nth(5).and_then(|text| text.parse().ok()).unwrap_or_default(),
        })
    })
}

fn parse_state(table: &str, ends: TcpEnds) -> Option<u8> {
    parse_rows(table)
        .find(|row| row.local == ends.client && row.remote == ends.server)
        .map(|row| row.state)
}

fn parse_listeners(table: &str) -> Vec<TcpListenerEntry> {
    let rows = parse_rows(table).filter(|row| row.state == TCP_LISTEN);
    rows.map(|row| TcpListenerEntry { address: row.local, inode: row.inode }).collect()
}

fn parse_connections(table: &str) -> Vec<TcpConnection> {
    let listeners = BTreeSet::from_iter(parse_listeners(table).iter().map(|it| it.address));
    let open = parse_rows(table).filter(|row| OPEN.contains(&row.state));
    let connections = open.map(|TableRow { local, remote, .. }| {
        let bound = [local.ip(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let is_inbound =
            bound.into_iter().any(|ip| listeners.contains(&SocketAddr::new(ip, local.port())));
        TcpConnection { local, remote, is_inbound }
    });
    connections.collect()
}

/// The kernel prints an address as 32-bit words in host byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_listener_marks_the_inbound_end_of_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let _stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let connections = tcp_connections().unwrap();
        for (local, remote, is_inbound) in [(server, client, true), (client, server, false)] {
            let expected = TcpConnection { local, remote, is_inbound };
            assert!(connections.contains(&expected), "{expected:?}: {connections:?}");
        }
    }

    #[test]
    fn only_an_open_socket_with_both_ends_is_a_local_client() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        assert!(tcp_listeners().unwrap().iter().any(|it| it.address == server && it.inode > 0));
        let stream = TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();
        let other = SocketAddr::new(server.ip(), 1);
        assert!(is_local_client(TcpEnds { client, server }, "lo"));
        assert!(!is_local_client(TcpEnds { client, server: other }, "lo"));
        assert!(!is_local_client(TcpEnds { client: server, server: other }, "lo"), "a listener");
        stream.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(!is_local_client(TcpEnds { client, server }, "lo"));
    }

    #[test]
    fn only_a_connection_has_a_round_trip_time() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let _stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let has_tcp_diag = sock_diag::list_listeners().is_ok();
        assert_eq!(sock_diag::find_round_trip(TcpEnds { client, server }).is_some(), has_tcp_diag);
        assert_eq!(sock_diag::find_round_trip(TcpEnds { client: server, server }), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_dual_stack_listener_accepts_ipv4() {
        let (any, mapped) = ("0".repeat(32), "0000000000000000FFFF0000");
        let table = format!(
            "sl local_address rem_address st\n0: {any}:0801 {any}:0000 0A\n\
             1: {mapped}0100000A:0801 {mapped}0200000A:0384 01\n2: 0100000A:0016 0200000A:9000 06\n"
        );
        let (local, remote) = ("10.0.0.1:2049".parse().unwrap(), "10.0.0.2:900".parse().unwrap());
        assert_eq!(parse_connections(&table), [TcpConnection { local, remote, is_inbound: true }]);
        assert_eq!(
            parse_state(&table, TcpEnds { client: local, server: remote }),
            Some(TCP_ESTABLISHED)
        );
    }
}
