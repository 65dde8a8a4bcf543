//! Queries about access rules: `explain`, `who`, `check` and `preview`. They change nothing.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::policy::View;
use crate::service::policy::disabled_rules;
use crate::service::policy::named_endpoint;
use crate::service::policy::people::reaching_users;
use crate::service::policy::ssh_query::Requested;
use crate::service::policy::traffic::{ReplayRequest, ReplayedChange};
use crate::service::resources::node;
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::net::translation::PrefixMap;
use cvlan_core::node::Node;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::app_limits::{open_after_change, open_connections};
use cvlan_core::policy::analysis::budget::check_preview_budget;
use cvlan_core::policy::analysis::check::{PolicySnapshot, check};
use cvlan_core::policy::analysis::enforcement;
use cvlan_core::policy::analysis::explain::{Match, Verdict, explain as explain_pair};
use cvlan_core::policy::analysis::future_nodes::is_future;
use cvlan_core::policy::analysis::preview::{Difference, Machines, Preview, preview as compare};
use cvlan_core::policy::analysis::reach::{
    Coverage, Direction, Endpoint, External, ExternalExplanation, OpenPorts, explain_external,
};
use cvlan_core::policy::analysis::ssh::changes::{LoginChanges, LoginDifference, compare_logins};
use cvlan_core::policy::analysis::warnings::{
    Baseline, general_warning, report_warnings, sentences,
};
use cvlan_core::policy::draft::Draft;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::rollback::dependency_on_pending;
use cvlan_core::policy::rule::{needs_level_8, needs_level_10, needs_level_11};
use cvlan_core::policy::selector::{End, Selector, Term};
use cvlan_core::policy::subject::Subject;
use cvlan_core::policy::subnet::{Routers, parse_prefix};
use cvlan_core::rejection::{Rejection, level_needed};
use cvlan_core::route::auto_approval::approvals_warning;
use cvlan_core::rules::{LEVEL_8, LEVEL_10, LEVEL_11};
use cvlan_core::state::{Reached, Status, TenantState};
use cvlan_describe::document::carrier::unpack_policy;
use cvlan_operations as op;
use cvlan_proto::{StringList, v1};
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::Output;
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::policy::reach_cache::Reachable;
use cvlan_runtime::service::policy::ssh_warnings::{login_warnings, unserved_rules};
use http::StatusCode;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of address ranges in a response to `who`.
const EXTERNAL_MAX: usize = 1_000;
/// Maximum number of address ranges that the warnings of one kind name.
const RANGES_SHOWN_MAX: usize = 10;

/// Applies to every connection between two external addresses, unless they have the same kind of transit.
pub(crate) const NO_TRANSIT: &str =
    "a router with the agent forwards only to and from machines, whatever the rules allow";

/// `None` for an empty list, which responses omit.
pub(crate) fn optional_list(texts: Vec<String>) -> Option<StringList> {
    (!texts.is_empty()).then(|| texts.into())
}

/// One end of a connection, as specified in a request.
pub(crate) enum QueryEndpoint {
    Machine(Arc<Node>),
    External {
        /// The text from the request.
        text: String,
        selector: Selector,
        /// Set if the text is a single address.
        address: Option<IpAddr>,
    },
}

impl QueryEndpoint {
    /// Reads a node's name or id, a DNS record, a user, an address, a prefix, `subnet:NAME`, `subnet:CIDR` or `internet`.
    pub(crate) fn parse(view: &View, text: Option<&str>, is_source: bool) -> Result<Self, Problem> {
        let (tenant, text) = (&view.tenant, text.unwrap_or_default());
        let address: Option<IpAddr> = text.parse().ok();
        if let Some(machine) = address.and_then(|address| machine_at(tenant, address)) {
            return Ok(Self::Machine(machine.clone()));
        }
        let invalid = |detail: String| Problem::invalid("query_invalid", detail);
        let selector = if let Some(prefix) = parse_prefix(text) {
            Selector(vec![Term::Prefix(prefix.map_err(invalid)?)])
        } else if text.split('+').any(|term| term.starts_with("subnet:") || term == "internet")
            // A node may be named `internet`.
            && matches!(tenant.node_find(text), Ok(None))
        {
            view.names().selector(text).map_err(invalid)?
        } else if view.policy.subnets.contains_key(text)
            && matches!(tenant.node_find(text), Ok(None))
        {
            Selector(vec![Term::Subnet(text.into())])
        } else {
            return match node::find(tenant, text) {
                Ok(node) => Ok(Self::Machine(Arc::new(node.clone()))),
                Err(problem) if problem.code == "node_not_found" => {
                    let target = named_endpoint::resolve(&view.names(), text)?.ok_or(problem)?;
                    Self::parse(view, Some(&target), is_source)
                }
                Err(problem) => Err(problem),
            };
        };
        for term in &selector.0 {
            match term {
                Term::Internet if is_source => {
                    let detail = "internet cannot be the source, because exit nodes accept no inbound \
                         connections; specify a node or a subnet";
                    return Err(invalid(detail.to_owned()));
                }
                Term::Subnet(name) if !view.policy.subnets.contains_key(&**name) => {
                    let detail = format!(
                        "subnet {name:?} not found in this tenant; `cvlanctl policy show` lists \
                         the subnets"
                    );
                    return Err(Problem::new(StatusCode::NOT_FOUND, "subnet_not_found", detail));
                }
                _ => {}
            }
        }
        Ok(Self::External { text: text.to_owned(), selector, address })
    }

