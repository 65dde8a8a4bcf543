//! The clock for threads and sockets, which have no caller to pass in the time.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

#[allow(clippy::disallowed_methods)]
pub(crate) fn clock() -> Instant {
    Instant::now()
}

#[allow(clippy::disallowed_methods)]
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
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
