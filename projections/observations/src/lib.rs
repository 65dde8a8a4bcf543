//! A controller's store of observations: flow reports, logins, and the names of their time. None of them is in the log.
//!
//! ```text
//!  agents, logins, other controllers ─► write: merge ─► a row at a new position ─► changes ─► other voters, sinks
//!                                                        └─► daily summaries ─► traffic
//! ```
//! A merge keeps the larger of two totals. Stores that have received the same observations are therefore equal, whatever the
//! order and the repetitions. All methods block. Start reading at `write.rs`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing))]

mod clock;
mod codec;
mod conversation;
mod describe;
mod division;
mod erasure;
mod eviction;
mod feed;
pub mod increments;
mod logins;
mod node_numbers;
mod parties;
mod record;
mod report;
mod retention;
mod selection;
mod store;
mod summary;
#[cfg(test)]
mod tests;
mod time;
mod timeline;
mod traffic;
mod write;

pub use clock::{GAP_CLOCK, mark_clock_offset};
pub use conversation::Conversation;
pub use describe::{Described, Gap, Part, Party};
pub use eviction::GAP_SIZE_LIMIT;
pub use feed::{Kinds, is_caught_up};
pub use record::{Counters, Service, Vantage, end_of_second};
pub use report::hour_of;
pub use retention::Retention;
pub use selection::{Everything, Roles, Selection};
pub use store::{Error, Result, Store};
pub use time::{DAY_MS, Window, timestamp};
pub use timeline::{SubjectKey, Timeline};
pub use traffic::Traffic;
pub use write::{Fetched, loss_report};
