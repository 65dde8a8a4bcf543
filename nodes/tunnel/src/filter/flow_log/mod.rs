//! Counts conversations for flow logs. No I/O.
//!
//! ```text
//!  packet ─► verdict cache ─ hit ──► the slot's total ─ when the slot is reused, or read ─┐
//!                 └─ miss ─► Sighting: who initiated? ─► Directory: which nodes? ─► Meter ─┴─► Ledger ─► reports
//! ```
//! A [`Meter`] belongs to one filter. The [`FlowRecorder`] outlives filters, and exists only while flow logs are on.

mod directory;
mod ledger;
mod meter;
mod recent;
mod row;
mod sighting;
mod steps;
#[cfg(test)]
mod tests;

use crate::PublicKey;
use cvlan_base::id::NodeId;
use cvlan_proto::v1;
use directory::Directory;
use ledger::{Ledger, Unsent};
use parking_lot::Mutex;
use recent::Recent;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

pub use directory::FlowScope;
pub(super) use meter::Meter;
pub(super) use sighting::Evaluated;

/// How long after a crash the first datagram of a flow may belong to a flow that was already counted. It counts as no
/// connection, so the gap includes this time.
const AFTER_CRASH_MS: u64 = 15_000;

/// The conversations of one machine or gateway, until a controller has acknowledged them. Each `now_ms` is on the clock of
/// the packets.
pub struct FlowRecorder {
    unix_ms: fn(u64) -> u64,
    /// Increases whenever a node loses an address.
    generation: AtomicU32,
    after_crash_until_ms: AtomicU64,
    state: Mutex<State>,
}

struct State {
    directory: Directory,
    recent: Recent,
    ledger: Ledger,
}

impl FlowRecorder {
    /// `first_run` must be random. `unix_ms` converts the current `now_ms` to milliseconds since 1970.
    pub fn new(scope: FlowScope, first_run: u64, unix_ms: fn(u64) -> u64) -> Self {
        let state = State {
            directory: Directory::new(scope),
            recent: Recent::default(),
            ledger: Ledger::new(first_run),
        };
        Self {
            unix_ms,
            generation: AtomicU32::default(),
            after_crash_until_ms: AtomicU64::default(),
            state: Mutex::new(state),
        }
    }

    /// If the new scope stops recording internet addresses, their unsent records become a loss.
    pub fn set_scope(&self, scope: FlowScope, now_ms: u64) {
        let State { directory, ledger, .. } = &mut *self.state.lock();
        let is_narrower = directory.scope.has_internet_addresses && !scope.has_internet_addresses;
        directory.scope = scope;
        if is_narrower {
            ledger.withhold(|end| directory.scope.mask(end) != end, (self.unix_ms)(now_ms));
        }
    }

    /// Records that a peer has this address.
    pub fn assign_address(&self, address: IpAddr, node: NodeId, key: &PublicKey) {
        self.state.lock().directory.assign(address, node, key);
    }

    /// Records that the peer with this address has lost it. Its open connections keep its id.
    pub fn release_address(&self, address: IpAddr, now_ms: u64) {
        let mut state = self.state.lock();
        state.directory.release(address, self.generation.fetch_add(1, Relaxed), now_ms);
    }

    /// Adds the unsent reports of an earlier process.
    pub fn restore(&self, reports: &[v1::FlowReport]) {
        let mut state = self.state.lock();
        reports.iter().for_each(|report| state.ledger.restore(report));
    }

    /// Reports that an earlier process has lost its counts from `since_unix_ms` on.
    pub fn record_crash(&self, since_unix_ms: u64, now_ms: u64) {
        self.after_crash_until_ms.store(now_ms + AFTER_CRASH_MS, Relaxed);
        let unix_ms = (self.unix_ms)(now_ms);
        let span = since_unix_ms.min(unix_ms)..=unix_ms + AFTER_CRASH_MS;
        self.state.lock().ledger.record_crash(span, unix_ms);
    }

    /// The totals that have changed since their acknowledgement, oldest first. It stops after the report that reaches
    /// `records` records, and then also returns true if there are more. Call `Filter::flush_flows` first.
    pub fn unsent(&self, records: usize) -> (Vec<v1::FlowReport>, bool) {
        let (unsent, has_more) = self.state.lock().ledger.unsent(records);
        (unsent.into_iter().flat_map(Unsent::into_reports).collect(), has_more)
    }

    /// Marks these totals as delivered. A conversation that has grown since then stays unsent.
    pub fn acknowledge(&self, reports: &[v1::FlowReport], now_ms: u64) {
        self.state.lock().ledger.acknowledge(reports, (self.unix_ms)(now_ms));
    }

    /// Changes whenever the result of [`Self::unsent`] may have changed.
    pub fn revision(&self) -> u64 {
        self.state.lock().ledger.revision
    }
}
