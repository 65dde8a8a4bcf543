//! Decides whether a document's repository has been without a deleted user's name.
//!
//! An apply stores a *fingerprint* of its document. It is of the same repository as a later document if that has one of its
//! *witnesses*. Those are a few settings, and each setting is managed in only one repository.
//!
//! An apply frees a name if it has dropped that user or follows the deletion, and no later one has named the user. It must have
//! had all of the files. Its `inputLabel` may show that. Otherwise it must have left out nothing else.

use super::agreement::Scope;
use super::fingerprint::{Fingerprint, Item, StoredApply};
use crate::document::dns::listed_names;
use crate::document::entries::{Entries, EntryId, entries_of};
use crate::document::export::export;
use crate::document::planner::Planner;
use crate::document::references::all_terms;
use cvlan_core::rules::LEVEL_13;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, Identity, Part, Slot};
use cvlan_proto::v1::{self, LedgerReference};
use serde_json::Value;
use std::cell::OnceCell;
use std::rc::Rc;

/// Maximum number of witnesses of a document. The next commit has to keep one of them.
const WITNESSES_MAX: usize = 16;
/// These fields only identify a resource or a revocation, so several repositories may state them.
const REFERENCES: [&str; 5] = ["was", "owner", "subject", "seen", "alsoSeen"];

/// The user whom an entry describes, or who owns its node.
pub(super) fn user_of<'e>((kind, key): &'e EntryId, entry: &'e Value) -> Option<&'e str> {
    if *kind == ResourceKind::User { Some(key) } else { entry.get("owner").and_then(Value::as_str) }
}

/// What the labels of two applies of one repository have in common. Each variant stands for one more part of a label.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    None,
    /// The number of arguments, unless one label is missing.
    Count,
    /// The names of the file arguments. Those of directories may differ between two checkouts.
    FileNames,
    All,
}

impl Likeness {
    fn of(a: &str, b: &str) -> Self {
        match a.split('-').zip(b.split('-')).take_while(|(a, b)| a == b).count() {
            _ if a.is_empty() || b.is_empty() => Self::Count,
            _ if a == b => Self::All,
            0 => Self::None,
            1 => Self::Count,
            _ => Self::FileNames,
        }
    }
}

pub(super) struct Deletion {
    pub user: String,
    pub id: String,
    pub event: u64,
}

/// A stored apply, compared with the planned document.
struct Earlier {
    apply: StoredApply,
    /// The document has one of its witnesses.
    is_same_repository: bool,
    likeness: Likeness,
    has_common_entry: bool,
    /// The document's entries that it lacked.
    absent: OnceCell<Vec<Rc<Resource>>>,
}

impl Earlier {
    /// Returns true if it may be a version of the document, and named the deleted user.
    fn named(&self, deletion: &Deletion) -> bool {
        self.has_common_entry
            && self.apply.deletion < deletion.event
            && self.apply.fingerprint.has(Item::User(&deletion.user))
    }
}

/// The applies before a document, the oldest first.
pub(super) struct History<'d> {
    document: Document<'d>,
    applies: Vec<Earlier>,
    resources: OnceCell<Vec<Rc<Resource>>>,
}

impl<'d> History<'d> {
    pub fn new(planner: &'d Planner, settings: &'d v1::Settings) -> Self {
        let document = Document { planner, settings, entries: entries_of(settings) };
        let witnesses = Fingerprint::from_iter(document.witnesses().chain([Item::Nothing]));
        let strong =
            Fingerprint::from_iter(document.witnesses().filter(|it| document.weakness(it) == 0));
        let entries = Fingerprint::from_iter(document.entries.keys().map(Item::Entry));
        let applies = StoredApply::all(&planner.original.ledger).into_iter().map(|apply| {
            let is_same_repository = apply.fingerprint.intersects(&witnesses);
            // Two repositories may have the same names.
            let limit = match is_same_repository {
                true if apply.fingerprint.intersects(&strong) => Likeness::All,
                true => Likeness::FileNames,
                false => Likeness::None,
            };
            Earlier {
                is_same_repository,
                likeness: Likeness::of(&apply.label, &planner.input_label).min(limit),
                has_common_entry: is_same_repository || apply.fingerprint.intersects(&entries),
                absent: OnceCell::new(),
                apply,
            }
        });
        Self { applies: applies.collect(), document, resources: OnceCell::new() }
    }

