//! Finds the events after a backup whose loss gives access. It compares states, so it needs no list of events.

use crate::event::tenant_of;
use crate::id::{Key, NameId, TenantId, TokenId};
use crate::nouns;
use crate::settings::diff::{diff, diff_events};
use crate::settings::fields::ResourceKind;
use crate::settings::grants::{Outlook, Part};
use crate::settings::resource::Lookup;
use crate::state::State;
use crate::state::ledger::EntryKind;
use cvlan_proto::v1::{Event, ResourceChange};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// A resource of a tenant: its kind, and its id in a change.
type Resource = (TenantId, String, String);

/// What a return from the newest state to the backup gives, and the events that wrote each part of that.
pub struct LostRestrictions {
    writers: BTreeMap<Resource, BTreeMap<Part, Vec<u64>>>,
    keys: BTreeSet<Key>,
}

impl LostRestrictions {
    pub fn new(newest: &State, backup: &State) -> Self {
        let mut lost = Self { writers: BTreeMap::new(), keys: BTreeSet::new() };
        for id in backup.tenants.keys().copied() {
            let Ok(lookup) = Lookup::new(newest, id) else { continue };
            let items = diff(newest, backup, id);
            let outlook = Outlook::new(lookup, &items);
            for item in &items {
                let mut parts = outlook.grants_of(item).parts;
                if parts.is_empty() && entitles_again(newest, backup, id, item) {
                    parts.extend([Part::Field("to".to_owned())]);
                }
                let Some(kind) = ResourceKind::parse(&item.kind).filter(|_| !parts.is_empty())
                else {
                    continue;
                };
                lost.keys.insert((kind.resource().key)(id, &item.id));
                let parts = parts.into_iter().map(|part| (part, Vec::new())).collect();
                lost.writers.insert((id, item.kind.clone(), item.id.clone()), parts);
            }
        }
        lost
    }

    /// Takes the events in order. Returns true if this one wrote such a part.
    pub fn observe(&mut self, before: &State, event: &Event, after: &State) -> bool {
        if !nouns::touched(event).iter().any(|key| self.keys.contains(key)) {
            return false;
        }
        let tenant = tenant_of(event);
        let Ok(lookup) = Lookup::new(after, tenant) else { return false };
        let items = diff_events(after, before, tenant, std::slice::from_ref(event));
        // Whether the edit of a rule has narrowed it does not depend on later events.
        let rules = OnceCell::new();
        let is_widening = |item: &ResourceChange| {
            ResourceKind::parse(&item.kind).is_some_and(ResourceKind::is_rule)
                && rules
                    .get_or_init(|| Outlook::new(lookup, &items))
                    .grants_of(item)
                    .parts
                    .is_empty()
        };

        let mut is_writer = false;
        for item in &items {
            let parts = self.writers.get_mut(&(tenant, item.kind.clone(), item.id.clone()));
            for (part, writers) in parts.into_iter().flatten().filter(|(it, _)| writes(item, it)) {
                // A field has one last writer. Several edits of a rule may each have narrowed it.
                if *part != Part::Whole {
                    writers.clear();
                } else if is_widening(item) {
                    continue;
                }
                writers.push(event.seq);
                is_writer = true;
            }
        }
        is_writer
    }

    pub fn events(&self) -> BTreeSet<u64> {
        self.writers.values().flat_map(|parts| parts.values().flatten().copied()).collect()
    }
}

/// Returns true if the backup's record gives certificates to a node that has lost them since. Files and reverts show that in
/// their plans instead.
fn entitles_again(newest: &State, backup: &State, tenant: TenantId, item: &ResourceChange) -> bool {
    let records = [newest, backup].map(|state| {
        let tenant = state.tenants.get(&tenant)?;
        Some((tenant, tenant.names.get(NameId::of(&item.id))?))
    });
    let [Some((_, current)), Some((restored, record))] = records else { return false };
    restored.entitled_nodes(record).any(|node| !current.data.nodes().contains(&node.id))
}

/// The backup's tokens that a lost or disabled node used after it. The restored token would admit that machine again.
pub fn revived_tokens(newest: &State, backup: &State) -> BTreeSet<(TenantId, TokenId)> {
    let mut revived = BTreeSet::new();
    for (id, restored) in &backup.tenants {
        let Some(tenant) = newest.tenants.get(id) else { continue };
        for (used @ (token, _), node) in &tenant.nonces {
            let mut entries = tenant.ledger.of_subject(node.text());
            if restored.tokens.contains_key(token)
                && !restored.nonces.contains_key(used)
                && entries.any(|it| matches!(it.key.kind, EntryKind::Lost | EntryKind::Disabled))
            {
                revived.insert((*id, *token));
            }
        }
    }
    revived
}

fn writes(item: &ResourceChange, part: &Part) -> bool {
    let change = |name: &String| item.fields.iter().find(|it| it.field == *name);
    match part {
        Part::Whole => true,
        Part::Field(field) => change(field).is_some(),
        Part::Member { field, member } => {
            change(field).is_some_and(|it| it.before.contains(member) || it.after.contains(member))
        }
    }
}
