//! Finds what restricted a provider's user who was deleted, and who now comes back under a new id.
//!
//! A login knows the user's subject, and a directory the external id or the name. So the ledger has an entry for each, whose
//! values begin with all of them. A directory's own disabling has one entry for the subject, without values: only logins obey it.

use crate::id::{GroupId, UserId};
use crate::policy::selector::Term;
use crate::state::ledger::{Entry, EntryKind};
use crate::state::provider::Identity;
use crate::state::{Group, Role, State, TenantState, User};
use std::sync::Arc;

/// The length of [`identifiers_of`].
pub(crate) const IDENTIFIER_COUNT: usize = 4;
/// The subject and the external id come first. Names can pass to other users.
const ID_COUNT: usize = 2;

impl User {
    pub fn is_disabled_by_administrator(&self) -> bool {
        self.is_deactivated()
            && !self.identity.as_ref().is_some_and(|it| it.is_disabled_by_provisioning)
    }
}

/// The subject, the external id, and the hashes of both names. Those that are unknown are empty.
pub(crate) fn identifiers_of(state: &State, identity: &Identity) -> Vec<String> {
    let provider = state.providers.get(&identity.provider).filter(|_| identity.is_provisioned());
    let external_name = provider.map(|it| it.name_hash(&identity.external_name));
    let known = [&identity.subject, &identity.external_id, &identity.name_hash];
    known.iter().map(ToString::to_string).chain([external_name.unwrap_or_default()]).collect()
}

/// A deleted user who was demoted, or whom a deny or an exception applied to. The next record of the identity inherits that.
pub(crate) struct FormerUser<'t> {
    /// The rules and the ledger's demotions still have this id.
    pub id: UserId,
    /// After the identifiers, its values are that id and those of the restricting groups.
    pub entry: &'t Arc<Entry>,
    tenant: &'t TenantState,
}

impl<'t> FormerUser<'t> {
    pub fn find(state: &State, tenant: &'t TenantState, identity: &Identity) -> Option<Self> {
        let entry = entry_of_identity(EntryKind::FormerUser, state, tenant, identity)?;
        Some(Self { id: UserId::of(entry.values.get(IDENTIFIER_COUNT)?), entry, tenant })
    }

    /// The role, unless it would undo an administrator's demotion.
    pub fn limit_role(&self, role: Role) -> Role {
        let granted =
            self.tenant.ledger.firm_demotions_undone(self.id, role).flat_map(|it| &it.values);
        let limit =
            granted.filter_map(|it| Role::of(it)).min_by_key(|it| it.rank()).unwrap_or(role);
        if limit.exceeds(role) { Role::Basic } else { limit }
    }

    /// The groups in which the successor becomes unconfirmed.
    pub fn inherited_groups(&self, successor: UserId) -> Vec<&'t Group> {
        let ids = self.entry.values.iter().skip(IDENTIFIER_COUNT + 1);
        let groups = ids.filter_map(|id| self.tenant.groups.get(&GroupId::of(id)));
        groups.filter(|it| !it.may_have_user(successor)).map(|it| &**it).collect()
    }
}

/// The entry that keeps an identity out. A rule cannot follow a user to a new id, so it does that while it restricts the former one.
pub(crate) fn revocation_of_identity<'t>(
    state: &State,
    tenant: &'t TenantState,
    identity: &Identity,
) -> Option<&'t Arc<Entry>> {
    entry_of_identity(EntryKind::UserDeleted, state, tenant, identity).or_else(|| {
        let former = FormerUser::find(state, tenant, identity)?;
        tenant.restricts(&Term::User(former.id)).then_some(former.entry)
    })
}

pub(crate) fn entry_of_identity<'t>(
    kind: EntryKind,
    state: &State,
    tenant: &'t TenantState,
    identity: &Identity,
) -> Option<&'t Arc<Entry>> {
    let identifiers = identifiers_of(state, identity);
    let has_other_id = |entry: &Entry| {
        let mut ids = identifiers.iter().zip(&entry.values).take(ID_COUNT);
        ids.any(|(id, revoked)| !id.is_empty() && !revoked.is_empty() && id != revoked)
    };

    let mut known = identifiers.iter().enumerate().filter(|(_, it)| !it.is_empty());
    known.find_map(|(index, identifier)| {
        let entry = tenant.ledger.get(&kind.key(identity.provider, identifier))?;
        let applies = match entry.values.is_empty() {
            true => !identity.is_provisioned(),
            false => index < ID_COUNT || !has_other_id(entry),
        };
        applies.then_some(entry)
    })
}
