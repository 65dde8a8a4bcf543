//! Warns if the access rules keep nodes from querying a split DNS server.

use crate::id::{CvlanId, NodeId};
use crate::name::plural;
use crate::policy::analysis::explain::explain;
use crate::policy::analysis::reach::{Direction, Endpoint, reach};
use crate::policy::rule::Effect;
use crate::policy::selector::{Selector, Term};
use crate::policy::subject::Subject;
use crate::policy::topology::Topology;
use crate::state::{Node, Reached, Status, TenantState};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of nodes that the warning names.
const NAMED_MAX: usize = 3;

/// Costs one [`reach`] query. Rules do not apply to a server that is neither a node nor in a routed subnet.
pub fn blocked_warning(
    tenant: &TenantState,
    cvlan: CvlanId,
    server: IpAddr,
    now_ms: u64,
) -> Option<String> {
    let policy = tenant.policy();
    let dns = policy.ports(&["udp/53".to_owned()]);
    let nodes =
        || tenant.nodes.values().map(|node| &**node).filter(move |node| node.cvlan == cvlan);
    let host = nodes().find(|node| node.has_address(server));
    let topology = Topology::of(tenant, cvlan);

    // The server itself, or its routers, need no tunnel.
    let (local, destination) = match host {
        Some(host) => (vec![host.id], Subject::new(tenant, host)),
        None => {
            let (_, routers) = topology.longest_match(server)?;
            (
                routers.all.clone(),
                Subject::external(tenant, &topology, server, Some(routers.active?)),
            )
        }
    };

    let selector = Selector(vec![Term::Prefix(server.into())]);
    let endpoint = host.map_or(Endpoint::External(&selector), Endpoint::Machine);
    let reached = reach(tenant, &policy, endpoint, Direction::To, now_ms).machines;
    let allowed = reached.iter().filter(|(_, open)| open.some.covers(&dns));
    let allowed: BTreeSet<NodeId> = allowed.map(|(node, _)| node.id).chain(local).collect();

    // A gateway queries from the addresses of its devices.
    let clients =
        nodes().filter(|it| it.status == Status::Active && it.reached != Reached::AsGateway);
    let blocked: Vec<&Node> = clients.filter(|node| !allowed.contains(&node.id)).collect();

    let rules =
        explain(&policy, &Subject::new(tenant, blocked.first()?), &destination, now_ms).rules;
    let deny = rules.iter().find(|it| it.rule.effect == Effect::Deny && it.ports.overlaps(&dns));
    let remedy = match deny {
        Some(deny) => format!("add an exception to deny rule {}", deny.rule.name),
        None => format!(
            "allow it with `cvlanctl policy allow cvlan:{} {}{} udp/53,tcp/53`",
            tenant.cvlans.get(&cvlan)?.record.name,
            if host.is_some() { "" } else { "subnet:" },
            IpNet::from(server)
        ),
    };
    Some(format!(
        "the access rules block DNS to {server} for {}; {remedy}",
        describe_nodes(&blocked)
    ))
}

fn describe_nodes(nodes: &[&Node]) -> String {
    let names = Vec::from_iter(nodes.iter().take(NAMED_MAX).map(|node| &*node.name)).join(", ");
    match nodes.len().saturating_sub(NAMED_MAX) {
        0 => names,
        more => format!("{names} and {}", plural(more, "more node")),
    }
}
