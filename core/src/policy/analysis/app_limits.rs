//! Warns where apps enforce less than agents. An app filters only the new connections that it receives.

use crate::fault::list_names;
use crate::id::NodeId;
use crate::policy::allow_list::{ALLOW_ENTRIES_MAX, Compiler};
use crate::policy::analysis::explain::explain;
use crate::policy::analysis::warnings::{general_warning, node_warning};
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::End;
use crate::policy::subject::Subject;
use crate::state::{CvlanState, Node, Reached, Status, TenantState};
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1;
use std::sync::Arc;

/// Maximum number of these warnings.
const WARNINGS_MAX: usize = 10;
/// Maximum number of rules, and of apps at each end of one, among which a change looks for a connected pair.
const CANDIDATES_MAX: usize = 8;

/// Considers only the apps that `counts` accepts.
pub(super) fn warnings(
    tenant: &TenantState,
    policy: &Policy,
    counts: impl Fn(NodeId) -> bool,
) -> Vec<v1::PolicyWarning> {
    // A CVLAN that accepts no more apps may still have some.
    let mut all = tenant.cvlans.values().flat_map(|cvlan| {
        let nodes =
            cvlan.scope.nodes().filter(|id| counts(*id)).filter_map(|id| tenant.nodes.get(&id));
        let (apps, others): (Vec<&Node>, Vec<&Node>) =
            nodes.map(|node| &**node).partition(|node| node.is_app());

        let mut found = Vec::new();
        if !policy.is_default() && !apps.is_empty() {
            found.extend(others.iter().copied().filter_map(unfiltered_device));
            found.extend(truncated_list(tenant, cvlan, policy, &apps));
            found.extend(apps.iter().filter_map(|app| exposed_exit_node(tenant, app)));
        }
        found.extend(apps.iter().flat_map(|app| unfiltered_subnets(tenant, app)));
        found
    });

    let mut shown: Vec<_> = all.by_ref().take(WARNINGS_MAX).collect();
    if all.next().is_some() {
        let more = "there are more warnings about apps than are listed; run `cvlanctl why` to see \
             the warnings for one connection";
        shown.push(general_warning(more.to_owned()));
    }
    shown
}

/// The warning for two apps that the rules connect, but not on all ports.
pub fn open_connections(
    tenant: &TenantState,
    policy: &Policy,
    pair: [&Node; 2],
    now_ms: u64,
) -> Option<String> {
    let [one, other] = pair;
    let are_apps = pair.iter().all(|node| node.is_app() && node.status == Status::Active);
    if !are_apps || one.cvlan != other.cvlan || one.id == other.id {
        return None;
    }

    let [from, to] = pair.map(|node| Subject::new(tenant, node));
    let [forward, back] =
        [(&from, &to), (&to, &from)].map(|(a, b)| explain(policy, a, b, now_ms).open);
    let are_peers = !forward.is_empty() || !back.is_empty();
    (are_peers && !forward.covers(&Ports::all())).then(|| {
        format!(
            "between the apps {} and {}, rules stop only new connections. Open connections \
             continue, and the port of Tailscale's built-in services (PeerAPI) stays reachable. \
             To block all traffic between the two apps, allow no port in either direction, or \
             disable one app",
            (&one.name).min(&other.name),
            (&one.name).max(&other.name)
        )
    })
}

/// The rules by which a change can take access away: its new denies, and the allows that it ends or limits in time.
pub fn closing_rules<'p>(
    before: &'p Policy,
    after: &'p Policy,
) -> impl Iterator<Item = &'p Arc<Rule>> {
    let only_in = |one: &'p Policy, other: &'p Policy| {
        let differs = move |(number, rule): &(&u32, &Arc<Rule>)| {
            other.rules.get(*number).is_none_or(|it| it.name != rule.name)
        };
        one.rules.iter().filter(differs).map(|(_, rule)| rule)
    };
    let added = only_in(after, before)
        .filter(|rule| rule.effect == Effect::Deny || rule.until_ms.is_some());
    added.chain(only_in(before, after).filter(|rule| rule.effect == Effect::Allow))
}

/// [`open_connections`] for a pair of apps that a change concerns.
pub fn open_after_change(
    tenant: &TenantState,
    before: &Policy,
    after: &Policy,
    now_ms: u64,
) -> Option<String> {
    let mut rules = closing_rules(before, after).take(CANDIDATES_MAX).peekable();
    rules.peek().filter(|_| !tenant.app_cvlans.is_empty())?;
    let apps = tenant.nodes.values().filter(|node| node.is_app());
    let apps: Vec<Subject<'_>> = apps.map(|node| Subject::new(tenant, node)).collect();

    let matching = |end: &End| -> Vec<&Node> {
        let selects =
            |app: &&Subject<'_>| end.any_of.iter().any(|it| app.is_selected(after, it, true));
        apps.iter().filter(selects).filter_map(Subject::node).take(CANDIDATES_MAX).collect()
    };
    rules.find_map(|rule| {
        let destinations = matching(&rule.pairs.to);
        let sources = matching(&rule.pairs.from);
        let mut pairs =
            sources.iter().flat_map(|from| destinations.iter().map(move |to| [*from, *to]));
        pairs.find_map(|pair| open_connections(tenant, after, pair, now_ms))
    })
}

