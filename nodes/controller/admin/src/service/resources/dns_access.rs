//! Adds a warning to each split DNS domain whose servers the access rules block.

use cvlan_core::id::CvlanId;
use cvlan_core::policy::analysis::dns_server::blocked_warning;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::service::App;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Maximum number of distinct servers that one response checks. Each costs a pass over the nodes.
const SERVERS_CHECKED_MAX: usize = 32;

/// Never fails, because it also follows a committed write. A server that it could not check gets a warning too.
pub async fn add_warnings(
    app: &App,
    tenant: &TenantState,
    now_ms: u64,
    domains: &mut [v1::DnsDomain],
) {
    if domains.is_empty() || tenant.policy().is_default() {
        return;
    }

    let servers = BTreeSet::from_iter(domains.iter().flat_map(servers_of));
    let state = tenant.clone();
    let check = move || {
        let checked = servers.into_iter().take(SERVERS_CHECKED_MAX);
        BTreeMap::from_iter(checked.map(|(cvlan, server)| {
            ((cvlan, server), blocked_warning(&state, cvlan, server, now_ms))
        }))
    };
    let found = app.analyses.run(tenant.record.id, Lane::Query, check).await.unwrap_or_default();

    for domain in domains {
        for (cvlan, server) in servers_of(domain) {
            let unchecked = || {
                Some(format!(
                    "the access rules for {server} were not checked, and may block DNS queries \
                     to it; check them with `cvlanctl domain get`"
                ))
            };
            domain.warnings.extend(found.get(&(cvlan, server)).cloned().unwrap_or_else(unchecked));
        }
    }
}

fn servers_of(domain: &v1::DnsDomain) -> Vec<(CvlanId, IpAddr)> {
    let cvlan = CvlanId::of(&domain.cvlan_id);
    domain.servers.iter().filter_map(|server| Some((cvlan, server.parse().ok()?))).collect()
}
