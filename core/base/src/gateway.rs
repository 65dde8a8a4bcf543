//! The limits and timers of gateways that controllers and vrouters share.

use crate::name::sanitize_text;

/// Maximum number of gateways per vrouter.
pub const GATEWAYS_MAX: usize = 1_000;
/// A vrouter's gateways fail over, where possible, after the leader has had no heartbeat from it
/// for this long.
pub const FAILOVER_TIMEOUT_MS: u64 = 2_500;
/// Maximum length of a report's error, in bytes.
const ERROR_MAX: usize = 300;

/// A report's error as it is recorded.
pub fn clean_error(error: &str) -> String {
    let mut error = sanitize_text(error);
    error.truncate(error.floor_char_boundary(ERROR_MAX));
    error
}
