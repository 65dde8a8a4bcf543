//! Chooses the selectors that describe a set of nodes or addresses.
//!
//! A node gets the first selector that applies:
//!
//! 1. A tag or group, if the set has more than half of it.
//! 2. For a personal node, `user:`, or `same-user` as the destination of its owner's nodes.
//! 3. For an ephemeral, deleted or retagged node, its narrowest tag.
//! 4. `node:`, by id if the node has an owner.
//!
//! The finished rule adds `+cvlan:` if the tenant has several CVLANs. An address that is allowed through its router's
//! selector keeps that selector.

use crate::identity::groups_of;
use crate::recording::{Former, Host, Recording};
use cvlan_core::id::{CvlanId, NodeId, UserId};
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::selector::{Selector, Term};
use cvlan_core::state::Node;
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Maximum number of single addresses that a rule names in one route, or on the internet.
const ADDRESSES_MAX: usize = 8;

/// The unit in which tags and groups are measured. A user's personal nodes count once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    User(UserId),
    Node(NodeId),
}

pub(super) struct Vocabulary<'s> {
    names: &'s Names<'s>,
    recording: &'s Recording,
    /// The tags and groups that can name each node, also a deleted one, and each former identity.
    terms: BTreeMap<Host, Vec<Term>>,
    /// The current members of each tag and group.
    members: BTreeMap<(CvlanId, Term), BTreeSet<Holder>>,
    owners_of_tagged: BTreeSet<UserId>,
    /// For each prefix, the subnet with the fewest other prefixes.
    subnets: BTreeMap<IpNet, &'s str>,
}

impl<'s> Vocabulary<'s> {
    pub(super) fn new(names: &'s Names<'s>, recording: &'s Recording) -> Self {
        let mut subnets = Vec::from_iter(names.policy.subnets.iter());
        subnets.sort_by_key(|(_, prefixes)| Reverse(prefixes.len()));
        let mut vocabulary = Self {
            names,
            recording,
            terms: BTreeMap::new(),
            members: BTreeMap::new(),
            owners_of_tagged: BTreeSet::new(),
            subnets: BTreeMap::new(),
        };
        for (name, prefixes) in subnets {
            vocabulary.subnets.extend(prefixes.iter().map(|prefix| (*prefix, name.as_str())));
        }
        for node in
            names.tenant.nodes.values().map(|node| &**node).chain(recording.departed.values())
        {
            yield_point();
            vocabulary.add(node);
        }
        for (index, former) in recording.formers.iter().enumerate() {
            yield_point();
            vocabulary.terms.insert(Host::Former(index), vocabulary.former_terms(former));
        }
        vocabulary
    }

    fn terms_today(&self, node: &Node) -> Vec<Term> {
        let tags = node.tags.iter().map(|tag| Term::Tag(tag.as_str().into()));
        tags.chain(groups_of(self.names.tenant, node).into_iter().map(Term::Group)).collect()
    }

    /// The tags of its time, and the groups that it has not left.
    fn former_terms(&self, former: &Former) -> Vec<Term> {
        let mut terms = self.terms_today(&former.node);
        terms.retain(|term| !matches!(term, Term::Group(id) if !former.groups.contains(id)));
        let today = self.terms.get(&Host::Node(former.node.id)).map_or(&[][..], Vec::as_slice);
        // A term has to match a node that continues the identity, and no node that would only inherit its traffic.
        terms.retain(|term| today.contains(term) == former.is_continued);
        terms
    }

    fn add(&mut self, node: &Node) {
        let terms = self.terms_today(node);
        if self.exists(node) {
            let holder = self.holder(node);
            for term in &terms {
                self.members.entry((node.cvlan, term.clone())).or_default().insert(holder);
            }
            self.owners_of_tagged.extend(node.owner.filter(|_| !node.tags.is_empty()));
        }
        self.terms.insert(Host::Node(node.id), terms);
    }

    pub(super) fn exists(&self, node: &Node) -> bool {
        self.names.tenant.nodes.contains_key(&node.id)
    }

    pub(super) fn holder(&self, node: &Node) -> Holder {
        let owner = node.owner.filter(|id| self.names.state.users.contains_key(id));
        owner.filter(|_| node.is_personal()).map_or(Holder::Node(node.id), Holder::User)
    }

    pub(super) fn can_name(&self, host: Host) -> bool {
        let Some(node) = self.recording.node_of(self.names.tenant, host) else {
            return !matches!(host, Host::Node(_));
        };
        self.present(host, node).is_some()
            || !node.tags.is_empty()
            || self.holder(node) != Holder::Node(node.id)
    }

