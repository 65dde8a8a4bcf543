//! Builds the document of a tenant's current settings.

use crate::document::access::required_subject;
use crate::document::planner::{GATEWAY_NODE, NEW_GATEWAY};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::dns::NameEntry;
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::net::address::{ipv4_text, ipv6_text};
use cvlan_core::node::app_range::unsupported_range;
use cvlan_core::policy::auto_approver_map::auto_approvers_proto;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::rule::services_proto;
use cvlan_core::policy::selector::Term;
use cvlan_core::policy::subnet::subnets_proto;
use cvlan_core::policy::tag_owner_map::tag_owners_proto;
use cvlan_core::rules::LEVEL_11;
use cvlan_core::state::ServerDecision;
use cvlan_core::state::User;
use cvlan_core::state::ledger::{Entry, EntryKind};
use cvlan_core::state::site::Site;
use cvlan_core::state::{Gateway, Group, Node, Reached, Route, State, Status, TenantState};
use cvlan_proto::{StringList, v1};
use std::net::IpAddr;
use std::sync::Arc;

/// Ephemeral nodes are omitted, also from routes, groups and DNS records. Without `shows_users`, the
/// document has no users, and its rules have their ids.
pub fn export(state: &State, tenant: &TenantState, shows_users: bool) -> v1::Settings {
    let cvlans = tenant.cvlans.values().map(|cvlan| {
        let (ipv4, ipv6) = (cvlan.record.ipv4.to_string(), cvlan.record.ipv6);
        let ipv6 = ipv6.map(|range| range.to_string());
        let settings = v1::CvlanSettings {
            was: None,
            ipv4: Some(ipv4),
            ipv6,
            self_service: Some(cvlan.record.self_service),
            approval: Some(cvlan.record.approval.as_str().to_owned()),
            apps: cvlan.record.apps.then_some(true),
            taildrop: cvlan.record.taildrop.then_some(true),
            flow_logs: cvlan.record.flow_logs.to_proto(),
            device_ranges: cvlan.record.listed_device_ranges(),
            any_range: (cvlan.record.apps
                && unsupported_range(cvlan.record.ipv4, cvlan.record.ipv6).is_some())
            .then_some(true),
        };
        (cvlan.record.name.to_string(), settings)
    });
    // A controller of version 0.4 refuses the entry of a gateway.
    let lists_gateways = state.system.feature_level >= LEVEL_11;
    let nodes = tenant.nodes.values().filter(|node| match node.reached {
        Reached::AsGateway => lists_gateways && !is_default_gateway(node),
        _ => !node.is_ephemeral(),
    });
    let nodes = nodes.map(|node| (node_name(tenant, node), node_settings(state, tenant, node)));
    let groups = tenant
        .groups
        .values()
        .map(|group| (group.name.to_string(), group_settings(state, tenant, group, shows_users)));
    let gateways = tenant.gateways.values().map(|gateway| {
        let vrouters = Some(vrouter_names(state, gateway).into());
        (cvlan_name(tenant, gateway.cvlan).to_owned(), v1::GatewaySettings { vrouters })
    });
    let sites =
        tenant.sites.values().map(|site| (site.name.to_string(), site_settings(tenant, site)));
    let users = state.users.values().filter(|user| shows_users && user.tenant == tenant.record.id);
    let users = users.map(|user| {
        let role = Some(user.role.as_str().to_owned());
        let subject = required_subject(user).map(str::to_owned);
        (
            user.name.to_string(),
            v1::UserSettings {
                role,
                subject,
                seen: seen_of_user(tenant, user),
                also_seen: also_seen(&demotions_of(tenant, user)),
            },
        )
    });
    let policy = tenant.policy();
    v1::Settings {
        cvlans: cvlans.collect(),
        nodes: nodes.collect(),
        groups: groups.collect(),
        gateways: gateways.collect(),
        routes: routes(tenant),
        sites: sites.collect(),
        names: tenant
            .names
            .records()
            .map(|it| (name_key(tenant, it), record_settings(tenant, it)))
            .collect(),
        domains: tenant
            .names
            .domains()
            .map(|it| (name_key(tenant, it), domain_settings(it)))
            .collect(),
        servers: (!tenant.server_decisions.is_empty()).then(|| server_settings(tenant)),
        users: users.collect(),
        policy: Some(policy_settings(&Names { state, tenant, policy: &policy, shows_users })),
        seen: None,
    }
}

/// The section `gateways` alone recreates such a node.
fn is_default_gateway(node: &Node) -> bool {
    *node.name == *GATEWAY_NODE
        && node.tags.is_empty()
        && node.details.description().is_empty()
        && node.status.setting() == Status::Active
}

