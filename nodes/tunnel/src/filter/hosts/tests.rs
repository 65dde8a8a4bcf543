//! From a tenant's commands, through the sync, to the verdicts of each agent on external addresses.

use super::*;
use cvlan_base::id::{
    CvlanId, Epoch, GroupId, KeyId, MemberId, RouteId, Seq, TenantId, TokenId, UserId,
};
use cvlan_base::machine::{Context, StateMachine as _};
use cvlan_base::policy::access::{Evaluation, merge_self_entries};
use cvlan_base::policy::port::Port;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::fault::faults_of_agent;
use cvlan_core::generator::{Generator, Rng};
use cvlan_core::group::GroupCommand;
use cvlan_core::node::{MachineInfo, NodeCommand, Register, Status};
use cvlan_core::policy::PolicyCommand;
use cvlan_core::policy::analysis::explain::explain;
use cvlan_core::policy::draft::Draft;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::subject::Subject;
use cvlan_core::policy::topology::Topology;
use cvlan_core::presence::{PresenceCommand, Transition};
use cvlan_core::route::RouteCommand;
use cvlan_core::state::TenantState;
use cvlan_core::sync::network_map::{GATEWAYS, INBOUND, LABELS, POLICY, SUBNETS, scopes};
use cvlan_core::sync::{FRAME_MAX, Output, Session, SharedPeers, View};
use cvlan_core::tenant::{SigningKey, TenantCommand};
use cvlan_core::token::TokenCommand;
use cvlan_core::user::UserCommand;
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, Rejection, Rules, State};
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use cvlan_proto::{Message, Timestamp};
use std::collections::BTreeSet;

const EPOCH: Epoch = Epoch([1; 16]);
const MACHINES: usize = 5;
/// The features of this version, of the last one without `subnets`, and of one without a packet filter.
const CURRENT: &[&str] = &[GATEWAYS, INBOUND, POLICY, LABELS, SUBNETS];
const EARLIER: &[&str] = &[GATEWAYS, INBOUND, POLICY, LABELS];
const UNFILTERED: &[&str] = &[GATEWAYS, INBOUND];
const LAN: &str = "192.168.1.0/24";
const PRINTER: &str = "192.168.1.77";

fn id(kind: u32, n: u64) -> String {
    format!("{kind:08}-0000-4000-8000-{n:012}")
}

fn tenant() -> TenantId {
    TenantId::of(&id(1, 1))
}

fn cvlan() -> CvlanId {
    CvlanId::of(&id(2, 1))
}

/// A tenant with the machines n0 to n4, all online, the group g, and the users u0 and u1.
struct World {
    state: State,
    seq: u64,
    now_ms: u64,
    nodes: Vec<NodeId>,
    /// An event has woken the CVLAN's streams.
    is_woken: bool,
}

impl World {
    fn new() -> Self {
        let (state, now_ms) = (State::default(), 1_700_000_000_000);
        let mut world = Self { state, seq: 0, now_ms, nodes: Vec::new(), is_woken: false };
        world.run(&Generator::new(1).bootstrap()).unwrap();
        let (tenant, cvlan, key) = (tenant(), cvlan(), KeyId::of(&id(9, 1)));
        let signing = SigningKey { id: key, public_key: [1; 32], seed: Some(Default::default()) };
        let (slug, name) = ("acme".to_owned(), String::new());
        world.ok(Command::Tenant(TenantCommand::Create { id: tenant, slug, name, key: signing }));
        let [name, ipv4, ipv6] = ["net", "10.0.0.0/24", "fd00::/64"].map(str::to_owned);
        let global_id = [1; 5];
        let create = CvlanCommand::Create { tenant, id: cvlan, name, ipv4, ipv6, global_id };
        world.ok(Command::Cvlan(create));
        let request = v1::GroupCreateRequest { name: "g".into(), ..Default::default() };
        let group = GroupId::of(&id(4, 1));
        world.ok(Command::Group(GroupCommand::Create { tenant, id: group, request }));
        for n in 0..2 {
            let (id, name) = (UserId::of(&id(7, n)), format!("u{n}"));
            let (role, password_hash) = ("basic".to_owned(), "$argon2id$".to_owned());
            world.ok(Command::User(UserCommand::Create { tenant, id, name, role, password_hash }));
        }
        for n in 0..MACHINES {
            let node = world.register(n);
            world.nodes.push(node);
        }
        world
    }

    fn run(&mut self, command: &CommandEnvelope) -> Result<(), Rejection> {
        let context = Context {
            epoch: EPOCH,
            next_seq: Seq(self.seq + 1),
            time_ms: self.now_ms,
            clock_ms: self.now_ms,
            level: Rules::LEVEL,
            supported_level: Rules::LEVEL,
        };
        for event in Rules::decide(&self.state, &context, command)? {
            self.seq += 1;
            Rules::apply(&mut self.state, &event);
            self.is_woken |= scopes(&self.state, &event).next().is_some();
        }
        Ok(())
    }

