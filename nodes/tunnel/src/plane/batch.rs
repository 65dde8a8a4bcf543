//! Encrypted datagrams for one peer, sent with one system call (UDP GSO).

use super::peers::PeerState;
use std::sync::Arc;

/// Linux limits a GSO packet to this many segments and to the size of an IPv6 UDP datagram.
const DATAGRAMS_MAX: usize = 64;
pub(super) const BYTES_MAX: usize = 65_487;

/// All datagrams except the last have the size of the first.
pub(crate) struct Batch {
    bytes: Vec<u8>,
    end: usize,
    segment_size: usize,
    count: usize,
    /// The last datagram was shorter, so no more can follow.
    is_closed: bool,
    peer: Option<Arc<PeerState>>,
}

impl Default for Batch {
    fn default() -> Self {
        let (end, segment_size, count, is_closed, peer) = Default::default();
        Self { bytes: vec![0; BYTES_MAX], end, segment_size, count, is_closed, peer }
    }
}

impl Batch {
    /// Returns true if a datagram of this length can join the batch.
    pub fn fits(&self, peer: &PeerState, length: usize) -> bool {
        self.peer.as_ref().is_none_or(|current| {
            current.id == peer.id
                && !self.is_closed
                && length <= self.segment_size
                && self.count < DATAGRAMS_MAX
                && self.end + length <= BYTES_MAX
        })
    }

    /// Reserves space for a datagram that fits; `None` if it exceeds the maximum datagram size.
    pub fn add(&mut self, peer: &Arc<PeerState>, length: usize) -> Option<&mut [u8]> {
        let slot = self.bytes.get_mut(self.end..self.end + length)?;
        if self.peer.is_none() {
            (self.peer, self.segment_size) = (Some(peer.clone()), length);
        }
        self.is_closed = length < self.segment_size;
        self.end += length;
        self.count += 1;
        Some(slot)
    }

    /// Removes the last datagram.
    pub fn remove_last(&mut self, length: usize) {
        self.end = self.end.saturating_sub(length);
        self.count = self.count.saturating_sub(1);
        self.is_closed = false;
        if self.count == 0 {
            self.peer = None;
        }
    }

    /// Empties the batch and returns the peer, the datagrams and the segment size.
    pub fn take_datagrams(&mut self) -> Option<(Arc<PeerState>, &[u8], usize)> {
        let peer = self.peer.take()?;
        let end = std::mem::take(&mut self.end);
        (self.count, self.is_closed) = (0, false);
        Some((peer, self.bytes.get(..end)?, self.segment_size))
    }
}
