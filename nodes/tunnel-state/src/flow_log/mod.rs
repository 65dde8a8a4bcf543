//! Flow logs in a data daemon: follows the switch and the addresses of the network map, and saves the spool.

mod scope;
mod spool_file;
#[cfg(test)]
mod tests;

use cvlan_base::flows::{BATCH_RECORDS_MAX, FlowLogs};
use cvlan_base::id::NodeId;
use cvlan_link::flows::{FlowSpool, switch_of, unix_ms};
use cvlan_link::local::FlowReports;
use cvlan_link::network_map::{MapDiff, MapPeer, NetworkMap};
use cvlan_proto::v1;
use cvlan_tunnel::{Filter, FlowRecorder, FlowScope, uptime_ms};
use parking_lot::Mutex;
use scope::scope_of;
use spool_file::{Spool, SpoolFile};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A changed spool is saved at this interval, which limits the loss in a crash.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
/// An unchanged spool is saved too, because the gap of a crash starts at the last save.
const IDLE_SAVE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The flow log of a machine or gateway. Clones share it. File errors are only logged, and never affect the tunnel.
#[derive(Clone)]
pub struct FlowLog(Arc<Mutex<State>>);

struct State {
    file: SpoolFile,
    /// `None` while the switch is off.
    recording: Option<Recording>,
    /// The recorder has started or ended since the last filter was built.
    needs_filter: bool,
}

struct Recording {
    node: NodeId,
    switch: FlowLogs,
    recorder: Arc<FlowRecorder>,
    /// An earlier filter flushes its counts when it is dropped.
    filter: Weak<Filter>,
    saved_at: Instant,
    saved_revision: u64,
}

impl FlowLog {
    /// It touches no file until it learns the switch from a map.
    pub fn new(directory: &Path) -> Self {
        let state = State { file: SpoolFile::new(directory), recording: None, needs_filter: false };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Follows an update of the map. The spool is dropped if the switch is off, or the node is another one.
    pub fn update(&self, map: &NetworkMap, diff: &MapDiff) {
        let mut peers = diff.peers.iter().flat_map(|peer| peer.before.iter().chain(&peer.after));
        if diff.own.is_some() || peers.any(|peer| !peer.subnets.is_empty()) {
            self.update_scope(map);
        }
        let state = self.0.lock();
        let Some(Recording { recorder, .. }) = &state.recording else { return };
        let moved = diff.peers.iter().filter(|peer| peer.changes(|peer| &peer.addresses));
        for address in moved.filter_map(|peer| peer.before.as_ref()).flat_map(|it| &it.addresses) {
            recorder.release_address(*address, uptime_ms());
            // Two peers that swap their addresses may arrive in separate deltas.
            map.peer_at(*address).into_iter().for_each(|peer| assign_addresses(recorder, peer));
        }
        diff.upserts().for_each(|peer| assign_addresses(recorder, peer));
    }

    /// Follows only the switch and the prefixes of the map.
    pub fn update_scope(&self, map: &NetworkMap) {
        let state = &mut *self.0.lock();
        let switch = switch_of(map.own());
        let node = map.own().map(|own| NodeId::of(&own.node_id)).filter(|_| switch.is_on());
        let has_ended = state.recording.take_if(|it| Some(it.node) != node).is_some();
        state.needs_filter |= has_ended;
        if has_ended || node.is_none() {
            state.file.remove();
        }
        if let Some(recording) = &mut state.recording {
            recording.flush();
            recording.switch = switch;
            recording.recorder.set_scope(scope_of(map), uptime_ms());
        } else if node.is_some() {
            state.recording = Some(Recording::start(map, &state.file));
            state.needs_filter = true;
        }
    }

    pub(crate) fn needs_filter(&self) -> bool {
        self.0.lock().needs_filter
    }

    /// Makes a new filter count, if the switch is on.
    pub(crate) fn attach(&self, filter: Filter) -> Arc<Filter> {
        let mut state = self.0.lock();
        state.needs_filter = false;
        let Some(recording) = &mut state.recording else { return Arc::new(filter) };
        recording.flush();
        let filter = Arc::new(filter.with_flow_recorder(recording.recorder.clone()));
        recording.filter = Arc::downgrade(&filter);
        filter
    }

    /// The oldest totals that no controller has acknowledged.
    pub fn read(&self) -> FlowReports {
        let state = self.0.lock();
        let Some(recording) = &state.recording else { return FlowReports::default() };
        recording.flush();
        let (reports, has_more) = recording.recorder.unsent(BATCH_RECORDS_MAX);
        FlowReports { reports, has_more }
    }

    pub fn mark_delivered(&self, reports: &[v1::FlowReport]) {
        if let Some(recording) = &self.0.lock().recording {
            recording.recorder.acknowledge(reports, uptime_ms());
        }
    }

    /// Call it at least once a minute.
    pub fn save_if_due(&self, now: Instant) {
        let State { file, recording: Some(recording), .. } = &mut *self.0.lock() else { return };
        let is_changed = recording.recorder.revision() != recording.saved_revision;
        let interval = if is_changed { SAVE_INTERVAL } else { IDLE_SAVE_INTERVAL };
        if now.saturating_duration_since(recording.saved_at) >= interval {
            recording.save(file, now);
        }
    }

    /// Call it after the data plane has stopped, so that the totals are final.
    pub fn close(&self) {
        let State { file, recording: Some(recording), .. } = &mut *self.0.lock() else { return };
        if recording.save(file, Instant::now()) {
            file.close();
        }
    }
}

impl FlowSpool for FlowLog {
    async fn unsent(&self) -> FlowReports {
        self.read()
    }

