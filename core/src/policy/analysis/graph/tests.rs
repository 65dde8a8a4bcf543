//! The graph agrees with `explain`, has few edges for broad rules, and stays within its limits.

use super::edge::intersect;
use super::{EDGES_MAX, EdgeVerdict, GraphEdge, GraphQuery, GroupBy, graph};
use crate::policy::analysis::explain::explain;
use crate::policy::external_tests::{self as random, SAMPLES, pick};
use crate::policy::rule::{Effect, Policy};
use crate::policy::selector::{Selector, Term};
use crate::policy::subject::Subject;
use crate::policy::topology::Topology;
use crate::rng::Rng;
use crate::state::{Node, Status, TenantState};
use crate::testing::policy::{DBA, changed, names, policy, request, tenant_state, world};
use crate::testing::{node, tenant, user};
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const NOW_MS: u64 = 1_000;
const VERDICTS: [EdgeVerdict; 4] =
    [EdgeVerdict::Loss, EdgeVerdict::Gain, EdgeVerdict::Deny, EdgeVerdict::Allow];

fn query(by: &str) -> GraphQuery {
    let order = GroupBy::parse_order(by).unwrap().to_vec();
    GraphQuery { order, from: None, to: None, ports: Ports::all(), rule: None }
}

/// A machine, or an address with its carrier.
struct Sample<'s> {
    node: &'s Node,
    subject: Subject<'s>,
    is_external: bool,
    is_source: bool,
}

fn samples(state: &TenantState) -> Vec<Sample<'_>> {
    let mut all = Vec::new();
    for node in state.nodes.values() {
        all.push(Sample {
            node,
            subject: Subject::new(state, node),
            is_external: false,
            is_source: true,
        });
    }
    for topology in state.cvlans.keys().map(|cvlan| Topology::of(state, *cvlan)) {
        for address in SAMPLES.split_whitespace().map(|text| text.parse().unwrap()) {
            let route = topology.longest_match(address).map(|(prefix, _)| *prefix);
            for via in topology.carriers(address) {
                let is_source = state
                    .routes
                    .values()
                    .any(|it| it.via == via && it.inbound && Some(it.prefix) == route);
                let subject = Subject::external(state, &topology, address, Some(via));
                all.push(Sample {
                    node: &state.nodes[&via],
                    subject,
                    is_external: true,
                    is_source,
                });
            }
        }
    }
    all.retain(|it| it.node.status == Status::Active);
    all
}

/// What `explain` reports for one pair, before and after a change.
struct Explained<'s> {
    ends: [&'s Sample<'s>; 2],
    policies: [&'s Policy; 2],
    ports: BTreeMap<EdgeVerdict, Ports>,
    /// The ports of its allow rules after the change.
    allowed: Ports,
    rules: BTreeSet<String>,
}

impl<'s> Explained<'s> {
    fn new(ends: [&'s Sample<'s>; 2], policies: [&'s Policy; 2]) -> Self {
        let [before, after] =
            policies.map(|it| explain(it, &ends[0].subject, &ends[1].subject, NOW_MS));
        let mut allowed = Ports::default();
        let mut denied = Ports::default();
        for found in &after.rules {
            match found.rule.effect {
                Effect::Allow => allowed.add(&found.ports),
                Effect::Deny => denied.add(&found.ports),
            }
        }
        let ports = BTreeMap::from([
            (EdgeVerdict::Loss, before.open.without(&after.open)),
            (EdgeVerdict::Gain, after.open.without(&before.open)),
            (EdgeVerdict::Deny, denied.without(&before.open)),
            (EdgeVerdict::Allow, intersect(&before.open, &after.open)),
        ]);
        let rules =
            before.rules.iter().chain(&after.rules).map(|it| it.rule.name.to_string()).collect();
        Self { ends, policies, ports, allowed, rules }
    }

    fn has_end_in(&self, end: usize, set: &Term) -> bool {
        if *set == Term::SameUser {
            let [from, to] = self.ends.map(|it| it.node.owner.filter(|_| !it.is_external));
            return from.is_some() && from == to;
        }
        let sample = self.ends[end];
        let selector = Selector(vec![set.clone()]);
        sample.is_external == set.is_external()
            && self
                .policies
                .iter()
                .any(|policy| sample.subject.is_selected(policy, &selector, false))
    }

    fn is_on(&self, edge: &GraphEdge) -> bool {
        self.has_end_in(0, &edge.from) && self.has_end_in(1, &edge.to)
    }
}

fn explain_all<'s>(samples: &'s [Sample<'s>], policies: [&'s Policy; 2]) -> Vec<Explained<'s>> {
    let mut pairs = Vec::new();
    for from in samples.iter().filter(|it| it.is_source) {
        for to in samples
            .iter()
            .filter(|it| it.node.id != from.node.id && it.node.cvlan == from.node.cvlan)
        {
            if !(from.is_external && to.is_external) {
                pairs.push(Explained::new([from, to], policies));
            }
        }
    }
    pairs
}

