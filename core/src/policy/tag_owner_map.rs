//! The section `tagOwners` as the state holds it, and its form in the log.

use crate::policy::selector::Term;
use cvlan_proto::v1;
use std::collections::BTreeMap;

/// By tag. Each term is a user, a group, or `any` for all users of the tenant.
pub type TagOwners = BTreeMap<String, Vec<Term>>;

/// Parses the log's form. An invalid owner is dropped, because `apply` cannot fail.
pub(crate) fn tag_owners_from_proto(section: &v1::PolicyTagOwners) -> TagOwners {
    let entry = |item: &v1::PolicyTagOwner| {
        (item.name.clone(), item.owners.iter().filter_map(|text| text.parse().ok()).collect())
    };
    section.items.iter().map(entry).collect()
}

/// Converts to the form used by the API and the log. `term` formats each owner.
pub fn tag_owners_proto(all: &TagOwners, term: impl Fn(&Term) -> String) -> v1::PolicyTagOwners {
    let item = |(name, owners): (&String, &Vec<Term>)| v1::PolicyTagOwner {
        name: name.clone(),
        owners: owners.iter().map(&term).collect(),
    };
    v1::PolicyTagOwners { items: all.iter().map(item).collect() }
}
