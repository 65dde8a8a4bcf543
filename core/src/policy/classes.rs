//! Machines by what rules see of them. Machines that no rule tells apart are one class, so that a question
//! about all machines costs as much as there are classes.
//!
//! ```text
//!  rules ─► conditions that they name ─► those that a machine meets ─► its class ─► rules about it as 1st and as 2nd of a pair
//!
//!  rules about a pair = those of its 1st class as the 1st ∩ those of its 2nd class as the 2nd
//! ```

use crate::id::{CvlanId, NodeId, UserId};
use crate::policy::selector::{End, Pairs, Selector, Term};
use crate::state::{Node, TenantState};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A set of rules and tests, by their places.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bits(Vec<u64>);

impl Bits {
    /// With room for so many.
    pub(crate) fn with_room(len: usize) -> Self {
        Self(vec![0; len.div_ceil(64)])
    }

    pub(crate) fn insert(&mut self, at: usize) {
        if let Some(word) = self.0.get_mut(at / 64) {
            *word |= 1 << (at % 64);
        }
    }

    pub(crate) fn has(&self, at: usize) -> bool {
        self.0.get(at / 64).is_some_and(|word| (word >> (at % 64)) & 1 == 1)
    }

    fn add(&mut self, more: &Self) {
        self.0.iter_mut().zip(&more.0).for_each(|(word, more)| *word |= more);
    }

    fn remove(&mut self, less: &Self) {
        self.0.iter_mut().zip(&less.0).for_each(|(word, less)| *word &= !less);
    }

