//! Properties of random policies with routes, standby routers and exit nodes: every analysis agrees with `explain`.

use crate::Command;
use crate::id::{NodeId, RouteId, Seq};
use crate::net::internet::is_on_internet;
use crate::policy::Failover;
use crate::policy::analysis::check::{PolicySnapshot, check, check_change};
use crate::policy::analysis::explain::explain;
use crate::policy::analysis::preview::{Difference, preview, preview_with};
use crate::policy::analysis::reach::{Direction, Endpoint, OpenPorts, explain_external, reach};
use crate::policy::analysis::separate::{routers_named, separate_routers};
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::segments::Addresses;
use crate::policy::selector::Selector;
use crate::policy::subject::Subject;
use crate::policy::subnet::Routers;
use crate::policy::topology::Topology;
use crate::rng::Rng;
use crate::route::RouteCommand;
use crate::state::{Status, TenantState};
use crate::testing::policy::{changed, request};
use crate::testing::{World, cvlan_create, given, machine, node, node_create, tenant, user};
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

const NODES: u64 = 6;
pub(super) const ROUTES: &str =
    "192.168.0.0/16 192.168.1.0/24 192.168.1.0/25 203.0.113.0/24 fd99::/64 0.0.0.0/0 ::/0";
const SUBNETS: &str = "192.168.1.0/24 192.168.1.77/32 192.168.0.0/22 8.8.8.0/24 fd99::/48";
/// An address of every segment that [`ROUTES`] and [`SUBNETS`] can form.
pub(super) const SAMPLES: &str = "192.168.9.1 192.168.0.1 192.168.1.1 192.168.1.77 192.168.1.200 203.0.113.1 \
                       8.8.8.8 1.1.1.1 10.9.9.9 fd99::1 fd99:0:0:1::1 2606:4700::1";
const SOURCES: &str = "any any same-cvlan cvlan:net tag:t0 tag:t0 tag:t1 node:n1 node:n2 tag:t0+tag:t1 \
                       10.0.0.0/30 subnet:lan subnet:192.168.1.77 subnet:192.168.0.0/22+cvlan:net \
                       same-user same-user is:personal";

pub(super) fn pick<'t>(rng: &mut Rng, words: &'t str) -> &'t str {
    let words: Vec<&str> = words.split_whitespace().collect();
    words[rng.below(words.len() as u64) as usize]
}

/// Nodes n1 to n5 in one CVLAN and n6 in another. All can be routers.
pub(super) fn base() -> World {
    let mut w = given();
    w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
    w.register(machine(1)).unwrap();
    for n in 2..=u128::from(NODES) {
        w.ok(node_create(1, if n == 6 { 11 } else { 1 }, n, &format!("n{n}")));
    }
    let request = v1::NodeUpdateRequest { name: Some("n1".into()), ..Default::default() };
    let level = <crate::Rules as crate::machine::StateMachine>::LEVEL;
    w.ok(Command::Node(
        crate::node::NodeCommand::change(tenant(1), level, node(1), request).unwrap(),
    ));
    let tenant_state = w.state.tenant_mut(tenant(1)).unwrap();
    let enrolment = tenant_state.nodes[&node(1)].enrolment.clone();
    for n in 2..=u128::from(NODES) {
        Arc::make_mut(tenant_state.nodes.get_mut(&node(n)).unwrap()).enrolment = enrolment.clone();
    }
    w
}

pub(super) fn copy(w: &World) -> World {
    World { state: w.state.clone(), events: w.events.clone(), ..*w }
}

pub(super) fn tenant_state(w: &World) -> &TenantState {
    &w.state.tenants[&tenant(1)]
}

pub(super) fn add_route(w: &mut World, prefix: &str, via: u128, inbound: bool) {
    let inbound = (inbound && !prefix.ends_with("/0")).then_some(true);
    let (prefix, via) = (prefix.to_owned(), node(via).text());
    let request = v1::RouteCreateRequest { prefix, via, inbound, ..Default::default() };
    let id = RouteId(uuid::Uuid::from_u128(w.seq.into()));
    let command = Command::Route(RouteCommand::Create { tenant: tenant(1), id, request });
    if let Err(refusal) = w.when(crate::Actor::System, command) {
        assert_eq!(refusal.code, "route_exists");
    }
}

