//! Sites: networks that gateways reach through IPsec tunnels.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid_sorted};
use crate::security::cluster_keys::purpose;
use crate::service::gateway::hosted_gateway;
use crate::service::list::Params;
use crate::service::render::{Rendered, Source};
use crate::service::{App, Caller, Output, vrouter};
use cvlan_core::cvlan::cvlan_unknown;
use cvlan_core::id::{CvlanId, RouteId, SiteId, TenantId, VRouterId};
use cvlan_core::rules::GATEWAYS_LEVEL;
use cvlan_core::site::{SiteCommand, secret_check, site_unknown};
use cvlan_core::state::TenantState;
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Lists a tenant's sites, sorted by name.
pub fn list(
    head: &Head<State>,
    tenant: &TenantState,
    params: &Params,
) -> Result<Output<v1::SiteList>, Problem> {
    let q = params.get("q").unwrap_or_default();
    let mut items: Vec<_> = tenant.sites.values().map(|site| site.to_proto(&head.state)).collect();
    items.retain(|site| {
        [&site.name, &site.network, &site.remote].iter().any(|text| text.contains(q))
    });
    items.sort_by(|a, b| a.name.cmp(&b.name));
    let total = items.len() as u64;
    items.truncate(params.limit()?);
    Ok(Output { total: Some(total), ..Output::read(head, v1::SiteList { items }) })
}

pub fn render(
    source: Source<'_>,
    tenant: TenantId,
    id: SiteId,
) -> Result<Rendered<v1::Site>, Problem> {
    let site = source.tenant(tenant).and_then(|it| it.sites.get(&id)).ok_or_else(site_unknown)?;
    Ok(Rendered { body: site.to_proto(source.context), revision: site.revision.0 })
}

/// Gets a site by id or name.
pub fn get(
    head: &Head<State>,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<v1::Site>, Problem> {
    let site = tenant.site_find(name).ok_or_else(site_unknown)?;
    Ok(render(Source::of(head), tenant.record.id, site.id)?.read(head))
}

pub async fn create(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    mut request: v1::SiteCreateRequest,
) -> Result<Output<v1::Site>, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let secret = std::mem::take(&mut request.secret);
    secret_check(&secret)?;
    let cluster = &app.security.cluster_keys.require()?.cluster;
    let secret = cluster.seal(purpose::SITE_SECRET, bytes(), secret.as_bytes());
    let secret = secret.map_err(Problem::internal)?;
    request.cvlan = tenant.cvlan_find(&request.cvlan).ok_or_else(cvlan_unknown)?.record.id.text();
    let (tenant, id) = (tenant.record.id, SiteId(uuid_sorted(now_ms())));
    let route = RouteId(uuid_sorted(now_ms()));
    let command = SiteCommand::Create { tenant, id, route, request, secret };
    let response = app.write(caller, Command::Site(command)).await?;
    Ok(render(Source::of(&app.log.head()), tenant, id)?.written(app, &response))
}

pub async fn delete(
    app: &App,
    caller: &Caller,
    tenant: &TenantState,
    name: &str,
) -> Result<Output<()>, Problem> {
    app.require_level(GATEWAYS_LEVEL)?;
    let (tenant, id) = (tenant.record.id, tenant.site_find(name).ok_or_else(site_unknown)?.id);
    let response = app.write(caller, Command::Site(SiteCommand::Delete { tenant, id })).await?;
    Ok(app.written(&response, ()))
}

/// Returns a gateway's sites as sent to its vrouter. Requires the cluster keys, to open the
/// pre-shared keys.
pub fn vrouter_sites(
    app: &App,
    state: &State,
    tenant: &TenantState,
    cvlan: CvlanId,
) -> Result<Vec<v1::VRouterSite>, Problem> {
    let sites = tenant.sites.values().filter(|site| site.cvlan == cvlan);
    let vrouter_sites = sites.map(|site| {
        let cluster = &app.security.cluster_keys.require()?.cluster;
        let secret = cluster.open(purpose::SITE_SECRET, &site.secret).map_err(Problem::internal)?;
        Ok(site.to_vrouter(state, String::from_utf8_lossy(&secret).into_owned()))
    });
    vrouter_sites.collect()
}

/// Records which of a gateway's sites its vrouter reports as connected, and returns the resulting
/// state.
pub async fn connected(
    app: &App,
    id: VRouterId,
    cvlan: &str,
    (source, request_id): (IpAddr, String),
    request: v1::SitesConnected,
) -> Result<v1::SitesConnected, Problem> {
    let cvlan = CvlanId::of(cvlan);
    let before = app.newest_head().await?;
    let tenant = hosted_gateway(&before.state, id, cvlan)?.tenant;
    let tenant_state = before.state.tenants.get(&tenant);
    let mut connected: BTreeSet<_> = request.site_ids.iter().map(|id| SiteId::of(id)).collect();
    // Keep unknown ids out of the log.
    connected.retain(|id| tenant_state.is_some_and(|tenant| tenant.sites.contains_key(id)));
    let report = SiteCommand::Report { tenant, cvlan, vrouter: id, connected };
    vrouter::command(app, id, source, request_id, Command::Site(report)).await?;
    let head = app.log.head();
    let sites =
        head.state.tenants.get(&tenant).into_iter().flat_map(|tenant| tenant.sites.values());
    let connected = sites.filter(|site| site.cvlan == cvlan && site.is_connected);
    Ok(v1::SitesConnected { site_ids: connected.map(|site| site.id.text()).collect() })
}
