//! The part that SSH rules and access rules share, evaluated for one node without its peer.
//!
//! If no node gains a [`Place`] in a rule, that rule matches no new pair. The converse does not hold, on purpose: the peer
//! may join tomorrow.

use super::owner_tags::OwnerTags;
use crate::id::{CvlanId, UserId};
use crate::policy::rule::{Effect, Policy, Rule, is_restricting};
use crate::policy::selector::{End, Pairs, Selector, Term};
use crate::policy::ssh_rule::SshRule;
use crate::policy::subject::{Relation, node_meets};
use crate::state::{Node, TenantState};

/// The SSH rules, and those that a rollback would restore. Disabled rules count, because the administrator who enables
/// one expects it to match the same nodes as before.
pub(super) fn guarded_rules(policy: &Policy) -> impl Iterator<Item = &SshRule> {
    policy.all_ssh().chain(policy.pending.iter().flat_map(|it| it.before.all_ssh()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Server,
}

/// A node, and the state that has its groups.
#[derive(Clone, Copy)]
pub(super) struct NodeInTenant<'a> {
    pub tenant: &'a TenantState,
    pub node: &'a Node,
}

/// The peers with which one side of a rule matches a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    WithNodesOf(UserId),
    /// Has the node's owner if an exception of the rule depends on it.
    WithOthers(Option<UserId>),
}

#[derive(Clone, Copy)]
pub(super) struct Clause<'a> {
    pub name: &'a str,
    pub effect: Effect,
    pub pairs: &'a Pairs,
    until_ms: Option<u64>,
}

impl<'a> Clause<'a> {
    pub fn of_ssh(rule: &'a SshRule) -> Self {
        Self {
            name: &rule.name,
            effect: Effect::Allow,
            pairs: &rule.pairs,
            until_ms: rule.until_ms,
        }
    }

    pub fn of_access(rule: &'a Rule) -> Self {
        Self { name: &rule.name, effect: rule.effect, pairs: &rule.pairs, until_ms: rule.until_ms }
    }

