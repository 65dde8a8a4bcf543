//! The relay: forwards WireGuard packets between nodes of a CVLAN that have no direct path. It
//! cannot decrypt them.
//!
//! ```text
//!  client ─► Framing::decode ─► Relay ─► the receiver's mailbox ─► its Framing::encode ─► client
//!                                 ├─► mesh: the relay of the controller that has the receiver
//!                                 └─► no such client anywhere: PeerGone
//! ```
//! The controller accepts a connection and runs its protocol's handshake, which proves a WireGuard
//! key. It then calls [`serve`] with that protocol's [`Framing`]. Apps speak [`derp`]; the agents'
//! framing is in the controller. The relay knows the log only through [`Controller`].
//!
//! Two machines of 0.6 or later move on to a [`udp`] relay, if both reach it.
//!
//! Invariants:
//! - A packet never leaves the CVLAN of its sender.
//! - A slow client loses its own packets, and blocks no other client.

#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod connection;
pub mod derp;
mod framing;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod links;
mod mailbox;
pub mod mesh;
mod rate_limit;
mod router;
#[cfg(test)]
mod tests;
mod topology;
pub mod udp;

pub use connection::serve;
pub use framing::{ClientMessage, Framing, Liveness, RelayMessage};
pub use rate_limit::RateLimit;
pub use router::{Controller, Counters, Identity, Relay};
pub use topology::{OwnMember, RelayLocation, RelayLocations, RelayStatus};
