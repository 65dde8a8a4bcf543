//! The form in which the ledger remembers an apply.

use crate::document::entries::EntryId;
use cvlan_core::id::Seq;
use cvlan_core::settings::drift::{DriftEntry, Part, Slot};
use cvlan_core::state::ledger::Ledger;
use cvlan_proto::v1::LedgerReference;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fmt;

/// The lowest bits of a hash tell the type of its item, so that the many entries cannot pass for anything else.
const TYPE_MASK: u32 = 3;
const ENTRY: u32 = 0;
const WITNESS: u32 = 1;
const USER: u32 = 2;
const FLAG: u32 = 3;
/// Begins the field that has the label, which may be empty.
const LABEL_PREFIX: char = '@';

/// A fact about a document.
#[derive(Clone, Copy)]
pub(super) enum Item<'d> {
    Entry(&'d EntryId),
    /// It names this user somewhere.
    User(&'d str),
    /// An earlier version has named the user with this id, and it does not.
    Dropped(&'d str),
    /// The witness for a field of an entry. The field is empty for an entry without settings.
    Setting(&'d EntryId, &'d str),
    /// The witness for the whole policy.
    Policy,
    /// The witness of an empty document.
    Nothing,
    /// It may free a name for the owners of nodes.
    FreesOwners,
    /// It may free a name everywhere, because its caller may list users.
    FreesAll,
}

impl Item<'_> {
    fn hash(self) -> u32 {
        let (item_type, text) = match self {
            Self::Entry((kind, key)) => (ENTRY, format!("{}/{key}", kind.as_str())),
            Self::User(name) => (USER, name.to_owned()),
            Self::Setting((kind, key), field) => {
                (WITNESS, format!("{}/{key}#{field}", kind.as_str()))
            }
            Self::Dropped(id) => (FLAG, id.to_owned()),
            Self::Policy => (WITNESS, "policy".to_owned()),
            Self::Nothing => (WITNESS, String::new()),
            Self::FreesOwners => (FLAG, "owners".to_owned()),
            Self::FreesAll => (FLAG, "all".to_owned()),
        };
        let hash = Sha256::digest(text).first_chunk().map_or(0, |it| u32::from_be_bytes(*it));
        hash & !TYPE_MASK | item_type
    }
}

/// The hashes of items. The ledger has each as eight hexadecimal digits.
#[derive(PartialEq, Eq)]
pub(super) struct Fingerprint(BTreeSet<u32>);

impl<'d> FromIterator<Item<'d>> for Fingerprint {
    fn from_iter<I: IntoIterator<Item = Item<'d>>>(items: I) -> Self {
        Self(items.into_iter().map(Item::hash).collect())
    }
}

impl<'d> Extend<Item<'d>> for Fingerprint {
    fn extend<I: IntoIterator<Item = Item<'d>>>(&mut self, items: I) {
        self.0.extend(items.into_iter().map(Item::hash));
    }
}

impl Fingerprint {
    pub fn union<'f>(all: impl Iterator<Item = &'f Self>) -> Self {
        Self(all.flat_map(|it| &it.0).copied().collect())
    }

    fn parse(text: &str) -> Self {
        let hashes = text.as_bytes().chunks(8).filter_map(|it| str::from_utf8(it).ok());
        Self(hashes.filter_map(|it| u32::from_str_radix(it, 16).ok()).collect())
    }

    pub fn has(&self, item: Item<'_>) -> bool {
        self.0.contains(&item.hash())
    }

    pub fn intersects(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }

    pub fn users(&self) -> impl Iterator<Item = &u32> {
        self.0.iter().filter(|it| *it & TYPE_MASK == USER)
    }

    /// The reference that stores a [`StoredApply`].
    pub fn addition(&self, label: &str, deletion: u64) -> LedgerReference {
        let part = Part::member(&format!("{LABEL_PREFIX}{label}"), self);
        Slot::REPOSITORIES.new_reference(&part, deletion)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|it| write!(f, "{it:08x}"))
    }
}

pub(super) struct StoredApply {
    pub label: String,
    pub fingerprint: Fingerprint,
    /// The event of the last deletion of a user that it has agreed with, or 0.
    pub deletion: u64,
    pub time_ms: u64,
    seq: Seq,
}

impl StoredApply {
    /// The oldest first.
    pub fn all(ledger: &Ledger) -> Vec<Self> {
        let parse = |DriftEntry { part, event, entry, .. }| {
            let Part::Member(field, text) = part else { return None };
            Some(Self {
                label: field.strip_prefix(LABEL_PREFIX)?.to_owned(),
                fingerprint: Fingerprint::parse(&text),
                deletion: event,
                time_ms: entry.time_ms,
                seq: entry.seq,
            })
        };
        let mut all =
            Vec::from_iter(Slot::REPOSITORIES.edits(ledger).into_iter().filter_map(parse));
        all.sort_by_key(|it| it.seq);
        all
    }

    /// The reference names only the event, because a fingerprint can be large.
    pub fn removal(&self) -> LedgerReference {
        LedgerReference { seq: self.seq.0, ..Slot::REPOSITORIES.new_reference(&Part::Existence, 0) }
    }
}