    async fn acknowledge(&self, reports: Vec<v1::FlowReport>) {
        self.mark_delivered(&reports);
    }
}

impl Recording {
    fn start(map: &NetworkMap, file: &SpoolFile) -> Self {
        let scope = scope_of(map);
        let node = scope.node;
        let (spool, lost_since_ms) = file.open(node);
        // The switch may have left `internet` since the save.
        let has_internet_addresses = spool.has_internet_addresses;
        let saved_scope = FlowScope { has_internet_addresses, ..scope.clone() };
        let run = getrandom::u64().unwrap_or_else(|_| unix_ms() << 16);
        let recorder = Arc::new(FlowRecorder::new(saved_scope, run, |_| unix_ms()));
        recorder.restore(&spool.reports);
        recorder.set_scope(scope, uptime_ms());
        if let Some(since_ms) = lost_since_ms {
            tracing::warn!(
                "the previous process did not save its flow logs, so its unsent records are lost; \
                 the gap is reported to the controllers, and no action is needed"
            );
            recorder.record_crash(since_ms, uptime_ms());
        }
        map.peers().for_each(|peer| assign_addresses(&recorder, peer));

        let mut recording = Self {
            node,
            switch: switch_of(map.own()),
            recorder,
            filter: Weak::new(),
            saved_at: Instant::now(),
            saved_revision: 0,
        };
        recording.save(file, Instant::now());
        recording
    }

    fn flush(&self) {
        if let Some(filter) = self.filter.upgrade() {
            filter.flush_flows();
        }
    }

    /// Returns false if the file is unchanged.
    fn save(&mut self, file: &SpoolFile, now: Instant) -> bool {
        let saved_ms = unix_ms();
        self.flush();
        self.saved_at = now;
        self.saved_revision = self.recorder.revision();
        let spool = Spool {
            node: self.node,
            has_internet_addresses: self.switch == FlowLogs::Internet,
            saved_ms,
            reports: self.recorder.unsent(usize::MAX).0,
        };
        let saved = file.save(spool);
        saved.inspect_err(|error| tracing::warn!(
            "cannot save the flow logs: {error}; unsent records are lost if this process stops \
             before a save succeeds, so check the disk of the state directory"
        )).is_ok()
    }
}

fn assign_addresses(recorder: &FlowRecorder, peer: &MapPeer) {
    for address in &peer.addresses {
        recorder.assign_address(*address, NodeId(peer.id), &peer.public_key);
    }
}
