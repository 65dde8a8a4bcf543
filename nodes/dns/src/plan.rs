//! The upstream servers for one query, and how each is reached.

use crate::sockets::SocketOptions;
use crate::transport::Transport;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// How a query reaches a server.
#[derive(Clone)]
pub(crate) enum Path {
    /// A socket of the kernel.
    Socket(SocketOptions),
    /// A transport, with the source address.
    Transport(Arc<dyn Transport>, Option<IpAddr>),
}

/// Why a server is in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The client addressed its query to it.
    Asked,
    /// One of the host's resolvers.
    Resolver,
    /// A server of a split DNS domain.
    Split,
    /// A resolver on this machine, whose own queries may arrive here.
    LocalResolver,
    /// A split DNS server on this machine, which may be the sender of the query.
    LocalSplit,
    Exit,
}

/// One server to try.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub server: SocketAddr,
    pub path: Path,
    pub kind: Kind,
}

/// The servers to try, in order.
pub(crate) struct Plan(pub Vec<Attempt>);

impl Plan {
    /// Returns true if the client must see what it would see without this server, even silence.
    pub fn is_transparent(&self) -> bool {
        matches!(self.0.as_slice(), [Attempt { kind: Kind::Asked, .. }])
    }

    /// The server and the socket's options, if the plan is transparent and needs only a socket.
    pub fn direct(&self) -> Option<(SocketAddr, &SocketOptions)> {
        match self.0.as_slice() {
            [Attempt { server, path: Path::Socket(options), kind: Kind::Asked }] => {
                Some((*server, options))
            }
            _ => None,
        }
    }
}
