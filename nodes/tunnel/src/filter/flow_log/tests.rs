//! Packets through a filter, and the reports that result.

use super::ledger::{SCAN_QUOTA, SPOOL_PERIODS_MAX};
use super::*;
use crate::PrefixAction;
use crate::filter::tests::{ACK, CI, DB, ME, SYN, filter, icmp, ipv4, passes, rule, tcp, udp};
use crate::filter::{Filter, FilterMemory};
use crate::packet::Volume;
use cvlan_base::flows::{End, Family, HOUR_MS};
use cvlan_proto::Message;
use std::sync::Arc;

const RESET: u8 = 0x04;
const HIDDEN: [u8; 4] = [10, 0, 0, 9];
const PRINTER: [u8; 4] = [192, 168, 7, 9];
const WEBSITE: [u8; 4] = [203, 0, 113, 9];
const CLIENT: ([u8; 4], u16) = (CI, 40_000);
const SSH: ([u8; 4], u16) = (ME, 22);

fn node(n: u8) -> NodeId {
    NodeId::of(&format!("{n:032x}"))
}

/// `ME` is a subnet router and an exit node.
fn scope(has_internet_addresses: bool) -> FlowScope {
    let table = |list: [&str; 2]| {
        list.map(|it| (it.parse().unwrap(), PrefixAction::Route)).into_iter().collect()
    };
    FlowScope {
        node: node(1),
        addresses: vec!["10.0.0.1/24".parse().unwrap()],
        routed: table(["192.168.0.0/16", "0.0.0.0/0"]),
        private: table(["192.168.0.0/16", "10.0.0.0/24"]),
        has_internet_addresses,
    }
}

struct Machine {
    recorder: Arc<FlowRecorder>,
    memory: Arc<FilterMemory>,
    filter: Filter,
}

impl Machine {
    /// It has no rules.
    fn new() -> Self {
        let recorder = Arc::new(FlowRecorder::new(scope(false), 7, |now_ms| now_ms));
        for peer in [CI, DB] {
            recorder.assign_address(peer.into(), node(peer[3]), &[peer[3]; 32]);
        }
        let memory = Arc::<FilterMemory>::default();
        let filter = Filter::without_rules(memory.clone()).with_flow_recorder(recorder.clone());
        Self { recorder, memory, filter }
    }

    fn set_rules(&mut self, rules: &[v1::AccessRule]) {
        self.filter = filter(rules, &self.memory).with_flow_recorder(self.recorder.clone());
    }

    fn see(&self, now_ms: u64, packets: &[Vec<u8>]) {
        packets.iter().for_each(|packet| _ = passes(&self.filter, packet, now_ms));
    }

    fn reports(&self) -> Vec<v1::FlowReport> {
        self.filter.flush_flows();
        self.recorder.unsent(usize::MAX).0
    }

    fn records(&self) -> Vec<v1::FlowRecord> {
        self.reports().into_iter().flat_map(|report| report.records).collect()
    }

    fn lines(&self) -> Vec<String> {
        self.records().iter().map(line).collect()
    }
}

/// `2>1 6/22 allow r1: 1 3+2`: the ends, the service, the rule, the connections, and the packets sent and received.
fn line(record: &v1::FlowRecord) -> String {
    let [from, to] =
        [&record.initiator, &record.responder].map(|end| match End::parse(end).unwrap() {
            End::Node(id) => id.0.as_u128().to_string(),
            End::Address(ip) => ip.to_string(),
            End::Internet => "internet".to_owned(),
        });
    let v1::FlowRecord {
        protocol, port, rule, connections, packets_sent, packets_received, ..
    } = record;
    let verdict = if record.denied { "deny" } else { "allow" };
    format!(
        "{from}>{to} {protocol}/{port} {verdict} r{rule}: {connections} {packets_sent}+{packets_received}"
    )
}

fn with_byte(mut packet: Vec<u8>, index: usize, value: u8) -> Vec<u8> {
    packet[index] = value;
    packet
}

fn handshake(from: ([u8; 4], u16), to: ([u8; 4], u16)) -> Vec<Vec<u8>> {
    vec![tcp(from, to, SYN), tcp(to, from, SYN | ACK), tcp(from, to, ACK)]
}

