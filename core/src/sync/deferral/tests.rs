//! Tests which deltas wait for a heartbeat, and that agents still converge.

use super::*;
use crate::Command;
use crate::id::{Checkpoint, Epoch};
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::rng::Rng;
use crate::sync::{
    Capabilities, HEARTBEAT_MS, MapTracker, Output, SUPPORTED_FEATURES, Session, SharedPeers, View,
};
use crate::testing::fleet::{delete, update};
use crate::testing::policy::{names, request};
use crate::testing::{World, cvlan_create, given, node, node_create, own_after, tenant};
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use serde_json::json;
use std::collections::BTreeMap;

const EPOCH: Epoch = Epoch([1; 16]);
const PAIR: &str = "pair allow all from node:n1 to node:n2";

/// One CVLAN with the nodes n1, n2 and so on, and its controller.
struct Network {
    w: World,
    shared: SharedPeers,
    now_ms: u64,
}

impl Network {
    fn new(nodes: usize) -> Self {
        let mut w = given();
        w.ok(cvlan_create(1, 9, "big", "10.64.0.0/16", ""));
        for n in 1..=nodes as u128 {
            w.ok(node_create(1, 9, n, &format!("n{n}")));
        }

        let mut network = Self { w, shared: SharedPeers::default(), now_ms: 0 };
        network.set_rules(&[PAIR]);
        network
    }

    fn run(&mut self, command: Command) {
        let events = self.w.ok(command);
        if !events.is_empty() {
            self.shared.on_applied(&self.w.state, &events);
        }
    }

    fn set_rules(&mut self, rules: &[&str]) {
        let policy = self.w.first_tenant().policy();
        let draft = Draft::of(&names(&self.w, &policy), &request(rules), 0).unwrap();
        let change = draft.change(&policy).unwrap_or_default();
        self.run(Command::Policy(PolicyCommand::Change {
            tenant: tenant(1),
            tested: Seq(self.w.seq),
            change,
        }));
    }

    fn checkpoint(&self) -> String {
        Checkpoint { epoch: EPOCH, seq: Seq(self.w.seq) }.to_string()
    }
}

#[derive(Debug, Default, PartialEq)]
struct Map {
    own: Option<v1::Self_>,
    peers: BTreeMap<String, v1::Peer>,
}

struct Agent {
    n: u128,
    session: Session,
    checkpoint: String,
    map: Map,
}

impl Agent {
    fn connect(n: u128, network: &mut Network) -> Self {
        let session = Session::new(node(n), 0);
        let mut agent = Self { n, session, checkpoint: String::new(), map: Map::default() };
        agent.reconnect(network);
        agent
    }

    fn reconnect(&mut self, network: &mut Network) -> Vec<&'static str> {
        self.send_hello(network);
        self.sync(network)
    }

    fn send_hello(&mut self, network: &Network) {
        let hello = v1::Hello {
            checkpoint: self.checkpoint.clone(),
            agent_version: "0".to_owned(),
            features: SUPPORTED_FEATURES.map(str::to_owned).to_vec(),
            ..v1::Hello::default()
        };
        self.session = Session::new(node(self.n), network.now_ms);
        self.session
            .handle(network.now_ms, SyncFrame { frame: Some(Frame::Hello(hello)) })
            .unwrap();
    }

    /// Returns the kinds of the frames that it receives.
    fn sync(&mut self, network: &mut Network) -> Vec<&'static str> {
        self.session.wake();
        network.now_ms += 20;
        let view = View { epoch: EPOCH, seq: Seq(network.w.seq), state: &network.w.state };
        let outputs =
            std::iter::from_fn(|| self.session.poll_frame(network.now_ms, view, &network.shared));
        Vec::from_iter(outputs).into_iter().filter_map(|output| self.apply(output)).collect()
    }

    fn apply(&mut self, output: Output) -> Option<&'static str> {
        let Output::Send(SyncFrame { frame: Some(frame) }) = output else { panic!("{output:?}") };
        let by_id = |peer: v1::Peer| (peer.node_id.clone(), peer);
        let (kind, checkpoint) = match frame {
            Frame::Map(map) => {
                self.map =
                    Map { own: map.self_, peers: map.peers.into_iter().map(by_id).collect() };
                ("map", map.checkpoint)
            }
            Frame::Delta(mut delta) => {
                self.map.own = own_after(self.map.own.take(), &mut delta);
                self.map.peers.retain(|id, _| !delta.removed.contains(id));
                self.map.peers.extend(delta.upserts.into_iter().map(by_id));
                for peer in delta.relabelled.unwrap_or_default().peers {
                    let id = uuid::Uuid::from_slice(&peer.node_id).unwrap().to_string();
                    self.map.peers.get_mut(&id).unwrap().labels =
                        Some(peer.labels).filter(|it| !it.is_empty());
                }
                ("delta", delta.checkpoint)
            }
            Frame::Heartbeat(heartbeat) => ("heartbeat", heartbeat.checkpoint),
            _ => return None,
        };
        self.checkpoint = checkpoint;
        Some(kind)
    }
}

