//! Finds the revocation of a provider's user who was disabled and then deleted, and who now comes back under a new id.
//!
//! A login knows the user's subject, and a directory the external id or the name. So an administrator's revocation has an entry
//! for each, whose values are all of them. A directory's own has one entry for the subject, without values: only logins obey it.

use crate::state::ledger::{Entry, EntryKind};
use crate::state::provider::Identity;
use crate::state::{State, TenantState, User};
use std::sync::Arc;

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

pub(crate) fn revocation_of_identity<'t>(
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
        let entry =
            tenant.ledger.get(&EntryKind::UserDeleted.key(identity.provider, identifier))?;
        let applies = match entry.values.is_empty() {
            true => !identity.is_provisioned(),
            false => index < ID_COUNT || !has_other_id(entry),
        };
        applies.then_some(entry)
    })
}
