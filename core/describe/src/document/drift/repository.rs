//! Decides whether a document's repository has dropped the names of deleted users from `users`, `groups` and the owners of `nodes`.
//!
//! After a deletion, each checked apply stores a *fingerprint* of its document, with the newest deletion. That apply has shown
//! that its document names no deleted user. It speaks for a later document only if it had all of the same repository:
//!
//! - Both have the same `inputLabel`.
//! - The later document has one of its *witnesses*. Those are a few settings, and each setting is managed in only one repository.
//! - The later document lists no resource that it left out, other than new ones and those of deleted users.
//!
//! A document that lacks a section has only weak witnesses for it. They count only for a document whose section has nothing but
//! deleted names, because dropping those leaves no section in the request either.

use super::agreement::Scope;
use super::outdated::exported_entries;
use crate::document::dns::listed_names;
use crate::document::entries::{Entries, EntryId, entries_of};
use crate::document::planner::Planner;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, Identity, Part, Slot};
use cvlan_proto::v1::{self, LedgerReference};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The kinds whose entries name a user: by their key, by their `owner`, and as a member.
const KINDS: [ResourceKind; 3] = [ResourceKind::User, ResourceKind::Node, ResourceKind::Group];
/// Maximum number of witnesses that an apply stores for a section. The next commit has to keep one of them.
const WITNESSES_MAX: usize = 8;
/// Maximum number of fingerprints of one repository. The older ones stay, because the newest may have only a part of it.
const FINGERPRINTS_MAX: usize = 4;
/// The witness for the whole policy. Most others are `KIND/KEY#FIELD`, where an empty field means an entry without settings.
const POLICY: &str = "policy";
/// The witness of a document without any entry. Every document has it.
const EMPTY: &str = "empty";
/// These fields only identify a resource or a revocation, so several repositories may state them.
const REFERENCES: [&str; 5] = ["was", "owner", "subject", "seen", "alsoSeen"];

/// The hashes of a document's entries, and of the witnesses of each section. The ledger has each as eight hexadecimal digits.
struct Fingerprint(BTreeSet<u32>);

impl Fingerprint {
    fn parse(text: &str) -> Self {
        let hashes = text.as_bytes().chunks(8).filter_map(|it| str::from_utf8(it).ok());
        Self(hashes.filter_map(|it| u32::from_str_radix(it, 16).ok()).collect())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|it| write!(f, "{it:08x}"))
    }
}

fn hash(text: &str) -> u32 {
    Sha256::digest(text).first_chunk().map_or(0, |it| u32::from_be_bytes(*it))
}

fn entry_hash((kind, key): &EntryId) -> u32 {
    hash(&format!("{}/{key}", kind.as_str()))
}

fn witness_hash(section: ResourceKind, has_section: bool, witness: &str) -> u32 {
    hash(&format!("{}{} {witness}", if has_section { "" } else { "no-" }, section.as_str()))
}

fn witness_of((kind, key): &EntryId, field: &str) -> String {
    format!("{}/{key}#{field}", kind.as_str())
}

/// The event of the newest deletion that the document's repository has agreed with, for each section.
pub(super) fn agreed_deletions(
    planner: &Planner,
    settings: &v1::Settings,
) -> BTreeMap<ResourceKind, u64> {
    let document = Document::new(planner, settings);
    let resources = document.resources();
    let mut records = fingerprints(planner);
    records.retain(|(record, fingerprint)| {
        let is_new = |created_ms: u64| created_ms > record.entry.time_ms;
        resources.iter().all(|(it, created_ms)| fingerprint.0.contains(it) || is_new(*created_ms))
    });
    let newest = |kind| {
        let stated = document.stated_witnesses(kind);
        let own = records.iter().filter(|(_, it)| !it.0.is_disjoint(&stated));
        Some((kind, own.map(|(it, _)| it.event).max()?))
    };
    KINDS.into_iter().filter_map(newest).collect()
}

/// The references that record a checked document's agreement with every deletion so far. There are none if the ledger has it already.
pub(super) fn agree(
    planner: &Planner,
    settings: &v1::Settings,
    has_section: impl Fn(ResourceKind) -> bool,
) -> Vec<LedgerReference> {
    let is_deletion = |it: &DriftEntry| matches!(it.slot.identity, Identity::DeletedUser(_));
    let deletions = DriftEntry::all(&planner.original.ledger).filter(is_deletion);
    let Some(newest) = deletions.map(|it| it.event).max() else { return Vec::new() };

    let document = Document::new(planner, settings);
    let mut fingerprint = Fingerprint(document.entries.keys().map(entry_hash).collect());
    let mut witnesses = BTreeSet::new();
    // The plan of another caller does not check the names of users.
    for kind in KINDS.into_iter().filter(|it| planner.shows_users || *it == ResourceKind::Node) {
        let chosen = document.best_witnesses(kind).into_iter();
        witnesses.extend(chosen.map(|it| witness_hash(kind, has_section(kind), &it)));
    }
    fingerprint.0.extend(&witnesses);

    let mut earlier = fingerprints(planner);
    let is_stored = earlier.iter().any(|(old, it)| old.event >= newest && it.0 == fingerprint.0);
    if is_stored || witnesses.is_empty() {
        return Vec::new();
    }
    earlier.retain(|(_, it)| it.0 != fingerprint.0 && !it.0.is_disjoint(&witnesses));
    earlier.sort_by_key(|(it, _)| it.entry.seq);
    let ended = earlier.iter().rev().skip(FINGERPRINTS_MAX - 1);
    let ended = ended.map(|(it, _)| it.entry.key.to_reference(it.entry.seq));
    let part = Part::member(&record_field(planner), fingerprint);
    ended.chain([Slot::REPOSITORIES.new_reference(&part, newest)]).collect()
}