    pub(crate) fn endpoint(&self) -> Endpoint<'_> {
        match self {
            Self::Machine(node) => Endpoint::Machine(node),
            Self::External { selector, .. } => Endpoint::External(selector),
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Machine(node) => &node.name,
            Self::External { text, .. } => text,
        }
    }

    fn to_proto(&self, view: &View, coverage: &Coverage, is_destination: bool) -> v1::PolicyNode {
        let (tenant, names) = (&view.tenant, view.names());
        match self {
            Self::Machine(node) => node_proto(tenant, node),
            Self::External { text, selector, address } => {
                let carrier = coverage.via.first().and_then(|id| tenant.nodes.get(id));
                // Released clients read the router of a single destination from `id` and `name`.
                let is_single = is_destination && address.is_some() && coverage.via.len() == 1;
                let router = carrier.filter(|_| is_single);
                v1::PolicyNode {
                    id: router.map(|node| node.id.text()).unwrap_or_default(),
                    name: router.map_or_else(|| text.clone(), |node| node.name.to_string()),
                    cvlan: carrier.map(|node| cvlan_name(tenant, node.cvlan)).unwrap_or_default(),
                    external: Some(selector.text(|term| names.text(term))),
                    via: optional_list(node_names(tenant, coverage.via.iter())),
                }
            }
        }
    }

    /// Returns warnings about unrouted addresses, or an error for a single address without any
    /// route.
    fn coverage_warnings(
        &self,
        tenant: &TenantState,
        coverage: &Coverage,
        (is_source, cvlan): (bool, Option<CvlanId>),
    ) -> Result<Vec<String>, Problem> {
        let Self::External { text, address, .. } = self else { return Ok(Vec::new()) };
        let carrier = if is_source { "inbound route" } else { "route or exit node" };
        if !coverage.via.is_empty() {
            let gaps = coverage.gaps.iter().take(RANGES_SHOWN_MAX);
            let warning = |gap| {
                format!(
                    "no {carrier} covers {gap}, so that range is excluded from the result; \
                     `cvlanctl route list` shows the routes"
                )
            };
            return Ok(gaps.map(warning).collect());
        }
        let unrouted =
            format!("no {carrier} covers {text}; `cvlanctl route list` shows the routes");
        let Some(address) = address else { return Ok(vec![unrouted]) };
        let mut cvlans = tenant.cvlans.keys().filter(|id| cvlan.is_none_or(|cvlan| cvlan == **id));
        let route = cvlans.find_map(|cvlan| tenant.route_for_address(*cvlan, *address));
        match route.and_then(|route| tenant.nodes.get(&route.via)) {
            Some(router) if router.status != Status::Active => Ok(vec![disabled_warning(router)]),
            Some(_) => Ok(vec![unrouted]),
            None => {
                let cause = unapproved_route(tenant, cvlan, *address)
                    .or_else(|| translated_addresses(tenant, cvlan, *address))
                    .unwrap_or(unrouted);
                let detail = format!("{address} is not a machine, and {cause}");
                Err(Problem::new(StatusCode::NOT_FOUND, "node_not_found", detail))
            }
        }
    }
}

/// Names the published addresses of a host that a request names by its local address.
fn translated_addresses(
    tenant: &TenantState,
    cvlan: Option<CvlanId>,
    address: IpAddr,
) -> Option<String> {
    let routes = tenant.routes.values().filter(|it| cvlan.is_none_or(|id| id == it.cvlan));
    let published = routes.filter_map(|route| {
        let published = PrefixMap::new(route.local_prefix?, route.prefix)?.map_address(address)?;
        Some(format!("{published} behind {}", tenant.nodes.get(&route.via)?.name))
    });
    let published = Vec::from_iter(published.take(RANGES_SHOWN_MAX)).join(", ");
    (!published.is_empty())
        .then(|| format!("its subnet is translated to another prefix; use {published}"))
}

