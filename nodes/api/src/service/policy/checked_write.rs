//! Runs the policy's tests for [`App::write`], as each command's [`AccessEffect`] requires. An edit
//! must not add a failure, neither at once nor after the rollback of a pending change.

use crate::base::analysis_pool::{Edit, EditTurn, Lane};
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::{App, Caller};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::change::access_effect::{AccessEffect, AffectsAccess as _};
use cvlan_core::change::states_after_rollback;
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::policy::analysis::budget::check_budget;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check_change};
use cvlan_core::policy::{EDITED, PolicyCommand};
use cvlan_core::{Command, CommandEnvelope, Meta, Rejection, Rules, State};
use cvlan_raft::{CommandResponse, Head};
use std::sync::Arc;

/// Maximum number of test runs for one request while rules, groups and tags are edited
/// concurrently.
pub const RUNS_MAX: usize = 20;
/// Maximum number of tenants in which the log detects an edit during one command's tests. Each adds a
/// level of nesting to the command. Further tenants are tested without that detection.
const NESTED_TENANTS_MAX: usize = 16;

/// A further check of a change set. It gets the state on which the tests run, and the result of the change.
pub(in crate::service) type Guard =
    Arc<dyn Fn(&Head<State>, &State) -> Result<(), Problem> + Send + Sync>;

/// Writes a command, unless it adds a test failure or exceeds the analysis budget.
pub(in crate::service) async fn write(
    app: &App,
    caller: &Caller,
    command: Command,
    guard: Option<Guard>,
) -> Result<CommandResponse<Rules>, Problem> {
    let mut runs = 1;
    loop {
        let head = app.log.head();
        let effect = command.access_effect(&head.state);
        if let AccessEffect::Confirmation(tenant) = effect {
            Box::pin(check_confirmation(app, caller, tenant, command.clone())).await?;
        }
        if tenants_to_test(&head.state, effect).is_empty() {
            return submit(app, caller, command).await;
        }

        match Box::pin(test_and_submit(app, caller, command.clone(), guard.clone(), runs - 1)).await
        {
            Err(problem) if problem.code == EDITED && runs < RUNS_MAX => runs += 1,
            done => return done,
        }
    }
}

/// Like [`write`], for a job of the leader. That job repeats the command after a concurrent edit.
pub(in crate::service) async fn write_as_system(
    app: &App,
    tenant: TenantId,
    meta: Meta,
    command: Command,
) -> Result<CommandResponse<Rules>, Problem> {
    let head = app.log.head();
    if tenants_to_test(&head.state, command.access_effect(&head.state)).is_empty() {
        return app.command(meta, command).await;
    }

    let _turn = begin_edit(app, tenant, Edit::Resources, 0).await?;
    let head = app.log.head();
    let tested = head.seq;
    let envelope = CommandEnvelope { meta: meta.clone(), command: command.clone() };
    let checked = app.analyses.run(tenant, Lane::Write, move || -> Result<(), Problem> {
        Ok(check(&head, &App::dry_run_envelope(&head, &envelope)?.state, tenant)?)
    });
    checked.await??;
    app.command(
        meta,
        Command::Policy(PolicyCommand::Tested { tenant, tested, command: Box::new(command) }),
    )
    .await
}

/// Private, so that no service can write for a caller without the tests.
async fn submit(
    app: &App,
    caller: &Caller,
    command: Command,
) -> Result<CommandResponse<Rules>, Problem> {
    let response = app.command(App::meta(caller)?, caller.timer.wrap(command)).await?;
    caller.timer.record(&response.events);
    Ok(response)
}

fn tenants_to_test(state: &State, effect: AccessEffect) -> Vec<TenantId> {
    match effect {
        AccessEffect::Nodes(tenants) => {
            tenants.into_iter().filter(|tenant| has_tests(state, *tenant)).collect()
        }
        AccessEffect::Routes(tenant) => {
            let policy = state.tenants.get(&tenant).and_then(|tenant| tenant.policy.as_ref());
            let uses_addresses = policy.is_some_and(|policy| policy.uses_addresses());
            Vec::from_iter((uses_addresses || has_tests(state, tenant)).then_some(tenant))
        }
        AccessEffect::ChangeSet(tenant) => vec![tenant],
        AccessEffect::Unchanged
        | AccessEffect::Exempt
        | AccessEffect::Tested
        | AccessEffect::Confirmation(_) => Vec::new(),
    }
}

