//! Evaluates one source against all destinations at once, by cutting the port line at the edges of rules.
//!
//! A *probe* asks about some destinations and ports. It *hits* a destination if the answer is yes for one of the ports.

use crate::policy::analysis::class_set::{ClassSet, SparseSet, WORD_BITS, Word};
use crate::policy::interrupt::yield_point;
use std::ops::Range;
use std::rc::Rc;

/// The work of moving one group across an edge, in operations on words.
const GROUP_STEPS: usize = 4;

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
    pub(super) destinations: SparseSet,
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
            cells = partition.cells();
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
        if self.partition.is_none() && partial.iter().all(|it| it.layer.is_probe()) {
            // The rules treat all of these ports alike, so one evaluation serves every probe.
            partial.iter().for_each(|probe| layers.add(probe));
        } else if !partial.is_empty() {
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
    destinations: SparseSet,
}

/// The destinations of one word that are at the same node of the trie.
#[derive(Clone, Copy)]
struct Group {
    bits: u64,
    prefix: usize,
}

/// Returns the node that extends `parent` by an edge. Edges arrive in ascending order.
fn extend_prefix(trie: &mut Vec<Prefix>, parent: usize, edge: u32) -> usize {
    let unused = trie.len();
    let Some(prefix) = trie.get_mut(parent) else { return parent };
    if let Some((_, child)) = prefix.newest_child.filter(|(at, _)| *at == edge) {
        return child;
    }

    prefix.newest_child = Some((edge, unused));
    trie.push(Prefix { parent, edge, ..Prefix::default() });
    unused
}

/// Groups destinations by the edges at which they start and stop being hit.
struct Partition {
    trie: Vec<Prefix>,
    /// By word. A destination without a group is at the root.
    groups: Vec<Vec<Group>>,
    last_hits: ClassSet,
    last_end: u32,
    steps: usize,
}

impl Partition {
    fn new(class_count: usize) -> Self {
        Self {
            trie: vec![Prefix::default()],
            groups: vec![Vec::new(); class_count.div_ceil(WORD_BITS)],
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
        self.cross_edge(self.last_end, ClassSet::empty(self.groups.len() * WORD_BITS));
    }

    fn cross_edge(&mut self, edge: u32, hits: ClassSet) {
        for word in hits.xor(&self.last_hits).words() {
            self.move_groups(word, edge);
        }
        self.last_hits = hits;
    }

    /// Adds the edge to the destinations in `word`, which may split their groups.
    fn move_groups(&mut self, word: Word, edge: u32) {
        let Some(groups) = self.groups.get_mut(word.first / WORD_BITS) else { return };
        let mut at_root = word.bits;
        for at in 0..groups.len() {
            let Some(group) = groups.get_mut(at).filter(|it| it.bits & word.bits != 0) else {
                continue;
            };
            let prefix = extend_prefix(&mut self.trie, group.prefix, edge);
            let moved = Group { bits: group.bits & word.bits, prefix };
            at_root &= !moved.bits;
            if moved.bits == group.bits {
                *group = moved;
            } else {
                group.bits &= !moved.bits;
                groups.push(moved);
            }
        }

        if at_root != 0 {
            groups.push(Group { bits: at_root, prefix: extend_prefix(&mut self.trie, 0, edge) });
        }
        self.steps += GROUP_STEPS * groups.len();
    }

    fn cells(&mut self) -> Vec<Cell> {
        self.close_range();
        for (at, groups) in self.groups.iter().enumerate() {
            for group in groups {
                if let Some(prefix) = self.trie.get_mut(group.prefix) {
                    prefix.destinations.push(Word { first: at * WORD_BITS, bits: group.bits });
                }
            }
        }

        let parent = |prefix: &&Prefix| self.trie.get(prefix.parent).filter(|_| prefix.parent > 0);
        let cells =
            self.trie.iter().filter(|it| !it.destinations.words().is_empty()).map(|prefix| Cell {
                edges: std::iter::successors(Some(prefix), parent).map(|it| it.edge).collect(),
                destinations: prefix.destinations.clone(),
            });
        cells.collect()
    }
}
