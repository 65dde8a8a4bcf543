//! The problems of a tenant's nodes, routes, ranges and pending changes.

use crate::service::resources::node::columns::attention_of;
use crate::service::status::report::Severity::{self, Critical, Warning};
use crate::service::status::report::{item, name_some};
use cvlan_core::State;
use cvlan_core::device::config::Configs;
use cvlan_core::id::NodeId;
use cvlan_core::name::plural;
use cvlan_core::node::Status;
use cvlan_core::node::state::Attention;
use cvlan_core::rules::timestamp;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::StatusItem;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::service::App;

/// Machines and the web UI warn of a key's expiry for the same time.
const KEY_NOTICE_DAYS: u64 = 3;
const DAY_MS: u64 = 24 * 3_600_000;

/// The item for all nodes that need attention for one reason.
struct NodeProblem {
    attention: Attention,
    severity: Severity,
    code: &'static str,
    /// The names follow it.
    heading: &'static str,
    /// The command's verb if it is only one node, and else the whole command.
    verb: &'static str,
    list: &'static str,
}

const TROUBLED_NODES: &str = "cvlanctl node list trouble";
const NODE_PROBLEMS: [NodeProblem; 5] = [
    NodeProblem {
        attention: Attention::Faulty,
        severity: Critical,
        code: "node_faulty",
        heading: "connected, but no packets pass",
        verb: "get",
        list: "cvlanctl node list state faulty",
    },
    NodeProblem {
        attention: Attention::Outage,
        severity: Critical,
        code: "node_outage",
        heading: "offline, which cuts off a subnet or devices",
        verb: "get",
        list: TROUBLED_NODES,
    },
    NodeProblem {
        attention: Attention::PendingApproval,
        severity: Warning,
        code: "node_approval",
        heading: "waiting for approval",
        verb: "approve",
        list: "cvlanctl node list --status pending_approval",
    },
    NodeProblem {
        attention: Attention::Degraded,
        severity: Warning,
        code: "node_degraded",
        heading: "online with a fault or warning",
        verb: "get",
        list: TROUBLED_NODES,
    },
    NodeProblem {
        attention: Attention::ConfigOutdated,
        severity: Warning,
        code: "config_outdated",
        heading: "using an outdated WireGuard file",
        verb: "get",
        list: TROUBLED_NODES,
    },
];

/// Reads every node, and so blocks.
pub(super) fn items(app: &App, state: &State, tenant: &TenantState) -> Vec<StatusItem> {
    let mut items = node_items(app, state, tenant);
    items.extend(route_items(tenant));
    items.extend(pending_changes(tenant));
    items.extend(expiring_nodes(tenant));
    let ranges = tenant.cvlans.values().filter_map(|cvlan| cvlan.range_warning());
    items.extend(ranges.map(|it| item(Warning, "range_nearly_full", it, "")));
    items
}

fn node_items(app: &App, state: &State, tenant: &TenantState) -> Vec<StatusItem> {
    let mut configs = Configs::new(state, tenant);
    let mut troubled = Vec::from_iter(tenant.nodes.values().filter_map(|node| {
        let config = configs.state_of(node);
        Some((attention_of(app, state, tenant, node, config.as_ref())?, &**node))
    }));
    troubled.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));

    let items = NODE_PROBLEMS.iter().filter_map(|problem| {
        let alike = troubled.iter().filter(|(attention, _)| *attention == problem.attention);
        let nodes = Vec::from_iter(alike.map(|(_, node)| *node));
        let names = Vec::from_iter(nodes.iter().map(|node| &*node.name));
        let (subject, command) = match nodes.as_slice() {
            [] => return None,
            [node] => {
                // Two CVLANs may each have a node of this name, and a name may be another node's id.
                let is_unique = node.name.parse::<NodeId>().is_err()
                    && !tenant.nodes.values().any(|it| it.id != node.id && it.name == node.name);
                let target = if is_unique { node.name.to_string() } else { node.id.text() };
                (
                    format!("node {} is", node.name),
                    format!("cvlanctl node {} {target}", problem.verb),
                )
            }
            _ => (format!("nodes {} are", name_some(&names)), problem.list.to_owned()),
        };
        Some(item(
            problem.severity,
            problem.code,
            format!("{subject} {}", problem.heading),
            command,
        ))
    });
    let mut items = Vec::from_iter(items);

    // A gateway that a node's item already names needs no second one.
    let down = tenant.gateways.values().filter(|gateway| {
        gateway.node.is_none_or(|id| {
            tenant.fault_of(id).is_some() && !troubled.iter().any(|(_, node)| node.id == id)
        })
    });
    let cvlans = down.filter_map(|gateway| tenant.cvlans.get(&gateway.cvlan));
    let cvlans = Vec::from_iter(cvlans.map(|cvlan| &*cvlan.record.name));
    if !cvlans.is_empty() {
        let detail = format!("no gateway is running in CVLAN {}", name_some(&cvlans));
        items.push(item(Warning, "gateway_down", detail, "cvlanctl gateway list"));
    }
    items
}

fn route_items(tenant: &TenantState) -> Vec<StatusItem> {
    let mut items = Vec::new();
    let unreachable = tenant.networks_unreachable();
    if unreachable > 0 {
        let detail = format!("no route works to {}", plural(unreachable, "subnet"));
        items.push(item(Critical, "subnet_unreachable", detail, "cvlanctl route list -o wide"));
    }
    let offers = tenant.routes.values().filter(|route| route.awaits_approval);
    let offers = Vec::from_iter(offers.filter_map(|route| {
        let router = tenant.nodes.get(&route.via).filter(|node| node.status == Status::Active)?;
        Some(format!("{} via {}", route.prefix, router.name))
    }));
    if !offers.is_empty() {
        let detail = format!("advertised routes are waiting for approval: {}", name_some(&offers));
        items.push(item(Warning, "route_approval", detail, "cvlanctl route list"));
    }
    items
}

fn pending_changes(tenant: &TenantState) -> Option<StatusItem> {
    let next_ms = tenant.pending_changes.iter().map(|change| change.confirm_by_ms).min()?;
    let detail = format!(
        "{} will be rolled back unless confirmed, starting at {}",
        plural(tenant.pending_changes.len(), "change"),
        timestamp(next_ms).to_utc_text()
    );
    Some(item(Warning, "change_unconfirmed", detail, "cvlanctl change list"))
}

/// A user's own machine asks that user to log in. Only a server or a router needs an administrator.
fn expiring_nodes(tenant: &TenantState) -> Option<StatusItem> {
    let due = tenant.keys_due(now_ms() + KEY_NOTICE_DAYS * DAY_MS);
    let active = due.filter(|(_, node)| {
        let is_shared = node.owner.is_none()
            || !node.tags.is_empty()
            || tenant.routes_via(node.id).next().is_some();
        node.status == Status::Active && is_shared
    });
    let names = Vec::from_iter(active.map(|(_, node)| &*node.name));
    let detail = format!(
        "the keys of servers or routers expire within {KEY_NOTICE_DAYS} days: {}",
        name_some(&names)
    );
    let command = "cvlanctl node list --sort expires --columns name,owner,key-expires";
    (!names.is_empty()).then(|| item(Warning, "node_key_expiring", detail, command))
}
