//! Who may reach what: the access of the policy or of a draft, summed by tag, group, user or node.

use crate::service::call::{Call, Reply};
use crate::service::policy::View;
use crate::service::policy::query::{drafted_policy, requested_ports};
use cvlan_core::Rejection;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::graph::{GraphQuery, GraphRule, GroupBy, graph};
use cvlan_core::policy::names::Names;
use cvlan_core::policy::selector::Term;
use cvlan_describe::document::carrier::unpack_policy;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::list::Params;
use std::collections::BTreeSet;

/// Maximum number of rules that an edge lists.
const EDGE_RULES_MAX: usize = 50;

pub async fn get(Call { cx, .. }: Call<op::PolicyGraphGet>) -> Reply<v1::PolicyGraph> {
    let view = View::of(&cx)?;
    let query = parse_query(&view.names(), &cx.query)?;
    let has_all_users = has_all_users(&view, &cx.query, &query)?;
    view.compute(&cx.app, Lane::Query, move |view| render(view, None, &query, has_all_users)).await
}

pub async fn preview(
    Call { cx, body: mut request, .. }: Call<op::PolicyGraphPreview>,
) -> Reply<v1::PolicyGraph> {
    unpack_policy(&mut request)?;
    let view = View::of(&cx)?;
    let query = parse_query(&view.names(), &cx.query)?;
    let has_all_users = has_all_users(&view, &cx.query, &query)?;
    let found = view.compute(&cx.app, Lane::Preview, move |view| {
        let (after, _) = drafted_policy(view, &request)?;
        render(view, Some(&after), &query, has_all_users)
    });
    found.await
}

fn invalid(detail: String) -> Problem {
    Problem::invalid("query_invalid", detail)
}

fn parse_query(names: &Names<'_>, params: &Params) -> Result<GraphQuery, Problem> {
    let given = |name: &str| params.get(name).filter(|text| !text.is_empty());
    let set = |name: &str| {
        let set = given(name).map(|text| parse_set(names, text)).transpose();
        set.map_err(|cause| invalid(format!("{name}: {cause}")))
    };
    let mut order =
        GroupBy::parse_order(given("by").unwrap_or_default()).map_err(invalid)?.to_vec();
    order.retain(|by| names.shows_users || *by != GroupBy::User);
    Ok(GraphQuery {
        order,
        from: set("from")?,
        to: set("to")?,
        ports: requested_ports(names.policy, params)?,
        rule: given("rule").map(str::to_owned),
    })
}

/// Reads `?allUsers`. A future machine has no name, so the graph must sum it under its user.
fn has_all_users(view: &View, params: &Params, query: &GraphQuery) -> Result<bool, Problem> {
    if !params.flag("allUsers")? {
        return Ok(false);
    }
    view.check_shows_users()?;
    if !query.order.contains(&GroupBy::User) {
        return Err(invalid("allUsers needs by=tag, group or user".to_owned()));
    }
    Ok(true)
}

fn parse_set(names: &Names<'_>, text: &str) -> Result<Term, String> {
    match names.bare_selector(text)?.0.as_slice() {
        [Term::Subnet(name)] if !names.policy.subnets.contains_key(&**name) => {
            Err(format!("subnet {name:?} not found in this tenant"))
        }
        [term] => names.explain_unknown_network(term).map_or_else(|| Ok(term.clone()), Err),
        _ => Err(format!("{text:?} joins several conditions; specify one, such as tag:db")),
    }
}

fn render(
    view: &View,
    draft: Option<&Policy>,
    query: &GraphQuery,
    has_all_users: bool,
) -> Result<v1::PolicyGraph, Rejection> {
    let extended = has_all_users.then(|| view.with_all_users()).transpose()?;
    let view = extended.as_ref().unwrap_or(view);
    let names = view.names();
    let found = graph(&view.tenant, &view.policy, draft, query, view.now_ms);
    let listed = found.edges.iter().flat_map(|edge| edge.access.rules.iter().take(EDGE_RULES_MAX));
    let listed = Vec::from_iter(BTreeSet::from_iter(listed.copied()));

    let edges = found.edges.iter().map(|edge| {
        let access = &edge.access;
        let [from_machines, to_machines] = edge.machines.map(|count| count as u32);
        let rules = access.rules.iter().take(EDGE_RULES_MAX);
        v1::PolicyGraphEdge {
            from: names.text(&edge.from),
            to: names.text(&edge.to),
            verdict: edge.verdict.as_str().to_owned(),
            ports: access.ports.to_string(),
            common_ports: access.common_ports.to_string(),
            pairs: access.pairs,
            possible_pairs: access.possible_pairs,
            from_machines,
            to_machines,
            rules: rules.map(|at| listed.partition_point(|it| it < at) as u32).collect(),
            rule_count: access.rules.len() as u32,
        }
    });
    let rules = listed.iter().filter_map(|at| found.rules.get(*at));
    Ok(v1::PolicyGraph {
        edges: edges.collect(),
        rules: rules.map(|rule| rule_proto(&names, rule)).collect(),
        omitted: u32::try_from(found.omitted).unwrap_or(u32::MAX),
    })
}

fn rule_proto(names: &Names<'_>, found: &GraphRule<'_>) -> v1::PolicyGraphRule {
    let change = match found {
        GraphRule { is_added: true, .. } => "added",
        GraphRule { is_removed: true, .. } => "removed",
        _ => "",
    };
    let rule = found.rule.to_proto(|term: &Term| names.text(term));
    v1::PolicyGraphRule { rule: Some(rule), change: change.to_owned() }
}