/// Names the longest advertised subnet route that contains `address` and awaits approval.
fn unapproved_route(
    tenant: &TenantState,
    cvlan: Option<CvlanId>,
    address: IpAddr,
) -> Option<String> {
    let route = tenant
        .routes
        .values()
        .filter(|route| route.awaits_approval && cvlan.is_none_or(|id| id == route.cvlan))
        .filter(|route| route.prefix.prefix_len() > 0 && route.prefix.contains(&address))
        .max_by_key(|route| route.prefix.prefix_len())?;
    let (prefix, via) = (route.prefix, &tenant.nodes.get(&route.via)?.name);
    Some(format!(
        "the route to {prefix} via {via} is not approved; approve it with \
         `cvlanctl route approve {prefix} --via {via}`"
    ))
}

/// The machine with this CVLAN address.
fn machine_at(tenant: &TenantState, address: IpAddr) -> Option<&Arc<Node>> {
    let mut cvlans = tenant.cvlans.values().map(|cvlan| &cvlan.record);
    let is_in_cvlan = cvlans.any(|cvlan| match address {
        IpAddr::V4(address) => cvlan.ipv4.contains(&address),
        IpAddr::V6(address) => cvlan.ipv6.is_some_and(|range| range.contains(&address)),
    });
    let has =
        |node: &&Arc<Node>| address == node.ipv4 || node.ipv6.is_some_and(|own| address == own);
    if is_in_cvlan { tenant.nodes.values().find(has) } else { None }
}

fn cvlan_name(tenant: &TenantState, id: CvlanId) -> String {
    tenant.cvlans.get(&id).map(|cvlan| cvlan.record.name.to_string()).unwrap_or_default()
}

/// Sorted.
fn node_names<'n>(tenant: &TenantState, ids: impl Iterator<Item = &'n NodeId>) -> Vec<String> {
    let mut names: Vec<String> =
        ids.filter_map(|id| tenant.nodes.get(id)).map(|node| node.name.to_string()).collect();
    names.sort_unstable();
    names
}

fn node_proto(tenant: &TenantState, node: &Node) -> v1::PolicyNode {
    let (id, name) = (node.id.text(), node.name.to_string());
    v1::PolicyNode { id, name, cvlan: cvlan_name(tenant, node.cvlan), ..Default::default() }
}

/// Ends the warning about a node that is not active.
pub(crate) const NO_CONNECTIONS: &str = " and has no connections";

fn disabled_warning(node: &Node) -> String {
    let cause = node.explain_status().map_or("is disabled", |(cause, _)| cause);
    format!("{} {cause}{NO_CONNECTIONS}", node.name)
}

/// The ports that a query requests; all ports by default.
pub(crate) fn requested_ports(policy: &Policy, params: &Params) -> Result<Ports, Problem> {
    let Some(text) = params.get("port").filter(|text| !text.is_empty()) else {
        return Ok(Ports::all());
    };
    if !policy.services.contains_key(text) {
        Ports::parse(text).map_err(|fault| Problem::invalid("port_invalid", fault))?;
    }
    Ok(policy.ports(&[text.to_owned()]))
}

/// Warnings about nodes on the path that do not enforce rules. A gateway enforces them for its devices.
fn unenforced(view: &View, machines: &[&Node], carriers: &[&Coverage]) -> Vec<String> {
    let (state, tenant) = (view.names().state, &view.tenant);
    let has_device = machines.iter().any(|node| node.reached == Reached::ThroughGateway);
    let cvlan = machines.last().map(|node| node.cvlan);
    let is_between = |id: NodeId| {
        let gateway = tenant.nodes.get(&id).filter(|node| node.reached == Reached::AsGateway);
        has_device && gateway.is_some_and(|gateway| Some(gateway.cvlan) == cvlan)
    };
    enforcement::warnings(state, tenant, &view.policy, |id| {
        let is_carrier = carriers.iter().any(|coverage| coverage.via.contains(&id));
        is_carrier || machines.iter().any(|node| node.id == id) || is_between(id)
    })
}

/// Explains whether one endpoint may reach another, or log in to it.
pub fn explain(cx: &CallContext) -> Reply<v1::PolicyExplanation> {
    let mut body = explain_with(cx, |has_only_nodes| Requested::login(&cx.query, has_only_nodes))?;
    for end in body.from.iter().chain(&body.to) {
        body.warnings.extend(lock_warnings(cx.tenant()?, end));
    }
    Ok(cx.read(body))
}

/// Warnings about the locks of an endpoint's node, or of its routers.
fn lock_warnings(tenant: &TenantState, end: &v1::PolicyNode) -> Vec<String> {
    let via = Vec::<String>::from(end.via.clone().unwrap_or_default());
    let routers = tenant.routes.values().filter_map(|route| tenant.nodes.get(&route.via));
    let routers = routers.filter(|node| {
        via.iter().any(|name| **name == *node.name) && cvlan_name(tenant, node.cvlan) == end.cvlan
    });
    let nodes = routers.chain(tenant.nodes.get(&NodeId::of(&end.id)));
    let locked = nodes.filter(|node| tenant.is_locked(node.id)).map(|node| &*node.name);
    let warning = |name: &str| {
        format!(
            "{name} is locked, and may drop traffic that the rules allow; check a connection with \
             `cvlanctl why SOURCE DESTINATION`"
        )
    };
    BTreeSet::from_iter(locked).into_iter().map(warning).collect()
}

