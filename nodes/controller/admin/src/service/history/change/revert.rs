//! `POST tenants/{t}/revert`: undoes a command, or restores a resource or a tenant to a moment.

use crate::service::call::{Call, Reply};
use crate::service::history::change::commit::{Proposal, commit, planning_head};
use crate::service::history::change::ledger::with_complete_ledger;
use crate::service::history::change::revert_target::Target;
use crate::service::history::past::{head_at, resolve_moment};
use crate::service::planning::{plan_problem, planning_context, shows_users};
use crate::service::replay;
use cvlan_core::auth::access::{Permission, permit, tenant_unknown};
use cvlan_core::change::Origin;
use cvlan_core::id::{Seq, TenantId, UserId};
use cvlan_core::machine::StateMachine;
use cvlan_core::moment::Moment;
use cvlan_core::rules::{kind_of, tenant_of, timestamp};
use cvlan_core::settings::{
    Intent, Lookup, ResourceKind, RevertScope, diff, diff_events, plan_revert,
};
use cvlan_core::{Rules, State};
use cvlan_describe::document::check_revert;
use cvlan_operations as op;
use cvlan_proto::v1::{self, Event, ResourceChange, event::Body, user_event};
use cvlan_raft::Head;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::app::rollback_timer::StartedTimer;
use cvlan_runtime::service::{App, Caller};
use http::StatusCode;
use std::ops::Range;
use std::sync::Arc;

/// Number of events per read.
const BATCH: usize = 512;
const ZONE_STAYS: &str = "a revert does not change the tenant's public DNS zone; a superadmin runs `cvlanctl tenant zone set` or `unset`";

/// The changes that a request asks for, before conflicts with the current state are considered.
struct Requested {
    base: Arc<Head<State>>,
    changes: Vec<ResourceChange>,
    /// The changes lead to the state after this event.
    since: Seq,
    /// The events whose revocations the request names.
    named: Range<u64>,
    scope: RevertScope,
    origin: Origin,
    reverts: Option<v1::ChangeOrigin>,
    to: Option<v1::Moment>,
    /// What the changes omit.
    notes: Vec<v1::ChangeNote>,
}

/// Plans the revert, and applies it unless the request is a dry run.
pub async fn revert(
    Call { cx, body: request, .. }: Call<op::ChangeRevert>,
) -> Reply<v1::ChangePlan> {
    let app = &cx.app;
    let caller = cx.caller()?;
    let tenant = cx.tenant_id();
    if !request.dry_run {
        permit(&app.log.head().state, &caller.actor(), Permission::NetworkWrite, tenant)?;
    }
    check_request(&request).map_err(|detail| Problem::invalid("revert_invalid", detail))?;
    let intent = Intent::parse(request.undo_revocations.clone())
        .map_err(|detail| Problem::invalid("revert_invalid", detail))?;
    let Requested { base, changes, since, named, scope, origin, reverts, to, notes } =
        match request.event {
            0 => changes_to_moment(app, caller, tenant, &request).await?,
            _ => changes_of_command(app, caller, tenant, &request).await?,
        };

    let context = planning_context(app, &base);
    let intent =
        Intent { events: named, shows_authors: shows_users(app, caller, tenant), ..intent };
    let now = with_complete_ledger(app, caller.session.tenant(), &base, tenant, since).await?;
    let overwrite = request.overwrite.clone();
    let is_checked = request.event == 0 && !names_resource(&request);
    let planned = spawn_blocking(move || {
        let plan = plan_revert(&now, &context, tenant, changes, scope, &intent)?;
        if is_checked {
            let lookup = Lookup::new(&now, tenant)?;
            check_revert(lookup, &plan.items, since, &overwrite, intent.shows_authors)
                .map_err(plan_problem)?;
        }
        Ok::<_, Problem>(plan)
    });
    let mut plan = planned.await.map_err(Problem::internal)??;
    plan.notes.extend(notes);

    let v1::RevertRequest { dry_run, max_lost, max_gained, .. } = request;
    let output = commit(
        app,
        caller,
        Proposal { tenant, base, plan, origin, dry_run, max_lost, max_gained, replay: None },
    )
    .await?;
    Ok(output.map(|plan| v1::ChangePlan { reverts, to, ..plan }))
}

/// The request asks for that resource's earlier settings, whichever access they give. The policy has many resources.
fn names_resource(request: &v1::RevertRequest) -> bool {
    !request.kind.is_empty() && request.kind != ResourceKind::Policy.as_str()
}

