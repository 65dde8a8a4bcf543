//! The constants of the whitepaper's section 6.1. Times are in milliseconds.

pub(super) const REKEY_AFTER_MESSAGES: u64 = 1 << 60;
pub(super) const REJECT_AFTER_MESSAGES: u64 = u64::MAX - (1 << 13);
pub(super) const REKEY_AFTER_TIME: u64 = 120_000;
pub(super) const REJECT_AFTER_TIME: u64 = 180_000;
pub(crate) const REKEY_ATTEMPT_TIME: u64 = 90_000;
pub(super) const REKEY_TIMEOUT: u64 = 5_000;
pub(super) const KEEPALIVE_TIMEOUT: u64 = 10_000;
pub(super) const JITTER_MAX: u64 = 333;
