//! Checks the finished rules for access that no record shows. A user's personal nodes count as one.

use crate::evaluator::{Endpoint, Evaluator, LiveRule, Role, has_tunnel};
use crate::recording::{Host, Target};
use crate::suggest::evidence::Evidence;
use crate::suggest::narrowing::ports_with;
use cvlan_core::id::{CvlanId, UserId};
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::port::{Port, Ports};
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Unit {
    User(CvlanId, UserId),
    Host(Host),
}

pub(super) struct Excess<'e, 's> {
    /// Of the suggested policy.
    evaluator: &'e Evaluator<'s>,
    /// Today's nodes, and the addresses behind them.
    endpoints: Vec<Rc<Endpoint<'s>>>,
    recorded: BTreeMap<[Unit; 2], Ports>,
}

impl<'e, 's> Excess<'e, 's> {
    pub(super) fn new(evaluator: &'e Evaluator<'s>, evidence: &Evidence<'_>) -> Self {
        let tenant = evaluator.tenant;
        let nodes =
            tenant.nodes.keys().flat_map(|id| evaluator.endpoints(Host::Node(*id)).to_vec());
        let externals = tenant.cvlans.keys().flat_map(|id| evaluator.externals(*id));
        let mut excess = Self {
            evaluator,
            endpoints: nodes.chain(externals).collect(),
            recorded: BTreeMap::new(),
        };
        for exchange in &evidence.connections {
            yield_point();
            let Target::Port(port @ (Port::Tcp(_) | Port::Udp(_))) = exchange.target else {
                continue;
            };
            let units = [exchange.from, exchange.to].map(|host| excess.unit(host));
            excess.recorded.entry(units).or_default().add(&ports_with(port));
        }
        excess
    }

    fn unit(&self, host: Host) -> Unit {
        let Evaluator { tenant, recording, .. } = self.evaluator;
        let Some(node) = recording.node_of(tenant, host) else { return Unit::Host(host) };
        let has_role = recording.former(host).is_some_and(|former| !former.has_lost_role);
        match node.owner.filter(|_| node.is_personal()) {
            Some(owner) => Unit::User(node.cvlan, owner),
            None if has_role => Unit::Host(Host::Node(node.id)),
            None => Unit::Host(host),
        }
    }

    /// A pair that the rule opens on a port without a record, as in `web to db`.
    pub(super) fn example(&self, live: &LiveRule<'s>) -> Option<String> {
        let pair =
            [false, true].into_iter().find_map(|is_same_user| self.find(live, is_same_user))?;
        let [from, to] =
            pair.map(|host| self.evaluator.recording.host_name(self.evaluator.tenant, host));
        Some(format!("{from} to {to}"))
    }

    fn find(&self, live: &LiveRule<'s>, is_same_user: bool) -> Option<[Host; 2]> {
        let matched = |is_source| {
            let role = Role { is_source, is_same_user };
            let able =
                self.endpoints.iter().filter(move |it| !is_same_user || it.owner().is_some());
            able.filter(move |it| self.evaluator.matching(it, role).contains(live.index))
        };
        let set_of = |it: &Endpoint<'_>| (it.node.cvlan, it.owner().filter(|_| is_same_user));
        let mut destinations = BTreeMap::<_, Vec<_>>::new();
        matched(false).for_each(|to| destinations.entry(set_of(to)).or_default().push(to));

        matched(true).filter(|from| from.can_initiate()).find_map(|from| {
            yield_point();
            let peers = destinations.get(&set_of(from))?.iter();
            let mut peers =
                peers.filter(|to| has_tunnel(from, to) && from.has_owner_of(to) == is_same_user);
            let to = peers.find(|to| !self.is_recorded(from, to, &live.ports))?;
            Some([host_of(from), host_of(to)])
        })
    }

    fn is_recorded(&self, from: &Endpoint<'_>, to: &Endpoint<'_>, ports: &Ports) -> bool {
        let internet = to.exit_node().map(|_| Host::Internet(to.node.cvlan));
        internet.into_iter().chain([host_of(to)]).any(|to| {
            let units = [host_of(from), to].map(|host| self.unit(host));
            self.recorded.get(&units).is_some_and(|recorded| recorded.covers(ports))
        })
    }
}

fn host_of(endpoint: &Endpoint<'_>) -> Host {
    let node = endpoint.node;
    endpoint.behind.map_or(Host::Node(node.id), |behind| Host::Address(node.cvlan, behind.address))
}
