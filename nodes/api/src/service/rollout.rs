//! Rollouts: the API, and the leader's job that advances them.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::list::Params;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output, node};
use cvlan_core::id::{RolloutId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::rollout::{Plan, RolloutCommand, check_node_count, rollout_unknown};
use cvlan_core::rules::LEVEL_8;
use cvlan_core::state::TenantState;
use cvlan_core::{Command, Meta, Rejection, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Newest first. `q` matches the id, the version or the state.
pub fn list(
    head: &Head<State>,
    tenant: &TenantState,
    params: &Params,
) -> Result<Output<v1::RolloutList>, Problem> {
    let q = params.get("q").unwrap_or_default();
    let mut items: Vec<_> = (tenant.rollouts.iter().rev())
        .map(|rollout| rollout.summary(&head.state, tenant.record.id))
        .filter(|item| [&item.id, &item.version, &item.state].iter().any(|text| text.contains(q)))
        .collect();
    let total = Some(items.len() as u64);
    items.truncate(params.limit()?);
    let body = v1::RolloutList { items, next_cursor: String::new() };
    Ok(Output { total, ..Output::read(head, body) })
}

pub fn render(
    source: Source<'_>,
    tenant: TenantId,
    id: RolloutId,
) -> Result<Rendered<v1::Rollout>, Problem> {
    let rollout =
        source.tenant(tenant).and_then(|it| it.rollout(id)).ok_or_else(rollout_unknown)?;
    let tenant = source.context.tenants.get(&tenant).ok_or_else(rollout_unknown)?;
    Ok(Rendered { body: rollout.to_proto(source.context, tenant), revision: rollout.revision.0 })
}

pub fn get(
    head: &Head<State>,
    tenant: &TenantState,
    id: &str,
) -> Result<Output<v1::Rollout>, Problem> {
    Ok(render(Source::of(head), tenant.record.id, RolloutId::of(id))?.read(head))
}

pub async fn create(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    mut request: v1::RolloutCreateRequest,
) -> Result<Output<v1::Rollout>, Problem> {
    app.require_level(LEVEL_8)?;
    check_node_count(request.nodes.len())?;
    let nodes = node::find_ids(tenant, &std::mem::take(&mut request.nodes))?;
    request.version = packaged_version(app, &request.version).await?;
    let (tenant, id) = (tenant.record.id, RolloutId(uuid_sorted(now_ms())));
    write(app, caller, tenant, id, RolloutCommand::Create { tenant, id, nodes, request }).await
}

pub async fn cancel(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    id: &str,
) -> Result<Output<v1::Rollout>, Problem> {
    app.require_level(LEVEL_8)?;
    let (tenant, id) = (tenant.record.id, RolloutId::of(id));
    write(app, caller, tenant, id, RolloutCommand::Cancel { tenant, id }).await
}

async fn write(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    id: RolloutId,
    command: RolloutCommand,
) -> Result<Output<v1::Rollout>, Problem> {
    let response = app.write(caller, Command::Rollout(command)).await?;
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}

/// Machines download their package from a controller, so its version is the only possible target.
async fn packaged_version(app: &App, requested: &str) -> Result<String, Rejection> {
    let Ok(version) = tokio::fs::read_to_string(app.site.install.join("version")).await else {
        let detail = "the controller has no agent packages, because it was not installed from a .deb or .rpm";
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
                tracing::warn!(%tenant, rollout = %id, code, %detail, "the rollout did not advance");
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
