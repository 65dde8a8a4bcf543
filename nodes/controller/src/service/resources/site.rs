//! Sites: networks that gateways reach through IPsec tunnels.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::{bytes, uuid_sorted};
use crate::security::cluster_keys::purpose;
use crate::service::App;
use crate::service::app::call::{Call, CallContext, Reply};
use crate::service::app::collection::{Collection, Rendered, Source};
use crate::service::resources::gateway::hosted_gateway;
use crate::service::resources::vrouter;
use cvlan_core::cvlan::cvlan_unknown;
use cvlan_core::id::{CvlanId, RouteId, SiteId, TenantId, VRouterId};
use cvlan_core::rules::GATEWAYS_LEVEL;
use cvlan_core::site::{SiteCommand, secret_check, site_unknown};
use cvlan_core::state::TenantState;
use cvlan_core::{Command, State};
use cvlan_operations as op;
use cvlan_proto::v1;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Lists a tenant's sites, sorted by name.
pub async fn list(Call { cx, .. }: Call<op::SiteList>) -> Reply<v1::SiteList> {
    let sites = cx.tenant()?.sites.values();
    let mut items: Vec<_> = sites.map(|site| site.to_proto(&cx.head.state)).collect();
    items
        .retain(|it| [&it.name, &it.network, &it.remote].iter().any(|it| it.contains(cx.search())));
    items.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(cx.unpaged(items)?.map(|items| v1::SiteList { items }))
}

impl Collection for v1::Site {
    type Id = SiteId;
    type Delete = op::SiteDelete;
    const LEVEL: u32 = GATEWAYS_LEVEL;

    fn find(cx: &CallContext, name: &str) -> Result<SiteId, Problem> {
        Ok(cx.tenant()?.site_find(name).ok_or_else(site_unknown)?.id)
    }

    fn render(source: Source<'_>, id: SiteId) -> Result<Rendered<Self>, Problem> {
        let site = source.tenant().and_then(|it| it.sites.get(&id)).ok_or_else(site_unknown)?;
        Ok(Rendered { body: site.to_proto(source.context), revision: site.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: SiteId) -> Command {
        Command::Site(SiteCommand::Delete { tenant, id })
    }
}

pub async fn create(Call { cx, body: mut request, .. }: Call<op::SiteCreate>) -> Reply<v1::Site> {
    cx.app.require_level(GATEWAYS_LEVEL)?;
    let secret = std::mem::take(&mut request.secret);
    secret_check(&secret)?;
    let cluster = &cx.app.security.cluster_keys.require()?.cluster;
    let secret = cluster.seal(purpose::SITE_SECRET, bytes(), secret.as_bytes());
    let secret = secret.map_err(Problem::internal)?;
    request.cvlan =
        cx.tenant()?.cvlan_find(&request.cvlan).ok_or_else(cvlan_unknown)?.record.id.text();
    let tenant = cx.tenant_id();
    let id = SiteId(uuid_sorted(now_ms()));
    let route = RouteId(uuid_sorted(now_ms()));
    let command = SiteCommand::Create { tenant, id, route, request, secret };
    cx.write_resource(id, Command::Site(command)).await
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
