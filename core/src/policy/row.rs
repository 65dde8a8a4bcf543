//! Evaluates one source against all destinations at once, by cutting the port line at the edges of rules.
//!
//! A *probe* asks about some destinations and ports. It *hits* a destination if the answer is yes for one of the ports.

use crate::policy::class_set::{ClassSet, WORD_BITS};
use crate::policy::interrupt::yield_point;
use std::ops::Range;
use std::rc::Rc;

/// The role of a rule or a probe. The *other* state is the one that the evaluated state is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layer {
    Allow,
    Deny,
    OtherAllow,
    OtherDeny,
    /// A probe for open ports.
    Open,
    /// A probe for closed ports.
    Closed,
    /// A probe for open ports that are closed in the other state.
    NewlyOpen,
    /// A probe for closed ports that are open in the other state.
    NewlyClosed,
}

impl Layer {
    pub(super) fn is_probe(self) -> bool {
        matches!(self, Self::Open | Self::Closed | Self::NewlyOpen | Self::NewlyClosed)
    }
}

/// One port range of a rule or a probe that matches the source.
pub(super) struct Stripe {
    pub(super) layer: Layer,
    pub(super) ports: Range<u32>,
    pub(super) destinations: Rc<ClassSet>,
}

/// Destinations that are hit on the same ports.
pub(super) struct Cell {
    /// Identifies those ports: the positions on the port line where their ranges start and end.
    pub(super) edges: Rc<[u32]>,
    pub(super) destinations: Vec<u32>,
}

pub(super) struct Row {
    pub(super) hits: ClassSet,
    /// A partition of `hits`; empty unless requested.
    pub(super) cells: Vec<Cell>,
    /// The work that it took, in operations on words.
    pub(super) steps: usize,
}

impl Row {
    pub(super) fn evaluate(stripes: &[Stripe], class_count: usize, has_cells: bool) -> Self {
        let mut edges: Vec<u32> =
            stripes.iter().flat_map(|it| [it.ports.start, it.ports.end]).collect();
        edges.sort_unstable();
        edges.dedup();

        let mut evaluation = Evaluation {
            none: ClassSet::empty(class_count),
            hits: ClassSet::empty(class_count),
            partition: has_cells.then(|| Partition::new(class_count)),
        };
        evaluation.descend(&edges, &Vec::from_iter(stripes), Layers::default());

        let mut steps = (stripes.len() + edges.len()) * class_count.div_ceil(WORD_BITS);
        let mut cells = Vec::new();
        if let Some(mut partition) = evaluation.partition {
            cells = partition.cells(&evaluation.hits);
            steps += partition.steps;
        }
        Self { hits: evaluation.hits, cells, steps }
    }
}

/// For each [`Layer`], the destinations of the stripes that span a whole port range.
#[derive(Clone, Default)]
struct Layers([Option<Rc<ClassSet>>; 8]);

impl Layers {
    fn add(&mut self, stripe: &Stripe) {
        match self.0.get_mut(stripe.layer as usize) {
            Some(Some(set)) => Rc::make_mut(set).add(&stripe.destinations),
            Some(unset) => *unset = Some(stripe.destinations.clone()),
            None => {}
        }
    }

    fn get(&self, layer: Layer) -> Option<&ClassSet> {
        self.0.get(layer as usize)?.as_deref()
    }

    fn probes(&self) -> impl Iterator<Item = &Rc<ClassSet>> {
        self.0.iter().skip(Layer::Open as usize).flatten()
    }

    fn hits(&self, none: &ClassSet) -> ClassSet {
        let set = |layer| self.get(layer).unwrap_or(none);
        let open = set(Layer::Allow).without(set(Layer::Deny));
        let other_open = || set(Layer::OtherAllow).without(set(Layer::OtherDeny));

        let mut hits = set(Layer::Open).and(&open);
        if let Some(probed) = self.get(Layer::Closed) {
            hits.add(&probed.without(&open));
        }
        if let Some(probed) = self.get(Layer::NewlyOpen) {
            hits.add(&probed.and(&open).without(&other_open()));
        }
        if let Some(probed) = self.get(Layer::NewlyClosed) {
            hits.add(&probed.without(&open).and(&other_open()));
        }
        hits
    }
}

