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
    each: usize,
    count: usize,
    /// The last datagram was shorter, so no more can follow.
    is_closed: bool,
    peer: Option<Arc<PeerState>>,
}

impl Default for Batch {
    fn default() -> Self {
        let (end, each, count, is_closed, peer) = Default::default();
        Self { bytes: vec![0; BYTES_MAX], end, each, count, is_closed, peer }
    }
}

impl Batch {
    /// Returns true if a datagram of this length can join the batch.
    pub fn fits(&self, peer: &PeerState, length: usize) -> bool {
        self.peer.as_ref().is_none_or(|known| {
            known.id == peer.id
                && !self.is_closed
                && length <= self.each
                && self.count < DATAGRAMS_MAX
                && self.end + length <= BYTES_MAX
        })
    }

    /// Reserves space for a datagram that fits; `None` if it exceeds the maximum datagram size.
    pub fn add(&mut self, peer: &Arc<PeerState>, length: usize) -> Option<&mut [u8]> {
        let room = self.bytes.get_mut(self.end..self.end + length)?;
        if self.peer.is_none() {
            (self.peer, self.each) = (Some(peer.clone()), length);
        }
        self.is_closed = length < self.each;
        self.end += length;
        self.count += 1;
        Some(room)
    }

    /// Removes the last datagram.
    pub fn take_back(&mut self, length: usize) {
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
        Some((peer, self.bytes.get(..end)?, self.each))
    }
}
