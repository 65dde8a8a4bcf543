//! Warns where apps enforce less than agents. An app filters only the new connections that it receives.

use crate::id::NodeId;
use crate::policy::allow_list::{ALLOW_ENTRIES_MAX, Compiler};
use crate::policy::rule::Policy;
use crate::state::{CvlanState, Node, TenantState};

/// Maximum number of these warnings.
const WARNINGS_MAX: usize = 10;

/// Considers only the apps that `counts` accepts.
pub(super) fn warnings(
    tenant: &TenantState,
    policy: &Policy,
    counts: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    let cvlans = tenant.cvlans.values().filter(|cvlan| cvlan.record.apps);
    let all = cvlans.flat_map(|cvlan| {
        let nodes =
            cvlan.scope.nodes().filter(|id| counts(*id)).filter_map(|id| tenant.nodes.get(&id));
        let apps: Vec<&Node> = nodes.filter(|node| node.is_app()).map(|node| &**node).collect();

        let mut found = Vec::new();
        if !policy.is_default() {
            found.extend(open_connections(cvlan, &apps));
            found.extend(truncated_list(tenant, cvlan, policy, &apps));
            found.extend(apps.iter().filter_map(|app| exposed_exit_node(tenant, app)));
        }
        found.extend(apps.iter().filter_map(|app| unfiltered_subnet(tenant, app)));
        found
    });
    all.take(WARNINGS_MAX).collect()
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
        "between {between}, rules stop only new connections; an open one ends when no port is allowed in either \
         direction, or when one app is disabled"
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

fn unfiltered_subnet(tenant: &TenantState, app: &Node) -> Option<String> {
    let (route, _) =
        tenant.routes_via(app.id).find(|(route, _)| route.is_network() && !route.inbound)?;
    Some(format!(
        "app {} does not stop hosts in {prefix} from connecting to machines and devices, as far as the rules allow; \
         deny subnet:{prefix} if needed, then set --inbound on the route",
        app.name,
        prefix = route.prefix
    ))
}
