//! Runs the webhooks of tenants. The leader has one task for each, and replaces that task when its webhook changes.
//! A paused webhook keeps its position.

use super::message::Message;
use super::position::PositionFile;
use super::receiver::Receiver;
use super::sender::{self, POLL_INTERVAL, RESTART_DELAY, leading_term};
use super::settings::WebhookSettings;
use super::{last_delivery, last_message, storage, url_key};
use crate::base::blocking::blocking;
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::cluster_keys::purpose;
use crate::service::App;
use crate::service::sinks::{MessageCounts, Sink, Target};
use cvlan_core::State;
use cvlan_core::id::Seq;
use cvlan_core::webhook::{WEBHOOKS_MAX, Webhook};
use cvlan_proto::v1::{Sealed, WebhookDelivery};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;

/// A test must end before the request that a cluster member has forwarded times out.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A write that was in flight can recreate the file of a deleted webhook.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of last messages of one tenant that are being sent. Further ones are dropped.
const LAST_MESSAGES_MAX: usize = 2 * WEBHOOKS_MAX;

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

/// A tenant's webhook as the leader sees it.
pub struct WebhookStatus {
    pub tenant: Arc<str>,
    pub name: String,
    pub is_paused: bool,
    pub is_failing: bool,
    pub messages: MessageCounts,
}

/// Empty unless this cluster member is the leader.
pub fn statuses(app: &App) -> Vec<WebhookStatus> {
    let head = app.log.head();
    let sinks = app.copies.tenant_sinks.lock().clone();
    let status = |webhook: &Arc<Webhook>| {
        let sink = sinks.get(&webhook.revision);
        let record = sink.and_then(|it| it.target.webhook()?.record()).unwrap_or(webhook);
        let is_paused = record.lost_author(&head.state).is_some()
            || sink.is_some_and(|it| it.is_gone.load(Relaxed));
        Some(WebhookStatus {
            tenant: head.state.tenants.get(&webhook.tenant)?.record.slug.clone(),
            name: webhook.settings.name.clone(),
            is_paused,
            is_failing: !is_paused && sink.is_some_and(|it| it.last_error().is_some()),
            messages: sink.and_then(|it| it.messages()).unwrap_or_default(),
        })
    };
    let is_leader = leading_term(app).is_some();
    head.state.webhooks.values().filter(|_| is_leader).filter_map(status).collect()
}

#[derive(Default)]
struct Senders {
    tasks: JoinSet<()>,
    /// An event changes one webhook, so a revision identifies both the webhook and its settings. Each task has the slug of
    /// its tenant, which may be deleted before the last message.
    by_revision: BTreeMap<Seq, (Arc<str>, AbortHandle)>,
    last_messages: Vec<(Arc<str>, AbortHandle)>,
}

impl Senders {
    fn reconcile(&mut self, app: &Arc<App>) {
        let head = app.log.head();
        let is_leader = leading_term(app).is_some();
        let mut obsolete = std::mem::take(&mut self.by_revision);
        let webhooks = head.state.webhooks.values();
        for webhook in webhooks.filter(|it| is_leader && it.lost_author(&head.state).is_none()) {
            let Some(tenant) = head.state.tenants.get(&webhook.tenant) else { continue };
            let running = obsolete.remove(&webhook.revision).map(|(_, task)| task);
            let task = running.filter(|task| !task.is_finished()).unwrap_or_else(|| {
                self.tasks
                    .spawn(send_messages(app.clone(), webhook.clone()).instrument(span_of(webhook)))
            });
            self.by_revision.insert(webhook.revision, (tenant.record.slug.clone(), task));
        }

        let mut sinks = app.copies.tenant_sinks.lock();
        for (revision, (tenant, task)) in obsolete {
            task.abort();
            if let Some(sink) = sinks.get(&revision).filter(|_| is_leader) {
                self.send_last_message(app, &head.state, tenant, sink);
            }
        }
        sinks.retain(|revision, _| self.by_revision.contains_key(revision));
        while self.tasks.try_join_next().is_some() {}
    }

    /// A paused webhook gets none.
    fn send_last_message(&mut self, app: &App, state: &State, tenant: Arc<str>, sink: &Sink) {
        let Some(old) = sink.target.webhook().cloned() else { return };
        let Some(record) = old.record() else { return };
        // The keys and users of a deleted tenant are deleted with it.
        let has_lost_author =
            state.tenants.contains_key(&record.tenant) && record.lost_author(state).is_some();
        self.last_messages.retain(|(_, task)| !task.is_finished());
        let count = self.last_messages.iter().filter(|(it, _)| *it == tenant).count();
        if has_lost_author || sink.is_gone.load(Relaxed) || count >= LAST_MESSAGES_MAX {
            return;
        }

        let new = state.webhooks.get(&(record.tenant, record.id));
        let Ok(new) = new.map(|it| open_settings(app, it)).transpose() else { return };
        let span = span_of(record);
        let slug = tenant.clone();
        let send = async move { last_message::send(&slug, &old, new.as_ref()).await };
        self.last_messages.push((tenant, self.tasks.spawn(send.instrument(span))));
    }
}

fn span_of(webhook: &Webhook) -> tracing::Span {
    tracing::warn_span!("webhook", tenant = %webhook.tenant, name = %webhook.settings.name)
}

/// Returns only if the settings cannot be read.
async fn send_messages(app: Arc<App>, webhook: Arc<Webhook>) {
    let record = url_key::effective_record(&app, &webhook).await;
    let undecided = record.as_ref().err().map(|problem| problem.detail.clone());
    // Without the audit view the key's deletion counts, so the metrics show a pause.
    let record = match record {
        Err(_) => url_key::with_api_key(&app, &webhook).await,
        record => record,
    };
    let settings = match record.and_then(|it| open_settings(&app, &it)) {
        Ok(settings) => settings,
        Err(problem) => {
            tracing::warn!(
                detail = %problem.detail,
                "cannot read the webhook's settings, so it sends no messages; retrying"
            );
            return sleep(RESTART_DELAY).await;
        }
    };

    let sink = Arc::new(Sink::new(0, Target::Webhook(Box::new(settings.clone()))));
    app.copies.tenant_sinks.lock().insert(webhook.revision, sink.clone());
    if let Some(detail) = undecided {
        tracing::warn!(
            %detail,
            "cannot read the audit log to check the API key that set a webhook's URL, so the \
             webhook is paused; retrying"
        );
        return sleep(RESTART_DELAY).await;
    }
    let file = PositionFile::of_tenant_webhook(&app.site.data, webhook.created_seq);
    match sender::run_with(&app, &sink, &settings, &file).await {}
}

async fn remove_orphans(app: &App) {
    let data = app.site.data.clone();
    let head = app.log.head();
    if let Err(why) = blocking(move || storage::remove_orphans(&data, &head)).await {
        tracing::warn!(
            why,
            "cannot remove the files of deleted webhooks, which only waste space; check the data \
             directory's disk and permissions"
        );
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
