//! Decides when to report that machines are offline, online, faulty or recovered. It has no I/O and reads no clock.
//!
//! ```text
//!  disconnects ─► waits for the delay, and one window ─► Offline      a reconnect cancels it
//!  reconnects after an Offline ─► waits for one window ─► Online      likewise Faulty and Recovered
//! ```
//! Changes within one window are returned together, so that the caller can make one message of many. Before each
//! [`NodeWatch::observe`], call [`NodeWatch::next_due`] with the event's time until it returns `None`.

use cvlan_core::id::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The window is this fraction of the delay: 10 s for the default.
const WINDOWS_PER_DELAY: u64 = 12;
const WINDOW_MAX_MS: u64 = 10_000;
/// A window closes early with this many changes.
const GATHERED_MAX: usize = 2_000;
/// Beyond this number, a node whose tags or status change while it is offline may get a wrong `Online`, or none.
const EXCEPTIONS_MAX: usize = 2_000;
/// Beyond this number, the two oldest outages are merged.
const OUTAGES_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Alert {
    Offline,
    Online,
    Faulty,
    Recovered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub alert: Alert,
    pub node: NodeId,
    /// Event time of the cause.
    pub time_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeStatus {
    /// The webhook reports this node.
    pub is_watched: bool,
    pub is_online: bool,
    /// `None` if the node is online, or has never connected.
    pub offline_since_ms: Option<u64>,
    pub is_faulty: bool,
}

/// The serialized form does not grow with the number of offline nodes. Call [`NodeWatch::resume`] after reading it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NodeWatch {
    /// A watched node was reported if it has been offline since a time in this range. Timers expire in that order.
    reported_ms: Range<u64>,
    /// Whether a node was reported, for nodes that changed while they were offline.
    exceptions: BTreeMap<NodeId, bool>,
    /// When the delay began, for nodes that became watched while they were offline.
    watched_since_ms: BTreeMap<NodeId, u64>,
    /// Periods in which machines may have had no controller to connect to, oldest first.
    outages_ms: Vec<Range<u64>>,
    /// The changes of the open window, other than `Offline`, oldest first.
    gathered: Vec<Change>,
    /// Watched nodes that are offline and not reported, with the time at which they disconnected.
    #[serde(skip)]
    timers: BTreeSet<(u64, NodeId)>,
}

impl NodeWatch {
    /// Nodes that disconnected before `start_ms` are not reported.
    pub fn new(start_ms: u64) -> Self {
        Self {
            reported_ms: start_ms..start_ms,
            exceptions: BTreeMap::new(),
            watched_since_ms: BTreeMap::new(),
            outages_ms: Vec::new(),
            gathered: Vec::new(),
            timers: BTreeSet::new(),
        }
    }

    /// Rebuilds the timers from all nodes.
    pub fn resume(&mut self, nodes: impl IntoIterator<Item = (NodeId, NodeStatus)>) {
        let exceptions = std::mem::take(&mut self.exceptions);
        let watched_since_ms = std::mem::take(&mut self.watched_since_ms);
        for (node, status) in nodes {
            if let Some(since_ms) = watched_since_ms.get(&node).filter(|_| !status.is_online) {
                self.watched_since_ms.insert(node, *since_ms);
            }
            if let Some(is_reported) = exceptions.get(&node).filter(|_| !status.is_online) {
                self.exceptions.insert(node, *is_reported);
            }
            self.start_timer(node, status);
        }
    }

    /// Restarts the delay at the end of the outage, for every timer that had not expired at its start.
    pub fn add_outage(&mut self, outage_ms: Range<u64>) {
        self.outages_ms.push(outage_ms);
        if self.outages_ms.len() > OUTAGES_MAX {
            let oldest = self.outages_ms.remove(0);
            self.outages_ms.iter_mut().take(1).for_each(|next| next.start = oldest.start);
        }
    }

    /// Records the effect of an event on a node. `after` is `None` if the event deleted it.
    pub fn observe(
        &mut self,
        node: NodeId,
        before: NodeStatus,
        after: Option<NodeStatus>,
        time_ms: u64,
    ) {
        let was_reported = self.is_reported(node, before);
        if let Some(since_ms) = self.delay_start_ms(node, before) {
            self.timers.remove(&(since_ms, node));
        }
        if after.is_none_or(|after| after.offline_since_ms.is_none()) {
            self.watched_since_ms.remove(&node);
        }
        let Some(after) = after else {
            self.exceptions.remove(&node);
            return;
        };
        if after.is_online {
            self.exceptions.remove(&node);
            if was_reported {
                self.gathered.push(Change { alert: Alert::Online, node, time_ms });
            }
        } else if before.is_online {
            // The time is in the reported range only if the clock was set back.
            let Range { start, end } = self.reported_ms;
            self.reported_ms = start.min(time_ms)..end.min(time_ms);
        } else {
            let is_newly_watched =
                after.is_watched && !before.is_watched && after.offline_since_ms.is_some();
            if is_newly_watched && !was_reported && self.watched_since_ms.len() < EXCEPTIONS_MAX {
                self.watched_since_ms.insert(node, time_ms);
            }
            let is_exception = was_reported != self.is_reported(node, after);
            if is_exception && self.exceptions.len() < EXCEPTIONS_MAX {
                self.exceptions.insert(node, was_reported);
            }
        }
        self.start_timer(node, after);
        if after.is_watched && before.is_faulty != after.is_faulty {
            self.gather_fault_change(node, after.is_faulty, time_ms);
        }
    }

