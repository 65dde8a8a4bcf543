//! A tenant's ledger: its revocations, and the settings whose last writer is a command, each with its author and reason.
//!
//! Settings alone do not show that a deleted device was stolen, or that a role was once higher. The ledger does, also after
//! the history is trimmed. `ledger_fold/` writes it, and `settings/review.rs` compares change sets with it.

use crate::auth::role::Role;
use crate::id::{CommandId, CvlanId, Seq, UserId};
use crate::machine::Unreadable;
use crate::named_enum::named_enum;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;
use cvlan_proto::v1::saved_row::Row;
use imbl::{OrdMap, OrdSet};
use sha2::{Digest as _, Sha256};
use std::fmt::Display;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of pinned entries per tenant. The oldest is dropped first.
pub const PINNED_MAX: usize = 1_000_000;
/// The same for edits, of which a bulk change makes one for each node. Drift has as many again.
pub const EDITS_MAX: usize = 200_000;
/// The same for the other entries.
pub const UNPINNED_MAX: usize = 50_000;
/// How long a deleted server's name is withheld from users and from other kinds of machine.
pub const NAME_HOLD_MS: u64 = 30 * 24 * 3_600_000;

named_enum! {
    /// What happened. Each comment names the entry's subject, and then its detail. Snapshots have the entries in this order.
    /// Only `ledger_fold/level_9.rs` knows the kinds without a comment.
    EntryKind {
        /// A node. It can have several: see `revocations.rs`.
        Disabled = "disabled",
        /// A node, and its former key. If its owner replaced the key, the value is that user's id.
        KeyReplaced = "key_replaced",
        /// A node, and its last key.
        Lost = "lost",
        /// A node, and its last key.
        Deleted = "deleted",
        /// A deleted node, and its last owner.
        Owned = "owned",
        /// A user.
        UserDisabled = "user_disabled",
        /// A provider, and an identifier of a user who was disabled and then deleted: see `provider/revocation.rs`.
        UserDeleted = "user_deleted",
        /// A user, and the former role. The value is the highest role that was granted since.
        Demoted = "demoted",
        MemberRemoved = "member_removed",
        MemberRestricted = "member_restricted",
        TagRemoved = "tag_removed",
        TagRestricted = "tag_restricted",
        AllowNarrowed = "allow_narrowed",
        RouteDeleted = "route_deleted",
        RecordDeleted = "record_deleted",
        DomainDeleted = "domain_deleted",
        AllowDeleted = "allow_deleted",
        DenyAdded = "deny_added",
        ApprovalRequired = "approval_required",
        SelfServiceEnded = "self_service_ended",
        /// A CVLAN, and the name that a server had. The values are the server's tags.
        NameHeld = "name_held",
        /// A CVLAN, and the name of a machine that a file lists and that has not enrolled.
        NameAwaited = "name_awaited",
        /// A machine that took a held or awaited name from its host name.
        NameUnaccepted = "name_unaccepted",
        /// A group that has lost its source. If the directory deleted it, the values are the provider, the name and the external id.
        SourceLost = "source_lost",
        AppsEnded = "apps_ended",
        /// The machine key of an app that was deleted with a revocation, and its node.
        AppMachine = "app_machine",
        /// A setting whose last writer is a command: see [`Setting`]. The values are what commands have appended to it. It
        /// has none once they have removed or replaced anything.
        Edited = "edited",
        /// A provider, and an identifier of a user who was deleted with restrictions: see `provider/revocation.rs`.
        FormerUser = "former_user",
        /// A node or its owner, and the subnet of a route that an administrator took from that node.
        RouteRefused = "route_refused",
        /// The role `helpdesk`, and a user whose password it has set.
        PasswordKnown = "password_known",
        /// The role `helpdesk`, and a node or registration token whose key was added with such a password.
        KeyKnown = "key_known",
        /// A setting that was changed outside the files, and the first event of that command: see `settings/drift/`. The values
        /// are those that the command replaced.
        Drifted = "drifted",
    }
}

