//! The queue of callers that wait for a past state. One replay runs at a time, and readers take turns.
//!
//! ```text
//! caller ─► a slot, or busy ─► its reader's lock ─► the replay lock ─► replay
//! ```
//! Only one caller of each reader waits for the replay lock, so a reader's backlog does not delay other readers.
//! A reader's callers for one moment share a replay, and therefore a slot.

use crate::sync::lock;
use cvlan_base::id::Seq;
use openraft::AsyncRuntime;
use openraft::async_runtime::Mutex as _;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Maximum number of slots in the queue, including the one being served.
pub const PAST_QUEUE_MAX: usize = 64;

/// Maximum number of those slots that belong to one reader.
pub const PAST_QUEUE_READER_MAX: usize = 16;

struct Reader<RT: AsyncRuntime> {
    /// The number of callers for each moment.
    callers: BTreeMap<Seq, usize>,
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
    pub(crate) fn enter(&self, reader: u128, seq: Seq) -> Option<QueueSlot<'_, RT>> {
        let mut readers = lock(&self.readers);
        let own = readers.get(&reader).map(|share| &share.callers);
        let is_queued = own.is_some_and(|callers| callers.contains_key(&seq));
        let slots: usize = readers.values().map(|share| share.callers.len()).sum();
        let is_full =
            slots >= PAST_QUEUE_MAX || own.map_or(0, BTreeMap::len) >= PAST_QUEUE_READER_MAX;
        if is_full && !is_queued {
            return None;
        }
        let share = readers.entry(reader).or_insert_with(|| Reader {
            callers: BTreeMap::new(),
            lock: Arc::new(RT::Mutex::new(())),
        });
        *share.callers.entry(seq).or_default() += 1;
        Some(QueueSlot { queue: self, reader, seq, reader_lock: share.lock.clone() })
    }
}

/// One caller's hold on a slot. The last drop frees the slot, also if the caller is cancelled.
pub(crate) struct QueueSlot<'a, RT: AsyncRuntime> {
    queue: &'a PastQueue<RT>,
    reader: u128,
    seq: Seq,
    pub(crate) reader_lock: Arc<RT::Mutex<()>>,
}

impl<RT: AsyncRuntime> Drop for QueueSlot<'_, RT> {
    fn drop(&mut self) {
        let mut readers = lock(&self.queue.readers);
        let Some(share) = readers.get_mut(&self.reader) else { return };
        share.callers.entry(self.seq).and_modify(|callers| *callers -= 1);
        share.callers.retain(|_, callers| *callers > 0);
        if share.callers.is_empty() {
            readers.remove(&self.reader);
        }
    }
}
