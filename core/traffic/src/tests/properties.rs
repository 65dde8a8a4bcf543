//! Seeded companies, policies and traffic, with `explain` as the oracle.

use super::{ALLOW_ALL, Company, policy_test, subnet};
use crate::recording::{Exchange, Host, Target};
use crate::replay::replay;
use crate::usage::usage;
use cvlan_core::id::NodeId;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::explain::explain;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::rule::Effect;
use cvlan_core::policy::subject::Subject;
use cvlan_core::policy::topology::Topology;
use cvlan_core::rng::Rng;
use cvlan_core::rules::timestamp;
use cvlan_core::state::TenantState;
use cvlan_core::testing::policy::{DBA, request, rule};
use cvlan_core::testing::user;
use cvlan_proto::v1;
use std::sync::Arc;

const SEEDS: u64 = 100;
const EXPIRY_MS: u64 = 5000;
pub(super) const NODES: &str = "web web-2 web-3 db-1 ci-1 ann-1 ann-2 bob-1 eve-1 nas";
/// Only the first has an inbound route.
const ADDRESSES: &str = "172.16.0.1 192.168.1.7 192.168.1.200 9.9.9.9";
const SOURCES: &str = "any any any same-cvlan cvlan:net tag:web tag:db tag:web+tag:db group:dba user:ann \
                       same-user is:personal node:nas 10.0.0.0/29 subnet:lan subnet:172.16.0.0/12";

pub(super) fn pick<'t>(rng: &mut Rng, words: &'t str) -> &'t str {
    let words = Vec::from_iter(words.split_whitespace());
    words[rng.below(words.len() as u64) as usize]
}

pub(super) fn relabel(company: &mut Company, rng: &mut Rng) {
    for _ in 0..4 {
        company.edit(pick(rng, NODES), |node| {
            node.tags =
                ["db", "web"].into_iter().filter(|_| rng.one_in(3)).map(String::from).collect();
            node.owner = rng.one_in(2).then(|| user(1 + u128::from(rng.below(3))));
        });
    }
}

fn random_policy(rng: &mut Rng) -> v1::PolicySetRequest {
    let destinations = format!("{SOURCES} internet subnet:9.9.9.0/24");
    let end = |rng: &mut Rng, words: &str| match rng.below(5) {
        0 => format!("{} except {}", pick(rng, words), pick(rng, words)),
        1 | 2 => format!("{},{}", pick(rng, words), pick(rng, words)),
        _ => pick(rng, words).to_owned(),
    };
    let ports = "all tcp tcp/22 tcp/20-30 udp/53 postgres";
    let mut policy = request(if rng.one_in(2) { &[ALLOW_ALL] } else { &[] });
    for n in 0..rng.below(8) {
        let effect = format!("{} {}", pick(rng, "allow allow allow deny"), pick(rng, ports));
        let text =
            format!("r{n} {effect} from {} to {}", end(rng, SOURCES), end(rng, &destinations));
        let until = rng.one_in(6).then(|| timestamp(EXPIRY_MS));
        policy.rules.push(v1::PolicyRule { until, ..rule(&text) });
    }
    for _ in 0..rng.below(3) {
        let words = [SOURCES, &destinations, ports, "allow deny"].map(|words| pick(rng, words));
        policy.tests.push(policy_test(&words.join(" ")));
    }
    policy.subnets = subnet("lan", pick(rng, "192.168.1.0/25 192.168.0.0/16 172.16.0.1"));
    policy.routers = Some(pick(rng, "include-subnets separate").to_owned());
    policy
}

fn random_company(base: &Company, rng: &mut Rng) -> Company {
    let mut company = base.copy();
    company.add_route("172.16.0.0/24", pick(rng, NODES), true);
    if rng.one_in(2) {
        company.add_route("192.168.1.0/24", "db-1", false);
    }
    if rng.one_in(2) {
        let group = company.tenant_mut().groups.get_mut(&DBA).unwrap();
        Arc::make_mut(group).unconfirmed_users.insert(user(3));
    }
    if rng.one_in(2) {
        company.add_lab();
        company.stop_logging_lab();
    }
    (0..rng.below(4)).for_each(|_| company.silence(&[pick(rng, NODES)]));
    relabel(&mut company, rng);
    company.set_policy(&random_policy(rng));

    let lists = [
        &format!("{NODES} 172.16.0.1"),
        &format!("{NODES} {ADDRESSES}"),
        "tcp/22 tcp/22 tcp/22 tcp/25 tcp/5432 udp/53 icmp gre",
        "allowed allowed allowed denied",
    ];
    (0..40).for_each(|_| company.record(&lists.map(|words| pick(rng, words)).join(" ")));
    company
}

pub(super) fn subject(tenant: &TenantState, host: Host) -> Subject<'_> {
    match host {
        Host::Node(id) => Subject::new(tenant, &tenant.nodes[&id]),
        Host::Address(cvlan, address) => {
            let topology = Topology::of(tenant, cvlan);
            Subject::external(tenant, &topology, address, Some(topology.carriers(address)[0]))
        }
        Host::Internet(_) | Host::Former(_) => unreachable!("explain needs a node or an address"),
    }
}

fn has_tunnel(from: &Subject<'_>, to: &Subject<'_>) -> bool {
    let [from, to] = [from, to].map(|end| end.node().unwrap());
    from.id != to.id && from.cvlan == to.cvlan
}

