//! Tests with an agent that follows records and domains, over one stream or with a new session for each change.

use super::*;
use crate::generator::{Generator, check_invariants};
use crate::id::{Epoch, MemberId, NodeId};
use crate::machine::StateMachine as _;
use crate::node::Status;
use crate::presence::{PresenceCommand, Transition};
use crate::state::name_table::NAME_TOMBSTONES_MAX;
use crate::sync::network_map::{GATEWAYS, NAMES, scopes};
use crate::sync::{LEARNS, Output, SharedPeers, View};
use crate::testing::dns::{delete, delete_node, domain, edit, record, rename_cvlan};
use crate::testing::fleet::route_via;
use crate::testing::{World, given, machine, node, node_create, tenant};
use crate::{Command, Rules};
use cvlan_proto::v1::{SyncFrame, sync_frame::Frame};
use std::collections::BTreeMap;

#[derive(Default)]
struct Agent {
    node: NodeId,
    features: Vec<&'static str>,
    session: Option<Session>,
    now_ms: u64,
    checkpoint: String,
    rows: BTreeMap<String, v1::Name>,
    dns_exits: BTreeSet<String>,
}

impl Agent {
    fn new(node: NodeId) -> Self {
        Self { node, features: vec![GATEWAYS, NAMES], ..Self::default() }
    }

    fn connect(&self) -> Session {
        let features = self.features.iter().map(|feature| (*feature).to_owned()).collect();
        let hello =
            v1::Hello { checkpoint: self.checkpoint.clone(), features, ..Default::default() };
        let mut session = Session::new(self.node, self.now_ms);
        session.handle(self.now_ms, SyncFrame { frame: Some(Frame::Hello(hello)) }).unwrap();
        session
    }

    /// Returns `m` for each part of a map and `d` for each part of a delta.
    fn sync(&mut self, w: &World) -> String {
        self.now_ms += 100;
        let mut session = self.session.take().unwrap_or_else(|| self.connect());
        session.wake();
        let view = View { epoch: Epoch([1; 16]), seq: Seq(w.seq), state: &w.state };
        let (shared, mut parts) = (SharedPeers::default(), String::new());
        while let Some(output) = session.poll_shared(self.now_ms + 50, view, &shared) {
            let Output::Send(frame) = output.decoded() else { return parts };
            assert!(frame.encoded_len() < 2 * PART_BYTES);
            match frame.frame {
                Some(Frame::Map(map)) => {
                    if parts.is_empty() {
                        (self.rows, self.dns_exits) = Default::default();
                    }
                    parts.push('m');
                    self.apply(map.checkpoint, map.names, map.peers);
                }
                Some(Frame::Delta(delta)) => {
                    parts.push('d');
                    self.apply(delta.checkpoint, delta.names, delta.upserts);
                }
                _ => {}
            }
        }
        self.session = Some(session);
        parts
    }

    fn apply(&mut self, checkpoint: String, names: Option<v1::Names>, peers: Vec<v1::Peer>) {
        let v1::Names { upserts, removed } = names.unwrap_or_default();
        self.checkpoint = checkpoint;
        self.rows.retain(|id, _| !removed.contains(id));
        self.rows.extend(upserts.into_iter().map(|row| (row.id.clone(), row)));
        for peer in peers {
            self.dns_exits.remove(&peer.node_id);
            self.dns_exits.extend(peer.answers_dns.map(|_| peer.node_id));
        }
    }

    /// `NAME NODES OFFLINE` for each row.
    fn summary(&self) -> String {
        let rows = self.rows.values();
        let rows =
            rows.map(|row| format!("{} {} {}", row.name, row.nodes.len(), row.offline.len()));
        rows.collect::<Vec<_>>().join(", ")
    }
}

/// Machines 1 and 2, and the device 3.
fn world() -> World {
    let mut w = given();
    (1..=2).for_each(|n| assert_eq!(w.register(machine(n)), Ok(1)));
    w.ok(node_create(1, 1, 3, "viewer"));
    w
}

fn presence(n: u128, online: bool) -> Command {
    let transitions = vec![Transition { node: node(n), session: 1, online }];
    Command::Presence(PresenceCommand::Report {
        tenant: tenant(1),
        member: MemberId::FOUNDER,
        transitions,
    })
}

/// Returns true if the command wakes any streams.
fn wakes(w: &mut World, command: Command) -> bool {
    w.ok(command).iter().any(|event| scopes(&w.state, event).next().is_some())
}

#[test]
fn a_delta_is_sent_exactly_when_a_row_changes() {
    let (mut w, mut agent) = (world(), Agent::new(node(3)));
    let mut old = Agent { features: vec![GATEWAYS], ..Agent::new(node(3)) };
    assert_eq!([agent.sync(&w), old.sync(&w)], ["m", "m"]);
    let both = format!("{} {}", node(1), node(2));
    for (command, expected) in [
        (record(1, "wiki", "web"), Some("wiki.net.internal 1 0")),
        (presence(1, true), None),
        (edit(1, "", Some("text")), None),
        (edit(1, &both, None), Some("wiki.net.internal 2 1")),
        (presence(2, true), Some("wiki.net.internal 2 0")),
        (presence(1, false), Some("wiki.net.internal 2 1")),
        (domain(2, ".", "192.0.2.53"), Some("wiki.net.internal 2 1, . 0 0")),
        (delete(2), Some("wiki.net.internal 2 1")),
    ] {
        assert_eq!(wakes(&mut w, command), expected.is_some());
        let found = (!agent.sync(&w).is_empty()).then(|| agent.summary());
        assert_eq!(found.as_deref(), expected);
        assert_eq!(old.sync(&w), "");
    }
    w.ok(rename_cvlan("office"));
    w.ok(delete_node(2));
    assert_eq!([agent.sync(&w), agent.summary()], ["d", "wiki.office.internal 1 0"]);
    assert_eq!([old.sync(&w), old.summary()], ["d", ""]);
    // The old agent is upgraded, and keeps its checkpoint.
    (old.session, old.features) = (None, vec![GATEWAYS, NAMES, LEARNS]);
    assert_eq!([old.sync(&w), old.summary()], ["m".to_owned(), agent.summary()]);
}

