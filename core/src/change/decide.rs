//! Decides any command: unwraps those that run other commands, and passes the rest to their nouns.

use super::pending::{
    Resolution, check_confirm_within, check_may_join, expire_change, pending_fact, resolve_change,
    start_timer,
};
use super::repeat::is_repeat;
use super::takeover;
use crate::auth::access::{Permission, permit};
use crate::event::{Fact, LEVEL_7, LEVEL_8, LEVEL_11, check_revision, timestamp_ms};
use crate::id::TenantId;
use crate::machine::Context;
use crate::meta::Meta;
use crate::noun::Noun as _;
use crate::nouns::change::{ChangeCommand, Origin, fact};
use crate::nouns::policy::{PolicyCommand, check_tested};
use crate::nouns::{Command, CommandEnvelope};
use crate::policy::rollback::{RULES_PENDING, confirm_rules, policy_fact, roll_back_rules};
use crate::policy::rule::Policy;
use crate::rejection::{Rejection, level_needed};
use crate::settings::{Lookup, OnConflict, Scratch, check_range_rules, execute};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{ResourceChange, event::Body};
use std::sync::Arc;

pub(crate) fn decide(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    command: &Command,
) -> Result<Vec<Fact>, Rejection> {
    match command {
        Command::Change(command) => decide_change(state, ctx, meta, command),
        Command::Policy(command) => decide_policy(state, ctx, meta, command),
        Command::Cvlan(cvlan) if let Some(tenant) = cvlan.changes_range_in() => {
            let mut scratch = Scratch::new(state, ctx, meta);
            scratch.record(command.decide(state, ctx, meta)?);
            check_ranges(state, &scratch, tenant, &[])?;
            Ok(scratch.into_facts())
        }
        _ => command.decide(state, ctx, meta),
    }
}

fn check_ranges(
    before: &State,
    after: &Scratch,
    tenant: TenantId,
    restored: &[ResourceChange],
) -> Result<(), Rejection> {
    let before = Lookup::new(before, tenant)?.tenant;
    check_range_rules(before, after.tenant(tenant)?, after.context.present_ms(), restored)
}

fn decide_change(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    command: &ChangeCommand,
) -> Result<Vec<Fact>, Rejection> {
    level_needed(ctx.level, LEVEL_8)?;
    match command {
        ChangeCommand::Apply { tenant, origin, set } => {
            permit(state, &meta.actor, Permission::NetworkWrite, *tenant)?;
            let acknowledged = set.basis.as_ref().and_then(|it| it.acknowledged.clone());
            if set.items.is_empty() && acknowledged.is_none() {
                return Ok(Vec::new());
            }

            let mut scratch = Scratch::new(state, ctx, meta);
            scratch
                .record(vec![fact(*tenant, origin.to_event(set.items.len() as u32, acknowledged))]);
            execute(&mut scratch, *tenant, &set.items, OnConflict::Reject)?;
            // Only the result counts, because a set writes its rules after its routes.
            scratch.tenant(*tenant)?.check_no_bypass_since(Lookup::new(state, *tenant)?.tenant)?;
            // The plan of a revert has checked the nodes that it only moves along.
            let restored = if *origin == Origin::Apply { &[][..] } else { &set.items };
            check_ranges(state, &scratch, *tenant, restored)?;
            Ok(scratch.into_facts())
        }
        ChangeCommand::Pending { within_s, command } => {
            check_confirm_within(*within_s)?;
            let facts = decide_with_timer(state, ctx, meta, command)?;
            start_timer(state, ctx, meta, facts, *within_s)
        }
        ChangeCommand::Confirm { tenant, id } => {
            resolve_change(state, ctx, meta, (*tenant, *id), Resolution::Confirm)
        }
        ChangeCommand::Rollback { tenant, id } => {
            resolve_change(state, ctx, meta, (*tenant, *id), Resolution::Rollback)
        }
        ChangeCommand::Expire { tenant } => Ok(expire_change(state, ctx, *tenant)),
        ChangeCommand::Takeover { tenant, network, password_hash } => {
            let mut scratch = Scratch::new(state, ctx, meta);
            takeover::execute(&mut scratch, *tenant, network, password_hash)?;
            Ok(scratch.into_facts())
        }
    }
}