    fn run_as(&mut self, actor: Actor, command: Command) -> Result<(), Rejection> {
        self.run(&CommandEnvelope { meta: Meta { actor, ..Meta::default() }, command })
    }

    fn ok(&mut self, command: Command) {
        self.run_as(Actor::System, command).unwrap();
    }

    fn home(&self) -> &TenantState {
        &self.state.tenants[&tenant()]
    }

    fn register(&mut self, n: usize) -> NodeId {
        let (tenant, key) = (tenant(), KeyId::of(&id(9, 1)));
        let (node, token) = (NodeId::of(&id(3, self.seq)), TokenId::of(&id(5, self.seq)));
        self.ok(Command::Token(TokenCommand::Create {
            tenant,
            cvlan: cvlan(),
            id: token,
            key,
            tags: Vec::new(),
            max_uses: 1,
            life_ms: 3_600_000,
            note: String::new(),
        }));
        let mut rng = Rng(self.seq);
        let register = Register {
            id: node,
            tenant,
            token,
            key,
            wg_key: rng.bytes(),
            csr_key_hash: rng.bytes(),
            nonce: rng.bytes(),
            device_binding: rng.bytes(),
            machine: MachineInfo {
                hostname: format!("n{n}").as_str().into(),
                ..MachineInfo::default()
            },
        };
        let command = Command::Node(NodeCommand::Register(Box::new(register)));
        self.run_as(Actor::Token(token), command).unwrap();
        self.set_online(node, true);
        node
    }

    fn set_online(&mut self, node: NodeId, online: bool) {
        let transitions = vec![Transition { node, session: 1, online }];
        let (tenant, member) = (tenant(), MemberId::FOUNDER);
        self.ok(Command::Presence(PresenceCommand::Report { tenant, member, transitions }));
    }

    fn set_owner(&mut self, n: usize, owner: u64) {
        let request = v1::NodeUpdateRequest { owner: Some(id(7, owner)), ..Default::default() };
        self.ok(Command::Node(NodeCommand::Change {
            tenant: tenant(),
            id: self.nodes[n],
            request,
        }));
    }

    fn add_route(&mut self, prefix: &str, n: usize, inbound: bool) -> Result<(), Rejection> {
        let (prefix, via, inbound) = (prefix.to_owned(), self.nodes[n].text(), Some(inbound));
        let request = v1::RouteCreateRequest { prefix, via, inbound, ..Default::default() };
        let (tenant, id) = (tenant(), RouteId::of(&id(6, self.seq)));
        self.run_as(Actor::System, Command::Route(RouteCommand::Create { tenant, id, request }))
    }

    fn set_policy(&mut self, mode: &str, lan: &[String], rules: Vec<v1::PolicyRule>) {
        let subnet = |name: &str, prefixes| v1::PolicySubnet { name: name.into(), prefixes };
        let items = vec![subnet("lan", lan.to_vec()), subnet("printer", vec![PRINTER.into()])];
        let request = v1::PolicySetRequest {
            rules,
            subnets: Some(v1::PolicySubnets { items }),
            routers: Some(mode.to_owned()),
            ..Default::default()
        };
        let (home, policy) = (self.home(), self.home().policy());
        let names = Names { state: &self.state, tenant: home, policy: &policy, shows_users: true };
        let change = Draft::of(&names, &request, self.now_ms).unwrap().change(&policy);
        let (tested, change) = (Seq(self.seq), change.unwrap_or_default());
        self.ok(Command::Policy(PolicyCommand::Change { tenant: tenant(), tested, change }));
    }

    /// Each rule is `allow|deny PORTS FROM TO`.
    fn set_rules(&mut self, mode: &str, rules: &[&str]) {
        let rule = |(n, text): (usize, &&str)| {
            let words: Vec<&str> = text.split(' ').collect();
            let list = |at: usize| words[at].split(',').map(str::to_owned).collect::<Vec<_>>();
            rule(n as u64, words[0] == "deny", list(1), list(2), list(3))
        };
        self.set_policy(mode, &[LAN.into()], rules.iter().enumerate().map(rule).collect());
    }

    /// An agent that has just received its first map.
    fn agent(&self, n: usize, features: &'static [&'static str]) -> Agent {
        let mut agent = Agent::new(self.nodes[n], features);
        agent.sync(self, &SharedPeers::default());
        agent
    }

    /// Whether the filter of machine `from`, and that of machine `to`, open a TCP port of an address.
    fn opens(
        &self,
        features: &'static [&'static str],
        (from, to): (usize, usize),
        target: Option<&str>,
        port: u16,
    ) -> [bool; 2] {
        let [one, other] = [from, to].map(|n| self.agent(n, features).filter(&[]));
        let target = target.map_or(other.own.addresses[0], |text| text.parse().unwrap());
        verdicts((&one, one.own.addresses[0]), (&other, target), Port::Tcp(port))
    }
}

fn rule(
    n: u64,
    is_deny: bool,
    ports: Vec<String>,
    from: Vec<String>,
    to: Vec<String>,
) -> v1::PolicyRule {
    let (allow, deny) = if is_deny { (Vec::new(), ports) } else { (ports, Vec::new()) };
    v1::PolicyRule { name: format!("r{n}"), allow, deny, from, to, ..Default::default() }
}

