//! Changes that await confirmation: lists, confirms and rolls them back, and runs their timers.

use crate::service::call::{Call, CallContext, Reply};
use cvlan_core::auth::access::{Permission, tenant_unknown};
use cvlan_core::change::{ChangeCommand, PendingChange, changes_of, pending_change_unknown};
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::rules::{LEVEL_8, timestamp};
use cvlan_core::settings::{ResourceKind, SettingNames};
use cvlan_core::state::TenantState;
use cvlan_core::{Command, Meta, State};
use cvlan_operations as op;
use cvlan_proto::v1::{self, change_event::Kind, event::Body};
use cvlan_raft::Head;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::{App, Caller, Output};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Interval at which the leader checks for changes that are due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The reason in the events of a rollback by the timer.
pub const NOT_CONFIRMED: &str = "not confirmed in time";

/// A reader who may not list users sees neither changes of accounts nor other users' names and reasons.
fn describe(
    state: &State,
    tenant: TenantId,
    change: &PendingChange,
    reader: &Caller,
) -> v1::PendingChange {
    let shows_users = reader.has_permission(Permission::UsersRead, tenant);
    let is_own =
        change.actor.as_ref().is_some_and(|actor| actor.id == reader.actor().to_proto().id);
    let shows_author = shows_users || is_own;
    let is_shown = |item: &&v1::ResourceChange| {
        let kind = ResourceKind::parse(&item.kind);
        shows_users || !matches!(kind, Some(ResourceKind::User | ResourceKind::ApiKey))
    };
    let names = SettingNames { states: &[state], tenant, shows_users };
    let changes = changes_of(state, tenant, change);
    v1::PendingChange {
        id: change.id,
        created_at: Some(timestamp(change.created_ms)),
        confirm_by: Some(timestamp(change.confirm_by_ms)),
        actor: change.actor.clone().filter(|_| shows_author),
        reason: if shows_author { change.reason.clone() } else { String::new() },
        changes: changes.iter().filter(is_shown).map(|item| names.display(item)).collect(),
        state: "pending".to_owned(),
        notes: Vec::new(),
    }
}

/// Describes all pending changes or the one with this id, on a blocking thread.
async fn describe_all(
    caller: &Caller,
    head: &Arc<Head<State>>,
    tenant: TenantId,
    id: Option<u64>,
) -> Result<Vec<v1::PendingChange>, Problem> {
    let current = head.state.tenants.get(&tenant).ok_or_else(tenant_unknown)?.clone();
    let (head, reader) = (head.clone(), caller.clone());
    let described = spawn_blocking(move || {
        let changes = current.pending_changes.iter().filter(|it| id.is_none_or(|id| it.id == id));
        changes.map(|change| describe(&head.state, tenant, change, &reader)).collect()
    });
    described.await.map_err(Problem::internal)
}

pub async fn list(Call { cx, .. }: Call<op::PendingChangeList>) -> Reply<v1::PendingChangeList> {
    let tenant = cx.tenant_id();
    let items = describe_all(cx.caller()?, &cx.head, tenant, None).await?;
    let total = Some(items.len() as u64);
    Ok(Output { total, ..cx.read(v1::PendingChangeList { items }) })
}

/// Makes a pending change permanent.
pub async fn confirm(
    Call { cx, path, .. }: Call<op::PendingChangeConfirm>,
) -> Reply<v1::PendingChange> {
    resolve(&cx, &path.change, |tenant, id| ChangeCommand::Confirm { tenant, id }).await
}

/// Rolls a pending change back without waiting for its timer.
pub async fn roll_back(
    Call { cx, path, .. }: Call<op::PendingChangeRollBack>,
) -> Reply<v1::PendingChange> {
    resolve(&cx, &path.change, |tenant, id| ChangeCommand::Rollback { tenant, id }).await
}

async fn resolve(
    cx: &CallContext,
    id: &str,
    command: fn(TenantId, u64) -> ChangeCommand,
) -> Reply<v1::PendingChange> {
    let (app, caller, tenant) = (&cx.app, cx.caller()?, cx.tenant_id());
    let id = id.parse().map_err(|_| pending_change_unknown())?;
    let pending = describe_all(caller, &cx.head, tenant, Some(id)).await?.pop();
    let pending = pending.ok_or_else(pending_change_unknown)?;
    app.require_level(LEVEL_8)?;
    let command = Command::Change(command(tenant, id));
    let response = app.write(caller, command).await?;
    Ok(app.written(&response, with_outcome(pending, &response.events)))
}

/// Fills in the id, the state and the notes from the events that ended a change.
pub fn with_outcome(change: v1::PendingChange, events: &[v1::Event]) -> v1::PendingChange {
    let (id, state, notes) = match events.first().and_then(|event| event.body.as_ref()) {
        Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::Confirmed(e)) })) => {
            (e.change_id, "confirmed", Vec::new())
        }
        Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::RolledBack(e)) })) => {
            (e.change_id, "rolled_back", e.notes.clone())
        }
        _ => return change,
    };
    v1::PendingChange { id, state: state.to_owned(), notes, ..change }
}

/// On the leader, rolls back the changes that were not confirmed in time. Runs until dropped.
pub async fn run_timers(app: Arc<App>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !app.log.is_leader() {
            continue;
        }
        for (tenant, count) in tenants_with_due_changes(&app.log.head()) {
            if let Err(Problem { code, detail, .. }) = expire(&app, tenant, count).await {
                tracing::warn!(
                    %tenant,
                    code,
                    %detail,
                    "failed to roll back a change that was not confirmed; it stays in effect \
                     while the controller retries"
                );
            }
        }
    }
}

/// Returns each tenant with its number of pending changes.
fn tenants_with_due_changes(head: &Head<State>) -> Vec<(TenantId, usize)> {
    let now_ms = present_ms(head.time_ms, now_ms());
    let is_due =
        |tenant: &&Arc<TenantState>| tenant.pending_changes.iter().any(|it| it.is_due(now_ms));
    let due = head.state.tenants.values().filter(is_due);
    due.map(|tenant| (tenant.record.id, tenant.pending_changes.len())).collect()
}

/// Rolls back up to `count` changes, with one command each.
async fn expire(app: &App, tenant: TenantId, count: usize) -> Result<(), Problem> {
    for _ in 0..count {
        let meta = Meta { reason: NOT_CONFIRMED.to_owned(), ..Meta::default() };
        let response = app.command(meta, Command::Change(ChangeCommand::Expire { tenant })).await?;
        if response.events.is_empty() {
            break;
        }
        let v1::PendingChange { id, notes, .. } =
            with_outcome(Default::default(), &response.events);
        app.metrics.changes_expired.fetch_add(1, Relaxed);
        tracing::warn!(%tenant, change = id, notes = notes.len(), "rolled back an unconfirmed change");
    }
    Ok(())
}
