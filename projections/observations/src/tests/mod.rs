//! Real stores in temporary directories.

mod identity;

use crate::*;
use cvlan_base::flows::{End, Family, HOUR_MS};
use cvlan_base::id::{NodeId, TenantId};
use cvlan_base::rng::Rng;
use cvlan_proto::v1::{self, observation::Kind};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use tempfile::TempDir;
use uuid::Uuid;

const ACME: TenantId = TenantId(Uuid::from_u128(1));
const OTHER: TenantId = TenantId(Uuid::from_u128(2));
const ALWAYS: Window = Window { since_ms: 0, until_ms: 1000 * DAY_MS };
const KEEP_ALL: Retention =
    Retention { flows_since_ms: 0, flow_bytes_max: u64::MAX, logins_since_ms: 0 };

fn open() -> (Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Store::open(dir.path()).unwrap(), dir)
}

fn id(node: u64) -> NodeId {
    NodeId(Uuid::from_u128(100 + u128::from(node)))
}

fn of(tenant: TenantId, kind: Kind) -> v1::Observation {
    v1::Observation { tenant_id: tenant.0.as_bytes().to_vec(), kind: Some(kind) }
}

fn named(node: u64, hour: u64, name: &str, ipv4: &str) -> v1::Observation {
    let subject = v1::FlowSubject {
        key: SubjectKey::Node(id(node)).to_bytes(),
        since_ms: hour * HOUR_MS,
        name: name.into(),
        ipv4: ipv4.into(),
        ..Default::default()
    };
    of(ACME, Kind::Subject(subject))
}

fn record(from: u64, to: u64, port: u32, connections: u64) -> v1::FlowRecord {
    v1::FlowRecord {
        initiator: End::Node(id(from)).to_bytes(),
        responder: End::Node(id(to)).to_bytes(),
        protocol: 6,
        port,
        connections,
        bytes_sent: connections.saturating_mul(1000),
        first_s: 10,
        last_s: 20,
        ..Default::default()
    }
}

fn reported(reporter: u64, report: v1::FlowReport) -> Kind {
    let reporter = id(reporter).0.as_bytes().to_vec();
    Kind::Flows(v1::ObservedFlows { reporter, report: Some(report) })
}

fn report(reporter: u64, run: u64, hour: u32, records: Vec<v1::FlowRecord>) -> Kind {
    reported(reporter, v1::FlowReport { run, hour, records, losses: Vec::new() })
}

fn flows(store: &Store, tenant: TenantId, window: Window) -> Vec<v1::Flow> {
    let traffic = store.traffic(tenant, window, &Everything).unwrap();
    let mut flows: Vec<_> = traffic.conversations.iter().map(|it| traffic.flow(it)).collect();
    flows.sort_by_cached_key(line);
    flows
}

fn line(flow: &v1::Flow) -> String {
    let [from, to] = [&flow.from, &flow.to].map(|end| &end.as_ref().unwrap().name);
    format!("{from} {to} {} {}", flow.port, flow.connections)
}

fn lines(store: &Store) -> Vec<String> {
    flows(store, ACME, ALWAYS).iter().map(line).collect()
}

/// Fetches one page. Returns true if more follow.
fn fetch(to: &Store, member: u64, from: &Store) -> bool {
    let v1::ObservationPage { items, position, more, evicted_before_ms } =
        from.changes(to.fetched(member).unwrap(), Kinds::ALL).unwrap();
    to.write_fetched(&items, &[Fetched { member, position, evicted_before_ms }]).unwrap();
    more
}