fn has_tests(state: &State, tenant: TenantId) -> bool {
    state.tenants.get(&tenant).and_then(|tenant| tenant.policy.as_ref()).is_some_and(|policy| {
        let rollback = policy.pending.as_ref().map(|pending| &pending.before);
        !policy.tests.is_empty() || rollback.is_some_and(|policy| !policy.tests.is_empty())
    })
}

/// For a dry run: rejects an edit that results in `after` if [`App::write`] would reject it.
pub async fn check_dry_run(
    app: &App,
    before: Arc<Head<State>>,
    after: State,
    tenant: TenantId,
) -> Result<(), Problem> {
    Ok(app.analyses.run(tenant, Lane::DryRun, move || check(&before, &after, tenant)).await??)
}

/// Rejects an edit of the rules that would fail a test after the rollback of another resource.
pub(super) async fn check_against_rollbacks(
    app: &App,
    head: Arc<Head<State>>,
    caller: &Caller,
    (tenant, lane): (TenantId, Lane),
    command: &PolicyCommand,
) -> Result<(), Problem> {
    let mut changes = head.state.tenants.get(&tenant).into_iter().flat_map(|t| &t.pending_changes);
    if changes.all(|change| change.items().is_empty()) {
        return Ok(());
    }
    check_command(
        app,
        (tenant, lane),
        head,
        caller,
        Command::Policy(command.clone()),
        move |before, after| check_rollbacks(before, after, tenant),
    )
    .await
}

/// Rejects a confirmation after which the remaining timers would add a test failure. Each edit was tested with the rollbacks
/// in the order of their deadlines, which covers every combination of two changes, but not of three.
async fn check_confirmation(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    command: Command,
) -> Result<(), Problem> {
    // A lagging follower may not know the change yet, and a rejection here is final.
    let head = app.newest_head().await?;
    let count = head.state.tenants.get(&tenant).map_or(0, |it| it.pending_changes.len());
    if count < 3 || !has_tests(&head.state, tenant) {
        return Ok(());
    }
    let check = move |before: &Head<State>, after: &State| {
        let now_ms = present_ms(before.time_ms, now_ms());
        let adds_failure = |from: &State, to: &State| {
            compare([from, to], tenant, |a, b| check_change(a, b, now_ms))
        };
        let original = states_after_rollback([&before.state; 2], tenant, now_ms).last();
        let Some([original, _]) = original else { return Ok(()) };
        // A failure that the pending changes repaired may return with their rollback.
        let checked =
            states_after_rollback([after; 2], tenant, now_ms).try_for_each(|[state, _]| {
                adds_failure(&original, &state).or_else(|_| adds_failure(after, &state))
            });
        checked.map_err(after_rollback)
    };
    check_command(app, (tenant, Lane::Write), head, caller, command, check).await
}

/// Checks a command's result in the analysis pool. A rejection of the command itself is final, because
/// the log might accept it in a later state, untested.
async fn check_command<E: Into<Problem>>(
    app: &App,
    (tenant, lane): (TenantId, Lane),
    head: Arc<Head<State>>,
    caller: &Caller,
    command: Command,
    check: impl FnOnce(&Head<State>, &State) -> Result<(), E> + Send + 'static,
) -> Result<(), Problem> {
    let caller = caller.clone();
    let checked = app.analyses.run(tenant, lane, move || {
        let after = App::dry_run_head(&head, &caller, command)?;
        check(&head, &after.state).map_err(Into::<Problem>::into)
    });
    checked.await?
}

/// Waits for the tenant's turn to edit. Checks the quorum first, or queued edits would time out one after another.
pub(super) async fn begin_edit(
    app: &App,
    tenant: TenantId,
    edit: Edit,
    earlier_runs: usize,
) -> Result<EditTurn, Problem> {
    app.newest_head().await?;
    app.analyses.begin_edit(tenant, edit, earlier_runs).await
}

