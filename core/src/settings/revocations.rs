//! Keeps revocations out of change sets. Files, reverts and rollbacks all pass here, and differ only in what they name.
//!
//! ```text
//!  change set ─► the ledger's entries that it would undo ─► named? ─► no ─► left out, with a note
//!                                                                └─► yes ─► listed in the set; the leader checks that again
//! ```

use crate::rejection::Rejection;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::plan::Plan;
use crate::settings::resource::{Lookup, new_value};
use crate::settings::step::label;
use crate::settings::step::note;
use crate::state::Status;
use crate::state::ledger::{Entry, EntryKind};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of notes about restrictions. Each revocation has its note.
const RESTRICTION_NOTES_MAX: usize = 1_000;

/// What a change set does about an entry that it would undo.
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
    pub keeps_restrictions: bool,
}

impl Intent {
    /// Reads the fields `undoRevocations` and `keepRestrictions`.
    pub fn parse(
        undone: Option<cvlan_proto::StringList>,
        keeps_restrictions: bool,
    ) -> Result<Self, &'static str> {
        let mut intent = Self { keeps_restrictions, ..Self::default() };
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

    pub fn naming_all() -> Self {
        Self { events: 0..u64::MAX, ..Self::default() }
    }

    pub fn verdict(&self, entry: &Entry) -> Verdict {
        let is_undone = match entry.is_revocation() {
            true => self.undoes_all || self.subjects.contains(&entry.key.subject),
            false => !self.keeps_restrictions,
        };
        match (self.events.contains(&entry.seq.0), is_undone) {
            (true, _) => Verdict::Named,
            (false, true) => Verdict::Undo,
            (false, false) => Verdict::Keep,
        }
    }
}

/// The entries of the ledger that a change would undo.
pub fn undone_by(lookup: Lookup<'_>, change: &ResourceChange) -> Vec<Arc<Entry>> {
    ResourceKind::parse(&change.kind)
        .map(|kind| (kind.resource().undoes)(lookup, change))
        .unwrap_or_default()
}

/// Rejects a set that would undo a revocation that it does not list, such as one that followed a saved plan.
pub(crate) fn check_named(lookup: Lookup<'_>, set: &v1::ChangeSet) -> Result<(), Rejection> {
    let named: BTreeSet<u64> = set.basis.iter().flat_map(|it| &it.undone).copied().collect();
    // The planner may know the real event of an entry that precedes the ledger.
    let is_unnamed = |entry: &&Arc<Entry>| {
        entry.is_revocation() && !entry.author.is_empty() && !named.contains(&entry.seq.0)
    };
    for item in &set.items {
        if let Some(entry) = undone_by(lookup, item).iter().find(is_unnamed) {
            let detail = format!(
                "{}: this would undo a revocation that the plan did not show ({}); nothing was applied, so plan again",
                label(item),
                entry.origin()
            );
            return Err(Rejection::conflict("change_conflict", detail));
        }
    }
    Ok(())
}

impl Plan {
    /// Edits the items so that the entries stay which `verdict` keeps. Other items may depend on what is left out: see
    /// [`Plan::reduce`].
    pub fn reviewed(
        lookup: Lookup<'_>,
        items: Vec<ResourceChange>,
        verdict: impl Fn(&Entry) -> Verdict,
    ) -> Self {
        let mut plan = Self::default();
        let mut restrictions = Vec::new();
        let mut absent = BTreeSet::new();
        for mut item in items {
            restore_last_owner(lookup, &mut item);
            let judged: Vec<_> =
                undone_by(lookup, &item).into_iter().map(|it| (verdict(&it), it)).collect();
            let kept: Vec<&Entry> =
                judged.iter().filter(|(it, _)| *it == Verdict::Keep).map(|(_, it)| &**it).collect();
            withhold(lookup, &mut item, &kept);

            let is_dropped = item.fields.is_empty();
            let mut noted = BTreeSet::new();
            for (verdict, entry) in
                judged.iter().filter(|(it, _)| *it == Verdict::Keep || !is_dropped)
            {
                if *verdict != Verdict::Keep && entry.is_revocation() {
                    plan.basis.undone.push(entry.seq.0);
                }
                if *verdict != Verdict::Named && noted.insert((entry.seq, entry.key.kind)) {
                    let notes =
                        if entry.is_revocation() { &mut plan.notes } else { &mut restrictions };
                    notes.push(describe(&item, entry, *verdict));
                }
            }
            if !is_dropped {
                plan.items.push(item);
            } else if item.action == Action::Create.as_str()
                && item.kind == ResourceKind::Node.as_str()
            {
                absent.insert(item.id);
            }
        }

        plan.items.retain_mut(|item| omit_absent_nodes(item, &absent));
        plan.notes.extend(truncate(restrictions));
        plan
    }
}

fn truncate(mut notes: Vec<ChangeNote>) -> Vec<ChangeNote> {
    let omitted = notes.len().saturating_sub(RESTRICTION_NOTES_MAX);
    notes.truncate(RESTRICTION_NOTES_MAX);
    if let Some(last) = notes.last_mut().filter(|_| omitted > 0) {
        last.detail += &format!("; {omitted} more restrictions are not shown");
    }
    notes
}