/// The state of one agent, and its stream.
struct Agent {
    node: NodeId,
    features: &'static [&'static str],
    /// Empty for an agent that polls.
    version: &'static str,
    session: Option<Session>,
    now_ms: u64,
    checkpoint: String,
    own: Option<v1::Self_>,
    peers: BTreeMap<String, v1::Peer>,
}

/// What one sync has brought.
#[derive(Debug, Default, PartialEq)]
struct Received {
    maps: usize,
    deltas: usize,
    has_own: bool,
}

impl Agent {
    fn new(node: NodeId, features: &'static [&'static str]) -> Self {
        let (checkpoint, peers) = Default::default();
        Self { node, features, version: "", session: None, now_ms: 0, checkpoint, own: None, peers }
    }

    /// Connects if it has no stream, and applies what the controller sends.
    fn sync(&mut self, world: &World, shared: &SharedPeers) -> Received {
        let session = self.session.get_or_insert_with(|| {
            let features = self.features.iter().map(|name| (*name).to_owned()).collect();
            let checkpoint = self.checkpoint.clone();
            let agent_version = self.version.to_owned();
            let hello = Frame::Hello(v1::Hello {
                checkpoint,
                features,
                agent_version,
                ..Default::default()
            });
            let mut session = Session::new(self.node, self.now_ms);
            session.handle(self.now_ms, SyncFrame { frame: Some(hello) }).unwrap();
            session
        });
        if world.is_woken {
            session.wake();
        }
        self.now_ms += 40;
        let view = View { epoch: EPOCH, seq: Seq(world.seq), state: &world.state };
        let (mut received, mut own) = (Received::default(), None);
        while let Some(output) = session.poll_shared(self.now_ms, view, shared) {
            let Output::Send(frame) = output.decoded() else { panic!("the stream has ended") };
            assert!(frame.encoded_len() < FRAME_MAX / 8);
            let upserts = match frame.frame.unwrap() {
                Frame::Map(map) => {
                    if received.maps == 0 {
                        self.peers.clear();
                    }
                    received.maps += 1;
                    (own, self.checkpoint) = (merge_self_entries(own, map.self_), map.checkpoint);
                    map.peers
                }
                Frame::Delta(delta) => {
                    received.deltas += 1;
                    (own, self.checkpoint) =
                        (merge_self_entries(own, delta.self_), delta.checkpoint);
                    self.peers.retain(|id, _| !delta.removed.contains(id));
                    for peer in delta.relabelled.unwrap_or_default().peers {
                        let is_it = |known: &&mut v1::Peer| {
                            NodeId::of(&known.node_id).0.as_bytes()[..] == peer.node_id[..]
                        };
                        let known = self.peers.values_mut().find(is_it).unwrap();
                        known.labels = Some(peer.labels).filter(|labels| !labels.is_empty());
                    }
                    delta.upserts
                }
                _ => Vec::new(),
            };
            // Only machines: a peer without an address stands for reject routes.
            let machines = upserts.into_iter().filter(|peer| !peer.ipv4.is_empty());
            self.peers.extend(machines.map(|peer| (peer.node_id.clone(), peer)));
        }
        received.has_own = own.is_some();
        self.own = own.or(self.own.take());
        received
    }

    fn rules(&self) -> Option<&v1::AccessRules> {
        self.own.as_ref()?.access.as_ref()
    }

    fn filter(&self, host_addresses: &[&str]) -> Filter {
        let member = |node: &str, addresses: [&String; 2], labels: Vec<u8>| {
            let (node, mut public_key) = (NodeId::of(node), [0; 32]);
            public_key[..16].copy_from_slice(node.0.as_bytes());
            let addresses = addresses.map(|text| text.split('/').next().unwrap().parse().unwrap());
            FilterMember { node, public_key, addresses: addresses.into(), labels }
        };
        let (own, rules) = (self.own.as_ref().unwrap(), self.rules().unwrap());
        let own =
            member(&own.node_id, [&own.addresses[0], &own.addresses[1]], rules.labels.clone());
        let peers = self.peers.values().map(|peer| {
            member(&peer.node_id, [&peer.ipv4, &peer.ipv6], peer.labels.clone().unwrap_or_default())
        });
        let peers: Vec<FilterMember> = peers.collect();
        let host_addresses = host_addresses.iter().map(|text| text.parse().unwrap()).collect();
        let access = Access::from_rules(rules, &host_addresses, 0);
        Filter { hosts: Hosts::new(&access, Some(&own), &peers), access, own }
    }
}

/// The part of a packet filter that evaluates the first packet of a flow.
struct Filter {
    access: Access,
    hosts: Hosts,
    own: FilterMember,
}