    pub(crate) fn and(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(one, other)| one & other).collect())
    }

    /// True if all three have something in common.
    fn meet(&self, other: &Self, third: &Self) -> bool {
        let mut words = self.0.iter().zip(&other.0).zip(&third.0);
        words.any(|((one, other), third)| one & other & third != 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> {
        places(self.0.iter().copied())
    }

    /// What both have, without a new set.
    pub(crate) fn common(&self, other: &Self) -> impl Iterator<Item = usize> {
        places(self.0.iter().zip(&other.0).map(|(one, other)| one & other))
    }
}

/// Where the bits of these words are.
fn places(words: impl Iterator<Item = u64>) -> impl Iterator<Item = usize> {
    words.enumerate().flat_map(|(at, word)| {
        let mut rest = word;
        std::iter::from_fn(move || {
            let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
            rest &= rest - 1;
            Some(at * 64 + bit)
        })
    })
}

/// Number of a condition.
type Number = u32;

/// What tells machines apart: CVLAN, owner if a rule compares owners, and the conditions that they meet, sorted.
type Likeness = (CvlanId, Option<UserId>, Vec<Number>);

/// Machines that no rule tells apart.
pub(crate) struct Class {
    /// Sorted.
    pub(crate) nodes: Vec<NodeId>,
    likeness: Likeness,
    /// What is about it as the first of a pair, in each of [`Relations::cases`].
    from: Vec<Bits>,
    /// The same as the second.
    to: Vec<Bits>,
}

/// Comparisons of the two machines of a pair that a rule names.
#[derive(Clone, Copy, Default)]
struct Relations {
    cvlan: bool,
    owner: bool,
}

impl Relations {
    /// Every case that rules can tell apart: same CVLAN, same owner.
    fn cases(self) -> Vec<(bool, bool)> {
        let all = [(false, false), (true, false), (false, true), (true, true)].into_iter();
        all.filter(|(cvlan, owner)| (self.cvlan || !cvlan) && (self.owner || !owner)).collect()
    }

    /// The place of a pair of classes among [`Self::cases`].
    fn case(self, one: &Class, other: &Class) -> usize {
        let (one, other) = (&one.likeness, &other.likeness);
        let same_cvlan = self.cvlan && one.0 == other.0;
        let same_owner = self.owner && one.1.is_some() && one.1 == other.1;
        usize::from(same_cvlan) + usize::from(same_owner) * (1 + usize::from(self.cvlan))
    }
}

/// All machines of a tenant.
pub(crate) struct Classes {
    pub(crate) all: Vec<Class>,
    /// By number.
    terms: Vec<Term>,
    relations: Relations,
}

impl Classes {
    /// For these rules and tests. A [`Bits`] has them by their places here.
    pub(crate) fn of<'p>(home: &TenantState, pairs: impl Iterator<Item = &'p Pairs>) -> Self {
        let pairs: Vec<&Pairs> = pairs.collect();
        let terms: BTreeSet<&Term> = pairs.iter().flat_map(|pairs| pairs.terms()).collect();
        let terms: Vec<Term> = terms.into_iter().cloned().collect();
        let has_owners = || home.nodes.values().any(|node| node.owner.is_some());
        let relations = Relations {
            cvlan: terms.contains(&Term::SameCvlan),
            owner: terms.contains(&Term::SameUser) && has_owners(),
        };
        let selectors = Selectors::of(&pairs, &terms);
        let all = alike(home, &terms, relations).into_iter().map(|(likeness, nodes)| {
            let mut class = Class { nodes, likeness, from: Vec::new(), to: Vec::new() };
            for (same_cvlan, same_owner) in relations.cases() {
                let also = [
                    Some(Term::Any),
                    same_cvlan.then_some(Term::SameCvlan),
                    same_owner.then_some(Term::SameUser),
                ];
                let also = also.into_iter().flatten().map(|term| number_of(&terms, &term));
                let mut has: Vec<Number> = class.likeness.2.iter().copied().chain(also).collect();
                has.sort_unstable();
                let [from, to] = selectors.matched(&has);
                class.from.push(from);
                class.to.push(to);
            }
            class
        });
        let all = all.collect();
        Self { all, terms, relations }
    }

    /// The rules and tests that are about connections from one class to another.
    pub(crate) fn about(&self, from: &Class, to: &Class) -> Bits {
        let case = self.relations.case(from, to);
        match (from.from.get(case), to.to.get(case)) {
            (Some(from), Some(to)) => from.and(to),
            _ => Bits::default(),
        }
    }

    /// Visits all pairs of classes that some of `wanted` are about, by their places, with all that is about
    /// them. A class and itself are a pair if it has two machines.
    pub(crate) fn each_pair(&self, wanted: &Bits, mut visit: impl FnMut(usize, usize, Bits)) {
        let is_about = |bits: &[Bits]| bits.iter().any(|bits| bits.meet(wanted, wanted));
        let all = || self.all.iter().enumerate();
        let seconds: Vec<_> = all().filter(|(_, class)| is_about(&class.to)).collect();
        for (from_at, from) in all().filter(|(_, class)| is_about(&class.from)) {
            for (to_at, to) in &seconds {
                let case = self.relations.case(from, to);
                let (Some(first), Some(second)) = (from.from.get(case), to.to.get(case)) else {
                    continue;
                };
                let is_pair = from_at != *to_at || from.nodes.len() > 1;
                if is_pair && first.meet(second, wanted) {
                    visit(from_at, *to_at, first.and(second));
                }
            }
        }
    }

    /// The rules and tests that are about no machine at one end.
    pub(crate) fn idle(&self, len: usize) -> Vec<usize> {
        let (mut from, mut to) = (Bits::with_room(len), Bits::with_room(len));
        for class in &self.all {
            class.from.iter().for_each(|bits| from.add(bits));
            class.to.iter().for_each(|bits| to.add(bits));
        }
        (0..len).filter(|at| !(from.has(*at) && to.has(*at))).collect()
    }

    /// Two machines of a pair of classes.
    pub(crate) fn machines(&self, from: usize, to: usize) -> Option<(NodeId, NodeId)> {
        let first = self.all.get(from)?.nodes.first()?;
        let second = self.all.get(to)?.nodes.iter().find(|second| *second != first)?;
        Some((*first, *second))
    }

    /// The class of a machine.
    pub(crate) fn class_of(&self, node: NodeId) -> Option<&Class> {
        self.all.iter().find(|class| class.nodes.binary_search(&node).is_ok())
    }

    /// The conditions that all machines of these classes meet, of those that rules name, and their CVLAN if it
    /// is one.
    pub(crate) fn shared_terms(&self, classes: &[&Class]) -> Vec<Term> {
        let Some((first, others)) = classes.split_first() else { return Vec::new() };
        let has = |class: &&Class, number: &Number| class.likeness.2.binary_search(number).is_ok();
        let numbers = first.likeness.2.iter();
        let shared = numbers.filter(|number| others.iter().all(|class| has(class, number)));
        let mut terms: Vec<Term> =
            shared.filter_map(|number| self.terms.get(*number as usize)).cloned().collect();
        let cvlan = Term::Cvlan(first.likeness.0);
        let is_one = others.iter().all(|class| class.likeness.0 == first.likeness.0);
        if is_one && !terms.contains(&cvlan) {
            terms.insert(0, cvlan);
        }
        terms
    }
}

/// The number of a condition; one that no rule names has none that a machine could have.
fn number_of(terms: &[Term], term: &Term) -> Number {
    terms.binary_search(term).map_or(Number::MAX, |at| at as Number)
}

/// The machines of a tenant, by what tells them apart.
fn alike(
    home: &TenantState,
    terms: &[Term],
    relations: Relations,
) -> BTreeMap<Likeness, Vec<NodeId>> {
    let known = KnownTerms::of(home, terms);
    let mut found: BTreeMap<Likeness, Vec<NodeId>> = BTreeMap::new();
    for node in home.nodes.values() {
        let owner = node.owner.filter(|_| relations.owner);
        found.entry((node.cvlan, owner, known.numbers(node))).or_default().push(node.id);
    }
    found
}

