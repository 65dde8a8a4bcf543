//! Evaluates access rules against recorded traffic. Pure, like `cvlan-core`.
//!
//! ```text
//!  Recording ─ evaluator ─► the rules that match each conversation ─┬─► replay    the effect of a change
//!                                                                   ├─► usage     each rule's last use
//!                                                                   └─► suggest   narrower allow rules
//! ```
//! The rule that a reporter recorded is ignored, because an edit gives a rule a new number.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod address_classes;
mod evaluator;
mod node_classes;
pub mod recording;
pub mod replay;
pub mod suggest;
mod unobserved;
pub mod usage;

#[cfg(test)]
mod tests;
