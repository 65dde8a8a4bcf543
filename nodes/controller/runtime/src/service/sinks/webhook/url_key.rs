//! The API key that set a webhook's URL. Its deletion pauses the webhook.
//!
//! Version 0.3 did not record that key, and kept delivering after its deletion. An upgrade neither pauses nor resumes a
//! webhook, so the versions that the cluster members announced in the log decide whether a deletion counts. The feature
//! level cannot decide it, because it rises up to an hour after an upgrade. At level 11 the leader stores the key and
//! that decision, which then depend on neither the history nor the audit view.

use crate::base::problem::Problem;
use crate::service::App;
use cvlan_core::id::{ApiKeyId, Seq, TenantId};
use cvlan_core::rules::LEVEL_11;
use cvlan_core::webhook::{Webhook, WebhookCommand};
use cvlan_core::{Command, Meta};
use cvlan_projections::AuditQuery;
use cvlan_proto::v1::{self, event::Body, member_event::Kind};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of events about cluster members that are read.
const MEMBER_EVENTS_MAX: usize = 10_000;
const RECORDING_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped, and acts while this cluster member is the leader. It never raises the feature level.
pub async fn run_recording(app: Arc<App>) {
    // By the event that set the URL. That event may be trimmed before the level rises.
    let mut records = BTreeMap::new();
    loop {
        tokio::time::sleep(RECORDING_INTERVAL).await;
        let webhooks = app.log.head().state.webhooks.clone();
        let mut earlier = std::mem::take(&mut records);
        for stored in webhooks.values().filter(|it| it.settings.url_set_with.is_none()) {
            records.extend(earlier.remove_entry(&stored.url_seq));
            if app.log.is_leader()
                && let Err(problem) = record_key(&app, stored, records.entry(stored.url_seq)).await
            {
                tracing::debug!(detail = %problem.detail, "cannot record a webhook's API key; will retry");
            }
        }
    }
}

async fn record_key(
    app: &App,
    stored: &Webhook,
    cached: Entry<'_, Seq, Webhook>,
) -> Result<(), Problem> {
    let record = match cached {
        Entry::Occupied(it) => it.into_mut(),
        // The event may still arrive from another cluster member.
        Entry::Vacant(_) if stored.url_seq.0 < app.log.status().history_from => return Ok(()),
        Entry::Vacant(it) => it.insert(effective_record(app, stored).await?),
    };
    let level = app.log.head().feature_level;
    if let Some(key_name) = record.settings.url_set_with.clone().filter(|_| level >= LEVEL_11) {
        let Webhook { tenant, id, url_seq, .. } = *record;
        let command =
            WebhookCommand::RecordKey { tenant, id, url_seq, key_name, key: record.url_key() };
        app.command(Meta::default(), Command::Webhook(command)).await?;
    }
    Ok(())
}

/// Below feature level 10, only the event that set the URL names its API key.
pub async fn with_api_key(app: &App, webhook: &Webhook) -> Result<Webhook, Problem> {
    let mut webhook = webhook.clone();
    if webhook.settings.url_set_with.is_none()
        && let Some(event) = app.retained_event(webhook.url_seq).await?
        && let Some(key) = event.actor.filter(|it| it.kind == "api_key")
    {
        webhook.settings.url_set_with_id = Some(key.id);
        webhook.settings.url_set_with = Some(key.name);
    }
    Ok(webhook)
}

/// The record that decides about a pause. It names a key whose deletion does not count, but lacks that key's id.
pub async fn effective_record(app: &App, stored: &Webhook) -> Result<Webhook, Problem> {
    let mut webhook = with_api_key(app, stored).await?;
    let is_deleted = |key: &ApiKeyId| app.log.head().state.api_keys.get(*key).is_none();
    if stored.url_key().is_none()
        && let Some(key) = webhook.url_key().filter(is_deleted)
    {
        let announcements = read_announcements(app).await?;
        let query = AuditQuery { id: Some(key.0), limit: 1, ..AuditQuery::default() };
        let newest = app.read_view(TenantId::default(), move |views| views.audit(&query)).await?;
        if newest.seqs.first().is_some_and(|deletion| was_ignored(*deletion, &announcements)) {
            webhook.settings.url_set_with_id = None;
        }
    }
    Ok(webhook)
}