/// The verdicts of the initiator's filter and of the responder's filter.
fn verdicts(
    (one, source): (&Filter, IpAddr),
    (other, target): (&Filter, IpAddr),
    port: Port,
) -> [bool; 2] {
    let leaves = (one.hosts.local(source), one.hosts.remote(target, Some(&other.own.public_key)));
    let arrives =
        (other.hosts.remote(source, Some(&one.own.public_key)), other.hosts.local(target));
    [(one, leaves), (other, arrives)].map(|(filter, (from, to))| {
        let judgement = from.zip(to).map(|(from, to)| filter.access.evaluate(from, to, port));
        matches!(judgement, Some(Evaluation::Open(_)))
    })
}

const OPEN: [bool; 2] = [true; 2];
const CLOSED: [bool; 2] = [false; 2];

#[test]
fn a_deny_that_names_one_router_of_a_prefix_holds_with_each_of_them() {
    for (named, features) in [1, 2].into_iter().flat_map(|n| [(n, CURRENT), (n, EARLIER)]) {
        let mut world = World::new();
        world.add_route(LAN, 1, false).unwrap();
        world.add_route(LAN, 2, false).unwrap();
        let deny = format!("deny all node:n0 node:n{named}");
        world.set_rules("include-subnets", &["allow all any same-cvlan", &deny]);
        for active in [1, 2] {
            assert_eq!(world.opens(features, (0, active), Some(PRINTER), 80), CLOSED);
            assert_eq!(world.opens(features, (3, active), Some(PRINTER), 80), OPEN);
            let is_open = active != named && features == CURRENT;
            assert_eq!(world.opens(features, (0, active), None, 80), [is_open; 2]);
            world.set_online(world.nodes[1], false);
        }
    }
}

#[test]
fn same_user_matches_an_own_router_but_nothing_behind_it() {
    let mut world = World::new();
    (0..3).for_each(|n| world.set_owner(n, n as u64 / 2));
    world.add_route(LAN, 1, false).unwrap();
    world.add_route("0.0.0.0/0", 1, false).unwrap();
    for is_deny in [false, true] {
        let rules = ["deny all any same-user", "allow all any any"];
        world.set_rules(
            "include-subnets",
            if is_deny { &rules[..] } else { &["allow all any same-user"][..] },
        );
        assert_eq!(world.opens(CURRENT, (0, 1), None, 80), [!is_deny; 2]);
        assert_eq!(world.opens(CURRENT, (2, 1), None, 80), [is_deny; 2]);
        for target in [Some(PRINTER), Some("8.8.8.8")] {
            assert_eq!(world.opens(CURRENT, (0, 1), target, 80), [is_deny; 2], "{target:?}");
            assert_eq!(world.opens(EARLIER, (0, 1), target, 80), CLOSED, "{target:?}");
        }
    }
}

#[test]
fn a_peer_uses_an_exit_node_if_any_port_of_the_internet_is_open_to_it() {
    let mut world = World::new();
    world.add_route("0.0.0.0/0", 1, false).unwrap();
    world.add_route(LAN, 1, false).unwrap();
    let (https, exit_node) = ("allow tcp/443 node:n0 internet", "allow all node:n0 node:n1");
    for (mode, rules, expected) in [
        ("separate", &[https][..], true),
        ("separate", &[https, "deny udp/53 any internet"], true),
        ("separate", &["allow tcp/443 node:n0 subnet:203.0.113.0/24"], true),
        ("separate", &[https, exit_node, "deny all node:n0 internet"], false),
        ("separate", &[exit_node, "allow all node:n2 internet"], false),
        ("separate", &["allow all node:n0 subnet:lan"], false),
        ("include-subnets", &[exit_node], true),
        ("include-subnets", &["allow all node:n1 node:n0"], false),
    ] {
        world.set_rules(mode, rules);
        let [user, exit] = [0, 1].map(|n| world.agent(n, CURRENT).filter(&[]));
        let reaches = exit.hosts.reaches_internet(&exit.access, user.own.addresses[0]);
        assert_eq!(reaches, expected, "{mode} {rules:?}");
    }
}

#[test]
fn an_owned_peer_brings_the_rules_that_an_earlier_controller_omitted() {
    let mut world = World::new();
    world.set_rules("include-subnets", &["allow all any any", "deny tcp/22 user:u0 any"]);
    let mut agent = world.agent(0, EARLIER);
    let rules = &mut agent.own.as_mut().unwrap().access.as_mut().unwrap().rules;
    rules.retain(|rule| !rule.deny);
    agent.session = None;
    world.set_owner(1, 0);
    agent.sync(&world, &SharedPeers::default());
    assert!(agent.rules().unwrap().rules.iter().any(|rule| rule.deny));
}

#[test]
fn an_agent_without_a_filter_does_not_see_the_standby_router_of_a_closed_prefix() {
    let mut world = World::new();
    world.add_route(LAN, 1, false).unwrap();
    world.add_route(LAN, 2, false).unwrap();
    let rules = ["allow all any any", "deny all node:n0 node:n1", "deny all node:n1 node:n0"];
    world.set_rules("include-subnets", &rules);
    let (mut agent, standby) = (world.agent(0, UNFILTERED), world.nodes[2].text());
    assert!(agent.peers.contains_key(&standby));
    world.set_online(world.nodes[1], false);
    agent.sync(&world, &SharedPeers::default());
    assert!(!agent.peers.contains_key(&standby));
}

