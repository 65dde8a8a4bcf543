//! Commit-confirm: starts a command's rollback timer, and confirms or rolls back the command.
//!
//! ```text
//!  command ─► its events ─► diff ─► rollback, tried on a copy ─► ChangePending, in the same log entry
//!                                                                  ├─ Confirm ─► ChangeConfirmed
//!                                                                  └─ Rollback, Expire ─► ChangeRolledBack, the nouns' events
//! ```
//! A rollback leaves a field that was changed again. The rules are the exception: they are restored
//! as a whole. Their author's edit with a timer joins the pending change, and `policy/carry_over.rs` keeps an edit without one.

use super::dependency::Footprint;
use super::repeat::is_repeat;
use super::rollback::{Rollback, refers_to_group};
use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::effects::{EventOrigin, TimerSupport};
use crate::event::{Fact, LEVEL_9, timestamp};
use crate::fold::envelopes;
use crate::id::{Epoch, GroupId, NodeId, RouteId, Seq, TenantId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::nouns::change::fact;
use crate::nouns::effects_of;
use crate::policy::rollback::{RULES_PENDING, confirm_rules, policy_fact};
use crate::rejection::Rejection;
use crate::settings::{
    Action, ResourceKind, Scratch, diff_events, is_revocation_field, redirects_traffic,
};
use crate::state::pending_change::{
    CONFIRM_WITHIN_MAX_S, PENDING_CHANGES_MAX, PendingChange, rules_marker,
};
use crate::state::{Reached, State, TenantState};
use cvlan_proto::v1::{self, ResourceChange, change_event::Kind, event::Body, policy_event};
use std::sync::Arc;

/// Maximum number of resources in one pending change. The rules do not count.
pub const PENDING_ITEMS_MAX: usize = 1_000;
/// Maximum size of a rollback's events. The log accepts 4 MiB per command; the rest is for notes.
const ROLLBACK_BYTES_MAX: usize = (4 << 20) - (256 << 10);

/// The rejection of a rollback timer for a request that cannot have one.
pub fn rollback_impossible(cause: &str) -> Rejection {
    let detail = format!("{cause}; nothing was changed, so repeat the request without the timer");
    Rejection::invalid("rollback_impossible", detail)
}

pub fn pending_change_unknown() -> Rejection {
    let detail = "no such change is awaiting confirmation; it may have been confirmed or rolled back \
         already, which `cvlanctl events` shows";
    Rejection::not_found("pending_change_not_found", detail)
}

pub fn check_confirm_within(seconds: u64) -> Result<(), Rejection> {
    if (1..=CONFIRM_WITHIN_MAX_S).contains(&seconds) {
        return Ok(());
    }
    let detail = format!(
        "the rollback timer is {seconds} seconds; choose 1 to {CONFIRM_WITHIN_MAX_S} (one day)"
    );
    Err(Rejection::invalid("confirm_within_invalid", detail))
}

/// The event that starts a timer. A change of the rules joins the one that is pending, and sets its deadline.
pub(super) fn pending_fact(
    tenant: &TenantState,
    ctx: &Context,
    confirm_by_ms: u64,
    (has_rules, items): (bool, Vec<ResourceChange>),
) -> Fact {
    let joined = tenant.pending_rules_change().filter(|_| has_rules);
    let pending = v1::ChangePending {
        change_id: joined.map_or(ctx.next_seq.0, |change| change.id),
        confirm_by: Some(timestamp(confirm_by_ms)),
        rollback: has_rules.then(rules_marker).into_iter().chain(items).collect(),
    };
    fact(tenant.record.id, Kind::Pending(pending))
}

/// Appends the event that starts a timer to the facts of a command.
pub(super) fn start_timer(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    mut facts: Vec<Fact>,
    within_s: u64,
) -> Result<Vec<Fact>, Rejection> {
    let Some(tenant) = facts.first().map(|first| first.tenant) else { return Ok(facts) };
    let is_one_tenant = facts.iter().all(|fact| fact.tenant == tenant);
    let before = state.tenants.get(&tenant).filter(|_| is_one_tenant).ok_or_else(|| {
        rollback_impossible("only a change within one existing tenant can be rolled back")
    })?;
    check_events(&facts)?;

    let (confirm_by_ms, mut has_rules) = (ctx.present_ms() + within_s * 1000, false);
    for fact in &mut facts {
        if let Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(change)) }) =
            &mut fact.body
        {
            (change.confirm_by, has_rules) = (Some(timestamp(confirm_by_ms)), true);
            change.outlasts_rollback = None;
        }
    }
    if has_rules {
        check_may_join(state, meta, before)?;
    }
    let only_repeats = facts.iter().all(|fact| is_repeat(state, fact));
    let mut after = Scratch::new(state, ctx, meta);
    let events = after.record(facts);
    let items = without_rules(diff_events(&after.state, state, tenant, &events));
    // Below level 11 a repeated revocation replaces the first, which no rollback would restore.
    if items.is_empty() && only_repeats {
        return Ok(Vec::new());
    }
    if items.is_empty() && !has_rules {
        return Err(rollback_impossible(
            "this request changes no setting that could be rolled back",
        ));
    }
    items.iter().try_for_each(|item| check_item(before, item))?;
    check_capacity(before, has_rules, items.len())?;
    let needs_trial = !items.is_empty();
    after.record(vec![pending_fact(before, ctx, confirm_by_ms, (has_rules, items))]);
    if needs_trial {
        try_rollback(state, &after, tenant, events)?;
    }
    Ok(after.into_facts())
}

