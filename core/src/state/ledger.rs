//! A tenant's ledger: the changes that took access away and still stand, each with its author and reason.
//!
//! Settings alone do not show that a deleted device was stolen, or that a role was once higher. The ledger does, also after
//! the history is trimmed. `ledger_fold.rs` writes it, and `settings/revocations.rs` compares change sets with it.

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
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of pinned entries per tenant. The oldest is dropped first.
pub const PINNED_MAX: usize = 1_000_000;
/// The same for the other entries.
pub const UNPINNED_MAX: usize = 50_000;
/// How long a deleted server's name is withheld from users and from other kinds of machine.
pub const NAME_HOLD_MS: u64 = 30 * 24 * 3_600_000;

named_enum! {
    /// What happened. Each comment names the entry's subject, and then its detail.
    EntryKind {
        /// A node.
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
        /// A provider, and the subject of a user who was disabled and then deleted.
        UserDeleted = "user_deleted",
        /// A user, and the former role. The value is the highest role that was granted since.
        Demoted = "demoted",
        /// A group's name, and the id of a node or user. A file recreates a group under another id.
        MemberRemoved = "member_removed",
        /// The same for a new member of a group that a rule restricts.
        MemberRestricted = "member_restricted",
        /// A node, and the tag.
        TagRemoved = "tag_removed",
        /// A node, and its new tag that a rule restricts.
        TagRestricted = "tag_restricted",
        /// A rule's name.
        AllowNarrowed = "allow_narrowed",
        /// The router, and the prefix.
        RouteDeleted = "route_deleted",
        /// A CVLAN, and the record's name.
        RecordDeleted = "record_deleted",
        /// A CVLAN, and the domain.
        DomainDeleted = "domain_deleted",
        /// A rule's name.
        AllowDeleted = "allow_deleted",
        /// A rule's name.
        DenyAdded = "deny_added",
        /// A CVLAN.
        ApprovalRequired = "approval_required",
        /// A CVLAN.
        SelfServiceEnded = "self_service_ended",
        /// A CVLAN, and the name that a server had. The values are the server's tags.
        NameHeld = "name_held",
        /// A CVLAN, and the name of a machine that a file lists and that has not enrolled.
        NameAwaited = "name_awaited",
        /// A machine that took a held or awaited name from its host name.
        NameUnaccepted = "name_unaccepted",
        /// A group that its provider's directory deleted.
        SourceLost = "source_lost",
        /// A CVLAN.
        AppsEnded = "apps_ended",
        /// The machine key of an app that was deleted with a revocation, and its node.
        AppMachine = "app_machine",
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Only a command that names it undoes it.
    Revocation,
    /// A file or a revert undoes it with a warning, unless the caller keeps it.
    Restriction,
    /// No change set undoes it.
    Remark,
}

impl EntryKind {
    pub fn class(self) -> Class {
        match self {
            Self::Disabled
            | Self::KeyReplaced
            | Self::Lost
            | Self::Owned
            | Self::UserDisabled
            | Self::UserDeleted
            | Self::Demoted => Class::Revocation,
            Self::Deleted
            | Self::MemberRemoved
            | Self::MemberRestricted
            | Self::TagRemoved
            | Self::TagRestricted
            | Self::AllowNarrowed
            | Self::RouteDeleted
            | Self::RecordDeleted
            | Self::DomainDeleted
            | Self::AllowDeleted
            | Self::DenyAdded
            | Self::ApprovalRequired
            | Self::SelfServiceEnded
            | Self::AppsEnded => Class::Restriction,
            Self::NameHeld
            | Self::NameAwaited
            | Self::NameUnaccepted
            | Self::SourceLost
            | Self::AppMachine => Class::Remark,
        }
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
    pub fn to_reference(&self, seq: Seq) -> v1::LedgerReference {
        let Self { subject, kind, detail } = self.clone();
        v1::LedgerReference { subject, kind: kind.as_str().to_owned(), detail, seq: seq.0 }
    }

    pub fn from_reference(reference: &v1::LedgerReference) -> Option<Self> {
        Some(EntryKind::parse(&reference.kind)?.key(&reference.subject, &reference.detail))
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
    /// A file made this change, or was applied with it. An edit of the file may undo it.
    pub is_acknowledged: bool,
    /// [`outline_of`] that file; 0 if it was applied below feature level 9.
    pub outline: u64,
    /// Dropping this entry could give access back.
    pub is_pinned: bool,
    /// See [`EntryKind`].
    pub values: Vec<String>,
    /// The last WireGuard file of a deleted device whose key had been replaced.
    pub config: Option<Box<v1::DeviceConfig>>,
}

impl Entry {
    /// An entry without an author.
    pub fn new(key: EntryKey, seq: Seq) -> Self {
        Self {
            is_pinned: key.kind.class() == Class::Revocation
                || key.kind == EntryKind::NameUnaccepted,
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
        }
    }

    /// Returns true if a file, a login or a directory could lift it. An administrator who repeats it makes it firm.
    pub fn is_liftable(&self) -> bool {
        self.is_acknowledged || matches!(self.source, Source::Login | Source::Directory)
    }

    pub fn is_revocation(&self) -> bool {
        self.key.kind.class() == Class::Revocation
    }

    /// `event 12 by ann, reason: stolen`
    pub fn origin(&self) -> String {
        match (self.author.as_str(), self.reason.as_str()) {
            ("", _) => format!("event {} or earlier", self.seq),
            (author, "") => format!("event {} by {author}", self.seq),
            (author, reason) => format!("event {} by {author}, reason: {reason}", self.seq),
        }
    }

    fn to_row(&self) -> Row {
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
        } = self.clone();
        Row::LedgerEntry(v1::SavedLedgerEntry {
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
        })
    }

    fn from_row(row: v1::SavedLedgerEntry) -> Option<Self> {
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
        })
    }
}