#[test]
fn a_new_stream_replaces_rules_from_a_controller_that_ignores_standby_routers() {
    let mut world = World::new();
    world.add_route(LAN, 1, false).unwrap();
    world.set_rules("include-subnets", &["allow all any any", "deny all node:n0 node:n2"]);
    for has_standby in [false, true] {
        let mut agent = world.agent(0, EARLIER);
        (agent.session, agent.version) = (None, "0.1.0");
        assert_eq!(agent.sync(&world, &SharedPeers::default()).has_own, has_standby);
        if !has_standby {
            world.add_route(LAN, 2, false).unwrap();
        }
    }
}

#[test]
fn older_agent_gets_rules_allowed_for_router_and_its_whole_subnet() {
    let mut world = World::new();
    world.add_route(LAN, 1, false).unwrap();
    let router = "allow tcp/22,tcp/80 node:n0 node:n1";
    for (rules, open) in [
        (&["allow all node:n0 subnet:lan"][..], &[][..]),
        (&[router], &[]),
        (&[router, "allow all node:n0 subnet:printer"], &[]),
        (&[router, "allow all any subnet:lan"], &[22, 80]),
        (&[router, "allow tcp/80,tcp/631 node:n0,node:n2 subnet:lan"], &[80]),
        (&[router, "allow all any subnet:192.168.1.0/25,subnet:192.168.1.128/25"], &[22, 80]),
        (&["allow all any any", "deny tcp/80 node:n0 subnet:printer"], &[22, 631]),
    ] {
        world.set_rules("separate", rules);
        for (target, port) in
            [None, Some(PRINTER)].into_iter().flat_map(|to| [22, 80, 631].map(|port| (to, port)))
        {
            let found = world.opens(EARLIER, (0, 1), target, port);
            assert_eq!(found, [open.contains(&port); 2], "{rules:?} {target:?} {port}");
        }
    }
}

#[test]
fn older_router_of_wider_route_does_not_open_more_specific_route() {
    let mut world = World::new();
    world.add_route("192.168.0.0/16", 1, false).unwrap();
    world.add_route(LAN, 2, false).unwrap();
    world.set_rules("separate", &["allow all any any", "deny all node:n0 subnet:lan"]);
    assert_eq!(world.opens(CURRENT, (0, 1), Some(PRINTER), 80), CLOSED);
    assert!(!world.opens(EARLIER, (0, 1), Some(PRINTER), 80)[1]);
    assert_eq!(world.opens(CURRENT, (0, 1), Some("192.168.9.9"), 80), OPEN);
}

#[test]
fn the_public_address_of_an_exit_node_is_not_the_internet() {
    let mut world = World::new();
    world.add_route("0.0.0.0/0", 1, false).unwrap();
    world.set_rules("separate", &["allow all node:n0 internet", "allow tcp/80 node:n0 node:n1"]);
    let client = world.agent(0, CURRENT).filter(&[]);
    let exit = world.agent(1, CURRENT).filter(&["203.0.113.5", "172.16.0.5"]);
    for (target, port, is_open) in [
        ("203.0.113.6", 22, true),
        ("203.0.113.5", 22, false),
        ("203.0.113.5", 80, true),
        ("172.16.0.5", 22, false),
        ("172.16.0.6", 80, false),
    ] {
        let ends = ((&client, client.own.addresses[0]), (&exit, target.parse().unwrap()));
        assert_eq!(verdicts(ends.0, ends.1, Port::Tcp(port))[1], is_open, "{target} {port}");
    }
}

#[test]
fn many_prefixes_are_sent_in_chunks() {
    let mut world = World::new();
    world.add_route("172.16.0.0/12", 1, false).unwrap();
    let selector = |n: u64| format!("subnet:172.16.{}.{}", n / 100, 2 * (n % 100));
    let rules = (0..30).map(|n| {
        let to = (100 * n..100 * (n + 1)).map(selector).collect();
        rule(n, false, vec!["tcp/80".into()], vec!["node:n0".into()], to)
    });
    world.set_policy("separate", &[LAN.into()], rules.collect());
    let mut agent = Agent::new(world.nodes[0], CURRENT);
    assert!(agent.sync(&world, &SharedPeers::default()).maps > 1);
    let subnets = agent.rules().unwrap().subnets.as_ref().unwrap();
    // With the route and the CVLAN's two ranges.
    assert_eq!((subnets.rules.len(), subnets.prefixes.len(), subnets.separate), (30, 3_003, true));
}

