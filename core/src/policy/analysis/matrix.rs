//! For each rule and test, the sets of classes that match its two ends.
//!
//! ```text
//!  classes ─► the machines that meet each condition ─ and ─► a selector's ─ or, without exceptions ─► an end's
//! ```
//! `same-cvlan` and `same-user` depend on the pair, so an end has one set for each [`Case`].

use crate::id::{CvlanId, NodeId, UserId};
use crate::policy::analysis::class_set::{ClassSet, WORD_BITS, Word};
use crate::policy::classes::{Bits, Class, Classes, sole_node};
use crate::policy::conditions::{Entry, Position, number_in_position};
use crate::policy::interrupt::yield_point;
use crate::policy::selector::{End, Selector, Term};
use foldhash::HashMap;
use std::cell::OnceCell;
use std::rc::Rc;

/// How the two classes of a pair are related: a combination of [`SAME_CVLAN`] and [`SAME_OWNER`].
pub(super) type Case = usize;
pub(super) const SAME_CVLAN: Case = 1;
pub(super) const SAME_OWNER: Case = 2;
pub(super) const CASES: usize = 4;

/// The classes that match one end of an entry.
#[derive(PartialEq)]
pub(super) struct Column {
    by_case: Vec<Rc<ClassSet>>,
    /// The parts of a [`Case`] that it depends on.
    pub(super) relations: Case,
    /// Those that match in at least one case that can occur.
    pub(super) sometimes: Rc<ClassSet>,
    /// Those that match in every case that can occur.
    pub(super) always: Rc<ClassSet>,
}

impl Column {
    /// `certain`: the relations that hold for every pair.
    fn new(relations: Case, certain: Case, evaluate: impl Fn(Case) -> ClassSet) -> Self {
        let mut by_case: Vec<Rc<ClassSet>> = Vec::with_capacity(CASES);
        for case in 0..CASES {
            let shared = by_case.get(case & relations).cloned();
            by_case.push(shared.unwrap_or_else(|| Rc::new(evaluate(case))));
        }

        let mut sometimes = by_case.last().cloned().unwrap_or_default();
        let mut always = sometimes.clone();
        for (case, set) in by_case.iter().enumerate() {
            if case & certain == certain && !Rc::ptr_eq(set, &sometimes) {
                Rc::make_mut(&mut sometimes).add(set);
                always = Rc::new(always.and(set));
            }
        }
        Self { by_case, relations, sometimes, always }
    }

    pub(super) fn in_case(&self, case: Case) -> &Rc<ClassSet> {
        self.by_case.get(case).unwrap_or(&self.sometimes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_case.iter().all(|set| set.is_empty())
    }

    /// Adds the classes that only one of the two columns has in some case.
    pub(super) fn add_differences(&self, other: &Self, differing: &mut ClassSet) {
        for case in (0..CASES).filter(|case| case & !(self.relations | other.relations) == 0) {
            differing.add(&self.in_case(case).xor(other.in_case(case)));
        }
    }
}

/// The pairs that an entry matches: each of its sources with each of its destinations.
#[derive(PartialEq)]
pub(super) struct Area {
    pub(super) from: Column,
    pub(super) to: Column,
}

impl Area {
    pub(super) fn relations(&self) -> Case {
        self.from.relations | self.to.relations
    }
}

/// The properties of a class that decide the case of its pairs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Profile {
    pub(super) cvlan: CvlanId,
    pub(super) owner: Option<UserId>,
    pub(super) is_external: bool,
}

/// The entries that match a class as a source and as a destination, by case.
type MatchingEntries = [[OnceCell<Bits>; 2]; CASES];

/// One word of each entry's sources and of its destinations, by case.
type EntryWords = [[OnceCell<Vec<u64>>; 2]; CASES];

/// The areas of all entries in one state of a tenant.
pub(super) struct Matrix {
    /// By entry.
    pub(super) areas: Vec<Area>,
    /// By class; `None` for a class that this state lacks.
    profiles: Vec<Option<Profile>>,
    pub(super) externals: ClassSet,
    by_cvlan: HashMap<CvlanId, ClassSet>,
    by_owner: OnceCell<HashMap<UserId, Vec<usize>>>,
    /// By class, filled on demand.
    matching: Vec<OnceCell<Box<MatchingEntries>>>,
    /// By word of classes, filled on demand. Copied, because the entries' own sets are scattered in memory.
    entry_words: Vec<EntryWords>,
}

