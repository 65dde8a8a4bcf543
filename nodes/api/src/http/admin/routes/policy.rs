//! Access rules, and queries about the access that they give.

use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Tenant;
use crate::http::admin::route::{Area, area};
use crate::http::admin::{query, reply};
use crate::http::negotiation::policy_for_client;
use crate::service;
use crate::service::policy::PolicyRequest;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "policy"

    /// Returns a tenant's policy.
    policyGet: GET(Past) "/tenants/{t}/policy" Requires(P::NetworkRead, Tenant), &[], "" => OK "Policy" ""
        c reply::ok(service::policy::get(&c.app, c.caller()?, &c.head, c.tenant()?.record.id).await?.map(|policy| policy_for_client(&c.headers, policy)));
    /// Replaces a tenant's policy.
    policySet: PUT "/tenants/{t}/policy" Requires(P::PolicyWrite, Tenant), &[], "PolicySetRequest" => OK "Policy" "policy.changed"
        [body_limit: BodyLimit::Large]
        c reply::ok(service::policy::change(&c.app, c.caller()?, c.tenant()?.record.id, PolicyRequest::Whole(c.json()?)).await?.map(|policy| policy_for_client(&c.headers, policy)));
    /// Adds, replaces or removes single rules and subnets.
    policyUpdate: PATCH "/tenants/{t}/policy" Requires(P::PolicyWrite, Tenant), &[], "PolicyUpdateRequest" => OK "Policy" "policy.changed"
        c reply::ok(service::policy::change(&c.app, c.caller()?, c.tenant()?.record.id, PolicyRequest::Part(c.json()?)).await?);
    /// Confirms or rolls back the rules that await confirmation.
    policyConfirm: POST "/tenants/{t}/policy/confirm" Requires(P::PolicyWrite, Tenant), &[], "PolicyConfirmRequest" => OK "Policy" "policy.changed"
        c reply::ok(service::policy::confirm(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    /// Rewrites the policy so that a router's selector excludes its subnets.
    policySeparateRouters: POST "/tenants/{t}/policy/separate-routers" Requires(P::PolicyWrite, Tenant), &[], "PolicySeparateRoutersRequest" => OK "PolicySeparation" "policy.changed"
        [replay: Replay::PolicySeparation]
        c reply::ok(service::policy::separate::separate(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    /// Reports the access that a draft policy would add and remove.
    policyPreview: POST "/tenants/{t}/policy/preview" Requires(P::NetworkRead, Tenant), &[], "PolicySetRequest" => OK "PolicyPreview" ""
        [body_limit: BodyLimit::Large]
        c reply::ok(service::policy::preview(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.json()?).await?);
    /// Converts a Tailscale or Headscale policy file into a settings document.
    policyConvert: POST "/tenants/{t}/policy/convert" Requires(P::NetworkRead, Tenant), &[], "PolicyConvertRequest" => OK "PolicyConversion" ""
        c reply::ok(service::policy::convert::convert(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.json()?).await?);
    /// Reports which rules decide a connection.
    policyExplain: GET(Past) "/tenants/{t}/policy/explain" Requires(P::NetworkRead, Tenant), query::CONNECTION, "" => OK "PolicyExplanation" ""
        c reply::ok(service::policy::query_off_thread(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, &c.query, service::policy::explain).await?);
    /// Checks each condition that a connection depends on.
    chainGet: GET(Past) "/tenants/{t}/chain" Requires(P::NetworkRead, Tenant), query::CONNECTION, "" => OK "Chain" ""
        c {
            let app = c.app.clone();
            let chain = service::policy::query_off_thread(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, &c.query, move |caller, head, tenant, params| service::chain::get(&app, caller, head, tenant, params));
            reply::ok(chain.await?)
        };
    /// Lists the destinations of a source, or the sources of a destination.
    policyWho: GET(Past) "/tenants/{t}/policy/who" Requires(P::NetworkRead, Tenant), query::REACH, "" => OK "PolicyReachList" ""
        c reply::ok(service::policy::who(&c.app, c.caller()?, &c.head, c.tenant()?, &c.query).await?);
    /// Reports failing tests and other problems of the policy.
    policyCheck: GET(Past) "/tenants/{t}/policy/check" Requires(P::NetworkRead, Tenant), &[], "" => OK "PolicyCheck" ""
        c reply::ok(service::policy::report(&c.app, c.caller()?, &c.head, c.tenant()?.record.id).await?);
    /// Lists the names of the deleted resources that rules refer to.
    policyDeletedNameList: GET(Past) "/tenants/{t}/policy/deleted" Requires(P::NetworkRead, Tenant), &[], "" => OK "DeletedNameList" ""
        c reply::ok(service::deleted_names::list(&c.app, c.caller()?, &c.head, c.tenant()?).await?);
};