#[test]
fn a_tag_or_a_failover_sends_rules_only_if_they_change() {
    let mut world = World::new();
    world.add_route(LAN, 1, false).unwrap();
    world.add_route(LAN, 2, false).unwrap();
    let rules = ["allow all any same-cvlan", "deny tcp/22 node:n0 tag:secret"];
    world.set_rules("include-subnets", &rules);
    let mut agent = world.agent(0, CURRENT);
    for (n, tag, has_own) in [(3, "secret", false), (2, "other", false), (2, "secret", true)] {
        let (id, tags) = (world.nodes[n], vec![tag.to_owned()]);
        world.ok(Command::Node(NodeCommand::Tags { tenant: tenant(), id, tags }));
        let received = agent.sync(&world, &SharedPeers::default());
        assert_eq!(received, Received { maps: 0, deltas: 1, has_own }, "n{n} {tag}");
    }
    world.set_rules("include-subnets", &rules[..1]);
    agent.sync(&world, &SharedPeers::default());
    world.set_online(world.nodes[1], false);
    let received = agent.sync(&world, &SharedPeers::default());
    assert_eq!(received, Received { maps: 0, deltas: 1, has_own: false });
}

#[test]
fn warnings_name_the_agents_that_cannot_tell_subnets_apart() {
    let mut world = World::new();
    world.add_route(LAN, 1, false).unwrap();
    let features: Vec<String> = EARLIER.iter().map(|name| (*name).to_owned()).collect();
    for (rule, named) in [
        ("allow all node:n0 node:n1", &[][..]),
        ("allow all node:n0 subnet:printer", &["on n1 cannot", "on n0 cannot"]),
    ] {
        world.set_rules("include-subnets", &[rule]);
        let report = |n: usize| v1::NodeFaults {
            node_id: world.nodes[n].text(),
            faults: faults_of_agent(&features),
            peer_changed: None,
        };
        let nodes = v1::PresenceFaultsChanged { nodes: vec![report(0), report(1)] };
        let (tenant, member) = (tenant(), MemberId::FOUNDER);
        world.ok(Command::Presence(PresenceCommand::Faults { tenant, member, nodes }));
        let warnings = world.home().rules_ignored(|_| true);
        assert_eq!(warnings.len(), named.len(), "{warnings:?}");
        assert!(warnings.iter().zip(named).all(|(text, name)| text.contains(name)), "{warnings:?}");
        assert!(world.home().visible_faults(world.nodes[1]).is_empty());
    }
}

const ROUTES: [&str; 8] = [
    LAN,
    LAN,
    "192.168.0.0/16",
    "192.168.1.0/25",
    "203.0.113.0/24",
    "fd99::/64",
    "0.0.0.0/0",
    "::/0",
];
/// One address of each range that the routes and the selectors can tell apart.
const ADDRESSES: [&str; 11] = [
    PRINTER,
    "192.168.1.5",
    "192.168.1.200",
    "192.168.9.9",
    "203.0.113.9",
    "8.8.8.8",
    "1.1.1.1",
    "10.9.9.9",
    "11.9.9.9",
    "fd99::9",
    "2606:4700::1",
];
const PORTS: [Port; 5] = [Port::Tcp(21), Port::Tcp(22), Port::Tcp(80), Port::Udp(53), Port::Other];

fn some(rng: &mut Rng, of: &[&str]) -> Vec<String> {
    (0..=rng.below(2)).filter_map(|_| rng.pick(of.iter())).map(|it| (*it).to_owned()).collect()
}

fn set_random_policy(world: &mut World, rng: &mut Rng) {
    const SELECTORS: [&str; 20] = [
        "any",
        "same-cvlan",
        "cvlan:net",
        "tag:a",
        "tag:b",
        "tag:a+group:g",
        "node:n0",
        "node:n1",
        "10.0.0.0/30",
        "same-user",
        "same-user+is:personal",
        "user:u0",
        "subnet:lan",
        "subnet:printer",
        "subnet:lan+subnet:192.168.1.0/25",
        "subnet:192.168.0.0/16+same-cvlan",
        "subnet:8.8.8.0/24",
        "subnet:10.0.0.0/7",
        "internet",
        "internet+subnet:8.8.8.0/24",
    ];
    // A third of the policies names only machines.
    let (sources, targets) = if rng.one_in(3) { (12, 12) } else { (18, 20) };
    let (sources, targets) = (&SELECTORS[..sources], &SELECTORS[..targets]);
    let until = Timestamp { seconds: (world.now_ms / 1_000) as i64 + 5, nanos: 0 };
    let rules = (0..2 + rng.below(6)).map(|n| {
        let ports = some(rng, &["all", "all", "tcp", "tcp/20-30", "tcp/22", "udp/53"]);
        v1::PolicyRule {
            except: if rng.one_in(5) { some(rng, sources) } else { Vec::new() },
            to_except: if rng.one_in(5) { some(rng, targets) } else { Vec::new() },
            until: rng.one_in(6).then_some(until),
            ..rule(n, rng.one_in(3), ports, some(rng, sources), some(rng, targets))
        }
    });
    let rules = rules.collect();
    let lan = some(rng, &[LAN, "192.168.1.128/25", "fd99::/64"]);
    let lan: Vec<String> = lan.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
    world.set_policy(if rng.one_in(2) { "separate" } else { "include-subnets" }, &lan, rules);
}