impl Matrix {
    pub(super) fn of(classes: &Classes<'_>, entries: &[Entry<'_>]) -> Self {
        Self::in_order(classes, entries, (0..classes.all.len()).map(Some))
    }

    /// Numbers the classes by their position in `order`, so that the sets of two states can be combined.
    pub(super) fn in_order(
        classes: &Classes<'_>,
        entries: &[Entry<'_>],
        order: impl Iterator<Item = Option<usize>>,
    ) -> Self {
        let index = ConditionIndex::new(classes, order);
        let len = index.ordered.len();
        let mut by_cvlan: HashMap<CvlanId, ClassSet> = HashMap::default();
        for (at, class) in present(&index.ordered) {
            by_cvlan.entry(class.cvlan()).or_insert_with(|| ClassSet::empty(len)).insert(at);
        }
        let externals: Vec<_> = present(&index.ordered).filter(|it| it.1.is_external()).collect();

        let certain = if by_cvlan.len() == 1 { SAME_CVLAN } else { 0 };
        let column = |at: usize, entry: &Entry<'_>, is_source: bool| {
            let end = if is_source { &entry.pairs.from } else { &entry.pairs.to };
            Column::new(index.relations(end), certain, |case| {
                let mut set = index.match_end(entry, end, case);
                let matched = externals.iter().filter(|it| it.1.is_matched(at, is_source));
                matched.for_each(|(at, _)| set.insert(*at));
                set
            })
        };
        let areas = entries.iter().enumerate().map(|(at, entry)| {
            yield_point();
            Area { from: column(at, entry, true), to: column(at, entry, false) }
        });

        let profile = |class: &Class| Profile {
            cvlan: class.cvlan(),
            owner: class.owner(),
            is_external: class.is_external(),
        };
        Self {
            areas: areas.collect(),
            profiles: index.ordered.iter().map(|class| class.map(profile)).collect(),
            externals: ClassSet::of(len, externals.iter().map(|(at, _)| *at)),
            by_cvlan,
            by_owner: OnceCell::new(),
            matching: vec![OnceCell::new(); len],
            entry_words: vec![EntryWords::default(); len.div_ceil(WORD_BITS)],
        }
    }

    pub(super) fn class_count(&self) -> usize {
        self.profiles.len()
    }

    pub(super) fn profile(&self, class: usize) -> Option<Profile> {
        *self.profiles.get(class)?
    }

    pub(super) fn in_cvlan(&self, cvlan: CvlanId) -> ClassSet {
        self.by_cvlan.get(&cvlan).cloned().unwrap_or_else(|| ClassSet::empty(self.class_count()))
    }

    pub(super) fn owned_by(&self, owner: UserId) -> ClassSet {
        let by_owner = self.by_owner.get_or_init(|| {
            let mut by_owner: HashMap<UserId, Vec<usize>> = HashMap::default();
            for (at, profile) in present(&self.profiles) {
                profile.owner.into_iter().for_each(|it| by_owner.entry(it).or_default().push(at));
            }
            by_owner
        });
        ClassSet::of(self.class_count(), by_owner.get(&owner).into_iter().flatten().copied())
    }

    /// The classes of both states with another CVLAN or owner in `other`, and the relations that this affects.
    pub(super) fn moved(&self, other: &Self) -> (ClassSet, Case) {
        let mut classes = ClassSet::empty(self.class_count());
        let mut relations = 0;
        for (at, here) in present(&self.profiles) {
            if let Some(there) = other.profile(at).filter(|there| *there != here) {
                classes.insert(at);
                relations |= SAME_OWNER | if here.cvlan == there.cvlan { 0 } else { SAME_CVLAN };
            }
        }
        (classes, relations)
    }

    /// The entries that match connections from one class to another.
    pub(super) fn matching_entries(&self, from: usize, to: usize) -> Bits {
        let matching = self.case(from, to).and_then(|case| {
            Some(self.entries_at(from, case, true)?.and(self.entries_at(to, case, false)?))
        });
        matching.unwrap_or_default()
    }

    /// `None` if they cannot form a pair. External addresses belong to the routes of one CVLAN.
    fn case(&self, from: usize, to: usize) -> Option<Case> {
        let (from, to) = self.profile(from).zip(self.profile(to))?;
        let owner = if from.owner.is_some() && from.owner == to.owner { SAME_OWNER } else { 0 };
        match from.cvlan == to.cvlan {
            true => Some(SAME_CVLAN | owner),
            false => (!from.is_external && !to.is_external).then_some(owner),
        }
    }

    /// The entries that match a class as a source, or as a destination.
    pub(super) fn entries_at(&self, class: usize, case: Case, is_source: bool) -> Option<&Bits> {
        let [from, to] = self.matching.get(class)?.get_or_init(Box::default).get(case)?;
        let cached = if is_source { from } else { to };
        Some(cached.get_or_init(|| {
            let words = self.entry_words_at(class, case, is_source).unwrap_or_default();
            let bit = Word::of(class).bits;
            let mut entries = Bits::with_capacity(self.areas.len());
            for (at, word) in words.iter().enumerate() {
                if word & bit != 0 {
                    entries.insert(at);
                }
            }
            entries
        }))
    }

    /// For each entry, the word of its sources or destinations that has `class`.
    fn entry_words_at(&self, class: usize, case: Case, is_source: bool) -> Option<&[u64]> {
        let [from, to] = self.entry_words.get(class / WORD_BITS)?.get(case)?;
        let cached = if is_source { from } else { to };
        let word = |area: &Area| {
            let column = if is_source { &area.from } else { &area.to };
            column.in_case(case).word_of(class)
        };
        Some(cached.get_or_init(|| self.areas.iter().map(word).collect()).as_slice())
    }
}

