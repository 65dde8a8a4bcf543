//! Presence: which nodes are connected, and to which member. In the log, so that every member says
//! the same and it outlives them; no configuration, so that no node's revision knows of it. Agents
//! are told of it only where it makes another machine the router of a network: see `route.rs`.
//!
//! ```text
//!  stream opens, ends ─► due(state, member, node, open) ─► Report ─► PresenceChanged ─► the node's Presence
//!  member silent, or none any more ──────────────────────► Expire ─┘
//! ```
//! `fault.rs` has what connected nodes say of their packets.
//!
//! A session is one stay of a node at one member. The newest `online` counts; `offline` counts only
//! for the session that the node has: an agent that moved on is not sent away by the member that it
//! left.

use super::route_choice::file_change;
use crate::device_presence;
use crate::event::{Fact, Stamp};
use crate::fault::{self, Fault};
use crate::forward_policy::TrustedSender;
use crate::generator::ABSENT;
use crate::id::{CvlanId, Key, MemberId, NodeId, TenantId, VRouterId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::noun::Noun;
use crate::nouns::vrouter::itself;
use crate::rejection::Rejection;
use crate::rng::Rng;
use crate::saved_row::{self, Rows, id, raw};
use crate::state::{DeviceHeard, Reached, State, TenantState};
use cvlan_proto::v1::{self, event::Body, presence_event::Kind, saved_row::Row};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use crate::state::Presence;

/// Transitions of one command.
pub const TRANSITIONS_MAX: usize = 512;

/// A session that begins or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// Whose.
    pub node: NodeId,
    /// Unique: random, or counted from a random number.
    pub session: u64,
    /// It begins.
    pub online: bool,
}

/// A stream that is open, as the member that has it knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    /// Its session.
    pub session: u64,
    /// The log took it once: who is said to have the node since then has it.
    pub told: bool,
}

/// Commands about presence; members' own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PresenceCommand {
    /// What a member's streams say; what is so already, or no longer counts, is left out.
    Report {
        /// Whose nodes.
        tenant: TenantId,
        /// Who says so.
        member: MemberId,
        /// At most [`TRANSITIONS_MAX`].
        transitions: Vec<Transition>,
    },
    /// A member is gone: its sessions end, [`TRANSITIONS_MAX`] a command.
    Expire {
        /// Which.
        member: MemberId,
    },
    /// What keeps packets of a member's nodes from passing; what the state says already is left out. Known
    /// since [`HEALTH_LEVEL`](crate::rules::HEALTH_LEVEL).
    Faults {
        /// Whose nodes.
        tenant: TenantId,
        /// Who says so.
        member: MemberId,
        /// At most [`FAULTY_NODES_MAX`](crate::fault::FAULTY_NODES_MAX).
        #[serde(with = "crate::proto_serde")]
        nodes: v1::PresenceFaultsChanged,
    },
    /// Which plain devices a gateway hears; what the state says already is left out. Known since
    /// [`HEALTH_LEVEL`](crate::rules::HEALTH_LEVEL).
    Devices {
        /// Whose.
        tenant: TenantId,
        /// The CVLAN of the gateway.
        cvlan: CvlanId,
        /// The vrouter that plays the gateway.
        vrouter: VRouterId,
        /// At most [`DEVICES_MAX`](crate::device_presence::DEVICES_MAX) count.
        #[serde(with = "crate::proto_serde")]
        said: v1::DevicesHeardRequest,
    },
}

impl State {
    /// A node's last session; `None` where it never had one.
    pub fn presence(&self, node: NodeId) -> Option<&Presence> {
        self.node_find(node)?.0.presence.get(&node)
    }

    /// Nodes that are connected to this member, by id.
    pub fn online_at(&self, member: MemberId) -> impl Iterator<Item = NodeId> + '_ {
        let all = self.online.range((member, NodeId::default())..);
        all.take_while(move |(at, _)| *at == member).map(|(_, node)| *node)
    }

    /// Members that nodes are connected to, by id.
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

/// The sessions that began and ended with this event; `None` where it is of something else.
pub fn transitions(event: &v1::Event) -> Option<&[v1::PresenceTransition]> {
    match &event.body {
        Some(Body::Presence(e)) => Some(match &e.kind {
            Some(Kind::Changed(changed)) => &changed.transitions,
            Some(Kind::FaultsChanged(_) | Kind::DevicesHeard(_)) | None => &[],
        }),
        _ => None,
    }
}

/// The nodes whose faults are others after this event.
pub fn faulty(event: &v1::Event) -> &[v1::NodeFaults] {
    match &event.body {
        Some(Body::Presence(v1::PresenceEvent { kind: Some(Kind::FaultsChanged(e)) })) => &e.nodes,
        _ => &[],
    }
}

