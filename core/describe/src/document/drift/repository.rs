//! Decides whether a document's repository has dropped a deleted user's name from its users, nodes, groups or policy.
//!
//! After a deletion, each checked apply stores a *fingerprint* of its document, with the newest deletion. That apply has shown
//! that its document names no deleted user. It speaks for a later document only if it had all of the same repository:
//!
//! - Both have the same `inputLabel`.
//! - The later document has one of its *witnesses*. Those are a few settings, and each setting is managed in only one repository.
//! - The later document lists no resource that it left out, other than new ones and that user's own.
//!
//! A document that lacks a section has only weak witnesses for it. They count only for a document whose section has nothing but
//! deleted names, because dropping those leaves no section in the request either.

use super::agreement::Scope;
use crate::document::dns::listed_names;
use crate::document::entries::{Entries, EntryId, entries_of};
use crate::document::export::export;
use crate::document::planner::Planner;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, Identity, Part, Slot};
use cvlan_proto::v1::{self, LedgerReference};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fmt;

/// The sections that name users.
const SECTIONS: [ResourceKind; 4] =
    [ResourceKind::User, ResourceKind::Node, ResourceKind::Group, ResourceKind::Policy];
/// Maximum number of witnesses that an apply stores for a section. The next commit has to keep one of them.
const WITNESSES_MAX: usize = 8;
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

/// The lowest bit keeps the many entries from passing for witnesses.
fn entry_hash((kind, key): &EntryId) -> u32 {
    hash(&format!("{}/{key}", kind.as_str())) & !1
}

fn witness_hash(section: ResourceKind, has_section: bool, witness: &str) -> u32 {
    hash(&format!("{}{} {witness}", if has_section { "" } else { "no-" }, section.as_str())) | 1
}

fn witness_of((kind, key): &EntryId, field: &str) -> String {
    format!("{}/{key}#{field}", kind.as_str())
}

/// The user whom an entry describes, or who owns its node.
pub(super) fn user_of<'e>((kind, key): &'e EntryId, entry: &'e Value) -> Option<&'e str> {
    if *kind == ResourceKind::User { Some(key) } else { entry.get("owner").and_then(Value::as_str) }
}

/// An earlier apply, compared with the planned document.
pub(super) struct Agreement {
    /// The event of the newest deletion before it.
    deletion: u64,
    /// The sections for which the document has one of its witnesses.
    sections: Vec<ResourceKind>,
    /// The user of each resource that it left out.
    left_out: BTreeSet<Option<String>>,
}

impl Agreement {
    pub fn all(planner: &Planner, settings: &v1::Settings) -> Vec<Self> {
        let document = Document::new(planner, settings);
        let resources = document.resources();
        let stated = SECTIONS.map(|it| (it, document.stated_witnesses(it)));
        let compare = |(record, Fingerprint(hashes)): (DriftEntry, Fingerprint)| {
            let sections = stated.iter().filter(|(_, it)| !it.is_disjoint(&hashes));
            let older = resources.iter().filter(|it| it.created_ms <= record.entry.time_ms);
            let left_out = older.filter(|it| !hashes.contains(&it.hash));
            Self {
                deletion: record.event,
                sections: sections.map(|it| it.0).collect(),
                left_out: left_out.map(|it| it.user.map(str::to_owned)).collect(),
            }
        };
        fingerprints(planner).into_iter().map(compare).collect()
    }

    /// Returns true if an entry of this kind may use the name of the user whom the event has deleted.
    pub fn frees(&self, user: &str, deletion: u64, kind: ResourceKind) -> bool {
        let section = if kind.is_policy() { ResourceKind::Policy } else { kind };
        self.deletion >= deletion
            && self.sections.contains(&section)
            && self.left_out.iter().all(|it| it.as_deref() == Some(user))
    }
}

