//! Compares a change set with the revocations in the ledger. Files, reverts and rollbacks all pass here, and differ only in
//! what they name.
//!
//! ```text
//!  change set ─► the revocations that it would undo ─► kept? ─► yes ─► that part is left out, with a note
//!                                                            └─► no ─► the revocation is listed in the set
//! ```

use crate::id::{NodeId, UserId};
use crate::nouns::device::wg_key_parse;
use crate::nouns::node::revocation::ResultingNode;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::grants::Part;
use crate::settings::plan::Plan;
use crate::settings::resource::{Lookup, new_value};
use crate::settings::revocation_fields::{RevocationField, restate_revocations};
use crate::settings::step::note;
use crate::state::ledger::{Entry, EntryKind};
use crate::state::{Role, Status};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// An entry of the ledger, and the part of a change that would undo it.
pub(super) struct Conflict {
    pub entry: Arc<Entry>,
    pub part: Part,
}

/// What a change set does about a revocation that it would undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Keep,
    /// The entry is undone, with a note.
    Undo,
    /// Undoing the entry is the purpose of the command, so it needs no note.
    Named,
}

/// What the caller of `apply` or `revert` has asked for.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    /// The events that the command itself names.
    pub events: Range<u64>,
    pub undoes_all: bool,
    /// The nodes and users whose revocations are undone.
    pub subjects: BTreeSet<String>,
    /// The caller may list users.
    pub shows_authors: bool,
}

/// Decides for one change set.
#[derive(Clone, Copy)]
pub struct Reviewer<'r> {
    pub verdict: &'r dyn Fn(&Entry) -> Verdict,
    pub shows_authors: bool,
}

impl Intent {
    /// Reads the field `undoRevocations`.
    pub fn parse(undone: Option<cvlan_proto::StringList>) -> Result<Self, &'static str> {
        let mut intent = Self::default();
        for text in Vec::from(undone.unwrap_or_default()) {
            match text.parse::<uuid::Uuid>() {
                Ok(id) => intent.subjects.extend([id.to_string()]),
                Err(_) if text == "all" => intent.undoes_all = true,
                Err(_) => {
                    return Err("`undoRevocations` takes the ids of nodes and users, or `all`");
                }
            }
        }
        Ok(intent)
    }

    #[cfg(feature = "test-support")]
    pub fn naming_all() -> Self {
        Self { events: 0..u64::MAX, undoes_all: true, ..Self::default() }
    }

    pub fn verdict(&self, entry: &Entry) -> Verdict {
        let is_undone = self.undoes_all || self.subjects.contains(&entry.key.subject);
        let is_named = self.events.contains(&entry.seq.0) && !entry.is_merged();
        match (is_named, is_undone) {
            (true, _) => Verdict::Named,
            (false, true) => Verdict::Undo,
            (false, false) => Verdict::Keep,
        }
    }
}

/// The revocations that a change would undo. `change/revoked.rs` checks the result again.
pub(super) fn undone_revocations(lookup: Lookup<'_>, item: &ResourceChange) -> Vec<Conflict> {
    let entries = match ResourceKind::parse(&item.kind) {
        _ if item.action == Action::Delete.as_str() => Vec::new(),
        Some(ResourceKind::Node) => resulting_node(lookup, item)
            .map(|result| lookup.tenant.undone_by_node(lookup.state, result))
            .unwrap_or_default(),
        Some(ResourceKind::User) => undone_by_user(lookup, item),
        _ => Vec::new(),
    };
    let conflict = |entry: Arc<Entry>| {
        let part = match entry.key.kind {
            EntryKind::Disabled => Part::Field("status".to_owned()),
            EntryKind::KeyReplaced => Part::Field("key".to_owned()),
            EntryKind::Demoted => Part::Field("role".to_owned()),
            EntryKind::UserDisabled => Part::Field("disabled".to_owned()),
            _ => Part::Whole,
        };
        Conflict { entry, part }
    };
    entries.into_iter().filter(|it| it.is_revocation()).map(conflict).collect()
}

fn resulting_node(lookup: Lookup<'_>, item: &ResourceChange) -> Option<ResultingNode> {
    let id = NodeId::of(&item.id);
    let current = lookup.tenant.nodes.get(&id).map(|it| ResultingNode::from(&**it));
    let record = item.record.as_ref();
    let wg_key = record
        .and_then(|it| it.wg_public_key.as_slice().try_into().ok())
        .or_else(|| wg_key_parse(new_value(item, "key")).ok())
        .or(current.map(|it| it.wg_key))?;
    let is_enabled = Status::of(new_value(item, "status"))
        .map_or(current.is_none_or(|it| it.is_enabled), |it| it == Status::Active);
    let restored_owner = || record?.authorization.as_ref()?.owner_id.parse().ok();
    let owner = current.map_or_else(restored_owner, |it| it.owner);
    Some(ResultingNode { id, wg_key, is_enabled, owner })
}

