//! Finds a test failure that a change adds: a test, a pair and a port that did not fail together before.
//!
//! ```text
//!  classes after the change ─► parts, by their classes before ─► the parts that the change affects ─► their rows
//! ```

use crate::id::NodeId;
use crate::policy::analysis::affected::Affected;
use crate::policy::analysis::class_set::ClassSet;
use crate::policy::analysis::layers::Layer;
use crate::policy::analysis::matrix::{Area, Matrix, Partners};
use crate::policy::analysis::memo::Memo;
use crate::policy::analysis::sweep::{Shape, Sweep, relevant};
use crate::policy::analysis::test_run::{Failures, TestRun};
use crate::policy::classes::{Class, Classes, first_pair};
use crate::policy::interrupt::yield_point;
use cvlan_base::policy::port::Ports;
use foldhash::HashMap;
use std::collections::BTreeMap;

/// Maximum number of affected destinations whose sources are searched again after each failure.
const RESCANNED_MAX: usize = 16;

/// The first test with an added failure, and the reason. `before` runs only if single rules do not prove every test.
pub(super) fn first_added_failure<'s>(
    after: &TestRun<'s>,
    before: impl FnOnce() -> TestRun<'s>,
) -> Option<(usize, String)> {
    let unproven = after.unproven(&after.rule_shapes(after.matrix()));
    if unproven.is_empty() {
        return None;
    }
    let before = before();
    let change = Change::new(&before, after);
    let partners = Partners::new(&change.parts.all);
    let mut caches = [Memo::new(), Memo::new()];
    // The first pair of a source with an added failure in a test before `end`.
    let mut first_in_row = |search: &mut Search<'_>, from: usize, end: usize| {
        search.hits(from, &partners).iter().find_map(|to| {
            yield_point();
            change.added(from, to, &mut caches).filter(|failure| failure.test < end)
        })
    };

    let mut search = change.search(unproven.iter().map(|probe| probe.id));
    let sources = search.sources();
    let mut first: Option<AddedFailure> = None;
    let mut remaining = sources.clone();
    for from in sources.iter() {
        if !remaining.contains(from) {
            continue;
        }
        while let Some(found) =
            first_in_row(&mut search, from, first.as_ref().map_or(usize::MAX, |it| it.test))
        {
            search.sweep.retain_probes(|test| test < found.test);
            first = Some(found);
            // One new node can fail a test with every source. Only those that fail an earlier test still matter.
            if search.affected.destinations.iter().nth(RESCANNED_MAX).is_none() {
                remaining = search.sources();
            }
        }
    }

    // Another part of the same class may fail towards an earlier class.
    let first = first?;
    let mut search = change.search(std::iter::once(first.test));
    let siblings = sources.iter().filter(|part| change.class_of(*part) == first.classes.0);
    let earliest =
        siblings.filter_map(|from| first_in_row(&mut search, from, first.test + 1)).min();
    let reported = earliest.unwrap_or(first);
    Some((reported.test, change.reason(&reported).unwrap_or_default()))
}

/// Sorted so that the smallest is reported.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AddedFailure {
    test: usize,
    classes: (usize, usize),
    parts: (usize, usize),
    ports: Ports,
}

/// The classes of a part.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    after: usize,
    /// A new member had none. Addresses behind a new router have those of all earlier routers.
    before: Vec<usize>,
}

/// Splits the classes after a change by the classes that their members had before.
fn split<'s>(before: &Classes<'s>, after: &Classes<'s>) -> (Classes<'s>, Vec<Origin>) {
    let mut machines: HashMap<NodeId, usize> = HashMap::default();
    let mut blocks: BTreeMap<_, BTreeMap<NodeId, usize>> = BTreeMap::new();
    let key = |class: &Class, block: usize| (class.cvlan(), class.has_role(true), block);
    for (at, class) in before.all.iter().enumerate() {
        for member in &class.members {
            match member.block {
                Some(block) => blocks.entry(key(class, block)).or_default().insert(member.node, at),
                None => machines.insert(member.node, at),
            };
        }
    }

    after.split(|after, class, member| {
        let before = match member.block.map(|block| blocks.get(&key(class, block))) {
            None => Vec::from_iter(machines.get(&member.node).copied()),
            Some(None) => Vec::new(),
            // A new router adds no failure that its addresses already had with another router.
            Some(Some(carriers)) => match carriers.get(&member.node) {
                Some(at) => vec![*at],
                None => carriers.values().copied().collect(),
            },
        };
        Some(Origin { after, before })
    })
}

/// The area of a shape's version in the other state, if nothing else differs.
fn counterpart<'m>(shape: &Shape<'_>, other: Option<&Shape<'m>>) -> Option<&'m Area> {
    other.filter(|it| it.layer == shape.layer && it.ports == shape.ports).map(|it| it.area)
}

/// Finds the added failures of some tests.
struct Search<'m> {
    sweep: Sweep<'m>,
    affected: Affected,
}

impl Search<'_> {
    /// The sources that can have an added failure.
    fn sources(&self) -> ClassSet {
        self.affected.sources_in(&self.sweep)
    }

    fn hits(&mut self, from: usize, partners: &Partners<'_>) -> ClassSet {
        self.sweep.hits(from, &self.affected.narrow(from, partners.of(from)))
    }
}

