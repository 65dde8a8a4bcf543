//! API keys. This is the only place where their secrets are generated and returned.
//!
//! ```text
//!  a request with a key ─► ApiKeyUses ─► once a day and key: ApiKeysUsed, in the log ─► "last used", at every member
//! ```

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid_sorted};
use crate::service::list::ListRequest;
use crate::service::read_time::ReadTime;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output};
use cvlan_core::api_key::{
    ApiKey, ApiKeyCommand, REPORTED_MAX, api_key_encode, api_key_unknown, secret_hash,
};
use cvlan_core::id::{ApiKeyId, TenantId};
use cvlan_core::rules::LEVEL_9;
use cvlan_core::rules::{LEVEL_7, timestamp};
use cvlan_core::{Command, Meta, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;

/// Default key lifetime in seconds: 90 days.
const DEFAULT_LIFETIME_S: u64 = 90 * 24 * 3600;
/// How long an expired key stays listed, in ms: 30 days.
const RETENTION_MS: u64 = 30 * 24 * 3_600_000;
/// Interval for recording key use in the log and sweeping long-expired keys.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of keys deleted per sweep.
const SWEEP_BATCH_MAX: usize = 1_000;

/// Lists a page of a tenant's keys; a nil tenant selects the cluster's keys.
pub async fn list(
    app: &App,
    tenant: TenantId,
    list_params: &ListRequest,
) -> Result<Output<v1::ApiKeyList>, Problem> {
    let query = list_params.query(None)?;
    let mut page = app.page(list_params, move |views| views.api_keys(tenant, &query)).await?;
    let head = list_params.head(app);
    for item in &mut page.body.items {
        if let Some(key) = head.state.api_keys.get(ApiKeyId::of(&item.id)) {
            *item = key_to_proto(app, &head.state, list_params.time, key);
        }
    }
    Ok(page.map(|p| v1::ApiKeyList { items: p.items, next_cursor: p.next_cursor }))
}

/// Converts a key to its API form, adding its creator and any use not yet recorded in the log.
pub(super) fn key_to_proto(app: &App, state: &State, time: ReadTime, key: &ApiKey) -> v1::ApiKey {
    let unrecorded_ms = time.is_present().then(|| app.security.auth.api_key_uses.last_ms(key.id));
    let used_ms = key.used_ms.max(unrecorded_ms.unwrap_or_default());
    let created_by = (!key.creator.is_nil()).then(|| v1::Maker {
        id: key.creator.text(),
        name: key.creator_name.to_string(),
        deleted: !state.users.contains_key(&key.creator),
        kind: "user".to_owned(),
    });
    let last_used_at = (used_ms > 0).then(|| timestamp(used_ms));
    let creator_offboarded = key.is_creator_offboarded(state).then_some(true);
    v1::ApiKey { created_by, last_used_at, creator_offboarded, ..key.to_proto(time.clock_ms()) }
}

fn find<'s>(state: &'s State, tenant: TenantId, name: &str) -> Result<&'s Arc<ApiKey>, Problem> {
    Ok(state.api_keys.find(tenant, name).ok_or_else(api_key_unknown)?)
}

pub fn render(
    app: &App,
    source: Source<'_>,
    time: ReadTime,
    id: ApiKeyId,
) -> Result<Rendered<v1::ApiKey>, Problem> {
    let key = source.state.api_keys.get(id).ok_or_else(api_key_unknown)?;
    Ok(Rendered { body: key_to_proto(app, source.context, time, key), revision: key.revision.0 })
}

/// Gets a key by ID or name.
pub fn get(
    app: &App,
    head: &Head<State>,
    time: ReadTime,
    tenant: TenantId,
    name: &str,
) -> Result<Output<v1::ApiKey>, Problem> {
    let key = find(&head.state, tenant, name)?;
    Ok(render(app, Source::of(head), time, key.id)?.read(head))
}

/// Creates a key and returns it with its secret.
pub async fn create(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    body: v1::ApiKeyCreateRequest,
) -> Result<Output<v1::ApiKeyCreateResponse>, Problem> {
    app.require_level(LEVEL_7)?;
    let v1::ApiKeyCreateRequest { name, role, expires_in_seconds, scopes } = body;
    let lifetime_s = if expires_in_seconds == 0 { DEFAULT_LIFETIME_S } else { expires_in_seconds };
    let (id, secret) = (ApiKeyId(uuid_sorted(now_ms())), bytes::<32>());
    let command = ApiKeyCommand::Create {
        tenant,
        id,
        name,
        role,
        secret_hash: secret_hash(&secret),
        life_ms: lifetime_s.saturating_mul(1000),
    };
    let command = match scopes {
        Some(scopes) => {
            app.require_level(LEVEL_9)?;
            ApiKeyCommand::Scoped { scopes: scopes.into(), create: command.into() }
        }
        None => command,
    };
    let response = app.write(caller, Command::ApiKey(command)).await?;
    let key = render(app, Source::of(&app.log.head()), ReadTime::Present, id)?;
    Ok(key.written(app, &response).map(|key| v1::ApiKeyCreateResponse {
        api_key: Some(key),
        secret: api_key_encode(&secret),
        shown_once: false,
    }))
}

/// Revokes a key; every cluster member rejects it from now on.
pub async fn delete(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
    name: &str,
) -> Result<Output<()>, Problem> {
    let id = find(&head.state, tenant, name)?.id;
    let response = app.write(caller, Command::ApiKey(ApiKeyCommand::Delete { tenant, id })).await?;
    Ok(app.written(&response, ()))
}

/// Records in the log which keys were used on this member. Returns the number of events written.
pub async fn report_uses(app: &App) -> Result<usize, Problem> {
    let head = app.log.head();
    if head.feature_level < LEVEL_7 {
        return Ok(0);
    }
    let (due, mut events) = (app.security.auth.api_key_uses.due(&head.state), 0);
    for ids in due.chunks(REPORTED_MAX) {
        let report = ApiKeyCommand::ReportUse { member: app.member, ids: ids.to_vec() };
        events += app.command(Meta::default(), Command::ApiKey(report)).await?.events.len();
    }
    Ok(events)
}

/// Deletes keys that expired long before `now_ms`. Returns their number.
pub async fn sweep(app: &App, now_ms: u64) -> Result<usize, Problem> {
    let state = app.log.head().state.clone();
    let is_past_retention = |key: &ApiKey| key.expires_ms.saturating_add(RETENTION_MS) < now_ms;
    let expired: Vec<_> = state
        .api_keys
        .values()
        .filter(|key| is_past_retention(key))
        .take(SWEEP_BATCH_MAX)
        .cloned()
        .collect();
    for key in &expired {
        let delete = ApiKeyCommand::Delete { tenant: key.tenant, id: key.id };
        let meta =
            Meta { reason: "it expired more than 30 days ago".to_owned(), ..Meta::default() };
        match app.command(meta, Command::ApiKey(delete)).await {
            // Already deleted concurrently.
            Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
            done => drop(done?),
        }
    }
    Ok(expired.len())
}

/// Records key use and, on the leader, deletes old keys. Runs until dropped.
pub async fn run_maintenance(app: Arc<App>) {
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let mut done = report_uses(&app).await;
        if app.log.is_leader() {
            // Use the earlier of log time and the clock, as either may be ahead.
            let now_ms = app.log.head().time_ms.min(now_ms());
            done = done.and(sweep(&app, now_ms).await);
        }
        if let Err(problem) = done {
            tracing::debug!(code = problem.code, detail = %problem.detail, "API key maintenance failed; will retry");
        }
    }
}