fn undone_by_user(lookup: Lookup<'_>, item: &ResourceChange) -> Vec<Arc<Entry>> {
    let ledger = &lookup.tenant.ledger;
    let enables = item.action == Action::Update.as_str()
        && item.fields.iter().any(|it| it.field == "disabled" && it.after.is_empty());
    let disablings =
        lookup.state.revocations_of(lookup.tenant.record.id, &item.id, EntryKind::UserDisabled);
    let role = Role::of(new_value(item, "role"));
    let demotions =
        role.into_iter().flat_map(|it| ledger.demotions_undone(UserId::of(&item.id), it));
    disablings.into_iter().filter(|_| enables).chain(demotions.cloned()).collect()
}

/// A plan, and what its review has found.
pub struct Review {
    pub plan: Plan,
    /// The revocations that the items would have undone, each with its verdict.
    pub contested: Vec<(Verdict, Arc<Entry>)>,
}

impl Review {
    /// Edits the items so that the entries stay which the reviewer keeps. Other items may depend on what is left out: see
    /// [`Plan::reduce`].
    pub fn of(lookup: Lookup<'_>, items: Vec<ResourceChange>, reviewer: Reviewer<'_>) -> Self {
        let mut review = Self { plan: Plan::default(), contested: Vec::new() };
        let mut absent = BTreeSet::new();
        for mut item in items {
            review.edit_item(lookup, &mut item, reviewer);
            if !item.fields.is_empty() {
                review.plan.items.push(item);
            } else if item.action == Action::Create.as_str()
                && item.kind == ResourceKind::Node.as_str()
            {
                absent.insert(item.id);
            }
        }

        review.plan.items.retain_mut(|item| omit_absent_nodes(item, &absent));
        review
    }

    fn edit_item(&mut self, lookup: Lookup<'_>, item: &mut ResourceChange, reviewer: Reviewer<'_>) {
        restore_last_owner(lookup, item);
        restate_revocations(lookup, item);
        let conflicts = undone_revocations(lookup, item);
        let is_kept = |it: &&Conflict| (reviewer.verdict)(&it.entry) == Verdict::Keep;
        if conflicts.is_empty() {
            return;
        }
        let (kept, undone): (Vec<_>, Vec<_>) = conflicts.iter().partition(is_kept);
        withhold(lookup, item, kept.iter().copied());
        let is_outlasted = |it: &Conflict| {
            it.entry.key.kind.is_repeatable() && kept.iter().any(|kept| kept.part == it.part)
        };
        remove_revocations(lookup, item, undone.iter().copied().filter(|it| is_outlasted(it)));

        let mut noted = BTreeSet::new();
        for conflict in &conflicts {
            let entry = &conflict.entry;
            let verdict = (reviewer.verdict)(entry);
            self.contested.push((verdict, entry.clone()));
            if verdict != Verdict::Keep && item.fields.is_empty() {
                continue;
            }
            if verdict != Verdict::Keep {
                self.plan.basis.undone.push(entry.seq.0);
            }
            let has_note = match verdict {
                Verdict::Keep => true,
                _ if is_outlasted(conflict) => false,
                Verdict::Undo => true,
                // The caller may know only one of them.
                Verdict::Named => undone.len() > 1 && undone.iter().any(|it| it.entry.is_repeat()),
            };
            if has_note && noted.insert((entry.seq, entry.key.kind)) {
                self.plan.notes.push(describe(item, conflict, verdict, reviewer.shows_authors));
            }
        }
    }
}

/// Removes revocations from a node or user that another one keeps disabled or demoted.
fn remove_revocations<'c>(
    lookup: Lookup<'_>,
    item: &mut ResourceChange,
    undone: impl Iterator<Item = &'c Conflict> + Clone,
) {
    if item.action != Action::Update.as_str()
        || !lookup.state.keeps_each_revocation(lookup.tenant.record.id)
    {
        return;
    }
    for field in RevocationField::all_of(&item.kind) {
        let entries = undone.clone().map(|it| &it.entry);
        let own = entries.filter(|it| it.key.kind == field.kind && it.key.subject == item.id);
        let events = Vec::from_iter(own.map(|it| it.seq.to_string()));
        item.fields.extend((!events.is_empty()).then(|| field.removal(events)));
    }
}

/// A restored node gets its last owner, and so stays cut off if that user is disabled. No option changes that.
fn restore_last_owner(lookup: Lookup<'_>, item: &mut ResourceChange) {
    if item.record.is_none() {
        return;
    }
    let entries = undone_revocations(lookup, item).into_iter().map(|it| it.entry);
    let owned = entries.filter(|it| it.key.kind == EntryKind::Owned).max_by_key(|it| it.seq);
    if let Some((owned, record)) = owned.zip(item.record.as_mut()) {
        record.authorization.get_or_insert_default().owner_id.clone_from(&owned.key.detail);
    }
}

