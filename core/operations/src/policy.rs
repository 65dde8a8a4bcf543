//! Access rules, and queries about the access that they give.

use crate::declaration::*;

operations! {
    "policy"

    /// Returns a tenant's policy.
    PolicyGet { t }: GET(Past) "/tenants/{t}/policy" Requires(NetworkRead, Tenant), () => OK Policy;
    /// Replaces a tenant's policy.
    PolicySet { t }: PUT "/tenants/{t}/policy" Requires(PolicyWrite, Tenant), PolicySetRequest => OK Policy
        [event: "policy.changed", body_limit: BodyLimit::Large];
    /// Adds, replaces or removes single rules and subnets.
    PolicyUpdate { t }: PATCH "/tenants/{t}/policy" Requires(PolicyWrite, Tenant), PolicyUpdateRequest => OK Policy [event: "policy.changed"];
    /// Confirms or rolls back the rules that await confirmation.
    PolicyConfirm { t }: POST "/tenants/{t}/policy/confirm" Requires(PolicyWrite, Tenant), PolicyConfirmRequest => OK Policy [event: "policy.changed"];
    /// Rewrites the policy so that a router's selector excludes its subnets.
    PolicySeparateRouters { t }: POST "/tenants/{t}/policy/separate-routers"
        Requires(PolicyWrite, Tenant), PolicySeparateRoutersRequest => OK PolicySeparation [event: "policy.changed", replay: Replay::PolicySeparation];
    /// Reports the access that a draft policy would add and remove.
    PolicyPreview { t }: POST "/tenants/{t}/policy/preview" Requires(NetworkRead, Tenant), PolicySetRequest => OK PolicyPreview
        [query: query::REPLAY, body_limit: BodyLimit::Large];
    /// Converts a Tailscale or Headscale policy file into a settings document.
    PolicyConvert { t }: POST "/tenants/{t}/policy/convert" Requires(NetworkRead, Tenant), PolicyConvertRequest => OK PolicyConversion
        [body_limit: BodyLimit::Large];
    /// Reports which rules decide a connection.
    PolicyExplain { t }: GET(Past) "/tenants/{t}/policy/explain" Requires(NetworkRead, Tenant), () => OK PolicyExplanation [query: query::EXPLANATION];
    /// Checks each condition that a connection depends on.
    ChainGet { t }: GET(Past) "/tenants/{t}/chain" Requires(NetworkRead, Tenant), () => OK Chain [query: query::CONNECTION];
    /// Lists the destinations of a source, or the sources of a destination.
    PolicyWho { t }: GET(Past) "/tenants/{t}/policy/who" Requires(NetworkRead, Tenant), () => OK PolicyReachList [query: query::REACH];
    /// Sums the access that the policy gives by tag, group, user or node.
    PolicyGraphGet { t }: GET(Past) "/tenants/{t}/policy/graph" Requires(NetworkRead, Tenant), () => OK PolicyGraph [query: query::POLICY_GRAPH];
    /// Sums the access that a draft policy would add and remove.
    PolicyGraphPreview { t }: POST "/tenants/{t}/policy/graph/preview" Requires(NetworkRead, Tenant), PolicySetRequest => OK PolicyGraph
        [query: query::POLICY_GRAPH, body_limit: BodyLimit::Large];
    /// Reports failing tests and other problems of the policy.
    PolicyCheck { t }: GET(Past) "/tenants/{t}/policy/check" Requires(NetworkRead, Tenant), () => OK PolicyCheck;
    /// Reports the recorded traffic that each rule matches.
    PolicyUsageGet { t }: GET(Live) "/tenants/{t}/policy/usage" Requires(FlowsRead, Tenant), () => OK PolicyUsage [query: query::USAGE];
    /// Suggests least-privilege rules for the recorded traffic.
    PolicySuggest { t }: GET(Live) "/tenants/{t}/policy/suggest" Requires(FlowsRead, Tenant), () => OK PolicySuggestion [query: query::USAGE];
    /// Lists the names of the deleted resources that rules refer to.
    PolicyDeletedNameList { t }: GET(Past) "/tenants/{t}/policy/deleted" Requires(NetworkRead, Tenant), () => OK DeletedNameList;
}
