//! Replayed deltas equal the full map, for agents of every release, across failovers and with revocations sent ahead.

mod ssh;

use super::PolicyCommand;
use super::draft::Draft;
use super::external_tests::{ROUTES, base, copy, pick, random_request};
use crate::id::{Epoch, MemberId, RouteId, Seq};
use crate::presence::{PresenceCommand, Transition};
use crate::rng::Rng;
use crate::route::RouteCommand;
use crate::sync::agent_feature::{GATEWAYS, LABELS, LEARNS, POLICY, SELF_DELTA};
use crate::sync::{Output, SUPPORTED_FEATURES, Session, SharedPeers, View, own_features};
use crate::testing::fleet::{delete, update};
use crate::testing::policy::{names, request};
use crate::testing::{World, node, node_create, own_after, tenant, user};
use crate::{Actor, Command};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use serde_json::json;
use std::collections::BTreeMap;
use uuid::Uuid;

/// The features of the current agent, of 0.3, of the first agent with access rules, and of one without.
fn releases() -> [Vec<&'static str>; 4] {
    let released = SUPPORTED_FEATURES.into_iter().filter(|it| *it != SELF_DELTA);
    [SUPPORTED_FEATURES.into(), released.collect(), vec![GATEWAYS, POLICY, LABELS], vec![GATEWAYS]]
}

/// One log, and two controllers that follow it.
struct Cluster {
    w: World,
    members: [SharedPeers; 2],
}

impl Cluster {
    fn new(w: World) -> Self {
        let members = <[SharedPeers; 2]>::default();
        members.iter().for_each(|member| member.on_applied(&w.state, &[]));
        Self { w, members }
    }

    /// A rejected command changes nothing.
    fn run(&mut self, command: Command) {
        let events = self.w.when(Actor::System, command).unwrap_or_default();
        if !events.is_empty() {
            self.members.iter().for_each(|member| member.on_applied(&self.w.state, &events));
        }
    }

    fn set_policy(&mut self, request: &v1::PolicySetRequest) {
        let policy = self.w.first_tenant().policy();
        let draft = Draft::of(&names(&self.w, &policy), request, 0).unwrap();
        let change = draft.change(&policy).unwrap_or_default();
        let tested = Seq(self.w.seq);
        self.run(Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested, change }));
    }

    fn add_route(&mut self, prefix: &str, via: u128) {
        let (prefix, via) = (prefix.to_owned(), node(via).text());
        let request = v1::RouteCreateRequest { prefix, via, ..Default::default() };
        let id = RouteId(Uuid::from_u128(self.w.seq.into()));
        self.run(Command::Route(RouteCommand::Create { tenant: tenant(1), id, request }));
    }

    fn view(&self) -> View<'_> {
        View { epoch: Epoch([1; 16]), seq: Seq(self.w.seq), state: &self.w.state }
    }

    fn change_at_random(&mut self, rng: &mut Rng) {
        let n = 1 + u128::from(rng.below(5));
        let tenant = tenant(1);
        match rng.below(12) {
            0 | 1 => self.set_policy(&random_request(rng)),
            2..=4 => self.add_route(pick(rng, ROUTES), n),
            5 => {
                if let Some(id) = rng.pick(self.w.first_tenant().routes.keys()).copied() {
                    self.run(Command::Route(RouteCommand::Delete { tenant, id }));
                }
            }
            6 => self.run(update(n, json!({"tags": [pick(rng, "t0 t1 t2")]}))),
            7 => self.run(update(n, json!({"owner": user(1 + u128::from(rng.below(2))).text()}))),
            8 | 9 => self.run(update(n, json!({"status": pick(rng, "disabled active active")}))),
            10 => {
                let online = rng.one_in(2);
                let transitions = vec![Transition { node: node(n), session: 1, online }];
                let member = MemberId::FOUNDER;
                self.run(Command::Presence(PresenceCommand::Report {
                    tenant,
                    member,
                    transitions,
                }));
            }
            _ => {
                let extra = u128::from(self.w.seq) + 20;
                let newest = self.w.first_tenant().nodes.keys().filter(|id| **id > node(19)).max();
                match newest.copied() {
                    Some(id) => {
                        self.run(Command::Node(crate::node::NodeCommand::Delete { tenant, id }))
                    }
                    None => self.run(node_create(1, 1, extra, &format!("n{extra}"))),
                }
            }
        }
    }
}

#[derive(Debug, Default, PartialEq)]
struct Map {
    own: Option<v1::Self_>,
    peers: BTreeMap<String, v1::Peer>,
}

/// What an agent has received.
#[derive(Debug, Default)]
struct Received {
    maps: usize,
    whole_entries: usize,
    entry_deltas: usize,
    sent_ahead: usize,
    bytes: usize,
}

