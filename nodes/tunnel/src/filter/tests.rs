//! Packets of TCP, UDP and ICMP, and a tenant whose rules change.

use super::memory::DROPS_MAX;
use super::*;
use cvlan_base::id::{CvlanId, Epoch, GroupId, KeyId, NodeId, Seq, TenantId};
use cvlan_base::machine::{Context, StateMachine};
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::generator::{Generator, Rng};
use cvlan_core::group::GroupCommand;
use cvlan_core::node::{Device, NodeCommand};
use cvlan_core::policy::PolicyCommand;
use cvlan_core::policy::analysis::explain::explain;
use cvlan_core::policy::rule::Effect;
use cvlan_core::policy::subject::Subject;
use cvlan_core::sync::network_map::POLICY;
use cvlan_core::sync::{Output, Session, View};
use cvlan_core::tenant::{SigningKey, TenantCommand};
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, Rules, State};
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};

pub(super) const SYN: u8 = 0x02;
pub(super) const ACK: u8 = 0x10;
pub(super) const ME: [u8; 4] = [10, 0, 0, 1];
pub(super) const CI: [u8; 4] = [10, 0, 0, 2];
pub(super) const DB: [u8; 4] = [10, 0, 0, 3];

/// An IPv4 packet that carries this protocol.
pub(super) fn ipv4(from: [u8; 4], to: [u8; 4], protocol: u8, own: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; 20];
    (packet[0], packet[9]) = (0x45, protocol);
    packet[12..16].copy_from_slice(&from);
    packet[16..].copy_from_slice(&to);
    packet.extend_from_slice(own);
    let length = packet.len() as u16;
    packet[2..4].copy_from_slice(&length.to_be_bytes());
    packet
}

fn ports(from: u16, to: u16) -> Vec<u8> {
    [from.to_be_bytes(), to.to_be_bytes()].concat()
}

pub(super) fn tcp(from: ([u8; 4], u16), to: ([u8; 4], u16), flags: u8) -> Vec<u8> {
    let mut own = [ports(from.1, to.1), vec![0; 16]].concat();
    (own[12], own[13]) = (0x50, flags);
    ipv4(from.0, to.0, 6, &own)
}

pub(super) fn udp(from: ([u8; 4], u16), to: ([u8; 4], u16)) -> Vec<u8> {
    ipv4(from.0, to.0, 17, &[ports(from.1, to.1), vec![0; 4]].concat())
}

pub(super) fn icmp(from: [u8; 4], to: [u8; 4], kind: u8, about: &[u8]) -> Vec<u8> {
    ipv4(from, to, 1, &[&[kind, 0, 0, 0, 0, 0, 0, 0][..], about].concat())
}

/// Each machine has its address twice as its only label.
fn label(address: [u8; 4]) -> Vec<u8> {
    [address, address].concat()
}

pub(super) fn member(address: [u8; 4]) -> FilterMember {
    FilterMember {
        public_key: [address[3]; 32],
        addresses: vec![address.into()],
        labels: label(address),
        ..FilterMember::default()
    }
}

/// `allow tcp/22`, for connections from one machine to another.
pub(super) fn rule(number: u32, what: &str, from: [u8; 4], to: [u8; 4]) -> v1::AccessRule {
    let (effect, ports) = what.split_once(' ').unwrap();
    let end =
        |address| Some(v1::AccessEnd { any_of: vec![label(address)], ..v1::AccessEnd::default() });
    v1::AccessRule {
        number,
        name: format!("r{number}"),
        deny: effect == "deny",
        ports: vec![ports.to_owned()],
        from: end(from),
        to: end(to),
        ..v1::AccessRule::default()
    }
}

pub(super) fn filter(rules: &[v1::AccessRule], memory: &Arc<FilterMemory>) -> Filter {
    let members = [CI, DB].map(member);
    Filter::new(Access::read(rules, 0), Some(&member(ME)), &members, memory.clone())
}

/// Calls the filter as the tunnel does, for an outbound or an inbound packet.
pub(super) fn passes(filter: &Filter, packet: &[u8], now_ms: u64) -> bool {
    let key = |at: usize| [packet[at]; 32];
    match packet[12..16] == ME {
        true => filter.allows_outbound(packet, &key(19), now_ms),
        false => filter.allows_inbound(packet, Some(&key(15)), now_ms),
    }
}

