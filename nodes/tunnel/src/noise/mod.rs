//! The WireGuard protocol, under the names of its whitepaper (<https://www.wireguard.com/papers/wireguard.pdf>).
//!
//! ```text
//!  control thread                          data path, any thread
//!  Handshakes::receive, tick, initiate ──► Channel: previous, current, next ──► Session::seal, open
//!          ▲                                  │
//!          └───────────── Activity ◄──────────┘
//! ```
//! It does no I/O and reads no clock. Times are milliseconds since the data plane started, and 0
//! means never. Every message that it drops returns a [`DropReason`](crate::DropReason). A comment
//! that begins with "Deviation" marks each difference from the whitepaper, and explains why it is
//! safe.

mod channel;
mod constants;
mod cookie;
mod crypto;
mod handshake;
mod handshakes;
#[cfg(test)]
mod interop;
#[cfg(test)]
pub(crate) mod kit;
mod replay;
mod send_permit;
mod session;
mod tai64n;
#[cfg(test)]
mod tests;
mod timers;
mod wire;

pub(crate) use channel::Channel;
pub(crate) use constants::REKEY_ATTEMPT_TIME;
pub(crate) use handshakes::{Event, Handshakes, Incoming, Now, PeerEvent};
pub(crate) use send_permit::SendPermit;
pub(crate) use session::{HEADER_BYTES, Session, TAG_BYTES};
pub(crate) use tai64n::Tai64nClock;
pub(crate) use timers::Demand;
pub(crate) use wire::{TRANSPORT, transport_receiver};

/// Identifies a peer within this process.
pub(crate) type PeerId = u32;

/// Capacity of the queue of handshake messages. An eighth of it counts as load.
pub(crate) const HANDSHAKE_QUEUE_MAX: usize = 1_024;