/// An item that ends without fields is left out.
fn withhold<'c>(
    lookup: Lookup<'_>,
    item: &mut ResourceChange,
    kept: impl Iterator<Item = &'c Conflict>,
) {
    let action = Action::parse(&item.action);
    let is_restore = action == Some(Action::Create) && item.record.is_some();
    // A move to another CVLAN deletes the node, and creates one with its key.
    let is_move = |entry: &Entry| {
        action == Some(Action::Create)
            && lookup.tenant.nodes.contains_key(&NodeId::of(&entry.key.subject))
    };
    for Conflict { entry, part } in kept {
        match (entry.key.kind, part) {
            (EntryKind::Disabled, _) if is_restore || is_move(entry) => {
                set_value(item, "status", Status::Disabled.as_str())
            }
            (EntryKind::KeyReplaced, _) if is_restore => {
                if restore_last_key(lookup, item).is_none() {
                    item.fields.clear();
                }
            }
            (kind, Part::Field(field)) if action == Some(Action::Update) => {
                item.fields.retain(|it| it.field != *field);
                item.record.take_if(|_| kind == EntryKind::KeyReplaced);
            }
            _ => item.fields.clear(),
        }
    }
    item.fields.retain(|it| !it.before.is_empty() || !it.after.is_empty());
}

fn set_value(item: &mut ResourceChange, field: &str, value: &str) {
    if let Some(field) = item.fields.iter_mut().find(|it| it.field == field) {
        field.after = vec![value.to_owned()];
    }
}

/// Restores a device with the key that it had when it was deleted.
fn restore_last_key(lookup: Lookup<'_>, item: &mut ResourceChange) -> Option<()> {
    let deleted = lookup
        .tenant
        .ledger
        .of_subject(item.id.clone())
        .find(|it| matches!(it.key.kind, EntryKind::Deleted | EntryKind::Lost))?;
    let record = item.record.as_mut()?;
    record.wg_public_key = BASE64.decode(&deleted.key.detail).ok()?;
    record.config = deleted.config.as_deref().cloned();
    set_value(item, "key", &deleted.key.detail);
    Some(())
}

/// A node that stays deleted joins no group, and gets no route. Returns false if nothing is left of the item.
fn omit_absent_nodes(item: &mut ResourceChange, absent: &BTreeSet<String>) -> bool {
    for field in item.fields.iter_mut().filter(|it| it.is_set) {
        field.before.retain(|id| !absent.contains(id));
        field.after.retain(|id| !absent.contains(id));
    }
    item.fields.retain(|it| !it.before.is_empty() || !it.after.is_empty());
    !item.fields.is_empty() && !absent.contains(new_value(item, "via"))
}

pub(super) fn describe(
    item: &ResourceChange,
    Conflict { entry, part }: &Conflict,
    verdict: Verdict,
    shows_author: bool,
) -> ChangeNote {
    let is_absent = item.action == Action::Create.as_str() && item.fields.is_empty();
    let (kept, undone) = match entry.key.kind {
        EntryKind::Disabled if is_absent => {
            ("the node was disabled before its deletion, so it stays deleted", "")
        }
        EntryKind::KeyReplaced if is_absent => {
            ("the device's key was replaced before its deletion, so it stays deleted", "")
        }
        EntryKind::UserDisabled if entry.is_from_provider() => (
            "the identity provider has disabled this user, so the user stays disabled",
            "this change enables a user that the identity provider has disabled",
        ),
        EntryKind::Disabled => (
            "another change disabled the node, so it stays disabled",
            "this change enables a node that was disabled",
        ),
        EntryKind::UserDisabled => (
            "another change disabled the user, so the user stays disabled",
            "this change enables a user who was disabled",
        ),
        EntryKind::KeyReplaced => (
            "the device keeps its new key",
            "this change makes the device's old, replaced key work again",
        ),
        EntryKind::Lost => (
            "the node was lost or stolen, so it stays deleted",
            "the node is restored, although it was reported lost or stolen",
        ),
        EntryKind::Owned => (
            "the node belonged to a user, and would be created without that owner, so it stays \
             deleted",
            "the node is created without its last owner",
        ),
        _ => (
            "the user was demoted, and keeps the lower role",
            "the user was demoted, and gets the higher role back",
        ),
    };
    let (code, text) = match verdict {
        Verdict::Keep => ("revocation_kept", kept),
        Verdict::Undo | Verdict::Named => ("revocation_undone", undone),
    };
    let field = if let Part::Field(field) = part { field.as_str() } else { "" };
    let note = note(item, field, code, &format!("{text}; {}", entry.origin(shows_author)));
    // `undoRevocations` takes this id.
    ChangeNote { id: entry.key.subject.clone(), ..note }
}