struct Change<'c> {
    before: &'c TestRun<'c>,
    after: &'c TestRun<'c>,
    parts: Classes<'c>,
    /// By part.
    origins: Vec<Origin>,
    /// Over parts. It has only the first of a part's classes, so [`Self::added`] confirms each hit.
    earlier: Matrix,
    /// Over parts.
    later: Matrix,
    /// For each test after the change, its index before.
    tests: Vec<Option<usize>>,
}

impl<'c> Change<'c> {
    fn new(before: &'c TestRun<'c>, after: &'c TestRun<'c>) -> Self {
        let (parts, origins) = split(&before.classes, &after.classes);
        let order = origins.iter().map(|origin| origin.before.first().copied());
        let earlier = Matrix::in_order(&before.classes, &before.entries, order);
        let later = Matrix::of(&parts, &after.entries);
        let tests =
            after.tests.iter().map(|(test, _)| before.tests.iter().position(|it| it.0 == *test));
        Self { before, after, parts, origins, earlier, later, tests: tests.collect() }
    }

    fn class_of(&self, part: usize) -> usize {
        self.origins.get(part).map_or(part, |origin| origin.after)
    }

    fn search(&self, tests: impl Iterator<Item = usize>) -> Search<'_> {
        let mut affected = Affected::new([&self.later, &self.earlier]);
        let probes: Vec<_> = tests.filter_map(|test| self.after.probe(&self.later, test)).collect();
        let mut shapes = self.rules(&probes, &mut affected);
        for probe in probes {
            shapes.extend(self.without_earlier_failures(probe, &mut affected));
        }

        Search { sweep: Sweep::new(&[&self.later, &self.earlier], shapes), affected }
    }

    /// The rules of both states that can affect a probe.
    fn rules<'m>(&'m self, probes: &[Shape<'m>], affected: &mut Affected) -> Vec<Shape<'m>> {
        let old = self.before.rule_shapes(&self.earlier);
        let new = self.after.rule_shapes(&self.later);
        let directions =
            [((self.before, &old), (self.after, &new)), ((self.after, &new), (self.before, &old))];
        let [old, new] = directions.map(|((run, shapes), (other_run, others))| {
            let by_name: HashMap<&str, &Shape<'m>> =
                other_run.rules.iter().map(|(rule, _)| &*rule.name).zip(others).collect();
            let shapes = relevant(shapes, probes);
            for shape in &shapes {
                let other = run.rules.get(shape.id).and_then(|(rule, _)| by_name.get(&*rule.name));
                affected.add(shape.area, counterpart(shape, other.copied()));
            }
            shapes
        });
        old.into_iter().map(Shape::in_other_state).chain(new).collect()
    }

    /// Narrows a test's probe. A failure is added if the verdict changed, or if the pair or the port was not tested.
    fn without_earlier_failures<'m>(
        &'m self,
        probe: Shape<'m>,
        affected: &mut Affected,
    ) -> Vec<Shape<'m>> {
        let old = self.tests.get(probe.id).and_then(|at| self.before.probe(&self.earlier, (*at)?));
        affected.add(probe.area, counterpart(&probe, old.as_ref()));
        let Some(old) = old else { return vec![probe] };

        let ports = self.after.tests.get(probe.id).zip(self.before.tests.get(old.id));
        let new_ports = ports.map(|(new, old)| new.1.without(&old.1)).filter(|it| !it.is_empty());
        let layer = if probe.layer == Layer::Open { Layer::NewlyOpen } else { Layer::NewlyClosed };
        let mut probes = vec![Shape { layer, ..probe.clone() }];
        probes.extend(new_ports.map(|ports| Shape::new(probe.id, probe.layer, &ports, probe.area)));
        probes.push(Shape { except: Some(old.area), ..probe });
        probes
    }

    /// The first test with an added failure between two parts.
    fn added(
        &self,
        from: usize,
        to: usize,
        [old_cache, new_cache]: &mut [Memo<Failures>; 2],
    ) -> Option<AddedFailure> {
        let (source, destination) = self.origins.get(from).zip(self.origins.get(to))?;
        let mut earlier = Vec::new();
        for from in &source.before {
            for to in &destination.before {
                earlier.push(
                    self.before
                        .failures(self.before.matrix().matching_entries(*from, *to), old_cache),
                );
            }
        }

        let failures = self.after.failures(self.later.matching_entries(from, to), new_cache);
        failures.iter().find_map(|(test, ports)| {
            let old = self.tests.get(*test).copied().flatten();
            let known = earlier.iter().flat_map(|it| it.iter()).filter(|(at, _)| Some(*at) == old);
            let ports = known.fold(ports.clone(), |ports, (_, known)| ports.without(known));
            let classes = (source.after, destination.after);
            (!ports.is_empty()).then_some(AddedFailure {
                test: *test,
                classes,
                parts: (from, to),
                ports,
            })
        })
    }

    fn reason(&self, failure: &AddedFailure) -> Option<String> {
        let members = |part: usize| self.parts.all.get(part).map(|part| &part.members);
        let pair = first_pair(members(failure.parts.0)?, members(failure.parts.1)?)?;
        self.after.reason(failure.test, failure.classes, pair, &failure.ports)
    }
}
