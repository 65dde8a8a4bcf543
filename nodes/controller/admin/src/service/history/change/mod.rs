//! Change sets: plans, applies and reverts changes to many resources atomically.

mod access;
pub mod commit;
pub mod cvlan;
pub mod document;
pub mod ledger;
pub mod pending;
pub mod repeat;
pub mod revert;
mod revert_target;
pub mod takeover;
