//! Counts and lists the access that one state has and another lacks: the gains or the losses of a change.
//!
//! Such access lies in an allow that the other state lacks, or in a deny that only the other state has. These are the probes.

use crate::policy::analysis::affected::Affected;
use crate::policy::analysis::class_set::{ClassSet, SparseSet};
use crate::policy::analysis::differences::{
    Compared, Destinations, Difference, DifferenceCollector, Summary,
};
use crate::policy::analysis::layers::Layer;
use crate::policy::analysis::matrix::{Matrix, Partners, SAME_CVLAN};
use crate::policy::analysis::sweep::{Shape, Sweep, relevant};
use crate::policy::rule::Effect;
use cvlan_base::policy::port::Ports;
use foldhash::HashMap;
use std::rc::Rc;

/// Maximum work for listing differences, in operations on words. Later sources only count in the totals.
const LISTING_STEPS_MAX: usize = 150_000_000;
/// The work of filing one group of destinations, and that for each of its words.
const CELL_STEPS: usize = 300;
const WORD_STEPS: usize = 6;
/// The work of evaluating one pair, for each range edge of its result.
const EDGE_STEPS: usize = 500;
/// A probe is broad if it matches more than one source in this many.
const BROAD_SHARE: u64 = 8;

/// One direction of a comparison.
pub(super) struct Surplus<'s> {
    pub(super) summary: &'s Summary<'s>,
    /// The state with the access, and the other state.
    pub(super) states: [&'s Matrix; 2],
    pub(super) rules: &'s [Compared<'s>],
    /// True if the state with the access is the later one.
    pub(super) is_gain: bool,
    /// Narrows the destinations of a source to those that the comparison covers.
    pub(super) restrict: &'s dyn Fn(usize, ClassSet) -> ClassSet,
    /// The ports that are open for a pair in only the first state.
    pub(super) ports: &'s dyn Fn(usize, usize) -> Ports,
    /// Destinations for which the other state may allow more than its matrix shows. They are evaluated pair by pair.
    pub(super) ambiguous: ClassSet,
}

impl<'s> Surplus<'s> {
    /// The largest differences, and the number of all pairs.
    pub(super) fn find(&self) -> (Vec<Difference>, u64) {
        let (probes, rules) = self.shapes();
        if probes.is_empty() {
            return (Vec::new(), 0);
        }
        let mut affected = Affected::new(self.states);
        probes.iter().for_each(|probe| affected.add(probe.area, probe.except));

        let classes = &self.summary.classes.all;
        let sweep = |probes: Vec<Shape<'s>>| {
            Sweep::new(&self.states, [relevant(&rules, &probes), probes].concat())
        };
        let mut listing = Listing::new(sweep(probes.clone()).with_cells());
        // Many sources share a row of the broad probes, unless narrow ones are mixed in.
        let (broad, narrow) = probes.into_iter().partition(|probe| {
            let sources = &probe.area.from.sometimes;
            sources.count_common(sources) * BROAD_SHARE > classes.len() as u64
        });
        let [mut broad, mut narrow] = [broad, narrow].map(sweep);

