//! Checks each item of a change set against the current settings, and turns it into a step to execute.

use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields, ResourceKind, subtract};
use cvlan_proto::v1::{ChangeNote, FieldChange, ResourceChange};

/// What happens if a field no longer has its `before` value, or a noun rejects an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// Rejects the whole set. A changed field gives `change_conflict`.
    Reject,
    /// Leaves that field or item out, with a note. Only a missing permission rejects the set.
    Skip,
    /// Like `Skip`, but overwrites a changed field.
    Overwrite,
}

/// An item of a change set, reduced to what remains to be done.
#[derive(Clone, Debug)]
pub(super) struct Step<'a> {
    pub item: &'a ResourceChange,
    pub kind: ResourceKind,
    pub action: Action,
    /// The resource's settings before the change set; empty for a creation.
    pub current: Fields,
    /// From `current` to the requested settings; empty for a deletion.
    pub changes: Vec<FieldChange>,
}

impl Step<'_> {
    /// All settings of the resource after the step.
    pub(super) fn target(&self) -> Fields {
        let mut target = self.current.clone();
        self.changes.iter().for_each(|change| target.apply(change));
        target
    }

    pub(super) fn change(&self, field: &str) -> Option<&FieldChange> {
        self.changes.iter().find(|change| change.field == field)
    }

    /// The new value of a field that the step changes.
    pub(super) fn new_text(&self, field: &str) -> Option<String> {
        Some(self.change(field)?.after.first().cloned().unwrap_or_default())
    }

    pub(super) fn new_flag(&self, field: &str) -> Option<bool> {
        self.new_text(field).map(|text| text == "true")
    }
}

pub(crate) fn note(item: &ResourceChange, field: &str, code: &str, detail: &str) -> ChangeNote {
    ChangeNote {
        kind: item.kind.clone(),
        id: item.id.clone(),
        name: item.name.clone(),
        field: field.to_owned(),
        code: code.to_owned(),
        detail: detail.to_owned(),
    }
}

/// A part of an item whose `before` is no longer true.
pub(super) struct Conflict {
    /// Empty for the whole resource.
    pub field: String,
    /// "was changed", for example.
    pub what: &'static str,
    /// The resource already is as the item requests.
    pub is_done: bool,
}

fn conflict(field: &str, what: &'static str, is_done: bool) -> Conflict {
    Conflict { field: field.to_owned(), what, is_done }
}

/// Returns what is left to do, and the conflicts with `current`. `is_gone` recognizes the id of a deleted node. Such a node
/// has left its groups, which is no conflict: an ephemeral one may do so at any time.
pub(super) fn resolve<'a>(
    item: &'a ResourceChange,
    (kind, action): (ResourceKind, Action),
    current: Option<Fields>,
    on_conflict: OnConflict,
    is_gone: impl Fn(&String) -> bool,
) -> (Option<Step<'a>>, Vec<Conflict>) {
    let overwrites = on_conflict == OnConflict::Overwrite;
    let step = |action, current, changes| Step { item, kind, action, current, changes };
    let Some(current) = current else {
        return match action {
            Action::Create => (Some(step(action, Fields::default(), item.fields.clone())), vec![]),
            _ => (None, vec![conflict("", "was deleted", action == Action::Delete)]),
        };
    };
    if action == Action::Delete {
        let mut expected = Fields::default();
        item.fields.iter().for_each(|field| expected.set(&field.field, field.before.clone()));
        let mut changed = expected.compare(&current, kind);
        // A new description must not keep a route whose rollback ends a lockout.
        changed
            .retain(|it| on_conflict == OnConflict::Reject || !kind.field(&it.field).is_incidental);
        changed.retain(|it| {
            it.field != "nodes" || !it.after.is_empty() || !it.before.iter().all(&is_gone)
        });
        let conflicts: Vec<_> =
            changed.iter().take(1).map(|it| conflict(&it.field, "was changed", false)).collect();
        let deletes = overwrites || conflicts.is_empty();
        return (deletes.then(|| step(action, current, Vec::new())), conflicts);
    }
    let (target, conflicts) = match action {
        Action::Create => {
            let mut target = Fields::default();
            item.fields.iter().for_each(|field| target.apply(field));
            let is_done = current.compare(&target, kind).is_empty();
            let target = if overwrites { target } else { current.clone() };
            (target, vec![conflict("", "was created", is_done)])
        }
        _ => merge(item, kind, &current, overwrites, is_gone),
    };
    let changes = current.compare(&target, kind);
    ((!changes.is_empty()).then(|| step(Action::Update, current, changes)), conflicts)
}

/// Applies the fields of an update to the current settings.
fn merge(
    item: &ResourceChange,
    kind: ResourceKind,
    current: &Fields,
    overwrites: bool,
    is_gone: impl Fn(&String) -> bool,
) -> (Fields, Vec<Conflict>) {
    let (mut target, mut conflicts) = (current.clone(), Vec::new());
    for change in &item.fields {
        let FieldChange { field, before, after, is_set } = change;
        let value = current.list(field);
        // Members of a set are independent, so one that was changed since is already as requested.
        let (is_expected, is_done) = match is_set {
            true => {
                let has_left = |member: &String| field == "nodes" && is_gone(member);
                let missing = subtract(before, value);
                (missing.iter().all(has_left) && subtract(after, value) == *after, true)
            }
            false => {
                (kind.field(field).is_same(value, before), kind.field(field).is_same(value, after))
            }
        };
        if !is_expected {
            conflicts.push(conflict(field, "was changed", is_done));
        }
        if is_expected || is_done || overwrites {
            target.apply(change);
        }
        // A rule has either list, never both.
        if overwrites && kind == ResourceKind::Rule && !after.is_empty() {
            match field.as_str() {
                "allow" => target.set("deny", Vec::new()),
                "deny" => target.set("allow", Vec::new()),
                _ => {}
            }
        }
    }
    // Half of an edit could make a rule open more than either version did.
    if kind.is_rule() && !overwrites && conflicts.iter().any(|it| !it.is_done) {
        return (current.clone(), conflicts);
    }
    (target, conflicts)
}

/// "node web-1", for messages.
pub(super) fn label(item: &ResourceChange) -> String {
    match ResourceKind::parse(&item.kind) {
        Some(ResourceKind::Policy) => "the policy".to_owned(),
        Some(ResourceKind::Test) => "a policy test".to_owned(),
        Some(ResourceKind::SshRule) => format!("SSH rule {}", item.name),
        _ => format!("{} {}", item.kind, item.name),
    }
}

pub(super) fn not_restorable(kind: ResourceKind) -> Rejection {
    let noun = kind.resource().title;
    let detail = match kind {
        ResourceKind::Tenant => "a tenant is not restored or deleted by a revert; use `cvlanctl \
            tenant create` or `cvlanctl tenant delete`"
            .to_owned(),
        _ if kind.resource().is_read_only => {
            format!(
                "a revert cannot restore the {noun}; `cvlanctl diff` shows the earlier settings, \
                 which you can set again by hand"
            )
        }
        _ => format!(
            "a deleted {noun} is not restored, because a revert never restores credentials; \
             create a new one"
        ),
    };
    Rejection::conflict("not_restorable", detail)
}
