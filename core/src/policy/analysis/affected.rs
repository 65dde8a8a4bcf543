//! The classes that a change affects. Pairs of other classes need no evaluation, so the work follows the size of the change.

use crate::policy::analysis::class_set::ClassSet;
use crate::policy::analysis::matrix::{Area, Matrix};
use crate::policy::analysis::sweep::Sweep;

/// A pair that differs between two states has one of these sources, or one of these destinations.
pub(super) struct Affected {
    sources: ClassSet,
    pub(super) destinations: ClassSet,
}

impl Affected {
    /// Begins with the classes whose CVLAN or owner differs.
    pub(super) fn new([own, other]: [&Matrix; 2]) -> Self {
        let (moved, _) = own.moved(other);
        Self { sources: moved.clone(), destinations: moved }
    }

    /// Adds the differences between the area of a rule or a test and its area in the other state, if it has one.
    pub(super) fn add(&mut self, area: &Area, other: Option<&Area>) {
        match other {
            Some(other) => {
                area.from.add_differences(&other.from, &mut self.sources);
                area.to.add_differences(&other.to, &mut self.destinations);
            }
            None => self.sources.add(&area.from.sometimes),
        }
    }

    /// The sources for which a sweep can hit an affected pair.
    pub(super) fn sources_in(&self, sweep: &Sweep<'_>) -> ClassSet {
        let mut reversed = sweep.reversed();
        let probed = sweep.sources();
        let mut sources = self.sources.and(&probed);
        for to in self.destinations.and(&reversed.sources()).iter() {
            if probed.is_subset(&sources) {
                break;
            }
            sources.add(&reversed.hits(to, &probed.without(&sources)));
        }
        sources
    }

    /// The destinations that form an affected pair with a source.
    pub(super) fn narrow(&self, source: usize, destinations: ClassSet) -> ClassSet {
        if self.sources.contains(source) {
            destinations
        } else {
            destinations.and(&self.destinations)
        }
    }
}
