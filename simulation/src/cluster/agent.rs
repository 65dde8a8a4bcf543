//! Simulated agents, each following one node's network map through any member. The server side of
//! the session comes from core, and the agent side from `cvlan-link`.
//!
//! ```text
//! asleep ─► an old copy restored? ─► a member ─► hello ─► maps, deltas ─► checked against the state they come from
//!    ▲                                                        │
//!    └── moves on at any time, or once the stream is quiet ◄──┘ then its map must equal a fresh full one
//! ```

use super::Cluster;
use super::machine::RunningMember;
use crate::runtime::{now_us, sleep_us};
use cvlan_core::generator::Rng;
use cvlan_core::id::{Checkpoint, CommandId, NodeId, Seq};
use cvlan_core::node::{NodeCommand, Status};
use cvlan_core::sync::network_map::node_view;
use cvlan_core::sync::{Output, Session, SharedOutput, View, own_features};
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, State};
use cvlan_link::sync::{Effect, Session as Client, Stored};
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use cvlan_raft::Head;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use uuid::Uuid;

/// Poll interval of an idle stream, µs.
const POLL_INTERVAL_US: u64 = 40_000;

/// The map that an agent stores.
#[derive(Clone, Debug, Default)]
pub(super) struct AgentMap {
    pub(super) node: NodeId,
    have: Option<Checkpoint>,
    /// The newest event whose revocations were applied ahead of the checkpoint.
    revoked_through: Option<Seq>,
    own: Option<v1::Self_>,
    peers: BTreeMap<String, v1::Peer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The process died, or the stream timed out.
    Cut,
    /// Nothing has changed for a while.
    Quiet,
    /// The node is not allowed to connect.
    Refused,
}

impl Stored for AgentMap {
    type Error = Infallible;

    fn own(&self) -> Result<Option<v1::Self_>, Infallible> {
        Ok(self.own.clone())
    }

    fn peer(&self, id: &Uuid) -> Result<Option<v1::Peer>, Infallible> {
        Ok(self.peers.get(&id.to_string()).cloned())
    }
}

impl AgentMap {
    /// Returns `None` if the session's delta edits data that the map lacks.
    fn apply_effect(&mut self, mut effect: Effect, client: &mut Client) -> Option<()> {
        client.complete(&mut effect, self).ok()?.then_some(())?;
        match effect {
            Effect::Replace { checkpoint, own, peers, .. } => {
                (self.have, self.own, self.revoked_through) = (Some(checkpoint), own, None);
                self.peers = peers.into_iter().map(|peer| (peer.node_id.clone(), peer)).collect();
            }
            Effect::Patch { checkpoint, own, upserts, removed, revoked_through, .. } => {
                self.have = Some(checkpoint);
                self.revoked_through = self.revoked_through.max(revoked_through.map(|it| it.seq));
                self.own = own.or(self.own.take());
                removed.iter().for_each(|id| drop(self.peers.remove(&id.to_string())));
                self.peers.extend(upserts.into_iter().map(|peer| (peer.node_id.clone(), peer)));
            }
            Effect::Advance(checkpoint) => self.have = Some(checkpoint),
            Effect::Redirect { .. } | Effect::Bye { .. } => {}
        }
        Some(())
    }
}

impl Cluster {
    /// Runs an agent until the faults have stopped, and returns its map.
    pub(super) async fn agent(self: Arc<Self>, agent: u64) -> Option<AgentMap> {
        let mut local = AgentMap::default();
        let mut old = AgentMap::default();
        while !self.is_calm() && !self.is_over() {
            sleep_us(self.draw(if self.one_in(3) { 15_000_000 } else { 500_000 })).await;
            if local.node.is_nil() {
                local = AgentMap { node: self.some_node()?, ..AgentMap::default() };
                old = local.clone();
            }
            // A machine restored from its backup, or cloned.
            match self.draw(8) {
                0 => local = old.clone(),
                1 => old = local.clone(),
                _ => {}
            }
            let Some(up) = self.random_member() else { continue };
            let duration_us = self.draw(8_000_000);
            let end = self.stream(agent, &up, &mut local, duration_us).await;
            self.count(|c| c.increment("streams"));
            if end == End::Refused && self.one_in(2) {
                local = AgentMap::default();
            }
        }
        Some(local)
    }

