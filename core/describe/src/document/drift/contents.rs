//! Describes a document, so that it can be compared with earlier applies.
//!
//! Its *witnesses* identify its repository. They are a few settings, and each setting is managed in only one repository.

use super::agreement::Scope;
use super::fingerprint::{Fingerprint, Item};
use crate::document::dns::listed_names;
use crate::document::entries::{Entries, EntryId, entries_of};
use crate::document::export::export;
use crate::document::planner::Planner;
use crate::document::references::all_terms;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{Part, Slot};
use cvlan_proto::v1;
use serde_json::Value;
use std::rc::Rc;

/// Maximum number of witnesses of a document. The next commit has to keep one of them.
const WITNESSES_MAX: usize = 16;
/// These fields only identify a resource or a revocation, so several repositories may state them.
const REFERENCES: [&str; 5] = ["was", "owner", "subject", "seen", "alsoSeen"];

/// The user whom an entry describes, or who owns its node.
pub(super) fn user_of<'e>((kind, key): &'e EntryId, entry: &'e Value) -> Option<&'e str> {
    if *kind == ResourceKind::User { Some(key) } else { entry.get("owner").and_then(Value::as_str) }
}

/// An entry that an earlier apply of the same files may have had.
pub(super) struct Resource {
    pub id: EntryId,
    /// `None` if it does not exist yet. 0 except for users and nodes: other resources are new only until files have agreed
    /// with their creation.
    pub created_ms: Option<u64>,
    /// No file creates or deletes it, so its entry stays in the files whether or not it exists.
    pub is_awaitable: bool,
    pub user: Option<String>,
}

pub(super) struct Document<'d> {
    pub planner: &'d Planner,
    settings: &'d v1::Settings,
    pub entries: Entries,
}

impl<'d> Document<'d> {
    pub fn new(planner: &'d Planner, settings: &'d v1::Settings) -> Self {
        Self { planner, settings, entries: entries_of(settings) }
    }

    /// Returns true for the entry of a deleted user, or of that user's node.
    fn is_of_deleted_user(&self, id: &EntryId, entry: &Value) -> bool {
        let ledger = &self.planner.original.ledger;
        user_of(id, entry)
            .is_some_and(|it| !Slot::deleted_user(it).edits_of(ledger, &Part::Existence).is_empty())
    }

    pub fn resources(&self) -> Vec<Rc<Resource>> {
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
        let resources = self.entries.iter().map(|(id @ (kind, key), entry)| {
            let created_ms = match kind {
                ResourceKind::Node => planner.any_node_named(key).map(|it| it.created_ms),
                ResourceKind::User => {
                    state.user_find(planner.tenant_id, key).map(|it| it.created_ms)
                }
                _ => None,
            };
            let is_machine = *kind == ResourceKind::Node && entry.get("key").is_none();
            Rc::new(Resource {
                id: id.clone(),
                created_ms: (exists(id) && !new_keys.contains(id)).then(|| created_ms.unwrap_or(0)),
                is_awaitable: (is_machine || *kind == ResourceKind::User)
                    && !self.is_of_deleted_user(id, entry),
                user: user_of(id, entry).map(str::to_owned),
            })
        });
        resources.collect()
    }

    /// All witnesses by which the document can be recognised.
    pub fn witnesses(&self) -> impl Iterator<Item = Item<'_>> {
        let entries = self.entries.iter().filter(|(id, _)| !id.0.is_policy());
        let settings = entries.flat_map(|(id, entry)| {
            let fields = entry.as_object().into_iter().flat_map(|it| it.keys());
            let mut fields = fields.filter(|it| !REFERENCES.contains(&it.as_str())).peekable();
            let bare = fields.peek().is_none().then_some("");
            fields.map(String::as_str).chain(bare).map(move |it| Item::Setting(id, it))
        });
        self.settings.policy.iter().map(|_| Item::Policy).chain(settings)
    }

    pub fn weakness(&self, witness: &Item<'_>) -> u8 {
        let is_outdated =
            |id| self.entries.get(id).is_some_and(|it| self.is_of_deleted_user(id, it));
        match witness {
            // An outdated repository has that entry too.
            Item::Setting(id, _) if is_outdated(*id) => 3,
            // Two repositories may well list the same entry, or repeat a CVLAN's settings.
            Item::Setting(_, "") => 2,
            Item::Setting((ResourceKind::Cvlan, _), _) => 1,
            _ => 0,
        }
    }

    /// Takes the best evidence that the document has, from all over it.
    fn best_witnesses(&self) -> Vec<Item<'_>> {
        let Some(best) = self.witnesses().map(|it| self.weakness(&it)).min() else {
            return vec![Item::Nothing];
        };
        let found = Vec::from_iter(self.witnesses().filter(|it| self.weakness(it) == best));
        let step = found.len().div_ceil(WITNESSES_MAX);
        found.into_iter().step_by(step).collect()
    }

    pub fn fingerprint(&self) -> Fingerprint {
        let terms = Vec::from_iter(all_terms(&self.entries).map(|it| it.2));
        let users = self.entries.iter().filter_map(|(id, it)| user_of(id, it));
        let users = users.chain(terms.iter().filter_map(|it| it.strip_prefix("user:")));
        let items = self.entries.keys().map(Item::Entry).chain(users.map(Item::User));
        // Once a pipeline checks for drift, an apply without the check is an edit outside its files.
        let is_files =
            self.planner.fails_on_drift() || !self.planner.original.ledger.has_pipeline();
        let all = self.planner.shows_users.then_some(Item::FreesAll);
        let authority = all.into_iter().chain([Item::FreesOwners]).filter(|_| is_files);
        items.chain(self.best_witnesses()).chain(authority).collect()
    }
}
