//! What the deltas of one CVLAN have in common. The first stream that needs a value computes it for all.

use super::capabilities::PeerFields;
use super::network_map::NodeView;
use super::routes::RouteInputs;
use super::shared_peers::{Generation, generation};
use crate::id::{CvlanId, Epoch, NodeId, Seq};
use crate::node::Node;
use crate::state::TenantState;
use cvlan_base::sync::self_delta::{Digest, digest};
use cvlan_proto::{Message, v1};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Maximum number of encoded peers of a CVLAN. A delta with more encodes them itself.
pub(super) const ENCODED_PEERS_MAX: usize = 64;

/// The value of `Self.prefixes`.
#[derive(Default)]
pub(super) struct Prefixes {
    pub(super) texts: Vec<String>,
    pub(super) digests: Vec<Digest>,
}

impl Prefixes {
    pub(super) fn of(tenant: &TenantState, cvlan: CvlanId) -> Self {
        let texts = Vec::from_iter(tenant.networks_of(cvlan).iter().map(ToString::to_string));
        Self { digests: texts.iter().map(digest).collect(), texts }
    }

    pub(super) fn added_to(&self, own: v1::Self_) -> v1::Self_ {
        v1::Self_ { prefixes: (!self.texts.is_empty()).then(|| self.texts.clone().into()), ..own }
    }
}

/// A peer and its last change. Equal keys of one generation encode to equal bytes.
type PeerKey = (PeerFields, Seq, NodeId);

#[derive(Default)]
struct EncodedPeers {
    generation: Generation,
    peers: BTreeMap<PeerKey, Box<[u8]>>,
}

/// It lives as long as a session of the CVLAN.
#[derive(Default)]
pub(super) struct SharedCvlan {
    prefixes: Mutex<(RouteInputs, Arc<Prefixes>)>,
    encoded: Mutex<EncodedPeers>,
}

impl SharedCvlan {
    pub(super) fn prefixes(&self, current: &NodeView) -> Arc<Prefixes> {
        let (inputs, prefixes) = &mut *self.prefixes.lock();
        if inputs.update(current, None) {
            *prefixes = Arc::new(Prefixes::of(&current.tenant, current.node.cvlan));
        }
        prefixes.clone()
    }

    /// Appends the peer as an element of `Delta.upserts`.
    pub(super) fn encode_upsert(
        &self,
        (epoch, view): (Epoch, &NodeView),
        node: &Node,
        fields: PeerFields,
        out: &mut Vec<u8>,
    ) {
        let generation = generation(epoch, view);
        let mut encoded = self.encoded.lock();
        if encoded.generation != generation || encoded.peers.len() > ENCODED_PEERS_MAX {
            *encoded = EncodedPeers { generation, ..EncodedPeers::default() };
        }
        let bytes =
            encoded.peers.entry((fields, node.peer_revision, node.id)).or_insert_with(|| {
                let upserts = vec![view.peer_for_features(node, fields)];
                v1::Delta { upserts, ..v1::Delta::default() }.encode_to_vec().into()
            });
        out.extend_from_slice(bytes);
    }
}

#[derive(Default)]
pub(super) struct SharedCvlans {
    by_id: BTreeMap<CvlanId, Weak<SharedCvlan>>,
    /// Unused CVLANs are removed when there are more than this.
    sweep_above: usize,
}

impl SharedCvlans {
    pub(super) fn get(&mut self, cvlan: CvlanId) -> Arc<SharedCvlan> {
        if let Some(shared) = self.by_id.get(&cvlan).and_then(Weak::upgrade) {
            return shared;
        }
        if self.by_id.len() > self.sweep_above {
            self.by_id.retain(|_, shared| shared.strong_count() > 0);
            self.sweep_above = 2 * self.by_id.len();
        }
        let shared = Arc::default();
        self.by_id.insert(cvlan, Arc::downgrade(&shared));
        shared
    }
}
