//! Encodes peers once for all machines that receive a full map at the same time.
//!
//! After a restart, each of a CVLAN's n machines gets a map of n peers. The bytes are identical for
//! all machines, except for the machine itself and peers hidden by access rules.
//!
//! ```text
//!  rows of a CVLAN, oldest change first     ─────┬──────┬────┬─────     each block is encoded when a map needs it
//!  the same after a node has changed        ─────┬─────┬────┬──────     two are encoded again: its old block, and the last
//! ```
//! A row is a node and its last change visible to peers, so equal rows encode to equal peers. Block
//! boundaries depend on node ids, so a change leaves the other blocks intact. The blocks are freed
//! once no stream has sent a full map since its last heartbeat.

use crate::id::{Checkpoint, Epoch, NodeId, Seq};
use crate::node::Status;
use crate::policy::visibility::{MachineList, PeerSet, PeerVisibility, Viewer, VisibilityCache};
use crate::state::change_index::{ChangedResource, Row};
use crate::state::{CvlanState, Reached, State};
use crate::sync::capabilities::PeerFields;
use crate::sync::history::History;
use crate::sync::network_map::NodeView;
use crate::sync::shared_cvlan::SharedCvlans;
use cvlan_proto::{Message, v1};
use parking_lot::Mutex;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

/// On average, one node in this many ends a block.
const BLOCK_NODES: u8 = 64;
/// A block also ends at this size.
const BLOCK_BYTES: usize = 32 << 10;
/// Maximum total size of all blocks. Beyond it the cache is cleared.
const BYTES_MAX: usize = 64 << 20;
/// Numbers of the fields `map` and `delta` in `SyncFrame`.
pub(super) const MAP_FIELD: u32 = 1;
pub(super) const DELTA_FIELD: u32 = 2;

/// Shared by all streams of a controller.
#[derive(Default)]
pub struct SharedPeers {
    blocks: Mutex<Weak<Blocks>>,
    /// Cached peer visibility.
    pub(super) visibilities: VisibilityCache,
    pub(super) history: History,
    pub(super) cvlans: Mutex<SharedCvlans>,
}

impl SharedPeers {
    /// Follows the log, without gaps. `state` is the state after `events`; no events means that a snapshot was installed.
    pub fn on_applied(&self, state: &State, events: &[v1::Event]) {
        self.history.on_applied(state, events);
    }

    /// The visibility of the current machines under the rules and routes at a checkpoint, if those are replaced and still known.
    pub(super) fn past_visibility(
        &self,
        current: &NodeView,
        at: Checkpoint,
        viewer: Viewer,
    ) -> Option<Arc<PeerVisibility>> {
        let version = self.history.at(current.node.tenant, at.seq)?;
        Some(self.visibilities.get(current.inputs(at.epoch, viewer)?.under(&version)?))
    }

    /// Returns the shared blocks, which live as long as a session holds them.
    pub(super) fn blocks(&self) -> Arc<Blocks> {
        let mut shared = self.blocks.lock();
        shared.upgrade().unwrap_or_else(|| {
            let blocks = Arc::default();
            *shared = Arc::downgrade(&blocks);
            blocks
        })
    }
}

/// Blocks by their first row.
#[derive(Debug, Default)]
pub(super) struct Blocks(Mutex<BlockCache>);

#[derive(Debug, Default)]
struct BlockCache {
    /// Keyed by features too, because agents with more features get more peer fields.
    blocks: BTreeMap<(PeerFields, Row), Arc<Block>>,
    bytes: usize,
}

/// A range of a CVLAN's rows, encoded.
#[derive(Debug, Default)]
pub(super) struct Block {
    rows: Vec<Row>,
    /// The active nodes among the rows.
    peers: Vec<EncodedPeer>,
    /// The ids of `peers`.
    machines: MachineList,
    /// Positions in `peers`. Every machine sees a gateway.
    gateways: Vec<usize>,
    /// The peers, encoded as in a map.
    bytes: Vec<u8>,
    /// False for the last block of a CVLAN, which later rows extend.
    is_complete: bool,
    generation: Generation,
    /// The last state of the CVLAN that was found to have these rows, and its row after them.
    verified: Mutex<(Weak<CvlanState>, Option<Row>)>,
}

