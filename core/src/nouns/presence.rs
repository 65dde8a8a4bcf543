//! Presence: which nodes are connected, and to which cluster member. It is in the log, so all
//! members agree on it and it survives restarts. It is not configuration and does not change a
//! node's revision. Agents see it only in a subnet router failover, and in the targets of DNS records.
//!
//! ```text
//!  stream opens or closes ─► pending_transition ─► Report ─► PresenceChanged ─► the node's Presence
//!  cluster member silent or removed ─────────────► Expire ─┘
//! ```
//! `fault/mod.rs` covers the faults that connected nodes report.
//!
//! A session is one connection of a node to one cluster member. The newest `online` wins. `offline`
//! applies only to the node's current session, so a previous member cannot mark an agent offline
//! after it has moved.

use super::route::choice::record_peer_change;
use super::ssh_state::{self, SshRecord};
use crate::auth::access::require_same_vrouter;
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp};
use crate::fault::{self, Fault};
#[cfg(feature = "test-support")]
use crate::id::ABSENT;
use crate::id::{CvlanId, Key, MemberId, NodeId, TenantId, VRouterId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::noun::Noun;
use crate::nouns::device::presence;
use crate::rejection::Rejection;
#[cfg(feature = "test-support")]
use crate::rng::Rng;
#[cfg(feature = "test-support")]
use crate::state::Reached;
use crate::state::saved_row::{self, Rows, id, raw};
use crate::state::{DeviceLastSeen, State, TenantState};
use cvlan_proto::v1::{self, event::Body, presence_event::Kind, saved_row::Row};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use crate::state::Presence;

/// Maximum number of transitions per command.
pub const TRANSITIONS_MAX: usize = 512;

/// The start or end of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    pub node: NodeId,
    /// Unique: random, or counted from a random number.
    pub session: u64,
    /// True if the session starts.
    pub online: bool,
}

/// An open stream, as seen by the cluster member that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenStream {
    pub session: u64,
    /// The log has recorded this session once. From then on, a later claim by another cluster
    /// member wins.
    pub is_reported: bool,
}

/// Presence commands, issued by cluster members.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PresenceCommand {
    /// Reports a cluster member's session changes. Redundant and stale transitions are ignored.
    Report {
        tenant: TenantId,
        /// The reporting cluster member.
        member: MemberId,
        /// At most [`TRANSITIONS_MAX`].
        transitions: Vec<Transition>,
    },
    /// Ends the sessions of a lost cluster member, at most [`TRANSITIONS_MAX`] per command.
    Expire { member: MemberId },
    /// Reports the faults of a cluster member's nodes. Unchanged faults are ignored. Added in
    /// [`LEVEL_7`](crate::rules::HEALTH_LEVEL).
    Faults {
        tenant: TenantId,
        /// The reporting cluster member.
        member: MemberId,
        /// At most [`FAULTY_NODES_MAX`](crate::fault::FAULTY_NODES_MAX).
        #[serde(with = "crate::proto_serde")]
        nodes: v1::PresenceFaultsChanged,
    },
    /// Reports the plain devices that a gateway has seen. Unchanged devices are ignored. Added in
    /// [`LEVEL_7`](crate::rules::HEALTH_LEVEL).
    Devices {
        tenant: TenantId,
        /// The CVLAN of the gateway.
        cvlan: CvlanId,
        /// The gateway's active vrouter.
        vrouter: VRouterId,
        /// Only the first [`DEVICES_MAX`](crate::nouns::device::presence::DEVICES_MAX) are used.
        #[serde(with = "crate::proto_serde")]
        said: v1::DevicesHeardRequest,
    },
    /// Reports whether an exit node's agent answers DNS queries. Added in [`LEVEL_8`](crate::rules::LEVEL_8).
    Dns {
        tenant: TenantId,
        /// The reporting cluster member.
        member: MemberId,
        node: NodeId,
        answers_dns: bool,
    },
    /// Reports the SSH state of a cluster member's nodes. Added in [`LEVEL_11`](crate::rules::LEVEL_11).
    Ssh {
        tenant: TenantId,
        /// The reporting cluster member.
        member: MemberId,
        /// At most [`FAULTY_NODES_MAX`](crate::fault::FAULTY_NODES_MAX).
        #[serde(with = "crate::proto_serde")]
        nodes: v1::PresenceSshChanged,
    },
}

