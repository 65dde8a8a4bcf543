//! The rules of CVLAN: pure, no I/O, no clock, no randomness.
//!
//! ```text
//!  command ─► decide(&State, &Context, &CommandEnvelope) ─► Vec<Event>        may refuse
//!  event   ─► apply(&mut State, &Event)                               cannot fail, never changes for an old event
//!  event   ─► touched(&Event) ─► keys ─► views (rows) and deltas (scopes)
//!  State   ─► map / changes ─► what an agent is sent                  sync::Session decides when
//! ```
//! Invariants: no address is held by two nodes; a WireGuard key names one node in the whole
//! cluster; a tenant's ranges do not overlap; replaying the log gives the same state, byte for byte
//! ([`machine::Machine::save`]).
//!
//! Start reading at `nouns.rs`, then at one noun ([`cvlan`] is the simplest), then [`state`],
//! [`network_map`] and [`sync`]. Deliberately absent: sockets, files, SQL, async, any knowledge of
//! Raft. This crate re-exports `cvlan-base`, and `cvlan-describe` builds on it.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod auth;
pub mod change;
pub mod crypto;
mod effects;
mod event;
mod event_level;
pub mod fault;
mod fold;
#[cfg(feature = "test-support")]
pub mod generator;
pub mod idempotency;
pub mod install_command;
mod ledger_fold;
pub mod log;
mod log_time;
mod meta;
pub mod moment;
mod named_enum;
mod noun;
mod nouns;
pub mod policy;
mod proto_serde;
pub mod redact;
pub mod rules;
pub mod settings;
pub mod state;
pub mod sync;
#[cfg(feature = "test-support")]
pub mod testing;

#[cfg(test)]
mod tests;

pub use cvlan_base::{
    flows, id, kind, machine, name, net, rejection, relay_report, released_text, rng, version,
};
pub use effects::Effects;
pub use meta::{Actor, Meta};
pub use nouns::*;
pub use rejection::Rejection;
pub use rules::Rules;
pub use state::State;
