//! Checks a change set against the policy, reports its effect on access, and writes it.

use crate::service::history::change::access::{AccessLimits, compare};
use crate::service::history::past::head_at;
use crate::service::planning::planning_context;
use crate::service::policy::traffic::{ReplayRequest, ReplayedChange};
use crate::service::policy::unreached_by_change;
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::id::{Checkpoint, TenantId};
use cvlan_core::machine::{Context, StateMachine, present_ms};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::settings::{Action, Plan, ResourceKind, SettingNames, diff};
use cvlan_core::state::ledger::EntryKind;
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, Rejection, Rules, State};
use cvlan_describe::certificate_notes::certificate_notes;
use cvlan_describe::range_notes::range_notes;
use cvlan_proto::{Message, v1};
use cvlan_raft::{Head, Limits};
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::app::rollback_timer::RollbackTimer;
use cvlan_runtime::service::app::write::guarded_write;
use cvlan_runtime::service::policy::write_checks;
use cvlan_runtime::service::{App, Caller, Output};
use http::StatusCode;
use std::sync::Arc;

/// Upper bound for an event's framing in a log entry.
const EVENT_OVERHEAD_BYTES: usize = 8;

pub struct Proposal {
    pub tenant: TenantId,
    /// The state that `plan` was computed from: see [`planning_head`].
    pub base: Arc<Head<State>>,
    pub plan: Plan,
    pub origin: Origin,
    /// A dry run checks everything except the caller's permission to write.
    pub dry_run: bool,
    pub max_lost: Option<u64>,
    pub max_gained: Option<u64>,
    /// Applies only to a dry run.
    pub replay: Option<ReplayRequest>,
}

/// The state to plan against: that of `planned_at` if it is given, otherwise the newest.
///
/// A plan reveals the state that it is based on. A caller who may not read the past therefore always gets
/// the newest state, or `change_conflict` if the tenant's settings have changed since `planned_at`.
pub async fn planning_head(
    app: &App,
    caller: &Caller,
    planned_at: &str,
) -> Result<Arc<Head<State>>, Problem> {
    if planned_at.is_empty() {
        return app.newest_head().await;
    }
    let planned: Checkpoint = planned_at.parse().map_err(|error| {
        Problem::invalid("checkpoint_invalid", format!("plannedAt is invalid: {error}"))
    })?;
    let newest = app.newest_head().await?;
    if planned.epoch != newest.epoch {
        let detail = "this plan is from another cluster, or from before a restore; plan again";
        return Err(Problem::new(StatusCode::CONFLICT, "epoch_other", detail));
    }
    if planned.seq > newest.seq {
        let detail =
            format!("plannedAt names event {}, which does not exist; plan again", planned.seq);
        return Err(Problem::invalid("checkpoint_beyond", detail));
    }
    if planned.seq == newest.seq {
        return Ok(newest);
    }
    let tenant = caller.session.tenant();
    let past = head_at(app, tenant, planned.seq).await?;
    if caller.has_permission(Permission::AuditRead, tenant) {
        return Ok(past);
    }
    let unchanged = spawn_blocking(move || {
        has_same_settings(&past.state, &newest.state, tenant).then_some(newest)
    });
    unchanged.await.map_err(Problem::internal)?.ok_or_else(|| {
        let detail = "the tenant's settings have changed since this plan; plan again";
        Problem::new(StatusCode::CONFLICT, "change_conflict", detail)
    })
}

/// Ignores what cannot alter a network plan: users and API keys.
fn has_same_settings(past: &State, now: &State, tenant: TenantId) -> bool {
    let is_irrelevant = |change: &v1::ResourceChange| {
        ResourceKind::parse(&change.kind).is_some_and(ResourceKind::is_account)
    };
    past.tenants.contains_key(&tenant) && diff(past, now, tenant).iter().all(is_irrelevant)
}

/// Applies the proposal to the newest state.
pub async fn commit(
    app: &App,
    caller: &Caller,
    proposal: Proposal,
) -> Result<Output<v1::ChangePlan>, Problem> {
    let Proposal {
        tenant,
        base,
        plan: Plan { items, notes, mut basis },
        origin,
        dry_run,
        max_lost,
        max_gained,
        replay,
    } = proposal;
    // A timer needs something to roll back: a change, or a file's repetition of a revocation.
    let revocations = [EntryKind::Disabled, EntryKind::Demoted].map(EntryKind::as_str);
    let revokes = |it: &v1::LedgerReference| revocations.contains(&&*it.kind) && it.seq == 0;
    basis.acknowledged.take_if(|it| {
        items.is_empty() && caller.timer.within_s.is_some() && !it.items.iter().any(revokes)
    });
    let acknowledges = basis.acknowledged.is_some();
    if caller.if_revision.is_some() {
        let detail = "a change set has no revision; omit If-Match, and use plannedAt instead";
        return Err(Rejection::stale("revision_mismatch", detail).into());
    }
    let head = app.newest_head().await?;
    if items.iter().any(edits_group_users) {
        permit(&head.state, &caller.actor(), Permission::UsersRead, tenant)?;
    }
    let rehearsal = Rehearsal {
        context: planning_context(app, &head),
        meta: App::meta(caller)?,
        timer: caller.timer.clone(),
        shows_users: caller.has_permission(Permission::UsersRead, tenant),
        head: head.clone(),
        base,
        tenant,
        origin,
        dry_run,
    };
    let rehearse = move || rehearsal.run(v1::ChangeSet { items, basis: Some(basis) });
    let (command, after, mut body) =
        app.analyses.run(tenant, Lane::of_change(dry_run), rehearse).await??;
    body.notes.extend(notes);
    if body.changes.is_empty() && (dry_run || !acknowledges) {
        return Ok(Output::read(&head, body));
    }
    let limits = AccessLimits { max_lost, max_gained };
    if let Some(access) = &body.access {
        limits.check(access)?;
    }
    if dry_run {
        let change = replayed_change(&head, &after, tenant);
        write_checks::check_dry_run(app, head.clone(), after, tenant).await?;
        if let (Some(replay), Some(access), Some(change)) = (replay, &mut body.access, change) {
            replay.add_to(access, app, change).await?;
        }
        return Ok(Output::read(&head, body));
    }
    app.require_level(LEVEL_8)?;
    let guards = Vec::from_iter(limits.guard(tenant, &head.state));
    let response = Box::pin(guarded_write(app, caller, command, guards)).await?;
    body.first_seq = response.events.first().map_or(0, |event| event.seq);
    body.last_seq = response.events.last().map_or(0, |event| event.seq);
    if let Some((access, warning)) =
        body.access.as_mut().zip(unreached_by_change(app, &head.state, tenant).await)
    {
        let earlier = Vec::from(access.warnings.take().unwrap_or_default());
        access.warnings = Some([earlier, vec![warning]].concat().into());
    }
    Ok(app.written(&response, body))
}