    /// The existing node that has or continues this identity.
    fn present(&self, host: Host, node: &Node) -> Option<&'s Node> {
        let is_continued = self.recording.former(host).is_none_or(|former| former.is_continued);
        self.names.tenant.nodes.get(&node.id).filter(|_| is_continued).map(|node| &**node)
    }

    /// The other personal nodes of the same user.
    pub(super) fn same_user(&self) -> Selector {
        personal(Term::SameUser, !self.owners_of_tagged.is_empty())
    }

    /// A selector for each of these nodes of one CVLAN. A tag or group qualifies if it covers more of them than it has other members.
    pub(super) fn cover_nodes(&self, nodes: &BTreeMap<Host, &Node>) -> BTreeMap<Host, Selector> {
        yield_point();
        let mut by_term = BTreeMap::<&Term, Vec<(Host, &Node)>>::new();
        for (host, node) in nodes {
            for term in self.terms.get(host).into_iter().flatten() {
                by_term.entry(term).or_default().push((*host, node));
            }
        }
        let mut candidates = Vec::from_iter(by_term);
        candidates.sort_by_cached_key(|(term, nodes)| {
            let others = self.count_others(term, nodes);
            let margin = self.holders(nodes).len().saturating_sub(others);
            (Reverse(margin), others, matches!(term, Term::Group(_)))
        });

        let mut chosen = BTreeMap::new();
        for (term, mut nodes) in candidates {
            let others = self.count_others(term, &nodes);
            nodes.retain(|(host, _)| !chosen.contains_key(host));
            if self.holders(&nodes).len() > others {
                chosen.extend(nodes.iter().map(|(host, _)| (*host, Selector(vec![term.clone()]))));
            }
        }
        for (host, node) in nodes {
            chosen.entry(*host).or_insert_with(|| self.owner_or_node(*host, node));
        }
        chosen
    }

    fn holders(&self, nodes: &[(Host, &Node)]) -> BTreeSet<Holder> {
        nodes.iter().map(|(_, node)| self.holder(node)).collect()
    }

    /// The number of members besides these nodes.
    fn count_others(&self, term: &Term, nodes: &[(Host, &Node)]) -> usize {
        let members =
            nodes.first().and_then(|(_, node)| self.members.get(&(node.cvlan, term.clone())));
        members.map_or(0, |all| all.len() - self.holders(nodes).intersection(all).count())
    }

    fn owner_or_node(&self, host: Host, node: &Node) -> Selector {
        match self.holder(node) {
            Holder::User(id) if self.present(host, node).is_none_or(Node::is_personal) => {
                personal(Term::User(id), self.owners_of_tagged.contains(&id))
            }
            Holder::User(_) | Holder::Node(_) => self.node(host, node),
        }
    }

    /// The successor of a deleted, retagged or ephemeral node has its tags, but not its id.
    pub(super) fn node(&self, host: Host, node: &Node) -> Selector {
        let is_transient = self.present(host, node).is_none_or(Node::is_ephemeral);
        let terms = self.terms.get(&host).filter(|_| is_transient).into_iter().flatten();
        let tags = terms.filter(|term| matches!(term, Term::Tag(_)));
        let narrowest = tags.min_by_key(|tag| self.count_others(tag, &[(host, node)]));
        Selector(vec![narrowest.cloned().unwrap_or(Term::Node(node.id))])
    }

    /// A selector for each of these addresses of one route, or of the internet.
    pub(super) fn cover_addresses(
        &self,
        route: Option<IpNet>,
        addresses: BTreeSet<IpAddr>,
    ) -> impl Iterator<Item = (IpAddr, Selector)> {
        let named = Vec::from_iter(addresses.into_iter().map(|it| (it, self.subnet(route, it))));
        let are_few = named.iter().filter(|(_, subnet)| subnet.is_none()).count() <= ADDRESSES_MAX;
        named.into_iter().map(move |(address, subnet)| {
            let selector = match subnet {
                Some(name) => Selector(vec![Term::Subnet(name.into())]),
                None if are_few => Selector(vec![Term::Prefix(address.into())]),
                None => whole_route(route),
            };
            (address, selector)
        })
    }

    /// The narrowest named subnet, unless it is wider than the route.
    fn subnet(&self, route: Option<IpNet>, address: IpAddr) -> Option<&'s str> {
        let length_min = route.map_or(1, |route| route.prefix_len());
        let enclosing = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        let mut enclosing = enclosing.take_while(|prefix| prefix.prefix_len() >= length_min);
        enclosing.find_map(|prefix| self.subnets.get(&prefix).copied())
    }
}

pub(super) fn whole_route(route: Option<IpNet>) -> Selector {
    Selector(vec![route.map_or(Term::Internet, Term::Prefix)])
}

fn personal(owner: Term, has_tagged: bool) -> Selector {
    Selector([owner].into_iter().chain(has_tagged.then_some(Term::Personal)).collect())
}
