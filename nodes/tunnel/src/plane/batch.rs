//! Encrypted datagrams for one peer, sent with one system call (UDP GSO).

use super::peers::PeerState;
use crate::noise::{SendPermit, Session};
use std::sync::Arc;

/// Linux limits a GSO packet to this many segments and to the size of an IPv6 UDP datagram.
pub(super) const DATAGRAMS_MAX: usize = 64;
pub(super) const BYTES_MAX: usize = 65_487;

/// All datagrams except the last have the size of the first.
pub(crate) struct Batch {
    /// The worker that sends it. Other threads use the first socket, and never wait for a permit.
    pub worker: Option<usize>,
    /// The number of datagrams that were ever added.
    pub added: u64,
    bytes: Vec<u8>,
    end: usize,
    segment_size: usize,
    count: usize,
    /// The last datagram was shorter, so no more can follow.
    is_closed: bool,
    recipient: Option<Recipient>,
}

/// The peer of a batch, and the session that encrypts it.
pub(crate) struct Recipient {
    pub peer: Arc<PeerState>,
    pub permit: SendPermit,
}

impl Default for Batch {
    fn default() -> Self {
        let (worker, end, segment_size, count, is_closed, recipient) = Default::default();
        Self {
            worker,
            added: 0,
            bytes: vec![0; BYTES_MAX],
            end,
            segment_size,
            count,
            is_closed,
            recipient,
        }
    }
}

impl Batch {
    pub fn of_worker(worker: usize) -> Self {
        Self { worker: Some(worker), ..Self::default() }
    }

    /// Returns true if a datagram of this length can join the batch.
    pub fn fits(&self, session: &Arc<Session>, length: usize) -> bool {
        self.recipient.as_ref().is_none_or(|current| {
            Arc::ptr_eq(&current.permit.session, session)
                && !self.is_closed
                && length <= self.segment_size
                && self.count < DATAGRAMS_MAX
                && self.end + length <= BYTES_MAX
        })
    }

    /// Reserves space for a datagram that fits; `None` if it exceeds the maximum datagram size.
    pub fn add(
        &mut self,
        peer: &Arc<PeerState>,
        session: &Arc<Session>,
        length: usize,
    ) -> Option<&mut [u8]> {
        let slot = self.bytes.get_mut(self.end..self.end + length)?;
        if self.recipient.is_none() {
            let permit = match self.worker {
                Some(_) => SendPermit::acquire(session),
                None => SendPermit::force(session),
            };
            self.recipient = Some(Recipient { peer: peer.clone(), permit });
            self.segment_size = length;
        }
        self.is_closed = length < self.segment_size;
        self.end += length;
        self.count += 1;
        self.added += 1;
        Some(slot)
    }

    /// Removes the last datagram.
    pub fn remove_last(&mut self, length: usize) {
        self.end = self.end.saturating_sub(length);
        self.count = self.count.saturating_sub(1);
        self.is_closed = false;
        if self.count == 0 {
            self.recipient = None;
        }
    }

    /// Empties the batch and returns the recipient, the datagrams and the segment size.
    pub fn take_datagrams(&mut self) -> Option<(Recipient, &[u8], usize)> {
        let recipient = self.recipient.take()?;
        let end = std::mem::take(&mut self.end);
        (self.count, self.is_closed) = (0, false);
        Some((recipient, self.bytes.get(..end)?, self.segment_size))
    }
}