impl State {
    /// A node's last session; `None` if it has never connected.
    pub fn presence(&self, node: NodeId) -> Option<&Presence> {
        self.node_find(node)?.0.presence.get(&node)
    }

    /// The nodes connected to this cluster member, in id order.
    pub fn online_at(&self, member: MemberId) -> impl Iterator<Item = NodeId> + '_ {
        let all = self.online.range((member, NodeId::default())..);
        all.take_while(move |(at, _)| *at == member).map(|(_, node)| *node)
    }

    /// The cluster members that have connected nodes, in id order.
    pub fn online_members(&self) -> Vec<MemberId> {
        let mut found = Vec::new();
        let mut from = Some(0);
        while let Some(id) = from {
            let next = self
                .online
                .range((MemberId(id), NodeId::default())..)
                .next()
                .map(|(member, _)| *member);
            found.extend(next);
            from = next.and_then(|member| member.0.checked_add(1));
        }
        found
    }
}

/// The sessions that this event starts or ends; `None` if it is not a presence event.
pub fn transitions(event: &v1::Event) -> Option<&[v1::PresenceTransition]> {
    match &event.body {
        Some(Body::Presence(e)) => Some(match &e.kind {
            Some(Kind::Changed(changed)) => &changed.transitions,
            Some(
                Kind::FaultsChanged(_)
                | Kind::DevicesHeard(_)
                | Kind::DnsChanged(_)
                | Kind::SshChanged(_),
            )
            | None => &[],
        }),
        _ => None,
    }
}

/// The nodes whose faults this event changes.
pub fn fault_changes(event: &v1::Event) -> &[v1::NodeFaults] {
    match &event.body {
        Some(Body::Presence(v1::PresenceEvent { kind: Some(Kind::FaultsChanged(e)) })) => &e.nodes,
        _ => &[],
    }
}

/// The plain devices that this event marks online or offline.
pub fn devices(event: &v1::Event) -> &[v1::DeviceHeard] {
    match &event.body {
        Some(Body::Presence(v1::PresenceEvent { kind: Some(Kind::DevicesHeard(e)) })) => &e.devices,
        _ => &[],
    }
}

/// The transition that this cluster member must report for a node, with the node's tenant. Returns
/// `None` if the state already matches or another member is responsible. Calling it on every stream
/// or state change reconciles the two.
pub fn pending_transition(
    state: &State,
    member: MemberId,
    node: NodeId,
    open: Option<OpenStream>,
) -> Option<(TenantId, Transition)> {
    let tenant = state.node_tenant(node)?;
    let current = state.presence(node).filter(|p| p.online);
    let (session, online) = match (open, current) {
        (Some(open), Some(p)) if p.member == member => {
            (open.session != p.session).then_some((open.session, true))
        }
        // The node may have moved there, so only a session that was never reported overrides the
        // log.
        (Some(open), Some(_)) => (!open.is_reported).then_some((open.session, true)),
        (Some(open), None) => Some((open.session, true)),
        (None, Some(p)) if p.member == member => Some((p.session, false)),
        (None, Some(_) | None) => None,
    }?;
    Some((tenant, Transition { node, session, online }))
}