fn check_request(request: &v1::RevertRequest) -> Result<(), &'static str> {
    let v1::RevertRequest { event, to, kind, name, force, prune, planned_at, .. } = request;
    let is_age = matches!(to.parse(), Ok(Moment::Age(_) | Moment::Now));
    if (*event == 0) == to.is_empty() {
        Err("specify either `event`, to revert a command, or `to`, to restore a moment")
    } else if *event != 0 && (*prune || !kind.is_empty() || !name.is_empty()) {
        Err("`kind`, `name` and `prune` need `to`; a command is always reverted as a whole")
    } else if *event == 0 && *force {
        Err("`force` needs `event`; a revert to a moment always overwrites later changes")
    } else if request.overwrite.is_some() && (*event != 0 || names_resource(request)) {
        Err("`overwrite` applies only to a revert of the tenant or the policy to a moment")
    } else if kind.is_empty() && !name.is_empty() {
        Err("`name` needs `kind`, such as node or group")
    } else if is_age && !planned_at.is_empty() {
        Err("a relative time such as 2h has moved on since the plan was made; set `to` to the \
             plan's `to.seq`")
    } else {
        Ok(())
    }
}

async fn changes_of_command(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: &v1::RevertRequest,
) -> Result<Requested, Problem> {
    let base = planning_head(app, caller, &request.planned_at).await?;
    let seq = Seq(request.event);
    let not_found = || {
        let detail =
            format!("this tenant has no event {seq}; `cvlanctl history` lists its changes");
        Problem::not_found("event_not_found", detail)
    };
    let event = if seq <= base.seq { read_event(app, seq).await? } else { None };
    let event = event.filter(|event| tenant_of(event) == tenant).ok_or_else(not_found)?;
    let first = first_of_command(app, &event).await?;
    let events = replay::all(app, first).await?.body;
    check_not_pending(&app.log.head().state, tenant, first, &events)?;
    let named = first.0..first.0 + events.len() as u64;
    let before = head_at(app, caller.session.tenant(), Seq(first.0.saturating_sub(1))).await?;
    let notes = Vec::from_iter(replacement_note(&before.state, &events));
    let compared = spawn_blocking(move || {
        let mut after = before.state.clone();
        events.iter().for_each(|event| Rules::apply(&mut after, event));
        let had_tenant = before.state.tenants.contains_key(&tenant);
        had_tenant.then(|| diff_events(&after, &before.state, tenant, &events))
    });
    let changes = compared.await.map_err(Problem::internal)?.ok_or_else(|| {
        let detail =
            format!("event {seq} created the tenant; use `cvlanctl tenant delete` instead");
        Problem::new(StatusCode::CONFLICT, "nothing_to_revert", detail)
    })?;
    if matches!(kind_of(&event), ("tenant", "zone_set" | "zone_removed")) {
        return Err(Problem::new(StatusCode::CONFLICT, "nothing_to_revert", ZONE_STAYS));
    }
    if changes.is_empty() {
        let detail = format!(
            "event {seq} changed no setting, so there is nothing to revert; `cvlanctl history` \
             lists the changes"
        );
        return Err(Problem::new(StatusCode::CONFLICT, "nothing_to_revert", detail));
    }

    Ok(Requested {
        base,
        changes,
        since: Seq(first.0.saturating_sub(1)),
        named,
        scope: RevertScope::Command { force: request.force },
        origin: Origin::RevertCommand(first),
        reverts: Some(v1::ChangeOrigin { seq: first.0, ..origin_of(&event) }),
        to: None,
        notes,
    })
}

/// `user link --replace` deletes a duplicate and gives its address to a user. An address is no setting, so the diff lacks it.
fn replacement_note(before: &State, events: &[Event]) -> Option<v1::ChangeNote> {
    use user_event::Kind;
    let mut kinds = events.iter().filter_map(|event| match &event.body {
        Some(Body::User(v1::UserEvent { kind })) => kind.as_ref(),
        _ => None,
    });
    let (Kind::Deleted(_), Kind::Linked(linked)) = (kinds.next()?, kinds.next()?) else {
        return None;
    };
    let name = before.users.get(&UserId::of(&linked.user_id))?.name.to_string();
    let detail = format!(
        "the user keeps the deleted duplicate's address, so no sync creates the duplicate again; \
         to separate them, run `cvlanctl user link {name} --provider PROVIDER --external-name \
         FORMER-ADDRESS`, with --subject if `cvlanctl user get` shows a subject"
    );
    Some(v1::ChangeNote {
        kind: "user".to_owned(),
        id: linked.user_id.clone(),
        name,
        code: "not_restorable".to_owned(),
        detail,
        ..Default::default()
    })
}

