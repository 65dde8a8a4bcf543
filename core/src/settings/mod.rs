//! A tenant's settings: the fields that users set, as opposed to those that machines report.
//!
//! ```text
//!  two states ─► diff ─► change set (ids) ─► execute: the nouns' own commands, on a copy ─► events
//!                            └─► SettingNames::display ─► the same changes with names, for responses
//! ```

mod diff;
mod dns;
#[cfg(test)]
mod dns_tests;
mod execute;
mod fields;
mod names;
mod node;
mod policy;
mod read;
mod revert;
#[cfg(test)]
mod revocation_tests;
mod revocations;
mod scratch;
mod step;
#[cfg(test)]
mod tests;
mod write;

pub use diff::{diff, diff_events};
pub(crate) use dns::redirects_traffic;
pub use execute::{CHANGES_MAX, execute};
pub use fields::{Action, ResourceKind};
pub use names::SettingNames;
pub use revert::{Plan, RevertScope, is_revertible, plan_revert, select_resource};
pub use revocations::Revocations;
pub use scratch::Scratch;
pub use step::OnConflict;