#[test]
fn tsmp_obeys_the_rules_and_is_not_listed_as_denied() {
    let filter = filter(&[rule(1, "allow all", DB, ME)], &Arc::default());
    assert!(passes(&filter, &ipv4(DB, ME, 99, b"p12345678"), 1));
    assert!(!passes(&filter, &ipv4(CI, ME, 99, b"p12345678"), 1));
    assert!(filter.report(1).dropped.is_empty());

    assert!(!passes(&filter, &ipv4(CI, ME, 99, b"x12345678"), 1));
    assert_eq!(filter.report(1).dropped.len(), 1);
}

#[test]
fn packets_pass_by_the_direction_of_their_connection() {
    let rules = [
        rule(1, "allow tcp/22", ME, CI),
        rule(2, "allow all", DB, ME),
        rule(3, "deny tcp/80", DB, ME),
    ];
    let filter = filter(&rules, &Arc::default());
    let (me, ci, db) = ((ME, 4_000), (CI, 22), (DB, 4_000));
    let (ssh, web) = ((ME, 22), (ME, 80));
    for (what, packet, expected) in [
        ("a connection out", tcp(me, ci, SYN), true),
        ("its reply", tcp(ci, me, SYN | ACK), true),
        ("its data", tcp(me, ci, ACK), true),
        ("a connection from its port", tcp(ci, me, SYN), false),
        ("another port", tcp(me, (CI, 23), SYN), false),
        ("data of another port", tcp((CI, 23), me, ACK), false),
        ("a connection in", tcp(db, ssh, SYN), true),
        ("its reply out", tcp(ssh, db, SYN | ACK), true),
        ("a denied port", tcp(db, web, SYN), false),
        ("data of a denied port", tcp(db, web, ACK), false),
        ("and its reply", tcp(web, db, ACK), false),
        ("no rule out", tcp(me, (DB, 22), SYN), false),
        ("a query out", udp(me, (CI, 53)), false),
        ("a query in", udp(db, (ME, 53)), true),
        ("its reply", udp((ME, 53), db), true),
        ("a ping out", icmp(ME, CI, 8, &[]), true),
        ("its pong", icmp(CI, ME, 0, &[]), true),
        ("a ping in", icmp(CI, ME, 8, &[]), false),
        ("a ping of db", icmp(DB, ME, 8, &[]), true),
        ("GRE", ipv4(DB, ME, 47, &[]), true),
        ("GRE out", ipv4(ME, CI, 47, &[]), false),
        ("an error about data", icmp(CI, ME, 3, &tcp(me, ci, ACK)), true),
        ("an error about another port", icmp(CI, ME, 3, &tcp(me, (CI, 23), SYN)), false),
        ("an unknown sender", tcp(([10, 0, 0, 9], 1), ssh, SYN), false),
        ("half a packet", tcp(me, ci, SYN)[..30].to_vec(), false),
    ] {
        assert_eq!(passes(&filter, &packet, 1), expected, "{what}");
    }
    let report = filter.report(1);
    let counts: Vec<_> = report.rules.iter().map(|rule| (rule.opened, rule.dropped)).collect();
    assert_eq!(counts, [(2, 0), (4, 0), (0, 3)]);
    let denied = |dropped: &&Dropped| dropped.rule.as_deref() == Some("r3");
    let denied: Vec<_> = report.dropped.iter().filter(denied).collect();
    assert!(denied.iter().all(|dropped| dropped.port == Port::Tcp(80)), "{denied:?}");
    assert_eq!(denied.iter().map(|dropped| dropped.packets).sum::<u64>(), 3);
}

#[test]
fn new_rule_applies_to_next_packet_of_open_connection() {
    let memory = Arc::default();
    let (open, closed) = (rule(1, "allow all", ME, CI), rule(2, "deny all", ME, CI));
    let (question, response) = (udp((ME, 9), (CI, 53)), udp((CI, 53), (ME, 9)));
    let data = [tcp((ME, 9), (CI, 22), ACK), tcp((CI, 22), (ME, 9), ACK)];
    let before = filter(std::slice::from_ref(&open), &memory);
    assert!(data.iter().all(|packet| passes(&before, packet, 1)));
    assert!(passes(&before, &question, 1) && passes(&before, &response, 1));
    let after = filter(&[open.clone(), closed], &memory);
    assert!(!data.iter().any(|packet| passes(&after, packet, 2)));
    assert!(!passes(&after, &question, 2) && !passes(&after, &response, 2));
    // Tracked connections survive the change.
    let again = filter(&[open], &memory);
    assert!(data.iter().all(|packet| passes(&again, packet, 3)) && passes(&again, &response, 3));
    assert_eq!(again.report(3).rules[0].opened, 1);
}

