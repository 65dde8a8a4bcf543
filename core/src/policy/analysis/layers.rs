//! The destinations of one source's rules and probes, on a range of ports.

use crate::policy::analysis::class_set::ClassSet;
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

    /// Every hit needs one of these: an allow, or a probe for closed ports.
    pub(super) const CAUSES: [Self; 3] = [Self::Allow, Self::Closed, Self::NewlyClosed];
}

/// One port range of a rule or a probe that matches the source.
pub(super) struct Stripe {
    pub(super) layer: Layer,
    pub(super) ports: Range<u32>,
    pub(super) destinations: Rc<ClassSet>,
}

/// The positions on the port line where a stripe starts or ends, and `more`. Sorted and distinct.
pub(super) fn edges_of<'s>(stripes: impl Iterator<Item = &'s Stripe>, more: &[u32]) -> Vec<u32> {
    let mut edges = Vec::from_iter(stripes.flat_map(|it| [it.ports.start, it.ports.end]));
    edges.extend_from_slice(more);
    edges.sort_unstable();
    edges.dedup();
    edges
}

/// For each [`Layer`], the destinations of the stripes that span a whole port range.
#[derive(Clone, Default)]
pub(super) struct Layers([Option<Rc<ClassSet>>; 8]);

impl Layers {
    pub(super) fn add(&mut self, stripe: &Stripe) {
        self.add_at(stripe.layer as usize, &stripe.destinations);
    }

    /// Adds the stripes that span all of `ports`, and returns those that cover only a part.
    pub(super) fn add_spanning<'s>(
        &mut self,
        stripes: &[&'s Stripe],
        ports: Range<u32>,
    ) -> Vec<&'s Stripe> {
        let Range { start, end } = ports;
        let mut partial = Vec::new();
        for stripe in stripes.iter().filter(|it| it.ports.start < end && start < it.ports.end) {
            match stripe.ports.start <= start && end <= stripe.ports.end {
                true => self.add(stripe),
                false => partial.push(*stripe),
            }
        }
        partial
    }

    /// Adds the layer `first` of `more`, and all later ones.
    pub(super) fn add_from(&mut self, first: Layer, more: &Self) {
        for (at, destinations) in more.0.iter().enumerate().skip(first as usize) {
            if let Some(destinations) = destinations {
                self.add_at(at, destinations);
            }
        }
    }

    fn add_at(&mut self, at: usize, destinations: &Rc<ClassSet>) {
        match self.0.get_mut(at) {
            Some(Some(set)) => Rc::make_mut(set).add(destinations),
            Some(unset) => *unset = Some(destinations.clone()),
            None => {}
        }
    }

    pub(super) fn has_cause(&self) -> bool {
        Layer::CAUSES.iter().any(|layer| self.get(*layer).is_some())
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().flatten().count()
    }

    pub(super) fn get(&self, layer: Layer) -> Option<&ClassSet> {
        self.0.get(layer as usize)?.as_deref()
    }

    pub(super) fn probes(&self) -> impl Iterator<Item = &Rc<ClassSet>> {
        self.0.iter().skip(Layer::Open as usize).flatten()
    }

    /// Adds the destinations that a probe hits. The empty set `none` stands in for a missing layer.
    pub(super) fn add_hits_to(&self, hits: &mut ClassSet, none: &ClassSet) {
        self.add_probed_to(hits, none, Layer::Open, |open, _| open);
        self.add_probed_to(hits, none, Layer::Closed, |open, _| !open);
        self.add_probed_to(hits, none, Layer::NewlyOpen, |open, other_open| open & !other_open);
        self.add_probed_to(hits, none, Layer::NewlyClosed, |open, other_open| !open & other_open);
    }

    /// `select` gets one word of the open destinations in the evaluated state, and in the other state.
    fn add_probed_to(
        &self,
        hits: &mut ClassSet,
        none: &ClassSet,
        probe: Layer,
        select: impl Fn(u64, u64) -> u64,
    ) {
        let Some(probed) = self.get(probe) else { return };
        let set = |layer| self.get(layer).unwrap_or(none);
        let sets = [
            probed,
            set(Layer::Allow),
            set(Layer::Deny),
            set(Layer::OtherAllow),
            set(Layer::OtherDeny),
        ];
        hits.add_combined(sets, |[probed, allow, deny, other_allow, other_deny]| {
            probed & select(allow & !deny, other_allow & !other_deny)
        });
    }
}
