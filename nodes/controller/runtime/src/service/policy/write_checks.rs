//! Runs the policy's tests on the result of a command. An edit must not add a failure, neither at once nor after the rollback of a
//! pending change.

use crate::base::analysis_pool::{Edit, EditTurn, Lane};
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::{App, Caller};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::change::states_after_rollback;
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::policy::PolicyCommand;
use cvlan_core::policy::analysis::budget::check_budget;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check_change};
use cvlan_core::{Command, Rejection, State};
use cvlan_raft::Head;
use std::sync::Arc;

pub(in crate::service) fn has_tests(state: &State, tenant: TenantId) -> bool {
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

/// Rejects an edit of the rules that would fail a test after the rollback of another change.
pub async fn check_against_rollbacks(
    app: &App,
    head: Arc<Head<State>>,
    caller: &Caller,
    (tenant, lane): (TenantId, Lane),
    command: &PolicyCommand,
) -> Result<(), Problem> {
    if head.state.tenants.get(&tenant).is_none_or(|it| it.pending_changes.is_empty()) {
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
pub(in crate::service) async fn check_confirmation(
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
pub(in crate::service) async fn check_command<E: Into<Problem>>(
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
pub async fn begin_edit(
    app: &App,
    tenant: TenantId,
    edit: Edit,
    earlier_runs: usize,
) -> Result<EditTurn, Problem> {
    app.newest_head().await?;
    app.analyses.begin_edit(tenant, edit, earlier_runs).await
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

pub fn check(before: &Head<State>, after: &State, tenant: TenantId) -> Result<(), Rejection> {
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
        "this change depends on another that is awaiting confirmation, so confirm that change \
         first; if it were rolled back, {rejection}"
    );
    // The test may belong to the earlier policy, not to the request.
    Rejection { detail, location: None, ..rejection }
}
