//! Warns where apps enforce less than agents. An app filters only the new connections that it receives.

use crate::id::NodeId;
use crate::policy::allow_list::{ALLOW_ENTRIES_MAX, Compiler};
use crate::policy::rule::Policy;
use crate::state::{CvlanState, Node, Reached, TenantState};

/// Part of the warning that a change omits if it takes no access away.
pub const ONLY_NEW_CONNECTIONS: &str = "rules stop only new connections";

/// Maximum number of these warnings.
const WARNINGS_MAX: usize = 10;

/// Considers only the apps that `counts` accepts.
pub(super) fn warnings(
    tenant: &TenantState,
    policy: &Policy,
    counts: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    // A CVLAN that accepts no more apps may still have some.
    let mut all = tenant.cvlans.values().flat_map(|cvlan| {
        let nodes =
            cvlan.scope.nodes().filter(|id| counts(*id)).filter_map(|id| tenant.nodes.get(&id));
        let (apps, others): (Vec<&Node>, Vec<&Node>) =
            nodes.map(|node| &**node).partition(|node| node.is_app());

        let mut found = Vec::new();
        if !policy.is_default() && !apps.is_empty() {
            found.extend(open_connections(cvlan, &apps));
            found.extend(others.iter().copied().filter_map(unfiltered_device));
            found.extend(truncated_list(tenant, cvlan, policy, &apps));
            found.extend(apps.iter().filter_map(|app| exposed_exit_node(tenant, app)));
        }
        found.extend(apps.iter().flat_map(|app| unfiltered_subnets(tenant, app)));
        found
    });

    let mut shown: Vec<String> = all.by_ref().take(WARNINGS_MAX).collect();
    if all.next().is_some() {
        shown.push(
            "there are more warnings about apps; `cvlanctl why` shows those of one connection"
                .to_owned(),
        );
    }
    shown
}

fn open_connections(cvlan: &CvlanState, apps: &[&Node]) -> Option<String> {
    let between = match apps {
        [] | [_] => return None,
        [one, other] => format!(
            "the apps {} and {}",
            (&one.name).min(&other.name),
            (&one.name).max(&other.name)
        ),
        _ => format!("the {} apps of {}", apps.len(), cvlan.record.name),
    };
    Some(format!(
        "between {between}, {ONLY_NEW_CONNECTIONS}; an open one ends when no port is allowed in either \
         direction, or when one app is disabled; until then the client's PeerAPI port is open too"
    ))
}

fn truncated_list(
    tenant: &TenantState,
    cvlan: &CvlanState,
    policy: &Policy,
    apps: &[&Node],
) -> Option<String> {
    // A list grows with its destinations. Checking only routers saves most requests a compilation.
    let mut routers =
        apps.iter().filter(|app| tenant.routes_via(app.id).next().is_some()).peekable();
    routers.peek()?;

    let compiler = Compiler::new(tenant, cvlan, policy, 0);
    let router = routers.find(|app| compiler.allow_list(app).is_truncated)?;
    Some(format!(
        "app {} needs more than {ALLOW_ENTRIES_MAX} filter entries, so it drops some allowed connections; run the agent \
         on this router",
        router.name
    ))
}

fn exposed_exit_node(tenant: &TenantState, app: &Node) -> Option<String> {
    tenant.routes_via(app.id).find(|(route, is_active)| *is_active && !route.is_network())?;
    Some(format!(
        "exit node {} is an app, so rules for the internet may also open its own public addresses; run the agent on \
         it, or block them in its firewall",
        app.name
    ))
}

fn unfiltered_device(node: &Node) -> Option<String> {
    (node.is_device() && node.reached == Reached::Directly).then(|| {
        format!(
            "device {} uses no gateway, so an app that is its peer reaches all its ports",
            node.name
        )
    })
}

fn unfiltered_subnets(tenant: &TenantState, app: &Node) -> Vec<String> {
    let routes =
        tenant.routes_via(app.id).filter(|(route, _)| route.is_network() && !route.inbound);
    let warnings = routes.map(|(route, _)| {
        format!(
            "app {} does not stop hosts in {prefix} from connecting to machines and devices, as far as the rules allow; \
             deny subnet:{prefix} if needed, then set --inbound on the route",
            app.name,
            prefix = route.prefix
        )
    });
    warnings.collect()
}