#[test]
fn many_rows_are_split_and_evicted_tombstones_cause_a_full_map() {
    let (mut w, mut agent) = (world(), Agent::new(node(3)));
    agent.sync(&w);
    let create = |n| record(n, &format!("r{n}.{}.example", "a".repeat(60)), "web 2001:db8::1");
    (0..500).for_each(|n| drop(w.ok(create(n))));
    let mut newcomer = Agent::new(node(1));
    assert_eq!([agent.sync(&w), newcomer.sync(&w)], ["dd", "mm"]);
    assert_eq!((agent.rows.len(), &agent.rows), (500, &newcomer.rows));
    (1..500).for_each(|n| drop(w.ok(delete(n))));
    for _ in 0..NAME_TOMBSTONES_MAX {
        w.ok(create(1));
        w.ok(delete(1));
    }
    w.state = Rules::load(&crate::testing::saved(&w.state)).unwrap();
    assert_eq!((agent.sync(&w), agent.rows.len()), ("m".to_owned(), 1));
}

#[test]
fn an_exit_node_answers_dns_only_while_its_agent_has_the_feature() {
    let (mut w, mut agent) = (world(), Agent::new(node(3)));
    let mut old = Agent { features: vec![GATEWAYS], ..Agent::new(node(3)) };
    let report = |member, answers_dns| {
        let member = MemberId(member);
        Command::Presence(PresenceCommand::Dns {
            tenant: tenant(1),
            member,
            node: node(1),
            answers_dns,
        })
    };
    w.ok(presence(1, true));
    for (command, is_woken, expected) in [
        (report(1, true), false, 0),
        (route_via(1, "0.0.0.0/0"), true, 0),
        (report(2, true), false, 0),
        (report(1, true), true, 1),
        (report(1, true), false, 1),
        // The agent was rolled back.
        (report(1, false), true, 0),
    ] {
        assert_eq!(wakes(&mut w, command), is_woken);
        w.state = Rules::load(&crate::testing::saved(&w.state)).unwrap();
        let found = [&mut agent, &mut old].map(|agent| (agent.sync(&w), agent.dns_exits.len()).1);
        assert_eq!(found, [expected, 0]);
    }
}

/// Each agent syncs only when it is woken. Some of them reconnect, also across a restart of the controller.
#[test]
fn a_map_and_its_deltas_equal_the_full_map_in_soak() {
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { 12 } else { 4 };
    let (mut rows_seen, mut offline_seen) = (0, 0);
    for seed in 0..12 {
        if seed >= seeds_min && rows_seen > 1000 && offline_seen > 100 {
            break;
        }
        let (mut w, mut generator) = (world(), Generator::new(seed));
        for (kind, weight) in
            [("dns", 80), ("presence_report", 30), ("lifecycle", 20), ("tenant_create", 0)]
        {
            generator.set_weight(kind, weight);
        }
        let mut agents: BTreeMap<NodeId, Agent> = BTreeMap::new();
        for step in 0..250 {
            let (_, envelope) = generator.next(&w.state);
            let Ok(events) = w.when_meta(envelope.meta, envelope.command) else { continue };
            let woken: BTreeSet<_> =
                events.iter().flat_map(|event| scopes(&w.state, event)).collect();
            if step % 40 == 0 {
                check_invariants(&w.state).unwrap();
                w.state = Rules::load(&crate::testing::saved(&w.state)).unwrap();
                crate::state::snapshot::set_loaded_at(&mut w.state, Seq(w.seq));
                agents.values_mut().for_each(|agent| agent.session = None);
            }
            let nodes = w.state.nodes().filter(|node| node.status != Status::Disabled);
            let nodes: Vec<_> = nodes.take(6).collect();
            let absent =
                agents.values_mut().filter(|it| nodes.iter().all(|node| node.id != it.node));
            absent.for_each(|agent| agent.session = None);
            for node in nodes {
                let agent = agents.entry(node.id).or_insert_with(|| Agent::new(node.id));
                agent.session.take_if(|_| step % 7 == 0);
                if agent.session.is_none() || woken.contains(&(node.tenant, node.cvlan)) {
                    agent.sync(&w);
                }
                let mut newcomer = Agent::new(node.id);
                newcomer.sync(&w);
                assert_eq!(agent.rows, newcomer.rows, "seed {seed}, step {step}: {events:?}");
                assert!(node.status == Status::Active || agent.rows.is_empty());
                rows_seen += agent.rows.len();
                offline_seen += agent.rows.values().filter(|row| !row.offline.is_empty()).count();
            }
        }
    }
    assert!(rows_seen > 1000 && offline_seen > 100, "{rows_seen} rows, {offline_seen} offline");
}