/// A restored node gets its last owner, and so stays cut off if that user is disabled. No option changes that.
fn restore_last_owner(lookup: Lookup<'_>, item: &mut ResourceChange) {
    if item.record.is_none() {
        return;
    }
    let owned = undone_by(lookup, item)
        .into_iter()
        .filter(|it| it.key.kind == EntryKind::Owned)
        .max_by_key(|it| it.seq);
    if let Some((owned, record)) = owned.zip(item.record.as_mut()) {
        record.authorization.get_or_insert_default().owner_id.clone_from(&owned.key.detail);
    }
}

/// An item that ends without fields is left out.
fn withhold(lookup: Lookup<'_>, item: &mut ResourceChange, kept: &[&Entry]) {
    let is_update = item.action == Action::Update.as_str();
    let is_restore = !is_update && item.record.is_some();
    let mut members = BTreeSet::new();
    for entry in kept {
        match entry.key.kind {
            EntryKind::MemberRemoved
            | EntryKind::MemberRestricted
            | EntryKind::TagRemoved
            | EntryKind::TagRestricted => members.extend([entry.key.detail.clone()]),
            EntryKind::Disabled if is_restore => {
                set_value(item, "status", Status::Disabled.as_str())
            }
            EntryKind::KeyReplaced if is_restore => {
                if restore_last_key(lookup, item).is_none() {
                    item.fields.clear();
                }
            }
            kind if is_update && !field_of(kind).is_empty() => {
                item.fields.retain(|it| it.field != field_of(kind));
                item.record.take_if(|_| kind == EntryKind::KeyReplaced);
            }
            _ => item.fields.clear(),
        }
    }
    omit_members(item, &members);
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

fn omit_members(item: &mut ResourceChange, ids: &BTreeSet<String>) {
    for field in item.fields.iter_mut().filter(|it| it.is_set) {
        field.before.retain(|id| !ids.contains(id));
        field.after.retain(|id| !ids.contains(id));
    }
    item.fields.retain(|it| !it.before.is_empty() || !it.after.is_empty());
}

/// A node that stays deleted joins no group, and gets no route. Returns false if nothing is left of the item.
fn omit_absent_nodes(item: &mut ResourceChange, absent: &BTreeSet<String>) -> bool {
    omit_members(item, absent);
    !item.fields.is_empty() && !absent.contains(new_value(item, "via"))
}

/// The field that undoes an entry; empty if the whole item does.
fn field_of(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Disabled => "status",
        EntryKind::KeyReplaced => "key",
        EntryKind::Demoted => "role",
        EntryKind::ApprovalRequired => "approval",
        EntryKind::SelfServiceEnded => "selfService",
        EntryKind::AppsEnded => "apps",
        EntryKind::UserDisabled => "disabled",
        _ => "",
    }
}

/// The note about an entry that stays.
pub fn note_kept(item: &ResourceChange, entry: &Entry) -> ChangeNote {
    describe(item, entry, Verdict::Keep)
}

fn describe(item: &ResourceChange, entry: &Entry, verdict: Verdict) -> ChangeNote {
    let is_absent = item.action == Action::Create.as_str() && item.fields.is_empty();
    let (kept, undone) = match entry.key.kind {
        EntryKind::Disabled if is_absent => ("it was disabled, so it stays deleted", ""),
        EntryKind::KeyReplaced if is_absent => ("this key was replaced, so it stays deleted", ""),
        EntryKind::Disabled | EntryKind::UserDisabled => {
            ("it stays disabled", "it was disabled, and is enabled again")
        }
        EntryKind::KeyReplaced => ("it keeps its new key", "its replaced key works again"),
        EntryKind::Lost => {
            ("it was lost or stolen, so it stays deleted", "it was lost or stolen, and is restored")
        }
        EntryKind::Owned => {
            ("it belonged to a user, so it stays deleted", "it is created without its last owner")
        }
        EntryKind::Demoted => ("it keeps its lower role", "its lowered role is raised again"),
        EntryKind::MemberRemoved => ("removed members stay out", "removed members are added again"),
        EntryKind::ApprovalRequired => {
            ("new nodes still need approval", "fewer new nodes need approval")
        }
        EntryKind::AppsEnded => ("its apps stay cut off", "its apps connect again"),
        EntryKind::SelfServiceEnded => {
            ("users still cannot add nodes", "users can add nodes again")
        }
        EntryKind::MemberRestricted => (
            "members that a rule restricts stay in it",
            "members that a rule restricts are removed",
        ),
        EntryKind::TagRemoved => ("removed tags stay off", "removed tags are added again"),
        EntryKind::TagRestricted => {
            ("it keeps a tag that a rule restricts", "it loses a tag that a rule restricts")
        }
        EntryKind::AllowNarrowed => ("it stays narrowed", "its narrowing is overwritten"),
        EntryKind::DenyAdded => ("this deny stays", "this deny is deleted or overwritten"),
        _ => ("it stays deleted", "it was deleted, and is created again"),
    };
    let (code, text) = match (entry.is_revocation(), verdict == Verdict::Keep) {
        (true, true) => ("revocation_kept", kept),
        (true, false) => ("revocation_undone", undone),
        (false, true) => ("restriction_kept", kept),
        (false, false) => ("restriction_undone", undone),
    };
    let mut note =
        note(item, field_of(entry.key.kind), code, &format!("{text}; {}", entry.origin()));
    // `undoRevocations` takes this id.
    if entry.is_revocation() {
        note.id.clone_from(&entry.key.subject);
    }
    note
}
