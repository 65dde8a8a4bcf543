//! `--confirm-within`: adds the rollback timer to a command's write, and records the pending change.

use crate::api::path::with_parameter;
use crate::failure::Failure;
use percent_encoding::percent_decode_str;
use reqwest::{Method, Response};
use std::sync::OnceLock;

/// Endings of the paths whose POST only computes a result.
const QUERIES: [&str; 4] = [":consequences", "/preview", "/plan", "/policy/convert"];

/// The change that awaits confirmation. A process runs one command, which starts at most one timer.
static STARTED: OnceLock<StartedTimer> = OnceLock::new();

pub struct StartedTimer {
    pub tenant: String,
    pub change_id: u64,
    /// RFC 3339.
    pub confirm_by: String,
}

pub fn started_timer() -> Option<&'static StartedTimer> {
    STARTED.get()
}

/// The error for a command that needs several requests, which one timer cannot cover.
pub fn several_writes(cause: &str) -> Failure {
    Failure::usage(format!("--confirm-within can roll back only one change, but {cause}"))
}

/// Returns the path with the timer, if the request changes anything. An older controller rejects the
/// parameter, so it never makes the change without a timer.
pub(super) fn path_with_timer(
    within_s: Option<u64>,
    method: &Method,
    path: &str,
) -> Result<String, Failure> {
    let route = path.split_once('?').map_or(path, |(route, _)| route);
    let is_query = QUERIES.iter().any(|ending| route.ends_with(ending));
    let is_write = *method != Method::GET && !(*method == Method::POST && is_query);
    let Some(seconds) = within_s.filter(|_| is_write) else { return Ok(path.to_owned()) };
    if started_timer().is_some() {
        return Err(several_writes(
            "this command makes several, and stopped after the first; `cvlanctl change list` \
             shows that change",
        ));
    }
    Ok(with_parameter(path, "confirmWithin", &seconds.to_string()))
}

/// Records the pending change that a response names.
pub(super) fn record_timer(response: &Response) {
    let find = || {
        let header = |name: &str| response.headers().get(name)?.to_str().ok();
        let change_id = header("cvlan-pending-change")?.parse().ok()?;
        let (_, below) = response.url().path().split_once("/tenants/")?;
        let tenant = percent_decode_str(below.split('/').next()?).decode_utf8_lossy().into_owned();
        Some(StartedTimer { tenant, change_id, confirm_by: header("cvlan-confirm-by")?.into() })
    };
    if let Some(started) = find() {
        STARTED.get_or_init(|| started);
    }
}
