//! The delta index of one scope. It finds what changed after a checkpoint, at a cost proportional
//! to the changes.
//!
//! There is one row per resource, and a newer change replaces it. A tombstone carries only the id.
//! Beyond max([`TOMBSTONES_MIN`], 2 × live rows) tombstones, the oldest are evicted and the floor
//! rises. An agent below the floor gets the full network map. Eviction is by count, never by time,
//! so that every replica agrees.

use crate::id::{NodeId, Seq};
use imbl::OrdSet;

/// Number of tombstones that are always kept.
pub const TOMBSTONES_MIN: usize = 1024;

/// The resource that a row refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Thing {
    /// The CVLAN's own record.
    Network,
    /// A node of the CVLAN.
    Node(NodeId),
}

/// A resource and its last change.
pub type Row = (Seq, Thing);

/// Sorts at or before every row.
pub const FIRST_ROW: Row = (Seq(0), Thing::Network);

/// `last change → resource`, plus the tombstones of deleted nodes.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ChangeIndex {
    live: OrdSet<Row>,
    gone: OrdSet<(Seq, NodeId)>,
    floor: Seq,
}

impl ChangeIndex {
    /// Records that a resource changed at `now`. `before` is its previous change, unless it is new.
    pub fn change(&mut self, before: Option<Seq>, now: Seq, thing: Thing) {
        if let Some(before) = before {
            self.live.remove(&(before, thing));
        }
        self.live.insert((now, thing));
    }

    /// Records that the node, last changed at `before`, was deleted at `now`.
    pub fn remove(&mut self, before: Seq, now: Seq, node: NodeId) {
        self.live.remove(&(before, Thing::Node(node)));
        self.gone.insert((now, node));
        while self.gone.len() > TOMBSTONES_MIN.max(2 * self.live.len()) {
            if let Some((seq, _)) = self.gone.remove_min() {
                self.floor = seq;
            }
        }
    }

    /// A checkpoint below this cannot be brought forward by a delta.
    pub fn floor(&self) -> Seq {
        self.floor
    }

    /// Resources that changed after `seq`, oldest change first.
    pub fn changed_after(&self, seq: Seq) -> impl Iterator<Item = Thing> + '_ {
        self.rows_from((after(seq), Thing::Network)).map(|(_, thing)| thing)
    }

    /// Live rows from this row on, oldest first.
    pub fn rows_from(&self, row: Row) -> impl Iterator<Item = Row> + '_ {
        self.live.range(row..).copied()
    }

    /// The live nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.live.iter().filter_map(|(_, thing)| match thing {
            Thing::Network => None,
            Thing::Node(id) => Some(*id),
        })
    }

    /// A value that changes exactly when a node is added or removed.
    pub fn members(&self) -> (usize, Seq) {
        (self.live.len(), self.gone.get_max().map(|(seq, _)| *seq).unwrap_or_default())
    }

    /// Nodes deleted after `seq`, oldest first.
    pub fn gone_after(&self, seq: Seq) -> impl Iterator<Item = NodeId> + '_ {
        self.gone.range((after(seq), NodeId::default())..).map(|(_, node)| *node)
    }

    /// Returns true if anything changed after `seq`.
    pub fn any_after(&self, seq: Seq) -> bool {
        self.changed_after(seq).next().is_some() || self.gone_after(seq).next().is_some()
    }

    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (Seq, NodeId)> + '_ {
        self.gone.iter().copied()
    }

    /// Restores the floor and the tombstones from a snapshot.
    pub(crate) fn restore(&mut self, floor: Seq, gone: impl IntoIterator<Item = (Seq, NodeId)>) {
        self.floor = floor;
        self.gone = gone.into_iter().collect();
    }
}

fn after(seq: Seq) -> Seq {
    Seq(seq.0.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn node(n: u128) -> NodeId {
        NodeId(Uuid::from_u128(n))
    }

    #[test]
    fn a_newer_change_replaces_the_row() {
        let mut s = ChangeIndex::default();
        s.change(None, Seq(1), Thing::Node(node(1)));
        s.change(None, Seq(2), Thing::Node(node(2)));
        s.change(Some(Seq(1)), Seq(3), Thing::Node(node(1)));
        assert_eq!(
            s.changed_after(Seq(0)).collect::<Vec<_>>(),
            [Thing::Node(node(2)), Thing::Node(node(1))]
        );
        assert_eq!(s.changed_after(Seq(2)).collect::<Vec<_>>(), [Thing::Node(node(1))]);
        let members = s.members();
        s.remove(Seq(3), Seq(4), node(1));
        assert_eq!((members, s.members()), ((2, Seq(0)), (1, Seq(4))));
        assert_eq!(
            (s.changed_after(Seq(2)).count(), s.gone_after(Seq(3)).collect::<Vec<_>>()),
            (0, vec![node(1)])
        );
        assert!(!s.any_after(Seq(4)));
    }

    #[test]
    fn tombstones_are_bounded_and_the_floor_moves() {
        let mut s = ChangeIndex::default();
        for i in 0..3000u64 {
            s.change(None, Seq(2 * i + 1), Thing::Node(node(i.into())));
            s.remove(Seq(2 * i + 1), Seq(2 * i + 2), node(i.into()));
        }
        assert_eq!(s.gone_after(Seq(0)).count(), TOMBSTONES_MIN);
        assert_eq!(s.floor(), Seq(2 * (3000 - TOMBSTONES_MIN as u64)));
    }
}