fn record_field(planner: &Planner) -> String {
    format!("@{}", planner.input_label)
}

/// The stored fingerprints with the request's label.
fn fingerprints(planner: &Planner) -> Vec<(DriftEntry, Fingerprint)> {
    let own = record_field(planner);
    let parse = |record: DriftEntry| {
        let Part::Member(field, text) = &record.part else { return None };
        (*field == own).then(|| Fingerprint::parse(text)).map(|it| (record, it))
    };
    Slot::REPOSITORIES.edits(&planner.original.ledger).into_iter().filter_map(parse).collect()
}

struct Document<'d> {
    planner: &'d Planner,
    settings: &'d v1::Settings,
    entries: Entries,
}

impl<'d> Document<'d> {
    fn new(planner: &'d Planner, settings: &'d v1::Settings) -> Self {
        Self { planner, settings, entries: entries_of(settings) }
    }

    /// Returns true for the entry of a deleted user, or of that user's node.
    fn is_of_deleted_user(&self, (kind, key): &EntryId, entry: &Value) -> bool {
        let owner = entry.get("owner").and_then(Value::as_str);
        let user = if *kind == ResourceKind::User { Some(key.as_str()) } else { owner };
        let ledger = &self.planner.original.ledger;
        user.is_some_and(|it| !Slot::deleted_user(it).edits_of(ledger, &Part::Existence).is_empty())
    }

    /// The hash of each entry that an earlier apply of the same files would have had. Users and machines appear without an edit,
    /// so they come with their time of creation.
    fn resources(&self) -> Vec<(u32, u64)> {
        let planner = self.planner;
        let exported = exported_entries(planner);
        let names = listed_names(planner, self.settings);
        let created_ms = |id: &EntryId| match id.0 {
            ResourceKind::Node => Some(planner.any_node_named(&id.1)?.created_ms),
            ResourceKind::User => {
                Some(planner.scratch.state.user_find(planner.tenant_id, &id.1)?.created_ms)
            }
            _ => (exported.contains_key(id) || names.contains_key(id)).then_some(0),
        };
        let new_keys = Scope::new(planner, &Default::default(), self.settings).new_keys();
        let entries = self.entries.iter().filter(|(id, _)| !new_keys.contains(id));
        let entries = entries.filter(|(id, it)| !self.is_of_deleted_user(id, it));
        entries.filter_map(|(id, _)| Some((entry_hash(id), created_ms(id)?))).collect()
    }

    /// Takes the best evidence that the document has. Two repositories rarely state a setting of the same user. They may well
    /// repeat a CVLAN's settings, or list the same entry.
    fn best_witnesses(&self, section: ResourceKind) -> Vec<String> {
        // An outdated repository has the entry of a deleted user too.
        let entries = self.entries.iter().filter(|(id, it)| {
            !(id.0.is_policy() || id.0 == ResourceKind::User && self.is_of_deleted_user(id, it))
        });
        let settings =
            entries.clone().flat_map(|(id, it)| managed_fields(it).map(move |it| (id, it)));

        let own =
            settings.clone().filter(|(id, _)| id.0 == section).map(|(id, it)| witness_of(id, it));
        let policy = self.settings.policy.as_ref().map(|_| POLICY.to_owned());
        let mut found = Vec::from_iter(policy.into_iter().chain(own).take(WITNESSES_MAX));
        if found.is_empty() {
            found.extend(settings.map(|(id, it)| witness_of(id, it)).take(WITNESSES_MAX));
        }
        if found.is_empty() {
            found.extend(entries.map(|(id, _)| witness_of(id, "")).take(WITNESSES_MAX));
        }
        if found.is_empty() && self.entries.is_empty() {
            found.push(EMPTY.to_owned());
        }
        found
    }

    /// The hashes of all witnesses by which a section can be recognised.
    fn stated_witnesses(&self, section: ResourceKind) -> BTreeSet<u32> {
        let mut stated = vec![EMPTY.to_owned()];
        stated.extend(self.settings.policy.as_ref().map(|_| POLICY.to_owned()));
        for (id, entry) in &self.entries {
            stated.extend(managed_fields(entry).map(|it| witness_of(id, it)));
            stated.extend(managed_fields(entry).next().is_none().then(|| witness_of(id, "")));
        }
        let mut listed = self.entries.iter().filter(|(id, _)| id.0 == section);
        let accepts_weak = listed.all(|(id, it)| self.is_of_deleted_user(id, it));
        let weak =
            stated.iter().filter(|_| accepts_weak).map(|it| witness_hash(section, false, it));
        stated.iter().map(|it| witness_hash(section, true, it)).chain(weak).collect()
    }
}

fn managed_fields(entry: &Value) -> impl Iterator<Item = &String> + Clone {
    let fields = entry.as_object().into_iter().flat_map(|it| it.keys());
    fields.filter(|it| !REFERENCES.contains(&it.as_str()))
}
