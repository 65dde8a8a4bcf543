//! Prepares a map or delta, with the fields of the machine's own entry that depend on its agent's features.

use super::names::NameParts;
use super::own_parts::OwnParts;
use super::tracker::MapUpdate;
use super::{Session, Transfer};
use crate::event::timestamp;
use crate::id::{Checkpoint, Seq};
use crate::state::change_index::FIRST_ROW;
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
            peer_set: None,
            sink: None,
        }
    }

    /// Adds the feature-dependent fields to the machine's own description.
    fn own(&self, current: &NodeView, own: v1::Self_) -> v1::Self_ {
        let networks_inbound =
            self.tracker.capabilities.inbound.then(|| current.networks_inbound()).flatten();
        let access = self
            .tracker
            .capabilities
            .policy
            .then(|| current.access(self.tracker.capabilities.subnets))
            .flatten();
        let key_expires_ms = current.node.details.authorization().key_expires_ms;
        let key_expires_at =
            key_expires_ms.filter(|_| self.tracker.capabilities.login).map(timestamp);
        v1::Self_ { networks_inbound, access, key_expires_at, ..own }
    }

    /// Prepares the frames of an update after the event `from`.
    pub(super) fn transfer_of(
        &self,
        update: MapUpdate,
        node: NodeView,
        from: Seq,
        to: Checkpoint,
    ) -> Transfer {
        match update {
            MapUpdate::CutOff => self.map_without_peers(node, to),
            MapUpdate::Full => {
                let names = self.name_parts(&node, None);
                Transfer { names, rest: Some(FIRST_ROW), ..self.map_without_peers(node, to) }
            }
            MapUpdate::Delta { changes, relabelled } => {
                let names = self.name_parts(&node, Some(from));
                Transfer {
                    names,
                    relabelled: relabelled.into(),
                    ..self.new_transfer(node, to, changes)
                }
            }
        }
    }

    fn map_without_peers(&self, node: NodeView, to: Checkpoint) -> Transfer {
        let self_entry = Some(node.self_entry(self.tracker.capabilities.gateways));
        let changes = Changes { self_entry, ..Changes::default() };
        Transfer { full: true, ..self.new_transfer(node, to, changes) }
    }
}
