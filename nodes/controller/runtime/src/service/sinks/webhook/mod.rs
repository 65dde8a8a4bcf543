//! Webhooks: sinks that receive one signed message per request, from the leader only. See docs/webhooks.md.
//!
//! ```text
//!  log ─► composer ─┬─ an event ──────────────────────┬─► outbox ─► a majority stores the position ─► receiver
//!                   └─ node_watch: timers, grouping ──┘
//! ```
//! The log is the queue. The outbox holds only the next few messages, and is part of the position. A message is therefore
//! durable on a majority before its first attempt, and the next leader repeats it with the same id and body. Start
//! reading at `sender.rs`. It runs the webhooks of the setting `sink`, and those that `tenants.rs` finds in the state.

mod composer;
pub mod last_delivery;
mod last_message;
mod majority;
mod message;
mod node_watch;
mod position;
mod receiver;
mod replication;
mod sender;
pub mod settings;
pub mod signature;
mod storage;
pub mod tenants;
pub mod url_key;

pub use majority::RequestSlots;
pub use receiver::{check_files, send_test};
pub use replication::respond;
pub use sender::run;
