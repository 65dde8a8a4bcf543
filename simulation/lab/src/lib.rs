//! Tests and measurements that need real processes, disks and networks.
//!
//! [`bench`] measures the product against comparable software. [`torture`] injects faults into a
//! cluster under load, and cuts the power of its disks.

#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod bench;
pub mod https;
pub mod torture;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: the thread that panicked fails the run.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
