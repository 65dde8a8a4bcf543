//! A change that is rolled back unless it is confirmed in time.

use crate::machine::CLOCK_SKEW_MAX_MS;
use crate::meta::Actor;
use crate::rejection::Rejection;
use cvlan_proto::v1::{self, ResourceChange};
use std::sync::Arc;

/// Maximum time that a change may await confirmation.
pub const CONFIRM_WITHIN_MAX_S: u64 = 24 * 60 * 60;
/// Maximum number of pending changes per tenant, besides one that changes only the rules.
pub const PENDING_CHANGES_MAX: usize = 16;

const RULES_KIND: &str = "policy";

#[derive(Clone, Debug, PartialEq)]
pub struct PendingChange {
    /// The first event of the command.
    pub id: u64,
    /// Event time.
    pub created_ms: u64,
    /// By the leader's clock.
    pub confirm_by_ms: u64,
    pub actor: Option<v1::Actor>,
    pub reason: String,
    /// The change set that rolls the command back. If the rules changed, it begins with
    /// [`rules_marker`] and has no other item about them.
    pub rollback: Vec<ResourceChange>,
}

/// Stands for the previous rules, which the policy itself retains. Two policies of the maximum size
/// would not fit into one command.
pub(crate) fn rules_marker() -> ResourceChange {
    ResourceChange {
        kind: RULES_KIND.to_owned(),
        action: "update".to_owned(),
        ..Default::default()
    }
}

/// Rejects a request for a status or role that a pending change set, or that its rollback would enable. A rollback compares
/// values, so the timer would undo this request, or a later one that disables the node again.
pub(crate) fn check_not_provisional(
    changes: &[Arc<PendingChange>],
    actor: &Actor,
    id: &impl ToString,
    (field, value): (&str, &str),
) -> Result<(), Rejection> {
    // The rollback of a later change returns to the value of an earlier one.
    if *actor == Actor::System {
        return Ok(());
    }
    let is_provisional = |it: &v1::FieldChange| {
        it.field == field && (it.before == [value] || value == "active" && it.after == [value])
    };
    let sets_field = |item: &ResourceChange| {
        item.action == "update"
            && item.fields.iter().any(is_provisional)
            && item.id == id.to_string()
    };
    let Some(change) = changes.iter().find(|change| change.items().iter().any(sets_field)) else {
        return Ok(());
    };
    let detail = format!(
        "change {0} set this {field} and awaits confirmation; end it first with `cvlanctl change confirm {0}` \
         or `cvlanctl change rollback {0}`",
        change.id
    );
    Err(Rejection::conflict("pending_change_blocked", detail))
}

impl PendingChange {
    /// Returns true if the rollback restores the previous rules. At most one change of a tenant does.
    pub fn has_rules(&self) -> bool {
        self.rollback.first().is_some_and(|item| item.kind == RULES_KIND)
    }

    /// The rollback of everything except the rules.
    pub fn items(&self) -> &[ResourceChange] {
        self.rollback.get(usize::from(self.has_rules())..).unwrap_or_default()
    }

    /// A deadline beyond the longest timer was set by a leader whose clock was ahead. It is due too.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let latest_ms = now_ms.saturating_add(CONFIRM_WITHIN_MAX_S * 1000 + CLOCK_SKEW_MAX_MS);
        self.confirm_by_ms <= now_ms || self.confirm_by_ms > latest_ms
    }

    pub(crate) fn to_row(&self) -> v1::SavedChange {
        let Self { id, created_ms, confirm_by_ms, actor, reason, rollback } = self.clone();
        v1::SavedChange { id, created_ms, confirm_by_ms, actor, reason, rollback }
    }

    pub(crate) fn from_row(row: v1::SavedChange) -> Self {
        let v1::SavedChange { id, created_ms, confirm_by_ms, actor, reason, rollback } = row;
        Self { id, created_ms, confirm_by_ms, actor, reason, rollback }
    }
}