/// The plain devices that came or went with this event.
pub fn devices(event: &v1::Event) -> &[v1::DeviceHeard] {
    match &event.body {
        Some(Body::Presence(v1::PresenceEvent { kind: Some(Kind::DevicesHeard(e)) })) => &e.devices,
        _ => &[],
    }
}

/// What this member is to tell of a node, and whose the node is; `None` where the state says it, or
/// where it is another member's to say. Asked again whenever a stream or the state changes, it
/// brings both together.
pub fn due(
    state: &State,
    member: MemberId,
    node: NodeId,
    open: Option<Open>,
) -> Option<(TenantId, Transition)> {
    let tenant = state.node_tenant(node)?;
    let known = state.presence(node).filter(|p| p.online);
    let (session, online) = match (open, known) {
        (Some(open), Some(p)) if p.member == member => {
            (open.session != p.session).then_some((open.session, true))
        }
        // It may have moved there: only who has not been heard yet contradicts.
        (Some(open), Some(_)) => (!open.told).then_some((open.session, true)),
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
        if let Self::Devices { tenant, cvlan, vrouter, said } = self {
            itself(meta, *vrouter)?;
            let home = state.tenants.get(tenant);
            let (place, now_ms) = ((*cvlan, *vrouter), ctx.present_ms());
            let heard = home.and_then(|home| {
                device_presence::devices_heard(state, home, now_ms, place, &said.devices)
            });
            return Ok(heard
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
                    "only members say who is connected to them",
                ));
            }
        }
        match self {
            Self::Report { tenant, member, transitions } => {
                if transitions.len() > TRANSITIONS_MAX {
                    return Err(Rejection::invalid(
                        "too_many_transitions",
                        format!(
                            "{} transitions, of at most {TRANSITIONS_MAX} a command",
                            transitions.len()
                        ),
                    ));
                }
                let counted =
                    state.tenants.get(tenant).map(|home| counted(home, *member, transitions));
                Ok(fact(*tenant, *member, counted.unwrap_or_default()).into_iter().collect())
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
            Self::Faults { tenant, member, nodes: said } => {
                let home = state.tenants.get(tenant);
                let nodes = home.map(|home| fault::reported(home, *member, &said.nodes, ctx.level));
                let nodes = nodes.unwrap_or_default();
                let changed = (!nodes.is_empty()).then_some(v1::PresenceFaultsChanged { nodes });
                let kind = changed.map(Kind::FaultsChanged);
                Ok(kind.map(|kind| fact_of(*tenant, kind)).into_iter().collect())
            }
            // A vrouter says it, see above.
            Self::Devices { .. } => Ok(Vec::new()),
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Report { member, .. } => (TrustedSender::Own(member.0), "presence.report"),
            Self::Expire { .. } => (TrustedSender::None, "presence.expire"),
            Self::Faults { member, .. } => (TrustedSender::Own(member.0), "presence.faults"),
            Self::Devices { .. } => (TrustedSender::VRouter, "presence.devices"),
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
                let Some(home) = state.tenant_mut(tenant) else { return };
                for node in &e.nodes {
                    fault::insert(home, NodeId::of(&node.node_id), &node.faults);
                    if node.peer_changed() {
                        file_change(home, NodeId::of(&node.node_id), stamp.seq);
                    }
                }
            }
            Some(Kind::DevicesHeard(e)) => device_presence::apply(state, tenant, e),
            None => {}
        }
    }

    fn touched(_: TenantId, _: &v1::PresenceEvent) -> Vec<Key> {
        // No view and no delta has it.
        Vec::new()
    }

    fn verb(event: &v1::PresenceEvent) -> &'static str {
        match &event.kind {
            Some(Kind::Changed(_)) => "changed",
            Some(Kind::FaultsChanged(_)) => "faults_changed",
            Some(Kind::DevicesHeard(_)) => "devices_heard",
            None => "",
        }
    }

    fn redact(_: &mut v1::PresenceEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        let rows_of = tenant.presence.iter().map(|(node, last)| {
            let faults = tenant.faults(*node).iter().map(Fault::to_proto).collect();
            v1::SavedPresence { faults, ..presence_row(*node, last) }
        });
        let devices = tenant.devices.iter().map(|(node, last)| v1::SavedPresence {
            node_id: raw(node.0),
            online: last.online,
            since_ms: last.heard_ms,
            ..v1::SavedPresence::default()
        });
        rows_of.chain(devices).for_each(|row| rows.put(Row::Presence(row)));
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedPresence) -> Result<(), Unreadable> {
        let (node, presence) = presence_of(&row)?;
        if presence.member == MemberId::default() {
            let heard = DeviceHeard { online: row.online, heard_ms: row.since_ms };
            saved_row::tenant(state, tenant)?.devices.insert(node, heard);
            return Ok(());
        }
        insert(state, tenant, node, presence);
        fault::insert(saved_row::tenant(state, tenant)?, node, &row.faults);
        Ok(())
    }

    fn random(rng: &mut Rng, state: &State, home: &TenantState) -> Option<Self> {
        // Rarely: the other nouns have more to try.
        if !rng.one_in(6) {
            return None;
        }
        if rng.one_in(3) {
            return device_random(rng, home);
        }
        // What real members say is not contradicted.
        let told = home.presence.iter().filter(|(_, last)| last.online && last.member >= ABSENT);
        let (node, last) = rng.pick(told.collect::<Vec<_>>().iter()).copied()?;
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

    fn check(_: &State, home: &TenantState) -> Result<(), String> {
        if let Some(node) = home.devices.keys().find(|node| !home.nodes.contains_key(*node)) {
            return Err(format!("a gateway hears device {node}, which is not there"));
        }
        let is_known = |node: &NodeId| home.presence.contains_key(node);
        match home.faults.iter().find(|(node, all)| !is_known(node) || all.is_empty()) {
            Some((node, faults)) => Err(format!("faults of node {node}: {faults:?}")),
            None => Ok(()),
        }
    }
}

