//! Selects the edits of commands whose restrictions a change set must keep.
//!
//! An edit that a file contains has ended before the file is judged, as it would after any earlier apply. One commit that
//! copies an edit and adds access therefore has the result of two.
//!
//! A file contains an edit only if it leaves the edited field as it is. Suppose that a command has narrowed a rule, and the
//! file deletes that rule. The file may have the old rule under another name, so the edit counts for this one apply.

use crate::net::address::overlap;
use crate::policy::rule::Effect;
use crate::settings::baselines::MergeInput;
use crate::settings::edit_target::EditTarget;
use crate::settings::fields::Action;
use crate::settings::grants::{Outlook, Part};
use crate::settings::resource::{Lookup, new_value};
use crate::state::ledger::{Entry, EntryKey};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct Edit {
    pub entry: Arc<Entry>,
    pub target: EditTarget,
    /// The set widens another field of this allow rule, so its version cannot stand in for an earlier one.
    pub is_widened: bool,
}

impl Edit {
    pub fn of(entry: &Arc<Entry>, lookup: Lookup<'_>) -> Option<Self> {
        let target = EditTarget::of(&entry.key, lookup)?;
        Some(Self { entry: entry.clone(), target, is_widened: false })
    }
}

/// The edits that the set lacks, of the settings that it would change. Others stay in the ledger for ever, and so must not
/// limit a file that manages only a part of the tenant.
pub(super) fn concerned_edits(lookup: Lookup<'_>, input: &MergeInput<'_>) -> Vec<Edit> {
    let ledger = &lookup.tenant.ledger;
    let outlook = Outlook::new(lookup, input.wanted);
    let stated =
        input.reviewed.basis.iter().flat_map(|it| &it.acknowledged).flat_map(|it| &it.items);
    let mut contained = BTreeSet::from_iter(stated.filter_map(EntryKey::from_reference));
    let mut keys = BTreeSet::new();
    let written = BTreeSet::from_iter(input.reviewed.items.iter().map(|it| (&it.kind, &it.id)));
    let mut subnets = Vec::new();
    let (mut widened, mut overruled) = (BTreeSet::new(), BTreeSet::new());
    let policy = lookup.tenant.policy();
    let denies = policy.all_rules().filter(|it| it.effect == Effect::Deny);
    let denies = BTreeSet::from_iter(denies.map(|it| &*it.name));
    for item in input.wanted {
        let grants = outlook.grants_of(item);
        let edits = || ledger.edits_of(&grants.setting).filter(|it| !it.is_acknowledged);
        let is_changed = |member: &str| {
            item.fields
                .iter()
                .flat_map(|it| it.before.iter().chain(&it.after))
                .any(|it| it == member)
        };
        let removes =
            item.action == Action::Delete.as_str() || new_value(item, "disabled") == "true";
        let writes = |field: &str| match field.strip_prefix('/') {
            Some(member) => is_changed(member),
            None => field.is_empty() || item.fields.iter().any(|it| it.field == field),
        };
        for key in edits().map(|it| &it.key) {
            let is_overwritten = (removes || writes(&key.detail)) && contained.remove(key);
            if is_overwritten || key.detail.strip_prefix('/').is_none_or(is_changed) {
                keys.insert(key.clone());
            }
        }
        let whole = grants.setting.whole();
        let target = EditTarget::of(&whole, lookup);
        if let Some(EditTarget::Route(_, subnet)) = target {
            subnets.push(subnet);
        }
        if !written.contains(&(&item.kind, &item.id)) || !grants.parts.contains(&Part::Whole) {
            continue;
        }
        // A set may undo an edit if it names the edit, or has all that commands have appended.
        match target {
            _ if edits().any(|it| input.named.contains(&it.seq.0)) => &mut overruled,
            Some(EditTarget::Rule(name)) if !denies.contains(&*name) => &mut widened,
            Some(EditTarget::SshRule(_)) => &mut widened,
            _ => &mut overruled,
        }
        .insert(whole.subject);
    }

    let is_kept = |it: &&Arc<Entry>| {
        !it.is_acknowledged
            && !input.named.contains(&it.seq.0)
            && !contained.contains(&it.key)
            && !overruled.contains(&it.key.subject)
    };
    let edits = ledger.iter().filter(is_kept).filter_map(|entry| {
        Some(Edit { is_widened: widened.contains(&entry.key.subject), ..Edit::of(entry, lookup)? })
    });
    // A route with another prefix or router is another setting, but has the same addresses.
    let is_concerned = |edit: &Edit| {
        keys.contains(&edit.entry.key)
            || matches!(&edit.target, EditTarget::Route(_, own) if subnets.iter().any(|it| overlap(it, own)))
    };
    edits.filter(is_concerned).collect()
}
