//! Refuses a plan that cannot keep both its own restrictions and those of commands.

use crate::service::history::past::{earliest_moment, head_at};
use cvlan_core::State;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::policy::analysis::merge::check_merge;
use cvlan_core::settings::{Doubt, Lookup, Merge, Surplus, check_later_target_removals};
use cvlan_raft::Head;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::app::write::Guard;
use cvlan_runtime::service::{App, Caller};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of past states that one check reads.
const STATES_MAX: usize = 100;

/// Reads the state before each edit, newest first. A surplus that none of them explains fails the plan, or is a doubt.
pub(super) async fn check_surpluses(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    mut open: Vec<Surplus>,
) -> Result<Vec<Doubt>, Problem> {
    if open.is_empty() {
        return Ok(Vec::new());
    }
    let (earliest, _) = earliest_moment(app).await?;
    let mut visited = BTreeSet::new();
    while visited.len() < STATES_MAX {
        let edits = open.iter().flat_map(|it| &it.edits).copied();
        let Some(edit) = edits.filter(|it| *it > earliest && !visited.contains(it)).max() else {
            break;
        };
        visited.insert(edit);

        let past = head_at(app, caller.session.tenant(), Seq(edit.0 - 1)).await?;
        let earlier = Lookup::new(&past.state, tenant)?;
        open.retain_mut(|it| !it.is_explained_before(edit, earlier));
    }
    open.iter().map(|it| Ok(it.conclude()?)).collect()
}

/// Reads the state before each edit, and compares the resulting access with both sides.
pub(super) async fn check_merged_access(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    lane: Lane,
    mut merge: Box<Merge>,
) -> Result<Option<Doubt>, Problem> {
    let (earliest, _) = earliest_moment(app).await?;
    for _ in 0..STATES_MAX {
        let Some(edit) = merge.next_edit().filter(|it| *it > earliest) else { break };
        let past = head_at(app, caller.session.tenant(), Seq(edit.0 - 1)).await?;
        let rewind = move || {
            merge.rewind(edit, Lookup::new(&past.state, tenant)?.tenant);
            Ok::<_, Problem>(merge)
        };
        merge = spawn_blocking(rewind).await.map_err(Problem::internal)??;
    }
    Ok(app.analyses.run(tenant, lane, move || check_merge(merge)).await??)
}

/// Covers the commands between a plan and its write, as while a prompt waits.
pub(super) fn later_edits_guard(planned: Arc<Head<State>>, tenant: TenantId) -> Guard {
    Arc::new(move |before: &Head<State>, after: &State| {
        let planned = Lookup::new(&planned.state, tenant)?.tenant;
        let current = Lookup::new(&before.state, tenant)?;
        let result = Lookup::new(after, tenant)?.tenant;
        check_later_target_removals(planned, current.tenant, result)?;
        let merge =
            Merge::of_later_edits(planned, current, result, present_ms(before.time_ms, now_ms()));
        // The planned state has every earlier version, so no doubt remains.
        merge.map(check_merge).transpose()?;
        Ok(())
    })
}