#[test]
fn packets_count_for_the_conversation_of_their_initiator() {
    let syn = || tcp(CLIENT, SSH, SYN);
    let reset = || tcp(SSH, CLIENT, RESET);
    let query = || udp(CLIENT, (ME, 53));
    let ping = || icmp(CI, ME, 8, &[]);
    let fragments = vec![with_byte(query(), 6, 0x20), with_byte(query(), 7, 9)];
    for (what, packets, expected) in [
        ("a connection", handshake(CLIENT, SSH), "2>1 6/22 allow r11: 1 2+1"),
        ("two", vec![syn(), tcp((CI, 9), SSH, SYN)], "2>1 6/22 allow r11: 2 2+0"),
        ("a retransmitted SYN", vec![syn(), syn(), reset(), syn()], "2>1 6/22 allow r11: 1 3+1"),
        (
            "a reused port",
            vec![syn(), reset(), with_byte(syn(), 27, 1)],
            "2>1 6/22 allow r11: 2 2+1",
        ),
        ("a denied SYN", vec![tcp(CLIENT, (ME, 80), SYN); 3], "2>1 6/80 deny r12: 1 3+0"),
        ("no rule", vec![udp((ME, 9), (DB, 53)); 2], "1>3 17/53 deny r0: 1 2+0"),
        ("a hidden peer", vec![tcp(SSH, (HIDDEN, 22), SYN)], "1>10.0.0.9 6/22 deny r0: 1 1+0"),
        ("UDP", vec![query(), udp((ME, 53), CLIENT), query()], "2>1 17/53 allow r11: 1 2+1"),
        ("fragments", fragments, "2>1 17/53 allow r11: 1 2+0"),
        ("pings", vec![ping(), icmp(ME, CI, 0, &[]), ping()], "2>1 1/0 allow r11: 1 2+1"),
        ("GRE", vec![ipv4(CI, ME, 47, &[]); 2], "2>1 47/0 allow r11: 1 2+0"),
        ("picked up", vec![tcp((ME, 9_000), (CI, 700), ACK)], "2>1 6/9000 allow r11: 0 0+1"),
        ("a subnet", vec![udp(CLIENT, (PRINTER, 9))], "2>192.168.7.9 17/9 allow r11: 1 1+0"),
        ("the internet", vec![udp(CLIENT, (WEBSITE, 9))], "2>internet 17/9 allow r11: 1 1+0"),
        ("a late reply", vec![udp((ME, 53), CLIENT)], ""),
        ("strays", vec![reset(), icmp(ME, CI, 0, &[]), tcp(SSH, (DB, 9), ACK)], ""),
        ("TSMP", vec![ipv4(CI, ME, 99, b"p12345678")], ""),
        ("broadcasts", vec![udp(SSH, ([10, 0, 0, 255], 9)), udp(SSH, ([255; 4], 9))], ""),
    ] {
        let mut machine = Machine::new();
        machine.set_rules(&[rule(11, "allow all", CI, ME), rule(12, "deny tcp/80", CI, ME)]);
        machine.see(1, &packets);
        assert_eq!(machine.lines().join("; "), expected, "{what}");
    }
}

#[test]
fn replies_of_a_revoked_flow_keep_their_direction() {
    let mut machine = Machine::new();
    machine.see(1, &handshake(CLIENT, SSH));
    machine.see(1, &[udp(CLIENT, SSH)]);
    machine.recorder.acknowledge(&machine.reports(), 1);
    machine.set_rules(&[]);
    for minute in 0..10 {
        machine.see(minute * 60_000 + 2, &[tcp(SSH, CLIENT, ACK), udp(SSH, CLIENT)]);
    }
    assert_eq!(machine.lines(), ["2>1 6/22 deny r0: 0 0+10", "2>1 17/22 deny r0: 0 0+10"]);
}

#[test]
fn flows_from_before_a_restart_are_no_new_connections() {
    let before = Machine::new();
    before.see(1, &[tcp(SSH, CLIENT, SYN), udp(SSH, CLIENT)]);
    let restarted = Machine::new();
    restarted.memory.load_table(&before.memory.save_table(1, 1).unwrap(), 1, 1).unwrap();
    restarted.see(2, &[tcp(SSH, CLIENT, SYN), udp(CLIENT, SSH)]);
    assert_eq!(restarted.lines(), ["1>2 6/40000 allow r0: 0 1+0", "1>2 17/40000 allow r0: 0 0+1"]);

    let crashed = Machine::new();
    crashed.recorder.record_crash(0, 1);
    crashed.see(2, &[tcp(SSH, CLIENT, ACK), udp(SSH, CLIENT)]);
    crashed.see(30_000, &[tcp(CLIENT, SSH, ACK), udp(CLIENT, SSH)]);
    assert_eq!(crashed.lines(), ["2>1 6/22 allow r0: 0 1+1", "2>1 17/22 allow r0: 0 1+1"]);
}