/// A device comes or goes.
fn device_random(rng: &mut Rng, home: &TenantState) -> Option<PresenceCommand> {
    let devices = home.nodes.values().filter(|node| node.reached == Reached::ThroughGateway);
    let device = rng.pick(devices.collect::<Vec<_>>().iter()).copied()?;
    let (tenant, cvlan, node_id) = (home.record.id, device.cvlan, device.id.text());
    let vrouter = home.gateways.get(&cvlan)?.active()?;
    let (online, silent_s) = (rng.one_in(2), rng.below(600) as u32);
    let devices = vec![v1::DeviceNews { node_id, online, silent_s }];
    let said = v1::DevicesHeardRequest { devices };
    Some(PresenceCommand::Devices { tenant, cvlan, vrouter, said })
}

fn presence_row(node: NodeId, p: &Presence) -> v1::SavedPresence {
    v1::SavedPresence {
        node_id: raw(node.0),
        online: p.online,
        member_id: p.member.0,
        session: p.session,
        since_ms: p.since_ms,
        faults: Vec::new(),
    }
}

fn presence_of(r: &v1::SavedPresence) -> Result<(NodeId, Presence), Unreadable> {
    let (online, member) = (r.online, MemberId(r.member_id));
    Ok((
        NodeId(id(&r.node_id)?),
        Presence { online, member, session: r.session, since_ms: r.since_ms },
    ))
}

