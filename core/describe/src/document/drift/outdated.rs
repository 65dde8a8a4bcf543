//! Corrects the entries that an edit has outdated, although no plan could undo that edit: a node has another owner, a user was
//! deleted, or a provider has taken over a group's users.
//!
//! Skipping such an entry could leave a stolen machine enabled, so the plan fails. It first plans the corrected document, so that
//! one report has all edits, and its lines need copying only once.

use super::exists;
use crate::document::entries::{Entries, EntryId, entries_of, with_entries};
use crate::document::export::{export, owner_name};
use crate::document::nodes::names_owner;
use crate::document::path::{Path, Section, invalid};
use crate::document::planner::Planner;
use crate::document::references::{all_terms, items, node_terms, terms};
use cvlan_core::id::Seq;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::drift::{Part, Slot};
use cvlan_core::settings::{Action, Lookup, ResourceKind};
use cvlan_core::state::ledger::{Entry, EntryKind, Setting};
use cvlan_proto::v1::{self, FieldChange, ResourceChange};
use serde_json::{Value, json};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The first event of a command, and an entry that has its author.
type Cause = (u64, Arc<Entry>);

/// An outdated entry. `before` is the corrected value, and `after` the document's.
pub(in crate::document) struct Correction {
    pub(super) event: u64,
    pub(super) entry: Arc<Entry>,
    pub(super) change: ResourceChange,
}

/// Returns the corrected document, unless nothing is outdated. The renames must have been planned.
pub(in crate::document) fn correct(
    planner: &Planner,
    settings: &v1::Settings,
) -> Result<(Option<v1::Settings>, Vec<Correction>), Rejection> {
    let mut corrector = Corrector {
        planner,
        named: &planner.overwritable.named,
        submitted: settings,
        entries: entries_of(settings),
        corrections: Vec::new(),
    };
    corrector.correct_owners(settings)?;
    corrector.correct_mirrors(settings)?;
    corrector.remove_deleted_users();

    let Corrector { entries, corrections, .. } = corrector;
    let corrected = (!corrections.is_empty()).then(|| with_entries(settings, &entries));
    Ok((corrected.transpose().map_err(|error| invalid(error.to_string()))?, corrections))
}

struct Corrector<'p> {
    planner: &'p Planner,
    named: &'p BTreeSet<u64>,
    submitted: &'p v1::Settings,
    entries: Entries,
    corrections: Vec<Correction>,
}

