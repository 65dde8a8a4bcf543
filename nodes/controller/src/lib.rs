//! The controller: a cluster member with its replicated log, and the servers around it.
//!
//! ```text
//!  process    settings, start, stop                                        each layer imports only the layers below it
//!  http       8443 users, scripts · 8444 machines · 8445 other controllers · 9443 Prometheus
//!  service    request handling for each noun, independent of HTTP
//!  cluster    the log (Raft) and its consumers: SQL views, streams of machines; joins, membership
//!  security   user sessions, certificates, keys
//!  base       problems, clock, random numbers, limits, counters
//! ```
//! Invariants: `service` is independent of HTTP, and `http` contains no business rules. A write's
//! response comes from the state after it, never from a view. A rejection leaves nothing in the
//! log. All external input has a named bound, and none causes a panic.
//!
//! Start reading at [`process::start`] (the parts of the process), then [`cvlan_operations`]
//! (the API), then one noun in [`service`]. Deliberately absent: rules (core), SQL (projections),
//! storage (raft).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod base;
pub mod cluster;
pub mod http;
pub mod process;
pub mod security;
pub mod service;

/// The log of this controller.
pub type Log = cvlan_raft::Member<cvlan_core::Rules, openraft_rt_tokio::TokioRuntime>;