/// Asserts that the edge claims nothing that `explain` contradicts.
fn check_edge(edge: &GraphEdge, pairs: &[&Explained<'_>], what: &str) {
    let access = &edge.access;
    let mut some = Ports::default();
    let mut common = access.ports.clone();
    let mut count = 0;
    for pair in pairs {
        let ports = intersect(&pair.ports[&edge.verdict], &access.ports);
        some.add(&ports);
        common = intersect(&common, &ports);
        count += u64::from(!ports.is_empty());
    }
    assert_eq!((&access.ports, &access.common_ports), (&some, &common), "{what}: {edge:?}");
    // Several samples can be in one address range.
    if !edge.from.is_external() && !edge.to.is_external() {
        assert_eq!(
            (access.pairs, access.possible_pairs),
            (count, pairs.len() as u64),
            "{what}: {edge:?}"
        );
    }
}

fn random_request(rng: &mut Rng) -> v1::PolicySetRequest {
    let mut wanted = random::random_request(rng);
    for rule in &mut wanted.rules {
        match rng.below(8) {
            0 => rule.from = vec!["group:dba".to_owned()],
            1 => rule.to = vec!["group:dba".to_owned()],
            2 => rule.until = Some(crate::event::timestamp(NOW_MS)),
            _ => {}
        }
    }
    wanted
}

fn random_query(rng: &mut Rng) -> GraphQuery {
    let filter = |rng: &mut Rng| {
        let text =
            pick(rng, "tag:t0 is:personal 10.0.0.0/30 subnet:lan subnet:192.168.1.77/32 internet");
        rng.one_in(5).then(|| text.parse::<Term>().unwrap())
    };
    GraphQuery {
        from: filter(rng),
        to: filter(rng),
        ports: Ports::parse(pick(rng, "all all all tcp/22")).unwrap(),
        ..query(pick(rng, "tag group user node"))
    }
}

#[test]
fn the_graph_agrees_with_explain_in_soak() {
    let mut base = random::base();
    let mut group = (*tenant_state().groups[&DBA]).clone();
    group.users.insert(user(0));
    group.unconfirmed_users.insert(user(1));
    let request = v1::GroupCreateRequest { name: "dba".into(), ..Default::default() };
    base.ok(crate::Command::Group(crate::group::GroupCommand::Create {
        tenant: tenant(1),
        id: DBA,
        request,
    }));
    base.state.tenant_mut(tenant(1)).unwrap().groups.insert(DBA, Arc::new(group));

    let mut seen = BTreeSet::new();
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 5_000 } else { 300 };
    for seed in 0..seeds {
        let rng = &mut Rng(seed);
        let w = random::random_world(&base, rng);
        let state = random::tenant_state(&w);
        let first = random_request(rng);
        let before = random::stored(&w, &first);
        let mut second = random_request(rng);
        for (rule, kept) in second.rules.iter_mut().zip(&first.rules).step_by(2) {
            rule.clone_from(kept);
        }
        let draft = rng.one_in(2).then(|| changed(&w, &before, &second).unwrap());
        let query = random_query(rng);
        let found = graph(state, &before, draft.as_ref(), &query, NOW_MS);
        let samples = samples(state);
        let pairs = explain_all(&samples, [&before, draft.as_ref().unwrap_or(&before)]);
        let what = format!("seed {seed}");
        assert_eq!(found.omitted, 0, "{what}");

        for edge in &found.edges {
            let own = Vec::from_iter(pairs.iter().filter(|pair| pair.is_on(edge)));
            check_edge(edge, &own, &what);
            assert!(
                query.ports.covers(&edge.access.ports) && !edge.access.rules.is_empty(),
                "{what}"
            );
            for name in edge.access.rules.iter().map(|at| &*found.rules[*at].rule.name) {
                assert!(
                    own.iter().any(|pair| pair.rules.contains(name)),
                    "{what}: {name} in {edge:?}"
                );
            }
            seen.insert((
                edge.verdict,
                edge.to.is_external(),
                edge.access.ports == edge.access.common_ports,
            ));
        }

        // No access is missing.
        for pair in &pairs {
            let passes = |end: usize, filter: Option<&Term>| {
                filter.is_none_or(|set| pair.has_end_in(end, set))
            };
            if !passes(0, query.from.as_ref()) || !passes(1, query.to.as_ref()) {
                continue;
            }
            for verdict in VERDICTS.into_iter().filter(|it| it.is_change() || draft.is_none()) {
                let edges = found.edges.iter().filter(|it| it.verdict == verdict && pair.is_on(it));
                let mut expected = intersect(&pair.ports[&verdict], &query.ports);
                if verdict == EdgeVerdict::Deny {
                    expected = intersect(&expected, &pair.allowed);
                }
                let missing = edges.fold(expected, |rest, edge| rest.without(&edge.access.ports));
                assert!(missing.is_empty(), "{what}: no edge has {verdict:?} {missing}");
            }
        }
    }
    assert_eq!(seen.len(), 4 * VERDICTS.len(), "too few cases: {seen:?}");
}

