//! Routes to subnets behind a subnet router.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::list::ListRequest;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output, node};
use cvlan_core::fault::{RULES_UNENFORCED, SUBNETS_UNSUPPORTED};
use cvlan_core::id::{NodeId, RouteId, TenantId};
use cvlan_core::net::address::prefix_parse;
use cvlan_core::route::{Route, RouteCommand, route_unknown};
use cvlan_core::rules::{GATEWAYS_LEVEL, LEVEL_9};
use cvlan_core::state::TenantState;
use cvlan_core::sync::network_map::NodeView;
use cvlan_core::{Actor, Command, Meta, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// The cluster member that a machine is connected to rechecks it within this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Lists one page of the tenant's routes. Fields derived from other resources are not in the view
/// and come from the state.
pub async fn list(
    app: &App,
    tenant: &TenantState,
    request: &ListRequest,
) -> Result<Output<v1::RouteList>, Problem> {
    let (tenant, query) = (tenant.record.id, request.query(Some(tenant))?);
    let mut page = app.page(request, move |views| views.routes(tenant, &query)).await?;
    let head = request.head(app);
    if let Some(tenant) = head.state.tenants.get(&tenant) {
        for item in &mut page.body.items {
            if let Some(route) = tenant.routes.get(&RouteId::of(&item.id)) {
                let now = route.to_proto(tenant);
                (item.cvlan, item.via) = (now.cvlan, now.via);
                (item.state, item.fault) = (now.state, now.fault);
                item.inbound = now.inbound;
                item.local_prefix = now.local_prefix;
                item.hint = now.hint;
            }
        }
    }
    Ok(page.map(|p| v1::RouteList { items: p.items, next_cursor: p.next_cursor }))
}

pub(super) fn find<'a>(tenant: &'a TenantState, name: &str) -> Result<&'a Route, Problem> {
    let found = tenant.route_find(name).map_err(|_| {
        let detail = format!(
            "several machines in this tenant have a route to {name}; specify the route by id"
        );
        Problem::new(http::StatusCode::CONFLICT, "name_ambiguous", detail)
    })?;
    Ok(found.ok_or_else(route_unknown)?)
}

pub fn render(
    source: Source<'_>,
    tenant: TenantId,
    id: RouteId,
) -> Result<Rendered<v1::Route>, Problem> {
    let route =
        source.tenant(tenant).and_then(|it| it.routes.get(&id)).ok_or_else(route_unknown)?;
    let tenant = source.context.tenants.get(&tenant).ok_or_else(route_unknown)?;
    Ok(Rendered { body: route.to_proto(tenant), revision: route.revision.0 })
}

/// Gets a route by id, or by a prefix that is unique in the tenant.
pub fn get(
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<v1::Route>, Problem> {
    let route = find(tenant, name)?;
    Ok(render(Source::of(head), tenant.record.id, route.id)?.read(head))
}

pub async fn create(
    app: &App,
    caller: &Caller,
    tenant_state: &TenantState,
    mut request: v1::RouteCreateRequest,
) -> Result<Output<v1::Route>, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let router = node::find_for_grant(app, tenant_state, &request.via)?;
    request.via = router.text();
    if request.local_prefix.is_some() {
        // An earlier leader would ignore the field.
        app.require_level(LEVEL_9)?;
    }
    let prefix = prefix_parse(&request.prefix)?;
    let subnet = request.local_prefix.as_deref().map_or(Ok(prefix), prefix_parse)?;
    tenant_state.check_no_bypass(router, subnet, prefix)?;

    let (tenant, id) = (tenant_state.record.id, RouteId(uuid_sorted(now_ms())));
    let is_new = !tenant_state.needs_routes(NodeId::of(&request.via));
    let via = Some(NodeId::of(&request.via)).filter(|_| is_new);
    let command = RouteCommand::Create { tenant, id, request };
    let response = app.write(caller, Command::Route(command)).await?;
    if let Some(via) = via {
        await_agent_check(app, via).await;
    }
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}

/// Waits briefly for an "agent too old for routes" fault, which the response must include. The
/// machine's controller reports it only once a route uses the machine.
async fn await_agent_check(app: &App, via: NodeId) {
    let mut applied = app.applied.subscribe();
    let waits = || {
        let head = app.log.head();
        let last = head.state.presence(via).filter(|last| last.online);
        let is_elsewhere = last.is_some_and(|last| last.member != app.member);
        let is_healthy = head.state.node_find(via).is_some_and(|(tenant, _)| {
            let harmless = [RULES_UNENFORCED, SUBNETS_UNSUPPORTED];
            tenant.faults(via).iter().all(|fault| harmless.contains(&&*fault.code))
        });
        (is_elsewhere || app.streams.is_old(via)) && is_healthy
    };
    let checked = async { while waits() && applied.changed().await.is_ok() {} };
    // A timeout means that no fault was reported.
    let _ = timeout(CHECK_INTERVAL, checked).await;
}

/// Changes a route's subnet router, description or NAT setting.
pub async fn update(
    app: &App,
    caller: &Caller,
    tenant_state: &TenantState,
    name: &str,
    mut request: v1::RouteUpdateRequest,
) -> Result<Output<v1::Route>, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let route = find(tenant_state, name)?;
    if request.prefix.is_some() {
        app.require_level(LEVEL_9)?;
    }
    let prefix = request.prefix.as_deref().map_or(Ok(route.prefix), prefix_parse)?;
    if let Some(via) = &mut request.via {
        *via = node::find_for_grant(app, tenant_state, via)?.text();
    }
    let router = request.via.as_deref().map_or(route.via, NodeId::of);
    if router != route.via || prefix != route.prefix || route.awaits_approval && request.approved()
    {
        tenant_state.check_no_bypass(router, route.subnet(), prefix)?;
    }

    let (tenant, id) = (tenant_state.record.id, route.id);
    let stranded = route.stranded_rule_hint(tenant_state, prefix);

    let command = RouteCommand::Update { tenant, id, request };
    let mut output = read_after_write(app, caller, tenant, id, command).await?;
    output.body.hint = stranded.or(output.body.hint.take());
    Ok(output)
}

pub async fn delete(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<()>, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let (tenant, id) = (tenant.record.id, find(tenant, name)?.id);
    let response = app.write(caller, Command::Route(RouteCommand::Delete { tenant, id })).await?;
    Ok(app.written(&response, ()))
}

/// Records the full set of subnets that a machine advertises. Idempotent.
pub async fn offer(
    app: &App,
    machine: &NodeView,
    source: IpAddr,
    offers: v1::RouteOffers,
) -> Result<v1::RouteOffers, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let NodeView { tenant, node, .. } = machine;
    let new = |prefix: &String| (RouteId(uuid_sorted(now_ms())), prefix.clone());
    let command = RouteCommand::Offer {
        tenant: tenant.record.id,
        node: node.id,
        offers: offers.prefixes.iter().map(new).collect(),
    };
    let actor = Actor::Node(node.id, node.name.to_string());
    let meta = Meta { actor, source: source.to_string(), ..Meta::default() };
    app.command(meta, Command::Route(command)).await?;
    Ok(offers)
}

async fn read_after_write(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    id: RouteId,
    command: RouteCommand,
) -> Result<Output<v1::Route>, Problem> {
    let response = app.write(caller, Command::Route(command)).await?;
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}