    fn some_node(&self) -> Option<NodeId> {
        let head = self.ledger.head()?;
        let nodes: BTreeSet<NodeId> = head.state.nodes().map(|node| node.id).collect();
        nodes
            .iter()
            .nth(self.draw(nodes.len() as u64) as usize)
            .copied()
            .or(Some(NodeId::default()))
    }

    /// Runs one stream until it is cut, rejected, or idle after its minimum duration.
    async fn stream(
        &self,
        agent: u64,
        up: &RunningMember,
        local: &mut AgentMap,
        duration_us: u64,
    ) -> End {
        let now_ms = || now_us() / 1000;
        let until = now_us() + duration_us;
        let _open = self.open_stream(up, local.node);
        let mut server = Session::new(local.node, now_ms());
        let mut client = Client::new(local.have);
        let endpoints =
            if self.one_in(3) { vec![format!("203.0.113.{agent}:51820")] } else { Vec::new() };
        let mut hello = client.hello(endpoints);
        if let Some(Frame::Hello(hello)) = &mut hello.frame {
            hello.features.extend(own_features(local.own.clone()));
        }
        // An agent's own frames are always valid.
        let _ = server.handle(now_ms(), hello);
        let (mut seen, mut idle_us) = (0, 0);
        while !self.is_over() {
            if up.process.is_dead() {
                return End::Cut;
            }
            let endpoints = server.endpoints_due(now_ms(), &up.member.head().state);
            if let Some(endpoints) = endpoints {
                self.endpoints(up, local.node, endpoints).await;
            }
            let head = up.member.head();
            let view = View { epoch: head.epoch, seq: head.seq, state: &head.state };
            let mut progressed = false;
            // A controller sends these only to a stream that has to wait for its turn.
            let is_queued = server.needs_turn(view) && self.one_in(2);
            let revocations = is_queued.then(|| server.revocations(view)).flatten();
            let mut ahead = revocations.map(Output::Send);
            while let Some(output) = ahead.take().or_else(|| {
                server.poll_shared(now_ms(), view, &up.peers).map(SharedOutput::decoded)
            }) {
                let frame = match output {
                    Output::Send(frame) if self.setup.lost_tombstone => without_tombstones(frame),
                    Output::Send(frame) => frame,
                    Output::Close(_) => return End::Refused,
                };
                progressed = true;
                self.check_frame(local.node, &head.state, &frame);
                // The connection may end between two parts.
                if self.one_in(40) {
                    return End::Cut;
                }
                match client.handle(frame) {
                    Ok(Some(effect)) => {
                        if local.apply_effect(effect, &mut client).is_none() {
                            let text =
                                format!("agent {agent} on s{}: edits of unknown data", up.at);
                            self.ledger.report_violation(text);
                        }
                        self.count(|c| c.increment("maps_and_deltas"));
                        let checkpoint =
                            local.have.map(|have| have.to_string()).unwrap_or_default();
                        let ack = SyncFrame { frame: Some(Frame::Ack(v1::Ack { checkpoint })) };
                        let _ = server.handle(now_ms(), ack);
                    }
                    Ok(None) => {}
                    Err(error) => self
                        .ledger
                        .report_violation(format!("agent {agent} on s{}: {error}", up.at)),
                }
            }
            idle_us = if progressed || head.seq.0 != seen { 0 } else { idle_us + POLL_INTERVAL_US };
            if now_us() > until {
                if idle_us > 2 * POLL_INTERVAL_US
                    && local.have.is_some_and(|have| have.seq <= head.seq)
                {
                    self.check_map(agent, up, local, &head);
                    return End::Quiet;
                }
                if now_us() > until + 2_000_000 {
                    return End::Cut;
                }
            }
            // A node that may no longer connect has no scope to be woken by, so always wake its
            // session to end it.
            let wake = node_view(&head.state, local.node).map_or(true, |here| {
                let scope = (here.tenant.record.id, here.cvlan.record.id);
                self.machines.get(up.at).is_some_and(|machine| machine.woken(scope) > seen)
            });
            if wake {
                server.wake();
            }
            seen = head.seq.0;
            sleep_us(POLL_INTERVAL_US).await;
        }
        End::Cut
    }