/// Like [`explain`], for an operation without `?ssh=`.
pub(super) fn explain_ports(cx: &CallContext) -> Result<v1::PolicyExplanation, Problem> {
    explain_with(cx, |_| Ok(None))
}

fn explain_with(
    cx: &CallContext,
    login: impl FnOnce(bool) -> Result<Option<Requested>, Problem>,
) -> Result<v1::PolicyExplanation, Problem> {
    let (view, params) = (View::of(cx)?, &cx.query);
    let from = QueryEndpoint::parse(&view, params.get("from"), true)?;
    let to = QueryEndpoint::parse(&view, params.get("to"), false)?;
    let nodes = from.endpoint().node().zip(to.endpoint().node());
    let login = login(nodes.is_some())?;
    match nodes {
        Some((from, to)) => explain_machines(&view, [from, to], login, params),
        None => explain_addresses(&view, &from, &to, params),
    }
}

fn login_or_ports(
    view: &View,
    login: Option<Requested>,
    params: &Params,
) -> Result<Requested, Problem> {
    Ok(login.unwrap_or(Requested { ports: requested_ports(&view.policy, params)?, account: None }))
}

fn explain_machines(
    view: &View,
    [from, to]: [&Node; 2],
    login: Option<Requested>,
    params: &Params,
) -> Result<v1::PolicyExplanation, Problem> {
    if from.id == to.id {
        let detail =
            "source and destination are the same node; specify two different nodes".to_owned();
        return Err(Problem::invalid("node_same", detail));
    }
    let tenant = &view.tenant;
    let requested = login_or_ports(view, login, params)?;
    let mut ssh_rules = requested.ssh_rules(view, [from, to]);
    let [one, other] = [from, to].map(|node| Subject::new(tenant, node));
    let mut found = explain_pair(&view.policy, &one, &other, view.now_ms);
    let mut warnings = unenforced(view, &[from, to], &[]);
    warnings.extend(open_connections(tenant, &view.policy, [from, to], view.now_ms));
    warnings.extend(disabled_rules::between_nodes(view, [from, to], &requested));
    if from.cvlan != to.cvlan {
        (found.rules, found.open) = Default::default();
        warnings.push(format!(
            "{} and {} are in different CVLANs, and rules do not connect CVLANs",
            from.name, to.name
        ));
    }
    for node in [from, to].into_iter().filter(|node| node.status != Status::Active) {
        (found.rules, found.open, ssh_rules) = Default::default();
        warnings.push(disabled_warning(node));
    }
    let names = view.names();
    let deciding = found.deciding(&requested.ports);
    let mut explanation = v1::PolicyExplanation {
        from: Some(node_proto(tenant, from)),
        to: Some(node_proto(tenant, to)),
        asked: requested.ports.to_string(),
        verdict: Verdict::of(&requested.ports, &found.open).as_str().to_owned(),
        open: found.open.to_string(),
        rules: deciding.into_iter().map(|rule| match_proto(&names, rule)).collect(),
        enforced: true,
        warnings,
        ssh: requested.ssh_access(view, [from, to], &ssh_rules, &found.open),
    };
    requested.conclude(view, &mut explanation, [from, to]);
    Ok(explanation)
}

