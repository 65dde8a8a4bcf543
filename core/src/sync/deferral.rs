//! Decides whether a delta that holds only a checkpoint can wait for the next heartbeat.
//!
//! Access rules hide most changes of a large CVLAN from most of its machines. Each such delta would cost the controller a write
//! and a read, and the agent a sync of its disk.

use super::{SharedPeers, Transfer};
use crate::id::Seq;

/// In a CVLAN of at most this many nodes, an agent's checkpoint follows every change.
const PROMPT_NODES_MAX: usize = 256;

/// What a session has deferred.
#[derive(Default)]
pub(super) struct Deferral {
    /// The agent's checkpoint, while a later one is deferred.
    since: Option<Seq>,
}

impl Deferral {
    /// Returns true if this update after the event `from` is not sent. Otherwise the caller has to send it.
    pub(super) fn defers(&mut self, transfer: &Transfer, from: Seq, shared: &SharedPeers) -> bool {
        let view = &transfer.node;
        let since = self.since.unwrap_or(from);
        // After a failover, an agent needs a full map unless the controller remembers its rules and routes.
        let can_resume = || {
            view.rules_revision() <= since && !view.is_rerouted(since)
                || shared.history.is_recent(view.node.tenant, since)
        };

        let is_deferred =
            transfer.is_empty() && view.cvlan.names.len() > PROMPT_NODES_MAX && can_resume();
        self.since = is_deferred.then_some(since);
        is_deferred
    }

    /// Records that the agent was sent the session's checkpoint.
    pub(super) fn clear(&mut self) {
        self.since = None;
    }
}

impl Transfer {
    fn is_empty(&self) -> bool {
        let Self {
            node: _,
            to: _,
            full,
            own,
            own_delta,
            names,
            upserts,
            rest: _,
            removed,
            relabelled,
            peer_set: _,
            sink,
        } = self;
        !full
            && own.head.is_none()
            && own_delta.is_none()
            && !names.has_more()
            && upserts.is_empty()
            && removed.is_empty()
            && relabelled.is_empty()
            && sink.is_none()
    }
}

#[cfg(test)]
mod tests;
