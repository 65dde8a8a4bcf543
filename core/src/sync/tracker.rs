//! Decides what a client needs to get from its checkpoint to the current state, without any framing.
//!
//! If a tenant has custom access rules, the tracker keeps the visibility by which it selected peers, so it can compute a delta
//! when rules or routes change. A client that connects after such a change gets a delta if the controller still knows the
//! earlier ones.

use super::capabilities::Capabilities;
use super::network_map::{Changes, NodeView};
use super::shared_peers::SharedPeers;
use crate::id::{Checkpoint, Epoch, Seq, UserId};
use crate::node::Node;
use crate::policy::visibility::{Key, PeerChanges, PeerVisibility, Viewer};
use cvlan_base::sync::agent_feature::{LEARNS, LEARNS_VOUCH};
use cvlan_proto::v1;
use std::mem::{replace, take};
use std::sync::Arc;

/// A delta with fewer new peers is never replaced by a full map.
const LARGE_DELTA_PEERS: usize = 128;
/// An update for at most this many changed nodes, and as many names, takes microseconds.
const QUICK_CHANGES_MAX: usize = 32;

/// What to send to a client.
#[expect(clippy::large_enum_variant, reason = "returned once a change, never stored")]
#[derive(Debug, PartialEq)]
pub enum MapUpdate {
    /// A full map with only the node's own entry; see [`NodeView::is_cut_off`].
    CutOff,
    /// A full map with all visible peers.
    Full,
    Delta {
        changes: Changes,
        /// Peers whose only change is their labels. Empty without [`Capabilities::labels`].
        relabelled: Vec<Arc<Node>>,
    },
}

/// The map of one connection. The caller delivers each update before it asks for the next.
pub struct MapTracker {
    pub(super) capabilities: Capabilities,
    /// The agent has no map, or none that a delta can start from.
    needs_map: bool,
    /// The agent holds data received by an older version of itself; see [`LEARNS`].
    pub(super) has_legacy_peers: bool,
    /// The stream is new. A controller of an earlier version may have sent the agent's rules, and
    /// ignored standby subnet routers.
    is_resumed: bool,
    /// The peer visibility at the client's checkpoint. `None` before the first update, and while the tenant has the default
    /// rules.
    pub(super) visibility: Option<Arc<PeerVisibility>>,
    /// Identifies `visibility`, so that most updates need not ask the shared cache.
    visibility_key: Option<Key>,
    /// The visibility that a resumed stream was compared with. Holding it keeps it in the cache for the agents that resume next.
    pub(super) past: Option<Arc<PeerVisibility>>,
    /// The owners of the rules that this tracker last sent. `None` before that, because an earlier controller may have
    /// sent the agent's rules without their owners.
    owners: Option<Vec<UserId>>,
    /// The client is an agent. Its rules name labels, so they do not depend on its peers.
    is_agent: bool,
    /// This tracker has sent the client's rules. An earlier controller may have compiled them differently.
    has_sent_rules: bool,
}

impl MapTracker {
    /// Starts with a client that has no map.
    pub fn new(capabilities: Capabilities) -> Self {
        Self {
            capabilities,
            needs_map: true,
            has_legacy_peers: false,
            is_resumed: false,
            visibility: None,
            visibility_key: None,
            past: None,
            owners: None,
            is_agent: false,
            has_sent_rules: false,
        }
    }

    pub(super) fn of_hello(hello: &v1::Hello) -> Self {
        Self {
            needs_map: hello.checkpoint.is_empty()
                || hello.features.iter().any(|name| name == LEARNS_VOUCH),
            has_legacy_peers: hello.features.iter().any(|name| name == LEARNS),
            // A poll sends no version. If it counted as resumed, every poll would return immediately.
            is_resumed: !hello.agent_version.is_empty(),
            is_agent: true,
            ..Self::new(Capabilities::of_features(&hello.features))
        }
    }

    /// Returns the update from `sent` to `current`, which must not be older. Afterwards `current` has the shared peer
    /// visibility, so reading its peers is cheap.
    pub fn next_update(
        &mut self,
        current: &NodeView,
        sent: Checkpoint,
        epoch: Epoch,
        shared: &SharedPeers,
    ) -> Option<MapUpdate> {
        if current.is_cut_off() {
            return self.cut_off(current, sent, epoch);
        }

        let rules = current.rules();
        // All other data is sent to every agent version.
        self.needs_map |= take(&mut self.has_legacy_peers)
            && (current.has_routers() || rules.is_some() || current.uses_names());
        self.needs_map |= self.has_missed_names(current, sent.seq);
        let is_full = take(&mut self.needs_map) || !current.can_delta(epoch, sent);
        let is_rerouted = current.is_rerouted(sent.seq)
            || take(&mut self.is_resumed) && current.has_standby_denies();
        let is_changed = is_full || is_rerouted || self.has_changed(current, sent.seq);
        if let Some(visibility) = self.visibility.as_ref().filter(|_| !is_changed) {
            current.reuse_visibility(visibility);
            return None;
        }
        let previous = self.replace_visibility(current, epoch, shared);
        if !is_changed {
            return None;
        }
        if is_full {
            return Some(self.full_map(current));
        }

        let peers_follow_routes = is_rerouted
            && rules.is_some_and(|rules| !self.capabilities.policy || rules.matches_addresses());
        let mut difference = PeerChanges::default();
        if peers_follow_routes || current.rules_revision() > sent.seq {
            if previous.is_none() {
                self.past = shared.past_visibility(current, sent, self.viewer());
            }
            let Some(base) = previous.as_ref().or(self.past.as_ref()) else {
                return Some(self.full_map(current));
            };
            difference = current.visibility_changes(base);
        }
        if self.is_agent && is_mostly_new(current, &difference) {
            return Some(self.full_map(current));
        }
        Some(self.delta(current, sent.seq, previous.as_deref(), difference, is_rerouted))
    }