impl Noun for PresenceCommand {
    type Event = v1::PresenceEvent;
    type Row = v1::SavedPresence;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        if let Self::Devices { tenant, cvlan, vrouter, said: reported } = self {
            require_same_vrouter(meta, *vrouter)?;
            let tenant_state = state.tenants.get(tenant);
            let (gateway, now_ms) = ((*cvlan, *vrouter), ctx.present_ms());
            let changes = tenant_state.and_then(|tenant| {
                presence::device_changes(state, tenant, now_ms, gateway, &reported.devices)
            });
            return Ok(changes
                .map(|e| fact_of(*tenant, Kind::DevicesHeard(e)))
                .into_iter()
                .collect());
        }
        match meta.actor {
            Actor::System => {}
            Actor::User(..)
            | Actor::Node(..)
            | Actor::Token(_)
            | Actor::VRouter(..)
            | Actor::ApiKey(..) => {
                return Err(Rejection::forbidden(
                    "forbidden",
                    "only cluster members can report which nodes are connected to them",
                ));
            }
        }
        match self {
            Self::Report { tenant, member, transitions } => {
                if transitions.len() > TRANSITIONS_MAX {
                    return Err(Rejection::invalid(
                        "too_many_transitions",
                        format!(
                            "a controller reported {} nodes as online or offline at once, but the limit is {TRANSITIONS_MAX}; report this bug",
                            transitions.len()
                        ),
                    ));
                }
                let effective_transitions = state
                    .tenants
                    .get(tenant)
                    .map(|tenant| effective_transitions(tenant, *member, transitions));
                Ok(fact(*tenant, *member, effective_transitions.unwrap_or_default())
                    .into_iter()
                    .collect())
            }
            Self::Expire { member } => {
                let mut ends: BTreeMap<TenantId, Vec<Transition>> = BTreeMap::new();
                for node in state.online_at(*member).take(TRANSITIONS_MAX) {
                    if let (Some(tenant), Some(p)) = (state.node_tenant(node), state.presence(node))
                    {
                        ends.entry(tenant).or_default().push(Transition {
                            node,
                            session: p.session,
                            online: false,
                        });
                    }
                }
                Ok(ends
                    .into_iter()
                    .filter_map(|(tenant, ends)| fact(tenant, *member, ends))
                    .collect())
            }
            Self::Faults { tenant, member, nodes: reported } => {
                let tenant_state = state.tenants.get(tenant);
                let nodes = tenant_state
                    .map(|tenant| fault::reported(tenant, *member, &reported.nodes, ctx.level));
                let nodes = nodes.unwrap_or_default();
                let changed = (!nodes.is_empty()).then_some(v1::PresenceFaultsChanged { nodes });
                let kind = changed.map(Kind::FaultsChanged);
                Ok(kind.map(|kind| fact_of(*tenant, kind)).into_iter().collect())
            }
            Self::Dns { tenant, member, node, answers_dns } => {
                let tenant_state = state.tenants.get(tenant);
                let changed =
                    tenant_state.and_then(|it| it.dns_change_due(*member, *node, *answers_dns));
                Ok(changed.map(|e| fact_of(*tenant, Kind::DnsChanged(e))).into_iter().collect())
            }
            Self::Ssh { tenant, member, nodes } => {
                let kind =
                    state.tenants.get(tenant).and_then(|it| ssh_state::decide(it, *member, nodes));
                Ok(Vec::from_iter(kind.map(|kind| fact_of(*tenant, kind))))
            }
            // Reported by a vrouter and handled above.
            Self::Devices { .. } => Ok(Vec::new()),
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Report { member, .. } => (TrustedSender::Own(member.0), "presence.report"),
            Self::Expire { .. } => (TrustedSender::None, "presence.expire"),
            Self::Faults { member, .. } => (TrustedSender::Own(member.0), "presence.faults"),
            Self::Devices { .. } => (TrustedSender::VRouter, "presence.devices"),
            Self::Dns { member, .. } => (TrustedSender::Own(member.0), "presence.dns"),
            Self::Ssh { member, .. } => (TrustedSender::Own(member.0), "presence.ssh"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::PresenceEvent) {
        match &event.kind {
            Some(Kind::Changed(e)) => {
                for t in &e.transitions {
                    let (online, session, since_ms) = (t.online, t.session, stamp.time_ms);
                    let presence =
                        Presence { online, member: MemberId(e.member_id), session, since_ms };
                    insert(state, tenant, NodeId::of(&t.node_id), presence);
                }
            }
            Some(Kind::FaultsChanged(e)) => {
                let Some(tenant) = state.tenant_mut(tenant) else { return };
                for node in &e.nodes {
                    fault::insert(tenant, NodeId::of(&node.node_id), &node.faults);
                    if node.peer_changed() {
                        record_peer_change(tenant, NodeId::of(&node.node_id), stamp.seq);
                    }
                }
            }
            Some(Kind::DevicesHeard(e)) => presence::apply(state, tenant, e),
            Some(Kind::DnsChanged(e)) => {
                if let Some(tenant) = state.tenant_mut(tenant) {
                    super::dns_exit::apply(tenant, stamp.seq, e);
                }
            }
            Some(Kind::SshChanged(e)) => {
                if let Some(tenant) = state.tenant_mut(tenant) {
                    ssh_state::apply(tenant, stamp.seq, e);
                }
            }
            None => {}
        }
    }

    fn touched(_: TenantId, _: &v1::PresenceEvent) -> Vec<Key> {
        // Presence is in no view and no delta.
        Vec::new()
    }

    fn effects(_: EventOrigin, event: &v1::PresenceEvent) -> Effects {
        match &event.kind {
            Some(
                Kind::Changed(_)
                | Kind::FaultsChanged(_)
                | Kind::DevicesHeard(_)
                | Kind::DnsChanged(_)
                | Kind::SshChanged(_),
            )
            | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::PresenceEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        let rows_of = tenant.presence.iter().map(|(node, last)| {
            let faults = tenant.faults(*node).iter().map(Fault::to_proto).collect();
            let answers_dns = tenant.dns_exits.contains(node);
            let ssh = tenant.ssh_records.get(node).map(SshRecord::to_proto);
            v1::SavedPresence { faults, answers_dns, ssh, ..presence_row(*node, last) }
        });
        let devices = tenant.devices.iter().map(|(node, last)| v1::SavedPresence {
            node_id: raw(node.0),
            online: last.online,
            since_ms: last.last_seen_ms,
            ..v1::SavedPresence::default()
        });
        rows_of.chain(devices).for_each(|row| rows.put(Row::Presence(row)));
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedPresence) -> Result<(), Unreadable> {
        let (node, presence) = presence_of(&row)?;
        if presence.member == MemberId::default() {
            let last_seen = DeviceLastSeen { online: row.online, last_seen_ms: row.since_ms };
            saved_row::tenant(state, tenant)?.devices.insert(node, last_seen);
            return Ok(());
        }
        insert(state, tenant, node, presence);
        let tenant = saved_row::tenant(state, tenant)?;
        fault::insert(tenant, node, &row.faults);
        tenant.dns_exits.extend(row.answers_dns.then_some(node));
        ssh_state::insert(tenant, node, row.ssh.as_ref());
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, tenant: &TenantState) -> Option<Self> {
        // Rarely, because the other nouns have more cases to cover.
        if !rng.one_in(6) {
            return None;
        }
        if rng.one_in(3) {
            return device_random(rng, tenant);
        }
        // Do not contradict the reports of real cluster members.
        let simulated =
            tenant.presence.iter().filter(|(_, last)| last.online && last.member >= ABSENT);
        let (node, last) = rng.pick(simulated.collect::<Vec<_>>().iter()).copied()?;
        let networks = match rng.below(3) {
            0 => vec!["192.168.1.0/24".to_owned()],
            _ => Vec::new(),
        };
        let fault = v1::Fault { code: "tunnel_down".into(), networks, ..v1::Fault::default() };
        let faults = rng.one_in(2).then_some(fault).into_iter().collect();
        let nodes = vec![v1::NodeFaults { node_id: node.text(), faults, peer_changed: None }];
        let nodes = v1::PresenceFaultsChanged { nodes };
        Some(Self::Faults { tenant: state.node_tenant(*node)?, member: last.member, nodes })
    }

    #[cfg(feature = "test-support")]
    fn check(_: &State, tenant: &TenantState) -> Result<(), String> {
        if let Some(node) = tenant.devices.keys().find(|node| !tenant.nodes.contains_key(*node)) {
            return Err(format!("presence of device {node}, which does not exist"));
        }
        let is_known = |node: &NodeId| tenant.presence.contains_key(node);
        match tenant.faults.iter().find(|(node, all)| !is_known(node) || all.is_empty()) {
            Some((node, faults)) => Err(format!("faults of node {node}: {faults:?}")),
            None => Ok(()),
        }
    }
}

/// Generates a command that marks a device online or offline.
#[cfg(feature = "test-support")]
fn device_random(rng: &mut Rng, tenant_state: &TenantState) -> Option<PresenceCommand> {
    let devices =
        tenant_state.nodes.values().filter(|node| node.reached == Reached::ThroughGateway);
    let device = rng.pick(devices.collect::<Vec<_>>().iter()).copied()?;
    let (tenant, cvlan, node_id) = (tenant_state.record.id, device.cvlan, device.id.text());
    let vrouter = tenant_state.gateways.get(&cvlan)?.active()?;
    let (online, silent_s) = (rng.one_in(2), rng.below(600) as u32);
    let devices = vec![v1::DeviceNews { node_id, online, silent_s }];
    let reported = v1::DevicesHeardRequest { devices };
    Some(PresenceCommand::Devices { tenant, cvlan, vrouter, said: reported })
}

fn presence_row(node: NodeId, p: &Presence) -> v1::SavedPresence {
    v1::SavedPresence {
        node_id: raw(node.0),
        online: p.online,
        member_id: p.member.0,
        session: p.session,
        since_ms: p.since_ms,
        ..v1::SavedPresence::default()
    }
}

fn presence_of(r: &v1::SavedPresence) -> Result<(NodeId, Presence), Unreadable> {
    let (online, member) = (r.online, MemberId(r.member_id));
    Ok((
        NodeId(id(&r.node_id)?),
        Presence { online, member, session: r.session, since_ms: r.since_ms },
    ))
}

/// Keeps the transitions that change something, evaluating each after the previous ones.
fn effective_transitions(
    tenant: &TenantState,
    member: MemberId,
    transitions: &[Transition],
) -> Vec<Transition> {
    let mut now: BTreeMap<NodeId, Option<(MemberId, u64)>> = BTreeMap::new();
    let changes = |t: &&Transition| {
        let has = now.entry(t.node).or_insert_with(|| {
            tenant.presence.get(&t.node).filter(|p| p.online).map(|p| (p.member, p.session))
        });
        let own = *has == Some((member, t.session));
        let counts = tenant.nodes.contains_key(&t.node) && own != t.online;
        if counts {
            *has = t.online.then_some((member, t.session));
        }
        counts
    };
    transitions.iter().filter(changes).copied().collect()
}

fn fact(tenant: TenantId, member: MemberId, transitions: Vec<Transition>) -> Option<Fact> {
    if transitions.is_empty() {
        return None;
    }
    let transition = |t: Transition| v1::PresenceTransition {
        node_id: t.node.text(),
        session: t.session,
        online: t.online,
    };
    let transitions = transitions.into_iter().map(transition).collect();
    let changed = Kind::Changed(v1::PresenceChanged { member_id: member.0, transitions });
    Some(fact_of(tenant, changed))
}

fn fact_of(tenant: TenantId, kind: Kind) -> Fact {
    Fact { tenant, body: Body::Presence(v1::PresenceEvent { kind: Some(kind) }) }
}

/// Stores a node's last session and updates the derived indexes.
pub(crate) fn insert(state: &mut State, tenant: TenantId, node: NodeId, presence: Presence) {
    let Some(tenant) = state.tenant_mut(tenant).filter(|tenant| tenant.nodes.contains_key(&node))
    else {
        return;
    };
    if let Some(before) = tenant.presence.insert(node, presence).filter(|p| p.online) {
        state.online.remove(&(before.member, node));
    }
    if presence.online {
        state.online.insert((presence.member, node));
    }
}

/// Removes a deleted node's presence.
pub(crate) fn remove(state: &mut State, tenant: TenantId, node: NodeId) {
    let Some(tenant) = state.tenant_mut(tenant) else { return };
    tenant.faults.remove(&node);
    tenant.devices.remove(&node);
    tenant.dns_exits.remove(&node);
    tenant.ssh_records.remove(&node);
    let Some(last) = tenant.presence.remove(&node) else { return };
    state.online.remove(&(last.member, node));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::id::{CvlanId, Seq};
    use crate::machine::StateMachine as _;
    use crate::node::NodeCommand;
    use crate::rules::Rules;
    use crate::sync::network_map::scopes;
    use crate::testing::{World, given, machine, node, tenant, token, user};

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(7);

    fn transition(node: NodeId, session: u64, online: bool) -> Transition {
        Transition { node, session, online }
    }

    fn report(member: MemberId, transitions: &[Transition]) -> Command {
        Command::Presence(PresenceCommand::Report {
            tenant: tenant(1),
            member,
            transitions: transitions.to_vec(),
        })
    }

    /// Nodes 1 and 2 of tenant 1.
    fn two() -> World {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.register(machine(2)).unwrap();
        w
    }

    impl World {
        /// Returns the number of transitions in the event; 0 = no event.
        fn apply_report(&mut self, member: MemberId, these: &[Transition]) -> usize {
            match self.ok(report(member, these)).as_slice() {
                [] => 0,
                [event] => transitions(event).unwrap().len(),
                more => panic!("{more:?}"),
            }
        }

        fn at(&self, n: u128) -> Option<(MemberId, u64)> {
            self.state.presence(node(n)).filter(|p| p.online).map(|p| (p.member, p.session))
        }
    }

    #[test]
    fn only_the_current_session_can_mark_a_node_offline() {
        let mut w = two();
        // Columns: member, session, online; whether it changes anything; the node's resulting
        // session.
        for (member, session, online, changes, then) in [
            (A, 1, false, false, None),
            (A, 1, true, true, Some((A, 1))),
            (A, 1, true, false, Some((A, 1))),
            (B, 2, true, true, Some((B, 2))),
            // The node has left A, which notices late.
            (A, 1, false, false, Some((B, 2))),
            (A, 2, false, false, Some((B, 2))),
            (B, 3, true, true, Some((B, 3))),
            (B, 2, false, false, Some((B, 3))),
            (B, 3, false, true, None),
            (B, 3, false, false, None),
        ] {
            w.now_ms += 1_000;
            let (seq, now) = (w.seq, w.now_ms);
            assert_eq!(
                w.apply_report(member, &[transition(node(1), session, online)]),
                usize::from(changes),
                "{member} {session}"
            );
            assert_eq!(
                (w.at(1), w.seq - seq),
                (then, u64::from(changes)),
                "{member} {session} {online}"
            );
            assert!(!changes || w.state.presence(node(1)).unwrap().since_ms == now);
        }
        assert_eq!((w.state.online.len(), w.state.online_members()), (0, vec![]));
    }

    #[test]
    fn command_yields_one_event_with_only_the_changes() {
        let mut w = two();
        let both = [
            transition(node(1), 1, true),
            transition(node(2), 2, true),
            transition(node(9), 3, true),
            transition(node(1), 1, true),
        ];
        assert_eq!(
            w.apply_report(A, &both),
            2,
            "a node that is not there, and one that is online already, are left out"
        );
        assert_eq!(w.state.online_at(A).collect::<Vec<_>>(), [node(1), node(2)]);
        // Within one command, each transition is decided after the previous ones.
        assert_eq!(
            w.apply_report(
                B,
                &[
                    transition(node(1), 4, true),
                    transition(node(1), 4, false),
                    transition(node(1), 1, false)
                ]
            ),
            2
        );
        assert_eq!((w.at(1), w.at(2)), (None, Some((A, 2))));
        let many = vec![transition(node(1), 1, true); TRANSITIONS_MAX + 1];
        assert_eq!(w.code(report(A, &many)), "too_many_transitions");
        let elsewhere =
            PresenceCommand::Report { tenant: tenant(9), member: A, transitions: both.to_vec() };
        assert_eq!(w.ok(Command::Presence(elsewhere)).len(), 0);
        let others =
            PresenceCommand::Report { tenant: tenant(2), member: A, transitions: both.to_vec() };
        assert_eq!(w.ok(Command::Presence(others)).len(), 0, "another tenant's node");
    }

    #[test]
    fn only_a_lost_members_sessions_expire() {
        let mut w = two();
        w.apply_report(A, &[transition(node(1), 1, true)]);
        w.apply_report(B, &[transition(node(2), 2, true)]);
        assert_eq!(w.state.online_members(), [A, B]);
        let expire = |member| Command::Presence(PresenceCommand::Expire { member });
        assert_eq!(
            (w.ok(expire(B)).len(), w.ok(expire(B)).len(), w.ok(expire(MemberId(9))).len()),
            (1, 0, 0)
        );
        assert_eq!((w.at(1), w.at(2), w.state.online_members()), (Some((A, 1)), None, vec![A]));
    }

    #[test]
    fn presence_changes_no_revision_and_is_deleted_with_its_node() {
        let mut w = two();
        let before = w.state.tenants[&tenant(1)].nodes[&node(1)].clone();
        let slot = w.state.tenants[&tenant(1)].cvlans[&before.cvlan].clone();
        w.now_ms += 5_000;
        let events = w.ok(report(A, &[transition(node(1), 1, true)]));
        let tenant_state = &w.state.tenants[&tenant(1)];
        assert_eq!(*tenant_state.nodes[&node(1)], *before);
        assert!(!tenant_state.cvlans[&CvlanId(before.cvlan.0)].scope.any_after(Seq(w.seq - 1)));
        assert_eq!(tenant_state.cvlans[&before.cvlan].scope, slot.scope);
        assert_eq!(scopes(&w.state, &events[0]).next(), None);
        assert_eq!(Rules::touched(&events[0]), []);

        let delete = || Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(1) });
        w.ok(delete());
        assert_eq!((w.state.presence(node(1)), w.state.online.len()), (None, 0));
        assert_eq!(w.apply_report(A, &[transition(node(1), 1, false)]), 0);
    }

