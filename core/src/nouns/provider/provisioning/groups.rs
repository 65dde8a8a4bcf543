//! Creates, renames and fills the groups whose source is a provider. Groups with the same source
//! change together.

use crate::event::Fact;
use crate::event::LEVEL_9;
use crate::event::LEVEL_10;
use crate::id::{GroupId, UserId};
use crate::name::NAME_MAX;
use crate::nouns::group::{GROUPS_MAX, MEMBERS_MAX, group_unknown};
use crate::nouns::provider::account::{
    Membership, is_restricted, lapsed_membership, membership_fact,
};
use crate::nouns::provider::provisioning::users::{external_name_check, find_user};
use crate::policy::selector::Term;
use crate::policy::tenant::check_group_unused;
use crate::rejection::{Rejection, check_limit};
use crate::state::ledger::EntryKind;
use crate::state::provider::GroupSource;
use crate::state::provider::Provider;
use crate::state::{Group, State, TenantState};
use cvlan_proto::v1::{self, event::Body, group_event::Kind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Ids that are not users of the provider are ignored, so that a stale id cannot block a removal.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupEdit {
    /// The group's name at the provider.
    pub name: Option<String>,
    /// Removes all users that `added` lacks.
    pub clears: bool,
    pub added: BTreeSet<UserId>,
    pub removed: BTreeSet<UserId>,
}

/// Finds a group whose source is the provider. Returns it with its name there.
pub fn find_group<'s>(
    state: &'s State,
    provider: &Provider,
    id: GroupId,
) -> Result<(&'s Group, &'s str), Rejection> {
    let found = state.provider_groups(provider).find(|(group, _)| group.id == id);
    found.map(|(group, value)| (&**group, value)).ok_or_else(group_unknown)
}

/// Finds a group by its exact name at the provider.
pub fn find_group_by_name<'s>(
    state: &'s State,
    provider: &Provider,
    name: &str,
) -> Option<&'s Group> {
    state.provider_groups(provider).find(|(_, value)| *value == name).map(|(group, _)| &**group)
}

fn group_fact(provider: &Provider, kind: Kind) -> Fact {
    Fact { tenant: provider.tenant, body: Body::Group(v1::GroupEvent { kind: Some(kind) }) }
}

/// The update that leaves exactly these users in the group; `None` if it has them. `is_excluded` selects the unconfirmed
/// users who leave it.
fn set_users(
    group: &Group,
    users: &BTreeSet<UserId>,
    is_excluded: impl Fn(&UserId) -> bool,
) -> Result<Option<v1::GroupUpdated>, Rejection> {
    let added: Vec<_> = users.iter().filter(|id| !group.users.contains(*id)).collect();
    let excluded = group.unconfirmed_users.iter().filter(|id| is_excluded(id));
    let removed: Vec<_> =
        group.users.iter().chain(excluded).filter(|id| !users.contains(*id)).collect();
    if !added.is_empty() {
        check_limit("members", "group", group.nodes.len() + users.len(), MEMBERS_MAX)?;
    }
    Ok((added.len() + removed.len() > 0).then(|| v1::GroupUpdated {
        group_id: group.id.text(),
        added_user_ids: added.into_iter().map(UserId::text).collect(),
        removed_user_ids: removed.into_iter().map(UserId::text).collect(),
        ..Default::default()
    }))
}

/// Empties a group that the directory has deleted, or that a file does not list. Its users escape no deny.
pub(super) fn clear(
    state: &State,
    level: u32,
    provider: &Provider,
    group: &Group,
) -> Result<Vec<Fact>, Rejection> {
    if lapsed_membership(state, level, group) == Membership::Unconfirmed {
        let unconfirm = |id: &UserId| membership_fact(group, *id, Membership::Unconfirmed);
        return Ok(group.users.iter().map(unconfirm).collect());
    }
    let updated = set_users(group, &BTreeSet::new(), |_| false)?;
    Ok(Vec::from_iter(updated.map(|it| group_fact(provider, Kind::Updated(it)))))
}