/// The warning about apps that no controller reaches.
pub fn unreached_warning(names: Vec<&str>) -> Option<String> {
    let noun = if names.len() == 1 { "app" } else { "apps" };
    (!names.is_empty()).then(|| {
        format!(
            "this change does not reach the {noun} {} yet; an app that is not connected to a \
             controller keeps its last peers and rules until it reconnects",
            list_names(names)
        )
    })
}

fn truncated_list(
    tenant: &TenantState,
    cvlan: &CvlanState,
    policy: &Policy,
    apps: &[&Node],
) -> Option<v1::PolicyWarning> {
    // A list grows with its destinations. Checking only routers saves most requests a compilation.
    let mut routers =
        apps.iter().filter(|app| tenant.routes_via(app.id).next().is_some()).peekable();
    routers.peek()?;

    let compiler = Compiler::new(tenant, cvlan, policy, 0);
    let router = routers.find(|app| compiler.allow_list(app).is_truncated)?;
    let detail = format!(
        "app {} needs more than {ALLOW_ENTRIES_MAX} filter entries for the access rules, so it \
         drops some allowed connections; run the CVLAN agent instead of Tailscale on that node",
        router.name
    );
    Some(node_warning(router.id, detail))
}

fn exposed_exit_node(tenant: &TenantState, app: &Node) -> Option<v1::PolicyWarning> {
    tenant.routes_via(app.id).find(|(route, is_active)| *is_active && !route.is_network())?;
    let detail = format!(
        "exit node {} is an app, so a rule that allows the internet may also allow connections to \
         the exit node's own public addresses. Block such connections in the exit node's \
         firewall, or replace Tailscale with the CVLAN agent",
        app.name
    );
    Some(node_warning(app.id, detail))
}

fn unfiltered_device(node: &Node) -> Option<v1::PolicyWarning> {
    (node.is_device() && node.reached == Reached::Directly).then(|| {
        let detail = format!(
            "device {} uses no gateway, so it enforces no rules, and apps among its peers can \
             reach all its ports. Put the device behind a gateway with `cvlanctl node update \
             NAME --through-gateway`, and give it a new WireGuard file",
            node.name
        );
        node_warning(node.id, detail)
    })
}

fn unfiltered_subnets(tenant: &TenantState, app: &Node) -> Vec<v1::PolicyWarning> {
    let routes =
        tenant.routes_via(app.id).filter(|(route, _)| route.is_network() && !route.inbound);
    let warnings = routes.map(|(route, _)| {
        format!(
            "app {} does not stop hosts in {prefix} from opening connections to machines and \
             devices. The route is outbound only, but apps cannot enforce that, so only the \
             access rules apply. To block these connections, add a deny rule from \
             subnet:{prefix}. This warning stays until you set --inbound on the route",
            app.name,
            prefix = route.prefix
        )
    });
    warnings.map(|detail| node_warning(app.id, detail)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::nouns::node::NodeCommand;
    use crate::policy::analysis::warnings::sentences;
    use crate::testing::apps::{actor_of, app_login, by_user, set_apps};
    use crate::testing::own::{ANN, BOB, office};
    use crate::testing::policy::{policy_of, request};
    use crate::testing::{World, node, node_create, user};

    const ANNS_APP: u8 = 11;
    const BOBS_APP: u8 = 12;
    /// A first and only rule counts as the default policy.
    const SECOND_RULE: &str = "web allow tcp/80 from any to tag:web";

    fn world() -> World {
        let mut w = office("off");
        w.ok(set_apps(true));
        for (owner, n) in [(ANN, ANNS_APP), (BOB, BOBS_APP)] {
            let login = app_login(n, n, by_user(&w, user(owner)));
            let actor = actor_of(&login);
            w.when(actor, Command::Node(NodeCommand::AppLogin(Box::new(login)))).unwrap();
        }
        w
    }

    #[test]
    fn only_a_connected_pair_of_apps_gets_the_warning_about_open_connections() {
        let w = world();
        let apps = [ANNS_APP, BOBS_APP].map(|n| w.stored_node(n.into()));
        let server = format!("node:{}", node(1));
        for (ports, to, is_expected) in
            [("tcp/22", &*server, false), ("tcp/22", "user:bob", true), ("all", "user:bob", false)]
        {
            let rule = format!("ssh allow {ports} from any to {to}");
            let policy = policy_of(&w, &request(&[&rule, SECOND_RULE])).unwrap();
            let warning = open_connections(w.first_tenant(), &policy, apps, w.now_ms);
            assert_eq!(warning.is_some(), is_expected, "{rule}");
            assert_eq!(
                sentences(&warnings(w.first_tenant(), &policy, |_| true)),
                [""; 0],
                "{rule}"
            );
        }
    }

    #[test]
    fn a_warning_about_a_device_has_its_id() {
        let mut w = world();
        w.ok(node_create(1, 1, 30, "printer"));
        let policy =
            policy_of(&w, &request(&["ssh allow tcp/22 from any to any", SECOND_RULE])).unwrap();

        let found = warnings(w.first_tenant(), &policy, |_| true);
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.node_id())), [node(30).text()]);
    }
}