named_enum! {
    /// The kind of command that made an entry.
    Source {
        Command = "command",
        File = "file",
        Revert = "revert",
        Rollback = "rollback",
        Directory = "directory",
        Login = "login",
    }
}

impl EntryKind {
    /// Returns true if only a command that names it undoes it.
    pub fn is_revocation(self) -> bool {
        matches!(
            self,
            Self::Disabled
                | Self::KeyReplaced
                | Self::Lost
                | Self::Owned
                | Self::UserDisabled
                | Self::UserDeleted
                | Self::Demoted
                | Self::FormerUser
        )
    }

    pub fn key(self, subject: impl ToString, detail: impl ToString) -> EntryKey {
        EntryKey { subject: subject.to_string(), kind: self, detail: detail.to_string() }
    }

    fn has_wg_key(self) -> bool {
        matches!(self, Self::KeyReplaced | Self::Lost | Self::Deleted)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryKey {
    pub subject: String,
    pub kind: EntryKind,
    pub detail: String,
}

impl EntryKey {
    pub(crate) fn known_password(user: impl ToString) -> Self {
        EntryKind::PasswordKnown.key(Role::Helpdesk.as_str(), user)
    }

    pub(crate) fn known_key(node_or_token: impl ToString) -> Self {
        EntryKind::KeyKnown.key(Role::Helpdesk.as_str(), node_or_token)
    }

    pub fn to_reference(&self, seq: Seq) -> v1::LedgerReference {
        let Self { subject, kind, detail } = self.clone();
        v1::LedgerReference { subject, kind: kind.as_str().to_owned(), detail, seq: seq.0 }
    }

    pub fn from_reference(reference: &v1::LedgerReference) -> Option<Self> {
        Some(EntryKind::parse(&reference.kind)?.key(&reference.subject, &reference.detail))
    }
}

/// A resource, identified as a file does. A file creates a deleted group or route under another id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setting(String);

impl Setting {
    /// `kind` is that of a change.
    pub fn new(kind: &str, identity: impl Display) -> Self {
        Self(format!("{kind}/{identity}"))
    }

    pub fn route(router: impl Display, subnet: impl Display) -> Self {
        Self::new("route", format_args!("{router}/{subnet}"))
    }

    /// `name` is in its stored form.
    pub fn dns_name(kind: &str, cvlan: impl Display, name: &str) -> Self {
        Self::new(kind, format_args!("{cvlan}/{name}"))
    }

    /// The kind and the identity in the key of an edit.
    pub fn parts_of(key: &EntryKey) -> Option<(&str, &str)> {
        key.subject.split_once('/').filter(|_| key.kind == EntryKind::Edited)
    }

    /// The resource as a whole: a command has created or deleted it.
    pub fn whole(&self) -> EntryKey {
        self.field("")
    }

    pub fn field(&self, name: &str) -> EntryKey {
        EntryKind::Edited.key(&self.0, name)
    }

    /// A tag, the id of a group's node or user, or a DNS record's target.
    pub fn member(&self, member: &str) -> EntryKey {
        self.field(&format!("/{member}"))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub key: EntryKey,
    pub seq: Seq,
    pub time_ms: u64,
    pub command: CommandId,
    /// Empty if the event precedes the ledger.
    pub author: String,
    pub reason: String,
    pub source: Source,
    /// The pending change of the command; 0 if it had no timer.
    pub timer: u64,
    /// A file made this change, was applied with it, or has overwritten this edit.
    pub is_acknowledged: bool,
    /// [`outline_of`] that file; 0 if it was applied below feature level 9.
    pub outline: u64,
    /// Dropping this entry could give access back.
    pub is_pinned: bool,
    /// See [`EntryKind`].
    pub values: Vec<String>,
    /// The last WireGuard file of a deleted device whose key had been replaced.
    pub config: Option<Box<v1::DeviceConfig>>,
    /// What the edits of this field have replaced: see `ledger_fold/former_versions.rs`.
    pub former: Option<Box<v1::FormerVersions>>,
}

impl Entry {
    /// An entry without an author.
    pub fn new(key: EntryKey, seq: Seq) -> Self {
        Self {
            is_pinned: key.kind.is_revocation()
                || matches!(
                    key.kind,
                    EntryKind::NameUnaccepted
                        | EntryKind::RouteRefused
                        | EntryKind::PasswordKnown
                        | EntryKind::KeyKnown
                ),
            key,
            seq,
            time_ms: 0,
            command: CommandId::default(),
            author: String::new(),
            reason: String::new(),
            source: Source::Command,
            timer: 0,
            is_acknowledged: false,
            outline: 0,
            values: Vec::new(),
            config: None,
            former: None,
        }
    }

    pub fn is_revocation(&self) -> bool {
        self.key.kind.is_revocation()
    }

    /// `event 12 by ann, reason: stolen`. Authors and reasons are for callers who may list users.
    pub fn origin(&self, shows_author: bool) -> String {
        match (self.author.as_str(), self.reason.as_str()) {
            ("", _) if self.seq == Seq(0) => "a deletion in the directory".to_owned(),
            ("", _) => format!("event {} or earlier", self.seq),
            _ if !shows_author => format!("event {}", self.seq),
            (author, "") => format!("event {} by {author}", self.seq),
            (author, reason) => format!("event {} by {author}, reason: {reason}", self.seq),
        }
    }

    pub(crate) fn to_row(&self) -> v1::SavedLedgerEntry {
        let Self {
            key,
            seq,
            time_ms,
            command,
            author,
            reason,
            source,
            timer,
            is_acknowledged,
            is_pinned,
            outline,
            values,
            config,
            former,
        } = self.clone();
        v1::SavedLedgerEntry {
            reference: Some(key.to_reference(seq)),
            time_ms,
            command: command.0.as_bytes().to_vec(),
            author,
            reason,
            source: source.as_str().to_owned(),
            timer,
            acknowledged: is_acknowledged,
            outline,
            pinned: is_pinned,
            values,
            config: config.map(|it| *it),
            former: former.map(|it| *it),
        }
    }

    pub(crate) fn from_row(row: v1::SavedLedgerEntry) -> Option<Self> {
        let reference = row.reference?;
        Some(Self {
            key: EntryKey::from_reference(&reference)?,
            seq: Seq(reference.seq),
            time_ms: row.time_ms,
            command: CommandId(Uuid::from_slice(&row.command).ok()?),
            author: row.author,
            reason: row.reason,
            source: Source::parse(&row.source)?,
            timer: row.timer,
            is_acknowledged: row.acknowledged,
            outline: row.outline,
            is_pinned: row.pinned,
            values: row.values,
            config: row.config.map(Box::new),
            former: row.former.map(Box::new),
        })
    }
}

#[derive(Clone, Default)]
pub struct Ledger {
    /// The ledger has seen all of the tenant's events after this one. `None` until feature level 9.
    pub(crate) complete_after: Option<Seq>,
    /// It is what feature level 10 makes of the whole retained history.
    pub(crate) is_complete: bool,
    /// The last command that applied a change set.
    pub(crate) change_set: Option<(CommandId, Source)>,
    /// The outline of the last applied file.
    pub(crate) outline: u64,
    /// `None` until feature level 12.
    pub drift: Option<v1::SavedDriftRecord>,
    entries: OrdMap<EntryKey, Arc<Entry>>,
    /// A WireGuard key is the detail of at most one entry.
    by_wg_key: OrdMap<String, EntryKey>,
    pinned: OrdSet<(Seq, EntryKey)>,
    edits: OrdSet<(Seq, EntryKey)>,
    drifted: OrdSet<(Seq, EntryKey)>,
    unpinned: OrdSet<(Seq, EntryKey)>,
}

impl Ledger {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.values()
    }

    pub fn get(&self, key: &EntryKey) -> Option<&Arc<Entry>> {
        self.entries.get(key)
    }

    pub fn of_subject(&self, subject: String) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let from = self.entries.range(EntryKind::Disabled.key(&subject, "")..);
        from.take_while(move |(key, _)| key.subject == subject).map(|(_, entry)| entry)
    }

    /// The entries whose subject begins with this text.
    pub(crate) fn with_prefix(&self, prefix: String) -> impl Iterator<Item = &Arc<Entry>> {
        let from = self.entries.range(EntryKind::Disabled.key(&prefix, "")..);
        from.take_while(move |(key, _)| key.subject.starts_with(&prefix)).map(|(_, entry)| entry)
    }

    /// Oldest first.
    pub fn of_kind(&self, subject: &str, kind: EntryKind) -> Vec<Arc<Entry>> {
        let entries = self.of_subject(subject.to_owned()).filter(|it| it.key.kind == kind);
        let mut entries = Vec::from_iter(entries.cloned());
        entries.sort_by_key(|it| it.seq);
        entries
    }

    /// The replacement of this key, or the deletion of the node that had it.
    pub fn of_wg_key(&self, key: &[u8]) -> Option<&Arc<Entry>> {
        if self.by_wg_key.is_empty() {
            return None;
        }
        self.entries.get(self.by_wg_key.get(&BASE64.encode(key))?)
    }

    /// The edit of a setting, unless a file has overwritten it.
    pub fn edit(&self, key: &EntryKey) -> Option<&Arc<Entry>> {
        self.get(key).filter(|it| !it.is_acknowledged)
    }

    pub(crate) fn overwritten_edits(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.edits.iter().filter_map(|(_, key)| self.get(key)).filter(|it| it.is_acknowledged)
    }

    pub fn edits_of(&self, setting: &Setting) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        self.of_subject(setting.0.clone())
    }

