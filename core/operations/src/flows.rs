//! Flow logs: who connected to whom.

use crate::declaration::*;

operations! {
    "flows"

    /// Lists the recorded conversations.
    FlowList { t }: GET(Live) "/tenants/{t}/flows" Requires(FlowsRead, Tenant), () => OK FlowList [query: query::FLOWS];
    /// Sums the recorded conversations by tag, group, user or node.
    FlowGraphGet { t }: GET(Live) "/tenants/{t}/flows/graph" Requires(FlowsRead, Tenant), () => OK FlowGraph [query: query::FLOW_GRAPH];
}
