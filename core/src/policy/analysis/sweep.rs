//! Finds the pairs of classes for which a port is open, closed or changed, without visiting pairs.
//!
//! ```text
//!  rules and probes ─► the rules that intersect a probe ─► those that match one source ─► its row of destinations
//!                                                                    └─ sources that match the same ones share a row
//! ```

use crate::policy::analysis::background::Background;
use crate::policy::analysis::class_set::{ClassSet, WORD_BITS, Word};
use crate::policy::analysis::layers::{Layer, Stripe};
use crate::policy::analysis::matrix::{
    Area, CASES, Case, Column, Matrix, Profile, SAME_CVLAN, SAME_OWNER,
};
use crate::policy::analysis::port_line::PortLine;
use crate::policy::analysis::row::{Cell, Row};
use crate::policy::interrupt::yield_point;
use crate::policy::rule::Effect;
use cvlan_base::policy::port::Ports;
use foldhash::HashMap;
use std::cell::OnceCell;
use std::rc::Rc;

/// Maximum size of one sweep's cached rows. The cache is cleared when it is full.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// Maximum product of probes and rules for which a search for irrelevant rules pays off.
const INTERSECTIONS_MAX: usize = 4_000_000;
/// Maximum number of destinations for which a row omits the shapes that match none of them.
const FEW_DESTINATIONS_MAX: usize = if cfg!(test) { 3 } else { 8 };
/// Maximum product of a background's port ranges and the words of a set. Each row evaluates any further shapes itself.
const BACKGROUND_WORDS_MAX: usize = 200_000;
/// A port range has a fixed size too, so a set counts as at least this many words.
const WORDS_COUNTED_MIN: usize = 32;

/// A rule or a probe: sources × destinations × ports.
#[derive(Clone)]
pub(super) struct Shape<'m> {
    /// The caller's index of the rule or test.
    pub(super) id: usize,
    pub(super) layer: Layer,
    pub(super) ports: PortLine,
    pub(super) area: &'m Area,
    /// True if `area` belongs to the other state.
    pub(super) is_other: bool,
    /// Pairs that it omits: an area of the opposite state.
    pub(super) except: Option<&'m Area>,
}

impl<'m> Shape<'m> {
    pub(super) fn new(id: usize, layer: Layer, ports: &Ports, area: &'m Area) -> Self {
        Self { id, layer, ports: PortLine::of(ports), area, is_other: false, except: None }
    }

    pub(super) fn rule(id: usize, effect: Effect, ports: &Ports, area: &'m Area) -> Self {
        Self::new(id, if effect == Effect::Allow { Layer::Allow } else { Layer::Deny }, ports, area)
    }

    /// Makes it a rule of the other state.
    pub(super) fn in_other_state(self) -> Self {
        let layer = if self.layer == Layer::Allow { Layer::OtherAllow } else { Layer::OtherDeny };
        Self { layer, is_other: true, ..self }
    }

    /// Returns false only if the two share no pair and port.
    pub(super) fn may_intersect(&self, other: &Self) -> bool {
        self.ports.overlaps(&other.ports)
            && self.area.from.sometimes.intersects(&other.area.from.sometimes)
            && self.area.to.sometimes.intersects(&other.area.to.sometimes)
    }

    fn covers(&self, other: &Self) -> bool {
        self.ports.covers(&other.ports)
            && other.area.from.sometimes.is_subset(&self.area.from.always)
            && other.area.to.sometimes.is_subset(&self.area.to.always)
    }

    /// Returns true if single rules of one state prove that all of the shape is allowed, or that all of it is denied.
    pub(super) fn is_proven(&self, effect: Effect, rules: &[Self]) -> bool {
        yield_point();
        let is_allow = |rule: &&Self| matches!(rule.layer, Layer::Allow | Layer::OtherAllow);
        let mut allows = rules.iter().filter(is_allow);
        let mut denies = rules.iter().filter(|rule| !is_allow(rule));
        match effect {
            Effect::Allow => {
                allows.any(|it| it.covers(self)) && !denies.any(|it| it.may_intersect(self))
            }
            Effect::Deny => {
                denies.any(|it| it.covers(self)) || !allows.any(|it| it.may_intersect(self))
            }
        }
    }

    /// The cases in which `area` and `except` are read.
    fn cases(&self, [own, other]: Cases) -> Cases {
        if self.is_other { [other, own] } else { [own, other] }
    }
}

/// The rules that can affect a probe.
pub(super) fn relevant<'m>(rules: &[Shape<'m>], probes: &[Shape<'m>]) -> Vec<Shape<'m>> {
    if rules.len() * probes.len() > INTERSECTIONS_MAX {
        return rules.to_vec();
    }
    let is_relevant = |rule: &&Shape<'m>| {
        yield_point();
        probes.iter().any(|probe| probe.may_intersect(rule))
    };
    rules.iter().filter(is_relevant).cloned().collect()
}