/// What the directory records in the source of each group that it writes.
#[derive(Clone, Copy)]
pub(super) struct Mark<'a> {
    pub level: u32,
    /// `None` keeps the stored id.
    pub external_id: Option<&'a str>,
}

impl Mark<'_> {
    fn source(self, provider: &Provider, name: &str, stored_id: &str) -> GroupSource {
        GroupSource {
            provider: provider.id,
            value: name.into(),
            is_provisioned: self.level >= LEVEL_9,
            external_id: self.external_id.unwrap_or(stored_id).into(),
        }
    }

    /// The event that gives the group this name at the provider, and exactly these users.
    pub fn write(
        self,
        provider: &Provider,
        group: &Group,
        name: &str,
        users: &BTreeSet<UserId>,
        is_excluded: impl Fn(&UserId) -> bool,
    ) -> Result<Option<Fact>, Rejection> {
        let mut updated = set_users(group, users, is_excluded)?;
        let source =
            self.source(provider, name, group.source.as_ref().map_or("", |it| &it.external_id));
        if group.source.as_ref() != Some(&source) {
            let updated = updated.get_or_insert_default();
            updated.group_id = group.id.text();
            updated.source = Some(source.to_proto());
        }
        Ok(updated.map(|it| group_fact(provider, Kind::Updated(it))))
    }
}

/// `own` is the present name of a group that is being renamed.
fn check_new_name(
    state: &State,
    provider: &Provider,
    name: &str,
    own: &str,
) -> Result<(), Rejection> {
    external_name_check("the group's name", name)?;
    let mut others = state.provider_groups(provider).filter(|(_, value)| *value != own);
    let Some((other, _)) = others.find(|(_, value)| value.eq_ignore_ascii_case(name)) else {
        return Ok(());
    };
    let detail = format!(
        "{name:?} already is the source of group {}; give the group another name at the \
         provider",
        other.name
    );
    Err(Rejection::conflict("group_exists", detail))
}

/// Derives a valid group name. A name that is taken gets a suffix, so no group is ever taken over.
fn unused_name(tenant: &TenantState, external_name: &str) -> String {
    const SUFFIX_MAX: usize = "-1001".len();
    let words = external_name.split(|c: char| !c.is_ascii_alphanumeric());
    let mut base = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    base.make_ascii_lowercase();
    base.truncate(NAME_MAX - SUFFIX_MAX);
    // Lookups try a UUID as an id first.
    let base = match base.trim_end_matches('-') {
        name if name.is_empty() || name.parse::<GroupId>().is_ok() => "group",
        name => name,
    };
    let taken: BTreeSet<&str> = tenant.groups.values().map(|group| &*group.name).collect();
    let suffixed = (2..=GROUPS_MAX + 1).map(|n| format!("{base}-{n}"));
    let mut candidates = std::iter::once(base.to_owned()).chain(suffixed);
    candidates.find(|name| !taken.contains(name.as_str())).unwrap_or_default()
}

fn added_users(state: &State, provider: &Provider, edit: &GroupEdit) -> BTreeSet<UserId> {
    edit.added.iter().copied().filter(|id| find_user(state, provider, *id).is_ok()).collect()
}

/// The groups with a deny that the provider's directory deleted under this external id, or else under this name.
fn former_groups<'s>(
    state: &'s State,
    provider: &Provider,
    name: &str,
    external_id: Option<&str>,
) -> Vec<&'s Group> {
    let Some(tenant) = state.tenants.get(&provider.tenant) else { return Vec::new() };
    let mut by_id = Vec::new();
    let mut by_name = Vec::new();
    for group in tenant.groups.values().map(|it| &**it) {
        let lost = tenant.ledger.get(&EntryKind::SourceLost.key(group.id, ""));
        if let Some([writer, former_name, former_id]) = lost.map(|it| it.values.as_slice())
            && *writer == provider.id.text()
            && is_restricted(state, group)
        {
            by_id.extend(
                (!former_id.is_empty() && external_id == Some(former_id.as_str())).then_some(group),
            );
            // A namesake may be an unrelated group.
            let grants = tenant.policy().grants(&Term::Group(group.id));
            by_name.extend((former_name.eq_ignore_ascii_case(name) && !grants).then_some(group));
        }
    }
    if by_id.is_empty() { by_name } else { by_id }
}