#[test]
fn a_large_cvlan_sends_a_change_only_to_the_machines_that_it_affects() {
    let endpoints = || json!({"endpoints": ["192.0.2.1:1"]});
    for (what, nodes, command, is_sent) in [
        ("a peer", PROMPT_NODES_MAX + 2, update(2, endpoints()), true),
        ("a hidden node", PROMPT_NODES_MAX + 2, update(3, endpoints()), false),
        ("its tags", PROMPT_NODES_MAX + 2, update(3, json!({"tags": ["a"]})), false),
        ("its revocation", PROMPT_NODES_MAX + 2, update(3, json!({"status": "disabled"})), true),
        ("its deletion", PROMPT_NODES_MAX + 2, delete(3), true),
        ("a small CVLAN", PROMPT_NODES_MAX, update(3, endpoints()), true),
    ] {
        let mut network = Network::new(nodes);
        let mut agent = Agent::connect(1, &mut network);
        network.run(command);
        assert_eq!(agent.sync(&mut network), Vec::from_iter(is_sent.then_some("delta")), "{what}");

        network.now_ms += HEARTBEAT_MS;
        assert_eq!(agent.sync(&mut network), ["heartbeat"], "{what}");
        assert_eq!(agent.checkpoint, network.checkpoint(), "{what}");
    }
}

#[test]
fn only_a_large_cvlan_needs_a_preparation_and_only_once_for_a_change() {
    for (nodes, is_resumed, is_needed) in
        [(10, false, false), (1_024, false, true), (1_024, true, true)]
    {
        let mut network = Network::new(nodes);
        let mut agent = Agent::connect(1, &mut network);
        network.set_rules(&[PAIR, "more allow all from node:n3 to node:n1"]);
        if is_resumed {
            // The controller has the visibility of the current rules, but not that of the agent's.
            network.run(update(4, json!({"tags": ["a"]})));
            Agent::connect(2, &mut network);
            agent.send_hello(&network);
        }

        let view = View { epoch: EPOCH, seq: Seq(network.w.seq), state: &network.w.state };
        // An app's first map has no session, and may be the first of its controller.
        let app = MapTracker::new(Capabilities::default());
        let first = app.preparation(node(1), Seq::default(), view, &SharedPeers::default());
        assert_eq!(first.is_some(), is_needed);

        let preparation = agent.session.preparation(view, &network.shared);
        assert_eq!(preparation.is_some(), is_needed);
        if let Some(preparation) = preparation {
            preparation.run(&network.shared);
        }
        assert!(agent.session.preparation(view, &network.shared).is_none());
        assert_eq!(agent.sync(&mut network), ["delta"]);
        assert_eq!(agent.map.peers.len(), 2);
    }
}

#[test]
fn a_failover_after_many_unrelated_rules_needs_no_full_map() {
    let mut network = Network::new(PROMPT_NODES_MAX + 1);
    let mut agent = Agent::connect(1, &mut network);
    let mut deltas = 0;
    for port in 1..=24 {
        network.set_rules(&[PAIR, &format!("other allow tcp/{port} from node:n3 to node:n4")]);
        deltas += agent.sync(&mut network).len();
    }
    assert_eq!(deltas, 4, "one for every fifth policy");

    network.set_rules(&[PAIR, "emergency deny all from any to node:n2"]);
    assert_eq!(agent.reconnect(&mut network), ["delta"]);
    assert!(agent.map.peers.is_empty());
}

#[test]
fn deferred_checkpoints_and_failovers_never_leave_a_map_outdated() {
    let mut rng = Rng(71);
    let mut network = Network::new(PROMPT_NODES_MAX + 1);
    let mut agents = [1, 2, 3].map(|n| Agent::connect(n, &mut network));
    let mut deferred = 0;
    for step in 0..120 {
        let n = 1 + u128::from(rng.below(8));
        let [a, b] = [(); 2].map(|()| rng.below(3));
        match rng.below(5) {
            0 => network.set_rules(&[PAIR, &format!("tags allow all from tag:t{a} to tag:t{b}")]),
            1 | 2 => network.run(update(n, json!({"tags": [format!("t{a}")]}))),
            3 if n > 3 => network
                .run(update(n, json!({"status": if a == 0 { "disabled" } else { "active" }}))),
            _ => network.run(update(n, json!({"endpoints": [format!("192.0.2.{step}:1")]}))),
        }

        let agent = &mut agents[step % 3];
        if rng.one_in(4) {
            agent.reconnect(&mut network);
        } else {
            agent.sync(&mut network);
        }
        deferred += usize::from(agent.checkpoint != network.checkpoint());
        assert_eq!(agent.map, Agent::connect(agent.n, &mut network).map, "step {step}");
    }
    assert!(deferred > 10, "{deferred}: too few cases");
}

#[test]
fn agents_that_resume_long_after_a_failover_share_one_preparation() {
    let mut network = Network::new(1_024);
    let [mut early, mut late] = [1, 2].map(|n| Agent::connect(n, &mut network));
    for port in 1..=40 {
        network.set_rules(&[PAIR, &format!("more allow tcp/{port} from tag:a to node:n2")]);
    }
    assert_eq!(early.reconnect(&mut network), ["delta"]);

    // The machines change, and a live stream gets their visibility.
    network.run(update(4, json!({"tags": ["a"]})));
    early.sync(&mut network);
    late.send_hello(&network);
    let view = View { epoch: EPOCH, seq: Seq(network.w.seq), state: &network.w.state };
    assert!(late.session.preparation(view, &network.shared).is_none());
    assert_eq!(late.sync(&mut network), ["delta"]);
    assert_eq!(late.map, Agent::connect(2, &mut network).map);
}