fn retag(w: &mut World, n: u64, rng: &mut Rng) {
    let tenant_state = w.state.tenant_mut(tenant(1)).unwrap();
    let tags: Vec<String> = (0..2).filter(|_| rng.one_in(2)).map(|tag| format!("t{tag}")).collect();
    let node = Arc::make_mut(tenant_state.nodes.get_mut(&node(n.into())).unwrap());
    (node.tags, node.owner) = (tags.into(), (!rng.one_in(4)).then(|| user(rng.below(2).into())));
}

pub(super) fn random_world(base: &World, rng: &mut Rng) -> World {
    let mut w = copy(base);
    (1..=NODES).for_each(|n| retag(&mut w, n, rng));
    if rng.one_in(4) {
        let tenant_state = w.state.tenant_mut(tenant(1)).unwrap();
        Arc::make_mut(tenant_state.nodes.get_mut(&node(2)).unwrap()).status = Status::Disabled;
    }
    for _ in 0..=rng.below(10) {
        let (prefix, via) = (pick(rng, ROUTES), 1 + rng.below(NODES));
        add_route(&mut w, prefix, via.into(), rng.one_in(2));
    }
    w
}

fn selectors(rng: &mut Rng, is_source: bool) -> Vec<String> {
    let one = |rng: &mut Rng| match !is_source && rng.one_in(6) {
        true => pick(rng, "internet internet+cvlan:net subnet:8.8.8.0/24").to_owned(),
        false => pick(rng, SOURCES).to_owned(),
    };
    (0..=rng.below(2)).map(|_| one(rng)).collect()
}

pub(super) fn random_request(rng: &mut Rng) -> v1::PolicySetRequest {
    let ports = |rng: &mut Rng| vec![pick(rng, "all tcp tcp/22 tcp/20-30 udp/53").to_owned()];
    let mut wanted = request(&[]);
    for n in 0..=rng.below(6) {
        let mut rule = v1::PolicyRule { name: format!("r{n}"), ..Default::default() };
        let list = if rng.one_in(3) { &mut rule.deny } else { &mut rule.allow };
        *list = ports(rng);
        (rule.from, rule.to) = (selectors(rng, true), selectors(rng, false));
        rule.except = if rng.one_in(5) { selectors(rng, true) } else { Vec::new() };
        rule.to_except = if rng.one_in(4) { selectors(rng, false) } else { Vec::new() };
        wanted.rules.push(rule);
    }
    for _ in 0..rng.below(3) {
        let (from, to) = (selectors(rng, true), selectors(rng, false));
        let expect = pick(rng, "allow deny deny").to_owned();
        wanted.tests.push(v1::PolicyTest { from, to, ports: ports(rng), expect, ssh: None });
    }
    let prefixes = (0..=rng.below(2)).map(|_| pick(rng, SUBNETS).to_owned()).collect();
    let items = vec![v1::PolicySubnet { name: "lan".into(), prefixes }];
    wanted.subnets = Some(v1::PolicySubnets { items });
    wanted.routers = Some(pick(rng, "include-subnets include-subnets separate").to_owned());
    wanted
}

/// The policy after a first change. Its revision matters, because a later change omits unchanged
/// rules.
pub(super) fn stored(w: &World, request: &v1::PolicySetRequest) -> Policy {
    Policy { revision: Seq(1), ..changed(w, &Policy::default(), request).unwrap() }
}

/// A machine, or an address with its carrier.
type Key = (NodeId, Option<IpAddr>);
/// The open ports of every pair, including pairs with none.
type Table = BTreeMap<(Key, Key), Ports>;

