//! Rejects a request for what a pending change has already done. It would succeed without an event, and the timer would
//! then undo it.
//!
//! The request runs again on the state after the rollback. What it would change there is what the timer takes from it.

use super::pending::{scratch_context, state_after_timer};
use crate::event::Fact;
use crate::id::TenantId;
use crate::machine::Context;
use crate::meta::{Actor, Meta};
use crate::nouns::Command;
use crate::nouns::policy::PolicyCommand;
use crate::rejection::Rejection;
use crate::settings::{ResourceKind, Scratch, diff_events};
use crate::state::State;
use cvlan_proto::v1::{FieldChange, ResourceChange};
use std::collections::{BTreeMap, BTreeSet};

/// `facts` are the result of the command.
pub(crate) fn check_command(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    command: &Command,
    facts: &[Fact],
) -> Result<(), Rejection> {
    if let Command::Policy(PolicyCommand::Tested { command, .. }) = command {
        return check_command(state, ctx, meta, command, facts);
    }
    let has_timers =
        |id: &TenantId| state.tenants.get(id).is_some_and(|it| !it.pending_changes.is_empty());
    let is_caller = matches!(meta.actor, Actor::User(..) | Actor::ApiKey(..));
    let Some(tenant) = command.updated_tenant().filter(|id| is_caller && has_timers(id)) else {
        return Ok(());
    };

    let mut after = Scratch::new(state, ctx, meta);
    after.record(facts.to_vec());
    check_outlasts_timers(&after.state, &after.context, tenant, facts.is_empty(), |rolled_back| {
        let mut again = Scratch::new(rolled_back, &scratch_context(ctx.present_ms()), meta);
        let events = again.record(again.decide(command).unwrap_or_default());
        diff_events(rolled_back, &again.state, tenant, &events)
    })
}

/// `repeat` returns what the request would change in another state. `is_idle` is true if it changes nothing in this one.
pub fn check_outlasts_timers(
    state: &State,
    ctx: &Context,
    tenant: TenantId,
    is_idle: bool,
    repeat: impl Fn(&State) -> Vec<ResourceChange>,
) -> Result<(), Rejection> {
    let changes = state.tenants.get(&tenant).into_iter().flat_map(|it| &it.pending_changes);
    for change in changes.filter(|it| !it.items().is_empty()) {
        let rollback: BTreeMap<_, _> =
            change.items().iter().map(|it| ((&it.kind, &it.id), it)).collect();
        let repeated = repeat(&state_after_timer(state, ctx, tenant, change));
        let is_undone = |again: &&ResourceChange| {
            let mut fields =
                rollback.get(&(&again.kind, &again.id)).into_iter().flat_map(|it| &it.fields);
            let is_incidental = |field| {
                ResourceKind::parse(&again.kind).is_some_and(|it| it.field(field).is_incidental)
            };
            fields.any(|back| {
                !is_incidental(&back.field)
                    && again.fields.iter().any(|it| is_inverse(back, it, is_idle))
            })
        };
        if let Some(ResourceChange { kind, name, .. }) = repeated.iter().find(is_undone) {
            let detail = format!(
                "change {0} already made the same edit to {kind} {name}, and awaits \
                 confirmation, so its rollback would undo your request too. First run \
                 `cvlanctl change confirm {0}` or `cvlanctl change rollback {0}`",
                change.id
            );
            return Err(Rejection::conflict("pending_change_blocked", detail));
        }
    }
    Ok(())
}

/// A request that replaces a list repeats its other members, so an addition counts only if the request is idle.
fn is_inverse(rollback: &FieldChange, again: &FieldChange, is_idle: bool) -> bool {
    let overlaps =
        |a: &[String], b: &[String]| !BTreeSet::from_iter(a).is_disjoint(&BTreeSet::from_iter(b));
    rollback.field == again.field
        && match rollback.is_set {
            true => {
                overlaps(&rollback.after, &again.before)
                    || is_idle && overlaps(&rollback.before, &again.after)
            }
            false => rollback.before == again.after,
        }
}
