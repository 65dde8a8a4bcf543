//! A tenant's settings: the fields that users set, as opposed to those that machines report.
//!
//! ```text
//!  two states ─► diff ─► change set (ids) ─► execute: the nouns' own commands, on a copy ─► events
//!                            └─► SettingNames::display ─► the same changes with names, for responses
//! ```

mod address_gains;
mod address_moves;
mod address_rules;
mod diff;

#[cfg(test)]
mod dns_tests;
pub mod drift;
mod execute;
mod fields;
mod grants;
mod lost;
mod names;
mod node;
mod plan;
mod policy;
mod policy_parts;
mod record_targets;
mod resource;
mod resources;
mod restrictions;
mod revert;
mod review;
mod revocation_fields;
mod scratch;
mod step;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use address_moves::is_address_field;
pub use address_rules::address_notes;
pub(crate) use address_rules::{adapt_to_kept_addresses, check_range_rules, escaping_nodes};
pub use diff::{diff, diff_events, diff_first_nodes};
pub use execute::{CHANGES_MAX, execute};
pub use fields::{Action, ResourceKind};
pub use lost::{LostRestrictions, revived_tokens};
pub use names::SettingNames;
pub use plan::Plan;
pub use resource::Lookup;
pub(crate) use resources::dns::redirects_traffic;
pub use restrictions::{later_restrictions, undone_restrictions};
pub use revert::{RevertScope, is_read_only, is_revertible, plan_revert, select_resource};
pub use review::{Intent, Review, Reviewer, Verdict};
pub(crate) use revocation_fields::is_revocation_field;
pub use scratch::Scratch;
pub use step::OnConflict;
pub(crate) use step::note;