#[derive(Clone, Default)]
pub struct Ledger {
    /// The ledger has seen all of the tenant's events after this one. `None` until feature level 9.
    pub complete_after: Option<Seq>,
    /// The last command that applied a change set.
    pub(crate) change_set: Option<(CommandId, Source)>,
    /// The outline of the last applied file.
    pub(crate) outline: u64,
    entries: OrdMap<EntryKey, Arc<Entry>>,
    /// A WireGuard key is the detail of at most one entry.
    by_wg_key: OrdMap<String, EntryKey>,
    pinned: OrdSet<(Seq, EntryKey)>,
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

    pub fn of_subject(&self, subject: String) -> impl Iterator<Item = &Arc<Entry>> {
        let from = self.entries.range(EntryKind::Disabled.key(&subject, "")..);
        from.take_while(move |(key, _)| key.subject == subject).map(|(_, entry)| entry)
    }

    /// The replacement of this key, or the deletion of the node that had it.
    pub fn of_wg_key(&self, key: &[u8]) -> Option<&Arc<Entry>> {
        if self.by_wg_key.is_empty() {
            return None;
        }
        self.entries.get(self.by_wg_key.get(&BASE64.encode(key))?)
    }

    /// Returns true if the key was replaced, or if its node was deleted with a revocation other than its owner.
    pub fn is_revoked_wg_key(&self, key: &[u8]) -> bool {
        self.of_wg_key(key).is_some_and(|it| {
            it.is_revocation() || self.get(&EntryKind::Disabled.key(&it.key.subject, "")).is_some()
        })
    }

    /// The demotions that this role would undo.
    pub fn demotions_undone(&self, user: UserId, role: Role) -> impl Iterator<Item = &Arc<Entry>> {
        let exceeds =
            move |granted: &String| Role::of(granted).is_none_or(|it| it.rank() < role.rank());
        self.of_subject(user.text())
            .filter(move |it| it.key.kind == EntryKind::Demoted && it.values.iter().all(exceeds))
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

        let (by_age, limit) = match entry.is_pinned {
            true => (&mut self.pinned, PINNED_MAX),
            false => (&mut self.unpinned, UNPINNED_MAX),
        };
        by_age.insert((entry.seq, key.clone()));
        let oldest = by_age.get_min().filter(|_| by_age.len() > limit).cloned();
        self.entries.insert(key, Arc::new(entry));
        if let Some((_, oldest)) = oldest {
            self.remove(&oldest);
        }
    }

    pub(crate) fn remove(&mut self, key: &EntryKey) {
        let Some(entry) = self.entries.remove(key) else { return };
        let by_age = if entry.is_pinned { &mut self.pinned } else { &mut self.unpinned };
        by_age.remove(&(entry.seq, key.clone()));
        if key.kind.has_wg_key() {
            self.by_wg_key.remove(&key.detail);
        }
    }

    /// Adds the entries that a replay of the events before this ledger has found.
    pub fn add_earlier(&mut self, replayed: &Self) {
        for entry in replayed.iter().filter(|it| it.key.kind.class() != Class::Remark) {
            if self.get(&entry.key).is_none() {
                self.insert(Entry::clone(entry));
            }
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        let header = self.complete_after.map(|seq| {
            Row::Ledger(v1::SavedLedger {
                complete_after: seq.0,
                outline: self.outline,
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
        header.into_iter().chain(self.iter().map(|entry| entry.to_row()))
    }

    pub(crate) fn load_header(&mut self, row: &v1::SavedLedger) -> Result<(), Unreadable> {
        self.complete_after = Some(Seq(row.complete_after));
        self.outline = row.outline;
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
