//! The client half of an agent's sync.
//!
//! ```text
//!  bytes ─► Decoder ─► SyncFrame ─► Session::handle ─► Effect ─► Sink (one transaction) ─► … running ─► Ack
//! ```
//! [`session`] implements the protocol without I/O; [`follow`] handles I/O, timers and failover
//! between controllers.

pub mod codec;
mod discovery;
pub mod follow;
mod poll;
pub mod session;

pub use follow::{End, Follow, Host, Sink, SyncStatus, follow};
pub use session::{Effect, Session, SessionError, Stored};