pub(super) fn passes(tenant: &TenantState, policy: &Policy, exchange: &Exchange) -> bool {
    let [from, to] = [exchange.from, exchange.to].map(|host| subject(tenant, host));
    let open = explain(policy, &from, &to, 0).open;
    has_tunnel(&from, &to)
        && match exchange.target {
            Target::Port(port) => open.contains(port),
            Target::Ping | Target::Folded => open != Ports::default(),
        }
}

/// Visits the pairs whose nodes or routers both meet the condition.
fn each_pair(
    company: &Company,
    is_included: impl Fn(&NodeId) -> bool,
    mut visit: impl FnMut(&Subject<'_>, &Subject<'_>),
) {
    let tenant = company.tenant();
    let nodes = tenant.nodes.keys().map(|id| Host::Node(*id));
    let hosts = nodes.chain(ADDRESSES.split(' ').map(|text| company.host(text)));
    let subjects = Vec::from_iter(hosts.map(|host| subject(tenant, host)));
    let is_included = |end: &&Subject<'_>| is_included(&end.node().unwrap().id);
    for from in subjects[..=tenant.nodes.len()].iter().filter(is_included) {
        for to in subjects.iter().filter(is_included).filter(|to| has_tunnel(from, to)) {
            visit(from, to);
        }
    }
}

#[test]
fn replay_agrees_with_explain() {
    let base = Company::new();
    let mut totals = [0, 0];
    for seed in 0..SEEDS {
        let rng = &mut Rng(seed);
        let before = random_company(&base, rng);
        let mut after = before.copy();
        relabel(&mut after, rng);
        after.set_policy(&random_policy(rng));

        let mut expected = [Vec::new(), Vec::new()];
        for (index, exchange) in before.recording.exchanges.iter().enumerate().rev() {
            let [old, new] = [&before, &after].map(|it| passes(it.tenant(), &it.policy, exchange));
            if old != new && new == exchange.is_denied {
                expected[usize::from(new)].push(index);
                totals[usize::from(new)] += 1;
            }
        }
        let found = replay(before.snapshot(), after.snapshot(), &before.recording, 0);
        assert_eq!([found.blocked, found.unblocked], expected, "seed {seed}");
        assert!(found.warnings.is_empty(), "seed {seed}");
    }
    assert!(totals.iter().all(|count| *count > SEEDS), "too few cases: {totals:?}");
}

#[test]
fn a_suggestion_allows_the_recorded_traffic_and_nothing_new_in_soak() {
    let base = Company::new();
    let mut narrowed = 0;
    for seed in 0..SEEDS {
        let rng = &mut Rng(seed);
        let mut company = random_company(&base, rng);
        let current = company.policy.clone();
        let (suggestion, suggested) = company.suggest();
        let context = format!("seed {seed}: {suggestion:?}");
        assert!(!context.contains("could not narrow"), "{context}");

        for exchange in company.recording.exchanges.iter().filter(|it| !it.is_denied) {
            let [old, new] =
                [&current, &suggested].map(|it| passes(company.tenant(), it, exchange));
            assert_eq!(old, new, "{exchange:?}, {context}");
        }
        let open = |from: &Subject<'_>, to: &Subject<'_>, now_ms| {
            [&current, &suggested].map(|policy| explain(policy, from, to, now_ms).open)
        };
        each_pair(
            &company,
            |id| company.recording.unobserved.contains(id),
            |from, to| {
                let [old, new] = open(from, to, 0);
                assert_eq!(old, new, "an unobserved pair, {context}");
            },
        );

        // The second round is a future with other tags, owners and routers, and without the expiring rules.
        for (now_ms, route) in [(0, "192.168.1.0/25"), (EXPIRY_MS, "192.168.1.0/26")] {
            each_pair(
                &company,
                |_| true,
                |from, to| {
                    let [old, new] = open(from, to, now_ms);
                    assert!(old.covers(&new), "{new} exceeds {old}, {context}");
                    narrowed += u64::from(old != new);
                },
            );
            relabel(&mut company, rng);
            company.add_route(route, pick(rng, NODES), false);
        }
    }
    assert!(narrowed > 50 * SEEDS, "too few cases: {narrowed}");
}

#[test]
fn unused_rules_cover_no_unobserved_pair_and_can_all_be_deleted() {
    let base = Company::new();
    let mut total = 0;
    for seed in 0..SEEDS {
        let before = random_company(&base, &mut Rng(seed));
        let found = usage(before.snapshot(), &before.recording, 0);
        let is_unused = |name: &str| found.iter().any(|it| it.rule == name && it.state == "unused");
        each_pair(
            &before,
            |id| before.recording.unobserved.contains(id),
            |from, to| {
                let rules = explain(&before.policy, from, to, 0).rules;
                assert!(rules.iter().all(|it| !is_unused(&it.rule.name)), "seed {seed}");
            },
        );

        let mut after = before.copy();
        for (number, rule) in &before.policy.rules {
            if rule.effect == Effect::Allow && is_unused(&rule.name) {
                after.policy.rules.remove(number);
                total += 1;
            }
        }
        let found = replay(before.snapshot(), after.snapshot(), &before.recording, 0);
        assert!(found.blocked.is_empty(), "seed {seed}");
    }
    assert!(total > SEEDS / 2, "too few cases: {total}");
}
