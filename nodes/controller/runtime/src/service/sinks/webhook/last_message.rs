//! Notifies a receiver that it will get fewer messages or none, so that silence is not mistaken for health.
//!
//! The message is not part of the position, because a deleted webhook has none. A failover can therefore lose it.

use super::message::Message;
use super::receiver::Receiver;
use super::settings::WebhookSettings;
use crate::base::clock::now_ms;
use std::time::Duration;
use tokio::time::sleep;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before each attempt, in seconds.
const DELAYS_S: [u64; 4] = [0, 1, 10, 60];

/// `new` is `None` for a deleted webhook. Sends nothing if the receiver keeps all of its messages.
pub(super) async fn send(tenant: &str, old: &WebhookSettings, new: Option<&WebhookSettings>) {
    let (settings, cause) = match new {
        None => (old, ("deleted", "was deleted, and sends no more messages")),
        Some(new) if new.url != old.url => {
            (old, ("url_changed", "has another URL, and sends no more messages here"))
        }
        Some(new)
            if new.filter.is_narrower_than(&old.filter)
                || new.offline_after_ms > old.offline_after_ms =>
        {
            (new, ("filter_narrowed", "has a narrower filter, and sends fewer messages"))
        }
        Some(_) => return,
    };
    let Some(record) = settings.record() else { return };

    let message = Message::reduced(now_ms(), tenant, &record.settings.name, cause);
    let mut receiver = Receiver::new(settings);
    for delay_s in DELAYS_S {
        sleep(Duration::from_secs(delay_s)).await;
        let Err(failure) = receiver.send(&message, ATTEMPT_TIMEOUT).await.result else { return };
        tracing::warn!(
            why = failure.why,
            "one attempt to tell a receiver about the change or deletion of its webhook failed; \
             the change still applies, and no action is needed"
        );
        if failure.is_refusal() {
            return;
        }
    }
}