    #[test]
    fn only_cluster_members_can_report_presence() {
        for actor in [
            Actor::User(user(1), String::new()),
            Actor::Node(node(1), String::new()),
            Actor::Token(token(1)),
        ] {
            let mut w = two();
            for command in [
                report(A, &[transition(node(1), 1, true)]),
                Command::Presence(PresenceCommand::Expire { member: A }),
            ] {
                assert_eq!(w.when(actor.clone(), command).unwrap_err().code, "forbidden");
            }
        }
    }

    #[test]
    fn pending_transitions_of_a_member() {
        let open = |session, notified| Some(OpenStream { session, is_reported: notified });
        let (on, off) = (|session| Some((session, true)), |session| Some((session, false)));
        // Columns: the state's session, the stream open at A, and what A reports.
        for (has, open, report) in [
            (None, None, None),
            (None, open(1, false), on(1)),
            // Expired by mistake.
            (None, open(1, true), on(1)),
            (Some((A, 1)), open(1, false), None),
            (Some((A, 1)), open(2, true), on(2)),
            (Some((A, 1)), None, off(1)),
            // The node arrives from B, and later moves back there.
            (Some((B, 1)), open(2, false), on(2)),
            (Some((B, 1)), open(2, true), None),
            (Some((B, 1)), None, None),
        ] {
            let mut w = two();
            if let Some((member, session)) = has {
                w.apply_report(member, &[transition(node(1), session, true)]);
            }
            let pending_transition = pending_transition(&w.state, A, node(1), open);
            assert_eq!(
                pending_transition,
                report.map(|(session, online)| (tenant(1), transition(node(1), session, online))),
                "{has:?} {open:?}"
            );
        }
        assert_eq!(
            pending_transition(&two().state, A, node(9), open(1, false)),
            None,
            "no such node"
        );
    }
}
