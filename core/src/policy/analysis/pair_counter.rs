//! Counts the pairs of endpoints between sets of classes. A node does not pair with itself, nor with its subnets.

use crate::id::NodeId;
use crate::policy::analysis::class_set::{ClassSet, SparseSet};
use crate::policy::classes::Class;
use foldhash::HashMap;

pub(super) struct PairCounter<'c> {
    classes: &'c [Class],
    /// For each binary digit, the classes whose size has it.
    size_digits: Vec<ClassSet>,
    /// The destination classes that have a node, each with the number of its members at that node.
    by_node: HashMap<NodeId, Vec<(usize, u64)>>,
}

impl<'c> PairCounter<'c> {
    pub(super) fn new(classes: &'c [Class]) -> Self {
        let sizes = || classes.iter().map(|class| class.members.len());
        let size_digits = (0..=sizes().max().unwrap_or(1).ilog2()).map(|digit| {
            let with_digit = sizes().enumerate().filter(|(_, size)| (size >> digit) & 1 == 1);
            ClassSet::of(classes.len(), with_digit.map(|(at, _)| at))
        });

        let mut by_node: HashMap<NodeId, Vec<(usize, u64)>> = HashMap::default();
        for (at, class) in classes.iter().enumerate().filter(|(_, class)| class.has_role(false)) {
            members_by_node(class)
                .for_each(|(node, count)| by_node.entry(node).or_default().push((at, count)));
        }
        Self { classes, size_digits: size_digits.collect(), by_node }
    }

    pub(super) fn count_row(&self, source: usize, destinations: &ClassSet) -> u64 {
        let size = self.size(|set| destinations.count_common(set));
        self.count(source, size, |class| destinations.contains(class))
    }

    pub(super) fn count_between(&self, sources: &[usize], destinations: &SparseSet) -> u64 {
        let size = self.size(|set| destinations.count_common(set));
        sources.iter().map(|from| self.count(*from, size, |to| destinations.contains(to))).sum()
    }

    /// The number of endpoints in a set of classes.
    fn size(&self, count_common: impl Fn(&ClassSet) -> u64) -> u64 {
        self.size_digits.iter().enumerate().map(|(digit, set)| count_common(set) << digit).sum()
    }

    fn count(&self, source: usize, size: u64, is_destination: impl Fn(usize) -> bool) -> u64 {
        let pairs = |(node, count): (NodeId, u64)| {
            let at_node = self.by_node.get(&node).into_iter().flatten();
            let own: u64 = at_node.filter(|(at, _)| is_destination(*at)).map(|it| it.1).sum();
            count * (size - own)
        };
        self.classes.get(source).into_iter().flat_map(members_by_node).map(pairs).sum()
    }
}

fn members_by_node(class: &Class) -> impl Iterator<Item = (NodeId, u64)> {
    let runs = class.members.chunk_by(|one, other| one.node == other.node);
    runs.filter_map(|run| Some((run.first()?.node, run.len() as u64)))
}
