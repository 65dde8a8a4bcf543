//! Chooses the selectors that describe a set of nodes or addresses.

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
    /// The tags and groups of each node, also of deleted ones.
    terms: BTreeMap<NodeId, Vec<Term>>,
    /// The current members of each tag and group.
    members: BTreeMap<(CvlanId, Term), BTreeSet<Holder>>,
    owners_of_tagged: BTreeSet<UserId>,
    /// For each prefix, the subnet with the fewest other prefixes.
    subnets: BTreeMap<IpNet, &'s str>,
}

impl<'s> Vocabulary<'s> {
    pub(super) fn new(names: &'s Names<'s>, departed: &BTreeMap<NodeId, Node>) -> Self {
        let mut subnets = Vec::from_iter(names.policy.subnets.iter());
        subnets.sort_by_key(|(_, prefixes)| Reverse(prefixes.len()));
        let mut vocabulary = Self {
            names,
            terms: BTreeMap::new(),
            members: BTreeMap::new(),
            owners_of_tagged: BTreeSet::new(),
            subnets: BTreeMap::new(),
        };
        for (name, prefixes) in subnets {
            vocabulary.subnets.extend(prefixes.iter().map(|prefix| (*prefix, name.as_str())));
        }
        for node in names.tenant.nodes.values().map(|node| &**node).chain(departed.values()) {
            yield_point();
            vocabulary.add(node);
        }
        vocabulary
    }

    fn add(&mut self, node: &Node) {
        let tags = node.tags.iter().map(|tag| Term::Tag(tag.as_str().into()));
        let groups = self.names.tenant.groups.values().filter(|group| group.contains(node));
        let terms = Vec::from_iter(tags.chain(groups.map(|group| Term::Group(group.id))));
        if self.exists(node) {
            let holder = self.holder(node);
            for term in &terms {
                self.members.entry((node.cvlan, term.clone())).or_default().insert(holder);
            }
            self.owners_of_tagged.extend(node.owner.filter(|_| !node.tags.is_empty()));
        }
        self.terms.insert(node.id, terms);
    }

    pub(super) fn exists(&self, node: &Node) -> bool {
        self.names.tenant.nodes.contains_key(&node.id)
    }

    pub(super) fn holder(&self, node: &Node) -> Holder {
        let owner = node.owner.filter(|id| self.names.state.users.contains_key(id));
        owner.filter(|_| node.is_personal()).map_or(Holder::Node(node.id), Holder::User)
    }

    /// Returns false for a deleted node without a tag or an owner.
    pub(super) fn can_name(&self, node: &Node) -> bool {
        self.exists(node) || !node.tags.is_empty() || self.holder(node) != Holder::Node(node.id)
    }

    /// The other personal nodes of the same user.
    pub(super) fn same_user(&self) -> Selector {
        personal(Term::SameUser, !self.owners_of_tagged.is_empty())
    }

    /// A selector for each of these nodes of one CVLAN. A tag or group qualifies if it covers more of them than it has other members.
    pub(super) fn cover_nodes(
        &self,
        nodes: &BTreeMap<NodeId, &Node>,
    ) -> BTreeMap<NodeId, Selector> {
        yield_point();
        let mut by_term = BTreeMap::<&Term, Vec<&Node>>::new();
        for node in nodes.values() {
            for term in self.terms.get(&node.id).into_iter().flatten() {
                by_term.entry(term).or_default().push(node);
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
            nodes.retain(|node| !chosen.contains_key(&node.id));
            if self.holders(&nodes).len() > others {
                chosen.extend(nodes.iter().map(|node| (node.id, Selector(vec![term.clone()]))));
            }
        }
        for node in nodes.values() {
            chosen.entry(node.id).or_insert_with(|| self.owner_or_node(node));
        }
        chosen
    }

    fn holders(&self, nodes: &[&Node]) -> BTreeSet<Holder> {
        nodes.iter().map(|node| self.holder(node)).collect()
    }

    /// The number of members besides these nodes.
    fn count_others(&self, term: &Term, nodes: &[&Node]) -> usize {
        let members = nodes.first().and_then(|node| self.members.get(&(node.cvlan, term.clone())));
        members.map_or(0, |all| all.len() - self.holders(nodes).intersection(all).count())
    }

    fn owner_or_node(&self, node: &Node) -> Selector {
        match self.holder(node) {
            Holder::User(id) => personal(Term::User(id), self.owners_of_tagged.contains(&id)),
            Holder::Node(_) => self.node(node),
        }
    }

    /// The successor of a deleted or ephemeral node has its tags, but not its id.
    pub(super) fn node(&self, node: &Node) -> Selector {
        let is_transient = node.is_ephemeral() || !self.exists(node);
        let tags =
            node.tags.iter().filter(|_| is_transient).map(|it| Term::Tag(it.as_str().into()));
        let narrowest = tags.min_by_key(|tag| self.count_others(tag, &[node]));
        Selector(vec![narrowest.unwrap_or(Term::Node(node.id))])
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
