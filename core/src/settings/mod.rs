//! A tenant's settings: the fields that users set, as opposed to those that machines report.
//!
//! ```text
//!  two states ─► diff ─► change set (ids) ─► execute: the nouns' own commands, on a copy ─► events
//!                            └─► SettingNames::display ─► the same changes with names, for responses
//! ```

mod diff;

#[cfg(test)]
mod dns_tests;
mod execute;
mod fields;
mod names;
mod node;
mod plan;
mod policy;
mod policy_parts;
mod resource;
mod resources;
mod revert;

mod revocations;
mod scratch;
mod step;
#[cfg(test)]
mod tests;
mod write;

pub use diff::{diff, diff_events, diff_first_nodes};
pub use execute::{CHANGES_MAX, execute};
pub use fields::{Action, ResourceKind};
pub use names::SettingNames;
pub use plan::Plan;
pub use resource::Lookup;
pub(crate) use resources::dns::redirects_traffic;
pub use revert::{RevertScope, is_read_only, is_revertible, plan_revert, select_resource};
pub(crate) use revocations::check_named;
pub use revocations::{Intent, Verdict, note_kept, undone_by};
pub use scratch::Scratch;
pub use step::OnConflict;