/// Takes the active router of a prefix with a standby router offline. Returns true if another one took over.
fn fail_over(world: &mut World) -> bool {
    let before = Topology::of(world.home(), cvlan());
    let Some(routers) = before.prefixes.values().find(|it| it.all.len() > 1) else { return false };
    for node in &routers.all {
        if world.home().nodes[node].status == Status::Active {
            world.set_online(*node, routers.active != Some(*node));
        }
    }
    before != Topology::of(world.home(), cvlan())
}

/// One change that rules or peers may depend on. The controller may reject it.
fn change_randomly(world: &mut World, rng: &mut Rng) {
    let (tenant, n) = (tenant(), rng.below(MACHINES as u64) as usize);
    let node = world.nodes[n];
    let routes: Vec<RouteId> = world.home().routes.keys().copied().collect();
    let command = match (rng.below(14), rng.pick(routes.iter()).copied()) {
        (0 | 1, Some(id)) => Command::Route(RouteCommand::Delete { tenant, id }),
        (2, Some(id)) => {
            let (via, inbound) = (rng.one_in(3).then(|| node.text()), Some(rng.one_in(2)));
            let approved = Some(true);
            let request = v1::RouteUpdateRequest { via, inbound, approved, ..Default::default() };
            Command::Route(RouteCommand::Update { tenant, id, request })
        }
        (3, _) => {
            let offers = vec![(RouteId::of(&id(6, world.seq)), LAN.to_owned())];
            Command::Route(RouteCommand::Offer { tenant, node, offers })
        }
        (4, _) => {
            let tags = ["a", "b"].into_iter().filter(|_| rng.one_in(2)).map(str::to_owned);
            Command::Node(NodeCommand::Tags { tenant, id: node, tags: tags.collect() })
        }
        (5, _) => {
            let mut request = v1::GroupUpdateRequest::default();
            let list =
                if rng.one_in(2) { &mut request.add_nodes } else { &mut request.remove_nodes };
            list.push(node.text());
            Command::Group(GroupCommand::Update { tenant, id: GroupId::of(&id(4, 1)), request })
        }
        (6, _) => {
            let status = Some(if rng.one_in(4) { "disabled" } else { "active" }.to_owned());
            let request = v1::NodeUpdateRequest { status, ..Default::default() };
            Command::Node(NodeCommand::Change { tenant, id: node, request })
        }
        (7, _) if rng.one_in(2) => {
            world.ok(Command::Node(NodeCommand::Delete { tenant, id: node }));
            world.nodes[n] = world.register(n);
            return;
        }
        (9 | 10, _) => return world.set_owner(n, rng.below(2)),
        (8, _) => {
            world.now_ms += 10_000;
            Command::Policy(PolicyCommand::Expire { tenant })
        }
        _ => {
            let _ = world.add_route(rng.pick(ROUTES.iter()).unwrap(), n, rng.one_in(3));
            return;
        }
    };
    let _ = world.run_as(Actor::System, command);
}

/// A machine's own address, or an external address with one of its routers.
struct Endpoint<'w> {
    node: NodeId,
    address: IpAddr,
    subject: Subject<'w>,
    is_machine: bool,
    /// Routers drop the connections that other endpoints initiate.
    can_initiate: bool,
}

fn endpoints<'w>(home: &'w TenantState, topology: &Topology) -> Vec<Endpoint<'w>> {
    let machines = home.nodes.values().filter(|node| node.status == Status::Active).map(|node| {
        let (address, subject) = (node.ipv4.into(), Subject::new(home, node));
        Endpoint { node: node.id, address, subject, is_machine: true, can_initiate: true }
    });
    let mut all: Vec<Endpoint<'w>> = machines.collect();
    for address in ADDRESSES.map(|text| text.parse::<IpAddr>().unwrap()) {
        let can_initiate =
            home.route_for_address(cvlan(), address).is_some_and(|route| route.inbound);
        all.extend(topology.carriers(address).into_iter().map(|node| {
            let subject = Subject::external(home, topology, address, Some(node));
            Endpoint { node, address, subject, is_machine: false, can_initiate }
        }));
    }
    all
}