struct Agent {
    n: u128,
    features: Vec<&'static str>,
    is_polling: bool,
    member: usize,
    session: Option<Session>,
    checkpoint: String,
    map: Map,
    received: Received,
}

impl Agent {
    fn new(n: u128, features: &[&'static str]) -> Self {
        Self {
            n,
            features: features.to_vec(),
            is_polling: false,
            member: 0,
            session: None,
            checkpoint: String::new(),
            map: Map::default(),
            received: Received::default(),
        }
    }

    fn fail_over(&mut self) {
        self.session = None;
        self.member ^= 1;
    }

    fn session(&mut self) -> &mut Session {
        self.session.get_or_insert_with(|| {
            let is_known = |sum: &String| self.features.contains(&sum.split('=').next().unwrap());
            let checksums = own_features(self.map.own.clone()).filter(is_known);
            let hello = v1::Hello {
                checkpoint: self.checkpoint.clone(),
                agent_version: if self.is_polling { "" } else { "1" }.to_owned(),
                features: self
                    .features
                    .iter()
                    .map(|it| (*it).to_owned())
                    .chain(checksums)
                    .collect(),
                ..v1::Hello::default()
            };
            let mut session = Session::new(node(self.n), 0);
            session.handle(0, SyncFrame { frame: Some(Frame::Hello(hello)) }).unwrap();
            session
        })
    }

    fn take_revocations(&mut self, cluster: &Cluster) {
        if let Some(frame) = self.session().revocations(cluster.view()) {
            self.received.sent_ahead += 1;
            self.apply(frame);
        }
    }

    /// Returns false if the node is refused.
    fn sync(&mut self, cluster: &Cluster) -> bool {
        let shared = &cluster.members[self.member];
        self.session().wake();
        while let Some(output) = self.session().poll_shared(0, cluster.view(), shared) {
            let Output::Send(frame) = output.decoded() else {
                (self.session, self.checkpoint, self.map) = Default::default();
                return false;
            };
            self.apply(frame);
        }
        true
    }

    fn apply(&mut self, frame: SyncFrame) {
        let by_id = |peer: v1::Peer| (peer.node_id.clone(), peer);
        self.received.bytes += frame.encoded_len();
        match frame.frame.unwrap() {
            Frame::Map(map) => {
                self.received.maps += 1;
                self.checkpoint = map.checkpoint;
                self.map =
                    Map { own: map.self_, peers: map.peers.into_iter().map(by_id).collect() };
            }
            Frame::Delta(mut delta) => {
                assert!(delta.self_delta.is_none() || self.features.contains(&SELF_DELTA));
                self.received.whole_entries += usize::from(delta.self_.is_some());
                self.received.entry_deltas += usize::from(delta.self_delta.is_some());
                self.map.own = own_after(self.map.own.take(), &mut delta);
                self.map.peers.retain(|id, _| !delta.removed.contains(id));
                self.map.peers.extend(delta.upserts.into_iter().map(by_id));
                for peer in delta.relabelled.unwrap_or_default().peers {
                    let id = Uuid::from_slice(&peer.node_id).unwrap().to_string();
                    let labels = Some(peer.labels).filter(|it| !it.is_empty());
                    self.map.peers.get_mut(&id).expect("a known peer").labels = labels;
                }
                self.checkpoint = delta.checkpoint;
            }
            _ => {}
        }
    }

    /// The full map of a controller without any cache or history.
    fn full_map(&self, cluster: &Cluster) -> Map {
        let w = copy(&cluster.w);
        let mut fresh = Self::new(self.n, &self.features);
        fresh.sync(&Cluster { w, members: Default::default() });
        fresh.map
    }
}

#[test]
fn replayed_deltas_equal_the_full_map_in_soak() {
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { 8 } else { 3 };
    let base = base();
    let mut totals = [0; 3];
    for seed in 0..8 {
        if seed >= seeds_min && totals.iter().all(|count| *count > 50) {
            break;
        }
        let mut rng = Rng(seed);
        let mut cluster = Cluster::new(copy(&base));
        let mut agents = Vec::new();
        for (at, features) in releases().iter().enumerate() {
            let nodes = if at == 0 { 1..=5 } else { at as u128..=at as u128 + 1 };
            agents.extend(nodes.map(|n| Agent::new(n, features)));
        }
        agents[4].is_polling = true;

        for step in 0..60 {
            cluster.change_at_random(&mut rng);
            if rng.one_in(30) {
                cluster.members[1].on_applied(&cluster.w.state, &[]);
            }
            for agent in &mut agents {
                if agent.is_polling || rng.one_in(4) {
                    agent.fail_over();
                }
                if rng.one_in(2) {
                    agent.take_revocations(&cluster);
                }
                // The others receive several changes at once.
                if rng.one_in(2) && agent.sync(&cluster) {
                    let context =
                        format!("seed {seed}, step {step}, n{} {:?}", agent.n, agent.features);
                    assert_eq!(agent.map, agent.full_map(&cluster), "{context}");
                }
            }
        }
        for Received { whole_entries, entry_deltas, sent_ahead, .. } in
            agents.iter().map(|it| &it.received)
        {
            totals = [totals[0] + whole_entries, totals[1] + entry_deltas, totals[2] + sent_ahead];
        }
    }
    assert!(totals.iter().all(|count| *count > 50), "{totals:?}: too few cases");
}

/// n1 and n2 have 100 rules, and n2 has 40 routes.
fn large_policy() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new(base());
    (0..40).for_each(|n| cluster.add_route(&format!("172.16.{n}.0/24"), 2));
    let rule = |n| format!("r{n} allow tcp/{} from any to subnet:172.16.{}.0/24", 1 + n, n % 40);
    let mut rules = Vec::from_iter((0..100).map(rule));
    rules.push("ssh allow tcp/22 from any to any".to_owned());
    cluster.set_policy(&request(&Vec::from_iter(rules.iter().map(String::as_str))));
    (cluster, rules)
}