pub(super) fn cvlan_name(tenant: &TenantState, id: CvlanId) -> &str {
    tenant.cvlans.get(&id).map_or("", |cvlan| &cvlan.record.name)
}

/// `CVLAN/NAME`.
pub(super) fn node_name(tenant: &TenantState, node: &Node) -> String {
    format!("{}/{}", cvlan_name(tenant, node.cvlan), node.name)
}

pub(super) fn node_name_by_id(tenant: &TenantState, id: NodeId) -> Option<String> {
    tenant.nodes.get(&id).map(|node| node_name(tenant, node))
}

/// Sorted, so that a failover does not change the document.
pub(super) fn vrouter_names(state: &State, gateway: &Gateway) -> Vec<String> {
    let vrouters = gateway.vrouters.iter().filter_map(|id| state.vrouters.get(id));
    let mut names: Vec<_> = vrouters.map(|vrouter| vrouter.name.to_string()).collect();
    names.sort();
    names
}

pub(super) fn sorted(names: impl Iterator<Item = String>) -> StringList {
    let mut names: Vec<_> = names.collect();
    names.sort();
    names.into()
}

/// A deleted user has only an id.
pub(super) fn owner_name(state: &State, node: &Node) -> Option<String> {
    let id = node.owner?;
    Some(state.users.get(&id).map_or_else(|| id.text(), |user| user.name.to_string()))
}

pub(super) fn node_settings(state: &State, tenant: &TenantState, node: &Node) -> v1::NodeSettings {
    let common = v1::NodeSettings {
        owner: owner_name(state, node),
        seen: seen_of_node(tenant, node),
        also_seen: also_seen(&tenant.disablings_of(node)),
        tags: Some(node.tags.to_vec().into()),
        description: Some(node.details.description().to_owned()),
        status: Some(node.status.setting().as_str().to_owned()),
        ..Default::default()
    };
    if node.reached == Reached::AsGateway {
        return v1::NodeSettings { was: Some(NEW_GATEWAY.to_owned()), ..common };
    }
    // A file must not recreate a user's device, because it would lack its owner and its key expiry.
    if node.has_client() || node.owner.is_some() {
        return common;
    }
    let is_through = node.reached == Reached::ThroughGateway;
    let has_choice = is_through || tenant.gateways.contains_key(&node.cvlan);
    // A deleted exit node stays assigned, but has no name.
    let exit = match node.details.exit() {
        Some(id) if tenant.ephemeral_nodes.contains(&id) => None,
        Some(id) => tenant.nodes.get(&id).map(|exit| exit.name.to_string()),
        None => Some(String::new()),
    };
    v1::NodeSettings {
        key: Some(BASE64.encode(node.wg_key)),
        endpoints: Some(node.endpoints.to_vec().into()),
        through_gateway: has_choice.then_some(is_through),
        exit,
        ipv4: Some(ipv4_text(node.ipv4)),
        ipv6: node.ipv6.map(ipv6_text),
        ..common
    }
}

fn group_settings(
    state: &State,
    tenant: &TenantState,
    group: &Group,
    shows_users: bool,
) -> v1::GroupSettings {
    let nodes = group.nodes.iter().filter(|id| !tenant.ephemeral_nodes.contains(*id));
    let nodes = nodes.filter_map(|id| node_name_by_id(tenant, *id));
    let users = group.users.iter().filter_map(|id| Some(state.users.get(id)?.name.to_string()));
    v1::GroupSettings {
        was: None,
        description: Some(group.description.to_string()),
        nodes: Some(sorted(nodes)),
        // A provider owns the users of its groups.
        users: (shows_users && group.source.is_none()).then(|| sorted(users)),
    }
}

/// The routes that belong to no site and to no ephemeral node. Those of one prefix are in their order of preference.
pub(super) fn listed_routes(tenant: &TenantState) -> impl Iterator<Item = &Route> {
    let routes = tenant.route_prefixes.values().filter_map(|id| tenant.routes.get(id));
    let routes = routes.filter(|route| !tenant.ephemeral_nodes.contains(&route.via));
    routes.map(|route| &**route).filter(|route| tenant.sites.values().all(|s| s.route != route.id))
}

fn routes(tenant: &TenantState) -> Vec<v1::RouteSettings> {
    let mut routes: Vec<_> = listed_routes(tenant).collect();
    routes.sort_by_key(|route| cvlan_name(tenant, route.cvlan));
    let settings = |route: &Route| {
        let router = tenant.nodes.get(&route.via);
        let is_gateway = router.is_some_and(|node| node.reached == Reached::AsGateway);
        v1::RouteSettings {
            prefix: route.prefix.to_string(),
            local_prefix: route.local_prefix.map(|it| it.to_string()),
            via: node_name_by_id(tenant, route.via).unwrap_or_default(),
            masquerade: Some(route.masquerade),
            inbound: Some(route.inbound || is_gateway),
            description: Some(route.description.to_string()),
            approved: route.offered.then_some(!route.awaits_approval),
        }
    };
    routes.into_iter().map(settings).collect()
}

