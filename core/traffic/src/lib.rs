//! Evaluates access rules against recorded traffic. Pure, like `cvlan-core`.
//!
//! ```text
//!  Recording ─ evaluator ─► the rules that match each conversation ─┬─► replay    the effect of a change
//!                                                                   ├─► usage     each rule's last use
//!                                                                   └─► suggest   narrower allow rules
//! ```
//! A record is evidence only for what it names, as that was when the packet passed: see `identity.rs`. A lost record is no evidence.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod address_classes;
mod evaluator;
mod identity;
mod node_classes;
pub mod recording;
pub mod replay;
mod scans;
pub mod suggest;
mod unobserved;
pub mod usage;

#[cfg(test)]
mod tests;
