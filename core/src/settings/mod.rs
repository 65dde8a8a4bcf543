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
mod grants;
mod lost;
mod merge;
mod names;
mod node;
mod plan;
mod policy;
mod policy_parts;
mod range_rules;
mod resource;
mod resources;
mod revert;
mod review;
mod scratch;
mod step;
#[cfg(test)]
mod tests;
mod write;

pub use diff::{diff, diff_events, diff_first_nodes};
pub use execute::{CHANGES_MAX, execute};
pub use fields::{Action, ResourceKind};
pub use lost::{LostRestrictions, revived_tokens};
pub use names::SettingNames;
pub use plan::Plan;
pub(crate) use range_rules::check_range_rules;
pub use resource::Lookup;
pub(crate) use resources::dns::redirects_traffic;
pub use revert::{RevertScope, is_read_only, is_revertible, plan_revert, select_resource};
pub use review::{Intent, Review, Reviewer, Verdict};
pub use scratch::Scratch;
pub use step::OnConflict;