/// Compares the filters and the peers of all agents with `explain`. Counts closed and open verdicts about external
/// addresses, and the open ones of earlier agents.
fn check_agents(world: &World, agents: &[Agent], counts: &mut [usize; 3], context: &str) {
    let (home, policy) = (world.home(), world.home().policy());
    let topology = Topology::of(home, cvlan());
    let of = |features| agents.iter().filter(move |agent| agent.features == features);
    let [current, earlier]: [BTreeMap<NodeId, Filter>; 2] =
        [CURRENT, EARLIER].map(|it| of(it).map(|agent| (agent.node, agent.filter(&[]))).collect());
    let is_plain = of(CURRENT).all(|agent| agent.rules().unwrap().subnets.is_none());
    let (mut visible, mut machines_visible) = (BTreeSet::new(), BTreeSet::new());
    let all = endpoints(home, &topology);
    let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
    for (from, to) in pairs.filter(|(from, to)| from.node != to.node) {
        let open = explain(&policy, &from.subject, &to.subject, 0).open;
        let is_external = !from.is_machine || !to.is_machine;
        if !open.is_empty() {
            let both = [(from.node, to.node), (to.node, from.node)];
            visible.extend(both);
            machines_visible.extend(both.into_iter().filter(|_| !is_external));
        }
        for port in PORTS {
            let [exact, coarse] = [&current, &earlier].map(|filters| {
                verdicts(
                    (&filters[&from.node], from.address),
                    (&filters[&to.node], to.address),
                    port,
                )
            });
            let is_open = open.contains(port);
            let what = || {
                format!(
                    "{context}: {} to {} {port}: {policy:?} {topology:?}",
                    from.address, to.address
                )
            };
            assert_eq!(exact, [is_open; 2], "{}", what());
            assert!(is_open || coarse == CLOSED || !from.can_initiate, "earlier, {}", what());
            assert!(!is_plain || coarse == exact, "earlier without subnets, {}", what());
            counts[usize::from(is_open)] += usize::from(is_external);
            counts[2] += usize::from(is_external && !is_plain && coarse == OPEN);
        }
    }
    for agent in agents {
        let pairs = agent.peers.keys().map(|peer| (agent.node, NodeId::of(peer)));
        let pairs: BTreeSet<_> = pairs.collect();
        if agent.features == UNFILTERED {
            assert!(pairs.is_subset(&machines_visible), "{context}: {policy:?} {topology:?}");
        } else {
            let expected = visible.iter().copied().filter(|(own, _)| *own == agent.node).collect();
            assert_eq!(pairs, expected, "{context}: {policy:?} {topology:?}");
        }
    }
}

/// Replaces the state by its snapshot, as a restart of the controller does.
fn restart(world: &mut World) {
    let mut saved = Vec::new();
    Rules::save(&world.state, &mut |bytes| saved.extend_from_slice(bytes));
    world.state = Rules::load(&saved).unwrap();
    Rules::set_loaded_at(&mut world.state, Seq(world.seq));
}

#[test]
fn filters_peers_and_explanations_agree_across_failovers_seed_51_at_scale() {
    check_random_history(51);
}

#[test]
fn filters_peers_and_explanations_agree_across_failovers_seed_52_at_scale() {
    check_random_history(52);
}

#[test]
fn filters_peers_and_explanations_agree_across_failovers_seed_53_in_soak() {
    check_random_history(53);
}

#[test]
fn filters_peers_and_explanations_agree_across_failovers_seed_54_at_scale() {
    check_random_history(54);
}

fn check_random_history(seed: u64) {
    let policies = if std::env::var_os("CVLAN_SOAK").is_some() { 250 } else { 10 };
    let (mut world, mut rng) = (World::new(), Rng(seed));
    let (mut agents, mut shared) = (Vec::<Agent>::new(), SharedPeers::default());
    (0..4).for_each(|n| world.set_owner(n, n as u64 / 3));
    let (mut counts, mut failovers, mut deltas) = ([0; 3], 0, 0);
    for (policy, step) in (0..policies).flat_map(|n| (0..5).map(move |step| (n, step))) {
        world.is_woken = false;
        match step {
            0 => set_random_policy(&mut world, &mut rng),
            2 => failovers += usize::from(fail_over(&mut world)),
            _ => change_randomly(&mut world, &mut rng),
        }
        if step == 0 && policy % 2 == 0 {
            for n in [0, 1, 2] {
                let _ = world.add_route(LAN, n, false);
            }
        }
        if rng.one_in(4) {
            change_randomly(&mut world, &mut rng);
        }
        if rng.one_in(20) {
            restart(&mut world);
            shared = SharedPeers::default();
            agents.iter_mut().for_each(|agent| agent.session = None);
        }
        let nodes = &world.home().nodes;
        let is_active = |id: &NodeId| nodes.get(id).is_some_and(|it| it.status == Status::Active);
        agents.retain(|agent| is_active(&agent.node));
        for node in world.nodes.iter().filter(|node| is_active(node)) {
            if agents.iter().all(|agent| agent.node != *node) {
                agents.extend([CURRENT, EARLIER, UNFILTERED].map(|it| Agent::new(*node, it)));
            }
        }
        let (context, unshared) = (format!("policy {policy}, step {step}"), SharedPeers::default());
        for agent in &mut agents {
            agent.session.take_if(|_| rng.one_in(8));
            deltas += agent.sync(&world, &shared).deltas;
            let mut fresh = Agent::new(agent.node, agent.features);
            fresh.sync(&world, &unshared);
            let found = (agent.rules(), &agent.peers);
            assert_eq!(found, (fresh.rules(), &fresh.peers), "{context}: {:?}", agent.features);
        }
        check_agents(&world, &agents, &mut counts, &context);
    }
    let is_tried = counts.iter().all(|count| *count > 10 * policies);
    assert!(
        is_tried && failovers > policies / 4 && deltas > 10 * policies,
        "{counts:?} {failovers} {deltas}"
    );
    println!(
        "closed, open, open with earlier agents: {counts:?}; {failovers} failovers, {deltas} deltas"
    );
}
