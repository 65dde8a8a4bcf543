//! Rollouts: staged updates of a tenant's machines. `nouns/rollout/plan.rs` decides each move; this file turns the moves into
//! events. A step's transitions and its update requests are one command, so a failover never repeats a request.

pub(crate) mod plan;

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, LEVEL_11, Stamp, check_revision, timestamp, timestamp_ms};
use crate::fault::USER_DOWN;
use crate::id::{ApiKeyId, Key, NodeId, RolloutId, Seq, TenantId, UserId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::noun::Noun;
use crate::nouns::node::change::version_check;
use crate::nouns::node::node_unknown;
use crate::nouns::route::choice::is_online;
use crate::rejection::Rejection;
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::saved_row::{self, Rows, corrupt, id, raw};
use crate::state::{State, Status, TenantState};
use cvlan_proto::v1::{self, Event, event::Body, node_event, rollout_event::Kind, saved_row::Row};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

pub use crate::nouns::rollout::plan::{Observation, Plan, STEP_TIMEOUT_MS};
pub use crate::state::rollout::{
    NodeProgress, Reason, Rollout, RolloutState, Transition, UpdateState,
};

pub const ROLLOUT_NODES_MAX: usize = 10_000;
/// A new rollout evicts the tenant's oldest one beyond this number.
pub const ROLLOUTS_RETAINED_MAX: usize = 20;
pub const MAX_FAILURES_DEFAULT: u32 = 1;
const STEP_SIZE_MAX: u32 = 2_500;
const TRANSITIONS_PER_EVENT_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RolloutCommand {
    Create {
        tenant: TenantId,
        id: RolloutId,
        nodes: Vec<NodeId>,
        /// Has a version, and no nodes.
        #[serde(with = "crate::proto_serde")]
        request: v1::RolloutCreateRequest,
    },
    Cancel {
        tenant: TenantId,
        id: RolloutId,
    },
    /// Makes the next move of the tenant's running rollout, if one is due.
    Advance {
        tenant: TenantId,
        /// How long the proposer has been the leader.
        leading_ms: u64,
    },
}

pub fn rollout_unknown() -> Rejection {
    Rejection::not_found(
        "rollout_not_found",
        "rollout not found in this tenant; `cvlanctl rollout list` shows the rollouts",
    )
}

pub fn check_node_count(count: usize) -> Result<(), Rejection> {
    if (1..=ROLLOUT_NODES_MAX).contains(&count) {
        return Ok(());
    }
    let detail = format!("{count} nodes; a rollout takes 1 to {ROLLOUT_NODES_MAX}");
    Err(Rejection::invalid("nodes_count", detail))
}

impl TenantState {
    pub fn rollout(&self, id: RolloutId) -> Option<&Rollout> {
        self.rollouts.iter().find(|rollout| rollout.id == id).map(Arc::as_ref)
    }

    /// Only the newest rollout can be running.
    pub fn running_rollout(&self) -> Option<&Rollout> {
        self.rollouts.last().filter(|last| last.state == RolloutState::Running).map(Arc::as_ref)
    }

    /// The next move of the running rollout. A new leader waits for a full timeout before it times a step out, because
    /// agents could neither receive requests nor report results while the cluster had no leader.
    pub fn plan_rollout(&self, now_ms: u64, leading_ms: u64) -> Plan {
        let Some(rollout) = self.running_rollout() else { return Plan::Wait };
        let is_overdue = now_ms >= rollout.deadline_ms && leading_ms >= STEP_TIMEOUT_MS;
        rollout.plan(|node| observe(self, node), is_overdue)
    }
}

fn observe(tenant: &TenantState, id: NodeId) -> Option<Observation> {
    let node = tenant.nodes.get(&id)?;
    // A node without a version is skipped. Apps are upgraded by their own vendor.
    let [.., version] = if node.runs_agent() { node.about() } else { [""; 3] };
    let faults: Vec<_> = tenant.faults(id).iter().map(|fault| fault.to_proto()).collect();
    // The health check of an update needs the tunnel.
    let is_up = is_online(tenant, id) && faults.iter().all(|fault| fault.code != USER_DOWN);
    Some(Observation::new(version, is_up, node.status == Status::Disabled, &faults))
}

impl Rollout {
    /// The API's view without the nodes.
    pub fn summary(&self, state: &State, tenant: TenantId) -> v1::Rollout {
        let count = |state| self.count(state) as u32;
        let has_author = state.users.contains_key(&UserId::of(&self.author.id))
            || state.api_keys.get(ApiKeyId::of(&self.author.id)).is_some();
        v1::Rollout {
            id: self.id.text(),
            tenant_id: tenant.text(),
            version: self.version.to_string(),
            state: self.state.as_str().to_owned(),
            step_size: self.step_size,
            max_failures: self.max_failures,
            retry_failed: self.retry_failed,
            counts: Some(v1::RolloutCounts {
                pending: count(UpdateState::Pending),
                updating: count(UpdateState::Updating),
                updated: count(UpdateState::Updated),
                failed: count(UpdateState::Failed),
                skipped: count(UpdateState::Skipped),
            }),
            nodes: Vec::new(),
            created_by: (!self.author.id.is_empty())
                .then(|| v1::Maker { deleted: !has_author, ..self.author.clone() }),
            created_at: Some(timestamp(self.created_ms)),
            updated_at: Some(timestamp(self.updated_ms)),
            finished_at: (self.state != RolloutState::Running).then(|| timestamp(self.updated_ms)),
            revision: self.revision.0,
        }
    }

    pub fn to_proto(&self, state: &State, tenant: &TenantState) -> v1::Rollout {
        let name = |id| tenant.nodes.get(&id).map(|node| node.name.to_string());
        v1::Rollout { nodes: self.nodes_to_proto(name), ..self.summary(state, tenant.record.id) }
    }

    pub fn nodes_to_proto(&self, name: impl Fn(NodeId) -> Option<String>) -> Vec<v1::RolloutNode> {
        let to_proto = |(id, node): (NodeId, &NodeProgress)| v1::RolloutNode {
            node_id: id.text(),
            name: name(id).unwrap_or_default(),
            state: node.state.as_str().to_owned(),
            reason: node.reason.map_or("", Reason::as_str).to_owned(),
            detail: if node.state == UpdateState::Failed { &*node.detail } else { "" }.to_owned(),
            changed_at: Some(timestamp(node.changed_ms)),
        };
        self.in_order().into_iter().map(to_proto).collect()
    }
}

fn body(kind: Kind) -> Body {
    Body::Rollout(v1::RolloutEvent { kind: Some(kind) })
}

fn finished(rollout: &Rollout, state: RolloutState) -> Body {
    let (rollout_id, state) = (rollout.id.text(), state.as_str().to_owned());
    body(Kind::Finished(v1::RolloutFinished { rollout_id, state }))
}

/// The events of some transitions, then the changes of desired versions. `deadline_ms` starts a step.
fn progressed(
    tenant: &TenantState,
    ctx: &Context,
    rollout: &Rollout,
    transitions: &[Transition],
    deadline_ms: Option<u64>,
) -> Vec<Body> {
    // An older cluster member would drop the unknown reason, and compute a different state.
    let to_proto = |transition: &Transition| {
        let reason = transition.reason.filter(|it| *it != Reason::Locked || ctx.level >= LEVEL_11);
        Transition { reason, ..transition.clone() }.to_proto()
    };
    let events = transitions.chunks(TRANSITIONS_PER_EVENT_MAX).map(|chunk| {
        body(Kind::Progressed(v1::RolloutProgressed {
            rollout_id: rollout.id.text(),
            nodes: chunk.iter().map(to_proto).collect(),
            deadline: deadline_ms.map(timestamp),
        }))
    });
    let requests = transitions.iter().filter_map(|transition| {
        let desired = tenant.nodes.get(&transition.node)?.details.upgrade();
        // A request that this rollout did not make stays, unless the node already runs the target version.
        let is_ours = rollout.nodes.get(&transition.node).map(|node| node.state)
            == Some(UpdateState::Updating);
        let may_withdraw = is_ours || transition.reason == Some(Reason::UpToDate);
        let version = match transition.state {
            UpdateState::Updating if !is_ours => &*rollout.version,
            _ if transition.withdraws_request() && may_withdraw && desired.is_some() => "",
            _ => return None,
        };
        let kind = Some(node_event::Kind::Updated(v1::NodeUpdated {
            node_id: transition.node.text(),
            upgrade_to: Some(version.to_owned()),
            ..v1::NodeUpdated::default()
        }));
        Some(Body::Node(v1::NodeEvent { kind }))
    });
    events.chain(requests).collect()
}

fn create(
    tenant: &TenantState,
    ctx: &Context,
    id: RolloutId,
    nodes: &[NodeId],
    request: &v1::RolloutCreateRequest,
) -> Result<Vec<Body>, Rejection> {
    check_node_count(nodes.len())?;
    version_check(&request.version)?;
    if request.version.is_empty() {
        return Err(Rejection::invalid("version_invalid", "a rollout needs a target version"));
    }
    if request.step_size > STEP_SIZE_MAX {
        let detail = format!(
            "step size {} is too large; use 1 to {STEP_SIZE_MAX}, or 0 for the default steps",
            request.step_size
        );
        return Err(Rejection::invalid("step_size_invalid", detail));
    }
    if let Some(Rollout { id, version, .. }) = tenant.running_rollout() {
        let detail =
            format!("rollout {id} to {version} is still running; wait for it or cancel it first");
        return Err(Rejection::conflict("rollout_running", detail));
    }
    if tenant.rollout(id).is_some() {
        return Err(Rejection::conflict("rollout_exists", "a rollout with this id exists"));
    }
    let created = v1::RolloutCreated {
        rollout_id: id.text(),
        version: request.version.clone(),
        step_size: request.step_size,
        max_failures: request.max_failures.unwrap_or(MAX_FAILURES_DEFAULT),
        retry_failed: request.retry_failed,
    };
    let rollout = Rollout::new(&created);
    let (mut seen, mut transitions) = (BTreeSet::new(), Vec::new());
    for node in nodes.iter().filter(|node| seen.insert(**node)) {
        let observed = observe(tenant, *node).ok_or_else(node_unknown)?;
        transitions.push(rollout.admit(*node, &observed, request.downgrade));
    }
    let deadline_ms = Some(ctx.present_ms() + STEP_TIMEOUT_MS);
    let mut bodies = vec![body(Kind::Created(created))];
    bodies.extend(progressed(tenant, ctx, &rollout, &transitions, deadline_ms));
    Ok(bodies)
}

fn cancel(
    tenant: &TenantState,
    ctx: &Context,
    meta: &Meta,
    id: RolloutId,
) -> Result<Vec<Body>, Rejection> {
    let rollout = tenant.rollout(id).ok_or_else(rollout_unknown)?;
    check_revision(meta, rollout.revision)?;
    if rollout.state != RolloutState::Running {
        let state = rollout.state.as_str();
        let detail = format!("rollout {id} is not running; its state is {state}");
        return Err(Rejection::conflict("rollout_finished", detail));
    }
    let results = rollout.plan_cancellation(|node| observe(tenant, node));
    let mut bodies = progressed(tenant, ctx, rollout, &results, None);
    bodies.push(finished(rollout, RolloutState::Cancelled));
    Ok(bodies)
}

fn advance(tenant: &TenantState, ctx: &Context, leading_ms: u64) -> Vec<Body> {
    let Some(rollout) = tenant.running_rollout() else { return Vec::new() };
    let now_ms = ctx.present_ms();
    match tenant.plan_rollout(now_ms, leading_ms) {
        Plan::Wait => Vec::new(),
        Plan::Record(results) => progressed(tenant, ctx, rollout, &results, None),
        Plan::Step(step) => progressed(tenant, ctx, rollout, &step, Some(now_ms + STEP_TIMEOUT_MS)),
        Plan::Finish(state) => vec![finished(rollout, state)],
    }
}

/// Every rollout event is about the tenant's newest rollout.
fn newest_mut(state: &mut State, tenant: TenantId) -> Option<&mut Rollout> {
    state.tenant_mut(tenant)?.rollouts.last_mut().map(Arc::make_mut)
}

/// Marks a node whose desired version an administrator has changed. The version alone does not show this: a node that
/// briefly ran the target version and rolled back has no desired version either, and must count as a failure.
fn mark_overridden(state: &mut State, tenant: TenantId, event: &v1::NodeUpdated) -> Option<()> {
    let (version, id) = (event.upgrade_to.as_deref()?, NodeId::of(&event.node_id));
    let rollout = state.tenants.get(&tenant)?.running_rollout()?;
    let is_overridden = match rollout.nodes.get(&id)?.state {
        UpdateState::Pending => true,
        UpdateState::Updating => version != &*rollout.version,
        UpdateState::Updated | UpdateState::Failed | UpdateState::Skipped => return None,
    };
    newest_mut(state, tenant)?.nodes.get_mut(&id)?.is_overridden = is_overridden;
    Some(())
}

impl Noun for RolloutCommand {
    type Event = v1::RolloutEvent;
    type Row = v1::SavedRollout;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let (Self::Create { tenant: tenant_id, .. }
        | Self::Cancel { tenant: tenant_id, .. }
        | Self::Advance { tenant: tenant_id, .. }) = self;
        permit(state, &meta.actor, Permission::NetworkWrite, *tenant_id)?;
        let tenant = state.tenants.get(tenant_id).ok_or_else(tenant_unknown)?;
        let bodies = match self {
            Self::Create { id, nodes, request, .. } => create(tenant, ctx, *id, nodes, request)?,
            Self::Cancel { id, .. } => cancel(tenant, ctx, meta, *id)?,
            Self::Advance { .. } if meta.actor != Actor::System => {
                return Err(Rejection::forbidden(
                    "forbidden",
                    "only the leader advances a rollout",
                ));
            }
            Self::Advance { leading_ms, .. } => advance(tenant, ctx, *leading_ms),
        };
        Ok(bodies.into_iter().map(|body| Fact { tenant: *tenant_id, body }).collect())
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } => (TrustedSender::User, "rollout.create"),
            Self::Cancel { .. } => (TrustedSender::User, "rollout.cancel"),
            Self::Advance { .. } => (TrustedSender::None, "rollout.advance"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::RolloutEvent) {
        if let (Some(Kind::Created(e)), Some(tenant)) = (&event.kind, state.tenant_mut(tenant)) {
            if tenant.rollouts.len() >= ROLLOUTS_RETAINED_MAX {
                tenant.rollouts.remove(0);
            }
            let rollout = Rollout { created_ms: stamp.time_ms, ..Rollout::new(e) };
            tenant.rollouts.push(Arc::new(rollout));
        }
        let Some(rollout) = newest_mut(state, tenant) else { return };
        (rollout.updated_ms, rollout.revision) = (stamp.time_ms, stamp.seq);
        match &event.kind {
            Some(Kind::Progressed(e)) => {
                rollout.deadline_ms = e.deadline.as_ref().map_or(rollout.deadline_ms, timestamp_ms);
                for transition in e.nodes.iter().filter_map(Transition::from_proto) {
                    rollout.record(&transition, stamp.time_ms);
                }
            }
            Some(Kind::Finished(e)) => {
                rollout.state = RolloutState::parse(&e.state).unwrap_or(RolloutState::Failed);
            }
            Some(Kind::Created(_)) | None => {}
        }
    }

    fn follow(state: &mut State, tenant: TenantId, event: &Event) {
        match &event.body {
            Some(Body::Rollout(v1::RolloutEvent { kind: Some(Kind::Created(_)) })) => {
                if let (Some(rollout), Some(v1::Actor { kind, id, name })) =
                    (newest_mut(state, tenant), event.actor.clone())
                {
                    rollout.author = v1::Maker { id, name, deleted: false, kind };
                }
            }
            Some(Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Updated(e)) })) => {
                mark_overridden(state, tenant, e);
            }
            _ => {}
        }
    }

    fn touched(tenant: TenantId, event: &v1::RolloutEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Created(e)) => &e.rollout_id,
            Some(Kind::Progressed(e)) => &e.rollout_id,
            Some(Kind::Finished(e)) => &e.rollout_id,
            None => return Vec::new(),
        };
        vec![Key::Rollout(tenant, RolloutId::of(id))]
    }

    fn effects(_: EventOrigin, event: &v1::RolloutEvent) -> Effects {
        match &event.kind {
            Some(Kind::Created(_) | Kind::Progressed(_) | Kind::Finished(_)) | None => {
                Effects::NONE
                    .without_rollback("a rollback cannot undo a rollout or its cancellation")
            }
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::RolloutEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        tenant.rollouts.iter().for_each(|rollout| rows.put(Row::Rollout(to_row(rollout))));
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedRollout) -> Result<(), Unreadable> {
        saved_row::tenant(state, tenant)?.rollouts.push(Arc::new(from_row(row)?));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, _: &State, tenant: &TenantState) -> Option<Self> {
        if !rng.one_in(6) {
            return None;
        }
        let (running, nodes) = (tenant.running_rollout(), &tenant.nodes);
        let tenant = tenant.record.id;
        Some(match running {
            Some(rollout) if rng.one_in(3) => Self::Cancel { tenant, id: rollout.id },
            Some(_) => Self::Advance { tenant, leading_ms: rng.below(2 * STEP_TIMEOUT_MS) },
            None => Self::Create {
                tenant,
                id: RolloutId(rng.uuid()),
                nodes: nodes.keys().take(4).copied().collect(),
                request: v1::RolloutCreateRequest { version: "2".into(), ..Default::default() },
            },
        })
    }

    #[cfg(feature = "test-support")]
    fn check(_: &State, tenant: &TenantState) -> Result<(), String> {
        let mut older = tenant.rollouts.iter().rev().skip(1);
        match older.find(|rollout| rollout.state == RolloutState::Running) {
            Some(rollout) => Err(format!("rollout {} runs beside a newer one", rollout.id)),
            None => Ok(()),
        }
    }
}

