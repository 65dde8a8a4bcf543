//! Records presence and faults from this member's streams in the log, and expires the sessions of
//! members that have gone silent.
//!
//! ```text
//!  stream opens, ends ────────┐
//!  the log tells of a node ───┼─► unsettled ─► gathered ─► core's `due`, against the state ─► a command a tenant
//!  a look at all, every 30 s ─┘       ▲                                                         │
//!                                     └──────────── failed, or its outcome unknown ◄────────────┘
//!  who leads: sessions of a member that is silent for 60 s, or none any more ─► Expire
//! ```
//! Nothing blocks on it: streams open and sync even without a leader. Pending work is a set of
//! nodes, not a queue, so each node's changes coalesce into at most one transition.

use crate::base::problem::Problem;
use crate::service::App;
use crate::service::duplicate_identity::other_member;
use cvlan_core::fault::{FAULTY_NODES_MAX, IPV6_OFF, faults_due};
use cvlan_core::id::{MemberId, NodeId, TenantId};
use cvlan_core::presence::{PresenceCommand, TRANSITIONS_MAX, Transition, due};
use cvlan_core::rules::{HEALTH_LEVEL, LEVEL_8};
use cvlan_core::{Command, Meta, State};
use cvlan_proto::v1;
use cvlan_raft::{Head, Status};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A member's machines count as offline after it has been silent for this long.
pub const EXPIRY: Duration = Duration::from_secs(60);
/// Minimum time for batching changes. Under load, the delay is as long as the previous batch took.
const GATHER: Duration = Duration::from_millis(250);
/// Maximum batching delay, and maximum backoff after a failure.
const GATHER_MAX: Duration = Duration::from_secs(10);
/// Maximum number of nodes per round.
const ROUND: usize = 8 * TRANSITIONS_MAX;
/// Maximum number of commands in flight. They share log entries and syncs.
const REPORTS: usize = 64;
/// Interval for reconciling all streams and sessions of this member.
const SWEEP: Duration = Duration::from_secs(30);
/// Interval for checking the other members.
const TICK: Duration = Duration::from_secs(1);

/// Reconciles the log with this member's streams. Runs until dropped.
pub async fn report(app: Arc<App>) {
    let (mut swept, mut rest): (Option<Instant>, Duration) = (None, GATHER);
    loop {
        if swept.is_none_or(|at| at.elapsed() >= SWEEP) {
            // Sessions of an earlier run of this member have no stream.
            let head = app.log.head();
            app.streams.unsettled_put(
                app.streams.nodes().into_iter().chain(head.machine.online_at(app.member)),
            );
            swept = Some(Instant::now());
        }
        // A timeout triggers the next sweep.
        let _ = timeout(SWEEP, app.streams.unsettled.notified()).await;
        sleep(rest).await;
        let nodes = app.streams.unsettled_take(ROUND);
        let started = Instant::now();
        let left = settle(&app, &nodes).await;
        rest = match left.is_empty() {
            true => started.elapsed().clamp(GATHER, GATHER_MAX),
            false => (rest * 2).min(GATHER_MAX),
        };
        if !left.is_empty() {
            app.streams.unsettled_put(left);
        }
    }
}

/// Reports pending changes of these nodes. Returns the nodes whose report may have failed.
async fn settle(app: &App, nodes: &[NodeId]) -> Vec<NodeId> {
    let head = app.log.head();
    let mut all: BTreeMap<TenantId, Vec<Transition>> = BTreeMap::new();
    let mut faulty: BTreeMap<TenantId, Vec<v1::NodeFaults>> = BTreeMap::new();
    for node in nodes {
        if let Some((tenant, changed)) = faults_changed(app, &head, *node) {
            faulty.entry(tenant).or_default().push(changed);
        }
        let open = app.streams.session(*node);
        match due(&head.machine, app.member, *node, open) {
            Some((tenant, transition)) => all.entry(tenant).or_default().push(transition),
            None if open.is_some() && other_member(app, &head.machine, *node).is_some() => {
                app.streams.displace(*node);
            }
            None => told(app, &head.machine, *node),
        }
    }
    drop(head);
    let mut reports = Vec::with_capacity(all.len());
    for (tenant, all) in all {
        reports.extend(all.chunks(TRANSITIONS_MAX).map(|some| tell(app, tenant, some.to_vec())));
    }
    let mut left: Vec<NodeId> = stream::iter(reports).buffer_unordered(REPORTS).concat().await;
    let mut reports = Vec::with_capacity(faulty.len());
    for (tenant, all) in faulty {
        let some = all.chunks(FAULTY_NODES_MAX);
        reports.extend(some.map(|some| tell_faults(app, tenant, some.to_vec())));
    }
    left.extend(stream::iter(reports).buffer_unordered(REPORTS).concat().await);
    left
}

