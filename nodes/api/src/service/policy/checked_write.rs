//! Checks edits of groups, tags and routes, which may open or close connections, against the
//! tenant's policy tests. An edit must not add a failure.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::{App, Caller};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::id::TenantId;
use cvlan_core::machine::present_ms;
use cvlan_core::policy::budget::check_budget;
use cvlan_core::policy::check::{PolicySnapshot, check_change};
use cvlan_core::policy::{EDITED, PolicyCommand};
use cvlan_core::{Command, Rejection, Rules, State};
use cvlan_raft::{CommandResponse, Head};
use tokio::task::spawn_blocking;

/// Maximum number of test runs for one request while rules, groups and tags are edited
/// concurrently.
pub const RUNS_MAX: usize = 20;

/// Writes a user's edit of a group, tags or routes, unless it adds a test failure or exceeds the
/// analysis budget.
pub async fn write(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    command: Command,
) -> Result<CommandResponse<Rules>, Problem> {
    let mut runs = 1;
    let is_checked = |state: &State| {
        let policy = state.tenants.get(&tenant).and_then(|tenant| tenant.policy.as_ref());
        has_tests(state, tenant)
            || matches!(command, Command::Route(_) | Command::Site(_))
                && policy.is_some_and(|policy| policy.uses_addresses())
    };
    while is_checked(&app.log.head().state) {
        match tested(app, caller, tenant, &command).await {
            Err(problem) if problem.code == EDITED && runs < RUNS_MAX => runs += 1,
            done => return done,
        }
    }
    app.write(caller, command).await
}

fn has_tests(state: &State, tenant: TenantId) -> bool {
    state.tenants.get(&tenant).is_some_and(|tenant| {
        let policy = tenant.policy();
        let rollback = policy.pending.as_ref().map(|pending| &pending.before);
        !policy.tests.is_empty() || rollback.is_some_and(|policy| !policy.tests.is_empty())
    })
}

/// For a dry run: rejects an edit that results in `after` if [`write()`] would reject it because of
/// a test.
pub async fn check_dry_run(
    before: std::sync::Arc<Head<State>>,
    after: State,
    tenant: TenantId,
) -> Result<(), Problem> {
    if has_tests(&before.state, tenant) {
        spawn_blocking(move || check(&before, &after, tenant))
            .await
            .map_err(Problem::internal)??;
    }
    Ok(())
}

async fn tested(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    command: &Command,
) -> Result<CommandResponse<Rules>, Problem> {
    let head = app.newest_head().await?;
    let tested = head.seq;
    let Ok(after) = app.dry_run(&head, caller, command.clone()) else {
        // Let the log report the error.
        return app.write(caller, command.clone()).await;
    };
    spawn_blocking(move || check(&head, &after, tenant)).await.map_err(Problem::internal)??;
    let command = Box::new(command.clone());
    app.write(caller, Command::Policy(PolicyCommand::Tested { tenant, tested, command })).await
}

fn check(before: &Head<State>, after: &State, tenant: TenantId) -> Result<(), Rejection> {
    let now_ms = present_ms(before.time_ms, now_ms());
    let [before, after] = [&before.state, after].map(|state| state.tenants.get(&tenant));
    let (before, after) = before.zip(after).ok_or_else(tenant_unknown)?;
    let policies = (before.policy(), after.policy());
    let moment = PolicySnapshot { tenant: before, policy: &policies.0 };
    let changed = PolicySnapshot { tenant: after, policy: &policies.1 };
    check_budget(moment, changed, now_ms)?;
    check_change(moment, changed, now_ms)?;
    // A rollback is never rejected, so the policy that it restores has to pass its own tests at all
    // times.
    let Some(policy) = policies.0.pending.as_ref().map(|pending| &pending.before) else {
        return Ok(());
    };
    let [before, after] = [before, after].map(|tenant| PolicySnapshot { tenant, policy });
    check_change(before, after, now_ms).map_err(|rejection| {
        let detail = format!(
            "a change to the access rules is awaiting confirmation, so confirm it first; if it \
             were rolled back, {rejection}"
        );
        // The test belongs to the earlier policy, not to the request.
        Rejection { detail, location: None, ..rejection }
    })
}
