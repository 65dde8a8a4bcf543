//! Compiles access rules for machines: scoped to one CVLAN, with labels in place of groups, tags and owners.
//! [`Access`] evaluates the result.

use crate::id::{CvlanId, UserId};
use crate::policy::rule::{Policy, Rule, is_restricting};
use crate::policy::selector::{End, Selector, Term};
use crate::state::{Group, Node, TenantState};
use cvlan_base::policy::port::Ports;
use cvlan_base::policy::ssh_grant::{shared_identity_label, vouched_only_labels};
use cvlan_proto::v1;
use std::collections::BTreeSet;

pub use cvlan_base::policy::access::*;

/// The endpoints that compiled rules can match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoints {
    /// For every agent. Selectors of external addresses are omitted.
    Machines,
    /// For agents with the feature `subnets`.
    All,
}

/// The label that `same-user` compares. Unlike the label of `user:`, the subnets behind a router do not inherit it.
pub(crate) fn owner_label(owner: UserId) -> Label {
    label(&format!("owner:{owner}"))
}

/// The labels of a machine: those of its tags, its owner, and the groups of both.
pub(crate) fn labels(tenant: &TenantState, node: &Node) -> Vec<u8> {
    let groups = tenant.groups.values().flat_map(|group| {
        let restricted = restriction_label(group).filter(|_| group.restricts(node));
        group.contains(node).then(|| group_label(group)).into_iter().chain(restricted)
    });
    labels_with(node, node.tags.iter().map(|tag| tag_label(tag)), groups)
}

/// The labels in a machine's peer entry.
pub(crate) fn peer_labels(tenant: &TenantState, node: &Node) -> Vec<u8> {
    with_ssh_labels(tenant, node, labels(tenant, node))
}

/// Like [`peer_labels`], for a caller that has the machine's [`labels`].
pub(crate) fn with_ssh_labels(tenant: &TenantState, node: &Node, mut all: Vec<u8>) -> Vec<u8> {
    if tenant.has_ssh_identity_fault(node.id) {
        all.extend(shared_identity_label().to_be_bytes());
    } else if tenant.lacks_ssh_rule(node.id) {
        all.extend(vouched_only_labels());
    }
    all
}

/// The label that denies and exceptions require, if the group has unconfirmed users. Those have only this label, and
/// its members have both.
pub(super) fn restriction_label(group: &Group) -> Option<Label> {
    (!group.unconfirmed_users.is_empty()).then(|| label(&format!("restricted:{}", group.id)))
}

pub(super) fn group_label(group: &Group) -> Label {
    label(&Term::Group(group.id).to_string())
}

pub(super) fn tag_label(tag: &str) -> Label {
    label(&format!("tag:{tag}"))
}

/// Like [`labels`], for a caller that knows the labels of the machine's tags and groups.
pub(super) fn labels_with(
    node: &Node,
    tags: impl Iterator<Item = Label>,
    groups: impl Iterator<Item = Label>,
) -> Vec<u8> {
    let owner = node.owner.map(|id| [label(&Term::User(id).to_string()), owner_label(id)]);
    let personal = node.is_personal().then(|| label(&Term::Personal.to_string()));
    pack_labels(tags.chain(groups).chain(owner.into_iter().flatten()).chain(personal))
}

/// The labels that an endpoint of this CVLAN needs to match a selector; `None` if no endpoint there
/// can match.
fn required_labels(
    selector: &Selector,
    cvlan: CvlanId,
    endpoints: Endpoints,
    is_same_user: bool,
    label_of: impl Fn(&Term) -> Label,
) -> Option<Vec<u8>> {
    let (mut required_labels, is_external) = (Vec::new(), selector.is_external());
    if selector.0.is_empty() || is_external && endpoints == Endpoints::Machines {
        return None;
    }
    for term in &selector.0 {
        match term {
            Term::Any | Term::SameCvlan => {}
            Term::Cvlan(id) if *id == cvlan => {}
            Term::SameUser if is_same_user && !is_external => {}
            Term::Cvlan(_) | Term::SameUser => return None,
            _ if term.is_external() != is_external => return None,
            _ => required_labels.push(label_of(term)),
        }
    }
    if endpoints == Endpoints::All && required_labels.is_empty() && !selector.is_any() {
        required_labels.push(*MACHINE_LABEL);
    }
    Some(pack_labels(required_labels.into_iter()))
}

/// The entries of `AccessRule.ports`.
pub(crate) fn port_texts(ports: &Ports) -> Vec<String> {
    ports.to_string().split(", ").map(str::to_owned).collect()
}

/// Compiles a rule for one CVLAN, and for the pairs of endpoints that have a common owner or for those that have none.
pub(crate) fn compile_rule(
    tenant: &TenantState,
    policy: &Policy,
    cvlan: CvlanId,
    (number, rule): (u32, &Rule),
    endpoints: Endpoints,
    is_same_user: bool,
) -> v1::AccessRule {
    let all = |selectors: &[Selector], is_exception: bool| -> Vec<Vec<u8>> {
        let label_of = |term: &Term| {
            let group = match term {
                Term::Group(id) if is_restricting(rule.effect, is_exception) => {
                    tenant.groups.get(id)
                }
                _ => None,
            };
            group.and_then(|it| restriction_label(it)).unwrap_or_else(|| label(&term.to_string()))
        };
        selectors
            .iter()
            .filter_map(|it| required_labels(it, cvlan, endpoints, is_same_user, label_of))
            .collect()
    };
    let end = |end: &End| v1::AccessEnd {
        any_of: all(&end.any_of, false),
        except: all(&end.except, true),
    };
    let networks = rule.pairs.terms().filter_map(|term| match term {
        Term::Network(net) => Some(net.to_string()),
        _ => None,
    });
    let networks: BTreeSet<String> = networks.collect();
    v1::AccessRule {
        number,
        name: rule.name.to_string(),
        deny: rule.effect == Effect::Deny,
        ports: port_texts(&policy.ports(&rule.ports)),
        from: Some(end(&rule.pairs.from)),
        to: Some(end(&rule.pairs.to)),
        networks: networks.into_iter().collect(),
        until_ms: rule.until_ms.unwrap_or_default(),
    }
}

/// Returns false for a compiled rule that can match nothing.
pub(crate) fn has_both_ends(rule: &v1::AccessRule) -> bool {
    [&rule.from, &rule.to].iter().all(|end| end.as_ref().is_some_and(|end| !end.any_of.is_empty()))
}
