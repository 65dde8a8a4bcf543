//! Records the revocations of users, their identities and their roles.

use super::Observer;
use crate::event::{LEVEL_9, LEVEL_10};
use crate::id::UserId;
use crate::nouns::provider::account::role_provider;
use crate::nouns::provider::revocation::{identifiers_of, revocation_of_identity};
use crate::state::ledger::{Entry, EntryKind, Source};
use crate::state::provider::Identity;
use crate::state::{Role, User};
use cvlan_proto::v1::{self, user_event};

impl Observer<'_> {
    pub(super) fn observe_user(&mut self, kind: &user_event::Kind) {
        use user_event::Kind;
        let state = self.state;
        let find = |id: &str| state.users.get(&UserId::of(id));
        match kind {
            Kind::RoleChanged(e) => self.observe_role(e),
            Kind::Disabled(e) => self.record(EntryKind::UserDisabled.key(&e.user_id, "")),
            Kind::Enabled(e) => {
                self.lift_all(&e.user_id, &[EntryKind::UserDisabled]);
                let user = find(&e.user_id).filter(|it| it.is_disabled_by_administrator());
                user.iter().flat_map(|it| &it.identity).for_each(|it| self.lift_identity(it));
            }
            Kind::Deleted(e) => {
                self.lift_all(&e.user_id, &[EntryKind::UserDisabled, EntryKind::Demoted]);
                find(&e.user_id).iter().for_each(|user| self.record_identity(user));
            }
            Kind::Linked(e) => {
                let Some(identity) = e.identity.as_ref().map(Identity::from_proto) else { return };
                self.lift_identity(&identity);
                self.lift(&EntryKind::UserDeleted.key(identity.provider, &identity.subject));
            }
            // Below level 10, creating the user again was how an administrator lifted the revocation.
            Kind::Created(e) => {
                let identity =
                    e.identity.as_ref().filter(|_| state.system.feature_level < LEVEL_10);
                identity.iter().for_each(|it| self.lift_identity(&Identity::from_proto(it)));
            }
            Kind::PasswordChanged(_)
            | Kind::SessionEnded(_)
            | Kind::LoggedIn(_)
            | Kind::Provisioned(_) => {}
        }
    }

    fn record_identity(&mut self, deleted: &User) {
        let Some(identity) = deleted.identity.as_ref().filter(|_| deleted.is_deactivated()) else {
            return;
        };
        let key_of = |identifier: &str| EntryKind::UserDeleted.key(identity.provider, identifier);
        if self.level >= LEVEL_10 && deleted.is_disabled_by_administrator() {
            // A user who was provisioned again has no subject yet.
            let mut values = identifiers_of(self.state, identity);
            let earlier = revocation_of_identity(self.state, self.tenant, identity);
            for (value, earlier) in values.iter_mut().zip(earlier.iter().flat_map(|it| &it.values))
            {
                if value.is_empty() {
                    value.clone_from(earlier);
                }
            }
            for identifier in values.iter().filter(|it| !it.is_empty()) {
                self.insert(Entry { values: values.clone(), ..self.entry(key_of(identifier)) });
            }
        } else if !identity.subject.is_empty() {
            self.record(key_of(&identity.subject));
        }
    }

    fn lift_identity(&mut self, identity: &Identity) {
        let entry = revocation_of_identity(self.state, self.tenant, identity);
        if let Some(entry) = entry.filter(|_| self.level >= LEVEL_10) {
            for identifier in entry.values.iter().chain([&entry.key.detail]) {
                self.lift(&EntryKind::UserDeleted.key(identity.provider, identifier));
            }
        }
    }

    fn observe_role(&mut self, changed: &v1::UserRoleChanged) {
        let Some(user) = self.state.users.get(&UserId::of(&changed.user_id)) else { return };
        let Some(role) = Role::of(&changed.role) else { return };
        let values = vec![changed.role.clone()];
        if role == user.role {
            for entry in self.tenant.ledger.demotions_undone(user.id, Role::Superadmin) {
                self.insert(Entry {
                    values: entry.values.clone(),
                    ..self.entry(entry.key.clone())
                });
            }
        }
        if role.rank() < user.role.rank() {
            let entry = self.entry(EntryKind::Demoted.key(user.id, user.role.as_str()));
            // Below level 9 an event has no cause, and only the provider sets a role that it maps.
            let is_mapped = self.state.system.feature_level < LEVEL_9
                && role_provider(self.state, user).is_some();
            let fallback = if is_mapped { Source::Login } else { entry.source };
            let source = Source::parse(changed.cause()).unwrap_or(fallback);
            return self.insert(Entry { source, values, ..entry });
        }

        for entry in self.tenant.ledger.demotions_undone(user.id, role) {
            self.lift(&entry.key);
            if Role::of(&entry.key.detail).is_some_and(|former| role.rank() < former.rank()) {
                self.insert(Entry { values: values.clone(), ..Entry::clone(entry) });
            }
        }
    }
}
