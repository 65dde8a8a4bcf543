//! Custom DNS records, split DNS domains, and a tenant's public zone.

use crate::declaration::*;

operations! {
    "dns"

    /// Lists a tenant's custom DNS records.
    NameList { t }: GET(Past) "/tenants/{t}/names" Requires(NetworkRead, Tenant), () => OK DnsNameList [query: query::LIST_DNS];
    /// Creates a custom DNS record; one outside the CVLAN's zone needs the role tenantadmin.
    NameCreate { t }: POST "/tenants/{t}/names" Requires(NetworkWrite, Tenant), DnsNameCreateRequest => CREATED DnsName [event: "name.set"];
    /// Returns a custom DNS record.
    NameGet { t, name }: GET(Past) "/tenants/{t}/names/{name}" Requires(NetworkRead, Tenant), () => OK DnsName;
    /// Changes a custom DNS record.
    NameUpdate { t, name }: PATCH "/tenants/{t}/names/{name}" Requires(NetworkWrite, Tenant), DnsNameUpdateRequest => OK DnsName [event: "name.set"];
    /// Deletes a custom DNS record.
    NameDelete { t, name }: DELETE "/tenants/{t}/names/{name}" Requires(NetworkWrite, Tenant), () => NO_CONTENT () [event: "name.deleted"];
    /// Lists a tenant's split DNS domains.
    DomainList { t }: GET(Past) "/tenants/{t}/domains" Requires(NetworkRead, Tenant), () => OK DnsDomainList [query: query::LIST_DNS];
    /// Creates a split DNS domain.
    DomainCreate { t }: POST "/tenants/{t}/domains" Requires(DnsRedirect, Tenant), DnsDomainCreateRequest => CREATED DnsDomain [event: "name.set"];
    /// Returns a split DNS domain.
    DomainGet { t, domain }: GET(Past) "/tenants/{t}/domains/{domain}" Requires(NetworkRead, Tenant), () => OK DnsDomain;
    /// Changes a split DNS domain.
    DomainUpdate { t, domain }: PATCH "/tenants/{t}/domains/{domain}" Requires(DnsRedirect, Tenant), DnsDomainUpdateRequest => OK DnsDomain
        [event: "name.set"];
    /// Deletes a split DNS domain.
    DomainDelete { t, domain }: DELETE "/tenants/{t}/domains/{domain}" Requires(DnsRedirect, Tenant), () => NO_CONTENT () [event: "name.deleted"];
    /// Returns a tenant's public DNS zone, with the records whose targets can obtain certificates.
    ZoneGet { t }: GET(Past) "/tenants/{t}/zone" Requires(NetworkRead, Tenant), () => OK Zone;
    /// Sets a tenant's public DNS zone.
    ZoneSet { t }: PUT "/tenants/{t}/zone" Requires(ClusterWrite, Tenant), ZoneSetRequest => NO_CONTENT () [event: "tenant.zone_set"];
    /// Removes a tenant's public DNS zone, so that its nodes obtain no further certificates.
    ZoneDelete { t }: DELETE "/tenants/{t}/zone" Requires(ClusterWrite, Tenant), () => NO_CONTENT () [event: "tenant.zone_removed"];
    /// Queries the zone's name servers and its delegation, as a certificate authority would.
    ZoneCheckGet { t }: GET(Live) "/tenants/{t}/zone/check" Requires(NetworkRead, Tenant), () => OK ZoneCheck [query: query::ZONE_CHECK];
}
