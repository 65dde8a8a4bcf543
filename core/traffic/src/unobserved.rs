//! Finds the pairs that a rule covers, and of which neither end reports.

use crate::evaluator::{Endpoint, Evaluator, LiveRule, Role};
use crate::recording::Host;
use cvlan_core::id::{CvlanId, NodeId, UserId};
use cvlan_core::policy::interrupt::yield_point;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The silent nodes and the addresses behind them, by CVLAN. The nodes of each owner also form a set of their own.
pub(crate) struct SilentEndpoints<'e, 's> {
    evaluator: &'e Evaluator<'s>,
    sets: BTreeMap<(CvlanId, Option<UserId>), Vec<Rc<Endpoint<'s>>>>,
}

/// One end of an unobserved pair.
pub(crate) struct SilentEnd<'s> {
    pub(crate) endpoint: Rc<Endpoint<'s>>,
    pub(crate) role: Role,
}

impl<'e, 's> SilentEndpoints<'e, 's> {
    pub(crate) fn of(evaluator: &'e Evaluator<'s>, silent: &BTreeSet<NodeId>) -> Self {
        let nodes = silent.iter().flat_map(|id| evaluator.endpoints(Host::Node(*id)).to_vec());
        let routes = evaluator.tenant.routes.values().filter(|route| silent.contains(&route.via));
        let routed = BTreeSet::from_iter(routes.map(|route| route.cvlan));
        let externals = routed.into_iter().flat_map(|cvlan| evaluator.externals(cvlan));

        let mut sets = BTreeMap::<_, Vec<_>>::new();
        for endpoint in nodes.chain(externals.filter(|it| silent.contains(&it.node.id))) {
            for owner in BTreeSet::from([None, endpoint.owner()]) {
                sets.entry((endpoint.node.cvlan, owner)).or_default().push(endpoint.clone());
            }
        }
        Self { evaluator, sets }
    }

    /// The ends of all pairs that the rule matches, and whose nodes were silent together.
    pub(crate) fn ends(
        &self,
        live: &LiveRule<'s>,
        are_together: impl Fn(NodeId, NodeId) -> bool,
    ) -> Vec<SilentEnd<'s>> {
        let mut ends = Vec::new();
        for ((_, owner), set) in self.sets.iter().filter(|(_, set)| set.len() > 1) {
            let is_same_user = owner.is_some();
            let [sources, destinations] = [true, false]
                .map(|is_source| self.matched(set, live, Role { is_source, is_same_user }));
            for (is_source, own, others) in
                [(true, &sources, &destinations), (false, &destinations, &sources)]
            {
                let paired = own.iter().filter(|end| {
                    yield_point();
                    let mut others = others.iter().filter(|other| other.node.id != end.node.id);
                    others.any(|other| {
                        end.has_owner_of(other) == is_same_user
                            && are_together(end.node.id, other.node.id)
                    })
                });
                let role = Role { is_source, is_same_user };
                ends.extend(paired.map(|it| SilentEnd { endpoint: it.clone(), role }));
            }
        }
        ends
    }

    /// The CVLANs without flow logs in which the rule has a destination. Its sources there may have been ephemeral.
    pub(crate) fn unlogged_cvlans(&self, live: &LiveRule<'s>) -> Vec<CvlanId> {
        let unlogged = self.evaluator.recording.unlogged.iter().copied();
        unlogged.filter(|cvlan| self.has_destination(live, *cvlan)).collect()
    }

    pub(crate) fn has_destination(&self, live: &LiveRule<'s>, cvlan: CvlanId) -> bool {
        let role = Role { is_source: false, is_same_user: false };
        let set = self.sets.get(&(cvlan, None));
        set.is_some_and(|set| !self.matched(set, live, role).is_empty())
    }

    fn matched(
        &self,
        set: &[Rc<Endpoint<'s>>],
        live: &LiveRule<'s>,
        role: Role,
    ) -> Vec<Rc<Endpoint<'s>>> {
        yield_point();
        let able = set.iter().filter(|it| !role.is_source || it.can_initiate());
        able.filter(|it| self.evaluator.matching(it, role).contains(live.index)).cloned().collect()
    }
}

pub(crate) fn node_names<'s>(ends: &[SilentEnd<'s>]) -> BTreeSet<&'s str> {
    ends.iter().map(|end| &*end.endpoint.node.name).collect()
}
