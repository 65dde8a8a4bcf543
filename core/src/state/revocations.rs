//! The revocations that keep a node or user disabled, or a user demoted. Each is a ledger entry of its own, and the status
//! or role is what all of them allow.
//!
//! The first entry has the key that earlier feature levels use. The detail of each further one ends in `/EVENT`.

use crate::event::LEVEL_11;
use crate::id::{NodeId, Seq, TenantId, UserId};
use crate::state::ledger::{Entry, EntryKind, Source};
use crate::state::{Node, Role, State, Status, TenantState, User};
use cvlan_proto::v1;
use std::sync::Arc;

/// Maximum number of separate entries of one kind for a node or user. Further ones share an entry, so that a scheduled
/// `node disable` cannot push other revocations out of the ledger.
pub const REVOCATIONS_MAX: usize = 16;
/// Ends the detail of that shared entry.
const MERGED: &str = "/more";

/// Values of a directory's entry. They stand for the fields of [`v1::UserDisabled`].
const UNLISTED: &str = "unlisted";
const ACTIVE_REMOVED: &str = "active_removed";
const BY_SYNC: &str = "by_sync";

impl EntryKind {
    /// The kinds of which a node or user can have several.
    pub const REPEATABLE: [Self; 3] = [Self::Disabled, Self::UserDisabled, Self::Demoted];

    pub fn is_repeatable(self) -> bool {
        Self::REPEATABLE.contains(&self)
    }
}

impl Entry {
    /// Returns true if another revocation was in force when this one was made.
    pub fn is_repeat(&self) -> bool {
        self.key.kind.is_repeatable() && self.key.detail.contains('/')
    }

    /// Returns true if it stands for several commands. Undoing one of them does not remove it.
    pub fn is_merged(&self) -> bool {
        self.is_repeat() && self.key.detail.ends_with(MERGED)
    }

    /// Returns true if a directory or a login made it, and may lift it again.
    pub fn is_from_provider(&self) -> bool {
        matches!(self.source, Source::Directory | Source::Login)
    }

    /// Records the author's role in a disabling, if that role may undo only some revocations.
    pub(crate) fn with_role(mut self, role: Option<Role>) -> Self {
        let role = role.filter(|it| {
            matches!(it, Role::Helpdesk | Role::Member) && self.source == Source::Command
        });
        self.values.extend(role.map(|it| it.as_str().to_owned()));
        self
    }

    /// The inverse of [`Self::with_role`]. A merged entry may include an administrator's command, so it has no role.
    pub(crate) fn author_role(&self) -> Option<Role> {
        Role::of(self.values.first()?).filter(|_| !self.is_merged())
    }

    /// The role before a demotion.
    pub(crate) fn former_role(&self) -> Option<Role> {
        Role::of(self.key.detail.split('/').next()?)
    }

    /// The role before a demotion, if it is above `role`.
    pub fn former_role_above(&self, role: Role) -> Option<Role> {
        self.former_role().filter(|former| former.rank() > role.rank())
    }

    /// Gives the entry a key that leaves the revocations in force untouched.
    pub(crate) fn beside(mut self, in_force: &[Arc<Self>]) -> Self {
        if in_force.len() >= REVOCATIONS_MAX && !self.is_from_provider() {
            self.key.detail += MERGED;
            self.source = Source::Command;
        } else if !in_force.is_empty() {
            self.key.detail += &format!("/{}", self.seq);
        }
        self
    }

    /// Records who disabled the user, and how.
    pub(crate) fn with_cause(self, cause: &v1::UserDisabled) -> Self {
        let source = match (cause.not_admitted(), cause.by_provisioning()) {
            (true, _) => Source::Login,
            (false, true) => Source::Directory,
            (false, false) => return self,
        };
        let values = [
            cause.unlisted().then_some(UNLISTED),
            cause.active_removed().then_some(ACTIVE_REMOVED),
            cause.by_sync().then_some(BY_SYNC),
        ];
        Self { source, values: values.into_iter().flatten().map(str::to_owned).collect(), ..self }
    }

