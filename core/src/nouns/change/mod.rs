//! Commands about whole changes: a change set that is applied atomically, and a change that awaits confirmation.

mod dependency;
pub(crate) mod pending;
#[cfg(test)]
mod tests;

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::event::{Fact, Stamp, timestamp_ms};
use crate::id::{Key, Seq, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::noun::Noun;
use crate::nouns::Command;
use crate::nouns::group::GroupCommand;
use crate::nouns::node::NodeCommand;
use crate::nouns::policy::PolicyCommand;
use crate::rejection::Rejection;
use crate::rng::Rng;
use crate::settings::{OnConflict, Scratch, diff, execute};
use crate::state::saved_row::{self, Rows};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self, change_event::Kind, event::Body, saved_row::Row};
use pending::{Resolution, expire_change, fact, resolve_change, scratch_context, start_timer};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::state::pending_change::{CONFIRM_WITHIN_MAX_S, PendingChange};
pub use pending::{
    PENDING_CHANGES_MAX, PENDING_ITEMS_MAX, changes_of, check_confirm_within,
    pending_change_unknown, rollback_impossible, states_after_rollback,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ChangeCommand {
    /// Applies all items or none. Only a controller builds the set, never a client: an item can restore a machine's identity.
    Apply {
        tenant: TenantId,
        origin: Origin,
        #[serde(with = "crate::proto_serde")]
        set: v1::ChangeSet,
    },
    /// Runs a user's command, and rolls it back unless it is confirmed within this many seconds.
    Pending { within_s: u64, command: Box<Command> },
    /// Makes a pending change permanent.
    Confirm { tenant: TenantId, id: u64 },
    /// Rolls a pending change back before its deadline.
    Rollback { tenant: TenantId, id: u64 },
    /// Issued by the leader: rolls back one change, if any is due.
    Expire { tenant: TenantId },
}

/// Where a change set comes from. The command's first event records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A settings document.
    Apply,
    /// The revert of the command that begins with this event.
    RevertCommand(Seq),
    /// A revert to the state after this event.
    RevertTo(Seq),
}

impl Origin {
    fn to_event(self, resources: u32) -> Kind {
        let reverted = v1::ChangeReverted { resources, ..Default::default() };
        match self {
            Self::Apply => Kind::Applied(v1::ChangeApplied { resources }),
            Self::RevertCommand(seq) => {
                Kind::Reverted(v1::ChangeReverted { reverted_seq: seq.0, ..reverted })
            }
            Self::RevertTo(seq) => Kind::Reverted(v1::ChangeReverted { to_seq: seq.0, ..reverted }),
        }
    }
}

