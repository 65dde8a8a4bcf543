//! Bounded queues of encoded frames.

use crate::framing::{Framing, RelayMessage};
use bytes::BytesMut;
use cvlan_base::id::NodeId;
use cvlan_base::net::relay::BODY_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum bytes queued for one client; further packets are dropped. The queue has to absorb a burst while
/// that client's connection is in slow start, because one loss slows a transfer down for many seconds.
const QUEUE_MAX: usize = 1 << 20;
/// Further bytes for notices, such as a list of UDP relays.
const NOTICES_MAX: usize = 16 << 10;

/// Bytes waiting to be written.
#[derive(Default)]
pub(crate) struct Queue {
    bytes: Mutex<BytesMut>,
    pub filled: Notify,
}

impl Queue {
    /// Appends a frame. Returns false if more than `limit` bytes are already queued.
    pub fn push(&self, limit: usize, encode: impl FnOnce(&mut BytesMut)) -> bool {
        let mut bytes = self.bytes.lock();
        if bytes.len() > limit {
            return false;
        }
        encode(&mut bytes);
        drop(bytes);
        self.filled.notify_one();
        true
    }

    pub fn take_bytes(&self) -> BytesMut {
        std::mem::take(&mut *self.bytes.lock())
    }
}

/// The outgoing queue of one client.
pub(crate) struct Mailbox {
    pub node: NodeId,
    pub framing: Box<dyn Framing>,
    pub queue: Queue,
    /// Notified to disconnect the client, discarding its queue.
    pub disconnect: Notify,
}

impl Mailbox {
    /// A mailbox that is full of packets still takes this.
    pub fn push_notice(&self, message: RelayMessage) {
        self.queue.push(QUEUE_MAX + NOTICES_MAX, |out| self.framing.encode(message, out));
    }

    /// Returns false if the mailbox is full.
    pub fn push(&self, message: RelayMessage) -> bool {
        self.queue.push(QUEUE_MAX - BODY_MAX, |out| self.framing.encode(message, out))
    }
}