    /// Removes and returns the oldest window that has closed by `now_ms`.
    pub fn next_due(&mut self, delay_ms: u64, now_ms: u64) -> Option<Vec<Change>> {
        let due_ms = self.due_ms(delay_ms).filter(|due_ms| *due_ms <= now_ms)?;
        if self.gathered_due_ms(delay_ms) == Some(due_ms) {
            return Some(std::mem::take(&mut self.gathered));
        }
        self.reported_ms.end = due_ms - delay_ms;
        let later = self.timers.split_off(&(self.reported_ms.end, NodeId::default()));
        let expired = std::mem::replace(&mut self.timers, later).into_iter();
        Some(
            expired
                .map(|(time_ms, node)| Change { alert: Alert::Offline, node, time_ms })
                .collect(),
        )
    }

    /// The time at which the next window closes.
    pub fn due_ms(&self, delay_ms: u64) -> Option<u64> {
        self.gathered_due_ms(delay_ms).into_iter().chain(self.offline_due_ms(delay_ms)).min()
    }

    fn gathered_due_ms(&self, delay_ms: u64) -> Option<u64> {
        let wait_ms = if self.gathered.len() < GATHERED_MAX { window_ms(delay_ms) } else { 0 };
        Some(self.gathered.first()?.time_ms + wait_ms)
    }

    fn offline_due_ms(&self, delay_ms: u64) -> Option<u64> {
        let (since_ms, _) = self.timers.first()?;
        let wait_ms = delay_ms + window_ms(delay_ms);
        let postpone = |due_ms: u64, outage: &Range<u64>| match due_ms > outage.start {
            true => due_ms.max(outage.end + wait_ms),
            false => due_ms,
        };
        Some(self.outages_ms.iter().fold(since_ms + wait_ms, postpone))
    }

    fn delay_start_ms(&self, node: NodeId, status: NodeStatus) -> Option<u64> {
        let since_ms = status.offline_since_ms?;
        Some(self.watched_since_ms.get(&node).map_or(since_ms, |it| since_ms.max(*it)))
    }

    fn is_reported(&self, node: NodeId, status: NodeStatus) -> bool {
        let is_in_range =
            self.delay_start_ms(node, status).is_some_and(|it| self.reported_ms.contains(&it));
        self.exceptions.get(&node).copied().unwrap_or(status.is_watched && is_in_range)
    }

    fn start_timer(&mut self, node: NodeId, status: NodeStatus) {
        let since_ms = self.delay_start_ms(node, status).filter(|it| *it >= self.reported_ms.end);
        if status.is_watched && !self.exceptions.contains_key(&node) {
            self.timers.extend(since_ms.map(|since_ms| (since_ms, node)));
        }
    }

    /// Two opposite changes in one window cancel each other.
    fn gather_fault_change(&mut self, node: NodeId, is_faulty: bool, time_ms: u64) {
        let is_opposite = |it: &Change| it.node == node && it.alert != Alert::Online;
        if let Some(index) = self.gathered.iter().position(is_opposite) {
            self.gathered.remove(index);
        } else {
            let alert = if is_faulty { Alert::Faulty } else { Alert::Recovered };
            self.gathered.push(Change { alert, node, time_ms });
        }
    }
}