#[test]
fn a_route_or_a_deny_costs_its_own_size_also_after_a_failover() {
    let add_deny = |cluster: &mut Cluster, rules: &[String]| {
        let all = rules.iter().map(String::as_str).chain(["stop deny udp from any to any"]);
        cluster.set_policy(&request(&Vec::from_iter(all)));
    };
    let changes: [fn(&mut Cluster, &[String]); 3] = [
        add_deny,
        |cluster, _| cluster.add_route("192.168.7.0/24", 3),
        |cluster, _| cluster.run(delete(5)),
    ];
    for (at, change) in changes.into_iter().enumerate() {
        let (mut cluster, rules) = large_policy();
        let [current, released, ..] = releases();
        let mut agents = [&current, &current, &released].map(|features| Agent::new(1, features));
        for agent in &mut agents {
            agent.sync(&cluster);
            assert!(std::mem::take(&mut agent.received).bytes > 5_000);
        }

        change(&mut cluster, &rules);
        agents[1..].iter_mut().for_each(Agent::fail_over);
        for agent in &mut agents {
            agent.sync(&cluster);
            assert_eq!((agent.received.maps, &agent.map), (0, &agent.full_map(&cluster)), "{at}");
            let is_small = agent.received.bytes < 600;
            assert!(is_small || agent.features == released, "{at}: {:?}", agent.received);
        }
    }
}

#[test]
fn a_revocation_overtakes_a_route_and_keeps_the_checkpoint() {
    for features in releases() {
        let (mut cluster, _) = large_policy();
        let mut agent = Agent::new(1, &features);
        agent.sync(&cluster);
        let checkpoint = agent.checkpoint.clone();
        let has_peer = |agent: &Agent, n| agent.map.peers.contains_key(&node(n).text());
        assert!(has_peer(&agent, 4) && has_peer(&agent, 5));

        cluster.add_route("192.168.7.0/24", 3);
        cluster.run(update(4, json!({"status": "disabled"})));
        agent.session().wake();
        assert!(agent.session().needs_turn(cluster.view()));
        (0..2).for_each(|_| agent.take_revocations(&cluster));
        assert_eq!((agent.received.sent_ahead, has_peer(&agent, 4)), (1, false));

        // A resumed stream starts with them. It reads the newest status, so a node that is enabled again stays.
        cluster.run(update(3, json!({"status": "disabled"})));
        cluster.run(update(3, json!({"status": "active"})));
        cluster.run(delete(5));
        agent.fail_over();
        agent.take_revocations(&cluster);
        assert_eq!((has_peer(&agent, 5), &agent.checkpoint), (false, &checkpoint));
        assert!(has_peer(&agent, 3));

        cluster.run(update(4, json!({"status": "active"})));
        agent.sync(&cluster);
        assert!(has_peer(&agent, 4) && agent.map == agent.full_map(&cluster));

        // Neither another node's revocation nor the agent's own needs a turn.
        cluster.run(update(4, json!({"status": "disabled"})));
        agent.session().wake();
        assert!(!agent.session().needs_turn(cluster.view()));
        cluster.add_route("192.168.8.0/24", 3);
        cluster.run(update(1, json!({"status": "disabled"})));
        assert!(!agent.session().needs_turn(cluster.view()));
    }
}

#[test]
fn an_upgraded_agent_gets_nothing_before_its_resync() {
    let (mut cluster, _) = large_policy();
    let mut agent = Agent::new(1, &SUPPORTED_FEATURES);
    agent.sync(&cluster);
    cluster.run(delete(5));
    agent.features.push(LEARNS);
    agent.fail_over();
    agent.take_revocations(&cluster);
    agent.sync(&cluster);
    assert_eq!((agent.received.sent_ahead, agent.received.maps), (0, 2));
}