#[test]
fn a_rule_has_the_fewest_edges_that_the_grouping_allows() {
    let open = "open allow all from any to same-cvlan";
    let dba = "dba allow postgres from group:dba to tag:db";
    let closed = "closed deny tcp/22 from tag:ci to tag:db";
    let cases: [(&str, &[&str], &[&str]); 7] = [
        ("tag", &[open], &["allow any to any: all, 12 of 12, by open"]),
        ("tag", &[closed], &[]),
        (
            "tag",
            &[dba, "shut deny all from any to tag:db"],
            &["deny any to tag:db: tcp/5432, 3 of 3, by shut dba"],
        ),
        (
            "tag",
            &[open, closed],
            &[
                "deny tag:ci to tag:db: tcp/22, 1 of 1, by closed open",
                "allow any to any: all, 12 of 12, by open closed",
            ],
        ),
        (
            "tag",
            &[open, dba],
            &[
                "allow any to any: all, 12 of 12, by open",
                "allow group:dba to tag:db: tcp/5432, 2 of 2, by dba open",
            ],
        ),
        (
            "group",
            &["one allow tcp/22 from node:ann-1 to node:ci"],
            &["allow group:dba to tag:ci: tcp/22, 1 of 2, by one"],
        ),
        (
            "node",
            &[dba],
            &[
                "allow node:ann-1 to node:db: tcp/5432, 1 of 1, by dba",
                "allow node:ann-2 to node:db: tcp/5432, 1 of 1, by dba",
            ],
        ),
    ];
    let w = world();
    for (by, rules, expected) in cases {
        let policy = changed(&w, &Policy::empty(), &request(rules)).unwrap();
        let names = names(&w, &policy);
        let found = graph(names.tenant, &policy, None, &query(by), 0);
        let texts = found.edges.iter().map(|GraphEdge { from, to, verdict, access, .. }| {
            let ends = format!("{} {} to {}", verdict.as_str(), names.text(from), names.text(to));
            let rules = Vec::from_iter(access.rules.iter().map(|at| &*found.rules[*at].rule.name))
                .join(" ");
            format!(
                "{ends}: {}, {} of {}, by {rules}",
                access.ports, access.pairs, access.possible_pairs
            )
        });
        assert_eq!(Vec::from_iter(texts), expected, "{rules:?}");
    }
}

#[test]
fn ten_thousand_nodes_fit_the_budget_and_a_cut_is_reported_in_soak() {
    let mut state = tenant_state();
    let template = (*state.nodes[&node(3)]).clone();
    for n in 100..10_100 {
        let tags = vec![format!("a{}", n % 100), format!("b{}", n / 100 % 100)].into();
        let added = Node { id: node(n), tags, owner: Some(user(n / 2)), ..template.clone() };
        state.nodes.insert(node(n), Arc::new(added));
    }
    let rule =
        |n: usize| format!("r{n} allow tcp/{} from tag:a{} to tag:b{}", n + 1, n % 100, n / 2);
    let mut rules = Vec::from_iter((0..200).map(rule));
    rules.push("open allow all from any to same-cvlan".to_owned());
    rules.push("own allow all from any to same-user".to_owned());
    let policy = policy(&Vec::from_iter(rules.iter().map(String::as_str)));

    let by_tag = graph(&state, &policy, None, &query("tag"), 0);
    assert_eq!((by_tag.edges.len(), by_tag.omitted), (202, 0));
    assert_eq!(by_tag.edges[0].access.pairs, 10_004 * 10_003);

    let by_user = graph(&state, &policy, None, &query("user"), 0);
    assert_eq!(by_user.edges.len(), EDGES_MAX);
    assert_eq!(by_user.edges[0].from, Term::Any, "the broadest access is cut last");
    assert!(by_user.omitted > 0);
}