/// The command has a timer, so it may edit rules that await confirmation.
fn decide_with_timer(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    command: &Command,
) -> Result<Vec<Fact>, Rejection> {
    match decide(state, ctx, meta, command) {
        Err(rejection) if rejection.code == RULES_PENDING => {}
        decided => return decided,
    }
    let mut confirmed = state.clone();
    let has_pending = |tenant: &&Arc<TenantState>| {
        tenant.policy.as_ref().is_some_and(|policy| policy.pending.is_some())
    };
    for tenant in state.tenants.values().filter(has_pending) {
        let policy = Policy { pending: None, ..Policy::clone(&tenant.policy()) };
        if let Some(tenant) = confirmed.tenant_mut(tenant.record.id) {
            tenant.policy = Some(Arc::new(policy));
        }
    }
    decide(&confirmed, ctx, meta, command)
}

fn decide_policy(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    command: &PolicyCommand,
) -> Result<Vec<Fact>, Rejection> {
    level_needed(ctx.level, LEVEL_7)?;
    let tenant = command.permitted_tenant(state, meta)?;
    match command {
        PolicyCommand::Change { change, .. } => {
            let mut facts = command.decide(state, ctx, meta)?;
            let Some(confirm_by) = &change.confirm_by else { return Ok(facts) };

            check_may_join(state, meta, tenant)?;
            if ctx.level >= LEVEL_8 {
                facts.push(pending_fact(tenant, ctx, timestamp_ms(confirm_by), (true, Vec::new())));
            }
            Ok(facts)
        }
        PolicyCommand::Tested { tested, command, .. } => {
            check_tested(&tenant.policy(), *tested)?;
            decide(state, ctx, meta, command)
        }
        PolicyCommand::Confirm { take_back, .. } => {
            let resolution = if *take_back { Resolution::Rollback } else { Resolution::Confirm };
            resolve_rules(state, ctx, meta, tenant, resolution)
        }
        PolicyCommand::Expire { .. } => command.decide(state, ctx, meta),
    }
}

/// Confirms or rolls back the pending change that contains the rules.
fn resolve_rules(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    tenant: &TenantState,
    resolution: Resolution,
) -> Result<Vec<Fact>, Rejection> {
    let (id, policy) = (tenant.record.id, tenant.policy());
    check_revision(meta, policy.revision)?;
    if let Some(change) = tenant.pending_rules_change() {
        let mut facts = resolve_change(state, ctx, meta, (id, change.id), resolution)?;
        // The first event of this command is about the policy, which its response shows.
        facts.sort_by_key(|fact| !matches!(fact.body, Body::Policy(_)));
        return Ok(facts);
    }
    let change = match resolution {
        Resolution::Confirm => confirm_rules(&policy),
        Resolution::Rollback => roll_back_rules(&policy, ctx.present_ms()),
    };
    Ok(vec![policy_fact(id, change.ok_or_else(nothing_to_confirm)?)])
}

fn nothing_to_confirm() -> Rejection {
    let detail = "no change to the access rules is awaiting confirmation; `cvlanctl policy show` shows \
         the rules";
    Rejection::conflict("policy_not_on_trial", detail)
}

/// Returns true if only level 11 records all that the command revokes.
pub fn needs_each_revocation(state: &State, context: &Context, envelope: &CommandEnvelope) -> bool {
    let mut raised = state.clone();
    Arc::make_mut(&mut raised.system).feature_level = LEVEL_11;
    let context = Context { level: LEVEL_11, ..*context };
    let facts = decide(&raised, &context, &envelope.meta, &envelope.command).unwrap_or_default();
    facts.iter().any(|fact| is_repeat(state, fact))
}
