//! Sends the removal of revoked nodes ahead of an update that has to wait.
//!
//! Such a delta repeats the agent's checkpoint, which agents of every version accept. It needs no peer visibility, because every
//! machine of the CVLAN gets every revocation. The next ordinary delta covers the same events again, so a node that is enabled
//! in between returns.

use super::dns_only::is_dns_only;
use super::network_map::{NodeView, node_view};
use super::{PART_BYTES, REMOVAL_BYTES, Session, View};
use crate::id::{NodeId, Seq};
use crate::state::change_index::ChangedResource;
use crate::state::{CvlanState, Status, TenantState};
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use std::collections::BTreeSet;

/// Maximum number of nodes in one such delta. The ordinary delta removes the others.
const REVOKED_MAX: usize = PART_BYTES / REMOVAL_BYTES;

/// The nodes that were deleted, or have changed and are not active, after the event `from`.
pub fn revoked_after<'a>(
    tenant: &'a TenantState,
    cvlan: &'a CvlanState,
    from: Seq,
) -> impl Iterator<Item = NodeId> + 'a {
    let changed = cvlan.scope.changed_after(from).filter_map(|resource| match resource {
        ChangedResource::Node(id) => Some(id),
        ChangedResource::Network => None,
    });
    // A restored node keeps its tombstone.
    let candidates = changed.chain(cvlan.scope.deleted_after(from));
    candidates.filter(|id| tenant.nodes.get(id).is_none_or(|node| node.status != Status::Active))
}

impl Session {
    /// Returns a delta that only removes the peers which were revoked since the last frame.
    pub fn revocations(&mut self, view: View<'_>) -> Option<SyncFrame> {
        // A poll would end with this delta, and the next would get it again. An upgraded agent would take it for its resync.
        if self.transfer.is_some() || self.is_poll || self.tracker.has_legacy_peers {
            return None;
        }
        let sent = self.sent.filter(|sent| sent.epoch == view.epoch)?;
        let current = node_view(view.state, self.node).ok().filter(|it| !it.is_cut_off())?;

        let from = std::mem::replace(&mut self.revoked_through, view.seq).max(sent.seq);
        let revoked = revoked_after(&current.tenant, &current.cvlan, from);
        let revoked = revoked.filter(|id| self.can_remove_alone(&current, *id));
        let revoked: BTreeSet<NodeId> = revoked.take(REVOKED_MAX).collect();
        if revoked.is_empty() {
            return None;
        }

        self.deferral.clear();
        let delta = v1::Delta {
            checkpoint: sent.to_string(),
            removed: revoked.iter().map(ToString::to_string).collect(),
            revoked_through: Some(view.seq.0),
            ..v1::Delta::default()
        };
        Some(SyncFrame { frame: Some(Frame::Delta(delta)) })
    }

    /// Returns false if the agent needs something in the node's place: the sink for a router, or a device's DNS-only session.
    fn can_remove_alone(&self, current: &NodeView, id: NodeId) -> bool {
        let is_router = || current.tenant.routes_via(id).next().is_some();
        let keeps_session = || current.tenant.nodes.get(&id).is_some_and(|node| is_dns_only(node));
        !(self.sink.is_needed() && is_router() || current.is_gateway() && keeps_session())
    }
}