#[test]
fn closing_a_direction_ends_only_flows_initiated_in_it() {
    let [memory, restarted]: [Arc<FilterMemory>; 2] = Default::default();
    let both = [rule(1, "allow all", ME, CI), rule(2, "allow all", CI, ME)];
    let (mine, theirs) = (((ME, 40_000), (CI, 22)), ((CI, 40_000), (ME, 22)));
    let (outbound, inbound) = (((ME, 123), (CI, 123)), ((CI, 9), (ME, 53)));
    let before = filter(&both, &memory);
    for (from, to) in [mine, theirs] {
        assert!(passes(&before, &tcp(from, to, SYN), 1));
        assert!(passes(&before, &tcp(to, from, SYN | ACK), 1));
    }
    for (from, to) in [outbound, inbound] {
        assert!(passes(&before, &udp(from, to), 1) && passes(&before, &udp(to, from), 1));
    }

    let closed = [&both[..], &[rule(3, "deny all", ME, CI)]].concat();
    let after = filter(&closed, &memory);
    restarted.load_table(&memory.save_table(2, 0).unwrap(), 2, 0).unwrap();
    let again = filter(&closed, &restarted);
    for (what, filter) in [("at once", &after), ("after a restart", &again)] {
        assert!(!passes(filter, &tcp(mine.0, mine.1, ACK), 2), "{what}");
        assert!(passes(filter, &tcp(theirs.0, theirs.1, ACK), 2), "{what}");
        assert!(passes(filter, &tcp(theirs.1, theirs.0, ACK), 2), "{what}");
    }
    assert!(
        !passes(&after, &udp(outbound.0, outbound.1), 2)
            && passes(&after, &udp(inbound.1, inbound.0), 2)
    );
    // The other end can start a new flow on the same ports after three idle minutes.
    assert!(
        passes(&after, &udp(outbound.1, outbound.0), 2)
            && !passes(&after, &udp(outbound.0, outbound.1), 2)
    );
    assert!(passes(&after, &udp(outbound.1, outbound.0), 200_000));
    assert!(passes(&after, &udp(outbound.0, outbound.1), 200_000));
}

#[test]
fn reply_passes_for_three_minutes_after_request() {
    let filter = filter(&[rule(1, "allow udp/53", ME, CI)], &Arc::default());
    let (question, response) = (udp((ME, 9), (CI, 53)), udp((CI, 53), (ME, 9)));
    for (at_s, packet, expected) in [
        (0, &response, false),
        (1, &question, true),
        (1, &udp((CI, 53), (ME, 10)), false),
        (1, &udp((DB, 53), (ME, 9)), false),
        (180, &response, true),
        // A reply also counts as activity.
        (359, &response, true),
        (539, &response, false),
        (600, &question, true),
        (601, &response, true),
    ] {
        assert_eq!(passes(&filter, packet, at_s * 1_000), expected, "after {at_s} s");
    }
}

#[test]
fn filter_state_is_bounded_in_soak() {
    let filter = filter(&[rule(1, "allow udp", ME, CI)], &Arc::default());
    for port in 1..=u16::MAX {
        let now_ms = u64::from(port) * 10;
        assert!(passes(&filter, &udp((ME, port), (CI, 53)), now_ms));
        assert!(passes(&filter, &udp((CI, 53), (ME, port)), now_ms));
        assert!(!passes(&filter, &tcp((ME, port), (CI, port), SYN), now_ms));
    }
    let dropped = filter.report(655_350).dropped;
    assert_eq!((dropped.len(), dropped[0].port), (DROPS_MAX, Port::Tcp(u16::MAX)));
}

#[test]
fn gateway_filters_forwarded_packets() {
    let rules = [rule(1, "allow tcp/22", CI, DB)];
    let members = [CI, DB].map(member);
    let filter = Filter::new(Access::read(&rules, 0), None, &members, Arc::default());
    let behind_db = [192, 168, 1, 9];
    let peer = |ip: IpAddr| (ip == IpAddr::from(behind_db)).then_some([DB[3]; 32]);
    for (packet, expected) in [
        (tcp((CI, 9), (DB, 22), SYN), true),
        (tcp((DB, 22), (CI, 9), ACK), true),
        (tcp((DB, 9), (CI, 22), SYN), false),
        (tcp((CI, 9), (behind_db, 22), SYN), true),
        (tcp((CI, 9), (behind_db, 23), SYN), false),
        (tcp((CI, 9), (ME, 22), SYN), false),
    ] {
        assert_eq!(filter.allows_forward(&packet, peer, 1), expected, "{packet:?}");
    }
}

/// A tenant with machines n1 to n6, groups g0 to g2 and tags t0 to t2.
struct Tenant {
    state: State,
    seq: u64,
}