/// The reference: one call of `explain` for each pair.
fn table(tenant_state: &TenantState, policy: &Policy, failover: Failover) -> Table {
    let machines =
        tenant_state.nodes.values().map(|it| ((it.id, None), true, Subject::new(tenant_state, it)));
    let mut ends: Vec<(Key, bool, Subject<'_>)> = machines.collect();
    for topology in tenant_state.cvlans.keys().map(|cvlan| Topology::of(tenant_state, *cvlan)) {
        for address in SAMPLES.split_whitespace().map(|text| text.parse().unwrap()) {
            let route = topology.longest_match(address);
            let carriers = match route.filter(|_| failover == Failover::Included) {
                Some((_, routers)) => routers.all.clone(),
                None => topology.carriers(address),
            };
            for via in carriers {
                let mut routes =
                    tenant_state.routes.values().filter(|it| it.via == via && it.inbound);
                let is_inbound = routes.any(|it| route.is_some_and(|(net, _)| *net == it.prefix));
                let subject = Subject::external(tenant_state, &topology, address, Some(via));
                ends.push(((via, Some(address)), is_inbound, subject));
            }
        }
    }
    let mut table = Table::new();
    for (from, _, source) in ends.iter().filter(|(_, is_source, _)| *is_source) {
        for (to, _, destination) in ends.iter().filter(|(to, ..)| to.0 != from.0) {
            let is_local = tenant_state.nodes[&from.0].cvlan == tenant_state.nodes[&to.0].cvlan;
            if is_local || from.1.or(to.1).is_none() {
                table.insert((*from, *to), explain(policy, source, destination, 0).open);
            }
        }
    }
    table
}

/// The ports that fail, by test and pair.
fn failures(tenant_state: &TenantState, policy: &Policy) -> BTreeMap<(usize, (Key, Key)), Ports> {
    let mut failures = BTreeMap::new();
    let open = table(tenant_state, policy, Failover::Included);
    for (at, test) in policy.tests.iter().enumerate() {
        // A test matches what an allow rule with its selectors would open. An allow test matches
        // addresses only explicitly.
        let (mut pairs, mut routers) = (test.pairs.clone(), policy.routers);
        if test.expect == Effect::Allow {
            let selectors = pairs.from.any_of.iter_mut().chain(&mut pairs.to.any_of);
            let machines = Selector::of("0.0.0.0/0");
            selectors.filter(|selector| selector.is_any()).for_each(|any| *any = machines.clone());
            routers = Routers::Separate;
        }
        let rule = Rule { ports: vec!["all".into()], pairs, ..Rule::default() };
        let rules = imbl::OrdMap::unit(1, Arc::new(rule));
        let alone = Policy { rules, routers, ..policy.clone() };
        let tested_ports = policy.ports(&test.ports);
        for (pair, named) in table(tenant_state, &alone, Failover::Included) {
            let closed = tested_ports.without(&open[&pair]);
            let ports =
                if test.expect == Effect::Allow { closed } else { tested_ports.without(&closed) };
            if !named.is_empty() && !ports.is_empty() {
                failures.insert((at, pair), ports);
            }
        }
    }
    failures
}

fn contains(addresses: &Addresses, address: IpAddr) -> bool {
    let is_in = match addresses.is_internet() {
        true => {
            is_on_internet(address)
                && (addresses.is_dual_stack || addresses.prefix.contains(&address))
        }
        false => addresses.prefix.contains(&address),
    };
    is_in && !addresses.except.iter().any(|prefix| prefix.contains(&address))
}

fn union<'p>(all: impl Iterator<Item = &'p Ports>) -> Ports {
    all.fold(Ports::default(), |mut union, ports| {
        union.add(ports);
        union
    })
}

/// The ports that `one` opens beyond `other`, for pairs with an external address.
fn beyond(one: &Table, other: &Table) -> Ports {
    let external = one.iter().filter(|((from, to), _)| from.1.or(to.1).is_some());
    let more: Vec<Ports> = external.map(|(pair, open)| open.without(&other[pair])).collect();
    union(more.iter())
}

fn external_ports(differences: &[Difference]) -> Ports {
    let external = differences.iter().filter(|it| it.from.is_external || it.to.is_external);
    union(external.map(|difference| &difference.ports))
}

fn rounds() -> usize {
    if std::env::var_os("CVLAN_SOAK").is_some() { 1000 } else { 100 }
}

