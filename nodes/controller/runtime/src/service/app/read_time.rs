//! Whether a read shows the present or a past moment.

use crate::base::clock::now_ms;
use cvlan_core::machine::present_ms;

/// A read of the past evaluates expiry at its moment. It omits the values that are not in the log,
/// and bypasses views and caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadTime {
    #[default]
    Present,
    /// Milliseconds since 1970.
    Past(u64),
}

impl ReadTime {
    pub fn is_present(self) -> bool {
        self == Self::Present
    }

    /// The local clock, or the past moment.
    pub fn clock_ms(self) -> u64 {
        match self {
            Self::Present => now_ms(),
            Self::Past(moment_ms) => moment_ms,
        }
    }

    /// Like [`ReadTime::clock_ms`], but the present also accounts for the log's time.
    pub fn present_ms(self, log_ms: u64) -> u64 {
        match self {
            Self::Present => present_ms(log_ms, now_ms()),
            Self::Past(moment_ms) => moment_ms,
        }
    }
}
