//! Rollouts: the API, and the leader's job that advances them.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Rendered, Source};
use crate::service::resources::node;
use cvlan_core::id::{RolloutId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::rollout::{Plan, RolloutCommand, check_node_count, rollout_unknown};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::{Command, Meta, Rejection, State};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::uuid_sorted;
use cvlan_runtime::service::App;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Newest first. `q` matches the id, the version or the state.
pub async fn list(Call { cx, .. }: Call<op::RolloutList>) -> Reply<v1::RolloutList> {
    let items = (cx.tenant()?.rollouts.iter().rev())
        .map(|rollout| rollout.summary(&cx.head.state, cx.tenant_id()))
        .filter(|it| [&it.id, &it.version, &it.state].iter().any(|it| it.contains(cx.search())));
    let page = cx.unpaged(items.collect())?;
    Ok(page.map(|items| v1::RolloutList { items, next_cursor: String::new() }))
}

pub fn render(source: Source<'_>, id: RolloutId) -> Result<Rendered<v1::Rollout>, Problem> {
    let rollout = source.tenant().and_then(|it| it.rollout(id)).ok_or_else(rollout_unknown)?;
    let tenant = source.tenant_in_context().ok_or_else(rollout_unknown)?;
    Ok(Rendered { body: rollout.to_proto(source.context, tenant), revision: rollout.revision.0 })
}

pub async fn get(Call { cx, path, .. }: Call<op::RolloutGet>) -> Reply<v1::Rollout> {
    let rollout = render(cx.source(&cx.head), RolloutId::of(&path.rollout))?;
    Ok(cx.read(rollout.body).revision(rollout.revision))
}

pub async fn create(
    Call { cx, body: mut request, .. }: Call<op::RolloutCreate>,
) -> Reply<v1::Rollout> {
    cx.app.require_level(LEVEL_8)?;
    check_node_count(request.nodes.len())?;
    let nodes = node::find_ids(cx.tenant()?, &std::mem::take(&mut request.nodes))?;
    request.version = packaged_version(&cx.app, &request.version).await?;
    let tenant = cx.tenant_id();
    let id = RolloutId(uuid_sorted(now_ms()));
    write(&cx, id, RolloutCommand::Create { tenant, id, nodes, request }).await
}

pub async fn cancel(Call { cx, path, .. }: Call<op::RolloutCancel>) -> Reply<v1::Rollout> {
    cx.app.require_level(LEVEL_8)?;
    let id = RolloutId::of(&path.rollout);
    write(&cx, id, RolloutCommand::Cancel { tenant: cx.tenant_id(), id }).await
}

async fn write(cx: &CallContext, id: RolloutId, command: RolloutCommand) -> Reply<v1::Rollout> {
    let response = cx.app.write(cx.caller()?, Command::Rollout(command)).await?;
    Ok(render(cx.source(&cx.app.log.head()), id)?.written(&cx.app, &response, id))
}

/// Machines download their package from a controller, so its version is the only possible target.
async fn packaged_version(app: &App, requested: &str) -> Result<String, Rejection> {
    let Ok(version) = tokio::fs::read_to_string(app.site.install.join("version")).await else {
        let detail = "the controller has no agent packages, because it was not installed from a .deb or \
             .rpm; upgrade the machines without a rollout";
        return Err(Rejection::conflict("no_packages", detail));
    };
    let version = version.trim();
    if !["", version].contains(&requested) {
        let detail = format!(
            "the controller has the packages of {version}, not of {requested:?}; upgrade the controller first"
        );
        return Err(Rejection::conflict("version_missing", detail));
    }
    Ok(version.to_owned())
}

/// Proposes the due moves of all rollouts while this controller is the leader.
pub async fn run_rollouts(app: Arc<App>) {
    // The term in which this controller leads, and since when.
    let mut leadership: Option<(u64, Instant)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !app.log.is_leader() {
            leadership = None;
            continue;
        }
        let term = app.log.status().term;
        leadership.take_if(|(known, _)| *known != term);
        let (_, since) = leadership.get_or_insert_with(|| (term, Instant::now()));
        let leading_ms = since.elapsed().as_millis() as u64;
        for (tenant, id) in due_rollouts(&app.log.head(), leading_ms) {
            let meta = Meta { reason: format!("rollout {id}"), ..Meta::default() };
            let advance = Command::Rollout(RolloutCommand::Advance { tenant, leading_ms });
            if let Err(Problem { code, detail, .. }) = app.command(meta, advance).await {
                tracing::warn!(
                    %tenant, rollout = %id, code, %detail,
                    "the rollout did not advance to its next step; retrying"
                );
            }
        }
    }
}

fn due_rollouts(head: &Head<State>, leading_ms: u64) -> Vec<(TenantId, RolloutId)> {
    let now_ms = present_ms(head.time_ms, now_ms());
    (head.state.tenants.values())
        .filter(|tenant| tenant.plan_rollout(now_ms, leading_ms) != Plan::Wait)
        .filter_map(|tenant| Some((tenant.record.id, tenant.running_rollout()?.id)))
        .collect()
}