    /// The demotions that this role would undo.
    pub fn demotions_undone(&self, user: UserId, role: Role) -> impl Iterator<Item = &Arc<Entry>> {
        let exceeds = move |granted: &String| Role::of(granted).is_none_or(|it| role.exceeds(it));
        self.of_subject(user.text())
            .filter(move |it| it.key.kind == EntryKind::Demoted && it.values.iter().all(exceeds))
    }

    /// Those of them that no login and no directory lifts.
    pub(crate) fn firm_demotions_undone(
        &self,
        user: UserId,
        role: Role,
    ) -> impl Iterator<Item = &Arc<Entry>> {
        self.demotions_undone(user, role).filter(|it| !it.is_from_provider())
    }

    /// The entry that withholds a name.
    pub fn hold_on(&self, cvlan: CvlanId, name: &str, now_ms: u64) -> Option<&Arc<Entry>> {
        if self.is_empty() {
            return None;
        }
        let keys = [EntryKind::NameHeld, EntryKind::NameAwaited].map(|kind| kind.key(cvlan, name));
        keys.iter().filter_map(|key| self.get(key)).find(|it| now_ms < it.time_ms + NAME_HOLD_MS)
    }

    pub(crate) fn pinned_count(&self) -> usize {
        self.pinned.len()
    }