fn without_rules(mut items: Vec<ResourceChange>) -> Vec<ResourceChange> {
    items.retain(|item| !ResourceKind::parse(&item.kind).is_some_and(ResourceKind::is_policy));
    items
}

/// Rejects events with an effect beyond the settings.
fn check_events(facts: &[Fact]) -> Result<(), Rejection> {
    let is_change_set = facts.first().is_some_and(|first| matches!(first.body, Body::Change(_)));
    let cause = |fact: &Fact| {
        let origin = EventOrigin { tenant: fact.tenant, is_system: false };
        match effects_of(origin, &fact.body).timer {
            TimerSupport::ByDiff => None,
            TimerSupport::InChangeSet(cause) => (!is_change_set).then_some(cause),
            TimerSupport::Never(cause) => Some(cause),
        }
    };
    facts.iter().find_map(cause).map_or(Ok(()), |cause| Err(rollback_impossible(cause)))
}

/// Rejects the deletion of a resource that has a secret, or that depends on a running agent.
fn check_item(before: &TenantState, item: &ResourceChange) -> Result<(), Rejection> {
    if item.action != Action::Create.as_str() {
        return Ok(());
    }
    let is_machine = || before.nodes.get(&NodeId::of(&item.id)).is_some_and(|it| it.has_client());
    let is_offered = || before.routes.get(&RouteId::of(&item.id)).is_some_and(|it| it.offered);
    let (resource, cause) = match ResourceKind::parse(&item.kind) {
        Some(ResourceKind::Node) if is_machine() => ("machine", "its agent would stop"),
        Some(ResourceKind::Route) if is_offered() => ("route", "its router advertises it"),
        Some(ResourceKind::Gateway) => ("the gateway of", "its key would be lost"),
        Some(ResourceKind::User) => ("user", "the password would be lost"),
        Some(ResourceKind::Site) => ("site", "its secret would be lost"),
        Some(ResourceKind::Token) => ("token", "a revocation is final"),
        Some(ResourceKind::ApiKey) => ("API key", "a revocation is final"),
        _ => return Ok(()),
    };
    let name = &item.name;
    Err(rollback_impossible(&format!("a rollback cannot restore {resource} {name}: {cause}")))
}