#[test]
fn an_address_that_changes_hands_does_not_blame_its_new_holder() {
    let machine = Machine::new();
    machine.see(1, &handshake(CLIENT, SSH));
    machine.see(1, &[tcp(CLIENT, SSH, ACK)]);
    machine.recorder.release_address(CI.into(), 2);
    machine.filter.allows_outbound(&udp(SSH, (CI, 1)), &[0; 32], 3);
    machine.filter.allows_outbound(&udp(SSH, (CI, 2)), &[0; 32], 60_000);

    machine.recorder.assign_address(CI.into(), node(8), &[8; 32]);
    machine.filter.allows_inbound(&udp(CLIENT, (ME, 3)), Some(&[2; 32]), 60_000);
    machine.filter.allows_inbound(&udp(CLIENT, (ME, 4)), Some(&[8; 32]), 60_000);
    machine.filter.allows_outbound(&tcp(SSH, CLIENT, ACK), &[8; 32], 60_000);
    let expected = [
        "1>2 17/1 allow r0: 1 1+0",
        "1>10.0.0.2 17/2 allow r0: 1 1+0",
        "2>1 6/22 allow r0: 1 3+2",
        "2>1 17/3 allow r0: 1 1+0",
        "8>1 17/4 allow r0: 1 1+0",
    ];
    assert_eq!(machine.lines(), expected);
}

#[test]
fn totals_are_sent_until_acknowledged_and_restart_each_hour() {
    let machine = Machine::new();
    let data = [tcp(CLIENT, SSH, ACK)];
    machine.see(5_000, &handshake(CLIENT, SSH));
    let first = machine.reports();
    machine.see(5_001, &data);
    let second = machine.reports();
    machine.recorder.acknowledge(&first, 6_000);
    assert_eq!(machine.lines(), ["2>1 6/22 allow r0: 1 3+1"]);
    machine.recorder.acknowledge(&second, 6_000);
    assert_eq!(machine.reports(), []);

    machine.see(9_000, &data);
    machine.see(HOUR_MS, &data);
    assert_eq!(machine.lines(), ["2>1 6/22 allow r0: 1 4+1", "2>1 6/22 allow r0: 0 1+0"]);
    assert_eq!((machine.records()[0].first_s, machine.records()[0].last_s), (5, 9));
    assert!(matches!(machine.recorder.unsent(1), (oldest, true) if oldest.len() == 1));

    machine.recorder.acknowledge(&machine.reports(), HOUR_MS);
    machine.see(10_000, &data);
    assert_ne!(machine.reports()[0].run, first[0].run, "the clock stepped back");
}

#[test]
fn threads_and_evictions_lose_no_hit_of_the_cache() {
    const FLOWS: u16 = 1_500;
    let mut machine = Machine::new();
    let send = || {
        for n in 0..8 * FLOWS {
            let packet = udp((ME, n / 4 % FLOWS), (DB, 53));
            let volume = Volume { packets: 3, bytes: 4_000 };
            let now_ms = u64::from(n / (4 * FLOWS)) * 1_000;
            machine.filter.allows_outbound_series(&packet, volume, &[3; 32], now_ms);
            if n % 1_000 == 0 {
                machine.filter.flush_flows();
            }
        }
    };
    std::thread::scope(|scope| (0..3).for_each(|_| _ = scope.spawn(send)));
    machine.set_rules(&[]);
    assert_eq!(machine.lines(), ["1>3 17/53 allow r0: 1500 108000+0"]);
    assert_eq!(machine.records()[0].bytes_sent, 36_000 * 4_000);
}