pub(super) fn site_settings(tenant: &TenantState, site: &Site) -> v1::SiteSettings {
    v1::SiteSettings {
        cvlan: Some(cvlan_name(tenant, site.cvlan).to_owned()),
        remote: Some(site.remote.to_string()),
        network: tenant.routes.get(&site.route).map(|route| route.prefix.to_string()),
    }
}

/// `CVLAN/NAME`, with the shortest form of the name.
pub(super) fn name_key(tenant: &TenantState, entry: &NameEntry) -> String {
    let cvlan = tenant.cvlans.get(&entry.cvlan).map(|cvlan| &cvlan.record);
    cvlan.map(|cvlan| format!("{}/{}", cvlan.name, entry.name.short(cvlan))).unwrap_or_default()
}

fn record_settings(tenant: &TenantState, record: &NameEntry) -> v1::NameSettings {
    let nodes = record.data.nodes().iter().filter_map(|id| tenant.nodes.get(id));
    let nodes = nodes.filter(|node| !node.is_ephemeral()).map(|node| node.name.to_string());
    let mut to = Vec::from(sorted(nodes));
    to.extend(record.data.addresses().iter().map(IpAddr::to_string));
    v1::NameSettings { to: Some(to.into()), description: Some(record.description.to_string()) }
}

fn domain_settings(domain: &NameEntry) -> v1::DomainSettings {
    let servers: Vec<_> = domain.data.servers().iter().map(IpAddr::to_string).collect();
    let description = Some(domain.description.to_string());
    v1::DomainSettings { servers: Some(servers.into()), description }
}

pub(super) fn policy_settings(names: &Names<'_>) -> v1::PolicySetRequest {
    let policy = names.policy;
    let term = |term: &Term| match term {
        // The id reads the same after the node's removal.
        Term::Node(id) if names.tenant.ephemeral_nodes.contains(id) => term.to_string(),
        _ => names.text(term),
    };
    v1::PolicySetRequest {
        rules: policy.all_rules().map(|rule| rule.to_proto(term)).collect(),
        services: services_proto(&policy.services),
        tests: policy.tests.iter().map(|test| test.to_proto(term)).collect(),
        subnets: Some(subnets_proto(&policy.subnets)),
        routers: Some(policy.routers.as_str().to_owned()),
        tag_owners: Some(tag_owners_proto(&policy.tag_owners, term)),
        // An older cvlanctl refuses these sections.
        auto_approvers: (!policy.auto_approvers.is_empty())
            .then(|| auto_approvers_proto(&policy.auto_approvers, term)),
        ssh: policy.ssh_response(term),
        ..Default::default()
    }
}

/// The value of `seen` in the export of a node.
pub(super) fn seen_of_node(tenant: &TenantState, node: &Node) -> Option<u64> {
    let disablings = tenant.disablings_of(node);
    disablings.iter().chain(tenant.unaccepted_name(node)).map(|it| it.seq.0).max()
}

pub(super) fn seen_of_user(tenant: &TenantState, user: &User) -> Option<u64> {
    let demotion = demotions_of(tenant, user).last().map(|it| it.seq.0);
    demotion.max(tenant.ledger.deletion_of_user(&user.name))
}

fn demotions_of(tenant: &TenantState, user: &User) -> Vec<Arc<Entry>> {
    tenant.ledger.of_kind(&user.id.text(), EntryKind::Demoted)
}

/// The events before the one in `seen`, if a file has to name each.
fn also_seen(revocations: &[Arc<Entry>]) -> Option<cvlan_proto::StringList> {
    let (_, earlier) = revocations.split_last()?;
    let is_needed = !earlier.is_empty() && revocations.iter().any(|it| it.is_repeat());
    is_needed.then(|| Vec::from_iter(earlier.iter().map(|it| it.seq.to_string())).into())
}

pub(super) fn server_settings(tenant: &TenantState) -> v1::ServerSettings {
    let name = |term: &Term| match term {
        Term::Node(id) => node_name_by_id(tenant, *id),
        _ => Some(term.to_string()),
    };
    let list = |decision| Some(sorted(tenant.decided_servers(decision).filter_map(name)));
    v1::ServerSettings { watch: list(ServerDecision::Watch), ignore: list(ServerDecision::Ignore) }
}
