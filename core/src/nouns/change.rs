//! Commands about whole changes: a change set that is applied atomically, and a change that awaits confirmation.
//! They run other commands, so [`crate::change`] decides them. This module folds their events.

use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, timestamp_ms};
use crate::id::{Key, Seq, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::noun::{Noun, not_nestable};
use crate::nouns::Command;
use crate::rejection::Rejection;
#[cfg(feature = "test-support")]
use crate::state::pending_change::PENDING_CHANGES_MAX;
use crate::state::pending_change::PendingChange;
use crate::state::saved_row::{self, Rows};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self, change_event::Kind, event::Body, saved_row::Row};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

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
    /// Imports another control server's network. Requires feature level 9.
    Takeover {
        tenant: TenantId,
        #[serde(with = "crate::proto_serde")]
        network: Box<v1::TakeoverNetwork>,
        /// The PHC string of all new users.
        password_hash: String,
    },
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
    pub(crate) fn to_event(
        self,
        resources: u32,
        acknowledged: Option<v1::LedgerReferences>,
    ) -> Kind {
        let reverted = v1::ChangeReverted { resources, ..Default::default() };
        match self {
            Self::Apply => Kind::Applied(v1::ChangeApplied { resources, acknowledged }),
            Self::RevertCommand(seq) => {
                Kind::Reverted(v1::ChangeReverted { reverted_seq: seq.0, ..reverted })
            }
            Self::RevertTo(seq) => Kind::Reverted(v1::ChangeReverted { to_seq: seq.0, ..reverted }),
        }
    }
}

pub(crate) fn fact(tenant: TenantId, kind: Kind) -> Fact {
    Fact { tenant, body: Body::Change(v1::ChangeEvent { kind: Some(kind) }) }
}

impl Noun for ChangeCommand {
    type Event = v1::ChangeEvent;
    type Row = v1::SavedChange;

    fn decide(&self, _: &State, _: &Context, _: &Meta) -> Result<Vec<Fact>, Rejection> {
        Err(not_nestable())
    }

    fn weight(&self) -> usize {
        match self {
            Self::Apply { set, .. } => set.items.len().max(1),
            Self::Takeover { network, .. } => network.nodes.len() + network.users.len() + 2,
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
            Self::Takeover { .. } => (TrustedSender::User, "change.takeover"),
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

    fn effects(_: EventOrigin, event: &v1::ChangeEvent) -> Effects {
        match &event.kind {
            Some(Kind::Pending(_)) => {
                Effects::NONE.without_rollback("the request already has a rollback timer")
            }
            Some(Kind::Confirmed(_) | Kind::RolledBack(_)) => Effects::NONE
                .without_rollback("a confirmation or rollback is final, and cannot be rolled back"),
            Some(Kind::Applied(_) | Kind::Reverted(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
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

    #[cfg(feature = "test-support")]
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
