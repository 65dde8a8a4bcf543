//! What `cvland` and `vrouterd` share around their tunnels: the packet filter, the WireGuard key and the connection table.
//!
//! This code needs both `cvlan-link` and `cvlan-tunnel`, which do not import each other.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod access;
pub mod connections;
pub mod files;
pub mod report;
