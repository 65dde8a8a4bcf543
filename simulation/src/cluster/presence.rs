//! Presence, as a controller reports it to the log: which nodes have a stream at which member.
//!
//! ```text
//! an agent: arrive ─► stay (one session) ─► leave      each member: due? ─► Report      the leader: Expire of removed members
//! ```
//! The simulation knows the ground truth. The log must never end a live session. Once the cluster
//! is quiet, a node is online exactly where it has a stream.

use super::machine::{CallOutcome, Machine, RunningMember};
use super::{CALL_TIMEOUT, Cluster};
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use cvlan_core::generator::Rng;
use cvlan_core::id::{CommandId, MemberId, NodeId, TenantId};
use cvlan_core::presence::{
    OpenStream, PresenceCommand, Transition, pending_transition, transitions,
};
use cvlan_core::sync::network_map::node_view;
use cvlan_core::{Command, CommandEnvelope, Meta, State};
use cvlan_proto::v1::Event;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Deadline for presence to be correct once all faults are healed, and how long it must then stay
/// correct, ms.
const SETTLE_MS: (u64, u64) = (10_000, 1_000);

/// The live sessions of all members.
pub(super) type Sessions = Arc<Mutex<BTreeSet<u64>>>;

/// A node's session at one member.
#[derive(Debug)]
pub(super) struct NodeSession {
    session: u64,
    reported: bool,
    streams: u64,
}

/// The streams of one process.
#[derive(Debug, Default)]
pub(super) struct NodeSessions {
    open: BTreeMap<NodeId, NodeSession>,
    /// Nodes that disconnected; used only by the injected bug.
    left: BTreeSet<NodeId>,
}

impl NodeSessions {
    /// Ends all sessions, because the process has exited.
    pub(super) fn end(&mut self, sessions: &Sessions) {
        let mut sessions = lock(sessions);
        for node_session in std::mem::take(self).open.into_values() {
            sessions.remove(&node_session.session);
        }
    }
}

/// An agent's stream.
pub(super) struct Stream {
    machine: Arc<Machine>,
    sessions: Sessions,
    node: NodeId,
    session: u64,
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut now = self.machine.state();
        // If the process has exited, the session has already ended.
        let Some(node_session) = now
            .node_sessions
            .open
            .get_mut(&self.node)
            .filter(|node_session| node_session.session == self.session)
        else {
            return;
        };
        node_session.streams -= 1;
        if node_session.streams == 0 {
            now.node_sessions.open.remove(&self.node);
            now.node_sessions.left.insert(self.node);
            lock(&self.sessions).remove(&self.session);
        }
    }
}

/// Returns a violation if the event ends a live session.
pub(super) fn ended_early(sessions: &Sessions, event: &Event) -> Option<String> {
    let sessions = lock(sessions);
    let mut ends = transitions(event)?.iter().filter(|t| !t.online);
    let early = ends.find(|t| sessions.contains(&t.session))?;
    Some(format!(
        "event {} ends session {:x} of node {}, which is still live",
        event.seq, early.session, early.node_id
    ))
}

impl Cluster {
    /// Opens a stream for this node. It shares the session of any stream that the node already has
    /// at this member.
    pub(super) fn open_stream(&self, up: &RunningMember, node: NodeId) -> Option<Stream> {
        let machine = self.machines.get(up.at)?.clone();
        let new_session = self.draw(u64::MAX);
        let session = {
            let mut now = machine.state();
            if up.process.is_dead() {
                return None;
            }
            let node_session = now.node_sessions.open.entry(node).or_insert(NodeSession {
                session: new_session,
                reported: false,
                streams: 0,
            });
            (node_session.reported, node_session.streams) = (false, node_session.streams + 1);
            lock(&self.sessions).insert(node_session.session);
            node_session.session
        };
        Some(Stream { machine, sessions: self.sessions.clone(), node, session })
    }

    /// Reports a member's streams for as long as its process lives.
    pub(super) async fn presence(self: Arc<Self>, up: RunningMember, member: MemberId) {
        while !self.is_over() && !up.process.is_dead() {
            sleep_us(100_000 + self.draw(300_000)).await;
            for report in self.presence_due(&up, member) {
                let meta =
                    Meta { id: CommandId(Rng(self.draw(u64::MAX)).uuid()), ..Meta::default() };
                // The member assigns the sequence number.
                let command = CommandEnvelope { meta, command: Command::Presence(report.clone()) };
                if self.write_once(&up, command).await {
                    self.count(|c| c.increment("presence"));
                    self.mark_reported(&up, &report);
                }
            }
        }
    }

    /// Sends a command once and returns true if it was applied. If the response is lost, the next
    /// report covers it.
    pub(super) async fn write_once(&self, up: &RunningMember, command: CommandEnvelope) -> bool {
        let (highest, sent) = (self.ledger.highest(), command.clone());
        let called = up.call(CALL_TIMEOUT, |member| async move { member.write(sent).await }).await;
        let CallOutcome::Done(Ok(response)) = called else { return false };
        self.ledger.done(&command, &response, highest);
        true
    }