/// Those that change something, each against what those before it made.
fn counted(home: &TenantState, member: MemberId, transitions: &[Transition]) -> Vec<Transition> {
    let mut now: BTreeMap<NodeId, Option<(MemberId, u64)>> = BTreeMap::new();
    let changes = |t: &&Transition| {
        let has = now.entry(t.node).or_insert_with(|| {
            home.presence.get(&t.node).filter(|p| p.online).map(|p| (p.member, p.session))
        });
        let own = *has == Some((member, t.session));
        let counts = home.nodes.contains_key(&t.node) && own != t.online;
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

/// Puts a node's last session, and what is derived from it, into the state.
pub(crate) fn insert(state: &mut State, tenant: TenantId, node: NodeId, presence: Presence) {
    let Some(home) = state.tenant_mut(tenant).filter(|home| home.nodes.contains_key(&node)) else {
        return;
    };
    if let Some(before) = home.presence.insert(node, presence).filter(|p| p.online) {
        state.online.remove(&(before.member, node));
    }
    if presence.online {
        state.online.insert((presence.member, node));
    }
}

/// It goes with its node.
pub(crate) fn remove(state: &mut State, tenant: TenantId, node: NodeId) {
    let Some(home) = state.tenant_mut(tenant) else { return };
    home.faults.remove(&node);
    home.devices.remove(&node);
    let Some(last) = home.presence.remove(&node) else { return };
    state.online.remove(&(last.member, node));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::id::{CvlanId, Seq};
    use crate::machine::Machine as _;
    use crate::network_map::scopes;
    use crate::node::NodeCommand;
    use crate::rules::Rules;
    use crate::testing::{World, given, machine, node, tenant, token, user};

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(7);

    fn say(node: NodeId, session: u64, online: bool) -> Transition {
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
        /// How many transitions the event has; 0 = no event.
        fn said(&mut self, member: MemberId, these: &[Transition]) -> usize {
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
    fn only_the_session_that_a_node_has_can_end_it() {
        let mut w = two();
        // member, session, online; does it change anything, where the node is then
        for (member, session, online, changes, then) in [
            (A, 1, false, false, None),
            (A, 1, true, true, Some((A, 1))),
            (A, 1, true, false, Some((A, 1))),
            (B, 2, true, true, Some((B, 2))),
            // It has left A, which sees that late.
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
                w.said(member, &[say(node(1), session, online)]),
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
    fn a_command_has_one_event_with_what_changes() {
        let mut w = two();
        let both = [
            say(node(1), 1, true),
            say(node(2), 2, true),
            say(node(9), 3, true),
            say(node(1), 1, true),
        ];
        assert_eq!(
            w.said(A, &both),
            2,
            "a node that is not there, and one that is online already, are left out"
        );
        assert_eq!(w.state.online_at(A).collect::<Vec<_>>(), [node(1), node(2)]);
        // In one command each is decided after those before it.
        assert_eq!(
            w.said(B, &[say(node(1), 4, true), say(node(1), 4, false), say(node(1), 1, false)]),
            2
        );
        assert_eq!((w.at(1), w.at(2)), (None, Some((A, 2))));
        let many = vec![say(node(1), 1, true); TRANSITIONS_MAX + 1];
        assert_eq!(w.code(report(A, &many)), "too_many_transitions");
        let elsewhere =
            PresenceCommand::Report { tenant: tenant(9), member: A, transitions: both.to_vec() };
        assert_eq!(w.ok(Command::Presence(elsewhere)).len(), 0);
        let others =
            PresenceCommand::Report { tenant: tenant(2), member: A, transitions: both.to_vec() };
        assert_eq!(w.ok(Command::Presence(others)).len(), 0, "another tenant's node");
    }

    #[test]
    fn a_lost_members_sessions_end_and_no_other() {
        let mut w = two();
        w.said(A, &[say(node(1), 1, true)]);
        w.said(B, &[say(node(2), 2, true)]);
        assert_eq!(w.state.online_members(), [A, B]);
        let expire = |member| Command::Presence(PresenceCommand::Expire { member });
        assert_eq!(
            (w.ok(expire(B)).len(), w.ok(expire(B)).len(), w.ok(expire(MemberId(9))).len()),
            (1, 0, 0)
        );
        assert_eq!((w.at(1), w.at(2), w.state.online_members()), (Some((A, 1)), None, vec![A]));
    }

    #[test]
    fn presence_is_no_configuration_and_goes_with_its_node() {
        let mut w = two();
        let before = w.state.tenants[&tenant(1)].nodes[&node(1)].clone();
        let place = w.state.tenants[&tenant(1)].cvlans[&before.cvlan].clone();
        w.now_ms += 5_000;
        let events = w.ok(report(A, &[say(node(1), 1, true)]));
        let home = &w.state.tenants[&tenant(1)];
        assert_eq!(*home.nodes[&node(1)], *before);
        assert!(!home.cvlans[&CvlanId(before.cvlan.0)].scope.any_after(Seq(w.seq - 1)));
        assert_eq!(home.cvlans[&before.cvlan].scope, place.scope);
        assert_eq!(scopes(&w.state, &events[0]).next(), None);
        assert_eq!(Rules::touched(&events[0]), []);

        let delete = || Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(1) });
        w.ok(delete());
        assert_eq!((w.state.presence(node(1)), w.state.online.len()), (None, 0));
        assert_eq!(w.said(A, &[say(node(1), 1, false)]), 0);
    }

    #[test]
    fn nobody_from_outside_says_who_is_there() {
        for actor in [
            Actor::User(user(1), String::new()),
            Actor::Node(node(1), String::new()),
            Actor::Token(token(1)),
        ] {
            let mut w = two();
            for command in [
                report(A, &[say(node(1), 1, true)]),
                Command::Presence(PresenceCommand::Expire { member: A }),
            ] {
                assert_eq!(w.when(actor.clone(), command).unwrap_err().code, "forbidden");
            }
        }
    }

    #[test]
    fn what_a_member_is_to_tell() {
        let open = |session, told| Some(Open { session, told });
        let (on, off) = (|session| Some((session, true)), |session| Some((session, false)));
        // What the state has, what is open at A, what A says.
        for (has, open, says) in [
            (None, None, None),
            (None, open(1, false), on(1)),
            // Expired by mistake.
            (None, open(1, true), on(1)),
            (Some((A, 1)), open(1, false), None),
            (Some((A, 1)), open(2, true), on(2)),
            (Some((A, 1)), None, off(1)),
            // It comes from B; later it has gone there.
            (Some((B, 1)), open(2, false), on(2)),
            (Some((B, 1)), open(2, true), None),
            (Some((B, 1)), None, None),
        ] {
            let mut w = two();
            if let Some((member, session)) = has {
                w.said(member, &[say(node(1), session, true)]);
            }
            let due = due(&w.state, A, node(1), open);
            assert_eq!(
                due,
                says.map(|(session, online)| (tenant(1), say(node(1), session, online))),
                "{has:?} {open:?}"
            );
        }
        assert_eq!(due(&two().state, A, node(9), open(1, false)), None, "no such node");
    }
}