#[test]
fn stores_agree_with_the_traffic_despite_repeats_reordering_and_summaries() {
    for seed in 0..4 {
        let mut rng = Rng(seed);
        let stores = [open(), open(), open()];
        let names: Vec<_> = (0..3).map(|node| named(node, 0, &format!("n{node}"), "")).collect();
        stores[0].0.write(&names).unwrap();
        let mut totals = BTreeMap::<_, u64>::new();
        let mut expected = BTreeMap::<_, u64>::new();
        let mut sent = Vec::new();

        for _ in 0..60 {
            let [from, step, port] = [3, 2, 2].map(|limit| rng.below(limit));
            let to = (from + 1 + step) % 3;
            *expected.entry(format!("n{from} n{to} tcp/{port}")).or_default() += 1;
            // Each end has its own run, and its own clock.
            for (vantage, reporter) in [(0, from), (1, to)] {
                let [run, hour] = [2, 3].map(|limit| rng.below(limit));
                let total = totals.entry((reporter, run, hour, from, to, port)).or_default();
                *total += 1;
                let record = v1::FlowRecord { vantage, ..record(from, to, port as u32, *total) };
                sent.push(of(ACME, report(reporter, run, 22 + hour as u32, vec![record])));
            }
            let repeated = &sent[rng.below(sent.len() as u64) as usize..][..1];
            let [a, b] = [3, 3].map(|limit| rng.below(limit) as usize);
            stores[a].0.write(&[&sent[sent.len() - 2..], repeated].concat()).unwrap();
            fetch(&stores[b].0, a as u64, &stores[a].0);
            stores[0].0.summarise(ALWAYS.until_ms).unwrap();
        }

        for member in [0, 1, 2, 0] {
            fetch(&stores[(member + 1) % 3].0, member as u64, &stores[member].0);
        }
        let expected: Vec<_> = expected.iter().map(|(key, n)| format!("{key} {n}")).collect();
        for (store, dir) in &stores {
            assert_eq!(lines(store), expected, "seed {seed}");
            let position = store.position().unwrap();
            assert_eq!(store.write(&sent).unwrap(), position, "an echo changes nothing");
            let hourly = flows(store, ACME, ALWAYS);
            store.summarise(ALWAYS.until_ms).unwrap();
            assert_eq!(flows(&Store::open(dir.path()).unwrap(), ACME, ALWAYS), hourly);
            assert_eq!(flows(store, OTHER, ALWAYS), []);
        }
    }
}

#[test]
fn the_feed_returns_each_field_and_then_only_changes() {
    let (store, _dir) = open();
    let extreme = v1::FlowRecord {
        initiator: End::Address("2001:db8::1".parse().unwrap()).to_bytes(),
        responder: End::Internet.to_bytes(),
        protocol: 255,
        denied: true,
        folded: true,
        rule: u32::MAX,
        vantage: 2,
        packets_sent: 1,
        packets_received: 2,
        bytes_received: 3,
        first_s: 0,
        last_s: 3599,
        ..record(0, 0, 65_535, u64::MAX)
    };
    let first = [of(ACME, report(1, 7, 5, vec![record(1, 2, 22, 1), extreme]))];
    let position = store.write(&first).unwrap();
    assert_eq!(store.changes(0, Kinds::ALL).unwrap().items, first);
    assert_eq!(store.changes(u64::MAX, Kinds::ALL).unwrap().items, first);

    let second = [of(ACME, report(1, 7, 5, vec![record(1, 2, 22, 2)]))];
    store.write(&second).unwrap();
    assert_eq!(store.changes(position, Kinds::ALL).unwrap().items, second);
    assert_eq!(store.changes(0, Kinds::default()).unwrap().items, []);
}

#[test]
fn a_lagging_reader_gets_the_old_records_of_a_row_that_moved_past_it() {
    let [(source, _a), (reader, _b)] = [open(), open()];
    let port = |port| of(ACME, report(1, 1, 0, vec![record(1, 2, port, 1)]));
    let between = (0..2100).map(|node| named(node, 0, "n", ""));
    source.write(&Vec::from_iter([port(1)].into_iter().chain(between).chain([port(2)]))).unwrap();

    assert!(fetch(&reader, 1, &source));
    assert!(!is_caught_up(reader.fetched(1).unwrap()));
    assert!(!fetch(&reader, 1, &source));
    assert_eq!(lines(&reader), ["n n tcp/1 1", "n n tcp/2 1"]);
}