fn replayed_change(head: &Head<State>, after: &State, tenant: TenantId) -> Option<ReplayedChange> {
    Some(ReplayedChange {
        before: head.state.tenants.get(&tenant)?.clone(),
        after: after.tenants.get(&tenant)?.clone(),
        now_ms: present_ms(head.time_ms, now_ms()),
    })
}

/// As on the routes of groups, only a caller who may list users adds or removes them.
fn edits_group_users(item: &v1::ResourceChange) -> bool {
    item.kind == ResourceKind::Group.as_str()
        && item.action != Action::Delete.as_str()
        && item.fields.iter().any(|field| field.field == "users")
}

/// Runs a change set on a copy of the newest state.
struct Rehearsal {
    head: Arc<Head<State>>,
    base: Arc<Head<State>>,
    context: Context,
    meta: Meta,
    timer: RollbackTimer,
    tenant: TenantId,
    origin: Origin,
    dry_run: bool,
    shows_users: bool,
}

impl Rehearsal {
    /// Returns the command without its timer, the state after it, and the response with its notes about ranges and certificates.
    fn run(self, set: v1::ChangeSet) -> Result<(Command, State, v1::ChangePlan), Problem> {
        let Self { head, base, context, meta, timer, tenant, origin, dry_run, shows_users } = self;

        let command = Command::Change(ChangeCommand::Apply { tenant, origin, set: set.clone() });
        let mut envelope = CommandEnvelope { meta, command: timer.wrap(command.clone()) };
        let events = match Rules::decide(&head.state, &context, &envelope) {
            Err(rejection) if dry_run && rejection.code == "forbidden" => {
                (envelope.meta.actor, envelope.meta.idempotency) = (Actor::System, None);
                Rules::decide(&head.state, &context, &envelope)?
            }
            decided => decided?,
        };
        check_size(&set, &events)?;
        let mut after = head.state.clone();
        events.iter().for_each(|event| Rules::apply(&mut after, event));

        let states = [&after, &head.state, &base.state];
        let names = SettingNames { states: &states, tenant, shows_users };
        let now_ms = present_ms(head.time_ms, context.clock_ms);
        let access = match set.items.is_empty() {
            true => None,
            false => Some(compare((&head.state, now_ms), (&after, now_ms), tenant, shows_users)?),
        };
        let mut notes = range_notes(&head.state, &after, tenant, now_ms);
        notes.extend(certificate_notes(&head.state, &after, tenant));
        let body = v1::ChangePlan {
            notes,
            planned_at: base.checkpoint().to_string(),
            changes: set.items.iter().map(|item| names.display(item)).collect(),
            access,
            ..Default::default()
        };
        Ok((command, after, body))
    }
}

/// The events have to fit into one log entry, and the command into one request to the leader.
fn check_size(set: &v1::ChangeSet, events: &[v1::Event]) -> Result<(), Problem> {
    let written = events.iter().map(|event| event.encoded_len() + EVENT_OVERHEAD_BYTES).sum();
    // Forwarding allows twice this limit, so a set within it always reaches the leader.
    let (bytes, limit) = (set.encoded_len().max(written), Limits::default().command_bytes);
    if bytes <= limit {
        return Ok(());
    }
    let detail = format!(
        "this change of {} resources needs {} KiB, and the limit is {} KiB; split it, \
         or shorten the reason, which every event repeats",
        set.items.len(),
        bytes.div_ceil(1024),
        limit >> 10
    );
    Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail))
}

/// Who gains and who loses access between two states of a tenant.
pub async fn compare_access(
    app: &App,
    caller: &Caller,
    before: Arc<Head<State>>,
    after: Arc<Head<State>>,
    tenant: TenantId,
) -> Result<v1::PolicyPreview, Problem> {
    let shows_users = caller.has_permission(Permission::UsersRead, tenant);
    let compared = app.analyses.run(tenant, Lane::Preview, move || {
        compare((&before.state, before.time_ms), (&after.state, after.time_ms), tenant, shows_users)
    });
    compared.await?
}
