//! Corrects the times of a reporter with a wrong clock.
//!
//! Its row keeps the reporter's hour and times, so that two copies merge although their offsets differ. The loss `clock` states when
//! that hour really was, and readers add the difference. The first offset of a row stays, so a reporter cannot move what it has sent.

use crate::report::hour_of;
use crate::time::Window;
use cvlan_base::flows::HOUR_MS;
use cvlan_proto::v1;

pub const GAP_CLOCK: &str = "clock";

/// Records that the reporter's clock is this many seconds behind.
pub fn mark_clock_offset(report: &mut v1::FlowReport, offset_s: i64) {
    let Window { since_ms, until_ms } = hour_of(report);
    report.losses.push(v1::FlowLoss {
        cause: GAP_CLOCK.to_owned(),
        since_ms,
        until_ms,
        connections: 0,
    });
    for time_ms in report.losses.iter_mut().flat_map(|it| [&mut it.since_ms, &mut it.until_ms]) {
        *time_ms = time_ms.saturating_add_signed(offset_s * 1000);
    }
}

/// A shorter loss `clock` only warns.
pub(crate) fn is_offset(loss: &v1::FlowLoss) -> bool {
    loss.cause == GAP_CLOCK && loss.until_ms.saturating_sub(loss.since_ms) >= HOUR_MS - 1
}

pub(crate) fn offset_ms(losses: &[v1::FlowLoss], hour: Window) -> i64 {
    let real_hour = losses.iter().find(|loss| is_offset(loss));
    real_hour.map_or(0, |it| it.since_ms.wrapping_sub(hour.since_ms).cast_signed())
}
