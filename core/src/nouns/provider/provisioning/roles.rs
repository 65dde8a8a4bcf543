//! Makes roles and admission follow a change of the groups that SCIM writes.

use super::Action;
use super::groups::{find_group, find_group_by_name};
use crate::event::{Fact, LEVEL_9, Stamp};
use crate::id::UserId;
use crate::machine::Context;
use crate::noun::Noun as _;
use crate::nouns::group::GroupCommand;
use crate::nouns::provider::disabling::{readmit, suspend};
use crate::nouns::provider::standing::{Memberships, RoleWriter, has_logged_in};
use crate::state::State;
use crate::state::ledger::Source;
use crate::state::provider::Provider;
use cvlan_proto::v1::event::Body;

/// `facts` are the result of the action.
pub(super) fn follow_groups(
    state: &State,
    ctx: &Context,
    provider: &Provider,
    action: &Action,
    facts: &[Fact],
) -> Vec<Fact> {
    if provider.roles.is_empty() && provider.allowed_groups.is_empty() {
        return Vec::new();
    }
    let changed = with_group_facts(state, ctx, facts);
    let before = Memberships::new(state, provider);
    let after = Memberships::new(&changed, provider);
    let writer = RoleWriter { state, level: ctx.level, source: Source::Directory };

    let (edited, edit) = match action {
        Action::CreateGroup(_, edit) => {
            let name = edit.name.as_deref().unwrap_or_default();
            (find_group_by_name(&changed, provider, name), Some(edit))
        }
        Action::UpdateGroup(id, edit) => {
            (find_group(&changed, provider, *id).ok().map(|(group, _)| group), Some(edit))
        }
        _ => (None, None),
    };
    // Clients create a group first and fill it in batches, so only a complete list omits a user.
    let listed = edited
        .filter(|it| edit.is_some_and(|it| it.clears) && !it.users.is_empty())
        .and_then(|it| it.source.as_ref());

    let mut derived = Vec::new();
    for user in state.provider_users(provider) {
        let is_member = |value: &str| after.contains(user.id, value);
        let has_joined = |value: &str| {
            is_member(value)
                && before.provisioned(user.id, value) != Some(true)
                && after.provisioned(user.id, value) == Some(true)
        };
        let has_left = |value: &str| {
            !is_member(value)
                && (before.contains(user.id, value)
                    || is_removed(state, provider, action, user.id, value))
        };
        let is_omitted =
            |value: &str| !is_member(value) && listed.is_some_and(|it| it.is_named(value));
        // A user who is still in the group has left only its former name. A login lifts that demotion.
        let is_renamed = edited.is_some_and(|it| it.users.contains(&user.id));
        let demoter =
            if is_renamed { RoleWriter { source: Source::Login, ..writer } } else { writer };

        // The role may come from a group that the directory does not write.
        let support: Vec<&str> = provider
            .roles
            .iter()
            .filter(|(role, _)| *role == user.role)
            .map(|(_, value)| value.as_str())
            .collect();
        let lost_support = support.iter().any(|it| has_left(it))
            || !support.is_empty() && support.iter().all(|it| is_omitted(it));
        let joined = provider
            .roles
            .iter()
            .filter(|(role, value)| role.rank() > user.role.rank() && has_joined(value));
        let raise = joined
            .max_by_key(|(role, _)| role.rank())
            .and_then(|(role, _)| writer.set(user, *role));
        derived.extend(raise.or_else(|| {
            demoter.lower(user, provider.granted_role(is_member)).filter(|_| lost_support)
        }));

        if ctx.level < LEVEL_9 || *action == Action::DeleteUser(user.id) {
            continue;
        }
        let allowed = &provider.allowed_groups;
        if allowed.iter().any(|it| has_joined(it)) {
            derived.extend(readmit(state, user));
        } else if has_logged_in(user)
            && !is_renamed
            && allowed.iter().any(|it| has_left(it))
            && !allowed.iter().any(|it| is_member(it))
        {
            derived.extend(suspend(state, user));
        }
    }
    derived
}

fn with_group_facts(state: &State, ctx: &Context, facts: &[Fact]) -> State {
    let mut changed = state.clone();
    for fact in facts {
        if let Body::Group(event) = &fact.body {
            GroupCommand::apply(
                &mut changed,
                Stamp { seq: ctx.next_seq, time_ms: ctx.time_ms },
                fact.tenant,
                event,
            );
        }
    }
    changed
}

/// A login may have given the role without the membership, whose removal then has no event.
fn is_removed(
    state: &State,
    provider: &Provider,
    action: &Action,
    user: UserId,
    value: &str,
) -> bool {
    let Action::UpdateGroup(id, edit) = action else { return false };
    edit.removed.contains(&user)
        && find_group(state, provider, *id)
            .is_ok_and(|(group, _)| group.source.as_ref().is_some_and(|it| it.is_named(value)))
}
