//! What controllers, the replicated log and agents share: ids, names, wire formats, and the evaluator of compiled
//! access rules. Pure: no I/O and no clock.
//!
//! The state and its commands are deliberately absent. They are in `cvlan-core`, so editing them rebuilds neither
//! `cvlan-raft` nor an agent. Add something here only if one of those needs it.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod fault;
pub mod flows;
pub mod gateway;
pub mod id;
pub mod kind;
pub mod log;
pub mod machine;
pub mod name;
pub mod net;
pub mod policy;
pub mod rejection;
pub mod relay_report;
pub mod released_text;
pub mod rng;
pub mod sync;
pub mod token;
pub mod version;
