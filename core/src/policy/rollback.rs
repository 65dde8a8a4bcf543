//! The events that confirm or roll back a change of the rules.
//!
//! A pending change (`change/`) decides when they are written. Below feature level 8 there is
//! none, and the deadline in the policy is the only timer.

use crate::event::Fact;
use crate::id::TenantId;
use crate::policy::carry_over::carry_over;
use crate::policy::draft::Draft;
use crate::policy::rule::Policy;
use crate::rejection::Rejection;
use cvlan_proto::v1::{self, PolicyChanged, event::Body, policy_event};

/// The released values of `trial_end`.
const CONFIRMED: &str = "kept";
const ROLLED_BACK: &str = "taken_back";
/// The code that rejects an edit of the rules which conflicts with the change that awaits confirmation.
pub(crate) const RULES_PENDING: &str = "policy_on_trial";

pub fn policy_fact(tenant: TenantId, change: PolicyChanged) -> Fact {
    let kind = Some(policy_event::Kind::Changed(change));
    Fact { tenant, body: Body::Policy(v1::PolicyEvent { kind }) }
}

/// `part` is what the edit shares with the pending change, such as `rule web`.
pub fn depends_on_pending(part: &str) -> Rejection {
    let detail = format!(
        "this edit depends on {part} in a change that is awaiting confirmation; confirm that change or roll it back first"
    );
    Rejection::conflict(RULES_PENDING, detail)
}

/// The rejection of an edit without a timer, if it depends on the change that awaits confirmation.
pub fn dependency_on_pending(before: &Policy, after: &Policy) -> Option<Rejection> {
    let carried = carry_over(&before.pending.as_ref()?.before, before, after);
    carried.dependency.map(|it| depends_on_pending(&it))
}

/// `None` if no change awaits confirmation.
pub(crate) fn confirm_rules(policy: &Policy) -> Option<PolicyChanged> {
    let confirmed = || PolicyChanged { trial_end: CONFIRMED.to_owned(), ..Default::default() };
    policy.pending.is_some().then(confirmed)
}

/// Restores the last confirmed rules; `None` if no change awaits confirmation.
pub(crate) fn roll_back_rules(policy: &Policy, now_ms: u64) -> Option<PolicyChanged> {
    let before = &policy.pending.as_ref()?.before;
    let change = Draft::restore(before, now_ms).change(policy).unwrap_or_default();
    Some(PolicyChanged { trial_end: ROLLED_BACK.to_owned(), ..change })
}
