//! Prepares a map or delta, with the fields of the machine's own entry that depend on its agent's features.

use super::names::NameParts;
use super::own_parts::OwnParts;
use super::{Session, Transfer};
use crate::event::timestamp;
use crate::id::Checkpoint;
use crate::sync::network_map::{Changes, NodeView};
use cvlan_proto::v1;
use std::collections::VecDeque;

impl Session {
    /// Builds a delta from these changes.
    pub(super) fn new_transfer(
        &self,
        node: NodeView,
        to: Checkpoint,
        changes: Changes,
    ) -> Transfer {
        let Changes { self_entry: own, upserts, removed } = changes;
        let own = OwnParts::new(own.map(|own| self.own(&node, own)));
        Transfer {
            node,
            to,
            full: false,
            own,
            names: NameParts::default(),
            upserts: upserts.into(),
            rest: None,
            removed: removed.into(),
            relabelled: VecDeque::new(),
            blocks: None,
            sink: None,
        }
    }

    /// Adds the feature-dependent fields to the machine's own description.
    fn own(&self, current: &NodeView, own: v1::Self_) -> v1::Self_ {
        let networks_inbound = self.inbound.then(|| current.networks_inbound()).flatten();
        let access = self.policy.then(|| current.access(self.subnets)).flatten();
        let key_expires_ms = current.node.details.authorization().key_expires_ms;
        let key_expires_at = key_expires_ms.filter(|_| self.login).map(timestamp);
        v1::Self_ { networks_inbound, access, key_expires_at, ..own }
    }

    /// A node that is cut off gets a full map without peers, and only when its own entry changes.
    pub(super) fn begin_cut_off(
        &mut self,
        current: NodeView,
        sent: Checkpoint,
        to: Checkpoint,
    ) -> Option<Transfer> {
        (self.rules, self.visibility, self.owners) = (None, None, None);
        let is_current = current.can_delta(to.epoch, sent) && !current.has_changed(sent.seq);
        if !std::mem::take(&mut self.needs_map) && is_current {
            return None;
        }
        let changes =
            Changes { self_entry: Some(current.self_entry(self.gateways)), ..Changes::default() };
        Some(Transfer { full: true, ..self.new_transfer(current, to, changes) })
    }
}