#[test]
fn names_and_addresses_are_those_of_their_time() {
    let (store, _dir) = open();
    let address = End::Address([10, 0, 0, 9].into()).to_bytes();
    let attempt = v1::FlowRecord { responder: address, ..record(1, 0, 22, 1) };
    let mut items = vec![
        named(1, 0, "laptop", ""),
        named(1, 1, "laptop", ""),
        named(1, 4, "renamed", ""),
        named(2, 0, "former", "10.0.0.9"),
        named(2, 2, "", ""),
        named(3, 3, "later", "10.0.0.9"),
    ];
    items.extend((0..5).map(|hour| of(ACME, report(1, 1, hour, vec![attempt.clone()]))));
    store.write(&items).unwrap();

    let expected = [
        "laptop 10.0.0.9 tcp/22 1",
        "laptop former tcp/22 2",
        "laptop later tcp/22 1",
        "renamed later tcp/22 1",
    ];
    assert_eq!(lines(&store), expected);
    store.summarise(DAY_MS).unwrap();
    assert_eq!(lines(&store), expected);
    for (since_ms, count) in [(4 * HOUR_MS + 20_500, 1), (4 * HOUR_MS + 21_000, 0)] {
        assert_eq!(flows(&store, ACME, Window { since_ms, ..ALWAYS }).len(), count);
    }

    store.prune(Retention { flows_since_ms: 3 * HOUR_MS, ..KEEP_ALL }).unwrap();
    assert_eq!(lines(&store), expected[2..]);
    assert!(store.timeline(ACME).entries(SubjectKey::Node(id(2))).is_empty());

    let (joiner, _dir) = open();
    store.write(&items).unwrap();
    fetch(&joiner, 1, &store);
    for store in [&store, &joiner] {
        assert_eq!(lines(store), expected[2..]);
        assert_eq!(store.traffic(ACME, ALWAYS, &Everything).unwrap().floor_ms, 3 * HOUR_MS);
    }
}

/// Selects the conversations between two names.
struct Between<'n>(&'n str, &'n str);

impl Selection for Between<'_> {
    fn roles(&self, party: &Party) -> Roles {
        let name = party.to_proto().name;
        let is_source = name == self.0;
        Roles { is_source, is_destination: name == self.1, is_involved: is_source }
    }
}

#[test]
fn a_selection_finds_its_part_of_everything_while_names_and_addresses_move() {
    let names = ["a", "b", "c", "10.0.0.0", "10.0.0.1", "10.0.0.2"];
    for seed in 0..8 {
        let mut rng = Rng(seed);
        let (store, _dir) = open();
        let mut items = Vec::new();
        for hour in 0..24 {
            let [node, name, host] = [6, 4, 2].map(|limit| rng.below(limit));
            let name = ["a", "b", "c", ""][name as usize];
            items.push(named(node, hour + 2, name, &format!("10.0.0.{host}")));
            let [initiator, responder] = [9, 9].map(|limit| match rng.below(limit) {
                host @ 6.. => End::Address([10, 0, 0, host as u8 - 6].into()).to_bytes(),
                node => End::Node(id(node)).to_bytes(),
            });
            let records = vec![
                record(0, 1, 22, 1),
                v1::FlowRecord { initiator, responder, ..record(0, 0, 80, 1) },
            ];
            items.push(of(ACME, report(0, 1, hour as u32, records)));
        }
        store.write(&items).unwrap();

        let all = lines(&store);
        for (from, to) in names.into_iter().flat_map(|from| names.map(|to| (from, to))) {
            let traffic = store.traffic(ACME, ALWAYS, &Between(from, to)).unwrap();
            let mut found =
                Vec::from_iter(traffic.conversations.iter().map(|it| line(&traffic.flow(it))));
            found.sort();
            let expected = all.iter().filter(|line| line.starts_with(&format!("{from} {to} ")));
            assert_eq!(found, Vec::from_iter(expected.cloned()), "seed {seed}");
        }
    }
}

