//! API keys. This is the only place where their secrets are generated and returned.
//!
//! ```text
//!  a request with a key ─► ApiKeyUses ─► once a day and key: ApiKeysUsed, in the log ─► "last used", at every member
//! ```

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use cvlan_core::api_key::{
    ApiKey, ApiKeyCommand, REPORTED_MAX, api_key_encode, api_key_unknown, secret_hash,
};
use cvlan_core::id::{ApiKeyId, TenantId};
use cvlan_core::rules::LEVEL_9;
use cvlan_core::rules::{LEVEL_7, timestamp};
use cvlan_core::{Command, Meta, State};
use cvlan_describe::provisioning_warning::unreplaced_keys;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::{bytes, uuid_sorted};
use cvlan_runtime::service::App;
use cvlan_runtime::service::app::read_time::ReadTime;
use cvlan_runtime::service::sinks::webhook::url_key::with_api_key;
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
pub async fn list(Call { cx, .. }: Call<op::ApiKeyList>) -> Reply<v1::ApiKeyList> {
    let list_params = &cx.list_request();
    let (tenant, query) = (cx.tenant_id(), list_params.query(None)?);
    let mut page = cx.app.page(list_params, move |views| views.api_keys(tenant, &query)).await?;
    let head = list_params.head(&cx.app);
    for item in &mut page.body.items {
        if let Some(key) = head.state.api_keys.get(ApiKeyId::of(&item.id)) {
            *item = key_to_proto(&cx.app, &head.state, list_params.time, key);
        }
    }
    Ok(page.map(|p| v1::ApiKeyList { items: p.items, next_cursor: p.next_cursor }))
}

/// Converts a key to its API form, adding its creator and any use not yet recorded in the log.
pub(in crate::service) fn key_to_proto(
    app: &App,
    state: &State,
    time: ReadTime,
    key: &ApiKey,
) -> v1::ApiKey {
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

impl Collection for v1::ApiKey {
    type Id = ApiKeyId;
    type Delete = op::ApiKeyDelete;

    fn find(cx: &CallContext, name: &str) -> Result<ApiKeyId, Problem> {
        Ok(cx.head.state.api_keys.find(cx.tenant_id(), name).ok_or_else(api_key_unknown)?.id)
    }

    fn render(source: Source<'_>, id: ApiKeyId) -> Result<Rendered<Self>, Problem> {
        let key = source.state.api_keys.get(id).ok_or_else(api_key_unknown)?;
        let body = key_to_proto(source.app, source.context, source.time, key);
        Ok(Rendered { body, revision: key.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: ApiKeyId) -> Command {
        Command::ApiKey(ApiKeyCommand::Delete { tenant, id })
    }
}

/// Creates a key and returns it with its secret.
pub async fn create(
    Call { cx, body, .. }: Call<op::ApiKeyCreate>,
) -> Reply<v1::ApiKeyCreateResponse> {
    cx.app.require_level(LEVEL_7)?;
    let v1::ApiKeyCreateRequest { name, role, expires_in_seconds, scopes } = body;
    let lifetime_s = if expires_in_seconds == 0 { DEFAULT_LIFETIME_S } else { expires_in_seconds };
    let (id, secret) = (ApiKeyId(uuid_sorted(now_ms())), bytes::<32>());
    let command = ApiKeyCommand::Create {
        tenant: cx.tenant_id(),
        id,
        name,
        role,
        secret_hash: secret_hash(&secret),
        life_ms: lifetime_s.saturating_mul(1000),
    };
    let command = match scopes {
        Some(scopes) => {
            cx.app.require_level(LEVEL_9)?;
            ApiKeyCommand::Scoped { scopes: scopes.into(), create: command.into() }
        }
        None => command,
    };
    let key = cx.write_resource(id, Command::ApiKey(command)).await?;
    Ok(key.map(|key| v1::ApiKeyCreateResponse {
        api_key: Some(key),
        secret: api_key_encode(&secret),
        shown_once: false,
    }))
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

/// Deletes keys that expired long before `now_ms`. Returns their number. The key of a webhook stays, because its
/// deletion would pause that webhook. So does a key that a warning about provisioning depends on.
pub async fn sweep(app: &App, now_ms: u64) -> Result<usize, Problem> {
    let state = app.log.head().state.clone();
    let is_past_retention = |key: &ApiKey| key.expires_ms.saturating_add(RETENTION_MS) < now_ms;
    let mut expired: Vec<_> =
        state.api_keys.values().filter(|key| is_past_retention(key)).cloned().collect();
    for webhook in state.webhooks.values() {
        if expired.iter().any(|key| key.tenant.is_nil() || key.tenant == webhook.tenant) {
            let url_key = with_api_key(app, webhook).await?.url_key();
            expired.retain(|key| Some(key.id) != url_key);
        }
    }
    for unreplaced in unreplaced_keys(&state, now_ms) {
        expired.retain(|key| key.id != unreplaced.id);
    }
    expired.truncate(SWEEP_BATCH_MAX);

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
