//! The state as users read and write it: a [`sentence`] for each event, the settings [`document`], and each
//! [`consequence`] of a deletion. Pure, like `cvlan-core`.
//!
//! Nothing here runs while the leader decides a command or a controller replays the log.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod access_warning;
pub mod certificate_notes;
pub mod consequence;
pub mod document;
pub mod lock_notes;
pub mod new_file;
pub mod notice;
pub mod provisioning_warning;
pub mod range_notes;
mod role_warning;
pub mod sentence;

#[cfg(test)]
mod invariant_tests;