fn id(kind: u32, n: u32) -> String {
    format!("{kind:08}-0000-4000-8000-{n:012}")
}

fn tenant() -> TenantId {
    TenantId::of(&id(1, 1))
}

fn node(n: u32) -> NodeId {
    NodeId::of(&id(3, n))
}

impl Tenant {
    fn new() -> Self {
        let mut new = Self { state: State::default(), seq: 0 };
        new.run(Generator::new(1).bootstrap());
        let key = SigningKey {
            id: KeyId::of(&id(9, 1)),
            public_key: [1; 32],
            seed: Some(v1::Sealed::default()),
        };
        let (slug, name) = ("acme".to_owned(), String::new());
        new.ok(Command::Tenant(TenantCommand::Create { id: tenant(), slug, name, key }));
        let (tenant, cvlan) = (tenant(), CvlanId::of(&id(2, 1)));
        let (name, ipv4, ipv6) = ("net".to_owned(), "10.0.0.0/24".to_owned(), String::new());
        let create =
            CvlanCommand::Create { tenant, id: cvlan, name, ipv4, ipv6, global_id: [1; 5] };
        new.ok(Command::Cvlan(create));
        for n in 1..=6 {
            let (name, wg_key) = (format!("n{n}"), [n as u8; 32]);
            let (tags, endpoints) = (Vec::new(), Vec::new());
            let device = Device { cvlan, id: node(n), name, wg_key, tags, endpoints };
            new.ok(Command::Node(NodeCommand::Create { tenant, devices: vec![device] }));
        }
        for n in 0..3 {
            let (id, name) = (GroupId::of(&id(4, n)), format!("g{n}"));
            let request = v1::GroupCreateRequest { name, ..Default::default() };
            new.ok(Command::Group(GroupCommand::Create { tenant, id, request }));
        }
        new
    }

    fn ok(&mut self, command: Command) {
        let meta = Meta { actor: Actor::System, ..Meta::default() };
        self.run(CommandEnvelope { meta, command });
    }

    fn run(&mut self, command: CommandEnvelope) {
        let (time_ms, level) = (1_700_000_000_000, Rules::LEVEL);
        let context = Context {
            epoch: Epoch([1; 16]),
            next_seq: Seq(self.seq + 1),
            time_ms,
            clock_ms: time_ms,
            level,
            supported_level: level,
        };
        let events = Rules::decide(&self.state, &context, &command).unwrap();
        self.seq += events.len() as u64;
        events.iter().for_each(|event| Rules::apply(&mut self.state, event));
    }

    /// Randomizes tags, groups and rules.
    fn shuffle(&mut self, rng: &mut Rng) {
        let tenant = tenant();
        for n in 1..=6 {
            let tags = (0..3).filter(|_| rng.one_in(3)).map(|tag| format!("t{tag}")).collect();
            self.ok(Command::Node(NodeCommand::Tags { tenant, id: node(n), tags }));
            let (group, nodes) = (GroupId::of(&id(4, n % 3)), vec![node(n).to_string()]);
            let mut request = v1::GroupUpdateRequest::default();
            match rng.one_in(2) {
                true => request.add_nodes = nodes,
                false => request.remove_nodes = nodes,
            }
            self.ok(Command::Group(GroupCommand::Update { tenant, id: group, request }));
        }
        let policy = self.state.tenants[&tenant].policy();
        let rules = (1..=1 + rng.below(5) as u32).map(|n| v1::PolicyRuleAdded {
            number: policy.last_number + n,
            rule: Some(random_rule(rng, n)),
        });
        let added = rules.collect();
        let ended = policy.rules.iter().map(|(number, rule)| v1::PolicyRuleEnded {
            number: *number,
            name: rule.name.to_string(),
        });
        let ended = ended.collect();
        let change = v1::PolicyChanged { added, ended, ..v1::PolicyChanged::default() };
        let tested = Seq(self.seq);
        self.ok(Command::Policy(PolicyCommand::Change { tenant, tested, change }));
    }

