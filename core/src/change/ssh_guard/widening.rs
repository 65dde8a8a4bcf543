//! Compares the SSH access in two states of a tenant.

use super::author::Author;
use super::clause::Clause;
use super::names::find_rename;
use super::nodes::NodeGains;
use super::port::PortRules;
use super::transition::{TenantTransition, TenantVersion};
use super::users::UserGains;
use crate::id::TenantId;
use crate::policy::ssh_rule::SshRule;
use crate::rejection::Rejection;
use crate::state::State;
use std::sync::Arc;

/// Rejects the second state if it gives more than the first, beyond the author's rights.
pub(in crate::change) fn check_not_wider(
    states: [&State; 2],
    tenant: TenantId,
    author: Author,
    now_ms: u64,
) -> Result<(), Rejection> {
    let [Some(before), Some(after)] = states.map(|it| TenantVersion::of(it, tenant)) else {
        return Ok(());
    };
    let transition = &TenantTransition { before, after, now_ms };
    let found = wider_rule(transition).or_else(|| removed_test(transition));
    let Some(found) = found.or_else(|| indirect_gain(transition, author)) else { return Ok(()) };
    let detail =
        format!("{found}; only a tenantadmin may widen SSH access, so {}", author.remedy());
    Err(Rejection::forbidden("ssh_admin_required", detail))
}

fn indirect_gain(transition: &TenantTransition<'_>, author: Author) -> Option<String> {
    transition.ssh_clauses().next()?;
    let port = &PortRules::new(transition);
    let found = NodeGains { transition, port, author }.find();
    found
        .or_else(|| UserGains { transition, port }.find())
        .or_else(|| port.find_edit())
        .or_else(|| find_rename(transition, author))
}

fn wider_rule(transition: &TenantTransition<'_>) -> Option<String> {
    let old = &transition.before.policy;
    let new = &transition.after.policy;
    if Arc::ptr_eq(&old.ssh, &new.ssh) && Arc::ptr_eq(&old.disabled_ssh, &new.disabled_ssh) {
        return None;
    }
    let mut live = new.unexpired_ssh(transition.now_ms);
    let rule =
        live.find(|new| !old.all_ssh().any(|old| old.name == new.name && covers(old, new)))?;
    Some(format!("SSH rule {} is new, or would allow more", rule.name))
}

/// `non-root` covers no name, because any name may have uid 0.
fn covers(old: &SshRule, new: &SshRule) -> bool {
    (new.is_disabled || !old.is_disabled)
        && new.accounts.iter().all(|it| old.accounts.contains(it))
        && new.check_ms.unwrap_or(u64::MAX) <= old.check_ms.unwrap_or(u64::MAX)
        && Clause::of_ssh(old).covers(Clause::of_ssh(new))
}

/// The tests restrain the next edit of an administrator.
fn removed_test(transition: &TenantTransition<'_>) -> Option<String> {
    let old = &transition.before.policy.tests;
    let new = &transition.after.policy.tests;
    if Arc::ptr_eq(old, new) {
        return None;
    }
    let index = old.iter().position(|it| it.ssh.is_some() && !new.contains(it))?;
    Some(format!("test {} is about SSH, and would be changed or removed", index + 1))
}
