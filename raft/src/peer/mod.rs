//! The protocol between cluster members: framed requests and responses over a [`crate::Pipe`].
//!
//! ```text
//!  Raft (network) ─┐                                                 ┌─► Raft: append, vote, snapshot
//!  forward ────────┼─► link: one connection to each peer ─► server ──┼─► pipeline: commands
//!  read_index ─────┘   hello · requests with ids · responses         └─► membership, history
//! ```
//! The requesting member opens the connection, so there is one in each direction. The first frame
//! in each direction is a hello. A member of another epoch is rejected, so members that were left
//! out of a recovered cluster cannot rejoin.
//!
//! Invariants: every call has a timeout. The number and size of outstanding requests are bounded
//! per peer. An invalid frame closes its connection and is logged, and has no other effect.
//!
//! Where to start reading: [`codec`] (the messages), `link` (client), `crate::server` (server).

pub(crate) mod acknowledged;
pub mod codec;
pub(crate) mod limits;
pub(crate) mod link;
pub(crate) mod network;
pub(crate) mod peers;
pub(crate) mod snapshot_transfer;