fn explain_addresses(
    view: &View,
    from: &QueryEndpoint,
    to: &QueryEndpoint,
    params: &Params,
) -> Result<v1::PolicyExplanation, Problem> {
    let (tenant, requested) = (&view.tenant, requested_ports(&view.policy, params)?);
    let ends = (from.endpoint(), to.endpoint());
    let ExternalExplanation { open, mut rules, parts, coverage: [source, destination] } =
        explain_external(tenant, &view.policy, ends, &requested, view.now_ms);
    let machines: Vec<&Node> = ends.0.node().into_iter().chain(ends.1.node()).collect();
    let cvlan = machines.first().map(|node| node.cvlan);
    let mut warnings = unenforced(view, &machines, &[&source, &destination]);
    warnings.extend(from.coverage_warnings(tenant, &source, (true, cvlan))?);
    warnings.extend(to.coverage_warnings(tenant, &destination, (false, cvlan))?);
    let is_routed =
        |end: Endpoint<'_>, coverage: &Coverage| end.node().is_some() || !coverage.via.is_empty();
    if open.is_none() && is_routed(ends.0, &source) && is_routed(ends.1, &destination) {
        let (from, to) = (from.name(), to.name());
        let detail = match machines.is_empty() {
            true => {
                format!(
                    "there is no tunnel between {from} and {to}: they are behind the same \
                     router, or share no CVLAN"
                )
            }
            false => {
                format!("{from} reaches {to} without the tunnel, so the access rules do not apply")
            }
        };
        return Err(Problem::invalid("node_same", detail));
    }
    if let QueryEndpoint::External { address: Some(address), .. } = to
        && view.policy.routers == Routers::IncludeSubnets
        && let [router] = node_names(tenant, destination.via.iter()).as_slice()
    {
        warnings.push(format!("{address} is behind {router}, so the rules for that machine apply"));
    }
    let transits = |end: &QueryEndpoint, coverage: &Coverage| {
        let QueryEndpoint::External { selector, .. } = end else { return Vec::new() };
        let prefix = selector.0.iter().flat_map(|term| view.policy.prefixes(term)).next();
        let transit = |router: &NodeId| tenant.transit(*router, prefix.map(|it| it.addr()));
        coverage.via.iter().filter_map(transit).collect()
    };
    let (inbound, outbound) = (transits(from, &source), transits(to, &destination));
    let has_routers = !source.via.is_empty() && !destination.via.is_empty();
    if machines.is_empty() && has_routers && !inbound.iter().any(|kind| outbound.contains(kind)) {
        warnings.push(NO_TRANSIT.to_owned());
    }
    warnings.extend(disabled_rules::between_endpoints(view, ends, &requested));
    let mut open = open.unwrap_or_default();
    if let Some(node) = machines.iter().find(|node| node.status != Status::Active) {
        (rules, open) = Default::default();
        warnings.push(disabled_warning(node));
    }
    if is_uneven(&open, &requested) {
        warnings.extend(parts.iter().take(RANGES_SHOWN_MAX).map(|part| {
            let via = node_names(tenant, part.via.iter()).join(", ");
            format!("open for {} (via {via}): {}", part.addresses, part.open.some)
        }));
    }
    let names = view.names();
    Ok(v1::PolicyExplanation {
        from: Some(from.to_proto(view, &source, false)),
        to: Some(to.to_proto(view, &destination, true)),
        asked: requested.to_string(),
        verdict: open.verdict(&requested).as_str().to_owned(),
        open: open.some.to_string(),
        rules: rules.iter().map(|rule| match_proto(&names, rule)).collect(),
        enforced: true,
        warnings,
        ssh: None,
    })
}

/// Returns true if a requested port is open for only some addresses, or through only some exit
/// nodes.
fn is_uneven(open: &OpenPorts, requested: &Ports) -> bool {
    open.some.without(&open.all).overlaps(requested)
}

fn match_proto(names: &Names<'_>, found: &Match<'_>) -> v1::PolicyMatch {
    v1::PolicyMatch {
        name: found.rule.name.to_string(),
        effect: found.rule.effect.as_str().to_owned(),
        ports: found.ports.to_string(),
        from: end_text(names, found.from, &found.rule.pairs.from),
        to: end_text(names, found.to, &found.rule.pairs.to),
    }
}

/// The selector that an endpoint matches, with the exceptions of the rule.
fn end_text(names: &Names<'_>, has: &Selector, end: &End) -> String {
    let text = |selector: &Selector| selector.text(|term| names.text(term));
    let except: Vec<String> = end.except.iter().map(text).collect();
    match &except[..] {
        [] => text(has),
        except => format!("{} except {}", text(has), except.join(",")),
    }
}

/// Parses the page cursor: the name and ID of the previous page's last machine.
fn parse_cursor(params: &Params) -> Result<Option<(String, NodeId)>, Problem> {
    let Some(text) = params.get("cursor").filter(|text| !text.is_empty()) else { return Ok(None) };
    let parts = text.split_once('.');
    let position = parts.and_then(|(name, id)| Some((name.to_owned(), id.parse().ok()?)));
    let detail = "the cursor is not valid for this list; start again without a cursor";
    position.map(Some).ok_or_else(|| Problem::invalid("cursor_invalid", detail))
}

fn reach_proto(node: v1::PolicyNode, open: &OpenPorts, requested: &Ports) -> v1::PolicyReach {
    let partly = is_uneven(open, requested).then_some(true);
    v1::PolicyReach { node: Some(node), open: open.some.to_string(), partly, ..Default::default() }
}

fn external_proto(tenant: &TenantState, external: &External) -> v1::PolicyNode {
    let addresses = &external.addresses;
    let kind = if addresses.is_internet() { "" } else { "subnet:" };
    v1::PolicyNode {
        id: String::new(),
        name: format!("{kind}{addresses}"),
        cvlan: cvlan_name(tenant, external.cvlan),
        external: Some(addresses.selector()),
        via: optional_list(node_names(tenant, external.via.iter())),
    }
}

