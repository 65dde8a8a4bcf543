//! Delivers flow reports from a data plane's spool to the controllers. Machines and gateways share this code.
//!
//! It stores nothing. Totals stay in the spool until they are acknowledged, and a repeated batch counts once.

mod batches;
mod schedule;

use crate::controller::{ControllerClient, ControllerError, ControllerUrl};
use crate::local::FlowReports;
use batches::into_batches;
use cvlan_base::flows::{CONTENT_TYPE, FlowLogs, PATH};
use cvlan_proto::{Message, v1};
use schedule::Schedule;
use std::convert::Infallible;
use std::time::SystemTime;
use tokio::time::sleep;
use uuid::Uuid;

/// Maximum number of reads from the spool in one delivery. A full spool takes 32.
const READS_MAX: usize = 64;

/// The holder of the unsent reports.
pub trait FlowSpool {
    /// Returns none while flow logs are off, or the data plane does not run.
    fn unsent(&self) -> impl Future<Output = FlowReports>;

    /// Marks these totals as delivered.
    fn acknowledge(&self, reports: Vec<v1::FlowReport>) -> impl Future<Output = ()>;
}

/// The switch in a node's own entry. An unknown value of a later version records nothing.
pub fn switch_of(own: Option<&v1::Self_>) -> FlowLogs {
    own.and_then(|own| FlowLogs::parse(own.flow_logs.as_deref()?)).unwrap_or_default()
}

/// The clock of flow reports, in milliseconds since 1970.
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Delivers the reports of `node` once a minute. `urls` returns the controllers, the preferred one first.
pub async fn report(
    node: Uuid,
    spool: &impl FlowSpool,
    controller: &ControllerClient,
    urls: impl Fn() -> Vec<ControllerUrl>,
) -> Infallible {
    let mut schedule = Schedule::new(node);
    loop {
        let delay = match deliver(spool, controller, &urls).await {
            Ok(true) => schedule.after_delivery(unix_ms()),
            Ok(false) => schedule.after_idle(),
            Err(error) => {
                if !schedule.is_retrying() {
                    tracing::warn!(
                        "cannot deliver flow logs, so they stay queued for the next attempt: \
                         {error}"
                    );
                }
                schedule.after_failure()
            }
        };
        sleep(delay).await;
    }
}

/// Delivers all unsent reports now. Returns false if there were none.
pub async fn deliver(
    spool: &impl FlowSpool,
    controller: &ControllerClient,
    urls: impl Fn() -> Vec<ControllerUrl>,
) -> Result<bool, ControllerError> {
    let mut ordered_urls = None;
    for _ in 0..READS_MAX {
        let FlowReports { reports, has_more } = spool.unsent().await;
        for mut batch in into_batches(reports) {
            post(&mut batch, controller, ordered_urls.get_or_insert_with(&urls)).await?;
            spool.acknowledge(batch.reports).await;
        }
        if !has_more {
            break;
        }
    }
    Ok(ordered_urls.is_some())
}

/// Tries each controller until one stores or refuses the batch, and moves that one to the front.
async fn post(
    batch: &mut v1::FlowBatch,
    controller: &ControllerClient,
    urls: &mut [ControllerUrl],
) -> Result<(), ControllerError> {
    let mut last_error = ControllerError::Unreachable("no controller is known".to_owned());
    for (index, url) in urls.iter().enumerate() {
        batch.sent_ms = unix_ms();
        if let Err(error) =
            controller.post_bytes(url, PATH, CONTENT_TYPE, batch.encode_to_vec()).await
        {
            if !is_refusal(&error) {
                last_error = error;
                continue;
            }
            tracing::warn!(
                "dropped a batch of flow logs that the controller refused: {error}; the flow logs \
                 will lack these records, and later batches are still sent"
            );
        }
        urls.rotate_left(index);
        return Ok(());
    }
    Err(last_error)
}

/// Returns true if no controller will ever store the batch.
fn is_refusal(error: &ControllerError) -> bool {
    match error {
        ControllerError::Problem { status: 400 | 413, .. } => true,
        ControllerError::Problem { status: 409, code, .. } => code == "flow_logs_off",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_refusal_drops_a_batch() {
        for (status, code, expected) in [
            (400, "invalid", true),
            (413, "too_large", true),
            (409, "flow_logs_off", true),
            (409, "superseded", false),
            (403, "node_disabled", false),
            (404, "not_found", false),
            (429, "rate_limited", false),
            (503, "no_leader", false),
        ] {
            let error =
                ControllerError::Problem { status, code: code.into(), detail: String::new() };
            assert_eq!(is_refusal(&error), expected, "{status} {code}");
        }
        assert!(!is_refusal(&ControllerError::Timeout));
    }
}
