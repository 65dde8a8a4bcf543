//! The events that confirm or roll back a change of the rules.
//!
//! A pending change (`nouns/change/`) decides when they are written. Below feature level 8 there is
//! none, and the deadline in the policy is the only timer.

use crate::policy::draft::Draft;
use crate::policy::rule::Policy;
use cvlan_proto::v1::PolicyChanged;

/// The released values of `trial_end`.
const CONFIRMED: &str = "kept";
const ROLLED_BACK: &str = "taken_back";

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
