//! Queries and erasure of flows and logins.

pub mod coverage;
pub mod erasure;
pub mod filter;
pub mod flows;
pub mod graph;
pub mod login_list;
pub mod recording;