impl Corrector<'_> {
    fn correct_owners(&mut self, settings: &v1::Settings) -> Result<(), Rejection> {
        let planner = self.planner;
        let unexported = LazyCell::new(|| {
            let exported = exported_entries(planner);
            let (exported, listed) =
                (BTreeSet::from_iter(all_terms(&exported)), entries_of(settings));
            BTreeSet::from_iter(
                all_terms(&listed).filter(|it| !exported.contains(it)).map(|it| it.2),
            )
        });
        for (name, wanted) in &settings.nodes {
            let node = planner.any_node_named(name).filter(|it| !it.is_ephemeral());
            let Some(node) = node.and_then(|it| planner.original.nodes.get(&it.id)) else {
                continue;
            };
            let Some(owner) = owner_name(&planner.scratch.state, node) else { continue };
            if names_owner(planner, node, wanted.owner()) {
                continue;
            }
            let cause = self.last_edit(&Slot::node(node.cvlan, &node.name), &Part::Owner);
            let deletion = self.unagreed_deletion(wanted.owner(), ResourceKind::Node);
            let cause = cause.into_iter().chain(deletion).max_by_key(|it| it.0);
            let path = Section::Nodes.entry(name).field("owner");
            // Without a handover, the entry may mean another node, and lines would give its access to this one.
            let mut tags = wanted.tags.clone().into_iter().flat_map(Vec::<String>::from);
            if cause.is_none()
                && (tags.any(|it| !node.tags.contains(&it))
                    || node_terms(name).iter().any(|it| unexported.contains(it)))
            {
                let detail = format!(
                    "a node of user {owner} has this name (last event: {}), and would get the entry's tags, groups or rules. \
                     If you mean that node, write `owner: {owner}`. Otherwise rename the node or the entry",
                    node.revision
                );
                return Err(path.locate(Rejection::conflict("change_conflict", detail)));
            }
            let cause = cause.unwrap_or_else(|| last_change(node.revision, node.updated_ms));
            let command = format!("cvlanctl node update {} --owner '{}'", node.id, wanted.owner());
            self.correct_field(path, Some(json!(owner)), &cause, &command)?;
            // As in an export. A document must not create a user's device again.
            for field in ["key", "endpoints", "throughGateway", "exit"] {
                let entry = self.entries.get_mut(&(ResourceKind::Node, name.clone()));
                entry.and_then(Value::as_object_mut).map(|it| it.remove(field));
            }
        }
        Ok(())
    }

    fn correct_mirrors(&mut self, settings: &v1::Settings) -> Result<(), Rejection> {
        let planner = self.planner;
        for (name, wanted) in settings.groups.iter().filter(|_| planner.shows_users) {
            let group = planner.tenant().group_find(name).filter(|it| it.source.is_some());
            let Some((group, users)) = group.zip(wanted.users.clone()) else { continue };
            let find = |name: &String| planner.scratch.state.user_find(planner.tenant_id, name);
            let users =
                BTreeSet::from_iter(Vec::from(users).iter().filter_map(find).map(|it| it.id));
            if users.iter().eq(&group.users) {
                continue;
            }
            let source = Setting::new(ResourceKind::Group.as_str(), name).field("source");
            let cause = planner.original.ledger.get(&source).map(|it| (it.seq.0, it.clone()));
            let cause = cause.unwrap_or_else(|| last_change(group.revision, group.updated_ms));
            let path = Section::Groups.entry(name).field("users");
            self.correct_field(path, None, &cause, "cvlanctl group update")?;
        }
        Ok(())
    }

    /// No document can write the field, so the caller cannot overwrite its edit.
    fn correct_field(
        &mut self,
        path: Path<'_>,
        value: Option<Value>,
        cause: &Cause,
        command: &str,
    ) -> Result<(), Rejection> {
        if self.named.contains(&cause.0) {
            let current = value.as_ref().and_then(Value::as_str).unwrap_or("set by a provider");
            let remedy = format!("correct the entry, or undo the edit with `{command}`");
            return Err(path.immutable(current, &remedy));
        }
        self.set_field(&(path.section.kind(), path.name.to_owned()), path.field, value, cause);
        Ok(())
    }

    /// Removes each mention of a deleted user, and of that user's nodes. If the name has a new holder, the document keeps
    /// what the tenant gives to that user already.
    fn remove_deleted_users(&mut self) {
        let planner = self.planner;
        let exported = LazyCell::new(|| exported_entries(planner));
        let mut nodes = BTreeMap::new();
        for (id, entry) in self.entries.clone() {
            let owner = entry.get("owner").and_then(Value::as_str);
            let cause = user_of(&id, &entry).and_then(|it| self.deletion(it, &id));
            let Some(cause) = cause else { continue };
            let current = exported.get(&id);
            if owner.is_some() && current.is_some_and(|it| it.get("owner").is_none()) {
                self.set_field(&id, "owner", None, &cause);
                continue;
            }
            nodes
                .extend(owner.iter().flat_map(|_| node_terms(&id.1)).map(|it| (it, cause.clone())));
            let Some(current) = current else {
                self.set(&id, None, &cause);
                continue;
            };
            // The entry keeps its other fields, such as a commit's `status: disabled`.
            for field in ["role", "subject", "tags"] {
                let mut own = entry.get(field).into_iter().flat_map(items);
                if own.any(|it| !current.get(field).is_some_and(|all| items(all).contains(it))) {
                    self.set_field(&id, field, current.get(field).cloned(), &cause);
                }
            }
        }

        for (id, entry) in self.entries.clone() {
            for (field, value) in entry.as_object().into_iter().flatten() {
                let (mut rest, mut outdated) = (Vec::new(), None);
                for item in items(value) {
                    let is_exported = |item: &Value| {
                        exported
                            .get(&id)
                            .and_then(|it| it.get(field))
                            .is_some_and(|it| items(it).contains(item))
                    };
                    let found = terms(&id, field, item).into_iter().find_map(|term| {
                        let deletion =
                            term.strip_prefix("user:").and_then(|it| self.deletion(it, &id));
                        let cause = deletion.or_else(|| nodes.get(&term).cloned());
                        Some((cause.or_else(|| self.removal(&id, field, &term))?, term))
                    });
                    let Some((cause, term)) = found.filter(|_| !is_exported(item)) else {
                        rest.push(item.clone());
                        continue;
                    };
                    // A rule keeps the user's id, which stops a provider from creating a restricted user again.
                    let by_id = format!("user:{}", cause.1.values.concat());
                    rest.extend(
                        item.as_str()
                            .map(|it| json!(it.replace(&term, &by_id)))
                            .filter(is_exported),
                    );
                    outdated = Some(cause);
                }
                let Some(cause) = &outdated else { continue };
                match rest.is_empty() && ["from", "to", "via"].contains(&&**field) {
                    true => self.set(&id, None, cause),
                    false => {
                        self.set_field(&id, field, value.is_array().then(|| json!(rest)), cause)
                    }
                }
            }
        }
    }

    /// The deletion of the user with this name, unless the document has seen it, or overwrites it.
    fn deletion(&self, user: &str, id: &EntryId) -> Option<Cause> {
        self.unagreed_deletion(user, id.0).filter(|it| !self.named.contains(&it.0))
    }

    fn unagreed_deletion(&self, user: &str, kind: ResourceKind) -> Option<Cause> {
        // Otherwise the plan is refused, with the same error for every name.
        let is_visible = self.planner.shows_users || kind == ResourceKind::Node;
        let cause = self.last_edit(&Slot::deleted_user(user), &Part::Existence);
        let seen = self.submitted.users.get(user).and_then(|it| it.seen);
        cause.filter(|(event, _)| is_visible && seen < Some(*event))
    }

    /// The edit that took the id of a deleted node or user out of a rule. A plan skips such an id, unless it restricts access.
    fn removal(&self, id: &EntryId, field: &str, term: &str) -> Option<Cause> {
        let lookup = Lookup { state: &self.planner.scratch.state, tenant: self.planner.tenant() };
        let is_deleted = term.split_once(':')?.1.parse().is_ok_and(|it| !exists(lookup, it));
        let is_deny = self.entries.get(id)?.get("deny").is_some_and(|it| !items(it).is_empty());
        let restricts = is_deny == ["from", "to"].contains(&field);
        (is_deleted && restricts)
            .then(|| self.last_edit(&Slot::named(id.0, &id.1), &Part::of(field)))?
    }

    fn last_edit(&self, slot: &Slot, part: &Part) -> Option<Cause> {
        let edits = slot.edits_of(&self.planner.original.ledger, part).into_iter();
        edits.filter(|it| it.part == *part).map(|it| (it.event, it.entry)).next_back()
    }

    fn set_field(&mut self, id: &EntryId, field: &str, value: Option<Value>, cause: &Cause) {
        let Some(mut fields) = self.entries.get(id).and_then(Value::as_object).cloned() else {
            return;
        };
        fields.remove(field);
        fields.extend(value.map(|it| (field.to_owned(), it)));
        self.set(id, Some(fields.into()), cause);
    }

    fn set(&mut self, id: &EntryId, corrected: Option<Value>, (event, entry): &Cause) {
        let Some(own) = self.entries.remove(id) else { return };
        let action = if corrected.is_some() { Action::Update } else { Action::Create };
        let sides = [corrected.as_ref().unwrap_or(&Value::Null), &own];
        let fields = sides.iter().filter_map(|it| it.as_object()).flat_map(|it| it.keys());
        let fields = BTreeSet::from_iter(fields).into_iter().filter_map(|field| {
            let text = |it: &Value| it.as_str().map_or_else(|| it.to_string(), str::to_owned);
            let [before, after] =
                sides.map(|it| Vec::from_iter(it.get(field).into_iter().flat_map(items).map(text)));
            (before != after).then(|| FieldChange {
                field: field.clone(),
                before,
                after,
                is_set: false,
            })
        });
        let change = ResourceChange {
            kind: id.0.as_str().to_owned(),
            name: id.1.clone(),
            action: action.as_str().to_owned(),
            fields: fields.collect(),
            ..Default::default()
        };
        self.corrections.push(Correction { event: *event, entry: entry.clone(), change });
        self.entries.extend(corrected.map(|it| (id.clone(), it)));
    }
}

/// The user whose entry this is, or who owns its node.
fn user_of<'e>((kind, key): &'e EntryId, entry: &'e Value) -> Option<&'e str> {
    match kind {
        ResourceKind::User => Some(key),
        ResourceKind::Node => entry.get("owner")?.as_str(),
        _ => None,
    }
}

fn exported_entries(planner: &Planner) -> Entries {
    entries_of(&export(&planner.scratch.state, planner.tenant(), planner.shows_users))
}

/// Stands for an edit that the ledger lacks, such as a new owner from below feature level 13.
fn last_change(revision: Seq, time_ms: u64) -> Cause {
    let entry = Entry { time_ms, ..Entry::new(EntryKind::Drifted.key("", revision), revision) };
    (revision.0, Arc::new(entry))
}