/// A revert would leave the rollback timer running.
fn check_not_pending(
    state: &State,
    tenant: TenantId,
    first: Seq,
    events: &[Event],
) -> Result<(), Problem> {
    let tenant = state.tenants.get(&tenant).ok_or_else(tenant_unknown)?;
    let policy = tenant.policy();
    // A change of the rules may have joined an earlier one, and then has that one's id.
    let id = StartedTimer::from_events(events).map_or(first.0, |timer| timer.change_id);
    let command = if tenant.pending_change(id).is_some() {
        format!("change rollback {id}")
    } else if policy.pending.is_some()
        && tenant.pending_rules_change().is_none()
        && events.iter().any(|it| it.seq == policy.revision.0)
    {
        "policy rollback".to_owned()
    } else {
        return Ok(());
    };
    let detail =
        format!("change {first} is awaiting confirmation; roll it back with `cvlanctl {command}`");
    Err(Problem::new(StatusCode::CONFLICT, "revert_of_pending_change", detail))
}

async fn changes_to_moment(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: &v1::RevertRequest,
) -> Result<Requested, Problem> {
    let target = Target::parse(&request.kind, &request.name)?;
    let reader = caller.session.tenant();
    let seq = resolve_moment(app, reader, "to", &request.to).await?;
    let base = planning_head(app, caller, &request.planned_at).await?;
    if seq > base.seq {
        let detail = format!("event {seq} is later than `plannedAt`; plan again");
        return Err(Problem::invalid("revert_invalid", detail));
    }
    let then = head_at(app, reader, seq).await?;
    if !then.state.tenants.contains_key(&tenant) {
        let detail = format!(
            "the tenant did not exist yet at {:?}; choose a later moment from `cvlanctl history`",
            request.to
        );
        return Err(Problem::invalid("revert_invalid", detail));
    }
    let (now, time_ms, prune) = (base.clone(), then.time_ms, request.prune);
    let scope = match target {
        Some(_) => RevertScope::Resource { prune },
        None => RevertScope::Tenant { prune },
    };
    let notes =
        Vec::from_iter(zone_note(&then.state, &base.state, tenant).filter(|_| target.is_none()));
    let compared = spawn_blocking(move || {
        let all = diff(&now.state, &then.state, tenant);
        match target {
            Some(target) => target.select(all, [&then.state, &now.state], tenant),
            None => Ok(all),
        }
    });
    let changes = compared.await.map_err(Problem::internal)??;

    Ok(Requested {
        base,
        changes,
        since: seq,
        named: 0..0,
        scope,
        origin: Origin::RevertTo(seq),
        reverts: None,
        to: Some(v1::Moment { seq: seq.0, time: Some(timestamp(time_ms)) }),
        notes,
    })
}

fn zone_note(then: &State, now: &State, tenant: TenantId) -> Option<v1::ChangeNote> {
    let [then, now] = [then, now].map(|state| {
        let zone = state.tenants.get(&tenant)?.zone.as_ref()?;
        Some((&zone.name, &zone.name_servers))
    });
    let (name, _) = now.or(then).filter(|_| then != now)?;
    Some(v1::ChangeNote {
        kind: "zone".to_owned(),
        name: name.to_string(),
        code: "not_restorable".to_owned(),
        detail: ZONE_STAYS.to_owned(),
        ..Default::default()
    })
}

pub(super) fn origin_of(event: &Event) -> v1::ChangeOrigin {
    let (actor, reason) = (event.actor.clone(), event.reason.clone());
    v1::ChangeOrigin { seq: event.seq, time: event.time, actor, reason }
}

pub(super) async fn read_event(app: &App, seq: Seq) -> Result<Option<Event>, Problem> {
    let page = app.log.history(seq, 1).await?;
    page.first().map(|(_, bytes)| Rules::decode(bytes).map_err(Problem::internal)).transpose()
}

/// A command's events are adjacent in one log entry, so the search starts at that entry.
async fn first_of_command(app: &App, event: &Event) -> Result<Seq, Problem> {
    let entry = app.log.entries_from(Seq(event.seq), 1).await?;
    let mut from = entry.first().map_or(Seq(event.seq), |entry| entry.first_seq);
    while from.0 < event.seq {
        let page = app.log.history(from, BATCH).await?;
        let Some((last, _)) = page.last() else { break };
        for (seq, bytes) in &page {
            if Rules::same_command(&Rules::decode(bytes).map_err(Problem::internal)?, event) {
                return Ok(*seq);
            }
        }
        from = Seq(last.0 + 1);
    }
    Ok(Seq(event.seq))
}
