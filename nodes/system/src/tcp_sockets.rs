//! The TCP connections of this machine's programs.

use std::net::SocketAddr;

pub use crate::platform::{
    answered_connections, find_round_trip, is_local_client, tcp_connections, tcp_listeners,
};

/// An open TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpConnection {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// A socket listens at the local end, so the other end opened the connection.
    pub is_inbound: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpEnds {
    pub client: SocketAddr,
    pub server: SocketAddr,
}

/// A listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TcpListenerEntry {
    pub address: SocketAddr,
    /// Identifies the socket among the file descriptors of a process.
    pub inode: u32,
}
