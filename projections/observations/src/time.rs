//! Times, in milliseconds since 1970.

use cvlan_base::flows::HOUR_MS;
use cvlan_proto::Timestamp;

pub const DAY_MS: u64 = 24 * HOUR_MS;

/// Both bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Window {
    pub since_ms: u64,
    pub until_ms: u64,
}

impl Window {
    /// The hour or day that contains the time.
    pub fn period(time_ms: u64, length_ms: u64) -> Self {
        let since_ms = time_ms - time_ms % length_ms;
        Self { since_ms, until_ms: since_ms + length_ms - 1 }
    }

    pub fn intersection(self, other: Self) -> Option<Self> {
        let since_ms = self.since_ms.max(other.since_ms);
        let until_ms = self.until_ms.min(other.until_ms);
        (since_ms <= until_ms).then_some(Self { since_ms, until_ms })
    }

    pub fn shifted(self, offset_ms: i64) -> Self {
        Self {
            since_ms: self.since_ms.saturating_add_signed(offset_ms),
            until_ms: self.until_ms.saturating_add_signed(offset_ms),
        }
    }

    /// The shortest window that contains both.
    pub fn hull(self, other: Self) -> Self {
        Self {
            since_ms: self.since_ms.min(other.since_ms),
            until_ms: self.until_ms.max(other.until_ms),
        }
    }
}

pub fn timestamp(ms: u64) -> Timestamp {
    Timestamp { seconds: (ms / 1000) as i64, nanos: (ms % 1000) as i32 * 1_000_000 }
}

pub(crate) fn millis(time: Option<Timestamp>) -> u64 {
    let time = time.unwrap_or_default();
    let ms = time.seconds.saturating_mul(1000).saturating_add(i64::from(time.nanos / 1_000_000));
    ms.try_into().unwrap_or_default()
}
