//! A running cluster member: its log, the path of every write, and the listeners of agents, apps and other controllers.
//!
//! ```text
//!  http       8444 machines, apps and relays · 8445 other controllers      each layer imports only the layers below it
//!  service    the App and its writes; agents, observations and sinks, independent of HTTP
//!  cluster    the log (Raft) and its consumers: SQL views, streams of machines; joins, membership
//!  security   user sessions, certificates, keys
//!  base       problems, clock, random numbers, limits, counters
//! ```
//! Start reading at [`service::App`].
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod base;
pub mod cluster;
pub mod http;
pub mod security;
pub mod service;

/// The log of this controller.
pub type Log = cvlan_raft::Member<cvlan_core::Rules, openraft_rt_tokio::TokioRuntime>;
