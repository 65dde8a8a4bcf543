//! Runs the webhooks of tenants. The leader has one task for each, and replaces that task when its webhook changes.
//! A paused webhook has no task, and keeps its position.

use super::message::Message;
use super::position::PositionFile;
use super::receiver::Receiver;
use super::sender::{self, POLL_INTERVAL, RESTART_DELAY, leading_term};
use super::settings::WebhookSettings;
use super::{last_delivery, storage};
use crate::base::blocking::blocking;
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::cluster_keys::purpose;
use crate::service::App;
use crate::service::sinks::{Sink, Target};
use cvlan_core::id::Seq;
use cvlan_core::webhook::Webhook;
use cvlan_proto::v1::{Sealed, WebhookDelivery};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;

/// A test must end before the request that a cluster member has forwarded times out.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A write that was in flight can recreate the file of a deleted webhook.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until dropped, which also ends the webhooks' tasks.
pub async fn run(app: Arc<App>) {
    let mut senders = Senders::default();
    let mut cleaned_at = Instant::now();
    let mut last_count = 0;
    loop {
        senders.reconcile(&app);

        let count = app.log.head().state.webhooks.len();
        if count < last_count || cleaned_at.elapsed() >= CLEANUP_INTERVAL {
            remove_orphans(&app).await;
            cleaned_at = Instant::now();
        }
        last_count = count;
        sleep(POLL_INTERVAL).await;
    }
}

#[derive(Default)]
struct Senders {
    tasks: JoinSet<()>,
    /// An event changes one webhook, so a revision identifies both the webhook and its settings.
    by_revision: BTreeMap<Seq, AbortHandle>,
}

impl Senders {
    fn reconcile(&mut self, app: &Arc<App>) {
        let head = app.log.head();
        let is_leader = leading_term(app).is_some();
        let mut obsolete = std::mem::take(&mut self.by_revision);
        let webhooks = head.state.webhooks.values();
        for webhook in webhooks.filter(|it| is_leader && !it.is_author_offboarded(&head.state)) {
            let running = obsolete.remove(&webhook.revision).filter(|task| !task.is_finished());
            let task = running.unwrap_or_else(|| {
                let span = tracing::warn_span!("webhook", tenant = %webhook.tenant, name = %webhook.settings.name);
                self.tasks.spawn(send_messages(app.clone(), webhook.clone()).instrument(span))
            });
            self.by_revision.insert(webhook.revision, task);
        }

        obsolete.values().for_each(AbortHandle::abort);
        while self.tasks.try_join_next().is_some() {}
    }
}

/// Returns only if the secrets cannot be opened.
async fn send_messages(app: Arc<App>, webhook: Arc<Webhook>) {
    let settings = match open_settings(&app, &webhook) {
        Ok(settings) => settings,
        Err(problem) => {
            tracing::warn!(detail = %problem.detail, "cannot open the webhook's secrets");
            return sleep(RESTART_DELAY).await;
        }
    };

    let sink = Sink::new(0, Target::Webhook(Box::new(settings.clone())));
    let file = PositionFile::of_tenant_webhook(&app.site.data, webhook.created_seq);
    match sender::run_with(&app, &sink, &settings, &file).await {}
}

async fn remove_orphans(app: &App) {
    let data = app.site.data.clone();
    let head = app.log.head();
    if let Err(why) = blocking(move || storage::remove_orphans(&data, &head)).await {
        tracing::warn!(why, "cannot remove the files of deleted webhooks");
    }
}

fn open_settings(app: &App, webhook: &Webhook) -> Result<WebhookSettings, Problem> {
    let keys = app.security.cluster_keys.require()?;
    let open = |sealed: &Sealed| {
        let bytes =
            keys.cluster.open(purpose::WEBHOOK_SECRET, sealed).map_err(Problem::internal)?;
        String::from_utf8(bytes).map_err(Problem::internal)
    };
    let url = url::Url::parse(&open(&webhook.url)?).map_err(Problem::internal)?;
    Ok(WebhookSettings::of_tenant(webhook, url, open(&webhook.secret)?))
}

/// Makes one attempt, regardless of the filter and of waiting messages.
pub async fn send_test(app: &App, webhook: &Webhook) -> Result<WebhookDelivery, Problem> {
    let settings = open_settings(app, webhook)?;
    let message = Message::test(now_ms());
    let attempt = Receiver::new(&settings).send(&message, TEST_TIMEOUT).await;

    let delivery = attempt.to_proto(&message, false);
    last_delivery::record(app, webhook, delivery.clone()).await;
    Ok(delivery)
}
