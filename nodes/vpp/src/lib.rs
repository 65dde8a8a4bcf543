//! An async client of VPP's binary API, for VPP 24.10.
//!
//! It talks directly to VPP's API socket: no C library, no generated code, no build script.
//!
//! ```no_run
//! use vpp_api_client::{Client, Error, interface};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let vpp = Client::connect("/run/vpp/api.sock", &[interface::API]).await?;
//!     for found in vpp.dump(interface::SwInterfaceDump::default()).await? {
//!         println!("{} {:?}", found.interface_name, found.flags);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! - [`Client::call`] sends a request that has one reply, [`Client::call_all`] many at once,
//!   [`Client::send`] one whose reply can wait.
//! - [`Client::dump`] lists objects.
//! - [`Client::events`] reports changes.
//! - [`StatsSegment`] reads counters from VPP's shared memory.
//!
//! Each module below has the messages of one of VPP's APIs. Types and fields have the names that
//! VPP's own `.api` files give them, so that its documentation applies: `wireguard_peer_add` is
//! [`wireguard::WireguardPeerAdd`]. An index of type `Option<u32>` that is `None` means "none",
//! "all" or "automatic".
//!
//! The crate's parts, from the inside out: `wire` (values as bytes), `define` (the macro that
//! defines messages), `messages`, `frame` (messages on the socket), `link` (matches replies to
//! requests), `client`.
#![warn(missing_docs)]
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod client;
mod code;
mod define;
mod error;
mod events;
#[cfg(feature = "fake")]
pub mod fake;
mod frame;
mod link;
mod messages;
mod stats;
mod types;
mod wire;

pub use client::{CONNECT_TIMEOUT, Client, Sent};
pub use code::Code;
pub use define::{Api, Call, Definition, Done, Dump, Event, Kind, Message, PageEnd, Reply};
pub use error::{Error, Missing};
pub use events::{Events, MAX_WAITING_EVENTS};
pub use frame::MAX_FRAME_BYTES;
pub use link::{MAX_DUMP_BYTES, MAX_REQUESTS_IN_FLIGHT};
pub use messages::{
    ALL, acl, control, fib, ikev2, interface, ip, ip_neighbor, ipip, ipsec, mss_clamp, wireguard,
};
pub use stats::{Counter, Stat, StatsError, StatsSegment};
pub use types::{Prefix, Secret};
pub use wire::{Invalid, Layout, List, Malformed, Reader, Wire};