/// A pair's case in the evaluated state and in the other one; `None` if it is no pair there.
type Cases = [Option<Case>; 2];

/// All classes, split by the cases of their pairs with one source.
type Zones = Vec<(Cases, ClassSet)>;

/// Everything that a row depends on.
#[derive(PartialEq, Eq, Hash)]
struct Signature {
    cases: Cases,
    /// True if all universal shapes apply. `shapes` then omits them.
    has_background: bool,
    /// The shapes that match the source.
    shapes: Vec<u32>,
    /// Those whose exception matches it too.
    excepted: Vec<u32>,
}

/// The sources of a shape within one word, by case. Copied, because the shape's own sets are scattered in memory.
struct NearbyShape {
    at: u32,
    sources: [u64; CASES],
    excepted: [u64; CASES],
}

/// The shapes that match every probed source in every case.
struct UniversalShapes {
    sources: ClassSet,
    /// Sorted.
    shapes: Vec<u32>,
    has_probe: bool,
    /// By word, filled on demand: those with a destination in it.
    by_destination: Vec<OnceCell<Vec<u32>>>,
}

pub(super) struct Sweep<'m> {
    /// The evaluated state, and optionally the other one. Both number their classes alike.
    states: Vec<&'m Matrix>,
    shapes: Vec<Shape<'m>>,
    /// The relations that a shape depends on.
    relations: Case,
    all: ClassSet,
    has_cells: bool,
    is_reversed: bool,
    /// The zones of the last source's profiles. Classes are sorted by CVLAN and owner.
    zones: Option<(Vec<Option<Profile>>, Rc<Zones>)>,
    /// The word of the last source, and the shapes with a source in that word, except for universal ones.
    nearby: Option<(usize, Vec<NearbyShape>)>,
    universal: OnceCell<UniversalShapes>,
    backgrounds: HashMap<Cases, Rc<Background>>,
    rows: HashMap<Signature, Rc<Row>>,
    cached_bytes: usize,
    /// The work of all rows so far.
    pub(super) steps: usize,
}

