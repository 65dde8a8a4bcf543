//! Finds the pending changes that have to be rolled back in order, newest first.

use crate::settings::ResourceKind;
use cvlan_proto::v1::{FieldChange, ResourceChange};
use std::collections::{BTreeMap, BTreeSet};

/// What a rollback reads and writes.
#[derive(Default)]
pub(super) struct Footprint<'c> {
    /// (kind, id, field, member of a set or empty).
    fields: BTreeSet<(&'c str, &'c str, &'c str, &'c str)>,
    /// Id → whether the rollback creates or deletes that resource. It includes the ids in values.
    ids: BTreeMap<&'c str, bool>,
    /// (kind, field, value) of unique fields.
    unique_values: BTreeSet<(&'c str, &'c str, &'c str)>,
}

fn values(field: &FieldChange) -> impl Iterator<Item = &str> {
    field.before.iter().chain(&field.after).map(String::as_str)
}

impl<'c> Footprint<'c> {
    pub(super) fn of(items: &'c [ResourceChange]) -> Self {
        let mut found = Self::default();
        for item in items {
            *found.ids.entry(&item.id).or_default() |= item.action != "update";
            for field in &item.fields {
                let (kind, name) = (item.kind.as_str(), field.field.as_str());
                let unique_among =
                    ResourceKind::parse(kind).and_then(|it| it.field(name).unique_among);
                for value in values(field) {
                    let member = if field.is_set { value } else { "" };
                    found.fields.insert((kind, &item.id, name, member));
                    found.ids.entry(value).or_default();
                    if let Some(among) = unique_among {
                        found.unique_values.insert((among.as_str(), name, value));
                    }
                }
            }
        }
        found
    }

    /// Returns true if the order of the two rollbacks can change their result.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let shares_resource = self.ids.iter().any(|(id, changes_existence)| {
            other.ids.get(id).is_some_and(|other_does| *changes_existence || *other_does)
        });
        shares_resource
            || !self.fields.is_disjoint(&other.fields)
            || !self.unique_values.is_disjoint(&other.unique_values)
    }
}