        let partners = Partners::new(classes);
        let counter = &self.summary.counter;
        let [Matrix { externals, .. }, _] = self.states;
        let mut total = 0;
        for source in affected.sources_in(&listing.sweep).iter() {
            let mut candidates = partners.of(source);
            // This adds no pair. The collector needs it to merge sources that are among their own destinations.
            candidates.insert(source);
            let candidates = (self.restrict)(source, affected.narrow(source, candidates));

            let mut hits = broad.hits(source, &candidates);
            hits.add(&narrow.hits(source, &candidates.without(&hits)));
            for to in
                hits.and(&self.ambiguous).iter().filter(|to| (self.ports)(source, *to).is_empty())
            {
                hits.remove(to);
            }

            if self.summary.counts_external {
                total += counter.count_row(source, &hits);
            } else if !externals.contains(source) {
                total += counter.count_row(source, &hits.without(externals));
            }
            if !listing.is_full() {
                listing.add(self, source, &hits);
            }
        }
        (self.summary.largest(listing.collector), total)
    }

    /// The probes, and the rules of both states.
    fn shapes(&self) -> (Vec<Shape<'s>>, Vec<Shape<'s>>) {
        let [own, other] = self.states;
        let (_, moved) = own.moved(other);
        // A class in another CVLAN pairs with other external addresses, which no area shows.
        let has_same_pairs = moved & SAME_CVLAN == 0;
        let mut own_rules = Vec::new();
        let mut other_rules = Vec::new();
        let mut probes = Vec::new();
        for (at, (compared, (here, there))) in
            self.rules.iter().zip(own.areas.iter().zip(&other.areas)).enumerate()
        {
            let shape = |area| Shape::rule(at, compared.rule.effect, &compared.ports, area);
            let own = compared.is_in_force(self.is_gain).then(|| shape(here));
            let other = compared.is_in_force(!self.is_gain).then(|| shape(there).in_other_state());
            let (probed, except) = match compared.rule.effect {
                Effect::Allow => (&own, &other),
                Effect::Deny => (&other, &own),
            };

            let is_same = has_same_pairs && here.relations() & moved == 0 && here == there;
            if except.is_none() || !is_same {
                let except = except.as_ref().map(|it| it.area);
                probes.extend(probed.clone().map(|it| Shape {
                    layer: Layer::NewlyOpen,
                    except,
                    ..it
                }));
            }
            own_rules.extend(own);
            other_rules.extend(other);
        }

        probes.retain(|probe| !(has_same_pairs && probe.is_proven(Effect::Allow, &other_rules)));
        (probes, [own_rules, other_rules].concat())
    }
}

/// Groups the destinations of each source by their ports.
struct Listing<'s> {
    sweep: Sweep<'s>,
    collector: DifferenceCollector,
    ports_by_edges: HashMap<Rc<[u32]>, Rc<Ports>>,
    /// The work besides that of the sweep.
    steps: usize,
}

impl<'s> Listing<'s> {
    fn new(sweep: Sweep<'s>) -> Self {
        Self { sweep, collector: Default::default(), ports_by_edges: HashMap::default(), steps: 0 }
    }

    fn is_full(&self) -> bool {
        self.collector.is_full() || self.steps + self.sweep.steps > LISTING_STEPS_MAX
    }

    fn add(&mut self, surplus: &Surplus<'_>, source: usize, hits: &ClassSet) {
        let [Matrix { externals, .. }, _] = surplus.states;
        let mut found = Destinations::new();
        let mut file = |ports: Rc<Ports>, destinations: SparseSet, is_external: bool| {
            let kind = (ports, (externals.contains(source), is_external));
            found.entry(kind).or_default().add(destinations);
        };

        self.sweep.each_row(source, &hits.without(&surplus.ambiguous), |row, valid| {
            let kinds = [(false, valid.without(externals)), (true, valid.and(externals))];
            for (is_external, valid) in kinds.iter().filter(|(_, valid)| !valid.is_empty()) {
                for cell in &row.cells {
                    self.steps += CELL_STEPS + WORD_STEPS * cell.destinations.words().len();
                    let destinations = cell.destinations.and(valid);
                    let Some(first) = destinations.iter().next() else { continue };
                    let ports =
                        self.ports_by_edges.entry(cell.edges.clone()).or_insert_with(|| {
                            self.steps += EDGE_STEPS * cell.edges.len();
                            Rc::new((surplus.ports)(source, first))
                        });
                    file(ports.clone(), destinations, *is_external);
                }
            }
        });
        for to in hits.and(&surplus.ambiguous).iter() {
            file(Rc::new((surplus.ports)(source, to)), SparseSet::of(to), externals.contains(to));
        }

        self.collector.add(surplus.summary, source, found);
    }
}
