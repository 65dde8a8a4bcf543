//! Version 0.5 left a disabled deny rule off if a policy file omitted `disabled`. An upgrade must not make the next run of that
//! file block traffic, so the rule stays off until it is changed.

use crate::policy::names::Names;
use crate::policy::rule::{Effect, Rule};

/// Returns true if the requested rule equals a deny rule that was disabled below feature level 12.
pub(super) fn stays_disabled(names: &Names<'_>, requested: &Rule) -> bool {
    let record = names.tenant.ledger.drift.as_ref().filter(|it| it.has_older_edits);
    // Each change of a rule gives it a higher number.
    let last = record.map_or(u32::MAX, |it| it.last_older_rule);
    let is_same = |old: &Rule| {
        let description = requested.description.clone();
        old.name == requested.name
            && Rule { is_disabled: false, description, ..old.clone() } == *requested
    };
    requested.effect == Effect::Deny
        && names.policy.disabled_rules.range(..=last).any(|(_, old)| is_same(old))
}