fn check_capacity(tenant: &TenantState, has_rules: bool, items: usize) -> Result<(), Rejection> {
    if items == 0 {
        return Ok(());
    }
    if items > PENDING_ITEMS_MAX {
        return Err(rollback_impossible(&format!(
            "the request changes {items} resources, and a rollback timer covers at most {PENDING_ITEMS_MAX}"
        )));
    }
    let joined = tenant.pending_rules_change().filter(|_| has_rules);
    if let Some(joined) = joined.filter(|change| !change.items().is_empty()) {
        let detail = format!(
            "change {} is awaiting confirmation, and edits both the access rules and other \
             resources; confirm it or roll it back first",
            joined.id
        );
        return Err(Rejection::conflict(RULES_PENDING, detail));
    }
    let count = tenant.pending_changes.iter().filter(|it| !it.items().is_empty()).count();
    if count < PENDING_CHANGES_MAX {
        return Ok(());
    }
    let detail = format!(
        "{count} changes are awaiting confirmation, which is the maximum; confirm or roll back one \
         that `cvlanctl change list` shows"
    );
    Err(Rejection::conflict("pending_changes_full", detail))
}

/// A pending change has one author, so that nobody else's edit is rolled back with it.
fn check_same_author(tenant: &TenantState, meta: &Meta) -> Result<(), Rejection> {
    let author = meta.actor.to_proto().id;
    let is_foreign = |it: &&PendingChange| it.actor.as_ref().is_some_and(|it| it.id != author);
    let Some(joined) = tenant.pending_rules_change().filter(is_foreign) else { return Ok(()) };
    let detail = format!(
        "change {} of another author edits the access rules, and is awaiting confirmation; \
         repeat your edit without a timer, or first confirm that change or roll it back",
        joined.id
    );
    Err(Rejection::conflict(RULES_PENDING, detail))
}

/// Checks that the rollback of the newest pending change leads to the settings of `before`.
fn try_rollback(
    before: &State,
    after: &Scratch,
    tenant: TenantId,
    mut events: Vec<v1::Event>,
) -> Result<(), Rejection> {
    let change = after.state.tenants.get(&tenant).and_then(|it| it.pending_changes.last());
    let change = change.ok_or_else(tenant_unknown)?;
    let Rollback { state, facts, notes } =
        Rollback::run(&after.state, &after.context, tenant, change, true);
    let rollback = envelopes(&after.state, &after.context, &after.meta, facts);
    if rollback.iter().map(cvlan_proto::Message::encoded_len).sum::<usize>() > ROLLBACK_BYTES_MAX {
        return Err(rollback_impossible("the rollback would be too large for one log entry"));
    }
    events.extend(rollback);
    let mut remaining = without_rules(diff_events(before, &state, tenant, &events));
    // A revocation returns with the rollback's event.
    remaining.retain(|item| !item.fields.iter().all(is_revocation_field));
    let Some(ResourceChange { kind, name, .. }) = remaining.first() else { return Ok(()) };
    let cause = notes.first().map(|note| format!(": {}", note.detail)).unwrap_or_default();
    Err(rollback_impossible(&format!("a rollback would not restore {kind} {name} exactly{cause}")))
}

/// The state after the timer of one change has expired.
pub(super) fn state_after_timer(
    state: &State,
    ctx: &Context,
    tenant: TenantId,
    change: &PendingChange,
) -> State {
    Rollback::run(state, ctx, tenant, change, true).state
}

/// An edit that joins the pending change of the rules sets its deadline, so it needs that change's permissions.
pub(super) fn check_may_join(
    state: &State,
    meta: &Meta,
    tenant: &TenantState,
) -> Result<(), Rejection> {
    let joined = tenant.pending_rules_change();
    joined.map_or(Ok(()), |joined| check_permissions(state, meta, tenant.record.id, joined))?;
    check_same_author(tenant, meta)
}

