//! The slow part of an update, which all streams of a CVLAN share: classifying its machines under the rules.
//!
//! A poll does this work itself if it has to. A listener can run it earlier, on a thread that may block.

use super::history::Version;
use super::network_map::{NodeView, node_view};
use super::{MapTracker, Session, SharedPeers, View};
use crate::id::{Epoch, NodeId, Seq};
use crate::policy::visibility::{PeerVisibility, Viewer};
use std::sync::Arc;

/// With at most this many machines and rules together, the work takes a few milliseconds.
const QUICK_SIZE_MAX: usize = 1_024;

/// The peer visibility that a session is about to need.
pub struct Preparation {
    epoch: Epoch,
    current: NodeView,
    viewer: Viewer,
    previous: Option<Arc<PeerVisibility>>,
    past: Option<Version>,
}

impl Session {
    /// Returns true if the next poll may be slow. One that ends the stream never is.
    pub fn needs_turn(&self, view: View<'_>) -> bool {
        let Some(sent) = self.sent.filter(|_| self.is_stale) else { return false };
        node_view(view.state, self.node)
            .is_ok_and(|it| !self.tracker.is_quick(&it, sent, view.epoch))
    }

    /// Returns the slow work that the next poll would do, if there is any. It does not wait for that work.
    pub fn preparation(&self, view: View<'_>, shared: &SharedPeers) -> Option<Preparation> {
        let sent = self.sent.filter(|_| self.transfer.is_none())?;
        self.tracker.preparation(self.node, sent.seq, view, shared)
    }
}

impl MapTracker {
    /// Returns the slow work that the node's next update after the event `sent` would do, if there is any.
    pub fn preparation(
        &self,
        node: NodeId,
        sent: Seq,
        view: View<'_>,
        shared: &SharedPeers,
    ) -> Option<Preparation> {
        let previous = self.visibility.as_ref();
        if previous.is_some_and(|it| it.size() <= QUICK_SIZE_MAX) {
            return None;
        }

        let current = node_view(view.state, node).ok().filter(|it| !it.is_cut_off())?;
        let rules = current
            .rules()
            .filter(|it| it.rules.len() + current.cvlan.names.len() > QUICK_SIZE_MAX)?;
        let viewer = self.viewer();
        // A resumed stream compares with the rules and routes that the agent had.
        let has_missed = previous.is_none() && (rules.revision > sent || current.is_rerouted(sent));
        let past = has_missed.then(|| shared.history.at(current.node.tenant, sent)).flatten();

        let inputs = current.inputs(view.epoch, viewer)?;
        let past_inputs = past.as_ref().and_then(|version| inputs.under(version));
        let is_cached =
            [inputs].into_iter().chain(past_inputs).all(|it| shared.visibilities.has(it));
        let previous = previous.cloned();
        (!is_cached).then(|| Preparation { epoch: view.epoch, current, viewer, previous, past })
    }
}

impl Preparation {
    /// Leaves its result in `shared`. It blocks for a time in proportion to the machines and the rules.
    pub fn run(self, shared: &SharedPeers) {
        let Self { epoch, current, viewer, previous, past } = self;
        current.share_visibility(epoch, &shared.visibilities, viewer);

        let inputs = current.inputs(epoch, viewer).zip(past.as_ref());
        let past = inputs.and_then(|(inputs, version)| inputs.under(version));
        let past = past.map(|inputs| shared.visibilities.get(inputs));
        match (current.cached_visibility(), previous.or(past)) {
            (Some(current), Some(previous)) => current.prepare_difference(&previous),
            (Some(current), None) => current.prepare_peer_sets(),
            (None, _) => {}
        }
    }
}
