//! Sites: networks that gateways reach through IPsec tunnels.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use cvlan_core::Command;
use cvlan_core::cvlan::cvlan_unknown;
use cvlan_core::id::{RouteId, SiteId, TenantId};
use cvlan_core::rules::GATEWAYS_LEVEL;
use cvlan_core::site::{SiteCommand, secret_check, site_unknown};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::{bytes, uuid_sorted};
use cvlan_runtime::security::cluster_keys::purpose;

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
