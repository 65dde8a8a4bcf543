//! A real store and ledger, with a receiver that drops repeated ids.

use super::{Increment, IncrementBody, Ledger};
use crate::{Store, SubjectKey, Window, loss_report};
use cvlan_base::flows::{End, Family, HOUR_MS};
use cvlan_base::id::NodeId;
use cvlan_base::rng::Rng;
use cvlan_proto::v1::{self, observation::Kind};
use std::collections::BTreeMap;
use tempfile::TempDir;
use uuid::Uuid;

const START_S: u64 = 1000 * 3600;
const IPV4_RUN: u64 = u64::from_be_bytes(*b"IP4-run-");
const IPV6_RUN: u64 = u64::from_be_bytes(*b"IP6-run-");
/// An agent of version 0.4 has one run for both families.
const OLD_RUN: u64 = 7;

/// The nodes are numbered by their vantage.
fn node(vantage: u32) -> NodeId {
    NodeId(Uuid::from_u128(100 + u128::from(vantage)))
}

fn observation(kind: Kind) -> v1::Observation {
    v1::Observation { tenant_id: vec![1; 16], kind: Some(kind) }
}

fn reported(vantage: u32, report: v1::FlowReport) -> v1::Observation {
    let reporter = node(vantage).0.as_bytes().to_vec();
    observation(Kind::Flows(v1::ObservedFlows { reporter, report: Some(report) }))
}

/// The running totals by vantage, run and hour.
#[derive(Default)]
struct Agents(BTreeMap<(u32, u64, u32), v1::FlowRecord>);

impl Agents {
    fn connect(&mut self, vantage: u32, run: u64, time_s: u64, bytes: u64) -> v1::Observation {
        let (hour, second) = ((time_s / 3600) as u32, (time_s % 3600) as u32);
        let record = self.0.entry((vantage, run, hour)).or_insert_with(|| v1::FlowRecord {
            initiator: End::Node(node(0)).to_bytes(),
            responder: End::Node(node(1)).to_bytes(),
            protocol: 6,
            port: 443,
            rule: vantage,
            vantage,
            first_s: second,
            ..Default::default()
        });
        record.connections += 1;
        record.bytes_sent += bytes;
        record.last_s = second;
        let mut report = v1::FlowReport { run, hour, ..Default::default() };
        report.records.push(record.clone());
        reported(vantage, report)
    }
}

fn new_store() -> (Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let subjects = [0, 1, 2].map(|vantage| {
        observation(Kind::Subject(v1::FlowSubject {
            key: SubjectKey::Node(node(vantage)).to_bytes(),
            name: format!("node-{vantage}"),
            ipv4: format!("10.0.0.1{vantage}"),
            ipv6: format!("fd00::1{vantage}"),
            ..Default::default()
        }))
    });
    store.write(&subjects).unwrap();
    (store, dir)
}

/// The id, then connections, bytes, and bytes over IPv6.
fn encode(increment: &Increment) -> String {
    let id = Uuid::from_bytes(increment.id);
    let IncrementBody::Flow(part) = increment.body else { return format!("{id} 0 0 0") };
    let bytes = part.counters.bytes();
    let ipv6_bytes = if matches!(part.family, Some(Family::Ipv6)) { bytes } else { 0 };
    format!("{id} {} {bytes} {ipv6_bytes}", part.counters.connections)
}

struct Fixture {
    store: (Store, TempDir),
    dir: TempDir,
    acknowledged: u64,
    retained_since_ms: u64,
    received: BTreeMap<String, Vec<u64>>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            store: new_store(),
            dir,
            acknowledged: 0,
            retained_since_ms: 0,
            received: BTreeMap::new(),
        }
    }

    /// Stores the items, reopens the ledger, and sends all lines. They may arrive without being acknowledged.
    fn send(&mut self, items: &[v1::Observation], arrives: bool, is_acknowledged: bool) {
        let store = &self.store.0;
        let head = store.write(items).unwrap();
        let mut ledger = Ledger::open(&self.dir.path().join("ledger")).unwrap();
        let mut sent = self.acknowledged;
        while sent < head {
            let pending = ledger.pending(sent).unwrap();
            let page = pending.unwrap_or_else(|| {
                ledger.count_page(store, sent, self.retained_since_ms, encode).unwrap()
            });
            assert!(page.position > sent);
            sent = page.position;
            for line in page.lines.iter().filter(|_| arrives) {
                let (id, numbers) = line.split_once(' ').unwrap();
                let numbers: Vec<u64> = numbers.split(' ').map(|it| it.parse().unwrap()).collect();
                let earlier = self.received.insert(id.to_owned(), numbers.clone());
                assert!(earlier.is_none_or(|earlier| earlier == numbers), "{line}");
            }
        }
        if arrives && is_acknowledged {
            ledger.acknowledge(sent).unwrap();
            assert_eq!(ledger.pending(0).unwrap(), None);
            self.acknowledged = sent;
        }
    }

    fn deliver(&mut self, items: &[v1::Observation]) {
        self.send(items, true, true);
    }

    fn sums(&self) -> [u64; 3] {
        [0_usize, 1, 2].map(|column| self.received.values().map(|it| it[column]).sum())
    }
}