    /// The filter of a machine, built from what a controller sends it.
    fn filter(&self, n: u32) -> Filter {
        let mut session = Session::new(node(n), 0);
        let features = vec![POLICY.to_owned()];
        let hello = Frame::Hello(v1::Hello { features, ..v1::Hello::default() });
        session.handle(0, SyncFrame { frame: Some(hello) }).unwrap();
        let view = View { epoch: Epoch([1; 16]), seq: Seq(self.seq), state: &self.state };
        let output = session.poll(0, view).unwrap();
        let Output::Send(SyncFrame { frame: Some(Frame::Map(map)) }) = output else { panic!() };
        let member = |id: &str, address: &str, labels: Vec<u8>| FilterMember {
            node: NodeId::of(id),
            public_key: [0; 32],
            addresses: vec![address.split('/').next().unwrap().parse().unwrap()],
            labels,
        };
        let own = map.self_.unwrap();
        let access = own.access.unwrap();
        let me = member(&own.node_id, &own.addresses[0], access.labels);
        let peers = map
            .peers
            .into_iter()
            .map(|peer| member(&peer.node_id, &peer.ipv4, peer.labels.unwrap_or_default()));
        let peers: Vec<FilterMember> = peers.collect();
        Filter::new(Access::read(&access.rules, 0), Some(&me), &peers, Arc::default())
    }
}

/// A rule in the form that the log stores.
fn random_rule(rng: &mut Rng, n: u32) -> v1::PolicyRule {
    let mut some = |of: &[String]| -> Vec<String> {
        (0..=rng.below(2)).filter_map(|_| rng.pick(of.iter()).cloned()).collect()
    };
    let fixed = ["any", "same-cvlan", "same-user", "tag:t0", "tag:t1+tag:t2", "10.0.0.0/30"];
    let named = [format!("group:{}", id(4, 0)), format!("node:{}", node(3))];
    let terms: Vec<String> = fixed.map(str::to_owned).into_iter().chain(named).collect();
    let ports = ["all", "tcp", "tcp/20-30", "tcp/22", "udp/53"].map(str::to_owned);
    let (from, to, ports) = (some(&terms), some(&terms), some(&ports));
    let except = if rng.one_in(4) { terms[3..4].to_vec() } else { Vec::new() };
    let (allow, deny) = if rng.one_in(3) { (vec![], ports) } else { (ports, vec![]) };
    let name = format!("r{n}");
    v1::PolicyRule { name, allow, deny, from, except, to, ..v1::PolicyRule::default() }
}

#[test]
fn filters_at_both_ends_agree_with_the_explanations_in_soak() {
    let policies = if std::env::var_os("CVLAN_SOAK").is_some() { 1_000 } else { 100 };
    let (mut tenant_state, mut rng) = (Tenant::new(), Rng(17));
    let (mut passed, mut dropped) = (0, 0);
    for seed in 0..policies {
        tenant_state.shuffle(&mut rng);
        let home = &tenant_state.state.tenants[&tenant()];
        let policy = home.policy();
        let filters: Vec<Filter> = (1..=6).map(|n| tenant_state.filter(n)).collect();
        let machine = |n: usize| &home.nodes[&node(n as u32 + 1)];
        for (from, to) in (0..6).flat_map(|a| (0..6).map(move |b| (a, b))) {
            if from == to {
                continue;
            }
            let [a, b] = [machine(from), machine(to)].map(|node| Subject::new(home, node));
            let explanation = explain(&policy, &a, &b, 0);
            let denies = explanation.rules.iter().filter(|found| found.rule.effect == Effect::Deny);
            let is_denied =
                |port| denies.clone().any(|found| found.ports.contains(Port::Tcp(port)));
            let there = &explanation.open;
            let back = explain(&policy, &b, &a, 0).open;
            let ends = [from, to].map(|n| machine(n).ipv4.octets());
            let mut check = |what: &str, packet: Vec<u8>, expected: bool| {
                // No machine has this key: a peer that is missing from the network map is unknown.
                let passes = filters[from].allows_outbound(&packet, &[1; 32], 1)
                    && filters[to].allows_inbound(&packet, None, 1);
                let what = format!("seed {seed}: {what} from {from} to {to}");
                assert_eq!(passes, expected, "{what}: {there}, back {back}: {policy:?}");
                *(if passes { &mut passed } else { &mut dropped }) += 1;
            };
            for port in [19, 22, 31] {
                let (source, target) = ((ends[0], 23), (ends[1], port));
                let is_open = there.contains(Port::Tcp(port));
                check("SYN", tcp(source, target, SYN), is_open);
                let is_open = is_open || back.contains(Port::Tcp(23)) && !is_denied(port);
                check("data", tcp(source, target, ACK), is_open);
            }
            let question = udp((ends[0], 1_000 + seed), (ends[1], 53));
            check("UDP", question, there.contains(Port::Udp(53)));
            check("a ping", icmp(ends[0], ends[1], 8, &[]), !there.is_empty());
        }
    }
    assert!(passed.min(dropped) > 5 * u32::from(policies), "{passed} {dropped}: hardly tried");
}
