//! A change set before it is applied.

use crate::id::TenantId;
use crate::machine::Context;
use crate::meta::Meta;
use crate::rejection::Rejection;
use crate::settings::address_rules::{check_kept_addresses, check_range_rules};
use crate::settings::diff::diff;
use crate::settings::execute::execute;
use crate::settings::resource::Lookup;
use crate::settings::revocation_fields::is_revocation_field;
use crate::settings::scratch::Scratch;
use crate::settings::step::OnConflict;
use crate::state::State;
use cvlan_proto::v1;
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use std::collections::{BTreeMap, BTreeSet};

/// A change set that applies to the current state without conflicts, and what it leaves out.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub items: Vec<ResourceChange>,
    pub notes: Vec<ChangeNote>,
    pub basis: v1::ChangeBasis,
}

impl Plan {
    /// Reduces the items to those that can be executed, and returns the notes about the rest.
    pub fn reduce(
        &mut self,
        now: &State,
        context: &Context,
        tenant: TenantId,
        on_conflict: OnConflict,
    ) -> Result<Vec<ChangeNote>, Rejection> {
        let mut scratch = Scratch::new(now, context, &Meta::default());
        let notes = execute(&mut scratch, tenant, &self.items, on_conflict)?;
        let before = Lookup::new(now, tenant)?.tenant;
        check_range_rules(before, scratch.tenant(tenant)?, context.present_ms(), &self.items)?;
        check_kept_addresses(before, scratch.tenant(tenant)?, context.present_ms(), &self.items)?;

        let wanted = std::mem::replace(&mut self.items, diff(now, &scratch.state, tenant));
        self.keep_revocation_fields(&wanted, &notes);
        let mut records: BTreeMap<_, _> =
            wanted.into_iter().filter_map(|change| Some((change.id, change.record?))).collect();
        for item in &mut self.items {
            item.record = records.remove(&item.id);
        }
        Ok(notes)
    }

    /// The diff of two states lacks these fields. Those without a note were executed.
    fn keep_revocation_fields(&mut self, wanted: &[ResourceChange], notes: &[ChangeNote]) {
        let skipped =
            BTreeSet::from_iter(notes.iter().map(|it| (it.id.as_str(), it.field.as_str())));
        let positions: BTreeMap<_, _> =
            self.items.iter().map(|it| it.id.clone()).zip(0_usize..).collect();
        for item in wanted.iter().filter(|it| !skipped.contains(&(&it.id, ""))) {
            let is_executed = |it: &&v1::FieldChange| {
                is_revocation_field(it) && !skipped.contains(&(&item.id, &it.field))
            };
            let fields = Vec::from_iter(item.fields.iter().filter(is_executed).cloned());
            match positions.get(&item.id).and_then(|at| self.items.get_mut(*at)) {
                _ if fields.is_empty() => {}
                Some(existing) => existing.fields.extend(fields),
                None => self.items.push(ResourceChange { fields, ..item.clone() }),
            }
        }
    }

    pub fn to_set(&self) -> v1::ChangeSet {
        v1::ChangeSet { items: self.items.clone(), basis: Some(self.basis.clone()) }
    }
}
