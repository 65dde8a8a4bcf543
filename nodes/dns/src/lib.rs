//! The DNS server (RFC 1035) inside the tunnels of `cvland` and `vrouterd`. It takes IP packets and
//! returns IP packets, so it holds no port.
//!
//! ```text
//!  packet ─► Server ─► Policy ─┬─ a name of the CVLAN ─► NetworkMap ───────────────────► reply
//!                              └─ any other ─► Plan ─► Forwarder ─► socket, Transport ─► sink
//! ```
//! The caller's thread answers the CVLAN's names over UDP. Forwarding and TCP run on a Tokio
//! runtime. Nothing is cached.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod admission;
mod dns_only;
mod forward;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod host;
mod names;
mod packet;
mod packet_client;
mod plan;
mod policy;
mod probe;
mod reply;
mod resolvers;
mod server;
mod server_watch;
mod sockets;
mod stack;
mod tcp;
mod transport;

pub use dns_only::set_controller_names;
pub use host::{ResolveError, resolve_at};
pub use names::{DOH_CANARY, Lookup};
pub use packet::is_query;
pub use packet_client::PacketClient;
pub use policy::{Remote, Role, Settings};
pub use probe::{ExitReport, answer_probe, build_probe, parse_probe_reply};
pub use resolvers::{Resolvers, Source};
pub use server::{Handled, Server};
pub use sockets::SocketOptions;
pub use transport::{Exchange, Protocol, Request, Transport};