#[test]
fn the_plain_sum_equals_the_traffic() {
    for seed in 1..=16 {
        let mut rng = Rng(seed);
        let has_old_agents = seed > 8;
        let mut agents = Agents::default();
        let mut reports = Vec::new();
        let mut expected = [0_u64; 3];
        // The vantages' clocks differ, so they put the first connection into different hours.
        let mut time_s = START_S - 1;
        for _ in 0..8 {
            let (is_ipv6, bytes) = (rng.one_in(2), 1 + rng.below(1000));
            expected[0] += 1;
            expected[1] += bytes;
            expected[2] += bytes * u64::from(is_ipv6);
            for vantage in 0..3_u32 {
                let run = if is_ipv6 { IPV6_RUN } else { IPV4_RUN };
                let run = if has_old_agents && rng.one_in(3) { OLD_RUN } else { run };
                let report = agents.connect(vantage, run, time_s + u64::from(vantage), bytes);
                for _ in 0..=rng.below(2) {
                    let index = rng.below(reports.len() as u64 + 1) as usize;
                    reports.insert(index, report.clone());
                }
            }
            time_s += rng.below(1500);
        }

        let mut fixture = Fixture::new();
        for items in reports.chunks(6) {
            fixture.send(items, rng.one_in(2), rng.one_in(2));
        }
        fixture.deliver(&[]);
        let columns = if has_old_agents { 2 } else { 3 };
        assert_eq!(fixture.sums()[..columns], expected[..columns], "seed {seed}");

        fixture.store = new_store();
        fixture.acknowledged = 0;
        fixture.received.clear();
        reports.rchunks(20).for_each(|items| fixture.deliver(items));
        assert!(fixture.received.is_empty(), "seed {seed}: a replaced store counts again");
    }
}

#[test]
fn a_reporter_that_falls_silent_hides_no_later_traffic() {
    let (mut fixture, mut agents) = (Fixture::new(), Agents::default());
    fixture.deliver(&[agents.connect(0, IPV4_RUN, START_S, 1000)]);
    fixture.deliver(&[agents.connect(1, IPV4_RUN, START_S + 600, 1)]);
    assert_eq!(fixture.sums(), [2, 1001, 0]);
}

#[test]
fn a_pruned_hour_is_ignored_and_a_later_one_counts() {
    let (mut fixture, mut agents) = (Fixture::new(), Agents::default());
    fixture.retained_since_ms = START_S * 1000 + 100 * HOUR_MS;
    fixture.deliver(&[agents.connect(0, IPV4_RUN, START_S, 1)]);
    fixture.retained_since_ms = 0;
    fixture.deliver(&[agents.connect(0, IPV4_RUN, START_S, 10)]);
    fixture.deliver(&[agents.connect(0, IPV4_RUN, START_S + 3600, 100)]);
    assert_eq!(fixture.sums(), [2, 101, 0]);
}

#[test]
fn a_gap_has_a_line_for_each_change() {
    let mut fixture = Fixture::new();
    for (length_ms, connections, lines) in [(0, 0, 1), (0, 0, 0), (1000, 0, 1), (1000, 5, 1)] {
        let time = Window { since_ms: START_S * 1000, until_ms: START_S * 1000 + length_ms };
        fixture.acknowledged = 0;
        fixture.received.clear();
        fixture.deliver(&[reported(0, loss_report("limit", time, connections))]);
        assert_eq!(fixture.received.len(), lines);
    }
}
