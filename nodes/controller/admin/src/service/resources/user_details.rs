//! The groups and the last login of users: adds them to a list, and records logins in the log.

use cvlan_core::id::UserId;
use cvlan_core::rules::{LEVEL_9, timestamp};
use cvlan_core::state::TenantState;
use cvlan_core::user::{REPORTED_LOGINS_MAX, UserCommand};
use cvlan_core::{Command, Meta, State};
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use cvlan_runtime::service::app::read_time::ReadTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub(in crate::service) fn add_groups(tenant: &TenantState, users: &mut [v1::User]) {
    let mut by_user: BTreeMap<UserId, Vec<String>> =
        users.iter().map(|it| (UserId::of(&it.id), Vec::new())).collect();
    for group in tenant.groups.values() {
        for user in &group.users {
            by_user.entry(*user).and_modify(|names| names.push(group.name.to_string()));
        }
    }

    for user in users {
        let mut names = by_user.remove(&UserId::of(&user.id)).unwrap_or_default();
        names.sort();
        user.groups = Some(names.into());
    }
}

pub(in crate::service) fn add_last_logins(
    app: &App,
    state: &State,
    time: ReadTime,
    users: &mut [v1::User],
) {
    for user in users {
        let id = UserId::of(&user.id);
        let recorded_ms = state.users.get(&id).map(|it| it.last_login_ms);
        let local_ms = time.is_present().then(|| app.security.auth.recent_logins.last_ms(id));
        user.last_login_at = recorded_ms.max(local_ms).filter(|at_ms| *at_ms > 0).map(timestamp);
    }
}

/// Writes the logins at this controller to the log. Returns the number of events.
pub async fn report_logins(app: &App) -> Result<usize, Problem> {
    let head = app.log.head();
    if head.feature_level < LEVEL_9 {
        return Ok(0);
    }

    // A tenant reads the commands of its own events, so no command spans two tenants.
    let tenant_of = |login: &(UserId, u64)| head.state.users.get(&login.0).map(|it| it.tenant);
    let mut logins = app.security.auth.recent_logins.unrecorded(&head.state);
    logins.sort_by_key(tenant_of);
    let by_tenant = logins.chunk_by(|a, b| tenant_of(a) == tenant_of(b));
    let reports: Vec<Vec<_>> =
        by_tenant.flat_map(|it| it.chunks(REPORTED_LOGINS_MAX)).map(Vec::from).collect();

    let mut events = 0;
    for logins in reports {
        let report = Command::User(UserCommand::ReportLogins { logins });
        events += app.command(Meta::default(), report).await?.events.len();
    }
    Ok(events)
}

/// Runs until dropped.
pub async fn run_login_reports(app: Arc<App>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        if let Err(problem) = report_logins(&app).await {
            tracing::debug!(code = problem.code, detail = %problem.detail, "cannot record logins; will retry");
        }
    }
}
