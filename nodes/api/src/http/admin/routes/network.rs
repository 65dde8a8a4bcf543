//! Tenants, CVLANs, gateways, routes and sites.

use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::{Cluster, Own, Tenant};
use crate::http::admin::route::{Area, area, tenant_resource_path};
use crate::http::admin::{query, reply};
use crate::http::headers::BASE;
use crate::service;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "network"

    /// Lists the tenants that the caller may see.
    tenantList: GET(Past) "/tenants" Requires(P::NetworkRead, Own), query::LIST, "" => OK "TenantList" ""
        c reply::ok(service::tenant::list(&c.app, c.caller()?, &c.list_query()).await?);
    /// Creates a tenant.
    tenantCreate: POST "/tenants" Requires(P::ClusterWrite, Cluster), &[], "TenantCreateRequest" => CREATED "Tenant" "tenant.created"
        c {
            let made = service::tenant::create(&c.app, c.caller()?, c.json()?).await?;
            reply::created(format!("{BASE}/tenants/{}", made.body.id), made)
        };
    /// Returns a tenant.
    tenantGet: GET(Past) "/tenants/{t}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Tenant" ""
        c reply::ok(service::tenant::get(&c.head, c.tenant()?)?);
    /// Changes a tenant's display name.
    tenantUpdate: PATCH "/tenants/{t}" Requires(P::ClusterWrite, Tenant), &[], "TenantUpdateRequest" => OK "Tenant" "tenant.updated"
        c reply::ok(service::tenant::update(&c.app, c.caller()?, c.tenant()?, c.json()?).await?);
    /// Deletes an empty tenant.
    tenantDelete: DELETE "/tenants/{t}" Requires(P::ClusterWrite, Tenant), &[], "" => NO_CONTENT "" "tenant.deleted"
        c reply::no_content(service::tenant::delete(&c.app, c.caller()?, c.tenant()?).await?);
    /// Lists what deleting a tenant would affect.
    tenantConsequenceList: GET(Past) "/tenants/{t}/consequences" Requires(P::ClusterWrite, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_tenant(&c.head, c.read_time(), c.tenant()?));
    /// Lists a tenant's CVLANs.
    cvlanList: GET(Past) "/tenants/{t}/cvlans" Requires(P::NetworkRead, Tenant), query::LIST, "" => OK "CvlanList" ""
        c reply::ok(service::cvlan::list(&c.app, c.tenant()?, &c.list_query()).await?);
    /// Creates a CVLAN.
    cvlanCreate: POST "/tenants/{t}/cvlans" Requires(P::NetworkWrite, Tenant), &[], "CvlanCreateRequest" => CREATED "Cvlan" "cvlan.created"
        c {
            let made = service::cvlan::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "cvlans", &made.body.id), made)
        };
    /// Returns a CVLAN.
    cvlanGet: GET(Past) "/tenants/{t}/cvlans/{cvlan}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Cvlan" ""
        c reply::ok(service::cvlan::get(&c.head, c.tenant()?, c.param("cvlan"))?);
    /// Changes a CVLAN.
    cvlanUpdate: PATCH "/tenants/{t}/cvlans/{cvlan}" Requires(P::NetworkWrite, Tenant), &[], "CvlanUpdateRequest" => OK "Cvlan" "cvlan.updated"
        c reply::ok(service::cvlan::update(&c.app, c.caller()?, c.tenant()?, c.param("cvlan"), c.json()?).await?);
    /// Deletes a CVLAN.
    cvlanDelete: DELETE "/tenants/{t}/cvlans/{cvlan}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "cvlan.deleted"
        c reply::no_content(service::cvlan::delete(&c.app, c.caller()?, c.tenant()?, c.param("cvlan")).await?);
    /// Lists what deleting a CVLAN would affect.
    cvlanConsequenceList: GET(Past) "/tenants/{t}/cvlans/{cvlan}/consequences" Requires(P::NetworkRead, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_cvlan(&c.head, c.read_time(), c.tenant()?, c.param("cvlan"))?);
    /// Reports which WireGuard files of a CVLAN's devices are outdated.
    cvlanConfigSummaryGet: GET(Past) "/tenants/{t}/cvlans/{cvlan}/configs" Requires(P::NetworkRead, Tenant), &[], "" => OK "DeviceConfigSummary" ""
        c reply::ok(service::device_config::summary(&c.head, c.tenant()?, c.param("cvlan"))?);
    /// Lists a tenant's gateways.
    gatewayList: GET(Past) "/tenants/{t}/gateways" Requires(P::NetworkRead, Tenant), query::LIST_UNPAGED, "" => OK "GatewayList" ""
        c reply::ok(service::gateway::list(&c.head, c.tenant()?, &c.query)?);
    /// Returns a CVLAN's gateway.
    gatewayGet: GET(Past) "/tenants/{t}/cvlans/{cvlan}/gateway" Requires(P::NetworkRead, Tenant), &[], "" => OK "Gateway" ""
        c reply::ok(service::gateway::get(&c.head, c.tenant()?, c.param("cvlan"))?);
    /// Creates a CVLAN's gateway, or changes its vrouters.
    gatewaySet: PUT "/tenants/{t}/cvlans/{cvlan}/gateway" Requires(P::NetworkWrite, Tenant), &[], "GatewaySetRequest" => OK "Gateway" "gateway.set"
        c reply::ok(service::gateway::set(&c.app, c.caller()?, c.tenant()?, c.param("cvlan"), c.json()?).await?);
    /// Removes a CVLAN's gateway.
    gatewayDelete: DELETE "/tenants/{t}/cvlans/{cvlan}/gateway" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "gateway.unset"
        c reply::no_content(service::gateway::unset(&c.app, c.caller()?, c.tenant()?, c.param("cvlan")).await?);
    /// Lists what removing a gateway would affect.
    gatewayConsequenceList: GET(Past) "/tenants/{t}/cvlans/{cvlan}/gateway/consequences" Requires(P::NetworkRead, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_gateway(&c.head, c.read_time(), c.tenant()?, c.param("cvlan"))?);
    /// Lists a tenant's routes.
    routeList: GET(Past) "/tenants/{t}/routes" Requires(P::NetworkRead, Tenant), query::LIST_ROUTES, "" => OK "RouteList" ""
        c reply::ok(service::route::list(&c.app, c.tenant()?, &c.list_query()).await?);
    /// Creates a route to a subnet or to the internet.
    routeCreate: POST "/tenants/{t}/routes" Requires(P::NetworkWrite, Tenant), &[], "RouteCreateRequest" => CREATED "Route" "route.created"
        c {
            let made = service::route::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "routes", &made.body.id), made)
        };
    /// Returns a route.
    routeGet: GET(Past) "/tenants/{t}/routes/{route}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Route" ""
        c reply::ok(service::route::get(&c.head, c.tenant()?, c.param("route"))?);
    /// Changes or approves a route.
    routeUpdate: PATCH "/tenants/{t}/routes/{route}" Requires(P::NetworkWrite, Tenant), &[], "RouteUpdateRequest" => OK "Route" "route.updated"
        c reply::ok(service::route::update(&c.app, c.caller()?, c.tenant()?, c.param("route"), c.json()?).await?);
    /// Deletes a route.
    routeDelete: DELETE "/tenants/{t}/routes/{route}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "route.deleted"
        c reply::no_content(service::route::delete(&c.app, c.caller()?, c.tenant()?, c.param("route")).await?);
    /// Lists what deleting a route would affect.
    routeConsequenceList: GET(Past) "/tenants/{t}/routes/{route}/consequences" Requires(P::NetworkRead, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_route(&c.head, c.read_time(), c.tenant()?, c.param("route"))?);
    /// Lists a tenant's IPsec sites.
    siteList: GET(Past) "/tenants/{t}/sites" Requires(P::NetworkRead, Tenant), query::LIST_UNPAGED, "" => OK "SiteList" ""
        c reply::ok(service::site::list(&c.head, c.tenant()?, &c.query)?);
    /// Connects a site to a gateway over IPsec.
    siteCreate: POST "/tenants/{t}/sites" Requires(P::NetworkWrite, Tenant), &[], "SiteCreateRequest" => CREATED "Site" "site.created"
        c {
            let made = service::site::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "sites", &made.body.id), made)
        };
    /// Returns a site.
    siteGet: GET(Past) "/tenants/{t}/sites/{site}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Site" ""
        c reply::ok(service::site::get(&c.head, c.tenant()?, c.param("site"))?);
    /// Deletes a site.
    siteDelete: DELETE "/tenants/{t}/sites/{site}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "site.deleted"
        c reply::no_content(service::site::delete(&c.app, c.caller()?, c.tenant()?, c.param("site")).await?);
};
