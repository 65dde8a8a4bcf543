//! The time, for threads and sockets: nobody calls them who could say what time it is.

use std::sync::LazyLock;
use std::time::Instant;

#[allow(clippy::disallowed_methods)]
pub(crate) fn clock() -> Instant {
    Instant::now()
}

/// The zero of [`uptime_ms`].
pub(crate) fn epoch() -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(clock);
    *EPOCH
}

/// The clock of all filters in this process, in milliseconds. It is monotonic and never 0.
pub fn uptime_ms() -> u64 {
    clock().saturating_duration_since(epoch()).as_millis() as u64 + 1
}
