//! A tenant's settings: the fields that users set, as opposed to those that machines report.
//!
//! ```text
//!  two states ─► diff ─► change set (ids) ─► execute: the nouns' own commands, on a copy ─► events
//!                            └─► SettingNames::display ─► the same changes with names, for responses
//! ```

mod address_gains;
mod address_moves;
mod address_rules;
mod baselines;
mod concerned_edits;
mod diff;

#[cfg(test)]
mod dns_tests;
mod doubt;
pub mod drift;
mod edit_target;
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
mod record_targets;
mod resource;
mod resources;
mod revert;
mod review;
mod revocation_fields;
mod scratch;
mod step;
mod surplus;
#[cfg(test)]
mod tests;
mod widening;
mod write;

pub(crate) use address_moves::is_address_field;
pub use address_rules::address_notes;
pub(crate) use address_rules::{adapt_to_kept_addresses, check_range_rules, escaping_nodes};
pub(crate) use baselines::{Certainty, Suspect};
pub use baselines::{Merge, MergeInput};
pub use diff::{diff, diff_events, diff_first_nodes};
pub use doubt::Doubt;
pub use execute::{CHANGES_MAX, execute};
pub use fields::{Action, ResourceKind};
pub use lost::{LostRestrictions, revived_tokens};
pub use names::SettingNames;
pub use plan::Plan;
pub use record_targets::check_later_target_removals;
pub use resource::Lookup;
pub(crate) use resources::dns::redirects_traffic;
pub use revert::{RevertScope, is_read_only, is_revertible, plan_revert, select_resource};
pub use review::{Intent, RESTRICTION_REMEDY, Review, Reviewer, Verdict, restriction_conflict};
pub(crate) use revocation_fields::is_revocation_field;
pub use scratch::Scratch;
pub use step::OnConflict;
pub(crate) use step::note;
pub use surplus::Surplus;
