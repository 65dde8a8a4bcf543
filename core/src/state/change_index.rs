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
pub enum ChangedResource {
    /// The CVLAN's own record.
    Network,
    /// A node of the CVLAN.
    Node(NodeId),
}

/// A resource and its last change.
pub type Row = (Seq, ChangedResource);

/// Sorts at or before every row.
pub const FIRST_ROW: Row = (Seq(0), ChangedResource::Network);

/// `last change → resource`, plus the tombstones of deleted nodes.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ChangeIndex {
    live: OrdSet<Row>,
    deleted: OrdSet<(Seq, NodeId)>,
    floor: Seq,
}

impl ChangeIndex {
    /// Records that a resource changed at `now`. `before` is its previous change, unless it is new.
    pub fn change(&mut self, before: Option<Seq>, now: Seq, resource: ChangedResource) {
        if let Some(before) = before {
            self.live.remove(&(before, resource));
        }
        self.live.insert((now, resource));
    }

    /// Records that the node, last changed at `before`, was deleted at `now`.
    pub fn remove(&mut self, before: Seq, now: Seq, node: NodeId) {
        self.live.remove(&(before, ChangedResource::Node(node)));
        self.deleted.insert((now, node));
        while self.deleted.len() > TOMBSTONES_MIN.max(2 * self.live.len()) {
            if let Some((seq, _)) = self.deleted.remove_min() {
                self.floor = seq;
            }
        }
    }

    /// A checkpoint below this cannot be brought forward by a delta.
    pub fn floor(&self) -> Seq {
        self.floor
    }

    /// Resources that changed after `seq`, oldest change first.
    pub fn changed_after(&self, seq: Seq) -> impl Iterator<Item = ChangedResource> + '_ {
        self.rows_from((after(seq), ChangedResource::Network)).map(|(_, resource)| resource)
    }

    /// Live rows from this row on, oldest first.
    pub fn rows_from(&self, row: Row) -> impl Iterator<Item = Row> + '_ {
        self.live.range(row..).copied()
    }

    /// The live nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.live.iter().filter_map(|(_, resource)| match resource {
            ChangedResource::Network => None,
            ChangedResource::Node(id) => Some(*id),
        })
    }

    /// A value that changes exactly when a node is added or removed.
    pub fn membership_version(&self) -> (usize, Seq) {
        (self.live.len(), self.deleted.get_max().map(|(seq, _)| *seq).unwrap_or_default())
    }

    /// Nodes deleted after `seq`, oldest first.
    pub fn deleted_after(&self, seq: Seq) -> impl Iterator<Item = NodeId> + '_ {
        rows_from(&self.deleted, (after(seq), NodeId::default())).map(|(_, node)| node)
    }

    /// Returns true if anything changed after `seq`.
    pub fn any_after(&self, seq: Seq) -> bool {
        self.last_change() > seq
    }

    /// The newest event that changed or deleted a resource.
    pub(crate) fn last_change(&self) -> Seq {
        let changed = self.live.get_max().map(|(seq, _)| *seq);
        changed.max(self.deleted.get_max().map(|(seq, _)| *seq)).unwrap_or_default()
    }

    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (Seq, NodeId)> + '_ {
        self.deleted.iter().copied()
    }

    /// Restores the floor and the tombstones from a snapshot.
    pub(crate) fn restore(&mut self, floor: Seq, deleted: impl IntoIterator<Item = (Seq, NodeId)>) {
        self.floor = floor;
        self.deleted = deleted.into_iter().collect();
    }
}

/// Like `range`, which allocates even if it is empty. Each stream asks for each change, and mostly finds nothing.
pub(super) fn rows_from<T: Copy + Ord>(rows: &OrdSet<T>, first: T) -> impl Iterator<Item = T> {
    let has_any = rows.get_max().is_some_and(|last| *last >= first);
    has_any.then(|| rows.range(first..)).into_iter().flatten().copied()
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
        s.change(None, Seq(1), ChangedResource::Node(node(1)));
        s.change(None, Seq(2), ChangedResource::Node(node(2)));
        s.change(Some(Seq(1)), Seq(3), ChangedResource::Node(node(1)));
        assert_eq!(
            s.changed_after(Seq(0)).collect::<Vec<_>>(),
            [ChangedResource::Node(node(2)), ChangedResource::Node(node(1))]
        );
        assert_eq!(s.changed_after(Seq(2)).collect::<Vec<_>>(), [ChangedResource::Node(node(1))]);
        let membership_version = s.membership_version();
        s.remove(Seq(3), Seq(4), node(1));
        assert_eq!((membership_version, s.membership_version()), ((2, Seq(0)), (1, Seq(4))));
        assert_eq!(
            (s.changed_after(Seq(2)).count(), s.deleted_after(Seq(3)).collect::<Vec<_>>()),
            (0, vec![node(1)])
        );
        assert!(!s.any_after(Seq(4)));
    }

    #[test]
    fn tombstones_are_bounded_and_the_floor_moves() {
        let mut s = ChangeIndex::default();
        for i in 0..3000u64 {
            s.change(None, Seq(2 * i + 1), ChangedResource::Node(node(i.into())));
            s.remove(Seq(2 * i + 1), Seq(2 * i + 2), node(i.into()));
        }
        assert_eq!(s.deleted_after(Seq(0)).count(), TOMBSTONES_MIN);
        assert_eq!(s.floor(), Seq(2 * (3000 - TOMBSTONES_MIN as u64)));
    }
}
