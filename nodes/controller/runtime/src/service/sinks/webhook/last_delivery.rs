//! The last attempt of each tenant's webhook. It is written to a majority of the voters and read from a majority, so every
//! controller shows the same one. It is not in the log, because each delivery would add an event.

use super::majority::{self, MINORITY_TIMEOUT};
use super::storage::file_of;
use crate::base::blocking::blocking;
use crate::base::clock::now_ms;
use crate::service::App;
use cvlan_core::id::{Epoch, Seq, WebhookId};
use cvlan_core::webhook::{WEBHOOKS_MAX, Webhook};
use cvlan_proto::v1::WebhookDelivery;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const EXTENSION: &str = "delivery";
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredDelivery {
    epoch: Epoch,
    /// Identifies the webhook.
    created_seq: Seq,
    version: Version,
    delivery: WebhookDelivery,
}

/// The highest is the newest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Version {
    /// An attempt at an earlier URL is not shown.
    url_seq: Seq,
    /// It precedes the time, because the clocks of leaders differ.
    term: u64,
    time_ms: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum DeliveryRequest {
    Read(Vec<Seq>),
    Write(Box<StoredDelivery>),
}

/// Returns true if the receiver has asked for no more messages. The webhook is paused while this is its last delivery.
pub fn is_gone(delivery: &WebhookDelivery) -> bool {
    // Only version 0.3 skipped a message after that status, and it went on to the next one.
    let was_skipped = delivery.result == "failed" && delivery.message_type != "webhook.test";
    delivery.status == u32::from(http::StatusCode::GONE.as_u16()) && !was_skipped
}

/// A failure is only logged, because it must not stop deliveries.
pub(super) async fn record(app: &App, webhook: &Webhook, delivery: WebhookDelivery) {
    let request = DeliveryRequest::Write(Box::new(StoredDelivery {
        epoch: app.log.head().epoch,
        created_seq: webhook.created_seq,
        version: Version {
            url_seq: webhook.url_seq,
            term: app.log.status().term,
            time_ms: now_ms(),
        },
        delivery,
    }));
    if let Err(why) = execute_on_majority(app, &app.copies.webhook_slots.senders, request).await {
        tracing::warn!(
            why,
            "cannot record the webhook's last delivery, so its status may be outdated; deliveries \
             continue"
        );
    }
}

/// Omits webhooks without an attempt. Returns `None` if no majority responds.
pub async fn read(
    app: &App,
    webhooks: &[&Webhook],
) -> Option<BTreeMap<WebhookId, WebhookDelivery>> {
    let request = DeliveryRequest::Read(webhooks.iter().map(|it| it.created_seq).collect());
    let found = execute_on_majority(app, &app.copies.webhook_slots.readers, request).await.ok()?;

    let newest = |webhook: &&Webhook| {
        let at_url = found.iter().filter(|it| it.version.url_seq == webhook.url_seq);
        Some((webhook.id, at_url.max_by_key(|it| it.version)?.delivery.clone()))
    };
    Some(webhooks.iter().filter_map(newest).collect())
}

async fn execute_on_majority(
    app: &App,
    slots: &Semaphore,
    request: DeliveryRequest,
) -> Result<Vec<StoredDelivery>, String> {
    let mut found = execute(app, request.clone()).await?;

    let parse = |bytes: &[u8]| serde_json::from_slice::<Vec<StoredDelivery>>(bytes).ok();
    let replies = majority::request(app, slots, &request, parse, |_| MINORITY_TIMEOUT);
    let replies = timeout(MAJORITY_TIMEOUT, replies).await.map_err(|error| error.to_string())??;
    found.extend(replies.into_iter().flatten());
    Ok(found)
}

/// Reads or writes this member's files.
pub(super) async fn execute(
    app: &App,
    request: DeliveryRequest,
) -> Result<Vec<StoredDelivery>, String> {
    let data = app.site.data.clone();
    let epoch = app.log.head().epoch;
    blocking(move || match request {
        DeliveryRequest::Read(webhooks) => {
            let webhooks = webhooks.into_iter().take(WEBHOOKS_MAX);
            Ok(webhooks.filter_map(|created| read_file(&data, epoch, created)).collect())
        }
        DeliveryRequest::Write(offered) => write_if_newer(&data, &offered).map(|()| Vec::new()),
    })
    .await
}

fn read_file(data: &Path, epoch: Epoch, created: Seq) -> Option<StoredDelivery> {
    let bytes = std::fs::read(file_of(data, created, EXTENSION).path()).ok()?;
    serde_json::from_slice::<StoredDelivery>(&bytes).ok().filter(|it| it.epoch == epoch)
}

fn write_if_newer(data: &Path, offered: &StoredDelivery) -> std::io::Result<()> {
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock();

    let stored = read_file(data, offered.epoch, offered.created_seq);
    if stored.is_some_and(|it| it.version > offered.version) {
        return Ok(());
    }
    file_of(data, offered.created_seq, EXTENSION).write_json(offered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_410_that_an_earlier_version_skipped_pauses_nothing() {
        for (status, result, message_type, pauses) in [
            (410, "retrying", "node.created", true),
            (410, "failed", "webhook.test", true),
            (410, "failed", "node.created", false),
            (404, "retrying", "node.created", false),
        ] {
            let delivery = WebhookDelivery {
                status,
                result: result.to_owned(),
                message_type: message_type.to_owned(),
                ..Default::default()
            };
            assert_eq!(is_gone(&delivery), pauses, "{delivery:?}");
        }
    }
}
