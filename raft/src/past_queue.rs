//! The queue of callers that wait for a past state. One replay runs at a time, and readers take turns.
//!
//! ```text
//! caller ─► a slot, or busy ─► its reader's lock ─► the replay lock ─► replay
//! ```
//! Only one caller of each reader waits for the replay lock, so a reader's backlog does not delay other readers.

use crate::sync::lock;
use openraft::AsyncRuntime;
use openraft::async_runtime::Mutex as _;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Maximum number of callers in the queue, including the one being served.
pub const PAST_QUEUE_MAX: usize = 64;

/// Maximum number of those callers that belong to one reader.
pub const PAST_QUEUE_READER_MAX: usize = 16;

struct Reader<RT: AsyncRuntime> {
    callers: usize,
    lock: Arc<RT::Mutex<()>>,
}

pub(crate) struct PastQueue<RT: AsyncRuntime> {
    readers: Mutex<BTreeMap<u128, Reader<RT>>>,
    pub(crate) replay_lock: RT::Mutex<()>,
}

impl<RT: AsyncRuntime> Default for PastQueue<RT> {
    fn default() -> Self {
        Self { readers: Mutex::default(), replay_lock: RT::Mutex::new(()) }
    }
}

impl<RT: AsyncRuntime> PastQueue<RT> {
    /// Returns `None` if the queue, or this reader's share of it, is full.
    pub(crate) fn enter(&self, reader: u128) -> Option<QueueSlot<'_, RT>> {
        let mut readers = lock(&self.readers);
        if readers.values().map(|reader| reader.callers).sum::<usize>() >= PAST_QUEUE_MAX {
            return None;
        }
        let share = readers
            .entry(reader)
            .or_insert_with(|| Reader { callers: 0, lock: Arc::new(RT::Mutex::new(())) });
        if share.callers >= PAST_QUEUE_READER_MAX {
            return None;
        }
        share.callers += 1;
        Some(QueueSlot { queue: self, reader, reader_lock: share.lock.clone() })
    }
}

/// Dropping the slot frees it, also if the caller is cancelled.
pub(crate) struct QueueSlot<'a, RT: AsyncRuntime> {
    queue: &'a PastQueue<RT>,
    reader: u128,
    pub(crate) reader_lock: Arc<RT::Mutex<()>>,
}

impl<RT: AsyncRuntime> Drop for QueueSlot<'_, RT> {
    fn drop(&mut self) {
        let mut readers = lock(&self.queue.readers);
        if let Some(share) = readers.get_mut(&self.reader) {
            share.callers -= 1;
            if share.callers == 0 {
                readers.remove(&self.reader);
            }
        }
    }
}
