//! Decides whether a document's repository may use a deleted user's name again.
//!
//! An apply stores a *fingerprint* of its document. It is of the same repository as a later document if that has one of its
//! witnesses.
//!
//! An apply frees a name if it has dropped that user or follows the deletion, and no later one has named the user. It must have
//! had all of the files. Its `inputLabel` may show that. Otherwise it must have left out nothing else.

use super::contents::{Document, Resource};
use super::fingerprint::{Fingerprint, Item, StoredApply};
use super::label::Likeness;
use crate::document::planner::Planner;
use cvlan_core::rules::LEVEL_13;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, Identity};
use cvlan_proto::v1::{self, LedgerReference};
use std::cell::OnceCell;
use std::rc::Rc;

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
        let document = Document::new(planner, settings);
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
