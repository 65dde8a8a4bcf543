//! The events that confirm or roll back a change of the rules.
//!
//! A pending change (`change/`) decides when they are written. Below feature level 8 there is
//! none, and the deadline in the policy is the only timer.

use crate::event::Fact;
use crate::id::TenantId;
use crate::policy::draft::Draft;
use crate::policy::rule::Policy;
use crate::rejection::Rejection;
use cvlan_proto::v1::{self, PolicyChanged, event::Body, policy_event};

/// The released values of `trial_end`.
const CONFIRMED: &str = "kept";
const ROLLED_BACK: &str = "taken_back";
/// The code that rejects an edit of the rules without a timer, while they await confirmation.
pub(crate) const RULES_PENDING: &str = "policy_on_trial";

pub(crate) fn policy_fact(tenant: TenantId, change: PolicyChanged) -> Fact {
    let kind = Some(policy_event::Kind::Changed(change));
    Fact { tenant, body: Body::Policy(v1::PolicyEvent { kind }) }
}

/// Without this rejection, another user's edit would confirm the pending change or be rolled back
/// with it.
pub(crate) fn rules_are_pending() -> Rejection {
    let detail = "another change to the access rules is awaiting confirmation; confirm it or roll it \
         back first. An edit with a rollback timer can join that change, but a revert cannot";
    Rejection::conflict(RULES_PENDING, detail)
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