/// Lists a page of the endpoints that can reach `to`, or that `from` can reach.
pub async fn who(Call { cx, .. }: Call<op::PolicyWho>) -> Reply<v1::PolicyReachList> {
    let params = &cx.query;
    let (direction, name) = match (params.get("from"), params.get("to")) {
        (Some(_), Some(_)) => {
            let detail = "specify either from (to list what it can reach) or to (to list what can reach \
                 it), not both";
            return Err(Problem::invalid("query_invalid", detail));
        }
        (Some(name), None) => (Direction::From, Some(name)),
        (None, name) => (Direction::To, name),
    };
    let view = View::of(&cx)?;
    let (view, subject) = match QueryEndpoint::parse(&view, name, direction == Direction::From) {
        Err(problem) if problem.code == "node_not_found" && params.get("ssh").is_none() => {
            let (view, node) = view.with_first_machine(name.unwrap_or_default()).ok_or(problem)?;
            (view, QueryEndpoint::Machine(node))
        }
        subject => (view, subject?),
    };
    let is_by_user = match params.get("by").unwrap_or_default() {
        "" | "node" => false,
        "user" => view.check_shows_users().map(|()| true)?,
        other => {
            let detail = format!("the parameter `by` is {other:?}; use node or user");
            return Err(Problem::invalid("query_invalid", detail));
        }
    };
    let page = (params.limit()?, parse_cursor(params)?);
    let login = Requested::login(params, subject.endpoint().node().is_some())?;
    let requested = login_or_ports(&view, login, params)?;
    let as_approved = params.flag("asApproved")?;
    // A past state must not outlive its request, because it counts against a memory bound.
    let is_real = subject.endpoint().node().is_none_or(|node| !is_future(node));
    let cache = if cx.caller()?.read_time.is_present() && is_real {
        cx.app.policy_reach.clone()
    } else {
        Arc::default()
    };
    let found = view.compute(&cx.app, Lane::Query, move |view| {
        let found = cache.take_or_compute(
            &view.tenant,
            &view.policy,
            view.now_ms,
            subject.endpoint(),
            direction,
        );
        let subject = (&subject, as_approved);
        let page = reach_page(view, &found, subject, direction, &requested, page, is_by_user);
        if page.as_ref().is_ok_and(|(_, list)| !list.next_cursor.is_empty()) {
            cache.store(found);
        }
        Ok(page)
    });
    let found = found.await?;
    let (total, list) = found.body?;
    Ok(Output { total: Some(total), ..cx.read(list) })
}

/// All nodes in the order of a page, because an SSH rule can match a node without an open port.
fn with_unreachable(tenant: &TenantState, found: &Reachable) -> Vec<(Arc<Node>, OpenPorts)> {
    let closed = tenant.nodes.values().map(|node| (node.clone(), OpenPorts::default()));
    let mut sorted = BTreeMap::new();
    for (node, open) in closed.chain(found.machines.iter().cloned()) {
        sorted.insert((node.name.clone(), node.id), (node, open));
    }
    sorted.into_values().collect()
}

