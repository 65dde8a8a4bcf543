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
//! Rules are unordered: a deny overrides every allow, and the default is deny. A tenant without a
//! stored policy has [`Policy::default`], in which all machines of a CVLAN can reach each other.
//!
//! Connections between CVLANs are deliberately absent. A machine never receives peers from another
//! CVLAN, whatever the rules allow.

pub mod access;
mod affected;
pub mod allow_list;
pub mod app_limits;
pub mod auto_approver_map;
mod auto_approvers;
pub mod budget;
pub mod check;
mod class_set;
mod classes;
pub mod compare;
pub(crate) mod compiled;
mod conditions;
mod differences;
pub mod dns_server;
pub mod draft;
pub mod enforcement;
pub mod explain;
mod fallback;
pub mod interrupt;
mod invalid;
mod matrix;
mod memo;
pub mod names;
mod owned_names;
mod owned_routers;
mod pair_counter;
mod port_line;
pub mod preview;
pub mod proof;
pub mod reach;
mod regression;
pub mod replace;
mod response;
pub(crate) mod rollback;
mod row;
pub mod rule;
pub mod same_user;
pub mod segments;
pub mod selector;
mod selector_index;
pub mod separate;
mod shorthand;
pub mod size;
pub mod subject;
pub mod subnet;
mod surplus;
mod sweep;
pub mod tag_owner_map;
pub mod tag_owners;
pub(crate) mod tenant;
mod test_run;
pub mod topology;
#[cfg(test)]
mod unconfirmed_tests;
pub mod unmatched;
pub(crate) mod visibility;
pub mod warnings;

#[cfg(test)]
mod allow_list_tests;
#[cfg(test)]
mod external_tests;
#[cfg(test)]
mod guard_tests;
#[cfg(test)]
mod oracle;
#[cfg(test)]
mod owner_tests;
#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod tests;

pub use crate::nouns::policy::{EDITED, PolicyCommand};
pub use classes::Failover;
pub use cvlan_base::policy::{external, port};
pub use rule::Policy;