    /// Submits an agent's endpoints as a command from that node.
    async fn endpoints(&self, up: &RunningMember, node: NodeId, endpoints: Vec<String>) {
        let head = up.member.head();
        let Ok(here) = node_view(&head.state, node) else { return };
        let id = CommandId(Rng(self.draw(u64::MAX)).uuid());
        let meta = Meta { id, actor: Actor::Node(node, "agent".to_owned()), ..Meta::default() };
        let command = Command::Node(NodeCommand::Endpoints {
            tenant: here.tenant.record.id,
            id: node,
            endpoints,
        });
        // The agent reports its endpoints again when it reconnects.
        if self.write_once(up, CommandEnvelope { meta, command }).await {
            self.count(|c| c.increment("endpoints"));
        }
    }

    /// Checks that a node that may not connect gets no frame, and that all peers are in its own
    /// CVLAN.
    fn check_frame(&self, node: NodeId, state: &State, frame: &SyncFrame) {
        let peers = match &frame.frame {
            Some(Frame::Map(map)) => &map.peers,
            Some(Frame::Delta(delta)) => &delta.upserts,
            _ => return,
        };
        let Ok(here) = node_view(state, node) else {
            return self.ledger.report_violation(format!(
                "node {node} was sent a map although it may not connect"
            ));
        };
        let foreign_peer = peers.iter().find(|peer| {
            // A node that was deleted after the map was started is not a foreign peer.
            let id = NodeId::of(&peer.node_id);
            let other = state.node_find(id).filter(|(_, other)| other.status == Status::Active);
            other.is_some_and(|(tenant, other)| {
                (tenant.record.id, other.cvlan) != (here.tenant.record.id, here.node.cvlan)
            })
        });
        if let Some(foreign_peer) = foreign_peer {
            self.ledger.report_violation(format!(
                "node {node} was sent peer {}, which is in another network",
                foreign_peer.node_id
            ));
        }
    }

    /// The agent's map must equal a fresh full map of the same state. It may lack peers only if another
    /// member has sent it revocations that this one has not applied yet.
    fn check_map(&self, agent: u64, up: &RunningMember, local: &AgentMap, head: &Head<State>) {
        let Some(mut full_map) = self.full_map(local.node, head) else { return };
        if local.revoked_through > Some(head.seq) {
            full_map.peers.retain(|id, _| local.peers.contains_key(id));
        }
        self.count(|c| c.increment("maps_checked"));
        if (&full_map.own, &full_map.peers) != (&local.own, &local.peers) {
            self.ledger.report_violation(format!(
                "agent {agent} of node {} on s{} has {} peers at {:?}, a fresh map at event {} gives {}",
                local.node,
                up.at,
                local.peers.len(),
                local.have.map(|have| have.to_string()),
                head.seq,
                full_map.peers.len()
            ));
        }
    }

    fn full_map(&self, node: NodeId, head: &Head<State>) -> Option<AgentMap> {
        let mut full_map = AgentMap { node, ..AgentMap::default() };
        let (mut server, mut client) = (Session::new(node, 0), Client::new(None));
        server.handle(0, client.hello(Vec::new())).ok()?;
        let view = View { epoch: head.epoch, seq: head.seq, state: &head.state };
        while let Some(output) = server.poll(0, view) {
            let Output::Send(frame) = output else { return None };
            match client.handle(frame) {
                Ok(Some(effect)) => full_map.apply_effect(effect, &mut client)?,
                Ok(None) => {}
                Err(error) => {
                    self.ledger.report_violation(format!("a fresh map of node {node}: {error}"))
                }
            }
        }
        Some(full_map)
    }

    /// Checks that every agent converges through any member from its current map.
    pub(super) async fn agents_converge(&self, agents: Vec<AgentMap>) -> Result<(), String> {
        for (agent, mut local) in (0..).zip(agents) {
            for _ in 0..20 {
                let Some(up) = self.random_member() else { return Err("no member is up".into()) };
                match self.stream(agent, &up, &mut local, 200_000).await {
                    End::Cut => continue,
                    End::Refused if node_view(&up.member.head().state, local.node).is_ok() => {
                        return Err(format!(
                            "agent {agent} was rejected although its node may connect"
                        ));
                    }
                    End::Quiet | End::Refused => break,
                }
            }
        }
        Ok(())
    }
}

/// The injected bug.
fn without_tombstones(mut frame: SyncFrame) -> SyncFrame {
    if let Some(Frame::Delta(delta)) = &mut frame.frame {
        delta.removed.clear();
    }
    frame
}