/// Finds the conditions that a machine meets, without a look at all conditions.
#[derive(Default)]
struct KnownTerms<'t> {
    tags: BTreeMap<&'t str, Number>,
    cvlans: BTreeMap<CvlanId, Number>,
    /// Of the machine itself, and of its groups.
    nodes: BTreeMap<NodeId, Vec<Number>>,
    /// Of the owner, and of the owner's groups.
    owners: BTreeMap<UserId, Vec<Number>>,
    networks: BTreeMap<IpNet, Number>,
    /// The lengths of those networks' prefixes: of IPv6, and how long.
    lengths: BTreeSet<(bool, u8)>,
}

impl<'t> KnownTerms<'t> {
    fn of(home: &TenantState, terms: &'t [Term]) -> Self {
        let mut known = Self::default();
        for (number, term) in terms.iter().enumerate() {
            let number = number as Number;
            match term {
                // These depend on the pair, or on nothing.
                Term::Any | Term::SameCvlan | Term::SameUser => {}
                // No machine meets these.
                Term::Subnet(_) | Term::Prefix(_) | Term::Internet => {}
                Term::Cvlan(id) => {
                    known.cvlans.insert(*id, number);
                }
                Term::Tag(tag) => {
                    known.tags.insert(tag, number);
                }
                Term::User(id) => known.owners.entry(*id).or_default().push(number),
                Term::Node(id) => known.nodes.entry(*id).or_default().push(number),
                Term::Network(net) => {
                    known.networks.insert(*net, number);
                    known.lengths.insert((net.addr().is_ipv6(), net.prefix_len()));
                }
                Term::Group(id) => {
                    let Some(group) = home.groups.get(id) else { continue };
                    for node in group.nodes.iter() {
                        known.nodes.entry(*node).or_default().push(number);
                    }
                    for user in group.users.iter() {
                        known.owners.entry(*user).or_default().push(number);
                    }
                }
            }
        }
        known
    }

    /// Sorted.
    fn numbers(&self, node: &Node) -> Vec<Number> {
        let mut numbers: Vec<Number> = Vec::new();
        numbers.extend(self.cvlans.get(&node.cvlan));
        numbers.extend(node.tags.iter().filter_map(|tag| self.tags.get(tag.as_str())));
        numbers.extend(self.nodes.get(&node.id).into_iter().flatten());
        numbers.extend(node.owner.and_then(|owner| self.owners.get(&owner)).into_iter().flatten());
        let addresses = [Some(IpAddr::V4(node.ipv4)), node.ipv6.map(IpAddr::V6)];
        for address in addresses.into_iter().flatten() {
            let here = self.lengths.iter().filter(|(is_ipv6, _)| *is_ipv6 == address.is_ipv6());
            let networks = here.filter_map(|(_, length)| IpNet::new(address, *length).ok());
            numbers.extend(networks.filter_map(|net| self.networks.get(&net.trunc())));
        }
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }
}

/// Where a selector stands.
struct Place {
    /// The rule or test.
    at: usize,
    is_to: bool,
    is_exception: bool,
    /// Its other conditions.
    rest: Vec<Number>,
}

/// Selectors, by the number of their first condition.
struct Selectors {
    places: Vec<Vec<Place>>,
    /// Rules and tests.
    len: usize,
}

impl Selectors {
    fn of(pairs: &[&Pairs], terms: &[Term]) -> Self {
        let mut places: Vec<Vec<Place>> = terms.iter().map(|_| Vec::new()).collect();
        for (at, Pairs { from, to }) in pairs.iter().enumerate() {
            for (is_to, End { any_of, except }) in [(false, from), (true, to)] {
                for (is_exception, selectors) in [(false, any_of), (true, except)] {
                    for Selector(conditions) in selectors {
                        let mut numbers = conditions.iter().map(|term| number_of(terms, term));
                        // A selector without a condition matches no machine.
                        let Some(first) = numbers.next() else { continue };
                        let rest = numbers.collect();
                        if let Some(here) = places.get_mut(first as usize) {
                            here.push(Place { at, is_to, is_exception, rest });
                        }
                    }
                }
            }
        }
        Self { places, len: pairs.len() }
    }

    /// What is about a machine that meets these conditions, as the first of a pair and as the second.
    fn matched(&self, has: &[Number]) -> [Bits; 2] {
        let none = || Bits::with_room(self.len);
        let [mut from, mut to, mut not_from, mut not_to] = [none(), none(), none(), none()];
        let places = has.iter().filter_map(|number| self.places.get(*number as usize)).flatten();
        for place in places {
            if place.rest.iter().all(|number| has.binary_search(number).is_ok()) {
                let bits = match (place.is_to, place.is_exception) {
                    (false, false) => &mut from,
                    (true, false) => &mut to,
                    (false, true) => &mut not_from,
                    (true, true) => &mut not_to,
                };
                bits.insert(place.at);
            }
        }
        from.remove(&not_from);
        to.remove(&not_to);
        [from, to]
    }
}