#[test]
fn a_scan_is_folded_and_displaces_no_answered_conversation() {
    let machine = Machine::new();
    for port in 1_000..3_000 {
        machine.see(1, &[tcp(CLIENT, (ME, port), SYN), tcp((ME, port), CLIENT, RESET)]);
    }
    assert_eq!(machine.records().len(), SCAN_QUOTA.each_peer + 1);
    assert_eq!(machine.reports()[0].losses, []);
    for [high, low] in (0..1_000).map(u16::to_be_bytes) {
        machine.see(1, &[tcp(CLIENT, ([192, 168, high, low], 22), SYN)]);
    }
    machine.see(1, &handshake(CLIENT, SSH));
    machine.see(1, &handshake((DB, 40_000), SSH));

    let lines = machine.lines();
    assert_eq!(lines.len(), 2 * SCAN_QUOTA.each_peer + 2);
    for real in ["2>1 6/22 allow r0: 0 1+1", "3>1 6/22 allow r0: 1 2+1"] {
        assert!(lines.iter().any(|line| line == real), "{real}");
    }
    let counted: u64 = machine.records().iter().map(|record| record.connections).sum();
    let loss = &machine.reports()[0].losses[0];
    assert_eq!((loss.cause.as_str(), counted + loss.connections), ("limit", 3_002));
}

#[test]
fn a_full_spool_reports_its_oldest_hours_as_lost() {
    let machine = Machine::new();
    for hour in 0..=SPOOL_PERIODS_MAX as u64 {
        machine.see(hour * HOUR_MS + 5_000, &[udp(CLIENT, SSH)]);
    }
    let reports = machine.reports();
    assert_eq!((reports.len(), reports[0].hour), (SPOOL_PERIODS_MAX, 1));
    let loss = &reports.last().unwrap().losses[0];
    assert_eq!((loss.cause.as_str(), loss.since_ms, loss.until_ms), ("spool_full", 5_000, 5_999));
}

#[test]
fn internet_addresses_are_withheld_once_the_switch_forbids_them() {
    let machine = Machine::new();
    let packets = [udp(CLIENT, (WEBSITE, 443))];
    machine.recorder.set_scope(scope(true), 1);
    machine.see(1, &packets);
    assert_eq!(machine.lines(), ["2>203.0.113.9 17/443 allow r0: 1 1+0"]);
    machine.recorder.set_scope(scope(false), 2);
    machine.see(3, &packets);
    assert_eq!(machine.lines(), ["2>internet 17/443 allow r0: 0 1+0"]);
    assert_eq!(machine.reports()[0].losses[0].cause, "spool_full");
}

#[test]
fn steps_date_the_unacknowledged_packets_also_after_a_restart() {
    let machine = Machine::new();
    let send = |now_ms: u16| machine.see(now_ms.into(), &[udp((CI, now_ms), SSH)]);
    [1_000, 2_000].into_iter().for_each(send);
    machine.recorder.acknowledge(&machine.reports(), 3_000);
    [4_000, 4_010, 4_200].into_iter().for_each(send);

    let restarted = Machine::new();
    restarted.recorder.restore(&machine.reports());
    let steps = v1::FlowSteps::decode(&*restarted.records()[0].steps).unwrap().items;
    let steps = Vec::from_iter(steps.iter().map(|it| (it.first_ms, it.last_ms, it.connections)));
    assert_eq!(steps, [(1_000, 2_000, 2), (4_000, 4_010, 2), (4_200, 4_200, 1)]);
}

#[test]
fn a_spool_keeps_the_runs_of_both_families_and_of_version_0_4() {
    let machine = Machine::new();
    machine.see(1, &[udp(CLIENT, SSH)]);
    let runs = [9, Family::Ipv4.mark_run(5), Family::Ipv6.mark_run(5)];
    let reports = runs.map(|run| v1::FlowReport { run, ..machine.reports().remove(0) });

    let restarted = Machine::new();
    restarted.recorder.restore(&reports);
    for (index, report) in reports.chunks(1).enumerate() {
        assert_eq!(restarted.reports(), reports[index..]);
        restarted.recorder.acknowledge(report, 2);
    }
    assert_eq!(restarted.reports(), []);
}

#[test]
fn a_one_way_stream_after_a_scan_gets_its_own_row() {
    let machine = Machine::new();
    (1_000..1_300).for_each(|port| machine.see(1, &[udp(CLIENT, (ME, port))]));
    (1..=10).for_each(|port| machine.see(2, &[udp((CI, port), (ME, 514))]));
    assert!(machine.lines().contains(&"2>1 17/514 allow r0: 8 8+0".to_owned()));
}
