//! The users and groups of a takeover. Only an identity at a provider matches an existing user; a name never does.

use super::{ADDED, KEPT, SKIPPED, Takeover, derive_id, invalid};
use crate::id::{GroupId, ProviderId, UserId};
use crate::name::NAME_MAX;
use crate::nouns::Command;
use crate::nouns::group::GroupCommand;
use crate::nouns::provider::revocation::revocation_of_identity;
use crate::nouns::user::UserCommand;
use crate::rejection::Rejection;
use crate::state::Role;
use crate::state::provider::Identity;
use cvlan_proto::v1;
use std::collections::BTreeSet;

/// Number of users that one command adds to a group.
const MEMBERS_PER_COMMAND: usize = 1000;

impl Takeover<'_> {
    pub(super) fn add_users(&mut self, password_hash: &str) -> Result<(), Rejection> {
        let network = self.network;
        let mut seen = BTreeSet::new();
        for user in &network.users {
            let derived = self.derive_user_id(user);
            let state = &self.scratch.state;
            let linked = self
                .identity(user)
                .and_then(|(provider, subject)| state.user_by_identity(provider, subject));
            let existing = state.users.get(&derived).or(linked).cloned();
            match &existing {
                Some(existing) => self.note(KEPT, "user", &existing.name, ""),
                // The user may have been deleted here, and the policy may still have this id.
                None if self.is_repeat => {
                    self.note(
                        SKIPPED,
                        "user",
                        &user.name,
                        "only the first takeover creates users; if this user is needed, run \
                         `cvlanctl user create`",
                    );
                    continue;
                }
                None => self.create_user(derived, user, password_hash)?,
            }

            let id = existing.map_or(derived, |existing| existing.id);
            if self.users.insert(&user.name, id).is_some() || !seen.insert(id) {
                return Err(invalid(format!("user {:?} is listed twice", user.name)));
            }
        }
        Ok(())
    }

    /// Skips the ids of erased users, because no controller would record their flows and logins.
    fn derive_user_id(&self, user: &v1::TakeoverUser) -> UserId {
        let mut id = UserId(derive_id(self.tenant, "user", user.source_id.as_bytes()));
        while self.scratch.state.erasures.contains(&(self.tenant, id)) {
            id = UserId(derive_id(self.tenant, "successor", id.0.as_bytes()));
        }
        id
    }

    /// The tenant's provider with the user's issuer, and the user's subject there.
    fn identity<'u>(&self, user: &'u v1::TakeoverUser) -> Option<(ProviderId, &'u str)> {
        let providers = self.scratch.state.providers_of(self.tenant);
        let matching = providers.filter(|it| it.subject_claim == "sub").filter_map(|provider| {
            let rest = user.identity.strip_prefix(provider.issuer.trim_end_matches('/'))?;
            Some((provider.id, rest.strip_prefix('/').filter(|subject| !subject.is_empty())?))
        });
        matching.min_by_key(|(_, subject)| subject.len())
    }

    fn create_user(
        &mut self,
        id: UserId,
        user: &v1::TakeoverUser,
        password_hash: &str,
    ) -> Result<(), Rejection> {
        let tenant = self.tenant;
        let name = self.free_user_name(&user.name);
        self.scratch.run(Command::User(UserCommand::Create {
            tenant,
            id,
            name: name.clone(),
            role: Role::Basic.as_str().to_owned(),
            password_hash: password_hash.to_owned(),
        }))?;

        let login = match self.identity(user) {
            Some((provider, subject)) => self.link_user(id, provider, subject)?,
            None if user.identity.is_empty() => {
                "needs a password for the next login; set one with `cvlanctl user passwd`"
                    .to_owned()
            }
            None => format!(
                "no provider matches {}; run `cvlanctl user link` before the next login",
                user.identity
            ),
        };
        let renamed = if name == user.name { "" } else { "renamed, because the name is in use; " };
        self.note(ADDED, "user", &name, &format!("{renamed}{login}"));
        Ok(())
    }

    /// Returns a line for the report.
    fn link_user(
        &mut self,
        id: UserId,
        provider: ProviderId,
        subject: &str,
    ) -> Result<String, Rejection> {
        let tenant = self.tenant;
        let identity = Identity { provider, subject: subject.into(), ..Identity::default() };
        if revocation_of_identity(&self.scratch.state, self.tenant_state()?, &identity).is_some() {
            self.scratch.run(Command::User(UserCommand::Disable {
                tenant,
                id,
                tokens: Vec::new(),
            }))?;
            return Ok("disabled, because this account belonged to a deleted user of this tenant \
                who was disabled or is still restricted by a rule; to admit the user, run \
                `cvlanctl user link` and `cvlanctl user enable`"
                .to_owned());
        }

        let request = v1::UserLinkRequest {
            provider: provider.text(),
            subject: subject.to_owned(),
            ..Default::default()
        };
        Ok(match self.scratch.run(Command::User(UserCommand::Link { tenant, id, request })) {
            Ok(()) => "logs in at the same identity provider".to_owned(),
            Err(rejection) => format!("not linked to the identity provider: {}", rejection.detail),
        })
    }

    fn free_user_name(&self, wanted: &str) -> String {
        let numbered = (2..u32::MAX).map(|number| {
            let suffix = format!("-{number}");
            wanted.chars().take(NAME_MAX - suffix.len()).chain(suffix.chars()).collect()
        });
        let mut names = std::iter::once(wanted.to_owned()).chain(numbered);
        names
            .find(|name| self.scratch.state.user_find(self.tenant, name).is_none())
            .unwrap_or_default()
    }

    pub(super) fn add_groups(&mut self) -> Result<(), Rejection> {
        let network = self.network;
        for group in &network.groups {
            let id = GroupId(derive_id(self.tenant, "group", group.name.as_bytes()));
            let users: Result<BTreeSet<UserId>, _> =
                group.users.iter().map(|name| self.user_id(name)).collect();
            if !self.is_repeat {
                self.create_group(id, group, &users?)?;
                continue;
            }

            let current = self.tenant_state()?.groups.get(&id).zip(users.ok());
            if current.is_some_and(|(current, users)| current.users.iter().eq(&users)) {
                self.note(KEPT, "group", &group.name, "");
            } else {
                let detail = "the existing group has different users, and a repeated takeover \
                     changes no group; edit it with `cvlanctl group add` or `cvlanctl group \
                     remove`";
                self.note(SKIPPED, "group", &group.name, detail);
            }
        }
        Ok(())
    }

    fn create_group(
        &mut self,
        id: GroupId,
        group: &v1::TakeoverGroup,
        users: &BTreeSet<UserId>,
    ) -> Result<(), Rejection> {
        let tenant = self.tenant;
        let request = v1::GroupCreateRequest {
            name: group.name.clone(),
            description: group.description.clone(),
            ..Default::default()
        };
        self.scratch.run(Command::Group(GroupCommand::Create { tenant, id, request }))?;

        let users: Vec<String> = users.iter().map(|user| user.text()).collect();
        for users in users.chunks(MEMBERS_PER_COMMAND) {
            let request =
                v1::GroupUpdateRequest { add_users: users.to_vec(), ..Default::default() };
            self.scratch.run(Command::Group(GroupCommand::Update { tenant, id, request }))?;
        }
        self.note(ADDED, "group", &group.name, &crate::name::plural(users.len(), "user"));
        Ok(())
    }
}