fn window_ms(delay_ms: u64) -> u64 {
    (delay_ms / WINDOWS_PER_DELAY).clamp(1, WINDOW_MAX_MS)
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::webhook::node_watch::*;

    const DELAY_MS: u64 = 120_000;

    /// Runs steps of the form `SECONDS ACTION ARGUMENT` on nodes that are online at first. Returns one line per window.
    fn run(script: &str, is_restored_each_step: bool) -> String {
        let online = NodeStatus { is_watched: true, is_online: true, ..NodeStatus::default() };
        let (mut watch, mut nodes, mut lines) = (NodeWatch::new(0), BTreeMap::new(), Vec::new());
        for step in script.split(", ").chain(["99999 wait 0"]) {
            let [time, action, argument] = step.split(' ').collect::<Vec<_>>().try_into().unwrap();
            let (now_ms, number): (u64, u64) =
                (time.parse::<u64>().unwrap() * 1000, argument.parse().unwrap());
            if action == "outage-since" {
                watch.add_outage(number * 1000..now_ms);
            }
            while let (Some(due_ms), Some(changes)) =
                (watch.due_ms(DELAY_MS), watch.next_due(DELAY_MS, now_ms))
            {
                let show = |it: &Change| format!(" {:?} {}", it.alert, it.node.0.as_u128());
                lines.push(format!(
                    "{}{}",
                    due_ms / 1000,
                    String::from_iter(changes.iter().map(show))
                ));
            }
            let node = NodeId(uuid::Uuid::from_u128(number.into()));
            let before = nodes.remove(&node).unwrap_or(online);
            let after = match action {
                "down" => {
                    Some(NodeStatus { is_online: false, offline_since_ms: Some(now_ms), ..before })
                }
                "up" => Some(NodeStatus { is_online: true, offline_since_ms: None, ..before }),
                "replace" => {
                    Some(NodeStatus { is_online: false, offline_since_ms: None, ..before })
                }
                "watch" | "unwatch" => Some(NodeStatus { is_watched: action == "watch", ..before }),
                "fault" | "fix" => Some(NodeStatus { is_faulty: action == "fault", ..before }),
                "delete" => None,
                _ => Some(before),
            };
            watch.observe(node, before, after, now_ms);
            nodes.extend(after.map(|after| (node, after)));
            if is_restored_each_step {
                watch = serde_json::from_str(&serde_json::to_string(&watch).unwrap()).unwrap();
                watch.resume(nodes.clone());
            }
        }
        lines.join(", ")
    }

    #[track_caller]
    fn check(script: &str, expected: &str) {
        assert_eq!(run(script, false), expected, "{script}");
        assert_eq!(run(script, true), expected, "restored after each step: {script}");
    }

    #[test]
    fn offline_needs_the_delay_and_online_needs_an_offline() {
        check("10 down 1", "140 Offline 1");
        check("10 down 1, 139 up 1", "");
        check("10 down 1, 100 up 1, 101 down 1", "231 Offline 1");
        check("10 down 1, 500 up 1", "140 Offline 1, 510 Online 1");
        check("10 down 1, 500 up 1, 501 down 1", "140 Offline 1, 510 Online 1, 631 Offline 1");
        check("10 down 1, 500 up 1, 600 down 1, 601 up 1", "140 Offline 1, 510 Online 1");
        check("10 down 1, 50 edit 1, 500 edit 1", "140 Offline 1");
        check("10 down 1, 50 delete 1", "");
    }

    #[test]
    fn changes_within_a_window_are_returned_together() {
        check(
            "10 down 1, 19 down 2, 20 down 3, 500 up 3, 509 up 1, 511 up 2",
            "140 Offline 1 Offline 2, 150 Offline 3, 510 Online 3 Online 1, 521 Online 2",
        );
    }

    #[test]
    fn an_outage_of_the_controllers_reports_only_machines_that_stay_away() {
        // A restart logs all machines as offline.
        check("900 outage-since 5, 901 down 1, 901 down 2, 903 up 1", "1031 Offline 2");
        // The machines disconnected just before a day without a controller.
        check("10 down 1, 10 down 2, 86400 outage-since 11, 86460 up 1", "86530 Offline 2");
        check("10 down 1, 100 outage-since 90, 200 outage-since 190", "330 Offline 1");
        check(
            "10 down 1, 200 wait 0, 900 outage-since 300, 901 up 1",
            "140 Offline 1, 911 Online 1",
        );
        // The timer expired before the outage, while the receiver was down.
        check("10 down 1, 900 outage-since 300", "140 Offline 1");
        let failovers = (1..=40).map(|n| format!(", {} outage-since {}", n * 20, n * 20 - 1));
        check(&format!("10 down 1{}", String::from_iter(failovers)), "930 Offline 1");
    }

    #[test]
    fn a_node_that_changes_while_offline_keeps_its_pair_of_messages() {
        check("5 unwatch 1, 10 down 1, 500 up 1", "");
        check("10 down 1, 50 unwatch 1, 500 up 1", "");
        check("5 unwatch 1, 10 down 1, 500 watch 1, 505 up 1", "");
        check("5 unwatch 1, 10 down 1, 11 down 2, 500 watch 1, 505 up 1", "141 Offline 2");
        check("5 unwatch 1, 10 down 1, 500 watch 1, 900 up 1", "630 Offline 1, 910 Online 1");
        check("5 unwatch 1, 10 down 1, 11 down 2, 500 watch 1", "141 Offline 2, 630 Offline 1");
        check("10 down 1, 200 unwatch 1, 300 watch 1", "140 Offline 1");
        check("10 down 1, 200 unwatch 1, 500 up 1", "140 Offline 1, 510 Online 1");
        check("10 down 1, 200 replace 1, 500 up 1", "140 Offline 1, 510 Online 1");
    }

    #[test]
    fn a_fault_is_reported_unless_it_ends_within_its_window() {
        check("10 fault 1, 50 fix 1", "20 Faulty 1, 60 Recovered 1");
        check("10 fault 1, 12 fix 1", "");
        check("10 fault 1, 50 fix 1, 51 fault 1", "20 Faulty 1");
        check("5 unwatch 1, 10 fault 1", "");
    }

    #[test]
    fn timers_work_after_the_clock_was_set_back() {
        check("5000 down 1, 6000 delete 1, 10 down 2", "5130 Offline 1, 140 Offline 2");
    }
}