/// Returns the fault changes to record for a node now. A node whose faults flap is delayed.
fn faults_changed(
    app: &App,
    head: &Head<State>,
    node: NodeId,
) -> Option<(TenantId, v1::NodeFaults)> {
    if head.feature_level < HEALTH_LEVEL {
        return None;
    }
    let (mut said, pause) = app.streams.faults(node)?;
    // At a lower level the event could not notify the node's peers.
    said.retain(|fault| fault.code != IPV6_OFF || head.feature_level >= LEVEL_8);
    let changed = faults_due(&head.machine, app.member, node, &said)?;
    if pause.is_zero() {
        return Some(changed);
    }
    let streams = app.streams.clone();
    tokio::spawn(async move {
        sleep(pause).await;
        streams.unsettled_put([node]);
    });
    None
}

/// Reports faults in one command. Returns its nodes if it may have failed.
async fn tell_faults(app: &App, tenant: TenantId, nodes: Vec<v1::NodeFaults>) -> Vec<NodeId> {
    let told: Vec<NodeId> = nodes.iter().map(|node| NodeId::of(&node.node_id)).collect();
    let nodes = v1::PresenceFaultsChanged { nodes };
    let report = PresenceCommand::Faults { tenant, member: app.member, nodes };
    match app.command(Meta::default(), Command::Presence(report)).await {
        Ok(_) => {
            told.iter().for_each(|node| app.streams.faults_told(*node));
            Vec::new()
        }
        Err(problem) => {
            tracing::debug!(code = problem.code, detail = %problem.detail, "failed to report faults; will retry");
            told
        }
    }
}

/// Reports transitions in one command. Returns its nodes if it may have failed.
async fn tell(app: &App, tenant: TenantId, some: Vec<Transition>) -> Vec<NodeId> {
    let report = PresenceCommand::Report { tenant, member: app.member, transitions: some.clone() };
    match app.command(Meta::default(), Command::Presence(report)).await {
        Ok(_) => {
            some.iter().filter(|t| t.online).for_each(|t| app.streams.told(t.node, t.session));
            Vec::new()
        }
        Err(problem) => {
            tracing::debug!(code = problem.code, detail = %problem.detail, "failed to report presence; will retry");
            some.iter().map(|t| t.node).collect()
        }
    }
}

/// Marks a session as reported if the log has it: a command with an unknown outcome may have been
/// applied.
fn told(app: &App, state: &State, node: NodeId) {
    if let Some(has) = state.presence(node).filter(|p| p.online && p.member == app.member) {
        app.streams.told(node, has.session);
    }
}

/// On the leader, expires the sessions of silent or removed members. Runs until dropped.
pub async fn expire(app: Arc<App>, expiry: Duration) {
    let mut leads: Option<Instant> = None;
    loop {
        sleep(TICK).await;
        let status = app.log.status();
        if !status.writable {
            leads = None;
            continue;
        }
        let since = leads.get_or_insert_with(Instant::now).elapsed();
        let members = app.log.head().machine.online_members();
        for member in members.into_iter().filter(|id| *id != app.member) {
            let silent = silence(&status, member, since);
            if silent < expiry && app.log.head().machine.members.contains_key(&member) {
                continue;
            }
            tracing::info!(%member, ?silent, "marking the member's machines offline");
            if let Err(problem) = ended(&app, member).await {
                tracing::warn!(%member, code = problem.code, "failed to mark the member's machines offline");
            }
        }
    }
}

/// Time since the member was last seen, capped at the time since this member became the leader.
fn silence(status: &Status, member: MemberId, leads: Duration) -> Duration {
    let heard_ms = status.peers.iter().find(|p| p.id == member.0).and_then(|p| p.heard_ms);
    heard_ms.map_or(leads, |ms| leads.min(Duration::from_millis(ms)))
}

async fn ended(app: &App, member: MemberId) -> Result<(), Problem> {
    // Each command expires a bounded batch; stop when one expires nothing.
    loop {
        let answer = app
            .command(Meta::default(), Command::Presence(PresenceCommand::Expire { member }))
            .await?;
        if answer.events.is_empty() {
            return Ok(());
        }
    }
}
