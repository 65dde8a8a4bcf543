//! Finds an SSH rule that a user's password leads to: one whose source is a machine that the user has, or could add.

use super::clause::{Clause, NodeInTenant, Side, guarded_rules};
use crate::id::UserId;
use crate::policy::selector::{End, Term};
use crate::state::TenantState;

/// Names the first such rule, for a message.
pub(in crate::change) fn ssh_rule_of_user(
    tenant: &TenantState,
    user: UserId,
    now_ms: u64,
) -> Option<String> {
    let policy = tenant.policy.as_deref()?;
    let rule = guarded_rules(policy).filter(|it| it.is_live(now_ms)).find(|rule| {
        let clause = Clause::of_ssh(rule);
        let mut nodes = tenant.nodes_owned_by(user);
        nodes.any(|node| clause.matches(Side::Source, NodeInTenant { tenant, node }))
            || may_match_new_machine(tenant, user, &rule.pairs.from)
    })?;
    Some(format!("{}{}", rule.name, if rule.is_disabled { " (disabled rules count)" } else { "" }))
}

/// The machine's CVLAN, address and tags are open, so an exception counts only if it names the user or the user's group.
fn may_match_new_machine(tenant: &TenantState, user: UserId, end: &End) -> bool {
    let names_user = |term: &Term| match term {
        Term::User(id) => *id == user,
        Term::Group(id) => tenant.groups.get(id).is_some_and(|it| it.may_have_user(user)),
        _ => false,
    };
    let may_meet = |term: &Term| match term {
        Term::Any
        | Term::SameCvlan
        | Term::SameUser
        | Term::Personal
        | Term::Cvlan(_)
        | Term::Network(_) => true,
        Term::User(_) | Term::Group(_) => names_user(term),
        Term::Tag(tag) => tenant.policy().may_use_tag(tenant, user, tag),
        Term::Node(_) | Term::Subnet(_) | Term::Prefix(_) | Term::Internet => false,
    };
    end.any_of.iter().any(|it| !it.0.is_empty() && it.0.iter().all(may_meet))
        && !end.except.iter().any(|it| !it.0.is_empty() && it.0.iter().all(names_user))
}
