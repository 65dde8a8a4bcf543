//! The state that outlives a policy change: the connection table, recent drops and the counters of rules.

use super::flow::{Entry, Key};
use super::saved::{self, SavedTableError};
use super::table::{ENTRIES_MAX, Table};
use super::{Dropped, Port};
use crate::packet::{Content, Segment};
use cvlan_base::policy::access::Access;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Maximum number of distinct drops in a report.
pub(super) const DROPS_MAX: usize = 256;
/// Maximum number of dropped first fragments that are remembered.
const DROPPED_DATAGRAMS_MAX: usize = 16;
/// How long after a start without a table a datagram may belong to an older flow.
const MIDSTREAM_MS: u64 = 15_000;

/// The state that each filter of a machine or gateway hands to the next one.
pub struct FilterMemory {
    table: Mutex<Table>,
    midstream_until_ms: AtomicU64,
    drops: Mutex<DropLog>,
    /// Keyed by rule number.
    counts: Mutex<BTreeMap<u32, Arc<Count>>>,
}

/// The hit counters of a rule.
#[derive(Default)]
pub(super) struct Count {
    pub opened: AtomicU64,
    pub dropped: AtomicU64,
}

/// Source, destination, the responder's port, and the rule that denies it.
pub(super) type DropKey = (IpAddr, IpAddr, Port, Option<Arc<str>>);

#[derive(Default)]
struct DropLog {
    drops: BTreeMap<DropKey, Drops>,
    /// Later fragments have no ports, so they are reported like their first fragment.
    datagrams: VecDeque<(Key, DropKey)>,
}

#[derive(Clone, Copy, Debug)]
struct Drops {
    packets: u64,
    last_ms: u64,
}

impl Default for FilterMemory {
    fn default() -> Self {
        Self::with_capacity(ENTRIES_MAX)
    }
}

impl FilterMemory {
    pub(super) fn with_capacity(entries: usize) -> Self {
        let table = Mutex::new(Table::new(entries));
        let (midstream_until_ms, drops, counts) = Default::default();
        Self { table, midstream_until_ms, drops, counts }
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Encodes the connection table; `None` if it is empty. `now_ms` is on the clock of the packets.
    pub fn save_table(&self, now_ms: u64, unix_ms: u64) -> Option<Vec<u8>> {
        let entries = self.table().sorted(now_ms as i64);
        (!entries.is_empty()).then(|| saved::encode(&entries, now_ms as i64, unix_ms))
    }

    /// Adds the entries of [`FilterMemory::save_table`]. After an error it has added none.
    pub fn load_table(
        &self,
        bytes: &[u8],
        now_ms: u64,
        unix_ms: u64,
    ) -> Result<(), SavedTableError> {
        let (entries, mut table) = (saved::decode(bytes, now_ms as i64, unix_ms)?, self.table());
        for (key, entry) in entries {
            if !entry.is_expired(key.kind, now_ms as i64) {
                table.insert(key, entry, now_ms as i64);
            }
        }
        Ok(())
    }

    /// Tracks an established TCP connection whose handshake no filter has seen. Its packets still need a rule.
    /// An existing entry stays.
    pub fn add_connection(&self, initiator: SocketAddr, responder: SocketAddr, now_ms: u64) {
        let syn =
            Content::Tcp { from: initiator.port(), to: responder.port(), segment: Segment::Syn };
        if let Some((key, origin)) = Key::of(initiator.ip(), responder.ip(), syn) {
            let entry = Entry { last_ms: now_ms as i64, ..Entry::new(origin, Entry::ESTABLISHED) };
            let mut table = self.table();
            if table.get(&key, now_ms as i64).is_none() {
                table.insert(key, entry, now_ms as i64);
            }
        }
    }

    /// Records that the table of an earlier process is lost. For a short time, the first datagram of a flow may be a reply.
    pub fn expect_midstream(&self, now_ms: u64) {
        self.midstream_until_ms.store(now_ms + MIDSTREAM_MS, Relaxed);
    }

    pub(super) fn is_midstream(&self, now_ms: u64) -> bool {
        now_ms < self.midstream_until_ms.load(Relaxed)
    }

    /// Empties the connection table.
    pub fn clear_table(&self) {
        self.table().clear();
    }

    /// Returns the counters of these rules, and forgets those of all others.
    pub(super) fn counts_of(&self, access: &Access) -> Vec<Arc<Count>> {
        let mut known = self.counts.lock();
        let before = std::mem::take(&mut *known);
        let counts = access.rules().map(|(number, _)| {
            let count = before.get(&number).cloned().unwrap_or_default();
            known.insert(number, Arc::clone(&count));
            count
        });
        counts.collect()
    }

    /// `datagram` is the key of the later fragments, if the packet is a first fragment.
    pub(super) fn record_drop(&self, key: DropKey, datagram: Option<Key>, now_ms: u64) {
        let mut log = self.drops.lock();
        if let Some(datagram) = datagram {
            log.datagrams.truncate(DROPPED_DATAGRAMS_MAX - 1);
            log.datagrams.push_front((datagram, key.clone()));
        }
        log.add(key, now_ms);
    }

    /// A fragment whose first fragment never came has no known port, and is left out of the report.
    pub(super) fn record_dropped_fragment(&self, datagram: Key, now_ms: u64) {
        let mut log = self.drops.lock();
        let first = log.datagrams.iter().find(|(known, _)| *known == datagram);
        if let Some(key) = first.map(|(_, key)| key.clone()) {
            log.add(key, now_ms);
        }
    }

    /// The latest first.
    pub(super) fn dropped(&self, now_ms: u64) -> Vec<Dropped> {
        let log = self.drops.lock();
        let dropped = log.drops.iter().map(|((from, to, port, rule), drops)| Dropped {
            from: *from,
            to: *to,
            port: *port,
            rule: rule.clone(),
            packets: drops.packets,
            idle_ms: now_ms.saturating_sub(drops.last_ms),
        });
        let mut dropped: Vec<Dropped> = dropped.collect();
        dropped.sort_by_key(|dropped| dropped.idle_ms);
        dropped
    }
}

impl DropLog {
    fn add(&mut self, key: DropKey, now_ms: u64) {
        if let Some(known) = self.drops.get_mut(&key) {
            (known.packets, known.last_ms) = (known.packets + 1, now_ms);
            return;
        }
        if self.drops.len() >= DROPS_MAX {
            let oldest = self.drops.iter().min_by_key(|(_, drops)| drops.last_ms);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                self.drops.remove(&oldest);
            }
        }
        self.drops.insert(key, Drops { packets: 1, last_ms: now_ms });
    }
}