#[test]
fn a_reporter_lowers_no_number_of_another() {
    let (store, _dir) = open();
    let folded = v1::FlowRecord { folded: true, protocol: 0, vantage: 1, ..record(1, 2, 0, 600) };
    let reports = [report(2, 1, 0, vec![folded]), report(1, 1, 0, vec![record(1, 2, 80, 100_000)])];
    store.write(&[named(1, 0, "a", ""), named(2, 0, "db", "")]).unwrap();
    store.write(&reports.map(|kind| of(ACME, kind))).unwrap();
    assert_eq!(lines(&store), ["a db many 600", "a db tcp/80 100000"]);
}

#[test]
fn the_size_limit_takes_only_from_the_largest_reporter() {
    let (store, _dir) = open();
    let scan: Vec<_> = (0..1000).map(|port| record(3, 4, port, 1)).collect();
    store.write(&[of(ACME, report(1, 1, 0, vec![record(1, 2, 22, 1)]))]).unwrap();
    for hour in 0..6 {
        store.write(&[of(ACME, report(3, 1, hour, scan.clone()))]).unwrap();
        store.prune(Retention { flow_bytes_max: 30_000, ..KEEP_ALL }).unwrap();
    }

    assert_eq!(
        Vec::from_iter(flows(&store, ACME, ALWAYS)[..2].iter().map(|it| it.connections)),
        [1, 2]
    );
    let time = Window { since_ms: 0, until_ms: 4 * HOUR_MS - 1 };
    let gap = Gap { reporter: id(3), cause: GAP_SIZE_LIMIT.to_owned(), time, connections: 0 };
    assert_eq!(store.traffic(ACME, ALWAYS, &Everything).unwrap().gaps, [gap]);
}

#[test]
fn a_wrong_clock_is_corrected_by_the_first_offset() {
    let [(store, _a), (other, _b)] = [open(), open()];
    for (connections, offset_s) in [(1, 7200), (2, 7201), (3, -9000)] {
        let records = vec![record(1, 2, 22, connections)];
        let mut report = v1::FlowReport { run: 1, hour: 23, records, losses: Vec::new() };
        mark_clock_offset(&mut report, offset_s);
        store.write(&[of(ACME, reported(1, report))]).unwrap();
        fetch(&other, 1, &store);
    }
    other.summarise(ALWAYS.until_ms).unwrap();
    for store in [&store, &other] {
        let [claimed, real] = [0, DAY_MS].map(|ms| flows(store, ACME, Window::period(ms, DAY_MS)));
        assert_eq!(claimed, []);
        assert_eq!(
            (real[0].connections, real[0].first_at),
            (3, Some(timestamp(25 * HOUR_MS + 10_000)))
        );
        assert_eq!(flows(store, ACME, ALWAYS), real);
    }
}

#[test]
fn a_flow_has_the_addresses_of_its_families_and_counts_once_beside_an_older_reporter() {
    let (store, _dir) = open();
    let mut node = named(1, 0, "a", "10.0.0.1");
    if let Some(Kind::Subject(subject)) = &mut node.kind {
        subject.ipv6 = "fd00::1".to_owned();
    }
    let reports = [
        report(1, Family::Ipv4.mark_run(1), 0, vec![record(1, 2, 1, 1), record(1, 2, 3, 1)]),
        report(1, Family::Ipv6.mark_run(1), 0, vec![record(1, 2, 2, 1), record(1, 2, 3, 1)]),
        report(2, 1, 0, vec![v1::FlowRecord { vantage: 1, ..record(1, 2, 2, 1) }]),
    ];
    store.write(&[node]).unwrap();
    store.write(&reports.map(|kind| of(ACME, kind))).unwrap();
    for now_ms in [0, DAY_MS] {
        store.summarise(now_ms).unwrap();
        let found = flows(&store, ACME, ALWAYS).into_iter().map(|flow| {
            let from = flow.from.unwrap();
            format!("{} {} {}", flow.connections, from.address, from.second_address())
        });
        assert_eq!(Vec::from_iter(found), ["1 10.0.0.1 ", "1 fd00::1 ", "2 10.0.0.1 fd00::1"]);
    }
}