struct Evaluation {
    none: ClassSet,
    hits: ClassSet,
    partition: Option<Partition>,
}

impl Evaluation {
    /// Evaluates the ports between the first and the last edge, in ascending order.
    fn descend(&mut self, edges: &[u32], stripes: &[&Stripe], mut layers: Layers) {
        let &[start, .., end] = edges else { return };
        let inside = || stripes.iter().filter(|it| it.ports.start < end && start < it.ports.end);
        let probes = inside().filter(|it| it.layer.is_probe()).map(|it| &it.destinations);
        // Without cells, a destination's first hit is enough.
        let is_done =
            |probed: &Rc<ClassSet>| self.partition.is_none() && probed.is_subset(&self.hits);
        if layers.probes().chain(probes).all(is_done) {
            return;
        }

        let mut partial = Vec::new();
        for stripe in inside() {
            match stripe.ports.start <= start && end <= stripe.ports.end {
                true => layers.add(stripe),
                false => partial.push(*stripe),
            }
        }
        if !partial.is_empty() {
            let middle = edges.len() / 2;
            self.descend(edges.get(..=middle).unwrap_or_default(), &partial, layers.clone());
            self.descend(edges.get(middle..).unwrap_or_default(), &partial, layers);
            return;
        }

        yield_point();
        let hits = layers.hits(&self.none);
        self.hits.add(&hits);
        if let Some(partition) = &mut self.partition {
            partition.add(start..end, hits);
        }
    }
}

/// A sequence of edges, as a node of a trie. The root is the empty sequence.
#[derive(Default)]
struct Prefix {
    parent: usize,
    edge: u32,
    /// The last edge that extended it, and the resulting node.
    newest_child: Option<(u32, usize)>,
    /// Filled at the end.
    destinations: Vec<u32>,
}

/// Groups destinations by the edges at which they start and stop being hit.
struct Partition {
    trie: Vec<Prefix>,
    /// Each destination's node in the trie.
    prefixes: Vec<usize>,
    last_hits: ClassSet,
    last_end: u32,
    steps: usize,
}

impl Partition {
    fn new(class_count: usize) -> Self {
        Self {
            trie: vec![Prefix::default()],
            prefixes: vec![0; class_count],
            last_hits: ClassSet::empty(class_count),
            last_end: 0,
            steps: 0,
        }
    }

    fn add(&mut self, ports: Range<u32>, hits: ClassSet) {
        if self.last_end != ports.start {
            self.close_range();
        }
        self.cross_edge(ports.start, hits);
        self.last_end = ports.end;
    }

    fn close_range(&mut self) {
        self.cross_edge(self.last_end, ClassSet::empty(self.prefixes.len()));
    }

    fn cross_edge(&mut self, edge: u32, hits: ClassSet) {
        for destination in hits.xor(&self.last_hits).iter() {
            let unused = self.trie.len();
            let Some(node) = self.prefixes.get_mut(destination) else { continue };
            let Some(prefix) = self.trie.get_mut(*node) else { continue };
            *node = match prefix.newest_child {
                Some((at, child)) if at == edge => child,
                _ => {
                    prefix.newest_child = Some((edge, unused));
                    self.trie.push(Prefix { parent: *node, edge, ..Prefix::default() });
                    unused
                }
            };
            self.steps += 1;
        }
        self.last_hits = hits;
    }

    fn cells(&mut self, hits: &ClassSet) -> Vec<Cell> {
        self.close_range();
        for destination in hits.iter() {
            if let Some(prefix) =
                self.prefixes.get(destination).and_then(|at| self.trie.get_mut(*at))
            {
                prefix.destinations.push(destination as u32);
            }
        }

        let parent = |prefix: &&Prefix| self.trie.get(prefix.parent).filter(|_| prefix.parent > 0);
        let cells = self.trie.iter().filter(|it| !it.destinations.is_empty()).map(|prefix| Cell {
            edges: std::iter::successors(Some(prefix), parent).map(|it| it.edge).collect(),
            destinations: prefix.destinations.clone(),
        });
        cells.collect()
    }
}