fn to_row(rollout: &Rollout) -> v1::SavedRollout {
    let node_row = |(id, node): (NodeId, &NodeProgress)| v1::SavedRolloutNode {
        node_id: raw(id.0),
        state: node.state.as_str().to_owned(),
        reason: node.reason.map_or("", Reason::as_str).to_owned(),
        detail: node.detail.to_string(),
        overridden: node.is_overridden,
        changed_ms: node.changed_ms,
    };
    v1::SavedRollout {
        id: raw(rollout.id.0),
        version: rollout.version.to_string(),
        state: rollout.state.as_str().to_owned(),
        step_size: rollout.step_size,
        max_failures: rollout.max_failures,
        retry_failed: rollout.retry_failed,
        nodes: rollout.in_order().into_iter().map(node_row).collect(),
        deadline_ms: rollout.deadline_ms,
        author: Some(rollout.author.clone()),
        created_ms: rollout.created_ms,
        updated_ms: rollout.updated_ms,
        revision: rollout.revision.0,
    }
}

fn from_row(row: v1::SavedRollout) -> Result<Rollout, Unreadable> {
    let unknown = |state: &str| corrupt(format!("rollout state {state:?}"));
    let nodes = row.nodes.into_iter().enumerate().map(|(position, node)| {
        let progress = NodeProgress {
            position,
            state: UpdateState::parse(&node.state).ok_or_else(|| unknown(&node.state))?,
            reason: Reason::parse(&node.reason),
            detail: node.detail.into(),
            is_overridden: node.overridden,
            changed_ms: node.changed_ms,
        };
        Ok((NodeId(id(&node.node_id)?), progress))
    });
    Ok(Rollout {
        id: RolloutId(id(&row.id)?),
        version: row.version.into(),
        state: RolloutState::parse(&row.state).ok_or_else(|| unknown(&row.state))?,
        step_size: row.step_size,
        max_failures: row.max_failures,
        retry_failed: row.retry_failed,
        nodes: nodes.collect::<Result<_, Unreadable>>()?,
        deadline_ms: row.deadline_ms,
        author: row.author.unwrap_or_default(),
        created_ms: row.created_ms,
        updated_ms: row.updated_ms,
        revision: Seq(row.revision),
    })
}

#[cfg(test)]
mod tests;
