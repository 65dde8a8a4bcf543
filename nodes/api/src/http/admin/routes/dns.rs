//! Custom DNS records and split DNS domains.

use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Tenant;
use crate::http::admin::route::{Area, area, tenant_resource_path};
use crate::http::admin::{query, reply};
use crate::service::dns;
use crate::service::dns_access;
use cvlan_core::auth::access::Permission as P;
use cvlan_proto::v1::{DnsDomain, DnsName};
use std::slice::from_mut;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "dns"

    /// Lists a tenant's custom DNS records.
    nameList: GET(Past) "/tenants/{t}/names" Requires(P::NetworkRead, Tenant), query::LIST_DNS, "" => OK "DnsNameList" ""
        c reply::ok(dns::list::<DnsName>(&c.head, c.tenant()?, &c.query)?);
    /// Creates a custom DNS record; one outside the CVLAN's zone needs the role tenantadmin.
    nameCreate: POST "/tenants/{t}/names" Requires(P::NetworkWrite, Tenant), &[], "DnsNameCreateRequest" => CREATED "DnsName" "name.set"
        c {
            let made = dns::create::<DnsName>(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "names", &made.body.id), made)
        };
    /// Returns a custom DNS record.
    nameGet: GET(Past) "/tenants/{t}/names/{name}" Requires(P::NetworkRead, Tenant), &[], "" => OK "DnsName" ""
        c reply::ok(dns::get::<DnsName>(&c.head, c.tenant()?, c.param("name"))?);
    /// Changes a custom DNS record.
    nameUpdate: PATCH "/tenants/{t}/names/{name}" Requires(P::NetworkWrite, Tenant), &[], "DnsNameUpdateRequest" => OK "DnsName" "name.set"
        c reply::ok(dns::update::<DnsName>(&c.app, c.caller()?, c.tenant()?, c.param("name"), c.json()?).await?);
    /// Deletes a custom DNS record.
    nameDelete: DELETE "/tenants/{t}/names/{name}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "name.deleted"
        c reply::no_content(dns::delete::<DnsName>(&c.app, c.caller()?, c.tenant()?, c.param("name")).await?);
    /// Lists a tenant's split DNS domains.
    domainList: GET(Past) "/tenants/{t}/domains" Requires(P::NetworkRead, Tenant), query::LIST_DNS, "" => OK "DnsDomainList" ""
        c {
            let mut found = dns::list::<DnsDomain>(&c.head, c.tenant()?, &c.query)?;
            check_rules(&c, &mut found.body.items).await?;
            reply::ok(found)
        };
    /// Creates a split DNS domain.
    domainCreate: POST "/tenants/{t}/domains" Requires(P::DnsRedirect, Tenant), &[], "DnsDomainCreateRequest" => CREATED "DnsDomain" "name.set"
        c {
            let mut made = dns::create::<DnsDomain>(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            check_rules(&c, from_mut(&mut made.body)).await?;
            reply::created(tenant_resource_path(&c, "domains", &made.body.id), made)
        };
    /// Returns a split DNS domain.
    domainGet: GET(Past) "/tenants/{t}/domains/{domain}" Requires(P::NetworkRead, Tenant), &[], "" => OK "DnsDomain" ""
        c {
            let mut found = dns::get::<DnsDomain>(&c.head, c.tenant()?, c.param("domain"))?;
            check_rules(&c, from_mut(&mut found.body)).await?;
            reply::ok(found)
        };
    /// Changes a split DNS domain.
    domainUpdate: PATCH "/tenants/{t}/domains/{domain}" Requires(P::DnsRedirect, Tenant), &[], "DnsDomainUpdateRequest" => OK "DnsDomain" "name.set"
        c {
            let mut found = dns::update::<DnsDomain>(&c.app, c.caller()?, c.tenant()?, c.param("domain"), c.json()?).await?;
            check_rules(&c, from_mut(&mut found.body)).await?;
            reply::ok(found)
        };
    /// Deletes a split DNS domain.
    domainDelete: DELETE "/tenants/{t}/domains/{domain}" Requires(P::DnsRedirect, Tenant), &[], "" => NO_CONTENT "" "name.deleted"
        c reply::no_content(dns::delete::<DnsDomain>(&c.app, c.caller()?, c.tenant()?, c.param("domain")).await?);
};

async fn check_rules(call: &Call, domains: &mut [DnsDomain]) -> Result<(), Problem> {
    let now_ms = call.read_time().present_ms(call.head.time_ms);
    dns_access::add_warnings(&call.app, call.tenant()?, now_ms, domains).await;
    Ok(())
}
