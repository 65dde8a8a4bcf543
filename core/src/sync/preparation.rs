//! The slow part of an update, which all streams of a CVLAN share: classifying its machines under the rules.
//!
//! A poll does this work itself if it has to. A listener can run it earlier, on a thread that may block.

use super::network_map::{NodeView, node_view};
use super::{MapTracker, Session, SharedPeers, View};
use crate::id::{Epoch, NodeId, Seq};
use crate::policy::rule::Policy;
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
    past_rules: Option<Arc<Policy>>,
}

impl Session {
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
        // A resumed stream compares with the rules that the agent had.
        let has_missed_rules = previous.is_none() && rules.revision > sent;
        let past_rules = has_missed_rules
            .then(|| shared.past_rules.lock().at(current.node.tenant, sent))
            .flatten();

        let scope = (&*current.tenant, &*current.cvlan);
        let is_cached = [rules]
            .into_iter()
            .chain(&past_rules)
            .all(|rules| shared.visibilities.has(view.epoch, scope, rules, viewer));
        (!is_cached).then(|| Preparation {
            epoch: view.epoch,
            current,
            viewer,
            previous: previous.cloned(),
            past_rules,
        })
    }
}

impl Preparation {
    /// Leaves its result in `shared`. It blocks for a time in proportion to the machines and the rules.
    pub fn run(self, shared: &SharedPeers) {
        let Self { epoch, current, viewer, previous, past_rules } = self;
        current.share_visibility(epoch, &shared.visibilities, viewer);

        let scope = (&*current.tenant, &*current.cvlan);
        let past = past_rules.map(|rules| shared.visibilities.get(epoch, scope, &rules, viewer));
        match (current.cached_visibility(), previous.or(past)) {
            (Some(current), Some(previous)) => current.prepare_difference(&previous),
            (Some(current), None) => current.prepare_peer_sets(),
            (None, _) => {}
        }
    }
}