/// One page, and the number of machines on all pages. With `as_approved`, a subject that awaits approval counts as active.
fn reach_page(
    view: &View,
    found: &Reachable,
    (subject, as_approved): (&QueryEndpoint, bool),
    direction: Direction,
    requested: &Requested,
    (limit, cursor): (usize, Option<(String, NodeId)>),
    is_by_user: bool,
) -> Result<(u64, v1::PolicyReachList), Problem> {
    let (tenant, endpoint) = (&view.tenant, subject.endpoint());
    let is_source = direction == Direction::From;
    let mut warnings = subject.coverage_warnings(tenant, &found.coverage, (is_source, None))?;
    if let Some(node) = endpoint.node().filter(|node| is_future(node)) {
        let owner = view.owner_of(node).map_or("", |user| &user.name);
        let cvlan = cvlan_name(tenant, node.cvlan);
        warnings.push(format!(
            "{owner} has no machine yet; this is the access of a new one in {cvlan}"
        ));
    }
    // Rules do not connect CVLANs, nor disabled nodes.
    let is_enabled = endpoint.node().is_none_or(|node| {
        node.status == Status::Active || (as_approved && node.status == Status::PendingApproval)
    });
    let is_peer = |other: &Node| {
        other.status == Status::Active
            && endpoint.node().is_none_or(|n| n.cvlan == other.cvlan)
            && !(is_by_user && view.owner_of(other).is_some())
    };
    let users = match is_by_user && cursor.is_none() {
        true if is_enabled => Some(reaching_users(view, endpoint, direction, requested)?),
        true => Some(Vec::new()),
        false => None,
    };
    let is_login = requested.account.is_some();
    let is_open = |open: &OpenPorts| is_enabled && open.some.overlaps(&requested.ports);
    let ssh_rules = |other: &Node| match endpoint.node().filter(|_| is_enabled) {
        Some(node) => requested.ssh_rules(view, source_first(is_source, node, other)),
        None => Vec::new(),
    };
    let all_nodes = is_login.then(|| with_unreachable(tenant, found));
    let machines = all_nodes.as_ref().unwrap_or(&found.machines).iter().filter(|(other, open)| {
        is_peer(other) && if is_login { !ssh_rules(other).is_empty() } else { is_open(open) }
    });
    let machines = Vec::from_iter(machines);
    if is_login {
        let others = Vec::from_iter(machines.iter().map(|(node, _)| &**node));
        let [sources, servers] = source_first(is_source, Vec::from_iter(endpoint.node()), others);
        warnings.extend(login_warnings(&view.names(), &sources, &servers));
    }
    let has_external = cursor.is_none() && !is_login;
    let external =
        Vec::from_iter(found.external.iter().filter(|it| has_external && is_open(&it.open)));
    let total = machines.len() as u64;
    let skipped = cursor.map_or(0, |(name, id)| {
        machines.partition_point(|(other, _)| (&*other.name, other.id) <= (&*name, id))
    });
    let page = machines.iter().skip(skipped).take(limit);
    let items = Vec::from_iter(page.map(|(other, open)| v1::PolicyReach {
        ssh: endpoint.node().and_then(|node| {
            let ends = source_first::<&Node>(is_source, node, other);
            requested.ssh_access(view, ends, &ssh_rules(other), &open.some)
        }),
        owner: view.owner_of(other).map(|user| user.name.to_string()),
        ..reach_proto(node_proto(tenant, other), open, &requested.ports)
    }));
    let last = items.last().and_then(|item| item.node.as_ref());
    let last = last.filter(|_| machines.len() - skipped > limit);
    let next_cursor = last.map(|node| format!("{}.{}", node.name, node.id)).unwrap_or_default();
    if external.len() > EXTERNAL_MAX {
        let count = external.len();
        warnings.push(format!(
            "{EXTERNAL_MAX} of {count} address ranges are listed; specify a port to narrow the \
             result"
        ));
    }
    let external = external.iter().take(EXTERNAL_MAX);
    let external: Vec<_> = external
        .map(|it| reach_proto(external_proto(tenant, it), &it.open, &requested.ports))
        .collect();
    let external = (!external.is_empty()).then_some(v1::PolicyExternalReach { items: external });
    let mut findings = Vec::from_iter(warnings.into_iter().map(general_warning));
    findings.extend(view.names().unenforced_findings());
    let warnings = Some(sentences(&findings).into());
    let users = users.map(|items| v1::PolicyUserReachList { items });
    Ok((total, v1::PolicyReachList { items, next_cursor, external, warnings, findings, users }))
}

fn source_first<T>(is_source: bool, subject: T, other: T) -> [T; 2] {
    if is_source { [subject, other] } else { [other, subject] }
}

/// The results of a policy's tests, and warnings about selectors that match nothing.
pub(crate) fn test_results(
    names: &Names<'_>,
    baseline: Option<Baseline<'_>>,
    now_ms: u64,
) -> (Vec<v1::PolicyTestResult>, Vec<v1::PolicyWarning>) {
    let (policy, report) = (names.policy, check(names.tenant, names.policy, now_ms));
    let tests = policy.tests.iter().enumerate().map(|(at, test)| v1::PolicyTestResult {
        test: Some(test.to_proto(|term| names.text(term))),
        holds: !report.failing.contains_key(&at),
        detail: report.failing.get(&at).cloned().unwrap_or_default(),
    });
    let mut warnings = report_warnings(names, &report, baseline);
    warnings.extend(unserved_rules(names, baseline.map(|it| it.snapshot.policy), now_ms));
    (tests.collect(), warnings)
}

/// Runs the policy tests against the current state.
pub async fn report(Call { cx, .. }: Call<op::PolicyCheck>) -> Reply<v1::PolicyCheck> {
    let view = View::of(&cx)?;
    let checked = view.compute(&cx.app, Lane::Query, |view| {
        let (tests, mut findings) = test_results(&view.names(), None, view.now_ms);
        findings.extend(view.names().unenforced_findings());
        Ok(v1::PolicyCheck { tests, warnings: sentences(&findings), enforced: true, findings })
    });
    checked.await
}

/// The policy that a request would lead to, and its warnings. It is refused if its preview exceeds the analysis budget.
pub(super) fn drafted_policy(
    view: &View,
    request: &v1::PolicySetRequest,
) -> Result<(Policy, Vec<String>), Rejection> {
    let level = view.head.feature_level;
    let draft = Draft::of(&view.names(), request, view.now_ms)?;
    view.names().check_owned_names(&request.rules)?;
    request.ssh.iter().try_for_each(|section| view.names().check_owned_ssh_names(section))?;
    let change = draft.change(&view.policy).unwrap_or_default();
    if needs_level_8(&change) {
        level_needed(level, LEVEL_8)?;
    }
    if needs_level_10(&change) {
        level_needed(level, LEVEL_10)?;
    }
    if needs_level_11(&change) {
        level_needed(level, LEVEL_11)?;
    }
    let after = view.policy.with(&change);
    check_preview_budget(&view.tenant, (&*view.policy, &after), view.now_ms)?;
    Ok((after, draft.warnings()))
}