    fn mark_reported(&self, up: &RunningMember, command: &PresenceCommand) {
        let (Some(machine), PresenceCommand::Report { transitions, .. }) =
            (self.machines.get(up.at), command)
        else {
            return;
        };
        let mut now = machine.state();
        for t in transitions.iter().filter(|t| t.online) {
            if let Some(node_session) = now
                .node_sessions
                .open
                .get_mut(&t.node)
                .filter(|node_session| node_session.session == t.session)
            {
                node_session.reported = true;
            }
        }
    }

    fn presence_due(&self, up: &RunningMember, member: MemberId) -> Vec<PresenceCommand> {
        let head = up.member.head();
        let (state, is_leader) = (&head.state, up.member.is_leader());
        let mut commands = Vec::new();
        if is_leader {
            let seated = |id: &MemberId| {
                self.machines.iter().any(|machine| machine.state().member == Some(id.0))
            };
            let departed = state.online_members().into_iter().filter(|id| !seated(id));
            commands.extend(departed.map(|member| PresenceCommand::Expire { member }));
        }
        let Some(machine) = self.machines.get(up.at) else { return commands };
        let mut now = machine.state();
        let mut all: BTreeMap<TenantId, Vec<Transition>> = BTreeMap::new();
        let nodes: BTreeSet<NodeId> =
            now.node_sessions.open.keys().copied().chain(state.online_at(member)).collect();
        for node in nodes {
            let node_session = now.node_sessions.open.get_mut(&node);
            let open = node_session.as_ref().map(|node_session| OpenStream {
                session: node_session.session,
                is_reported: node_session.reported,
            });
            match (pending_transition(state, member, node, open), node_session) {
                (Some((tenant, transition)), _) => all.entry(tenant).or_default().push(transition),
                // A command with an unknown outcome may have been applied.
                (None, Some(node_session)) => {
                    node_session.reported |=
                        state.presence(node).is_some_and(|p| p.member == member)
                }
                (None, None) => {}
            }
        }
        let report =
            |(tenant, transitions)| PresenceCommand::Report { tenant, member, transitions };
        commands.extend(all.into_iter().map(report));
        let left = std::mem::take(&mut now.node_sessions.left);
        if self.setup.two_sessions {
            commands.extend(left.into_iter().filter_map(|node| injected_bug(state, node)));
        }
        commands
    }

    /// Waits until the log has the true presence of every node.
    pub(super) async fn presence_settles(&self) -> Result<(), String> {
        let (within, stable_ms) = SETTLE_MS;
        let (until, mut correct_since) = (now_us() + within * 1000, None);
        loop {
            match self.presence_mismatch() {
                None => {
                    let since = *correct_since.get_or_insert_with(now_us);
                    if now_us() >= since + stable_ms * 1000 {
                        return Ok(());
                    }
                }
                Some(wrong) if now_us() > until => return Err(wrong),
                Some(_) => correct_since = None,
            }
            sleep_us(50_000).await;
        }
    }

    fn presence_mismatch(&self) -> Option<String> {
        let head = self.ledger.head()?;
        let mut open: BTreeMap<NodeId, BTreeSet<u64>> = BTreeMap::new();
        for machine in &self.machines {
            let now = machine.state();
            for node in now.node_sessions.open.keys() {
                open.entry(*node).or_default().extend(now.member);
            }
        }
        let wrong = head.state.nodes().map(|node| node.id).find(|node| {
            let logged = head.state.presence(*node).filter(|p| p.online).map(|p| p.member.0);
            let at = open.get(node);
            logged.map_or(at.is_some(), |member| !at.is_some_and(|at| at.contains(&member)))
        })?;
        Some(format!(
            "at event {} node {wrong} is {:?} in the log but has streams at {:?}",
            head.seq,
            head.state.presence(wrong),
            open.get(&wrong)
        ))
    }

    /// Connects, moves and disconnects nodes, waiting each time for the log to reflect it.
    pub(super) async fn check_presence_tracking(
        &self,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let open_stream = || {
            let is_allowed = |node: &&NodeId| {
                self.ledger.head().is_some_and(|head| node_view(&head.state, **node).is_ok())
            };
            let all = nodes
                .iter()
                .filter(is_allowed)
                .filter_map(|node| self.open_stream(&self.random_member()?, *node));
            all.collect::<Vec<Stream>>()
        };
        let first_streams = open_stream();
        self.count(|c| c.add("presence_checked", first_streams.len() as u64));
        self.presence_settles().await?;
        let second_streams = open_stream();
        sleep_us(self.draw(1_000_000)).await;
        drop(first_streams);
        self.presence_settles().await?;
        drop(second_streams);
        self.presence_settles().await
    }
}

/// The injected bug: a node that leaves one member also loses its session at another.
fn injected_bug(state: &State, node: NodeId) -> Option<PresenceCommand> {
    let tenant = state.node_tenant(node)?;
    let presence = state.presence(node).filter(|p| p.online)?;
    let transitions = vec![Transition { node, session: presence.session, online: false }];
    Some(PresenceCommand::Report { tenant, member: presence.member, transitions })
}
