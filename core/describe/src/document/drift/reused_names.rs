//! A command may rename a resource, and give its name to another. A document from before that means the first resource, but
//! its plan would give the settings and the access to the second. Such a plan overwrites the rename.

use crate::document::renamed::ids_in;
use cvlan_core::settings::drift::{DriftEntry, Identity, Overwrite, Part, Slot, split_into_parts};
use cvlan_core::settings::{Action, ResourceKind};
use cvlan_core::state::TenantState;
use cvlan_proto::v1::{FieldChange, ResourceChange};
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The renames that each id takes part in.
#[derive(Default)]
pub(super) struct ReusedNames {
    /// By the resource that has the name now.
    successors: BTreeMap<Uuid, Vec<DriftEntry>>,
    /// By either resource, if the plan drops a reference to the first and adds one to the second.
    moved: BTreeMap<Uuid, Vec<DriftEntry>>,
}

/// The slot that a rename has left.
pub(super) fn former_slot(rename: &DriftEntry) -> Option<Slot> {
    let name = rename.entry.values.first().filter(|_| rename.part == Part::Name)?;
    let slot = match rename.slot.identity {
        Identity::InCvlan(cvlan, _) => Slot { kind: rename.slot.kind, ..Slot::node(cvlan, name) },
        _ => Slot::named(rename.slot.kind, name),
    };
    (slot != rename.slot).then_some(slot)
}

pub(super) fn occupant(tenant: &TenantState, Slot { kind, identity }: &Slot) -> Option<Uuid> {
    match (kind, identity) {
        (ResourceKind::Cvlan, Identity::Name(name)) => {
            Some(tenant.cvlan_names.get(name.as_str())?.0)
        }
        (ResourceKind::Group, Identity::Name(name)) => Some(tenant.group_find(name)?.id.0),
        (ResourceKind::Node, Identity::InCvlan(cvlan, name)) => {
            Some(tenant.node_named(tenant.cvlans.get(cvlan)?, name)?.id.0)
        }
        _ => None,
    }
}

impl ReusedNames {
    pub fn of(tenant: &TenantState, items: &[ResourceChange]) -> Self {
        let fields = || items.iter().flat_map(|it| &it.fields);
        let dropped =
            BTreeSet::from_iter(fields().flat_map(|it| &ids_in(&it.before) - &ids_in(&it.after)));
        let added =
            BTreeSet::from_iter(fields().flat_map(|it| &ids_in(&it.after) - &ids_in(&it.before)));
        let mut reused = Self::default();
        for rename in DriftEntry::all(&tenant.ledger) {
            let Some(second) = former_slot(&rename).and_then(|it| occupant(tenant, &it)) else {
                continue;
            };
            let Some(first) = occupant(tenant, &rename.slot) else { continue };
            if dropped.contains(&first) && added.contains(&second) {
                for id in [first, second] {
                    reused.moved.entry(id).or_default().push(rename.clone());
                }
            }
            reused.successors.entry(second).or_default().push(rename);
        }
        reused
    }

    pub fn overwrites(&self, item: &ResourceChange) -> Vec<Overwrite> {
        if self.successors.is_empty() {
            return Vec::new();
        }
        let is_update = item.action == Action::Update.as_str();
        let own = item.id.parse().ok().and_then(|id| self.successors.get(&id));
        let overwrite = |change: FieldChange| {
            let changed = &ids_in(&change.before) ^ &ids_in(&change.after);
            let renames = changed.iter().filter_map(|id| self.moved.get(id)).chain(own);
            let edits = Vec::from_iter(renames.flatten().cloned());
            (!edits.is_empty()).then(|| Overwrite { change: is_update.then_some(change), edits })
        };
        let parts = split_into_parts(item.fields.iter().cloned());
        parts.into_iter().filter_map(|it| overwrite(it.change)).collect()
    }
}