fn present<T: Copy>(items: &[Option<T>]) -> impl Iterator<Item = (usize, T)> {
    items.iter().enumerate().filter_map(|(at, item)| Some((at, (*item)?)))
}

/// The machine classes that meet a condition.
#[derive(Clone, Default)]
struct Holders {
    list: Vec<usize>,
    /// Built only if it is no larger than the list.
    set: OnceCell<ClassSet>,
}

/// Finds the machine classes that match a selector.
pub(super) struct ConditionIndex<'c> {
    classes: &'c Classes<'c>,
    ordered: Vec<Option<&'c Class>>,
    machines: ClassSet,
    /// By condition number.
    holders: Vec<Holders>,
}

impl<'c> ConditionIndex<'c> {
    pub(super) fn new(
        classes: &'c Classes<'c>,
        order: impl Iterator<Item = Option<usize>>,
    ) -> Self {
        let ordered: Vec<_> = order.map(|at| classes.all.get(at?)).collect();
        let mut machines = ClassSet::empty(ordered.len());
        let mut holders = vec![Holders::default(); classes.conditions.len()];
        for (at, class) in present(&ordered).filter(|(_, class)| !class.is_external()) {
            machines.insert(at);
            for number in class.met_conditions() {
                if let Some(holders) = holders.get_mut(*number as usize) {
                    holders.list.push(at);
                }
            }
        }
        Self { classes, ordered, machines, holders }
    }

    pub(super) fn matches_any_machine(&self, position: &Position<'_>) -> bool {
        let selectors = std::slice::from_ref(position.selector);
        !self.match_list(selectors, position.restricts, SAME_CVLAN | SAME_OWNER).is_empty()
    }

    fn relations(&self, end: &End) -> Case {
        let terms = end.any_of.iter().chain(&end.except).flat_map(|selector| &selector.0);
        terms.fold(0, |relations, term| match term {
            Term::SameCvlan => relations | SAME_CVLAN,
            Term::SameUser if self.classes.compares_owners() => relations | SAME_OWNER,
            _ => relations,
        })
    }

    fn match_end(&self, entry: &Entry<'_>, end: &End, case: Case) -> ClassSet {
        let matched = self.match_list(&end.any_of, entry.restricts(false), case);
        if end.except.is_empty() {
            matched
        } else {
            matched.without(&self.match_list(&end.except, entry.restricts(true), case))
        }
    }

    fn match_list(&self, selectors: &[Selector], restricts: bool, case: Case) -> ClassSet {
        let len = self.ordered.len();
        let mut matched = ClassSet::empty(len);
        for required in
            selectors.iter().filter_map(|selector| self.required(selector, restricts, case))
        {
            if let Some(rare) = required.iter().find(|it| it.list.len() < len / WORD_BITS) {
                let has_all =
                    |at: &&usize| required.iter().all(|it| it.list.binary_search(at).is_ok());
                rare.list.iter().filter(has_all).for_each(|at| matched.insert(*at));
            } else {
                let sets = required
                    .iter()
                    .map(|it| it.set.get_or_init(|| ClassSet::of(len, it.list.iter().copied())));
                matched.add(&sets.fold(self.machines.clone(), |common, set| common.and(set)));
            }
        }
        matched
    }

    /// The holders of each condition of a selector; `None` if it cannot match a machine in this case.
    fn required(&self, selector: &Selector, restricts: bool, case: Case) -> Option<Vec<&Holders>> {
        let mut required = Vec::new();
        for term in &selector.0 {
            match term {
                Term::Any => {}
                Term::SameCvlan if case & SAME_CVLAN != 0 => {}
                Term::SameUser if case & SAME_OWNER != 0 && self.classes.compares_owners() => {}
                Term::SameCvlan | Term::SameUser => return None,
                _ => {
                    let number = number_in_position(&self.classes.conditions, term, restricts);
                    required.push(self.holders.get(number as usize)?);
                }
            }
        }
        (!selector.0.is_empty()).then_some(required)
    }
}

/// Finds the classes that a class can form a pair with. A node does not pair with itself, nor with its subnets.
pub(super) struct Partners<'c> {
    classes: &'c [Class],
    all: ClassSet,
    by_sole_node: OnceCell<HashMap<NodeId, Vec<usize>>>,
}

impl<'c> Partners<'c> {
    pub(super) fn new(classes: &'c [Class]) -> Self {
        let all = ClassSet::of(classes.len(), 0..classes.len());
        Self { classes, all, by_sole_node: OnceCell::new() }
    }

    pub(super) fn of(&self, class: usize) -> ClassSet {
        let sole = |at: usize| sole_node(&self.classes.get(at)?.members);
        let by_sole_node = self.by_sole_node.get_or_init(|| {
            let mut by_node: HashMap<NodeId, Vec<usize>> = HashMap::default();
            for at in 0..self.classes.len() {
                sole(at).into_iter().for_each(|node| by_node.entry(node).or_default().push(at));
            }
            by_node
        });

        let mut partners = self.all.clone();
        let same_node = sole(class).and_then(|node| by_sole_node.get(&node));
        same_node.into_iter().flatten().for_each(|at| partners.remove(*at));
        partners
    }
}