#[test]
fn who_and_explain_agree_with_the_reference_for_addresses_in_soak() {
    let (base, mut rng) = (base(), Rng(17));
    let (mut open, mut uneven) = (0, 0);
    for seed in 0..rounds() {
        let w = random_world(&base, &mut rng);
        let policy = stored(&w, &random_request(&mut rng));
        let (tenant_state, id) = (tenant_state(&w), node(1 + u128::from(rng.below(NODES))));
        let (table, own) = (
            table(tenant_state, &policy, Failover::Ignored),
            Endpoint::Machine(&tenant_state.nodes[&id]),
        );
        let topology = Topology::of(tenant_state, tenant_state.nodes[&id].cvlan);
        for direction in [Direction::From, Direction::To] {
            let is_source = direction == Direction::From;
            let pairs = table
                .iter()
                .map(|((a, b), open)| if is_source { (a, b, open) } else { (b, a, open) });
            let pairs = pairs.filter(|(near, ..)| **near == (id, None));
            let others: Vec<_> =
                pairs.filter_map(|(_, far, open)| Some((far.0, far.1?, open))).collect();
            let listed = reach(tenant_state, &policy, own, direction, 0).external;
            for (via, address, expected) in &others {
                let items = listed
                    .iter()
                    .filter(|it| it.via.contains(via) && contains(&it.addresses, *address));
                let found: Vec<&Ports> = items.map(|item| &item.open.some).collect();
                let expected = Vec::from_iter(Some(*expected).filter(|open| !open.is_empty()));
                assert_eq!(
                    found, expected,
                    "seed {seed} {direction:?} {address}: {listed:?} {policy:?}"
                );
                open += found.len();
            }
            for text in
                ["subnet:lan", "subnet:192.168.0.0/16", "subnet:192.168.1.77/32", "internet"]
            {
                let selector = Selector::of(text);
                let is_in = |address: &IpAddr| match text {
                    "internet" => topology.is_internet(*address),
                    _ => policy.prefixes(&selector.0[0]).iter().any(|net| net.contains(address)),
                };
                let opens = || others.iter().filter(|(_, at, _)| is_in(at)).map(|(.., open)| *open);
                let closed: Vec<Ports> = opens().map(|open| Ports::all().without(open)).collect();
                let all = Ports::all().without(&union(closed.iter()));
                let expected = opens().next().map(|_| OpenPorts { some: union(opens()), all });
                uneven += usize::from(expected.as_ref().is_some_and(|open| open.some != open.all));

                let (far, what) =
                    (Endpoint::External(&selector), format!("seed {seed} {direction:?} {text}"));
                let ends = if is_source { (own, far) } else { (far, own) };
                let found = explain_external(tenant_state, &policy, ends, &Ports::all(), 0);
                assert_eq!(found.open, expected, "{what}: {policy:?}");
                let expected = expected.filter(|open| !open.some.is_empty());
                assert!(expected.is_none() || !found.rules.is_empty(), "{what}: no rule is named");
                let back = if is_source { Direction::To } else { Direction::From };
                let machines = reach(tenant_state, &policy, far, back, 0).machines;
                let found = machines.into_iter().find(|(machine, _)| machine.id == id);
                assert_eq!(found.map(|(_, open)| open), expected, "{what}: {policy:?}");
            }
        }
    }
    assert!(open > rounds() && uneven > rounds() / 10, "{open} {uneven}: hardly tried");
}

#[test]
fn tests_and_previews_agree_with_the_reference_for_addresses_at_scale() {
    let (base, mut rng) = (base(), Rng(19));
    let (mut gains, mut outcomes) = (0, [0; 2]);
    for seed in 0..rounds() {
        let w = random_world(&base, &mut rng);
        let mut wanted = random_request(&mut rng);
        let policy = stored(&w, &wanted);
        let failed = failures(tenant_state(&w), &policy);
        let broken = check(tenant_state(&w), &policy, 0).failing;
        for at in 0..policy.tests.len() {
            let fails = failed.keys().any(|(test, _)| *test == at);
            assert_eq!(broken.contains_key(&at), fails, "seed {seed} test {at}: {policy:?}");
        }

        // One input changes, and the tests stay the same.
        let (other, mut later) = (random_request(&mut rng), copy(&w));
        match rng.below(4) {
            0 => wanted.subnets = other.subnets,
            1 => wanted.routers = other.routers,
            2 => wanted.rules[0] = other.rules[0].clone(),
            _ => retag(&mut later, 1 + rng.below(NODES), &mut rng),
        }
        let after = changed(&w, &policy, &wanted).unwrap();
        let [old, new] =
            [&policy, &after].map(|policy| table(tenant_state(&w), policy, Failover::Ignored));
        let found = preview(tenant_state(&w), &policy, &after, 0);
        let found = [&found.gains, &found.losses].map(|differences| external_ports(differences));
        assert_eq!(found, [beyond(&new, &old), beyond(&old, &new)], "seed {seed}: {after:?}");
        gains += usize::from(!found[0].is_empty());

        // Identical tests count as one.
        let first =
            |at: usize| policy.tests.iter().position(|test| *test == policy.tests[at]).unwrap();
        let adds = failures(tenant_state(&later), &after).iter().any(|((at, pair), ports)| {
            failed.get(&(first(*at), *pair)).is_none_or(|known| !known.covers(ports))
        });
        let before = PolicySnapshot { tenant: tenant_state(&w), policy: &policy };
        let result = check_change(
            before,
            PolicySnapshot { tenant: tenant_state(&later), policy: &after },
            0,
        );
        assert_eq!(result.is_err(), adds, "seed {seed}: {result:?} {policy:?} {after:?}");
        outcomes[usize::from(adds)] += usize::from(!failed.is_empty());
    }
    let least = rounds() / 25;
    assert!(
        gains > least && outcomes.iter().all(|n| *n > least),
        "{gains} {outcomes:?}: hardly tried"
    );
}

