//! The section `autoApprovers` as the state holds it, and its form in the log.

use crate::policy::selector::{Selector, Term};
use cvlan_proto::v1;
use std::collections::BTreeMap;

/// The name of the entry for both default routes.
pub const EXIT_NODE: &str = "exit-node";

/// By prefix, or [`EXIT_NODE`].
pub type AutoApprovers = BTreeMap<String, Vec<Selector>>;

/// Parses the log's form. An invalid selector matches nothing, because `apply` cannot fail.
pub(crate) fn auto_approvers_from_proto(section: &v1::PolicyAutoApprovers) -> AutoApprovers {
    let entry = |item: &v1::PolicyAutoApprover| {
        (item.name.clone(), item.approvers.iter().map(|text| Selector::of(text)).collect())
    };
    section.items.iter().map(entry).collect()
}

/// Converts to the form used by the API and the log. `term` formats each term.
pub fn auto_approvers_proto(
    all: &AutoApprovers,
    term: impl Fn(&Term) -> String,
) -> v1::PolicyAutoApprovers {
    let item = |(name, approvers): (&String, &Vec<Selector>)| v1::PolicyAutoApprover {
        name: name.clone(),
        approvers: approvers.iter().map(|selector| selector.text(&term)).collect(),
    };
    v1::PolicyAutoApprovers { items: all.iter().map(item).collect() }
}
