//! Lowers the role of a user who leaves a group that the provider maps to it. Only a login raises a role.

use super::Action;
use super::users::find_user;
use crate::event::Fact;
use crate::id::{GroupId, UserId};
use crate::nouns::provider::account::{role_provider, user_fact};
use crate::state::provider::Provider;
use crate::state::{Role, State, User};
use cvlan_proto::v1::{self, event::Body, group_event, user_event};
use std::collections::BTreeSet;

/// The event that gives the user the role of these groups, if that is lower. It also ends the user's sessions.
pub(super) fn demote(state: &State, user: &User, is_member: impl Fn(&str) -> bool) -> Option<Fact> {
    let role = role_provider(state, user)?.granted_role(is_member).unwrap_or(Role::Basic);
    let changed = v1::UserRoleChanged { user_id: user.id.text(), role: role.as_str().to_owned() };
    (role.rank() < user.role.rank())
        .then(|| user_fact(user.tenant, user_event::Kind::RoleChanged(changed)))
}

/// The demotions that follow from a command's changes of groups.
pub(super) fn demote_leavers(
    state: &State,
    provider: &Provider,
    action: &Action,
    facts: &[Fact],
) -> Vec<Fact> {
    let mut ended: BTreeSet<_> =
        facts.iter().flat_map(|fact| ended_memberships(state, fact)).collect();
    // A login may have given the role without the membership, whose removal then has no event.
    if let Action::UpdateGroup(group, edit) = action {
        let removed = edit
            .removed
            .difference(&edit.added)
            .filter(|id| find_user(state, provider, **id).is_ok());
        ended.extend(removed.map(|user| (*user, *group)));
    }
    let groups: Vec<_> = state.provider_groups(provider).collect();
    let leavers: BTreeSet<UserId> = ended.iter().map(|(user, _)| *user).collect();

    let demotion = |user: &User| {
        let has_left = |value: &str| {
            groups.iter().any(|(group, source)| {
                source.eq_ignore_ascii_case(value) && ended.contains(&(user.id, group.id))
            })
        };
        let was_member = |value: &str| {
            groups.iter().any(|(group, source)| {
                source.eq_ignore_ascii_case(value) && group.users.contains(&user.id)
            })
        };
        // The role may come from a group that the directory does not provision.
        provider.roles.iter().find(|(role, value)| *role == user.role && has_left(value))?;
        demote(state, user, |value| was_member(value) && !has_left(value))
    };
    leavers.iter().filter_map(|id| demotion(state.users.get(id)?)).collect()
}

/// A group that is deleted or renamed loses all its users, because roles are mapped by its name.
fn ended_memberships(state: &State, fact: &Fact) -> Vec<(UserId, GroupId)> {
    let Body::Group(v1::GroupEvent { kind: Some(kind) }) = &fact.body else { return Vec::new() };
    let all = |id: GroupId| {
        let group = state.tenants.get(&fact.tenant).and_then(|tenant| tenant.groups.get(&id));
        group.iter().flat_map(|group| &group.users).map(|user| (*user, id)).collect()
    };
    match kind {
        group_event::Kind::Created(_) => Vec::new(),
        group_event::Kind::Deleted(e) => all(GroupId::of(&e.group_id)),
        group_event::Kind::Updated(e) if e.source.is_some() => all(GroupId::of(&e.group_id)),
        group_event::Kind::Updated(e) => {
            e.removed_user_ids.iter().map(|id| (UserId::of(id), GroupId::of(&e.group_id))).collect()
        }
    }
}
