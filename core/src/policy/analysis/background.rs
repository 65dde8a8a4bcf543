//! The rules and probes that match every source, combined once for all rows.
//!
//! Rules from `any` are most of a typical source's rules. Combining them in each row would cost their number times the sources.

use crate::policy::analysis::layers::{Layer, Layers, Stripe, edges_of};
use crate::policy::interrupt::yield_point;
use std::ops::Range;

/// The two ends of the port line.
pub(super) const LINE_ENDS: [u32; 2] = [0, u32::MAX];

/// A range of ports without an edge inside it.
pub(super) struct Band {
    ports: Range<u32>,
    pub(super) layers: Layers,
    pub(super) has_cause: bool,
    pub(super) has_probe: bool,
    /// The number of destinations that a deny matches.
    pub(super) denied_count: u64,
    /// The number of rule edges up to its start.
    rule_edge_count: usize,
}

impl Band {
    /// Returns true if only probes start or end between the two.
    pub(super) fn has_same_rules(&self, other: &Self) -> bool {
        self.rule_edge_count == other.rule_edge_count
    }
}

/// Sorted bands that cover the port line.
pub(super) struct Background(Vec<Band>);

impl Background {
    pub(super) fn of(stripes: &[Stripe]) -> Self {
        let edges = edges_of(stripes.iter(), &LINE_ENDS);
        let rule_edges = edges_of(stripes.iter().filter(|it| !it.layer.is_probe()), &[]);
        let mut background = Self(Vec::with_capacity(edges.len()));
        background.add_bands(&edges, &Vec::from_iter(stripes), Layers::default(), &rule_edges);
        background
    }

    pub(super) fn overlapping(&self, ports: Range<u32>) -> &[Band] {
        let first = self.0.partition_point(|band| band.ports.end <= ports.start);
        let end = self.0.partition_point(|band| band.ports.start < ports.end);
        self.0.get(first..end).unwrap_or_default()
    }

    /// An upper bound, because bands share sets.
    pub(super) fn size_bytes(&self, class_count: usize) -> usize {
        self.0.iter().map(|band| size_of::<Band>() + band.layers.count() * class_count / 8).sum()
    }

    fn add_bands(
        &mut self,
        edges: &[u32],
        stripes: &[&Stripe],
        mut layers: Layers,
        rule_edges: &[u32],
    ) {
        let &[start, .., end] = edges else { return };
        let partial = layers.add_spanning(stripes, start..end);
        if !partial.is_empty() {
            let middle = edges.len() / 2;
            for half in [edges.get(..=middle), edges.get(middle..)].into_iter().flatten() {
                self.add_bands(half, &partial, layers.clone(), rule_edges);
            }
            return;
        }

        yield_point();
        let has_probe = layers.probes().next().is_some();
        self.0.push(Band {
            ports: start..end,
            has_cause: layers.has_cause(),
            has_probe,
            denied_count: layers.get(Layer::Deny).map_or(0, |set| set.count_common(set)),
            rule_edge_count: rule_edges.partition_point(|edge| *edge <= start),
            layers,
        });
    }
}
