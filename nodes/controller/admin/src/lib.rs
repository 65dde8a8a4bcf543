//! The controller's admin API, web UI and metrics. No agent depends on this crate.
//!
//! Start reading at [`cvlan_operations`], which declares the API, and then at one noun in [`service::resources`].
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod http;
pub mod service;