/// The newest later change that has to be rolled back before this one.
fn find_dependent<'t>(
    tenant: &'t TenantState,
    change: &PendingChange,
) -> Option<&'t PendingChange> {
    let footprint = Footprint::of(change.items());
    let deletes_group_in_use = || {
        let is_deletion = |item: &&ResourceChange| item.action == Action::Delete.as_str();
        let groups = change.items().iter().filter(|item| item.kind == ResourceKind::Group.as_str());
        groups.filter(is_deletion).any(|it| refers_to_group(&tenant.policy(), GroupId::of(&it.id)))
    };
    let others = tenant.pending_changes.iter().rev().map(|other| &**other);
    let mut later = others.take_while(|other| other.id != change.id);
    let dependent = later.find(|later| footprint.overlaps(&Footprint::of(later.items())));
    // The rules may have joined an earlier change, which then has no other items.
    let is_later = |rules: &&PendingChange| {
        let position = |id| tenant.pending_changes.iter().position(|it| it.id == id);
        position(rules.id) > position(change.id) || rules.items().is_empty()
    };
    let rules = tenant.pending_rules_change().filter(is_later);
    dependent.or_else(|| rules.filter(|_| deletes_group_in_use()))
}

/// Confirming or rolling back needs the permissions that the change itself needs.
fn check_permissions(
    state: &State,
    meta: &Meta,
    tenant: TenantId,
    change: &PendingChange,
) -> Result<(), Rejection> {
    change.rollback.iter().try_for_each(|item| {
        let edits_users = item.action != Action::Create.as_str()
            && item.fields.iter().any(|field| field.field == "users");
        let is_gateway = |id: &String| {
            let node = state.node_find(NodeId::of(id));
            node.is_some_and(|(_, node)| node.reached == Reached::AsGateway)
        };
        let routes_via_gateway =
            || item.fields.iter().any(|it| it.field == "via" && it.before.iter().any(is_gateway));
        let permission = match ResourceKind::parse(&item.kind) {
            Some(ResourceKind::Route) if routes_via_gateway() => Permission::ClusterWrite,
            _ if redirects_traffic(item) => Permission::DnsRedirect,
            Some(ResourceKind::Group) if edits_users => Permission::UsersRead,
            Some(kind) => kind.resource().permission,
            None => Permission::ClusterWrite,
        };
        permit(state, &meta.actor, permission, tenant)
    })
}

/// How a user ends a pending change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resolution {
    Confirm,
    Rollback,
}

pub(super) fn resolve_change(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    (tenant, id): (TenantId, u64),
    resolution: Resolution,
) -> Result<Vec<Fact>, Rejection> {
    permit(state, &meta.actor, Permission::NetworkWrite, tenant)?;
    let current = state.tenants.get(&tenant).ok_or_else(tenant_unknown)?;
    let change = current.pending_change(id).ok_or_else(pending_change_unknown)?;
    check_permissions(state, meta, tenant, change)?;
    if resolution == Resolution::Confirm {
        let rules = confirm_rules(&current.policy()).filter(|_| change.has_rules());
        let confirmed = fact(tenant, Kind::Confirmed(v1::ChangeConfirmed { change_id: id }));
        return Ok([confirmed]
            .into_iter()
            .chain(rules.map(|it| policy_fact(tenant, it)))
            .collect());
    }
    if let Some(later) = find_dependent(current, change) {
        let detail = format!(
            "change {} builds on change {id} and is awaiting confirmation; roll it back or confirm \
             it first",
            later.id
        );
        return Err(Rejection::conflict("pending_change_blocked", detail));
    }
    Ok(Rollback::run(state, ctx, tenant, change, false).facts)
}

/// Rolls back one change: the oldest that is due, or before it one that builds on it. One change per
/// command keeps the events within a log entry.
pub(super) fn expire_change(state: &State, ctx: &Context, tenant: TenantId) -> Vec<Fact> {
    let Some(current) = state.tenants.get(&tenant) else { return Vec::new() };
    let due = current.pending_changes.iter().find(|change| change.is_due(ctx.present_ms()));
    let chain = std::iter::successors(due.map(|due| &**due), |it| find_dependent(current, it));
    let next = chain.take(current.pending_changes.len()).last();
    next.map(|next| Rollback::run_timer(state, ctx, tenant, next).facts).unwrap_or_default()
}

