//! What `cvland` and `vrouterd` share around their tunnels: the packet filter, the WireGuard key, the connection table and flow logs.
//!
//! This code needs both `cvlan-link` and `cvlan-tunnel`, which do not import each other.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod access;
pub mod connections;
pub mod files;
pub mod flow_log;
pub mod report;