    /// Returns true once a document has stood for the tenant's files.
    pub fn has_pipeline(&self) -> bool {
        self.drift.as_ref().is_some_and(|it| it.has_pipeline)
    }

    /// Whether an API key or a trust has applied the files. `None` until their first apply at feature level 14.
    pub fn is_applied_by_api_key(&self) -> Option<bool> {
        self.drift.as_ref()?.is_applied_by_api_key
    }

    /// The event in which a user of this name was last deleted, from feature level 13.
    pub fn deletion_of_user(&self, name: &str) -> Option<u64> {
        let edits = self.of_kind(&format!("drift:user/deleted:{name}#"), EntryKind::Drifted);
        edits.last()?.key.detail.parse().ok()
    }

    pub(crate) fn drifted_count(&self) -> usize {
        self.drifted.len()
    }

    pub(crate) fn oldest_drifted(&self) -> Option<&Arc<Entry>> {
        self.get(&self.drifted.get_min()?.1)
    }

    /// The pinned entries, newest first.
    pub(crate) fn newest(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.pinned.iter().rev().filter_map(|(_, key)| self.get(key))
    }

    pub(crate) fn insert(&mut self, entry: Entry) {
        let key = entry.key.clone();
        self.remove(&key);
        if key.kind.has_wg_key() {
            if let Some(other) = self.by_wg_key.get(&key.detail).cloned() {
                self.remove(&other);
            }
            self.by_wg_key.insert(key.detail.clone(), key.clone());
        }

        let (by_age, limit) = self.pool_of(&entry);
        by_age.insert((entry.seq, key.clone()));
        let oldest = by_age.get_min().filter(|_| by_age.len() > limit).cloned();
        self.entries.insert(key, Arc::new(entry));
        if let Some((_, oldest)) = oldest {
            self.remove(&oldest);
        }
    }