/// A context for commands that run only on a copy. Its events follow all real ones.
pub(super) fn scratch_context(now_ms: u64) -> Context {
    Context {
        epoch: Epoch([0; 16]),
        next_seq: Seq(1 << 62),
        time_ms: now_ms,
        clock_ms: now_ms,
        level: LEVEL_9,
        supported_level: LEVEL_9,
    }
}

/// The states before and after an edit, as they would be after a rollback. There is one pair for
/// each change that was pending before the edit, and one for each state as their timers expire in turn.
pub fn states_after_rollback<'s>(
    states: [&'s State; 2],
    tenant: TenantId,
    now_ms: u64,
) -> impl Iterator<Item = [State; 2]> + 's {
    let [before, _] = states;
    let current = before.tenants.get(&tenant);
    let mut changes = current.map(|it| it.pending_changes.clone()).unwrap_or_default();
    if current
        .is_some_and(|it| it.policy().pending.is_some() && it.pending_rules_change().is_none())
    {
        // A timer from below feature level 8.
        let row = v1::SavedChange { rollback: vec![rules_marker()], ..Default::default() };
        changes.insert(0, Arc::new(PendingChange::from_row(row)));
    }
    let mut cases: Vec<_> = changes.iter().map(|change| vec![change.clone()]).collect();
    let mut by_deadline: Vec<_> = changes.iter().map(|it| (it.confirm_by_ms, it.id)).collect();
    by_deadline.sort_unstable();
    cases.extend(by_deadline.into_iter().skip(1).map(|last| {
        changes.iter().filter(|it| (it.confirm_by_ms, it.id) <= last).cloned().collect::<Vec<_>>()
    }));
    cases.into_iter().map(move |changes| {
        states.map(|state| {
            let (mut state, mut ctx) = (state.clone(), scratch_context(now_ms));
            for change in changes.iter().rev() {
                // The edit may have joined this change.
                let joined = state.tenants.get(&tenant).and_then(|it| it.pending_change(change.id));
                let rollback = Rollback::run(&state, &ctx, tenant, joined.unwrap_or(change), true);
                ctx.next_seq = Seq(ctx.next_seq.0 + rollback.facts.len() as u64);
                state = rollback.state;
            }
            state
        })
    })
}

/// What a pending change did, with ids: the inverse of its rollback.
pub fn changes_of(state: &State, tenant: TenantId, change: &PendingChange) -> Vec<ResourceChange> {
    let invert = |item: &ResourceChange| {
        let action = match Action::parse(&item.action) {
            Some(Action::Create) => Action::Delete,
            Some(Action::Delete) => Action::Create,
            Some(Action::Update) | None => Action::Update,
        };
        let mut item = ResourceChange { action: action.as_str().to_owned(), ..item.clone() };
        item.fields.iter_mut().for_each(|it| std::mem::swap(&mut it.before, &mut it.after));
        item
    };
    let mut changes: Vec<_> = change.items().iter().map(invert).collect();
    let policy = state.tenants.get(&tenant).filter(|_| change.has_rules()).map(|it| it.policy());
    if let Some(pending) = policy.as_ref().and_then(|policy| policy.pending.as_ref()) {
        let mut before = state.clone();
        if let Some(tenant) = before.tenant_mut(tenant) {
            tenant.policy = Some(Arc::new(pending.before.clone()));
        }
        let facts = vec![policy_fact(tenant, v1::PolicyChanged::default())];
        let events = envelopes(state, &scratch_context(0), &Meta::default(), facts);
        changes.extend(diff_events(&before, state, tenant, &events));
    }
    changes
}
