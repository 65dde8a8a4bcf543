//! The time range of a query.

use crate::base::clock::{now_ms, rfc3339};
use crate::base::problem::Problem;
use cvlan_core::moment::Moment;
use cvlan_observations::Window;

/// How far a reporter's clock may differ from a controller's.
pub const CLOCK_TOLERANCE_MS: u64 = 300_000;

/// Without `since`, the range starts `default_age_ms` before its end.
pub fn parse(
    since: Option<&str>,
    until: Option<&str>,
    default_age_ms: u64,
) -> Result<Window, Problem> {
    let now_ms = now_ms();
    let until_ms = parse_time("until", until, now_ms)?;
    let default_ms = until_ms.unwrap_or(now_ms).min(now_ms).saturating_sub(default_age_ms);
    let since_ms = parse_time("since", since, now_ms)?.unwrap_or(default_ms);
    let until_ms = until_ms.unwrap_or(u64::MAX).min(now_ms + CLOCK_TOLERANCE_MS);
    if since_ms > until_ms {
        let [since, until] = [since_ms, until_ms.min(now_ms)].map(rfc3339);
        let detail = format!(
            "the time range starts at {since}, which is after its end at {until}; choose an \
             earlier start"
        );
        return Err(Problem::invalid("moment_invalid", detail));
    }
    Ok(Window { since_ms, until_ms })
}

fn parse_time(parameter: &str, text: Option<&str>, now_ms: u64) -> Result<Option<u64>, Problem> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    match text.parse() {
        Ok(Moment::Now) => Ok(Some(now_ms)),
        Ok(Moment::Time(time_ms)) => Ok(Some(time_ms)),
        Ok(Moment::Age(age_ms)) => Ok(Some(now_ms.saturating_sub(age_ms))),
        Ok(Moment::Event(_) | Moment::Checkpoint(_)) | Err(_) => Err(Problem::invalid(
            "moment_invalid",
            format!(
                "{parameter}: {text:?} is neither a time such as 2026-05-01T09:30:00Z, nor an age such as 2h or 7d"
            ),
        )),
    }
}