    pub(crate) fn remove(&mut self, key: &EntryKey) {
        let Some(entry) = self.entries.remove(key) else { return };
        let (by_age, _) = self.pool_of(&entry);
        by_age.remove(&(entry.seq, key.clone()));
        if key.kind.has_wg_key() {
            self.by_wg_key.remove(&key.detail);
        }
    }

    /// The entries that count towards the same limit, by age, and that limit.
    fn pool_of(&mut self, entry: &Entry) -> (&mut OrdSet<(Seq, EntryKey)>, usize) {
        match entry.key.kind {
            EntryKind::Edited => (&mut self.edits, EDITS_MAX),
            EntryKind::Drifted => (&mut self.drifted, EDITS_MAX),
            _ if entry.is_pinned => (&mut self.pinned, PINNED_MAX),
            _ => (&mut self.unpinned, UNPINNED_MAX),
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        let header = self.complete_after.map(|seq| {
            Row::Ledger(v1::SavedLedger {
                complete_after: seq.0,
                outline: self.outline,
                complete: self.is_complete,
                drift: self.drift.clone(),
                change_set_command: self
                    .change_set
                    .map(|(id, _)| id.0.as_bytes().to_vec())
                    .unwrap_or_default(),
                change_set_source: self
                    .change_set
                    .map_or("", |(_, source)| source.as_str())
                    .to_owned(),
            })
        });
        header.into_iter().chain(self.iter().map(|entry| Row::LedgerEntry(entry.to_row())))
    }

    pub(crate) fn load_header(&mut self, row: &v1::SavedLedger) -> Result<(), Unreadable> {
        self.complete_after = Some(Seq(row.complete_after));
        self.is_complete = row.complete;
        self.outline = row.outline;
        self.drift.clone_from(&row.drift);
        if !row.change_set_command.is_empty() {
            let command = Uuid::from_slice(&row.change_set_command).ok().map(CommandId);
            self.change_set =
                Some(command.zip(Source::parse(&row.change_set_source)).ok_or_else(unreadable)?);
        }
        Ok(())
    }

    pub(crate) fn load_entry(&mut self, row: v1::SavedLedgerEntry) -> Result<(), Unreadable> {
        self.insert(Entry::from_row(row).ok_or_else(unreadable)?);
        Ok(())
    }
}

fn unreadable() -> Unreadable {
    Unreadable { what: "saved state", detail: "a row of a ledger is invalid".to_owned() }
}

/// Tells an edit of a file from another file, such as an old export, by the CVLANs, nodes and users that it lists.
pub fn outline_of(settings: &v1::Settings) -> u64 {
    let names = settings.cvlans.keys().chain(settings.nodes.keys()).chain(settings.users.keys());
    let digest = names
        .fold(Sha256::new(), |hash, name| hash.chain_update(name).chain_update([0]))
        .finalize();
    digest.first_chunk().map_or(1, |bytes| u64::from_le_bytes(*bytes).max(1))
}
