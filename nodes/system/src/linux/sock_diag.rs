//! Finds TCP sockets through sock_diag(7). Unlike `/proc`, it does not walk all connections of the host.

use super::raw_netlink::{
    AF_INET, AF_INET6, IPPROTO_TCP, RawRequest, address_family, field, octets, read_address,
};
use crate::tcp_sockets::{TcpEnds, TcpListenerEntry};
use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use std::io;
use std::net::SocketAddr;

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

/// The state of the client's socket, which may be bound to `interface`. Fails on a kernel without `tcp_diag`.
pub(super) fn find_state(ends: TcpEnds, interface: u32) -> io::Result<Option<u8>> {
    let mut id = [ends.client.port(), ends.server.port()].map(u16::to_be_bytes).concat();
    for end in [ends.client, ends.server] {
        let mut address = octets(end.ip());
        address.resize(16, 0);
        id.extend(address);
    }
    id.extend(interface.to_ne_bytes());
    id.extend(INET_DIAG_NOCOOKIE);
    match query(address_family(ends.client.ip()), 0, u32::MAX, &id) {
        Ok(sockets) => Ok(sockets.first().and_then(|socket| socket.get(IDIAG_STATE).copied())),
        // A missing socket and a missing module have the same error. An empty dump tells them apart.
        Err(_) => dump(AF_INET, 0).map(|_| None),
    }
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
    // `struct inet_diag_req_v2`
    let payload = &[&[family, IPPROTO_TCP, 0, 0], &states.to_ne_bytes(), id].concat();
    RawRequest { protocol: NETLINK_SOCK_DIAG, message_type: SOCK_DIAG_BY_FAMILY, flags, payload }
        .exchange()
}