    /// Returns true if entries of this kind may use the deleted user's name.
    pub fn frees(&self, deletion: &Deletion, kind: ResourceKind) -> bool {
        let stale = self.applies.iter().filter(|it| it.is_same_repository && it.named(deletion));
        let stale = Vec::from_iter(stale.map(|it| &it.apply.fingerprint));
        // Once the files' names are known to last, other names mean other files.
        let has_names = self.applies.iter().any(|it| it.likeness >= Likeness::FileNames);
        let needed = if has_names { Likeness::FileNames } else { Likeness::Count };
        let authority = if kind == ResourceKind::Node { Item::FreesOwners } else { Item::FreesAll };

        let later = self.applies.iter().rev().take_while(|it| !it.named(deletion));
        // Files that have never named the user may be older than a commit or an export that does.
        let knows_user = |it: &StoredApply| {
            it.deletion >= deletion.event || it.fingerprint.has(Item::Dropped(&deletion.id))
        };
        let later = later.filter(|it| it.likeness >= needed && it.apply.fingerprint.has(authority));
        let mut later = later.filter(|it| knows_user(&it.apply));
        later.any(|it| {
            it.likeness == Likeness::All || self.had_all_files(it, &deletion.user, &stale)
        })
    }

    /// Returns true if the apply lacked only the user's own entries, and those that the files have gained since. `stale` has
    /// the versions of the files that named the user. Without any, each older resource may have been in the files.
    fn had_all_files(&self, earlier: &Earlier, user: &str, stale: &[&Fingerprint]) -> bool {
        let apply = &earlier.apply;
        let was_in_files = |resource: &Resource| {
            let is_older = resource.created_ms.is_some_and(|it| it <= apply.time_ms);
            let was_listed = || stale.iter().any(|it| it.has(Item::Entry(&resource.id)));
            match stale.is_empty() {
                true => is_older,
                false => (is_older || resource.is_awaitable) && was_listed(),
            }
        };
        let absent = earlier.absent.get_or_init(|| {
            let all = self.resources.get_or_init(|| self.document.resources());
            all.iter().filter(|it| !apply.fingerprint.has(Item::Entry(&it.id))).cloned().collect()
        });
        absent.iter().all(|it| it.user.as_deref() == Some(user) || !was_in_files(it))
    }

    /// The references that store the document's fingerprint in place of its predecessor's, unless they would change nothing.
    /// Without the check, an apply gets an event for them alone only if it frees a name.
    pub fn record(&self, has_event: bool) -> Vec<LedgerReference> {
        let planner = self.document.planner;
        if planner.scratch.state.system.feature_level < LEVEL_13 {
            return Vec::new();
        }
        let deletions =
            Vec::from_iter(DriftEntry::all(&planner.original.ledger).filter_map(|it| {
                let Identity::DeletedUser(user) = it.slot.identity else { return None };
                Some(Deletion { user, id: it.entry.values.concat(), event: it.event })
            }));
        let mut fingerprint = self.document.fingerprint();
        let is_wanted = match (planner.fails_on_drift(), fingerprint.has(Item::FreesOwners)) {
            (true, _) => true,
            (false, false) => has_event && fingerprint.users().next().is_some(),
            (false, true) => has_event || self.drops_name(&fingerprint, !deletions.is_empty()),
        };
        if !is_wanted {
            return Vec::new();
        }

        let dropped = self.dropped_users(&fingerprint, &deletions);
        fingerprint.extend(dropped.iter().map(|it| Item::Dropped(it)));
        let deletion = self.agreed_deletion(&fingerprint, &deletions);
        let closest = self.applies.iter().map(|it| it.likeness).fold(Likeness::Count, Ord::max);
        let is_equal = |it: &Earlier| {
            it.likeness >= closest
                && it.apply.label.is_empty() == planner.input_label.is_empty()
                && it.apply.deletion >= deletion
                && it.apply.fingerprint == fingerprint
        };
        let is_contrary = |it: &Earlier| {
            !it.apply.fingerprint.users().eq(fingerprint.users())
                && (it.is_same_repository || deletions.iter().any(|deletion| it.named(deletion)))
        };
        if self.applies.iter().rfind(|it| is_equal(it) || is_contrary(it)).is_some_and(is_equal) {
            return Vec::new();
        }
        let replaced = self.applies.iter().filter(|it| {
            let is_covered = |item| fingerprint.has(item) || !it.apply.fingerprint.has(item);
            it.likeness == Likeness::All
                && is_covered(Item::FreesOwners)
                && is_covered(Item::FreesAll)
        });
        let addition = fingerprint.addition(&planner.input_label, deletion);
        replaced.map(|it| it.apply.removal()).chain([addition]).collect()
    }

