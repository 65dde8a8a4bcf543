//! Starts a map or delta: the tracker's update of the peers, the machine's own entry, the names and the sink.

use super::names::NameParts;
use super::network_map::NodeView;
use super::own_entry::{Earlier, OwnUpdate};
use super::own_parts::OwnParts;
use super::tracker::MapUpdate;
use super::{Session, SharedPeers, Transfer, View};
use crate::id::{Checkpoint, Seq};
use crate::state::change_index::FIRST_ROW;
use std::collections::VecDeque;

impl Transfer {
    /// A delta without changes.
    pub(super) fn new(node: NodeView, to: Checkpoint) -> Self {
        Self {
            node,
            to,
            full: false,
            own: OwnParts::default(),
            own_delta: None,
            names: NameParts::default(),
            upserts: VecDeque::new(),
            rest: None,
            removed: VecDeque::new(),
            relabelled: VecDeque::new(),
            peer_set: None,
            sink: None,
        }
    }
}

impl Session {
    /// Returns `None` if the agent is up to date.
    pub(super) fn begin(
        &mut self,
        current: NodeView,
        sent: Checkpoint,
        view: View<'_>,
        shared: &SharedPeers,
    ) -> Option<Box<Transfer>> {
        if sent.epoch == view.epoch && sent.seq > view.seq {
            return None; // This cluster member is behind the agent: wait, never go back.
        }
        if std::mem::replace(&mut self.was_cut_off, current.is_cut_off()) && !current.is_cut_off() {
            // The relay has been refusing the agent, which would otherwise wait for its next retry.
            self.force_relay_reconnect(self.relay_repeats ^ 1);
        }

        let visibility = self.tracker.visibility.clone();
        let earlier =
            Earlier { checkpoint: sent, visibility, viewer: self.tracker.viewer(), shared };
        let update = self.tracker.next_update(&current, sent, view.epoch, shared);
        let cvlan = self.cvlan.get_or_insert_with(|| shared.cvlans.lock().get(current.node.cvlan));
        let own = self.own.update(&current, update.as_ref(), cvlan, earlier);
        let is_due = update.is_some() || own.is_some();

        let to = Checkpoint { epoch: view.epoch, seq: view.seq };
        let mut transfer = Box::new(Transfer::new(current, to));
        if let Some(update) = update {
            self.add_update(&mut transfer, update, sent.seq);
        }
        match own {
            Some(OwnUpdate::Whole(own)) => transfer.own = OwnParts::new(own),
            Some(OwnUpdate::Delta(delta)) => transfer.own_delta = Some(Box::new(delta)),
            None => {}
        }
        let has_sink = self.sink.update(&mut transfer, is_due, self.is_poll);
        (is_due || has_sink).then_some(transfer)
    }

    fn add_update(&self, transfer: &mut Transfer, update: MapUpdate, from: Seq) {
        match update {
            MapUpdate::CutOff => transfer.full = true,
            MapUpdate::Full => {
                transfer.full = true;
                transfer.names = self.name_parts(&transfer.node, None);
                transfer.rest = Some(FIRST_ROW);
            }
            MapUpdate::Delta { changes, relabelled } => {
                transfer.names = self.name_parts(&transfer.node, Some(from));
                transfer.upserts = changes.upserts.into();
                transfer.removed = changes.removed.into();
                transfer.relabelled = relabelled.into();
            }
        }
    }
}
