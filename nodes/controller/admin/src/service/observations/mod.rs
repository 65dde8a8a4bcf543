//! Queries of flows and logins.

pub mod coverage;
pub mod filter;
pub mod flows;
pub mod graph;
pub mod login_list;