    /// Returns true if neither rules, routes nor the visibility have changed, and only few peers.
    pub fn is_quick(&self, current: &NodeView, sent: Checkpoint, epoch: Epoch) -> bool {
        let scope = &current.cvlan.scope;
        let changes = || scope.changed_after(sent.seq).map(drop);
        let deletions = || scope.deleted_after(sent.seq).map(drop);
        current.is_cut_off()
            || !self.needs_map
                && !self.has_legacy_peers
                && current.can_delta(epoch, sent)
                && current.cvlan.routes_revision <= sent.seq
                && self.visibility_key == self.key_of(current, epoch)
                && changes().chain(deletions()).nth(QUICK_CHANGES_MAX).is_none()
                && current.names_after(sent.seq).nth(QUICK_CHANGES_MAX).is_none()
    }

    fn key_of(&self, current: &NodeView, epoch: Epoch) -> Option<Key> {
        current.inputs(epoch, self.viewer()).map(|inputs| inputs.key())
    }

    /// Takes the visibility of `current`, and returns the previous one.
    fn replace_visibility(
        &mut self,
        current: &NodeView,
        epoch: Epoch,
        shared: &SharedPeers,
    ) -> Option<Arc<PeerVisibility>> {
        let key = self.key_of(current, epoch);
        let is_same = replace(&mut self.visibility_key, key) == key;
        match self.visibility.as_ref().filter(|_| is_same) {
            Some(visibility) => current.reuse_visibility(visibility),
            None => current.share_visibility(epoch, &shared.visibilities, self.viewer()),
        }
        replace(&mut self.visibility, current.cached_visibility())
    }

    fn full_map(&mut self, current: &NodeView) -> MapUpdate {
        self.owners = Some(current.compared_owners().unwrap_or_default());
        self.has_sent_rules = true;
        MapUpdate::Full
    }

    /// `previous` is the visibility at `from`, and `difference` has the peers that other rules or routes reveal and hide.
    fn delta(
        &mut self,
        current: &NodeView,
        from: Seq,
        previous: Option<&PeerVisibility>,
        difference: PeerChanges,
        is_rerouted: bool,
    ) -> MapUpdate {
        let mut changes = current.node_changes(from, self.capabilities.gateways);
        if let Some(previous) = previous.filter(|_| self.is_agent) {
            current.omit_hidden_peers(previous, &mut changes);
        }
        current.add_visibility_changes(difference, from, &mut changes);

        let comparable = previous.filter(|_| self.is_agent && self.has_sent_rules && !is_rerouted);
        let has_other_rules = current.rules_revision() > from
            && !comparable.is_some_and(|it| current.has_same_rules(it));
        let has_other_owners = self.update_owners(current, &changes);
        if has_other_rules || has_other_owners || is_rerouted && self.capabilities.policy {
            changes.self_entry = Some(current.self_entry(self.capabilities.gateways));
            self.has_sent_rules = true;
        }

        let previous = previous.filter(|_| self.capabilities.labels);
        let relabelled =
            previous.map(|previous| current.take_relabelled(previous, from, &mut changes));
        MapUpdate::Delta { changes, relabelled: relabelled.unwrap_or_default() }
    }

    /// A node that is cut off gets a map only when its own entry changes.
    fn cut_off(&mut self, current: &NodeView, sent: Checkpoint, epoch: Epoch) -> Option<MapUpdate> {
        self.visibility_key = None;
        self.visibility = None;
        self.owners = None;

        let is_current = current.can_delta(epoch, sent) && !current.has_changed(sent.seq);
        (take(&mut self.needs_map) || !is_current).then_some(MapUpdate::CutOff)
    }

    /// Returns true if the client's rules were compiled for other owners.
    fn update_owners(&mut self, current: &NodeView, changes: &Changes) -> bool {
        let has_owned_peer = changes.upserts.iter().any(|peer| peer.owner.is_some());
        let may_differ = current.is_gateway() || has_owned_peer && self.owners.is_none();
        if !may_differ {
            return false;
        }

        let owners = current.compared_owners();
        let differs = owners.is_some() && owners != self.owners;
        self.owners = Some(owners.unwrap_or_default());
        differs
    }

    pub(super) fn viewer(&self) -> Viewer {
        if self.capabilities.policy { Viewer::Filtering } else { Viewer::Unfiltered }
    }

    /// Returns true if the agent's map may have changed after `from`.
    pub(super) fn has_changed(&self, view: &NodeView, from: Seq) -> bool {
        let has_names =
            || view.names_after(from).next().is_some() || self.has_missed_names(view, from);
        view.has_changed(from) || self.capabilities.names && !view.is_cut_off() && has_names()
    }

    /// Returns true if tombstones after `from` may have been evicted.
    fn has_missed_names(&self, view: &NodeView, from: Seq) -> bool {
        self.capabilities.names && from < view.tenant.names.floor()
    }
}

/// Returns true if at least half of many peers are new. A full map is then cheaper, because streams share its encoding.
fn is_mostly_new(current: &NodeView, difference: &PeerChanges) -> bool {
    let gained = difference.gained_count();
    gained >= LARGE_DELTA_PEERS && current.peer_set().is_some_and(|all| 2 * gained >= all.count())
}