#[derive(Debug)]
struct EncodedPeer {
    id: NodeId,
    /// Its position in [`Block::bytes`].
    range: Range<usize>,
}

/// What encoded peers depend on beside their rows: the log, and the revisions of the CVLAN and of the rules.
pub(super) type Generation = (Epoch, Seq, Seq);

pub(super) fn generation(epoch: Epoch, view: &NodeView) -> Generation {
    (epoch, view.cvlan.record.revision, view.rules_revision())
}

impl Blocks {
    /// Returns the block that starts at `from`, and the row after it.
    pub(super) fn get(
        &self,
        epoch: Epoch,
        view: &NodeView,
        from: Row,
        features: PeerFields,
    ) -> (Arc<Block>, Option<Row>) {
        let generation = generation(epoch, view);
        let cache = || self.0.lock();
        let cached = |first: Row| {
            let block = cache().blocks.get(&(features, first)).cloned();
            block.filter(|block| block.generation == generation)
        };
        if let Some(block) = cached(from) {
            let verified = block.verified.lock();
            if verified.0.as_ptr() == Arc::as_ptr(&view.cvlan) {
                return (block.clone(), verified.1);
            }
        }

        let mut rows = view.cvlan.scope.rows_from(from).peekable();
        let Some(first) = rows.peek().copied() else { return Default::default() };
        if let Some(block) = cached(first) {
            let mut rows = view.cvlan.scope.rows_from(from);
            let has_same_rows = block.rows.iter().all(|row| rows.next() == Some(*row));
            let rest = rows.next();
            if has_same_rows && (block.is_complete || rest.is_none()) {
                *block.verified.lock() = (Arc::downgrade(&view.cvlan), rest);
                return (block, rest);
            }
        }

        let block = Arc::new(Block { generation, ..Block::encode(view, &mut rows, features) });
        let mut cache = cache();
        if cache.bytes > BYTES_MAX {
            *cache = BlockCache::default();
        }
        cache.bytes += block.bytes.len();
        if let Some(old) = cache.blocks.insert((features, first), block.clone()) {
            cache.bytes -= old.bytes.len();
        }
        (block, rows.next())
    }
}

impl Block {
    fn encode(view: &NodeView, rows: &mut impl Iterator<Item = Row>, features: PeerFields) -> Self {
        let mut block = Self::default();
        for row in rows {
            let start = block.bytes.len();
            let node = match row.1 {
                ChangedResource::Node(id) => view.tenant.nodes.get(&id),
                ChangedResource::Network => None,
            };
            if let Some(node) = node.filter(|node| node.status == Status::Active) {
                let peers = vec![view.peer_for_features(node, features)];
                let map = v1::Map { peers, ..v1::Map::default() };
                block.bytes.extend(map.encode_to_vec());
                block.machines.push(node.id);
                if node.reached == Reached::AsGateway {
                    block.gateways.push(block.peers.len());
                }
                block.peers.push(EncodedPeer { id: node.id, range: start..block.bytes.len() });
            }
            block.rows.push(row);
            let is_last =
                node.is_some_and(|node| node.id.0.as_bytes()[15].is_multiple_of(BLOCK_NODES));
            if is_last || block.bytes.len() >= BLOCK_BYTES {
                block.is_complete = true;
                break;
            }
        }
        block
    }

