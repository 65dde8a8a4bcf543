//! Evaluates one source against all destinations at once, by cutting the port line at the edges of rules.
//!
//! A *probe* asks about some destinations and ports. It *hits* a destination if the answer is yes for one of the ports.

use crate::policy::analysis::background::{Background, Band, LINE_ENDS};
use crate::policy::analysis::class_set::{ClassSet, SparseSet, WORD_BITS, Word};
use crate::policy::analysis::layers::{Layer, Layers, Stripe, edges_of};
use crate::policy::interrupt::yield_point;
use std::ops::Range;
use std::rc::Rc;

/// The work of moving one group across an edge, in operations on words.
const GROUP_STEPS: usize = 4;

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
    /// A row with cells must have no background.
    pub(super) fn evaluate(
        stripes: &[Stripe],
        background: Option<&Background>,
        class_count: usize,
        has_cells: bool,
    ) -> Self {
        let ends: &[u32] = if background.is_some() { &LINE_ENDS } else { &[] };
        let edges = edges_of(stripes.iter(), ends);

        let mut evaluation = Evaluation {
            background,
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

struct Evaluation<'b> {
    background: Option<&'b Background>,
    none: ClassSet,
    hits: ClassSet,
    partition: Option<Partition>,
}

impl Evaluation<'_> {
    /// Without cells, a destination's first hit is enough.
    fn is_done(&self, probed: &ClassSet) -> bool {
        self.partition.is_none() && probed.is_subset(&self.hits)
    }

    fn has_pending_probe(&self, layers: &Layers) -> bool {
        layers.probes().any(|probed| !self.is_done(probed))
    }

    /// Evaluates the ports between the first and the last edge. Cells need them in ascending order.
    fn descend(&mut self, edges: &[u32], stripes: &[&Stripe], mut layers: Layers) {
        let &[start, .., end] = edges else { return };
        let inside = || stripes.iter().filter(|it| it.ports.start < end && start < it.ports.end);
        let bands = self.background.map(|it| it.overlapping(start..end)).unwrap_or_default();
        let has_cause = layers.has_cause()
            || inside().any(|it| Layer::CAUSES.contains(&it.layer))
            || bands.iter().any(|band| band.has_cause);
        if !has_cause {
            return;
        }
        let has_probe = self.has_pending_probe(&layers)
            || inside().any(|it| it.layer.is_probe() && !self.is_done(&it.destinations))
            || bands.iter().any(|band| band.has_probe && self.has_pending_probe(&band.layers));
        if !has_probe {
            return;
        }

        let partial = layers.add_spanning(stripes, start..end);
        let has_same_rules = partial.iter().all(|it| it.layer.is_probe())
            && bands.first().zip(bands.last()).is_none_or(|(a, b)| a.has_same_rules(b));
        if self.partition.is_none() && has_same_rules {
            // The rules treat all of these ports alike, so one evaluation serves every probe.
            partial.iter().for_each(|probe| layers.add(probe));
        } else if !partial.is_empty() {
            let middle = edges.len() / 2;
            let mut halves = [edges.get(..=middle), edges.get(middle..)];
            // The wider half is the likelier to have a port that no deny closes.
            if self.partition.is_none() && edges.get(middle).is_some_and(|at| end - at > at - start)
            {
                halves.reverse();
            }
            // The second half owns the layers, so it can extend their sets without copying them.
            let [first, second] = halves;
            self.descend(first.unwrap_or_default(), &partial, layers.clone());
            self.descend(second.unwrap_or_default(), &partial, layers);
            return;
        }

        if !bands.is_empty() {
            self.evaluate_bands(bands, &layers);
            return;
        }
        yield_point();
        if let Some(partition) = &mut self.partition {
            let mut hits = self.none.clone();
            layers.add_hits_to(&mut hits, &self.none);
            self.hits.add(&hits);
            partition.add(start..end, hits);
        } else {
            layers.add_hits_to(&mut self.hits, &self.none);
        }
    }

    /// Evaluates `own` on each band. The least denied band goes first, because it often settles every probe.
    fn evaluate_bands(&mut self, bands: &[Band], own: &Layers) {
        let least_denied = bands.iter().min_by_key(|band| band.denied_count);
        let first = least_denied.filter(|_| bands.len() > 1).map(std::slice::from_ref);
        let has_own_cause = own.has_cause();
        let mut has_own_probe = self.has_pending_probe(own);
        for run in first.into_iter().chain(bands.chunk_by(Band::has_same_rules)) {
            let has_probe = |band: &Band| band.has_probe && self.has_pending_probe(&band.layers);
            let may_hit = (has_own_cause || run.iter().any(|band| band.has_cause))
                && (has_own_probe || run.iter().any(has_probe));
            if !may_hit {
                continue;
            }

            yield_point();
            let mut layers = own.clone();
            for (at, band) in run.iter().enumerate() {
                // Later bands of a run add only probes.
                layers.add_from(if at == 0 { Layer::Allow } else { Layer::Open }, &band.layers);
            }
            layers.add_hits_to(&mut self.hits, &self.none);
            has_own_probe = self.has_pending_probe(own);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const CLASS_COUNT: usize = 70;
    const PORT_COUNT: u32 = 12;

    fn random_stripe(rng: &mut Rng) -> Stripe {
        let rules = [Layer::Allow, Layer::Deny, Layer::OtherAllow, Layer::OtherDeny];
        let probes = [Layer::Open, Layer::Closed, Layer::NewlyOpen, Layer::NewlyClosed];
        let layers = if rng.one_in(3) { probes } else { rules };
        let [one, other] = [(); 2].map(|()| rng.below(PORT_COUNT.into()) as u32);
        let destinations = ClassSet::of(CLASS_COUNT, (0..CLASS_COUNT).filter(|_| rng.one_in(2)));
        Stripe {
            layer: layers[rng.below(4) as usize],
            ports: one.min(other)..one.max(other) + 1,
            destinations: Rc::new(destinations),
        }
    }

    fn is_hit(stripes: &[Stripe], class: usize, port: u32) -> bool {
        let has = |layer: Layer| {
            let mut own = stripes.iter().filter(|it| it.layer == layer);
            own.any(|it| it.ports.contains(&port) && it.destinations.contains(class))
        };
        let was_open = has(Layer::OtherAllow) && !has(Layer::OtherDeny);
        match has(Layer::Allow) && !has(Layer::Deny) {
            true => has(Layer::Open) || has(Layer::NewlyOpen) && !was_open,
            false => has(Layer::Closed) || has(Layer::NewlyClosed) && was_open,
        }
    }

    #[test]
    fn a_row_equals_a_visit_of_every_port_with_any_background() {
        for seed in 0..200 {
            let mut rng = Rng(seed);
            let stripes = Vec::from_iter((0..seed % 14).map(|_| random_stripe(&mut rng)));
            let is_hit = |class: &usize| (0..PORT_COUNT).any(|port| is_hit(&stripes, *class, port));
            let expected = ClassSet::of(CLASS_COUNT, (0..CLASS_COUNT).filter(is_hit));

            for has_cells in [false, true] {
                let row = Row::evaluate(&stripes, None, CLASS_COUNT, has_cells);
                assert_eq!(row.hits, expected, "seed {seed}");
            }
            for count in 0..=stripes.len() {
                let (shared, own) = stripes.split_at(count);
                let row = Row::evaluate(own, Some(&Background::of(shared)), CLASS_COUNT, false);
                assert_eq!(row.hits, expected, "seed {seed}, {count} stripes in the background");
            }
        }
    }
}