/// Previews which connections another policy would open and close. Changes nothing.
pub async fn preview(
    Call { cx, body: mut request, .. }: Call<op::PolicyPreview>,
) -> Reply<v1::PolicyPreview> {
    unpack_policy(&mut request)?;
    let view = View::of(&cx)?;
    let replay = ReplayRequest::of(&cx)?;
    let found = view.compute(&cx.app, Lane::Preview, move |view| {
        let (after, mut warnings) = drafted_policy(view, &request)?;
        let found = compare(&view.tenant, &view.policy, &after, view.now_ms);
        warnings.extend(view.replacement(&request, &after).preview_warnings());
        if request.confirm_within_seconds == 0 {
            warnings.extend(dependency_on_pending(&view.policy, &after).map(|it| it.detail));
        }
        let mut preview = preview_proto(view, &after, &found, warnings);

        let before = view.tenant.clone();
        let after = Arc::new(TenantState { policy: Some(Arc::new(after)), ..(*before).clone() });
        let logins = compare_logins((&before, view.now_ms), (&after, view.now_ms))?;
        add_logins(&mut preview, logins, [&view.names(); 2]);
        Ok((preview, ReplayedChange { before, after, now_ms: view.now_ms }))
    });
    let (mut preview, change) = found.await?.body;
    if let Some(replay) = replay {
        replay.add_to(&mut preview, &cx.app, change).await?;
    }
    Ok(cx.read(preview))
}

fn machines_proto(names: &Names<'_>, set: &Machines) -> v1::PolicyMachines {
    v1::PolicyMachines {
        count: set.count as u32,
        selectors: set.terms.iter().map(|term| names.text(term)).collect(),
        names: set.names.iter().map(|name| name.to_string()).collect(),
        external: set.is_external.then_some(true),
    }
}

pub(crate) fn difference_proto(names: &Names<'_>, found: &Difference) -> v1::PolicyDifference {
    v1::PolicyDifference {
        from: Some(machines_proto(names, &found.from)),
        to: Some(machines_proto(names, &found.to)),
        ports: found.ports.to_string(),
    }
}

/// Adds the SSH logins that are gained and lost.
pub(crate) fn add_logins(
    preview: &mut v1::PolicyPreview,
    found: LoginChanges,
    [before, after]: [&Names<'_>; 2],
) {
    let convert = |names: &Names<'_>, it: LoginDifference| v1::PolicySshDifference {
        from: Some(machines_proto(names, &it.from)),
        to: Some(machines_proto(names, &it.to)),
        accounts: it.accounts,
    };
    let LoginChanges { gains, losses, pairs_gaining, pairs_losing, mut warnings } = found;
    preview.ssh = (pairs_gaining + pairs_losing > 0).then(|| v1::PolicySshPreview {
        gains: gains.into_iter().map(|it| convert(after, it)).collect(),
        losses: losses.into_iter().map(|it| convert(before, it)).collect(),
        pairs_gaining,
        pairs_losing,
    });
    warnings.extend(Vec::<String>::from(preview.warnings.take().unwrap_or_default()));
    preview.warnings = Some(warnings.into());
}

/// A preview of the policy `after`, with its test results. Its warnings follow `warnings`.
pub(crate) fn preview_proto(
    view: &View,
    after: &Policy,
    found: &Preview,
    mut warnings: Vec<String>,
) -> v1::PolicyPreview {
    let names = Names { policy: after, ..view.names() };
    let difference = |found: &Difference| difference_proto(&names, found);
    let snapshot = PolicySnapshot { tenant: &view.tenant, policy: &view.policy };
    let baseline = Baseline { snapshot, now_ms: view.now_ms };
    let (tests, more) = test_results(&names, Some(baseline), view.now_ms);
    warnings.extend(found.omissions());
    warnings.extend(sentences(&more).into_iter().chain(names.unenforced()));
    warnings.extend(open_after_change(&view.tenant, &view.policy, after, view.now_ms));
    warnings.extend(approvals_warning(&view.tenant, after));
    v1::PolicyPreview {
        gains: found.gains.iter().map(difference).collect(),
        losses: found.losses.iter().map(difference).collect(),
        pairs_gaining: found.pairs_gaining,
        pairs_losing: found.pairs_losing,
        tests,
        enforced: true,
        warnings: Some(warnings.into()),
        replay: None,
        ssh: None,
    }
}
