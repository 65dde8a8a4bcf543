//! The end of a session or a node key. It falls at night, so that it interrupts no work.

/// Lifetime of the keys of local users, whose sessions do not come from a provider.
pub const LOCAL_KEY_LIFETIME_DAYS: u32 = 30;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
/// 4 a.m., as the time since midnight.
const EXPIRY_TIME_MS: i64 = 4 * 60 * MINUTE_MS;
/// Maximum offset of a time zone from UTC.
const OFFSET_MAX_MINUTES: i32 = 14 * 60;

/// The last 4 a.m. local time within `days` (at least 1) from now. The client reports the offset, in
/// minutes east of UTC; no offset extends the period.
pub fn login_expiry_ms(now_ms: u64, days: u32, utc_offset_minutes: i32) -> u64 {
    let offset = utc_offset_minutes.clamp(-OFFSET_MAX_MINUTES, OFFSET_MAX_MINUTES);
    let latest = now_ms.saturating_add(u64::from(days.max(1)) * DAY_MS as u64);
    let local = (latest % DAY_MS as u64) as i64 + i64::from(offset) * MINUTE_MS;
    latest - (local - EXPIRY_TIME_MS).rem_euclid(DAY_MS) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_the_last_4_am_within_the_period() {
        let at = |day: u64, hour: u64, minute: u64| ((day * 24 + hour) * 60 + minute) * 60_000;
        for (now, days, offset, expected) in [
            (at(100, 12, 0), 30, 0, at(130, 4, 0)),
            (at(100, 4, 0), 1, 0, at(101, 4, 0)),
            (at(100, 3, 59), 30, 0, at(129, 4, 0)),
            (at(100, 12, 0), 30, 330, at(129, 22, 30)),
            (at(100, 11, 0), 30, -480, at(129, 12, 0)),
            (at(100, 12, 0), 30, i32::MAX, at(129, 14, 0)),
            (at(100, 12, 0), 0, 0, at(101, 4, 0)),
        ] {
            assert_eq!(login_expiry_ms(now, days, offset), expected, "{now} {days} {offset}");
        }
    }
}
