//! Custom records and split DNS domains in maps and deltas, for agents with the feature `names`.
//!
//! Every machine of a CVLAN gets the same rows. Access rules apply on the agent, which resolves only the nodes in its map.

use super::network_map::NodeView;
use super::{PART_BYTES, REMOVAL_BYTES, Session};
use crate::id::{NameId, Seq};
use cvlan_proto::{Message, v1};
use std::collections::{BTreeSet, VecDeque};

/// The unsent rows of a map or delta.
#[derive(Default)]
pub(super) struct NameParts {
    removed: VecDeque<NameId>,
    upserts: VecDeque<NameId>,
}

impl NameParts {
    pub(super) fn has_more(&self) -> bool {
        !self.removed.is_empty() || !self.upserts.is_empty()
    }

    /// Takes rows until the part, which has `bytes` so far, is full. Removals go first, because an upsert may reuse a name.
    pub(super) fn next_part(&mut self, view: &NodeView, bytes: &mut usize) -> Option<v1::Names> {
        let mut names = v1::Names::default();
        while *bytes < PART_BYTES {
            if let Some(id) = self.removed.pop_front() {
                *bytes += REMOVAL_BYTES;
                names.removed.push(id.text());
            } else if let Some(id) = self.upserts.pop_front() {
                let row = view.tenant.names.get(id).map(|entry| entry.to_row(&view.cvlan.record));
                *bytes += row.as_ref().map_or(0, |row| row.encoded_len() + 4);
                names.upserts.extend(row);
            } else {
                break;
            }
        }
        (names != v1::Names::default()).then_some(names)
    }
}

impl NodeView {
    /// The entries of the CVLAN that changed or were deleted after `from`.
    pub(super) fn names_after(&self, from: Seq) -> impl Iterator<Item = NameId> + '_ {
        let rows = self.tenant.names.changed_after(from);
        rows.filter(|(_, cvlan, _)| *cvlan == self.node.cvlan).map(|(_, _, id)| id)
    }

    /// Returns true if an agent with the feature `names` gets a different map than one without it, or may have stale rows.
    pub fn uses_names(&self) -> bool {
        let mut exits = self.tenant.dns_exits.iter().filter_map(|id| self.tenant.nodes.get(id));
        self.names_after(Seq(0)).next().is_some()
            || self.tenant.names.floor() > Seq(0)
            || exits.any(|exit| exit.cvlan == self.node.cvlan)
    }
}

impl Session {
    /// The rows of a delta after `from`, or of a full map.
    pub(super) fn name_parts(&self, view: &NodeView, from: Option<Seq>) -> NameParts {
        if !self.tracker.capabilities.names {
            return NameParts::default();
        }
        let changed: BTreeSet<NameId> = view.names_after(from.unwrap_or_default()).collect();
        let exists =
            |id: &NameId| view.tenant.names.get(*id).is_some_and(|it| it.cvlan == view.node.cvlan);
        let (upserts, removed) = changed.into_iter().partition(exists);
        NameParts { upserts, removed: if from.is_some() { removed } else { VecDeque::new() } }
    }
}

#[cfg(test)]
mod tests;
