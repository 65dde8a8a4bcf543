//! The TCP connections of this machine's programs.

use std::net::SocketAddr;

pub use crate::platform::tcp_connections;

/// An open TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpConnection {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// A socket listens at the local end, so the other end opened the connection.
    pub is_inbound: bool,
}
