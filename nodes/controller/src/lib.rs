//! The controller: a cluster member with its replicated log, and the servers around it.
//!
//! ```text
//!  process    settings, start, stop
//!  admin/     8443 users, scripts · 9443 Prometheus: a handler for each operation
//!  runtime/   8444 machines · 8445 other controllers: the log, its writes and its consumers
//! ```
//! Invariants: `service` is independent of HTTP, and `http` contains no business rules. A write's
//! response comes from the state after it, never from a view. A rejection leaves nothing in the
//! log. All external input has a named bound, and none causes a panic.
//!
//! Start reading at [`process::start`] (the parts of the process), then `cvlan_operations`
//! (the API), then one noun in [`cvlan_admin::service`]. Deliberately absent: rules (core), SQL (projections),
//! storage (raft).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod process;
