//! Selects the edits of commands whose restrictions a change set must keep.

use crate::net::address::overlap;
use crate::policy::rule::Effect;
use crate::settings::baselines::MergeInput;
use crate::settings::edit_target::EditTarget;
use crate::settings::grants::{Outlook, Part};
use crate::settings::resource::Lookup;
use crate::state::ledger::{Entry, EntryKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct Edit {
    pub entry: Arc<Entry>,
    pub target: EditTarget,
    pub treatment: Treatment,
}

impl Edit {
    pub fn of(entry: &Arc<Entry>, lookup: Lookup<'_>) -> Option<Self> {
        let target = EditTarget::of(&entry.key, lookup)?;
        Some(Self { entry: entry.clone(), target, treatment: Treatment::Accepted })
    }
}

/// What the reviewed set does with an edited setting.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Treatment {
    /// It leaves the setting as it is, or restricts it further.
    Accepted,
    /// The review has left the set's version out.
    Withheld,
    /// It widens another field of an allow rule. The edit stays, so no other rule may undo it.
    Widened,
    /// It may undo the edit, because it names the edit, or has all that commands have appended.
    Overruled,
}

/// The kept edits of the settings that the set states or would change. Others stay in the ledger for ever, and so must not
/// limit a file that manages only a part of the tenant.
pub(super) fn concerned_edits(lookup: Lookup<'_>, input: &MergeInput<'_>) -> Vec<Edit> {
    let ledger = &lookup.tenant.ledger;
    let outlook = Outlook::new(lookup, input.wanted);
    let stated =
        input.reviewed.basis.iter().flat_map(|it| &it.acknowledged).flat_map(|it| &it.items);
    let stated = BTreeSet::from_iter(stated.filter_map(EntryKey::from_reference));
    let mut keys = stated.clone();
    let written = BTreeSet::from_iter(input.reviewed.items.iter().map(|it| (&it.kind, &it.id)));
    let mut subnets = Vec::new();
    let mut treatments = BTreeMap::new();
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
        let changed = edits().filter(|it| it.key.detail.strip_prefix('/').is_none_or(is_changed));
        keys.extend(changed.map(|it| it.key.clone()));
        let whole = grants.setting.whole();
        let target = EditTarget::of(&whole, lookup);
        if let Some(EditTarget::Route(_, subnet)) = target {
            subnets.push(subnet);
        }
        let treatment = match target {
            _ if !written.contains(&(&item.kind, &item.id)) => Treatment::Withheld,
            _ if !grants.parts.contains(&Part::Whole) => continue,
            _ if edits().any(|it| input.named.contains(&it.seq.0)) => Treatment::Overruled,
            Some(EditTarget::Rule(name)) if !denies.contains(&*name) => Treatment::Widened,
            Some(EditTarget::SshRule(_)) => Treatment::Widened,
            _ => Treatment::Overruled,
        };
        treatments.insert(whole.subject, treatment);
    }

    let is_kept = |it: &&Arc<Entry>| !it.is_acknowledged && !input.named.contains(&it.seq.0);
    let edits = ledger.iter().filter(is_kept).filter_map(|entry| {
        let treatment = match treatments.get(&entry.key.subject) {
            // The set has this edit, and lacks another one of the same setting.
            Some(Treatment::Withheld) if stated.contains(&entry.key) => Treatment::Accepted,
            Some(treatment) => *treatment,
            None => Treatment::Accepted,
        };
        let edit = Edit { treatment, ..Edit::of(entry, lookup)? };
        (treatment != Treatment::Overruled).then_some(edit)
    });
    // A route with another prefix or router is another setting, but has the same addresses.
    let is_concerned = |edit: &Edit| {
        keys.contains(&edit.entry.key)
            || matches!(&edit.target, EditTarget::Route(_, own) if subnets.iter().any(|it| overlap(it, own)))
    };
    edits.filter(is_concerned).collect()
}
