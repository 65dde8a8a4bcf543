//! Reads the policy files of Tailscale and Headscale, for `cvlanctl` and for the controller.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod address_set;
mod comment;
pub mod conversion;
pub mod hujson;
pub mod tailscale;