    fn end(self, side: Side) -> &'a End {
        if side == Side::Source { &self.pairs.from } else { &self.pairs.to }
    }

    fn ends(self) -> [&'a End; 2] {
        [&self.pairs.from, &self.pairs.to]
    }

    /// The terms that take access away from the nodes that they match (`restricts`), or that give it.
    pub fn terms(self, restricts: bool) -> impl Iterator<Item = &'a Term> {
        let is_exception = is_restricting(self.effect, true) == restricts;
        let lists = self.ends().map(|end| if is_exception { &end.except } else { &end.any_of });
        lists.into_iter().flatten().flat_map(|selector| &selector.0)
    }

    /// Returns true if it matches every pair that `other` could match in any state, and for as long.
    pub fn covers(self, other: Clause<'_>) -> bool {
        let covers_end = |(wide, narrow): (&End, &End)| {
            includes(&wide.any_of, &narrow.any_of) && includes(&narrow.except, &wide.except)
        };
        self.effect == other.effect
            && self.until_ms.unwrap_or(u64::MAX) >= other.until_ms.unwrap_or(u64::MAX)
            && self.ends().into_iter().zip(other.ends()).all(covers_end)
    }

    /// Returns true if it allows every pair of a CVLAN, without an expiry.
    pub fn allows_all(self) -> bool {
        let any = [Selector(vec![Term::Any])];
        self.effect == Effect::Allow
            && self.until_ms.is_none()
            && self.ends().iter().all(|end| end.except.is_empty() && includes(&end.any_of, &any))
    }

    /// Returns true if both nodes of every pair have the same owner.
    pub fn is_within_one_user(self) -> bool {
        self.ends().iter().any(|end| end.any_of.iter().all(|it| it.0.contains(&Term::SameUser)))
    }

    /// Returns false if its `cvlan:` terms confine it to other CVLANs.
    pub fn may_apply_in(self, cvlan: CvlanId) -> bool {
        let is_foreign = |term: &Term| matches!(term, Term::Cvlan(id) if *id != cvlan);
        self.ends().iter().all(|end| end.any_of.iter().any(|it| !it.0.iter().any(is_foreign)))
    }

    /// Returns true if it matches the node, or would with tags that its owner may set.
    pub fn matches(self, side: Side, subject: NodeInTenant<'_>) -> bool {
        let NodeInTenant { tenant, node } = subject;
        let has_place = |node: &Node| self.places(side, NodeInTenant { tenant, node }) != [None; 2];
        let tags = OwnerTags::of(tenant, node, self.end(side));
        has_place(node) || tags.choices.iter().any(|choice| has_place(&tags.retag(node, choice)))
    }

    /// Returns true if the node has gained a place in an allow, or lost one in a deny, with any tags that its owner may set.
    pub fn opens(self, side: Side, before: NodeInTenant<'_>, after: NodeInTenant<'_>) -> bool {
        let tags = OwnerTags::of(after.tenant, after.node, self.end(side));
        self.opens_as_tagged(side, before, after)
            || tags.choices.iter().any(|choice| {
                let old =
                    NodeInTenant { tenant: before.tenant, node: &tags.retag(before.node, choice) };
                let new =
                    NodeInTenant { tenant: after.tenant, node: &tags.retag(after.node, choice) };
                self.opens_as_tagged(side, old, new)
            })
    }

    fn opens_as_tagged(
        self,
        side: Side,
        before: NodeInTenant<'_>,
        after: NodeInTenant<'_>,
    ) -> bool {
        let [bound, tested] =
            if self.effect == Effect::Allow { [before, after] } else { [after, before] };
        let mut places = self.places(side, tested).into_iter().flatten();
        places.any(|place| !self.places(side, bound).contains(&Some(place)))
    }

    fn places(self, side: Side, subject: NodeInTenant<'_>) -> [Option<Place>; 2] {
        let node = subject.node;
        if node.is_gateway() || !self.may_apply_in(node.cvlan) {
            return [None; 2];
        }
        let end = self.end(side);
        let matches = |is_same_user| {
            let matches_any = |selectors: &[Selector], is_exception| {
                let restricts = is_restricting(self.effect, is_exception);
                let meets = |term| subject.meets(term, restricts, is_same_user);
                selectors.iter().any(|it| !it.0.is_empty() && it.0.iter().all(meets))
            };
            matches_any(&end.any_of, false) && !matches_any(&end.except, true)
        };

        let compares = |selector: &Selector| selector.0.contains(&Term::SameUser);
        let excepts_own = self.ends().iter().any(|end| end.except.iter().any(compares));
        let owner = node.owner.filter(|_| self.pairs.terms().any(|it| *it == Term::SameUser));
        [
            owner.filter(|_| matches(true)).map(Place::WithNodesOf),
            (!self.is_within_one_user() && matches(false))
                .then_some(Place::WithOthers(owner.filter(|_| excepts_own))),
        ]
    }
}

/// Returns true if `wide` matches each node that `narrow` could match, with a peer of its CVLAN.
fn includes(wide: &[Selector], narrow: &[Selector]) -> bool {
    narrow.iter().filter(|it| !it.0.is_empty() && !it.is_external()).all(|narrow| {
        let is_implied = |term: &Term| {
            narrow.0.iter().any(|known| match (term, known) {
                (Term::Any | Term::SameCvlan, _) => true,
                (Term::Network(outer), Term::Network(inner)) => outer.contains(inner),
                _ => term == known,
            })
        };
        wide.iter().any(|it| !it.0.is_empty() && it.0.iter().all(is_implied))
    })
}

impl NodeInTenant<'_> {
    /// Unlike a `Subject`, this reads only the groups that the rule names.
    fn meets(self, term: &Term, restricts: bool, is_same_user: bool) -> bool {
        let Self { tenant, node } = self;
        node_meets(node, term, Relation { is_same_cvlan: true, is_same_user }, |id| {
            let group = tenant.groups.get(&id);
            group.is_some_and(|it| if restricts { it.restricts(node) } else { it.contains(node) })
        })
    }
}
