//! Finds the rename of a resource that a rule names. A policy file has names, so an administrator's unchanged file would
//! give the access to the next holder of that name.

use super::author::Author;
use super::transition::{TenantTransition, changed};
use crate::policy::selector::Term;

pub(super) fn find_rename(transition: &TenantTransition<'_>, author: Author) -> Option<String> {
    // Users name their own nodes. `analysis/owned_names.rs` checks the rules that use such a name.
    if author != Author::Other {
        return None;
    }
    let TenantTransition { before, after, .. } = transition;
    let nodes = changed(&before.tenant.nodes, &after.tenant.nodes)
        .filter_map(|(old, new)| Some((Term::Node(new.id), &old?.name, &new.name)));
    let groups = changed(&before.tenant.groups, &after.tenant.groups)
        .filter_map(|(old, new)| Some((Term::Group(new.id), &old?.name, &new.name)));
    let cvlans = transition
        .changed_cvlans()
        .filter_map(|(old, new)| Some((Term::Cvlan(new.id), &old?.name, &new.name)));

    let mut renamed = nodes.chain(groups).chain(cvlans).filter(|(_, old, new)| old != new);
    renamed.find_map(|(resource, name, _)| {
        let refers = |term: &Term| match term {
            Term::Tag(tag) => {
                after.policy.tag_owners.get(&**tag).is_some_and(|it| it.contains(&resource))
            }
            _ => *term == resource,
        };
        let rule = transition.ssh_clauses().find(|it| it.pairs.terms().any(refers))?.name;
        Some(format!(
            "renaming {name} would let another resource take the old name, and SSH rule {rule} \
             depends on that name"
        ))
    })
}