    /// The inverse of [`Self::with_cause`].
    pub(crate) fn cause(&self) -> v1::UserDisabled {
        let has_value = |value| Some(self.values.iter().any(|it| it == value));
        v1::UserDisabled {
            user_id: self.key.subject.clone(),
            by_provisioning: Some(self.source == Source::Directory),
            not_admitted: Some(self.source == Source::Login),
            active_removed: has_value(ACTIVE_REMOVED),
            unlisted: has_value(UNLISTED),
            by_sync: has_value(BY_SYNC),
        }
    }
}

impl TenantState {
    /// The revocations of a disabled node, also of one that was disabled before the ledger began.
    pub fn disablings_of(&self, node: &Node) -> Vec<Arc<Entry>> {
        if node.status != Status::Disabled {
            return Vec::new();
        }
        let mut entries = self.ledger.of_kind(&node.id.text(), EntryKind::Disabled);
        if entries.is_empty() {
            entries.push(Entry::new(EntryKind::Disabled.key(node.id, ""), node.revision).into());
        }
        entries
    }
}

impl State {
    /// Returns false if a second revocation replaces the first. Global users have no ledger.
    pub fn keeps_each_revocation(&self, tenant: TenantId) -> bool {
        self.system.feature_level >= LEVEL_11 && !tenant.is_nil()
    }

    /// The revocations of one repeatable kind that are in force for a node or user, oldest first.
    pub fn revocations_of(&self, tenant: TenantId, id: &str, kind: EntryKind) -> Vec<Arc<Entry>> {
        let Some(tenant) = self.tenants.get(&tenant) else { return Vec::new() };
        let user = || self.users.get(&UserId::of(id)).filter(|it| it.tenant == tenant.record.id);
        let entries = match kind {
            EntryKind::Disabled => {
                tenant.nodes.get(&NodeId::of(id)).map(|it| tenant.disablings_of(it))
            }
            EntryKind::UserDisabled => user().map(|it| self.disablings_of(it)),
            _ => user().map(|_| tenant.ledger.of_kind(id, kind)),
        };
        entries.unwrap_or_default()
    }

    /// The revocations of a disabled user. Below level 11 the ledger lacks their sources, so those come from the identity.
    pub fn disablings_of(&self, user: &User) -> Vec<Arc<Entry>> {
        if !user.disabled {
            return Vec::new();
        }
        let key = EntryKind::UserDisabled.key(user.id, "");
        let ledger = self.tenants.get(&user.tenant).map(|it| &it.ledger);
        let mut entries = ledger.map(|it| it.of_kind(&key.subject, key.kind)).unwrap_or_default();
        if entries.is_empty() {
            entries.push(Entry::new(key.clone(), user.revision).into());
        }
        let Some(identity) = &user.identity else { return entries };

        if let [only] = entries.as_mut_slice() {
            let cause = v1::UserDisabled {
                by_provisioning: Some(identity.is_disabled_by_provisioning),
                not_admitted: Some(identity.is_not_admitted),
                active_removed: Some(identity.is_active_removed),
                unlisted: Some(identity.is_unlisted),
                ..only.cause()
            };
            *only = Entry::clone(only).with_cause(&cause).into();
        }
        // Below level 11, a SCIM DELETE of a disabled user made no entry.
        if identity.is_deleted && entries.iter().all(|it| it.source != Source::Directory) {
            let deletion = Entry { source: Source::Directory, ..Entry::new(key, Seq(0)) };
            entries.insert(0, deletion.beside(&entries).into());
        }
        entries
    }

    /// A directory and the logins each have at most one revocation of a user.
    pub fn disabling_by(&self, user: &User, source: Source) -> Option<Arc<Entry>> {
        self.disablings_of(user).into_iter().find(|it| it.source == source)
    }
}