/// The reference that records a checked document's agreement with every deletion so far, unless the ledger has it already.
pub(super) fn agree(
    planner: &Planner,
    settings: &v1::Settings,
    has_section: impl Fn(ResourceKind) -> bool,
) -> Option<LedgerReference> {
    let is_deletion = |it: &DriftEntry| matches!(it.slot.identity, Identity::DeletedUser(_));
    let deletions = DriftEntry::all(&planner.original.ledger).filter(is_deletion);
    let newest = deletions.map(|it| it.event).max()?;

    let document = Document::new(planner, settings);
    let mut hashes = BTreeSet::from_iter(document.entries.keys().map(entry_hash));
    // For other callers, a plan checks only the owners of nodes.
    for kind in SECTIONS.into_iter().filter(|it| planner.shows_users || *it == ResourceKind::Node) {
        let is_strong = kind == ResourceKind::Policy || has_section(kind);
        let chosen = document.best_witnesses(kind).into_iter();
        hashes.extend(chosen.map(|it| witness_hash(kind, is_strong, &it)));
    }
    let is_stored =
        fingerprints(planner).iter().any(|(old, it)| old.event >= newest && it.0 == hashes);
    let part = Part::member(&record_field(planner), Fingerprint(hashes));
    (!is_stored).then(|| Slot::REPOSITORIES.new_reference(&part, newest))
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

/// An entry that an earlier apply of the same files would have had, unless the resource is newer than that apply.
struct Resource<'d> {
    hash: u32,
    /// 0 except for users and nodes. Other resources are new only until files have agreed with their creation.
    created_ms: u64,
    user: Option<&'d str>,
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
    fn is_of_deleted_user(&self, id: &EntryId, entry: &Value) -> bool {
        let ledger = &self.planner.original.ledger;
        user_of(id, entry)
            .is_some_and(|it| !Slot::deleted_user(it).edits_of(ledger, &Part::Existence).is_empty())
    }

    /// Omits the entries that the document creates, awaits or renames.
    fn resources(&self) -> Vec<Resource<'_>> {
        let planner = self.planner;
        let state = &planner.scratch.state;
        let mut existing = entries_of(&export(state, &planner.original, planner.shows_users));
        // That entry has only the policy's own fields.
        existing.retain(|id, _| id.0 != ResourceKind::Policy);
        let new_keys = Scope::new(planner, &Default::default(), self.settings).new_keys();
        // A document may spell a DNS name differently.
        let names = listed_names(planner, self.settings);
        let has_cvlan = |key: &str| {
            let cvlan = key.split('/').next().unwrap_or_default();
            existing.contains_key(&(ResourceKind::Cvlan, cvlan.to_owned()))
        };
        let exists = |id| existing.contains_key(id) || names.contains_key(id) && has_cvlan(&id.1);
        let entries = self.entries.iter().filter(|(id, _)| exists(id) && !new_keys.contains(id));
        let resources = entries.map(|(id @ (kind, key), entry)| {
            let created_ms = match kind {
                ResourceKind::Node => planner.any_node_named(key).map(|it| it.created_ms),
                ResourceKind::User => {
                    state.user_find(planner.tenant_id, key).map(|it| it.created_ms)
                }
                _ => None,
            };
            Resource {
                hash: entry_hash(id),
                created_ms: created_ms.unwrap_or(0),
                user: user_of(id, entry),
            }
        });
        resources.collect()
    }

    /// Takes the best evidence that the document has. Two repositories rarely state a setting of the same user. They may well
    /// repeat a CVLAN's settings, or list the same entry.
    fn best_witnesses(&self, section: ResourceKind) -> Vec<String> {
        let policy = self.settings.policy.as_ref().map(|_| POLICY.to_owned());
        if section == ResourceKind::Policy {
            return Vec::from_iter(policy);
        }
        // An outdated repository has the entry of a deleted user too.
        let entries = self.entries.iter().filter(|(id, it)| {
            !(id.0.is_policy() || id.0 == ResourceKind::User && self.is_of_deleted_user(id, it))
        });
        let settings =
            entries.clone().flat_map(|(id, it)| managed_fields(it).map(move |it| (id, it)));

        let own =
            settings.clone().filter(|(id, _)| id.0 == section).map(|(id, it)| witness_of(id, it));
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
