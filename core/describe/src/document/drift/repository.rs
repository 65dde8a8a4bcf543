//! Records which repositories have dropped the names of deleted users from `users`, `groups` and the owners of `nodes`.
//!
//! Any repository may list users, members and owners, so one must not end a deletion for another. Repositories have no names, but each
//! setting is managed in only one. So a checked apply stores a few of its settings as *witnesses*, each with the newest deletion
//! that it has agreed with. A later document that has one of those settings comes from the same repository.
//!
//! A single file has the witnesses of its repository too. So an agreement holds only for documents with the same `inputLabel`.
//!
//! A document that lacks the section has only weak witnesses. They count only for a document whose section has nothing but
//! deleted names, because dropping those leaves no section in the request either.

use crate::document::entries::{Entries, EntryId};
use crate::document::planner::Planner;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, Identity, Part, Slot};
use cvlan_core::state::ledger::Ledger;
use cvlan_proto::v1::{self, LedgerReference};
use serde_json::Value;

/// The kinds whose entries name a user: by their key, by their `owner`, and as a member.
pub(super) const KINDS: [ResourceKind; 3] =
    [ResourceKind::User, ResourceKind::Node, ResourceKind::Group];
/// Maximum number of witnesses that an apply stores for a section. The next commit has to keep one of them.
const WITNESSES_MAX: usize = 8;
/// The witness for the whole policy. Most others are `KIND/KEY#FIELD`, where an empty field means an entry without settings.
const POLICY: &str = "policy";
/// The witness of a document without any entry. Every document has it.
const EMPTY: &str = "empty";
/// These fields only identify a resource or a revocation, so several repositories may state them.
const REFERENCES: [&str; 5] = ["was", "owner", "subject", "seen", "alsoSeen"];

pub(super) struct Repository<'d> {
    ledger: &'d Ledger,
    entries: &'d Entries,
    has_policy: bool,
    label: &'d str,
}

impl<'d> Repository<'d> {
    pub fn new(planner: &'d Planner, settings: &v1::Settings, entries: &'d Entries) -> Self {
        let has_policy = settings.policy.is_some();
        Self { ledger: &planner.original.ledger, entries, has_policy, label: &planner.input_label }
    }

    /// The event of the newest deletion that this repository has agreed with in a section.
    pub fn agreed_deletion(&self, kind: ResourceKind) -> Option<u64> {
        let mut section = self.entries.iter().filter(|(id, _)| id.0 == kind);
        let is_empty_without_deleted = section.all(|((_, key), entry)| {
            let owner = entry.get("owner").and_then(Value::as_str);
            if kind == ResourceKind::User { Some(key.as_str()) } else { owner }
                .is_some_and(|it| self.is_deleted(it))
        });
        let counts = |record: &DriftEntry| {
            let Part::Member(field, witness) = &record.part else { return false };
            let is_of_section = *field == self.record_field(kind, true)
                || is_empty_without_deleted && *field == self.record_field(kind, false);
            is_of_section && self.has(witness)
        };
        Slot::REPOSITORIES.edits(self.ledger).into_iter().filter(counts).map(|it| it.event).max()
    }

    /// The references that record a section's agreement with every deletion so far. It omits those that the ledger has already.
    pub fn agree(&self, kind: ResourceKind, has_section: bool) -> Vec<LedgerReference> {
        let is_deletion = |it: &DriftEntry| matches!(it.slot.identity, Identity::DeletedUser(_));
        let deletions = DriftEntry::all(self.ledger).filter(is_deletion);
        let Some(newest) = deletions.map(|it| it.event).max() else { return Vec::new() };

        let field = self.record_field(kind, has_section);
        let parts = self.witnesses(kind).into_iter().map(|it| Part::member(&field, it));
        let is_recorded = |part: &Part| {
            Slot::REPOSITORIES.edits_of(self.ledger, part).iter().any(|it| it.event >= newest)
        };
        let missing = parts.filter(|it| !is_recorded(it));
        missing.map(|it| Slot::REPOSITORIES.new_reference(&it, newest)).collect()
    }

    /// The field under which the ledger has the witnesses of a section.
    fn record_field(&self, kind: ResourceKind, has_section: bool) -> String {
        format!("{}{}@{}", if has_section { "" } else { "no-" }, kind.as_str(), self.label)
    }

    fn is_deleted(&self, user: &str) -> bool {
        !Slot::deleted_user(user).edits_of(self.ledger, &Part::Existence).is_empty()
    }

    /// Takes the best evidence that the document has. Two repositories rarely state a setting of the same user. They may well
    /// repeat a CVLAN's settings, or list the same entry.
    fn witnesses(&self, section: ResourceKind) -> Vec<String> {
        // An outdated repository has the entry of a deleted user too.
        let entries = self.entries.iter().filter(|((kind, key), _)| {
            !(kind.is_policy() || *kind == ResourceKind::User && self.is_deleted(key))
        });
        let witness =
            |(kind, key): &EntryId, field: &str| format!("{}/{key}#{field}", kind.as_str());
        let settings =
            entries.clone().flat_map(|(id, it)| managed_fields(it).map(move |it| (id, it)));

        let own =
            settings.clone().filter(|(id, _)| id.0 == section).map(|(id, it)| witness(id, it));
        let policy = self.has_policy.then(|| POLICY.to_owned());
        let mut found = Vec::from_iter(policy.into_iter().chain(own).take(WITNESSES_MAX));
        if found.is_empty() {
            found.extend(settings.map(|(id, it)| witness(id, it)).take(WITNESSES_MAX));
        }
        if found.is_empty() {
            found.extend(entries.map(|(id, _)| witness(id, "")).take(WITNESSES_MAX));
        }
        found.extend((self.entries.is_empty() && !self.has_policy).then(|| EMPTY.to_owned()));
        found
    }

    fn has(&self, witness: &str) -> bool {
        let is_stated = || {
            let (kind, rest) = witness.split_once('/')?;
            let (key, field) = rest.rsplit_once('#')?;
            let entry = self.entries.get(&(ResourceKind::parse(kind)?, key.to_owned()))?;
            let mut fields = managed_fields(entry);
            Some(if field.is_empty() {
                fields.next().is_none()
            } else {
                fields.any(|it| it == field)
            })
        };
        match witness {
            POLICY => self.has_policy,
            EMPTY => true,
            _ => is_stated().unwrap_or(false),
        }
    }
}

fn managed_fields(entry: &Value) -> impl Iterator<Item = &String> + Clone {
    let fields = entry.as_object().into_iter().flat_map(|it| it.keys());
    fields.filter(|it| !REFERENCES.contains(&it.as_str()))
}
