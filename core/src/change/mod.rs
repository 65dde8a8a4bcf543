//! Commands that run other commands: change sets, rollback timers, and writes that the policy's tests have checked.
//!
//! ```text
//!  Rules::decide ─► change::decide ─┬─► settings::execute ─► a noun's decide, for each step
//!                                   └─► a noun's decide
//! ```

pub mod access_effect;
mod decide;
mod dependency;
pub mod helpdesk;
mod ledger_replay;
mod pending;
pub(crate) mod provisional;
#[cfg(feature = "test-support")]
mod random;
mod repeat;
#[cfg(test)]
mod repeat_tests;
mod revoked;
mod rollback;
mod ssh_guard;
pub mod takeover;
#[cfg(test)]
mod tests;
pub(crate) mod vouch_notices;

pub use crate::nouns::change::{ChangeCommand, Origin};
pub use crate::state::pending_change::{CONFIRM_WITHIN_MAX_S, PENDING_CHANGES_MAX, PendingChange};
pub(crate) use decide::decide;
pub use decide::needs_each_revocation;
pub use ledger_replay::{LedgerGap, LedgerReplay};
pub use pending::{
    PENDING_ITEMS_MAX, changes_of, check_confirm_within, pending_change_unknown,
    rollback_impossible, states_after_rollback,
};
pub use provisional::check_outlasts_timers;
#[cfg(feature = "test-support")]
pub(crate) use random::random_change;
pub(crate) use revoked::check_revocations;
pub use rollback::{check_rollback_complete, rollback_notes};
pub(crate) use ssh_guard::check_ssh_access;