/// A command for several tenants waits in the cluster's lane.
fn lane_owner(state: &State, command: &Command) -> TenantId {
    let tenants = tenants_to_test(state, command.access_effect(state));
    if let [tenant] = *tenants { tenant } else { TenantId::default() }
}

async fn test_and_submit(
    app: &App,
    caller: &Caller,
    mut command: Command,
    guard: Option<Guard>,
    earlier_runs: usize,
) -> Result<CommandResponse<Rules>, Problem> {
    let lane_owner = lane_owner(&app.log.head().state, &command);
    let edit = match command.access_effect(&app.log.head().state) {
        AccessEffect::ChangeSet(_) => Edit::ChangeSet,
        _ => Edit::Resources,
    };
    let _turn = begin_edit(app, lane_owner, edit, earlier_runs).await?;

    let head = app.newest_head().await?;
    let tested = head.seq;
    let tenants = tenants_to_test(&head.state, command.access_effect(&head.state));

    // The request names no tenant, so its error has to.
    let is_cluster_wide = matches!(command, Command::Vrouter(_));
    let checked_tenants = tenants.clone();
    let check_all = move |before: &Head<State>, after: &State| {
        checked_tenants.into_iter().try_for_each(|tenant| match check(before, after, tenant) {
            Err(rejection) if is_cluster_wide => Err(name_tenant(rejection, after, tenant)),
            result => result,
        })?;
        guard.map_or(Ok(()), |guard| guard(before, after))
    };
    check_command(app, (lane_owner, Lane::Write), head, caller, command.clone(), check_all).await?;

    for tenant in tenants.into_iter().take(NESTED_TENANTS_MAX) {
        command =
            Command::Policy(PolicyCommand::Tested { tenant, tested, command: Box::new(command) });
    }
    submit(app, caller, command).await
}

fn name_tenant(rejection: Rejection, state: &State, tenant: TenantId) -> Rejection {
    let Some(tenant) = state.tenants.get(&tenant) else { return rejection };
    let detail = format!("tenant {}: {rejection}", tenant.record.slug);
    Rejection { detail, location: None, ..rejection }
}

/// Calls `check` with the tenant and its policy in both states.
fn compare(
    states: [&State; 2],
    tenant: TenantId,
    check: impl FnOnce(PolicySnapshot<'_>, PolicySnapshot<'_>) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let [before, after] = states.map(|state| state.tenants.get(&tenant));
    let (before, after) = before.zip(after).ok_or_else(tenant_unknown)?;
    check(
        PolicySnapshot { tenant: before, policy: &before.policy() },
        PolicySnapshot { tenant: after, policy: &after.policy() },
    )
}

fn check(before: &Head<State>, after: &State, tenant: TenantId) -> Result<(), Rejection> {
    let now_ms = present_ms(before.time_ms, now_ms());
    compare([&before.state, after], tenant, |before, after| {
        let routes_matter =
            after.policy.uses_addresses() && !before.tenant.routes.ptr_eq(&after.tenant.routes);
        let rules_differ = before.policy.revision != after.policy.revision;
        if routes_matter || rules_differ || !after.policy.tests.is_empty() {
            check_budget(before, after, now_ms)?;
        }
        check_change(before, after, now_ms)
    })?;
    check_rollbacks(before, after, tenant)
}

/// A rollback is never rejected, so the state that it leads to has to pass its tests at all times.
fn check_rollbacks(before: &Head<State>, after: &State, tenant: TenantId) -> Result<(), Rejection> {
    if !has_tests(after, tenant) {
        return Ok(());
    }
    let now_ms = present_ms(before.time_ms, now_ms());
    let checked = states_after_rollback([&before.state, after], tenant, now_ms).try_for_each(
        |[before, after]| {
            compare([&before, &after], tenant, |before, after| check_change(before, after, now_ms))
        },
    );
    checked.map_err(after_rollback)
}

fn after_rollback(rejection: Rejection) -> Rejection {
    let detail = format!(
        "another change is awaiting confirmation, so confirm it first; if it were rolled \
             back, {rejection}"
    );
    // The test may belong to the earlier policy, not to the request.
    Rejection { detail, location: None, ..rejection }
}
