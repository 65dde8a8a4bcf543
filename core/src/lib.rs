//! The rules of CVLAN: pure, no I/O, no clock, no randomness.
//!
//! ```text
//!  command ─► decide(&State, &Context, &CommandEnvelope) ─► Vec<Event>        may refuse
//!  event   ─► apply(&mut State, &Event)                               cannot fail, never changes for an old event
//!  event   ─► touched(&Event) ─► keys ─► views (rows) and deltas (scopes)
//!  State   ─► map / changes ─► what an agent is told                  sync::Session decides when
//! ```
//! Invariants: no address is held by two nodes; a WireGuard key names one node in the whole
//! cluster; a tenant's ranges do not overlap; replaying the log gives the same state, byte for byte
//! ([`machine::Machine::save`]).
//!
//! Start reading at `nouns.rs`, then at one noun ([`cvlan`] is the simplest), then [`state`],
//! [`network_map`] and [`sync`]. Deliberately absent: sockets, files, SQL, async, any knowledge of
//! Raft.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod access;
pub mod address;
mod agent_feature;
mod api_key_record;
pub mod ca;
pub mod change_index;
pub mod cluster_key;
pub mod consequence;
pub mod device_config;
pub mod device_file;
pub mod device_presence;
mod event;
mod event_level;
pub mod fault;
mod fault_record;
mod fault_table;
mod forward_policy;
mod gateway_key;
pub mod generator;
pub mod id;
pub mod idempotency;
pub mod install_line;
pub mod internet;
mod ipv6_off;
mod join_token;
mod key_proof;
pub mod log;
mod log_time;
pub mod machine;
mod meta;
pub mod name;
pub mod network_map;
mod node_details;
pub mod node_state;
mod noun;
mod nouns;
pub mod policy;
mod proto_serde;
pub mod public_key;
pub mod reach;
pub mod redact;
pub mod rejection;
pub mod relay;
pub mod released_text;
mod rng;
mod role;
mod rollout_record;
pub mod rules;
mod saved_row;
pub mod seal;
pub mod sentence;
pub mod shared_index;
mod site_record;
mod snapshot;
pub mod state;
mod steady;
pub mod stun;
pub mod sync;
mod system_state;
pub mod version;
pub mod vrouter_memory;
mod vrouter_token;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use meta::{Actor, Meta};
pub use nouns::*;
pub use rejection::Rejection;
pub use rules::Rules;
pub use state::State;
