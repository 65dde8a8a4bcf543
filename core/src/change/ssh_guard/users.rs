//! Finds a right that users have gained. A user's own new machine is never a widening, so the right to add it has to be.

use super::clause::{Clause, guarded_rules};
use super::port::PortRules;
use super::transition::{TenantTransition, changed};
use crate::id::{GroupId, UserId};
use crate::policy::selector::Term;
use crate::state::{Cvlan, Group, Role, User};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) struct UserGains<'a> {
    pub transition: &'a TenantTransition<'a>,
    pub port: &'a PortRules<'a>,
}

impl UserGains<'_> {
    pub fn find(&self) -> Option<String> {
        let TenantTransition { before, after, .. } = self.transition;
        let mut grown = BTreeSet::new();
        for (old, new) in changed(&before.tenant.groups, &after.tenant.groups) {
            let has_grown = has_new_users(old, new);
            grown.extend(has_grown.then_some(new.id));
            let has_shrunk = old.is_some_and(|old| self.has_lost_users(old, new));
            if let Some(found) = self.group_gain(new, has_grown, has_shrunk) {
                return Some(found);
            }
        }

        let mut users = changed(&before.state.users, &after.state.users);
        let mut cvlans = self.transition.changed_cvlans();
        self.tag_gain(&grown)
            .or_else(|| users.find_map(|(old, new)| self.account_gain(old, new)))
            .or_else(|| cvlans.find_map(|(old, new)| self.cvlan_gain(old, new)))
    }

    /// Completes "this would …".
    fn effect(&self, is_opened: impl Fn(Clause<'_>) -> bool) -> Option<String> {
        match self.transition.ssh_clauses().find(|it| is_opened(*it)) {
            Some(rule) => Some(format!("extend SSH rule {}", rule.name)),
            None => Some(format!("open {}", self.port.find(is_opened)?)),
        }
    }

    fn has_lost_users(&self, old: &Group, new: &Group) -> bool {
        let users = &self.transition.after.state.users;
        let has_left = |id: &UserId| !new.may_have_user(*id) && users.contains_key(id);
        old.unconfirmed_users.iter().any(has_left)
            || !old.users.ptr_eq(&new.users) && old.users.iter().any(has_left)
            || old.source != new.source
    }

    fn group_gain(&self, group: &Group, has_grown: bool, has_shrunk: bool) -> Option<String> {
        if !has_grown && !has_shrunk {
            return None;
        }
        let effect = self.effect(|clause| {
            let names = |restricts| clause.terms(restricts).any(|it| *it == Term::Group(group.id));
            has_grown && names(false) || has_shrunk && names(true)
        })?;
        Some(format!("this change to the users of group {} would {effect}", group.name))
    }

    /// A tag's owner can add it and remove it, and both change whether a node is personal.
    fn tag_gain(&self, grown: &BTreeSet<GroupId>) -> Option<String> {
        let old = &self.transition.before.policy.tag_owners;
        let new = &self.transition.after.policy.tag_owners;
        if grown.is_empty() && Arc::ptr_eq(old, new) {
            return None;
        }
        let gains_owner = |(tag, owners): &(&String, &Vec<Term>)| {
            let former = old.get(*tag).map_or(&[][..], Vec::as_slice);
            let is_new = |owner: &Term| {
                !former.contains(owner) || matches!(owner, Term::Group(id) if grown.contains(id))
            };
            !former.contains(&Term::Any) && owners.iter().any(is_new)
        };
        new.iter().filter(gains_owner).find_map(|(tag, _)| {
            let terms = [Term::Tag(tag.as_str().into()), Term::Personal];
            let effect = self.effect(|it| it.pairs.terms().any(|term| terms.contains(term)))?;
            Some(format!("a new owner of tag {tag} would {effect}"))
        })
    }

    fn account_gain(&self, old: Option<&User>, new: &User) -> Option<String> {
        let after = &self.transition.after;
        let administers = |user: &User| user.role == Role::Tenantadmin && !user.disabled;
        if administers(new) && !old.is_some_and(administers) {
            let rule = self.transition.ssh_clauses().next()?.name;
            return Some(format!("user {} would be able to edit SSH rule {rule}", new.name));
        }

        // Every such rule counts, because the user may become its source tomorrow.
        let has_account = |user: &User| !user.disabled && user.own_name().is_ok();
        if has_account(new)
            && !old.is_some_and(has_account)
            && let Some(rule) = guarded_rules(&after.policy)
                .find(|rule| rule.has_own_name() && rule.is_live(self.transition.now_ms))
        {
            return Some(format!(
                "user {} would get an account by SSH rule {}",
                new.name, rule.name
            ));
        }

        old.filter(|old| old.disabled && !new.disabled)?;
        let names_user = |term: &Term| match term {
            Term::User(id) => *id == new.id,
            Term::Group(id) => {
                after.tenant.groups.get(id).is_some_and(|it| it.users.contains(&new.id))
            }
            Term::Tag(tag) => after.policy.may_use_tag(after.tenant, new.id, tag),
            _ => false,
        };
        let effect = self.effect(|it| it.terms(false).any(names_user))?;
        Some(format!("enabling user {} would {effect}", new.name))
    }

    fn cvlan_gain(&self, old: Option<&Cvlan>, new: &Cvlan) -> Option<String> {
        let admits_more = old.map_or(new.self_service, |old| {
            new.self_service && !old.self_service || new.approval < old.approval
        });
        let has_moved = old.is_some_and(|old| (old.ipv4, old.ipv6) != (new.ipv4, new.ipv6));
        if !admits_more && !has_moved {
            return None;
        }
        let rule = self.transition.ssh_clauses().find(|it| it.may_apply_in(new.id))?.name;
        let name = &new.name;
        if admits_more {
            return Some(format!("CVLAN {name} would admit more machines to SSH rule {rule}"));
        }
        let effect = self.effect(|it| {
            it.may_apply_in(new.id) && it.pairs.terms().any(|it| matches!(it, Term::Network(_)))
        })?;
        Some(format!("the new addresses of CVLAN {name} could {effect}"))
    }
}

/// With another source, a group gets other users at their next login.
fn has_new_users(old: Option<&Group>, new: &Group) -> bool {
    old.is_none_or(|old| {
        old.source != new.source
            || !old.users.ptr_eq(&new.users) && new.users.iter().any(|id| !old.users.contains(id))
    })
}
