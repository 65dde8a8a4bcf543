//! The clock for threads and sockets, which have no caller to pass in the time.

use std::sync::LazyLock;
use std::time::Instant;

#[allow(clippy::disallowed_methods)]
pub(crate) fn clock() -> Instant {
    Instant::now()
}

/// The origin of [`uptime_ms`].
pub(crate) fn epoch() -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(clock);
    *EPOCH
}

/// The clock of all filters in this process, in milliseconds. It is monotonic and never 0.
pub fn uptime_ms() -> u64 {
    clock().saturating_duration_since(epoch()).as_millis() as u64 + 1
}