    /// The byte ranges of the peers visible to this machine. `peers` is its [`NodeView::peer_set`].
    pub(super) fn visible_ranges(
        &self,
        view: &NodeView,
        peers: Option<&PeerSet>,
    ) -> Vec<Range<usize>> {
        if let Some(peers) = peers {
            let mut visible = peers.positions_in(&self.machines);
            self.gateways.iter().for_each(|at| visible.insert(*at));
            let mut ranges = Vec::<Range<usize>>::with_capacity(visible.count());
            for peer in visible.iter().filter_map(|at| self.peers.get(at)) {
                if peer.id == view.node.id {
                    continue;
                }
                match ranges.last_mut() {
                    Some(last) if last.end == peer.range.start => last.end = peer.range.end,
                    _ => ranges.push(peer.range.clone()),
                }
            }
            return ranges;
        }

        // All other nodes of the CVLAN: those before the machine and those after it.
        let own = self.peers.iter().find(|peer| peer.id == view.node.id);
        let own = own.map_or(0..0, |own| own.range.clone());
        vec![0..own.start, own.end..self.bytes.len()]
    }

    /// The encoded peers in this range.
    pub(super) fn peers(&self, range: &Range<usize>) -> &[u8] {
        self.bytes.get(range.clone()).unwrap_or_default()
    }
}

/// Encodes a length-prefixed frame from a map or delta plus already encoded peers, which total `bytes` bytes.
pub(super) fn frame_with_peers<'a>(
    (field, message): (u32, &impl Message),
    bytes: usize,
    peers: impl IntoIterator<Item = &'a [u8]>,
) -> Vec<u8> {
    let length = (message.encoded_len() + bytes) as u64;
    let frame_length = (key_len(field) + encoded_len_varint(length)) as u64 + length;
    let mut frame = Vec::with_capacity(encoded_len_varint(frame_length) + frame_length as usize);
    encode_varint(frame_length, &mut frame);
    encode_key(field, WireType::LengthDelimited, &mut frame);
    encode_varint(length, &mut frame);
    message.encode_raw(&mut frame);
    peers.into_iter().for_each(|peers| frame.extend_from_slice(peers));
    frame
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::node::NodeCommand;
    use crate::state::change_index::FIRST_ROW;
    use crate::sync::network_map::node_view;
    use crate::sync::tests::crowd;
    use crate::testing::{World, node, tenant};

    /// All blocks of the CVLAN of node 200.
    fn blocks(w: &World, blocks: &Blocks) -> Vec<Arc<Block>> {
        let (view, mut next) = (node_view(&w.state, node(200)).unwrap(), Some(FIRST_ROW));
        let more = || {
            let (block, rest) = blocks.get(Epoch::default(), &view, next?, PeerFields::default());
            next = rest;
            Some(block)
        };
        std::iter::from_fn(more).collect()
    }

    #[test]
    fn a_change_leaves_most_blocks_as_they_are() {
        let mut w = crowd(2_000);
        let shared = SharedPeers::default();
        let all = shared.blocks();
        let before = blocks(&w, &all);
        let same = |before: &[Arc<Block>], after: &[Arc<Block>]| {
            before.iter().filter(|old| after.iter().any(|new| Arc::ptr_eq(old, new))).count()
        };
        assert!(before.len() > 10, "{} blocks", before.len());
        assert_eq!(same(&before, &blocks(&w, &shared.blocks())), before.len());
        let (tenant, id) = (tenant(1), NodeId(uuid::Uuid::from_u128(0x9_0000_0000 + 1_000)));
        let endpoints = vec!["192.0.2.9:9".to_owned()];
        w.ok(Command::Node(NodeCommand::Endpoints { tenant, id, endpoints }));
        let after = blocks(&w, &all);
        assert!(same(&before, &after) >= before.len() - 2, "{}", same(&before, &after));
        let has_endpoint = |it: &Arc<Block>| it.bytes.windows(11).any(|it| it == b"192.0.2.9:9");
        assert!(after.iter().any(has_endpoint));
        drop(all);
        assert_eq!(same(&after, &blocks(&w, &shared.blocks())), 0, "no map uses them any more");
    }
}