impl Noun for ChangeCommand {
    type Event = v1::ChangeEvent;
    type Row = v1::SavedChange;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        match self {
            Self::Apply { tenant, origin, set } => {
                permit(state, &meta.actor, Permission::NetworkWrite, *tenant)?;
                state.tenants.get(tenant).ok_or_else(tenant_unknown)?;
                if set.items.is_empty() {
                    return Ok(Vec::new());
                }
                let mut scratch = Scratch::new(state, ctx, meta);
                scratch.record(vec![fact(*tenant, origin.to_event(set.items.len() as u32))]);
                execute(&mut scratch, *tenant, &set.items, OnConflict::Reject)?;
                Ok(scratch.into_facts())
            }
            Self::Pending { within_s, command } => {
                start_timer(state, ctx, meta, command, *within_s)
            }
            Self::Confirm { tenant, id } => {
                resolve_change(state, ctx, meta, (*tenant, *id), Resolution::Confirm)
            }
            Self::Rollback { tenant, id } => {
                resolve_change(state, ctx, meta, (*tenant, *id), Resolution::Rollback)
            }
            Self::Expire { tenant } => Ok(expire_change(state, ctx, *tenant)),
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Apply { set, .. } => set.items.len().max(1),
            Self::Pending { command, .. } => command.weight() + 1,
            Self::Confirm { .. } | Self::Rollback { .. } | Self::Expire { .. } => 2,
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Apply { .. } => (TrustedSender::User, "change.apply"),
            Self::Pending { command, .. } => match command.forward_policy().0 {
                TrustedSender::User
                | TrustedSender::UserOrLocalAdmin
                | TrustedSender::MachineOrUser => (TrustedSender::User, "change.pending"),
                _ => (TrustedSender::None, "change.pending"),
            },
            Self::Confirm { .. } => (TrustedSender::User, "change.confirm"),
            Self::Rollback { .. } => (TrustedSender::User, "change.rollback"),
            Self::Expire { .. } => (TrustedSender::None, "change.expire"),
        }
    }

    fn apply(state: &mut State, _: Stamp, tenant: TenantId, event: &v1::ChangeEvent) {
        let id = match &event.kind {
            Some(Kind::Confirmed(e)) => e.change_id,
            Some(Kind::RolledBack(e)) => e.change_id,
            Some(Kind::Applied(_) | Kind::Reverted(_) | Kind::Pending(_)) | None => return,
        };
        if let Some(tenant) = state.tenant_mut(tenant) {
            tenant.pending_changes.retain(|change| change.id != id);
        }
    }

    /// Folds `ChangePending`, which needs the actor and the reason in its envelope.
    fn follow(state: &mut State, tenant: TenantId, event: &v1::Event) {
        if let Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::Pending(e)) })) = &event.body
            && let Some(tenant) = state.tenant_mut(tenant)
        {
            let change = PendingChange {
                id: e.change_id,
                created_ms: event.time.as_ref().map(timestamp_ms).unwrap_or_default(),
                confirm_by_ms: e.confirm_by.as_ref().map(timestamp_ms).unwrap_or_default(),
                actor: event.actor.clone(),
                reason: event.reason.clone(),
                rollback: e.rollback.clone(),
            };
            add_or_join(&mut tenant.pending_changes, change);
        }
    }

    fn touched(tenant: TenantId, _: &v1::ChangeEvent) -> Vec<Key> {
        vec![Key::Tenant(tenant)]
    }

    fn redact(_: &mut v1::ChangeEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        tenant.pending_changes.iter().for_each(|change| rows.put(Row::Change(change.to_row())));
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedChange) -> Result<(), Unreadable> {
        let change = Arc::new(PendingChange::from_row(row));
        saved_row::tenant(state, tenant)?.pending_changes.push(change);
        Ok(())
    }

    fn random(rng: &mut Rng, state: &State, current: &TenantState) -> Option<Self> {
        let tenant = current.record.id;
        let id = rng.pick(current.pending_changes.iter()).map(|change| change.id);
        Some(match (rng.below(8), id) {
            (0 | 1, Some(id)) => Self::Confirm { tenant, id },
            (2, Some(id)) => Self::Rollback { tenant, id },
            (3 | 4, Some(_)) => Self::Expire { tenant },
            (5, _) => {
                let command = match rng.one_in(3) {
                    true => Command::Change(random_change_set(rng, state, current)?),
                    false => random_edit(rng, state, current)?,
                };
                Self::Pending { within_s: 1 + rng.below(600), command: Box::new(command) }
            }
            (6, _) => random_change_set(rng, state, current)?,
            _ => return None,
        })
    }

    fn check(_: &State, tenant: &TenantState) -> Result<(), String> {
        let changes = &tenant.pending_changes;
        let with_rules = changes.iter().filter(|change| change.has_rules()).count();
        let is_valid = changes.len() <= PENDING_CHANGES_MAX + 1
            && with_rules <= usize::from(tenant.policy().pending.is_some());
        is_valid.then_some(()).ok_or_else(|| format!("pending changes {changes:?}"))
    }
}

/// A change that joins another sets its deadline. At most one of the two has items.
fn add_or_join(changes: &mut Vec<Arc<PendingChange>>, new: PendingChange) {
    let Some(joined) = changes.iter_mut().find(|change| change.id == new.id) else {
        return changes.push(Arc::new(new));
    };
    Arc::make_mut(joined).confirm_by_ms = new.confirm_by_ms;
    if !new.items().is_empty() {
        // The list is in the order of the items' changes.
        let moved = PendingChange { rollback: new.rollback, ..PendingChange::clone(joined) };
        changes.retain(|change| change.id != moved.id);
        changes.push(Arc::new(moved));
    }
}

fn random_edit(rng: &mut Rng, state: &State, current: &TenantState) -> Option<Command> {
    let nodes: Vec<_> = current.nodes.keys().copied().collect();
    let (tenant, id) = (current.record.id, rng.pick(nodes.iter()).copied());
    Some(match rng.below(6) {
        0 => Command::Policy(PolicyCommand::random(rng, state, current)?),
        1 => Command::Node(NodeCommand::Delete { tenant, id: id? }),
        2 | 3 => {
            let tags = vec![format!("tag{}", rng.below(3))];
            Command::Node(NodeCommand::Tags { tenant, id: id?, tags })
        }
        _ => Command::Group(GroupCommand::random(rng, state, current)?),
    })
}

/// The difference that a few random edits make.
fn random_change_set(rng: &mut Rng, state: &State, current: &TenantState) -> Option<ChangeCommand> {
    let tenant = current.record.id;
    let mut scratch = Scratch::new(state, &scratch_context(0), &Meta::default());
    for _ in 0..3 {
        if let Some(edit) = random_edit(rng, &scratch.state, scratch.state.tenants.get(&tenant)?) {
            // A rejected edit changes nothing.
            let _ = scratch.run(edit);
        }
    }
    let origin = if rng.one_in(2) { Origin::Apply } else { Origin::RevertTo(Seq(1)) };
    let set = v1::ChangeSet { items: diff(state, &scratch.state, tenant) };
    Some(ChangeCommand::Apply { tenant, origin, set })
}