struct Announcement {
    seq: Seq,
    member: u64,
    version: String,
}

impl Announcement {
    /// Returns true for the versions before 0.`minor`.
    fn is_before(&self, minor: u32) -> bool {
        (0..minor).any(|earlier| self.version.starts_with(&format!("0.{earlier}.")))
    }
}

/// Returns true if every cluster member ran version 0.3 at the deletion, and also at the upgrade to 0.5 or later.
/// Otherwise the webhook was paused, and an administrator may rely on that.
fn was_ignored(deletion: Seq, announcements: &[Announcement]) -> bool {
    let upgrade = announcements.iter().find(|it| it.seq > deletion && !it.is_before(5));
    [deletion, upgrade.map_or(Seq(u64::MAX), |it| it.seq)].into_iter().all(|moment| {
        let mut running = BTreeMap::new();
        running.extend(announcements.iter().filter(|it| it.seq < moment).map(|it| (it.member, it)));
        running.values().all(|it| it.is_before(4))
    })
}

/// Oldest first. Fails while the audit view is being rebuilt, because a missing upgrade would resume a webhook.
async fn read_announcements(app: &App) -> Result<Vec<Announcement>, Problem> {
    let mut found = Vec::new();
    let mut next = Some(Seq(0));
    while let Some(from) = next {
        let noun = "member".to_owned();
        let query = AuditQuery { noun, from, oldest_first: true, ..AuditQuery::default() };
        let page = app.read_view(TenantId::default(), move |views| views.audit(&query)).await?;
        let first = page.complete_from.0;
        let is_partial = first > 1 && app.retained_event(Seq(first - 1)).await?.is_some();
        if is_partial || found.len() > MEMBER_EVENTS_MAX {
            return Err(Problem::internal(
                "cannot check the webhook's API key, because the audit view is incomplete or has \
                 too many events about cluster members",
            ));
        }

        for seq in page.seqs {
            let body = app.retained_event(seq).await?.and_then(|event| event.body);
            if let Some(Body::Member(v1::MemberEvent { kind: Some(Kind::Joined(it)) })) = body {
                found.push(Announcement { seq, member: it.member_id, version: it.version });
            }
        }
        next = page.next;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_neither_pauses_nor_resumes_a_webhook() {
        for (history, keeps_delivering) in [
            ("1=0.3.0+c0ffee12 delete 1=0.5.0 1=0.6.0", true),
            ("1=0.3.0 2=0.3.0 delete 2=0.5.0 1=0.5.0", true),
            ("1=0.3.0 delete 1=0.4.0 1=0.3.0 1=0.5.0", true),
            ("1=0.5.0 1=0.3.0 delete 1=0.5.0", true),
            ("1=0.3.0 delete 1=0.4.0 1=0.5.0", false),
            ("1=0.3.0 delete 1=0.4.0", false),
            ("1=0.3.0 1=0.4.0 delete 1=0.5.0", false),
            ("1=0.3.0 2=0.3.0 2=0.5.0 delete 1=0.5.0", false),
            ("1=0.30.0 delete", false),
        ] {
            let mut deletion = Seq(0);
            let mut announcements = Vec::new();
            for (seq, step) in (1..).map(Seq).zip(history.split(' ')) {
                let Some((member, version)) = step.split_once('=') else {
                    deletion = seq;
                    continue;
                };
                let member = member.parse().unwrap();
                announcements.push(Announcement { seq, member, version: version.to_owned() });
            }
            assert_eq!(was_ignored(deletion, &announcements), keeps_delivering, "{history}");
        }
    }
}
