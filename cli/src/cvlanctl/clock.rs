//! The local clock, and timestamp formatting.

use cvlan_proto::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

/// Seconds since the Unix epoch.
pub fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns the time `ago_s` seconds ago, in RFC 3339 format.
pub fn time_text(ago_s: u64) -> String {
    rfc_3339(Timestamp { seconds: now_s().saturating_sub(ago_s) as i64, nanos: 0 })
}

/// Formats a timestamp as the API does.
pub fn rfc_3339(time: Timestamp) -> String {
    serde_json::to_value(time)
        .ok()
        .and_then(|time| Some(time.as_str()?.to_owned()))
        .unwrap_or_default()
}
