//! Decides whether a delta that holds only a checkpoint can wait for the next heartbeat.
//!
//! Access rules hide most changes of a large CVLAN from most of its machines. Each such delta would cost the controller a write
//! and a read, and the agent a sync of its disk.

use super::{SharedPeers, Transfer};
use crate::id::Seq;
use cvlan_proto::v1;

/// In a CVLAN of at most this many nodes, an agent's checkpoint follows every change.
const PROMPT_NODES_MAX: usize = 256;

/// What a session has deferred.
#[derive(Default)]
pub(super) struct Deferral {
    /// False for a poll, which ends with its first delta.
    is_enabled: bool,
    /// The agent's checkpoint, while a later one is deferred.
    since: Option<Seq>,
}

impl Deferral {
    pub(super) fn new(hello: &v1::Hello) -> Self {
        // Only streams send the agent's version.
        Self { is_enabled: !hello.agent_version.is_empty(), since: None }
    }

    /// Returns true if this update after the event `from` is not sent. Otherwise the caller has to send it.
    pub(super) fn defers(&mut self, transfer: &Transfer, from: Seq, shared: &SharedPeers) -> bool {
        let view = &transfer.node;
        let since = self.since.unwrap_or(from);
        // After a failover, an agent needs a full map unless the controller remembers its rules. None remembers earlier routes.
        let can_resume = || {
            !view.is_rerouted(from)
                && (view.rules_revision() <= since
                    || shared.past_rules.lock().is_recent(view.node.tenant, since))
        };

        let is_deferred = self.is_enabled
            && transfer.is_empty()
            && view.cvlan.names.len() > PROMPT_NODES_MAX
            && can_resume();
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
            && !names.has_more()
            && upserts.is_empty()
            && removed.is_empty()
            && relabelled.is_empty()
            && sink.is_none()
    }
}

#[cfg(test)]
mod tests;