#[test]
fn the_size_limit_takes_only_from_the_largest_tenant_and_leaves_a_gap() {
    let [(store, _a), (joiner, _b)] = [open(), open()];
    let scan: Vec<_> = (0..1000).map(|port| record(3, 4, port, 1)).collect();
    let mut items = vec![of(ACME, report(1, 1, 0, vec![record(1, 2, 22, 1)]))];
    items.extend((1..=4).map(|hour| of(OTHER, report(3, 1, hour, scan.clone()))));
    store.write(&items).unwrap();
    store.prune(Retention { flow_bytes_max: 30_000, ..KEEP_ALL }).unwrap();
    fetch(&joiner, 1, &store);

    for store in [&store, &joiner] {
        let gap = |tenant| store.traffic(tenant, ALWAYS, &Everything).unwrap().gaps.pop();
        let lost = Window { since_ms: HOUR_MS, until_ms: 3 * HOUR_MS - 1 };
        assert_eq!([ACME, OTHER].map(|tenant| gap(tenant).map(|it| it.time)), [None, Some(lost)]);
        assert_eq!([ACME, OTHER].map(|it| flows(store, it, ALWAYS)[0].connections), [1, 2]);
    }
}

#[test]
fn a_reporter_above_its_quota_has_a_gap_and_displaces_no_other() {
    let (store, _dir) = open();
    let runs = (1..1100).map(|run| report(1, run, 0, vec![record(1, 2, 22, 1)]));
    let runs = runs.chain([report(2, 1, 0, vec![record(2, 1, 22, 5)])]);
    store.write(&Vec::from_iter(runs.map(|kind| of(ACME, kind)))).unwrap();

    let gaps = store.traffic(ACME, ALWAYS, &Everything).unwrap().gaps;
    assert_eq!(Vec::from_iter(gaps.iter().map(|it| (it.reporter, &*it.cause))), [(id(1), "limit")]);
    let flows = flows(&store, ACME, ALWAYS);
    assert!(flows[0].connections <= 1024 && flows[1].connections == 5, "{flows:?}");
}

#[test]
fn a_loss_shows_in_each_window_that_it_overlaps() {
    let (store, _dir) = open();
    let time = Window { since_ms: DAY_MS, until_ms: 3 * DAY_MS };
    store.write(&[of(ACME, reported(1, loss_report("crash", time, u64::MAX)))]).unwrap();
    let gaps = [0, 1, 2, 3, 4].map(|day| {
        store.traffic(ACME, Window::period(day * DAY_MS, DAY_MS), &Everything).unwrap().gaps.len()
    });
    assert_eq!(gaps, [0, 1, 1, 1, 0]);
}

#[test]
fn logins_keep_their_highest_count_until_they_expire() {
    let (store, _dir) = open();
    let login = |tenant, time_ms, count| {
        let at = Some(timestamp(time_ms));
        let login = v1::LoginRecord { count, first_at: at, last_at: at, ..Default::default() };
        of(tenant, Kind::Login(login))
    };
    let counts = |tenant| {
        let mut counts = Vec::new();
        let visit = |login: v1::LoginRecord| {
            counts.push(login.count);
            ControlFlow::Continue(())
        };
        store.logins(tenant, ALWAYS, visit).unwrap();
        counts
    };
    let items = [login(ACME, 1, 1), login(ACME, 1, 3), login(ACME, 1, 2), login(OTHER, 9, 7)];
    store.write(&items).unwrap();
    assert_eq!([counts(Some(ACME)), counts(None)], [vec![3], vec![7, 3]]);

    store.prune(Retention { logins_since_ms: 5, flow_bytes_max: 0, ..KEEP_ALL }).unwrap();
    assert_eq!(counts(None), [7]);
}