#[test]
fn separating_routers_opens_nothing_and_loses_only_what_it_reports_in_soak() {
    let (base, mut rng) = (base(), Rng(23));
    let (mut exact, mut lossy) = (0, 0);
    for seed in 0..2 * rounds() {
        let w = random_world(&base, &mut rng);
        let wanted = v1::PolicySetRequest { routers: None, ..random_request(&mut rng) };
        let (tenant_state, policy) = (tenant_state(&w), stored(&w, &wanted));
        let separation = separate_routers(tenant_state, &policy, 0).unwrap();
        let after = policy.with(&separation.change.unwrap());
        assert_eq!(after.routers, Routers::Separate);
        let [old, new] =
            [&policy, &after].map(|policy| table(tenant_state, policy, Failover::Included));
        let what = format!("seed {seed}: {policy:?} {after:?}");
        assert!(new.iter().all(|(pair, open)| old[pair].covers(open)), "opens more: {what}");
        let found = preview_with(tenant_state, (&policy, &after), Failover::Included, 0);
        assert!(found.gains.is_empty(), "{what}");
        assert_eq!(external_ports(&found.losses), beyond(&old, &new), "{what}");
        assert_eq!(found.losses.is_empty(), old == new, "{what}");
        if separation.inexact.is_empty() {
            assert!(old == new, "loses access: {what}");
            let [before, after] =
                [&policy, &after].map(|policy| PolicySnapshot { tenant: tenant_state, policy });
            assert!(check_change(before, after, 0).is_ok(), "{what}");
            exact += usize::from(!separation.changed_rules.is_empty());
        }
        lossy += usize::from(old != new);
    }
    assert!(exact > rounds() / 2 && lossy > rounds() / 50, "{exact} {lossy}: hardly tried");
}

#[test]
fn separating_routers_writes_the_subnets_behind_them() {
    let mut w = base();
    for (prefix, via) in
        [("192.168.0.0/22", 1), ("192.168.1.0/24", 2), ("192.168.1.0/24", 3), ("0.0.0.0/0", 4)]
    {
        add_route(&mut w, prefix, via, false);
    }
    (0..9).for_each(|n| add_route(&mut w, &format!("172.16.{n}.0/24"), 5, false));
    for (rules, added, is_exact) in [
        (
            &["a allow tcp from any to node:n1"][..],
            "subnet:192.168.0.0/24 subnet:192.168.2.0/23",
            true,
        ),
        (&["a allow tcp from any to node:n2"], "", false),
        (
            &["a allow tcp from any to node:n2", "b allow tcp from any to node:n3"],
            "subnet:192.168.1.0/24",
            true,
        ),
        (&["a deny tcp from any to node:n3"], "subnet:192.168.1.0/24", true),
        (&["a allow tcp from any to node:n4"], "internet", true),
        (&["a allow tcp from any to node:n5"], "subnet:routes-1", true),
        (&["a allow tcp from any to same-cvlan"], "subnet:0.0.0.0/0 subnet:::/0", true),
        (&["a allow tcp from node:n1 to any"], "", true),
    ] {
        let policy = stored(&w, &request(rules));
        let names_router = rules[0].contains("allow tcp from any to node:");
        assert_eq!(
            !routers_named(tenant_state(&w), &policy, 0).is_empty(),
            names_router,
            "{rules:?}"
        );
        let separation = separate_routers(tenant_state(&w), &policy, 0).unwrap();
        let after = policy.with(&separation.change.unwrap());
        let rule = after.rules.values().find(|rule| &*rule.name == "a").unwrap();
        let found: Vec<_> =
            rule.pairs.to.any_of.iter().skip(1).map(|it| it.0[0].to_string()).collect();
        assert_eq!(
            (found.join(" ").as_str(), separation.inexact.is_empty()),
            (added, is_exact),
            "{rules:?}"
        );
    }
}
