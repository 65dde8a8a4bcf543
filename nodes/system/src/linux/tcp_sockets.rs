//! Reads TCP sockets from `/proc/net/tcp` and `/proc/net/tcp6`.

use crate::tcp_sockets::TcpConnection;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::{fs, io};

/// Socket states (`net/tcp_states.h`). The open ones are ESTABLISHED, FIN_WAIT2 and CLOSE_WAIT.
const LISTEN: &str = "0A";
const OPEN: [&str; 3] = ["01", "05", "08"];

/// The open connections in this network namespace.
pub fn tcp_connections() -> io::Result<Vec<TcpConnection>> {
    // A kernel without IPv6 lacks the second file.
    let ipv6 = fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    Ok(parse_connections(&(fs::read_to_string("/proc/net/tcp")? + &ipv6)))
}

fn parse_connections(table: &str) -> Vec<TcpConnection> {
    let sockets = table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        Some((parse_address(fields.next()?)?, parse_address(fields.next()?)?, fields.next()?))
    });
    let sockets: Vec<(SocketAddr, SocketAddr, &str)> = sockets.collect();
    let listeners = sockets.iter().filter(|(.., state)| *state == LISTEN);
    let listeners: BTreeSet<SocketAddr> = listeners.map(|(local, ..)| *local).collect();
    let open = sockets.iter().filter(|(.., state)| OPEN.contains(state));
    let connections = open.map(|&(local, remote, _)| {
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
    #[cfg(target_endian = "little")]
    fn a_dual_stack_listener_accepts_ipv4() {
        let (any, mapped) = ("0".repeat(32), "0000000000000000FFFF0000");
        let table = format!(
            "sl local_address rem_address st\n0: {any}:0801 {any}:0000 0A\n\
             1: {mapped}0100000A:0801 {mapped}0200000A:0384 01\n2: 0100000A:0016 0200000A:9000 06\n"
        );
        let (local, remote) = ("10.0.0.1:2049".parse().unwrap(), "10.0.0.2:900".parse().unwrap());
        assert_eq!(parse_connections(&table), [TcpConnection { local, remote, is_inbound: true }]);
    }
}