    /// If the repository has no fingerprint yet, it may have named any deleted user.
    fn drops_name(&self, fingerprint: &Fingerprint, has_deletions: bool) -> bool {
        let last = self.applies.iter().rfind(|it| it.likeness >= Likeness::Count);
        last.map_or(has_deletions, |it| !it.apply.fingerprint.users().eq(fingerprint.users()))
    }

    /// The ids of the existing users whom the files have named, and name no longer.
    fn dropped_users(&self, fingerprint: &Fingerprint, deletions: &[Deletion]) -> Vec<String> {
        let planner = self.document.planner;
        let versions = || self.applies.iter().filter(|it| it.has_common_entry);
        let earlier = Fingerprint::union(versions().map(|it| &it.apply.fingerprint));
        let meant_present_user = |version: &Earlier, name: &str| {
            let mut namesakes = deletions.iter().filter(|it| it.user == name);
            version.apply.fingerprint.has(Item::User(name))
                && !namesakes.any(|it| version.named(it))
        };
        let users =
            planner.scratch.state.users.values().filter(|it| it.tenant == planner.tenant_id);
        let dropped =
            users.filter(|it| !fingerprint.has(Item::User(&it.name))).filter_map(|user| {
                let id = user.id.to_string();
                let was_named = earlier.has(Item::User(&user.name))
                    && versions().any(|it| meant_present_user(it, &user.name));
                (was_named || earlier.has(Item::Dropped(&id))).then_some(id)
            });
        dropped.collect()
    }

    /// The event of the last deletion. A plan without the check has not shown that it may use the names of deleted users.
    fn agreed_deletion(&self, fingerprint: &Fingerprint, deletions: &[Deletion]) -> u64 {
        let planner = self.document.planner;
        let kind = if planner.shows_users { ResourceKind::User } else { ResourceKind::Node };
        let mut named = deletions.iter().filter(|it| fingerprint.has(Item::User(&it.user)));
        let is_agreed = planner.fails_on_drift() || named.all(|it| self.frees(it, kind));
        deletions.iter().map(|it| it.event).max().filter(|_| is_agreed).unwrap_or(0)
    }
}

/// An entry that an earlier apply of the same files may have had.
struct Resource {
    id: EntryId,
    /// `None` if it does not exist yet. 0 except for users and nodes: other resources are new only until files have agreed
    /// with their creation.
    created_ms: Option<u64>,
    /// No file creates or deletes it, so its entry stays in the files whether or not it exists.
    is_awaitable: bool,
    user: Option<String>,
}

struct Document<'d> {
    planner: &'d Planner,
    settings: &'d v1::Settings,
    entries: Entries,
}

impl Document<'_> {
    /// Returns true for the entry of a deleted user, or of that user's node.
    fn is_of_deleted_user(&self, id: &EntryId, entry: &Value) -> bool {
        let ledger = &self.planner.original.ledger;
        user_of(id, entry)
            .is_some_and(|it| !Slot::deleted_user(it).edits_of(ledger, &Part::Existence).is_empty())
    }

    fn resources(&self) -> Vec<Rc<Resource>> {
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
    fn witnesses(&self) -> impl Iterator<Item = Item<'_>> {
        let entries = self.entries.iter().filter(|(id, _)| !id.0.is_policy());
        let settings = entries.flat_map(|(id, entry)| {
            let fields = entry.as_object().into_iter().flat_map(|it| it.keys());
            let mut fields = fields.filter(|it| !REFERENCES.contains(&it.as_str())).peekable();
            let bare = fields.peek().is_none().then_some("");
            fields.map(String::as_str).chain(bare).map(move |it| Item::Setting(id, it))
        });
        self.settings.policy.iter().map(|_| Item::Policy).chain(settings)
    }

    fn weakness(&self, witness: &Item<'_>) -> u8 {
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

    fn fingerprint(&self) -> Fingerprint {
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
