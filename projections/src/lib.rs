//! The views: SQL tables projected from the log, and the list and search queries that they serve.
//!
//! ```text
//!  applied entry ──push──► Writer ── coalesced, ≤ 1 s ──► Views::fold ── one transaction ──► views.db ──► lists, audit
//!  (state, events)           │                              │ rows: row(state, key) for the touched keys
//!                            └─ reads what it missed        │ audit: one row per event
//!                               from the log (History)      └ meta: the checkpoint, as fence
//! ```
//! Invariants: A row is a function of the state, so an incrementally updated view equals a rebuilt
//! one. Rows, audit and checkpoint change in one transaction. A corrupt view, or one of a different
//! epoch or schema, is discarded and rebuilt. No decision reads a view. Every list is scoped to a
//! tenant.
//!
//! Each noun has one file with its table, `row` and `rows` from a state, and its mapping to the API
//! message. `fold.rs` holds the shared logic; `sqlite.rs` and `postgres/` are the backends.
//! Listeners read only SQLite. `memory.rs` serves the same lists from a past state.
//!
//! Start reading at `nouns/node.rs`, then `fold.rs` and [`Writer`]. Deliberately absent: async
//! (except inside `postgres/`), the log itself, presence, secrets.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod audit;
mod changes;
mod db;
mod error;
mod fold;
mod list;
mod list_source;
mod memory;
mod meta;
mod nouns;
mod postgres;
mod sql;
mod sqlite;
mod sqlite_rows;
mod table;
mod target;
#[cfg(test)]
mod testing;
mod writer;

pub use audit::{AuditPage, AuditQuery, Creation, Grant, KnownPassword};
pub use changes::ChangeFilter;
pub use db::Views;
pub use error::Error;
pub use list::{LIMIT_DEFAULT, LIMIT_MAX, Page, Query};
pub use list_source::ListSource;
pub use postgres::{PostgresStatus, PostgresUrl};
pub use writer::{Advanced, History, HistoryReadError, PENDING_MAX, Writer};
