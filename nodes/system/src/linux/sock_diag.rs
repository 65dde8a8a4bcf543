//! Finds TCP sockets through sock_diag(7). Unlike `/proc`, it does not walk all connections of the host.

use super::conntrack::find_attribute;
use super::raw_netlink::{
    AF_INET, AF_INET6, IPPROTO_TCP, RawRequest, address_family, field, octets, read_address,
};
use crate::tcp_sockets::{TcpEnds, TcpListenerEntry};
use netlink_packet_core::NLM_F_DUMP;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `net/tcp_states.h`
pub(super) const TCP_ESTABLISHED: u8 = 1;
pub(super) const TCP_SYN_SENT: u8 = 2;
pub(super) const TCP_FIN_WAIT2: u8 = 5;
pub(super) const TCP_CLOSE_WAIT: u8 = 8;
pub(super) const TCP_LISTEN: u8 = 10;
/// `struct inet_diag_sockid`
const SOCKID_BYTES: usize = 48;
const INET_DIAG_NOCOOKIE: [u8; 8] = [0xff; 8];
/// Offsets in `struct inet_diag_msg`.
const IDIAG_STATE: usize = 1;
const IDIAG_SPORT: usize = 4;
const IDIAG_SRC: usize = 8;
const IDIAG_INODE: usize = 68;
const IDIAG_ATTRIBUTES: usize = 72;
/// The attribute with `struct tcp_info`, and an offset in that structure.
const INET_DIAG_INFO: u16 = 2;
const TCPI_RTT: usize = 68;

/// The state of the client's socket, which may be bound to `interface`. Fails on a kernel without `tcp_diag`.
pub(super) fn find_state(ends: TcpEnds, interface: u32) -> io::Result<Option<u8>> {
    match find_socket(ends.client, ends.server, interface) {
        Ok(sockets) => Ok(sockets.first().and_then(|socket| socket.get(IDIAG_STATE).copied())),
        // A missing socket and a missing module have the same error. An empty dump tells them apart.
        Err(_) => dump(AF_INET, 0).map(|_| None),
    }
}

/// The round-trip time of a connection that this host has accepted. Returns `None` if the kernel lacks `tcp_diag`, or has no
/// sample: without TCP timestamps, a retransmitted handshake gives none.
pub fn find_round_trip(ends: TcpEnds) -> Option<Duration> {
    let sockets = find_socket(ends.server, ends.client, 0).ok()?;
    let info = find_attribute(sockets.first()?.get(IDIAG_ATTRIBUTES..)?, INET_DIAG_INFO)?;
    let round_trip_us = u32::from_ne_bytes(field(info, TCPI_RTT)?);
    (round_trip_us > 0).then(|| Duration::from_micros(u64::from(round_trip_us)))
}

fn find_socket(local: SocketAddr, remote: SocketAddr, interface: u32) -> io::Result<Vec<Vec<u8>>> {
    let mut id = [local.port(), remote.port()].map(u16::to_be_bytes).concat();
    for end in [local, remote] {
        let mut address = octets(end.ip());
        address.resize(16, 0);
        id.extend(address);
    }
    id.extend(interface.to_ne_bytes());
    id.extend(INET_DIAG_NOCOOKIE);
    query(address_family(local.ip()), 0, u32::MAX, &id)
}

pub(super) fn list_listeners() -> io::Result<Vec<TcpListenerEntry>> {
    let read = |socket: &Vec<u8>| {
        let address = read_address(*socket.first()?, socket.get(IDIAG_SRC..)?)?;
        Some(TcpListenerEntry {
            address: SocketAddr::new(address, u16::from_be_bytes(field(socket, IDIAG_SPORT)?)),
            inode: u32::from_ne_bytes(field(socket, IDIAG_INODE)?),
        })
    };
    let sockets = [dump(AF_INET, 1 << TCP_LISTEN)?, dump(AF_INET6, 1 << TCP_LISTEN)?];
    Ok(sockets.iter().flatten().filter_map(read).collect())
}

fn dump(family: u8, states: u32) -> io::Result<Vec<Vec<u8>>> {
    query(family, NLM_F_DUMP, states, &[0; SOCKID_BYTES])
}

fn query(family: u8, flags: u16, states: u32, id: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let extensions: u8 = 1 << (INET_DIAG_INFO - 1);
    // `struct inet_diag_req_v2`
    let payload = &[&[family, IPPROTO_TCP, extensions, 0], &states.to_ne_bytes(), id].concat();
    RawRequest { protocol: NETLINK_SOCK_DIAG, message_type: SOCK_DIAG_BY_FAMILY, flags, payload }
        .exchange()
}