pub(super) fn create(
    state: &State,
    provider: &Provider,
    id: GroupId,
    edit: &GroupEdit,
    mark: Mark<'_>,
) -> Result<Vec<Fact>, Rejection> {
    let tenant = state.tenants.get(&provider.tenant).ok_or_else(|| {
        let detail = "a global provider has no groups; turn off the provisioning of groups";
        Rejection::invalid("source_invalid", detail)
    })?;
    let name = edit.name.as_deref().unwrap_or_default();
    check_new_name(state, provider, name, "")?;
    let users = added_users(state, provider, edit);
    let former = former_groups(state, provider, name, mark.external_id);
    if !former.is_empty() {
        // Clients create a group first and fill it later, so an empty list ends no membership.
        let write =
            |group| mark.write(provider, group, name, &users, |_| !users.is_empty()).transpose();
        return former.into_iter().filter_map(write).collect();
    }

    check_limit("groups", "tenant", tenant.groups.len() + 1, GROUPS_MAX)?;
    if tenant.groups.contains_key(&id) {
        return Err(Rejection::conflict("group_exists", "a group with this id already exists"));
    }
    let created = v1::GroupCreated {
        group_id: id.text(),
        name: unused_name(tenant, name),
        ..Default::default()
    };
    let updated = v1::GroupUpdated {
        group_id: id.text(),
        source: Some(mark.source(provider, name, "").to_proto()),
        added_user_ids: users.iter().map(UserId::text).collect(),
        ..Default::default()
    };
    Ok([Kind::Created(created), Kind::Updated(updated)].map(|it| group_fact(provider, it)).into())
}

pub(super) fn update(
    state: &State,
    provider: &Provider,
    id: GroupId,
    edit: &GroupEdit,
    mark: Mark<'_>,
) -> Result<Vec<Fact>, Rejection> {
    let (_, own) = find_group(state, provider, id)?;
    let name = edit.name.as_deref().filter(|name| *name != own);
    if let Some(name) = name {
        check_new_name(state, provider, name, own)?;
    }
    let (added, mut facts) = (added_users(state, provider, edit), Vec::new());
    for (group, _) in state.provider_groups(provider).filter(|(_, value)| *value == own) {
        let is_excluded = |id: &UserId| edit.clears || edit.removed.contains(id);
        let kept = group.users.iter().filter(|id| !is_excluded(id));
        facts.extend(mark.write(
            provider,
            group,
            name.unwrap_or(own),
            &kept.chain(&added).copied().collect(),
            is_excluded,
        )?);
    }
    Ok(facts)
}

pub(super) fn delete(
    state: &State,
    level: u32,
    provider: &Provider,
    id: GroupId,
) -> Result<Vec<Fact>, Rejection> {
    let (_, own) = find_group(state, provider, id)?;
    let tenant = state.tenants.get(&provider.tenant).ok_or_else(group_unknown)?;
    let mut facts = Vec::new();
    for (group, _) in state.provider_groups(provider).filter(|(_, value)| *value == own) {
        let group_id = group.id.text();
        let kind = if group.nodes.is_empty() && check_group_unused(tenant, group).is_ok() {
            Kind::Deleted(v1::GroupDeleted { group_id })
        } else {
            facts.extend(clear(state, level, provider, group)?);
            // The flag distinguishes this from an administrator who takes the group away from the provider.
            let provisioned = (level >= LEVEL_10).then_some(true);
            let source = Some(v1::GroupSource { provisioned, ..Default::default() });
            Kind::Updated(v1::GroupUpdated { group_id, source, ..Default::default() })
        };
        facts.push(group_fact(provider, kind));
    }
    Ok(facts)
}