impl<'m> Sweep<'m> {
    pub(super) fn new(states: &[&'m Matrix], shapes: Vec<Shape<'m>>) -> Self {
        let areas = shapes.iter().flat_map(|shape| shape.except.into_iter().chain([shape.area]));
        let class_count = states.first().map_or(0, |matrix| matrix.class_count());
        Self {
            states: states.to_vec(),
            relations: areas.fold(0, |relations, area| relations | area.relations()),
            shapes,
            all: ClassSet::of(class_count, 0..class_count),
            has_cells: false,
            is_reversed: false,
            zones: None,
            nearby: None,
            universal: OnceCell::new(),
            backgrounds: HashMap::default(),
            rows: HashMap::default(),
            cached_bytes: 0,
            steps: 0,
        }
    }

    /// Its rows also group their destinations by ports.
    pub(super) fn with_cells(self) -> Self {
        Self { has_cells: true, ..self }
    }

    /// Swaps the ends of all shapes, so that a row has the sources of one destination.
    pub(super) fn reversed(&self) -> Self {
        Self { is_reversed: true, ..Self::new(&self.states, self.shapes.clone()) }
    }

    /// The sources that a probe can match.
    pub(super) fn sources(&self) -> ClassSet {
        let mut sources = ClassSet::empty(self.class_count());
        for probe in self.shapes.iter().filter(|shape| shape.layer.is_probe()) {
            sources.add(&self.ends(probe.area).0.sometimes);
        }
        sources
    }

    /// Removes the probes whose id is no longer wanted.
    pub(super) fn retain_probes(&mut self, is_wanted: impl Fn(usize) -> bool) {
        self.shapes.retain(|shape| !shape.layer.is_probe() || is_wanted(shape.id));
        self.nearby = None;
        self.universal = OnceCell::new();
        self.clear_rows();
    }

    /// The destinations among `candidates` that a probe hits.
    pub(super) fn hits(&mut self, source: usize, candidates: &ClassSet) -> ClassSet {
        let mut hits = ClassSet::empty(self.class_count());
        self.each_row(source, candidates, |row, valid| hits.add(&row.hits.and(valid)));
        hits
    }

    /// Visits the rows of a source, each with those of the `candidates` that it is valid for.
    pub(super) fn each_row(
        &mut self,
        source: usize,
        candidates: &ClassSet,
        mut visit: impl FnMut(&Row, &ClassSet),
    ) {
        yield_point();
        if !self.universal().sources.contains(source) {
            return;
        }
        for (cases, zone) in self.zones(source).iter().filter(|it| it.1.intersects(candidates)) {
            let valid = zone.and(candidates);
            if let Some(signature) = self.signature(source, *cases, &valid) {
                visit(&self.row(signature), &valid);
            }
        }
    }

    fn class_count(&self) -> usize {
        self.states.first().map_or(0, |matrix| matrix.class_count())
    }

    fn ends(&self, area: &'m Area) -> (&'m Column, &'m Column) {
        if self.is_reversed { (&area.to, &area.from) } else { (&area.from, &area.to) }
    }

    fn zones(&mut self, source: usize) -> Rc<Zones> {
        let profile = |matrix: &&Matrix| {
            let profile = matrix.profile(source)?;
            Some(Profile {
                owner: profile.owner.filter(|_| self.relations & SAME_OWNER != 0),
                ..profile
            })
        };
        let profiles: Vec<_> = self.states.iter().map(profile).collect();
        if let Some((_, zones)) = self.zones.as_ref().filter(|(last, _)| *last == profiles) {
            return zones.clone();
        }

        let split = |state: usize| match self.states.get(state).zip(profiles.get(state)) {
            Some((matrix, Some(profile))) => self.split_by_case(matrix, *profile),
            _ => vec![(None, self.all.clone())],
        };
        let others = split(1);
        let mut zones = Zones::new();
        for (case, own) in split(0).iter().filter(|(case, _)| case.is_some()) {
            for (other_case, other) in others.iter().filter(|(_, other)| own.intersects(other)) {
                zones.push(([*case, *other_case], own.and(other)));
            }
        }
        self.zones.insert((profiles, Rc::new(zones))).1.clone()
    }

    fn split_by_case(&self, matrix: &Matrix, source: Profile) -> Vec<(Option<Case>, ClassSet)> {
        let local = matrix.in_cvlan(source.cvlan);
        let remote = self.all.without(&local);
        let unpaired =
            if source.is_external { remote.clone() } else { remote.and(&matrix.externals) };
        let owned = source.owner.map(|owner| matrix.owned_by(owner));

        let paired = [(SAME_CVLAN & self.relations, local), (0, remote.without(&unpaired))];
        let mut parts = vec![(None, unpaired)];
        for (case, mut classes) in paired {
            if let Some(owned) = &owned {
                parts.push((Some(case | SAME_OWNER), classes.and(owned)));
                classes = classes.without(owned);
            }
            parts.push((Some(case), classes));
        }
        parts.retain(|(_, classes)| !classes.is_empty());
        parts
    }

    /// A sweep with cells has none, because its rows cross every edge anyway.
    fn universal(&self) -> &UniversalShapes {
        self.universal.get_or_init(|| {
            let words = self.class_count().div_ceil(WORD_BITS);
            let mut universal = UniversalShapes {
                sources: self.sources(),
                shapes: Vec::new(),
                has_probe: false,
                by_destination: vec![OnceCell::new(); words],
            };
            let mut free_ranges = BACKGROUND_WORDS_MAX / words.max(WORDS_COUNTED_MIN);
            for (shape, at) in self.shapes.iter().zip(0..) {
                let from = self.ends(shape.area).0;
                let is_universal = !self.has_cells
                    && shape.except.is_none()
                    && (0..CASES).all(|case| universal.sources.is_subset(from.in_case(case)));
                if is_universal && shape.ports.0.len() <= free_ranges {
                    free_ranges -= shape.ports.0.len();
                    universal.shapes.push(at);
                    universal.has_probe |= shape.layer.is_probe();
                }
            }
            universal
        })
    }

    /// The universal shapes with a destination in the word of `class`.
    fn universal_near(&self, class: usize) -> &[u32] {
        let universal = self.universal();
        let Some(cached) = universal.by_destination.get(class / WORD_BITS) else { return &[] };
        let is_near = |at: &u32| {
            let shape = self.shapes.get(*at as usize);
            shape.is_some_and(|it| self.ends(it.area).1.sometimes.word_of(class) != 0)
        };
        cached.get_or_init(|| universal.shapes.iter().copied().filter(is_near).collect()).as_slice()
    }

    fn background(&mut self, cases: Cases) -> Rc<Background> {
        if let Some(background) = self.backgrounds.get(&cases) {
            return background.clone();
        }
        let shapes = self.universal().shapes.clone();
        let signature = Signature { cases, has_background: false, shapes, excepted: Vec::new() };
        let background = Rc::new(Background::of(&self.stripes(&signature)));
        self.cached_bytes += background.size_bytes(self.class_count());
        self.backgrounds.insert(cases, background.clone());
        background
    }

    fn nearby_shapes(&self, source: usize) -> Vec<NearbyShape> {
        let words = |area: &'m Area| -> [u64; CASES] {
            std::array::from_fn(|case| self.ends(area).0.in_case(case).word_of(source))
        };
        let shapes = self.shapes.iter().zip(0_u32..);
        let nearby = shapes.filter(|(it, _)| self.ends(it.area).0.sometimes.word_of(source) != 0);
        let nearby = nearby.filter(|(_, at)| self.universal().shapes.binary_search(at).is_err());
        let copies = nearby.map(|(shape, at)| NearbyShape {
            at,
            sources: words(shape.area),
            excepted: shape.except.map(words).unwrap_or_default(),
        });
        copies.collect()
    }

