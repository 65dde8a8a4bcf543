//! DNS records and users as the ends of a policy query.

use cvlan_core::dns::covering_names;
use cvlan_core::node::Node;
use cvlan_core::policy::names::Names;
use cvlan_runtime::base::problem::Problem;
use http::StatusCode;
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of candidates that an error names.
const CANDIDATES_MAX: usize = 10;

/// Returns the id of the node, or the address, that a record or a user stands for. `None` if `text` is neither.
pub(super) fn resolve(names: &Names<'_>, text: &str) -> Result<Option<String>, Problem> {
    let tenant = names.tenant;
    for name in covering_names(text) {
        let records =
            Vec::from_iter(tenant.names.records().filter(|it| it.is_named(tenant, &name)));
        if records.is_empty() {
            continue;
        }

        let nodes = records.iter().flat_map(|it| it.data.nodes());
        let nodes = Vec::from_iter(nodes.filter_map(|id| tenant.nodes.get(id)));
        let addresses = Vec::from_iter(records.iter().flat_map(|it| it.data.addresses()).copied());
        return select_only(&format!("DNS record {name}"), &nodes, &addresses).map(Some);
    }

    let name = text.strip_prefix("user:").unwrap_or(text);
    let user = names.state.user_named(tenant.record.id, name).ok().flatten();
    let Some(user) = user.filter(|_| names.shows_users) else { return Ok(None) };
    let nodes = Vec::from_iter(tenant.nodes.values().filter(|node| node.owner == Some(user.id)));
    select_only(&format!("user {}", user.name), &nodes, &[]).map(Some)
}

fn select_only(
    subject: &str,
    nodes: &[&Arc<Node>],
    addresses: &[IpAddr],
) -> Result<String, Problem> {
    match (nodes, addresses) {
        ([node], []) => Ok(node.id.text()),
        ([], [address]) => Ok(address.to_string()),
        ([], []) => Err(Problem::new(
            StatusCode::NOT_FOUND,
            "node_not_found",
            format!("{subject} has no node; specify a node or an address instead"),
        )),
        _ => {
            let all = nodes.iter().map(|node| node.name.to_string());
            let all = all.chain(addresses.iter().map(IpAddr::to_string));
            let listed = Vec::from_iter(all.take(CANDIDATES_MAX)).join(", ");
            let detail = format!("{subject} has several nodes or addresses; specify one: {listed}");
            Err(Problem::new(StatusCode::CONFLICT, "name_ambiguous", detail))
        }
    }
}
