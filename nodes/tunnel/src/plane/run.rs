//! A hub's datagrams for one peer, which leave with one system call (UDP GSO).
//!
//! They stay in the receive buffer. Other peers' datagrams may have arrived between them.

use super::batch::{BYTES_MAX, DATAGRAMS_MAX, Recipient};
use crate::bounds::InBounds;
use crate::noise::Session;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// All datagrams except the last have `segment_size`.
pub(super) struct Run {
    pub recipient: Recipient,
    pub segment_size: usize,
    /// The first datagram, and those that follow it in the buffer without a gap.
    adjacent: Range<usize>,
    scattered: Vec<Range<usize>>,
    bytes: usize,
}

impl Run {
    /// An empty run that this datagram fits.
    pub fn new(recipient: Recipient, first: &Range<usize>) -> Self {
        let adjacent = first.start..first.start;
        Self { recipient, segment_size: first.len(), adjacent, scattered: Vec::new(), bytes: 0 }
    }

    pub fn fits(&self, session: &Arc<Session>, datagram: &Range<usize>) -> bool {
        Arc::ptr_eq(&self.recipient.permit.session, session)
            && self.bytes.is_multiple_of(self.segment_size)
            && datagram.len() <= self.segment_size
            && self.bytes < DATAGRAMS_MAX * self.segment_size
            && self.bytes + datagram.len() <= BYTES_MAX
    }

    pub fn add(&mut self, datagram: Range<usize>) {
        self.bytes += datagram.len();
        match self.adjacent.end == datagram.start {
            true => self.adjacent.end = datagram.end,
            false => self.scattered.push(datagram),
        }
    }

    /// Returns true if it began with datagrams that the kernel had coalesced.
    pub fn has_adjacent_datagrams(&self) -> bool {
        self.adjacent.len() > self.segment_size
    }

    /// Its datagrams in one piece. A copy costs far less than a send for each of them.
    pub fn datagrams<'a>(&self, buffer: &'a [u8]) -> Cow<'a, [u8]> {
        if self.scattered.is_empty() {
            return Cow::Borrowed(buffer.in_bounds(self.adjacent.clone()));
        }
        let mut gathered = Vec::with_capacity(self.bytes);
        for range in [&self.adjacent].into_iter().chain(&self.scattered) {
            gathered.extend_from_slice(buffer.in_bounds(range.clone()));
        }
        Cow::Owned(gathered)
    }
}
