//! Access rules between the machines of a tenant.
//!
//! ```text
//!  text with names ─ names, draft ─► PolicyChanged, with ids ─ rule ─► Policy, in the state
//!                                                                        ├─ explain   two machines, all rules
//!                                                                        ├─ classes   all machines and segments: reach
//!                                                                        │    └─ matrix, sweep, row   all pairs at once: check, preview, compare
//!                                                                        └─ access    the rules that machines enforce
//!                                                                             ├─ external   the class of an address behind a router
//!                                                                             ├─ same_user  the rules for one owner's machines
//!                                                                             └─ compiled   with routes; fallback for earlier agents
//!                                                                                  ├─ allow_list   the rules by address, for apps
//!                                                                                  └─ visibility   which peers a machine receives
//! ```
//! Explanations, queries and tests are in [`analysis`].
//!
//! Rules are unordered: a deny overrides every allow, and the default is deny. A tenant without a
//! stored policy has [`Policy::default`], in which all machines of a CVLAN can reach each other.
//!
//! Connections between CVLANs are deliberately absent. A machine never receives peers from another
//! CVLAN, whatever the rules allow.

pub mod access;
pub mod allow_list;
pub mod analysis;
pub mod auto_approver_map;
mod auto_approvers;
pub(crate) mod carry_over;
mod classes;
pub(crate) mod compiled;
mod conditions;
pub mod draft;
mod fallback;
pub mod interrupt;
mod invalid;
pub mod names;
pub mod own_name;
mod owned_routers;
pub mod replace;
pub mod rollback;
pub mod rule;
pub mod same_user;
pub mod segments;
pub mod selector;
mod selector_index;
mod shorthand;
pub mod size;
pub mod ssh_rule;
pub mod subject;
pub mod subnet;
pub mod tag_owner_map;
pub mod tag_owners;
pub(crate) mod tenant;
pub mod topology;
#[cfg(test)]
mod unconfirmed_tests;
pub(crate) mod visibility;

#[cfg(test)]
mod allow_list_tests;
#[cfg(test)]
mod disabled_tests;
#[cfg(test)]
mod external_tests;
#[cfg(test)]
mod guard_tests;
#[cfg(test)]
mod own_name_tests;
#[cfg(test)]
mod owner_tests;
#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod ssh_rule_tests;
#[cfg(test)]
mod tests;

pub use crate::nouns::policy::{EDITED, PolicyCommand};
pub use classes::Failover;
pub use cvlan_base::policy::{external, port, ssh_account, ssh_grant};
pub use rule::Policy;
