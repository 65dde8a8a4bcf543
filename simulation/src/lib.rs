//! Deterministic simulation of the real log and state machine.
//!
//! ```text
//!  seed ─► cluster: machines boot processes ─► raft/ + core/ on NodeRt (virtual time, one thread) and SimDisk
//!            │                                      ▲ clients: commands of core's generator, repeated under one number
//!            ├─ faults: crashes, power cuts, full and damaged disks, cut networks, clocks that jump
//!            └─ ledger: observed, acknowledged, refused ─► checks in every round and at the end
//! ```
//! Invariants: the same seed gives the same trace in any process. Nothing reads a clock, a random
//! number or an address from the host.
//!
//! Start reading at [`cluster`]. The crate in `lab/` tests and measures real processes.

#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod clock;
pub mod cluster;
pub mod disk;
pub mod ledger;
pub mod net;
pub mod picture;
pub mod progress;
pub mod report;
pub mod runner;
pub mod runtime;
pub mod setup;
pub mod shrink;
pub mod trace;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, ignoring poisoning.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