    /// Its row is exact for `destinations`. `None` if no probe matches.
    fn signature(
        &mut self,
        source: usize,
        cases: Cases,
        destinations: &ClassSet,
    ) -> Option<Signature> {
        let word = Word::of(source);
        if self.nearby.as_ref().is_none_or(|(last, _)| *last != word.first) {
            self.nearby = Some((word.first, self.nearby_shapes(source)));
        }
        let has_source = |words: &[u64; CASES], case: Case| {
            words.get(case).is_some_and(|bits| bits & word.bits != 0)
        };
        let first = Vec::from_iter(destinations.iter().take(FEW_DESTINATIONS_MAX + 1));
        let has_many = first.len() > FEW_DESTINATIONS_MAX;
        let may_have_destination = |area: &'m Area, case: Case| {
            has_many || first.iter().any(|to| self.ends(area).1.in_case(case).contains(*to))
        };

        let has_background = has_many && !self.universal().shapes.is_empty();
        let mut signature =
            Signature { cases, has_background, shapes: Vec::new(), excepted: Vec::new() };
        let mut has_probe = has_background && self.universal().has_probe;
        if !has_many {
            let words = first.chunk_by(|one, other| one / WORD_BITS == other / WORD_BITS);
            for at in words.filter_map(<[usize]>::first).flat_map(|to| self.universal_near(*to)) {
                let shape = self.shapes.get(*at as usize)?;
                let [case, _] = shape.cases(cases);
                if case.is_some_and(|case| may_have_destination(shape.area, case)) {
                    has_probe |= shape.layer.is_probe();
                    signature.shapes.push(*at);
                }
            }
            signature.shapes.sort_unstable();
            signature.shapes.dedup();
        }
        for nearby in &self.nearby.as_ref()?.1 {
            let shape = self.shapes.get(nearby.at as usize)?;
            let [Some(case), except_case] = shape.cases(cases) else { continue };
            if has_source(&nearby.sources, case) && may_have_destination(shape.area, case) {
                has_probe |= shape.layer.is_probe();
                signature.shapes.push(nearby.at);
                if except_case.is_some_and(|case| has_source(&nearby.excepted, case)) {
                    signature.excepted.push(nearby.at);
                }
            }
        }
        has_probe.then_some(signature)
    }

    fn stripes(&self, signature: &Signature) -> Vec<Stripe> {
        let mut stripes = Vec::with_capacity(signature.shapes.len());
        for at in &signature.shapes {
            let Some(shape) = self.shapes.get(*at as usize) else { continue };
            let [Some(case), except_case] = shape.cases(signature.cases) else { continue };
            let mut destinations = self.ends(shape.area).1.in_case(case).clone();
            if signature.excepted.binary_search(at).is_ok()
                && let Some((area, case)) = shape.except.zip(except_case)
            {
                destinations = Rc::new(destinations.without(self.ends(area).1.in_case(case)));
            }
            stripes.extend(shape.ports.0.iter().map(|ports| Stripe {
                layer: shape.layer,
                ports: ports.clone(),
                destinations: destinations.clone(),
            }));
        }
        stripes
    }

    fn row(&mut self, signature: Signature) -> Rc<Row> {
        if let Some(row) = self.rows.get(&signature) {
            return row.clone();
        }
        let background = signature.has_background.then(|| self.background(signature.cases));
        let stripes = self.stripes(&signature);
        let row = Rc::new(Row::evaluate(
            &stripes,
            background.as_deref(),
            self.class_count(),
            self.has_cells,
        ));
        self.steps += row.steps;

        if self.cached_bytes > CACHE_BYTES_MAX {
            self.clear_rows();
        }
        let cell_bytes = |it: &Cell| {
            size_of::<Cell>() + size_of_val(&*it.edges) + size_of_val(it.destinations.words())
        };
        self.cached_bytes += row.cells.iter().map(cell_bytes).sum::<usize>();
        self.cached_bytes += self.class_count() / 8
            + size_of_val(&*signature.shapes)
            + size_of_val(&*signature.excepted);
        self.rows.insert(signature, row.clone());
        row
    }

    fn clear_rows(&mut self) {
        self.rows.clear();
        self.backgrounds.clear();
        self.cached_bytes = 0;
    }
}
