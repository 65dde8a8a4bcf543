//! What a query of flows could not observe: CVLANs without flow logs, nodes that do not report, and gaps.

use cvlan_core::flows::{HOUR_MS, LOSS_CRASH, LOSS_LIMIT, LOSS_SPOOL_FULL};
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::state::TenantState;
use cvlan_observations::{Gap, SubjectKey, Traffic, Window, timestamp};
use cvlan_proto::v1;
use cvlan_runtime::service::observations::ingest::{GAP_CLOCK, GAP_REFUSED};
use cvlan_runtime::service::observations::subjects::{
    UNOBSERVED_APP, UNOBSERVED_NO_GATEWAY, UNOBSERVED_VPP,
};
use cvlan_runtime::service::observations::unsent::{
    GAP_UNSENT, REPORT_INTERVAL_MS, offline_since_ms,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of nodes and of gaps in a response, and of names in a sentence.
const LISTED_MAX: usize = 100;
const NAMED_MAX: usize = 5;

const GAP_OFF: &str = "off";
const GAP_OFFLINE: &str = "offline";
const GAP_RETENTION: &str = "retention";
const GAP_SIZE_LIMIT: &str = "size_limit";
const GAP_CATCHING_UP: &str = "catching_up";

/// The circumstances of a query.
#[derive(Clone, Copy)]
pub(super) struct Queried {
    /// It ends in the present at the latest.
    pub window: Window,
    pub retained_since_ms: u64,
    /// This controller has what the other voters have acknowledged.
    pub is_current: bool,
}

#[derive(Default)]
pub(super) struct Coverage {
    pub message: v1::FlowCoverage,
    pub unobserved: BTreeSet<NodeId>,
    pub incomplete: BTreeSet<NodeId>,
    pub unlogged: BTreeSet<CvlanId>,
}

impl Coverage {
    pub fn of(tenant: &TenantState, traffic: &Traffic, queried: Queried) -> Self {
        let mut coverage = Self::default();
        coverage.unlogged = coverage.add_cvlans(tenant, traffic, queried.window);
        let unlogged = tenant.nodes.values().filter(|node| coverage.unlogged.contains(&node.cvlan));
        coverage.unobserved.extend(unlogged.map(|node| node.id));
        coverage.add_nodes(tenant, traffic, queried.window);
        coverage.add_store(traffic, queried);

        let message = &mut coverage.message;
        let lasting = message.gaps.iter().filter(|gap| gap.cause != GAP_UNSENT);
        coverage.incomplete = lasting.filter_map(|gap| gap.node_id.parse().ok()).collect();
        message.since = Some(timestamp(queried.window.since_ms));
        message.until = Some(timestamp(queried.window.until_ms));
        message.unobserved.sort_by(|a, b| a.name.cmp(&b.name));
        // Offline laptops are many, and must not displace a known loss.
        message.gaps.sort_by_key(|gap| {
            let until = gap.until.unwrap_or_default().seconds;
            (!gap.node_id.is_empty(), gap.cause == GAP_OFFLINE, Reverse(until))
        });
        message.warnings = warnings(message);
        message.unobserved_count = message.unobserved.len() as u32;
        message.gap_count = message.gaps.len() as u32;
        message.unobserved.truncate(LISTED_MAX);
        message.gaps.truncate(LISTED_MAX);
        coverage
    }

    /// Returns those that were off at the window's end.
    fn add_cvlans(
        &mut self,
        tenant: &TenantState,
        traffic: &Traffic,
        window: Window,
    ) -> BTreeSet<CvlanId> {
        let mut off = BTreeSet::new();
        for (name, id) in &tenant.cvlan_names {
            let spans = traffic.timeline.spans(SubjectKey::Cvlan(*id), window);
            let on: Vec<_> = spans.map(|(time, _)| time).collect();
            if on.last().is_none_or(|last| last.until_ms < window.until_ms) {
                off.insert(*id);
            }
            if on.is_empty() {
                self.message.cvlans_off.push(name.to_string());
                continue;
            }
            self.message.cvlans_on.push(name.to_string());
            let starts = [window.since_ms].into_iter().chain(on.iter().map(|it| it.until_ms + 1));
            let ends = on.iter().map(|it| it.since_ms).chain([window.until_ms]);
            for (since_ms, until_ms) in starts.zip(ends) {
                self.add_gap(GAP_OFF, name, Window { since_ms, until_ms });
            }
        }
        off
    }

    fn add_nodes(&mut self, tenant: &TenantState, traffic: &Traffic, window: Window) {
        let timeline = &traffic.timeline;
        self.message.gaps.extend(traffic.gaps.iter().map(|gap| gap.to_proto(timeline)));
        for key in timeline.keys() {
            let SubjectKey::Node(id) = key else { continue };
            let spans = || timeline.spans(key, window);
            if let Some((_, node)) = spans().find(|(_, node)| !node.unobserved.is_empty()) {
                self.unobserved.insert(id);
                self.message.unobserved.push(v1::UnobservedNode {
                    node_id: id.text(),
                    name: node.name.clone(),
                    cause: node.unobserved.clone(),
                });
            } else if let Some(time) = spans().map(|(time, _)| time).reduce(Window::hull) {
                self.message
                    .gaps
                    .extend(offline_gap(tenant, id, time).map(|it| it.to_proto(timeline)));
            }
        }
    }

    fn add_store(&mut self, traffic: &Traffic, queried: Queried) {
        let Queried { window, retained_since_ms, is_current } = queried;
        let is_evicted = traffic.floor_ms > retained_since_ms + HOUR_MS;
        let cause = if is_evicted { GAP_SIZE_LIMIT } else { GAP_RETENTION };
        self.add_gap(
            cause,
            "",
            Window { until_ms: window.until_ms.min(traffic.floor_ms), ..window },
        );
        if !is_current {
            self.add_gap(GAP_CATCHING_UP, "", window);
        }
    }

    /// Ignores an empty time.
    fn add_gap(&mut self, cause: &str, name: &str, time: Window) {
        self.message.gaps.extend((time.since_ms < time.until_ms).then(|| v1::FlowGap {
            name: name.to_owned(),
            cause: cause.to_owned(),
            since: Some(timestamp(time.since_ms)),
            until: Some(timestamp(time.until_ms)),
            ..Default::default()
        }));
    }
}

fn offline_gap(tenant: &TenantState, reporter: NodeId, within: Window) -> Option<Gap> {
    let since_ms = offline_since_ms(tenant, reporter)?.saturating_sub(REPORT_INTERVAL_MS);
    let time = within.intersection(Window { since_ms, until_ms: u64::MAX })?;
    Some(Gap { reporter, cause: GAP_OFFLINE.to_owned(), time, connections: 0 })
}

/// One sentence for each cause.
fn warnings(coverage: &v1::FlowCoverage) -> Vec<String> {
    let mut warnings = Vec::new();
    if !coverage.cvlans_off.is_empty() {
        let names = list(coverage.cvlans_off.iter());
        warnings.push(format!("flow logs were off in {names}"));
    }

    let gaps = by_cause(&coverage.gaps, |gap| &gap.cause);
    warnings.extend(gaps.into_iter().map(|(cause, gaps)| gap_warning(cause, &gaps)));

    let unobserved = by_cause(&coverage.unobserved, |node| &node.cause);
    warnings.extend(unobserved.into_iter().map(|(cause, nodes)| {
        let kind = match cause {
            UNOBSERVED_APP => "Tailscale apps",
            UNOBSERVED_NO_GATEWAY => "devices without a gateway",
            UNOBSERVED_VPP => "VPP gateways and their devices",
            _ => "agents and vrouters before version 0.4",
        };
        let names = list(nodes.iter().map(|node| &node.name));
        format!("{kind} do not report, so only their reporting peers record them: {names}")
    }));
    warnings
}

fn gap_warning(cause: &str, gaps: &[&v1::FlowGap]) -> String {
    let names = list(gaps.iter().map(|gap| &gap.name));
    let since = gaps.iter().filter_map(|gap| gap.since).min_by_key(|time| time.seconds);
    let until = gaps.iter().filter_map(|gap| gap.until).max_by_key(|time| time.seconds);
    let [since, until] = [since, until].map(|time| time.unwrap_or_default().to_utc_text());
    let incomplete =
        |why| format!("the flows of {names} have gaps between {since} and {until}: {why}");
    match cause {
        GAP_OFF if gaps.len() == 1 => format!("{names} has no flow logs from {since} to {until}"),
        GAP_OFF => incomplete("flow logs were off"),
        GAP_OFFLINE => format!("offline nodes may have flows that they have not sent: {names}"),
        GAP_RETENTION => format!("flows before {until} have expired"),
        GAP_SIZE_LIMIT => format!("flows before {until} were removed to limit the store's size"),
        GAP_CATCHING_UP => "this controller has not fetched all flows of the others".to_owned(),
        GAP_REFUSED => incomplete("the controller refused some records"),
        GAP_UNSENT => incomplete("reporting ended, possibly before the last records were sent"),
        GAP_CLOCK => incomplete("the reporter's clock is wrong"),
        LOSS_CRASH => incomplete("the reporter stopped without saving its counters"),
        LOSS_SPOOL_FULL => incomplete("the reporter could not keep its unsent records"),
        LOSS_LIMIT => incomplete("there were too many conversations to record"),
        _ => incomplete("there are too many conversations for one query; narrow it"),
    }
}

fn by_cause<T>(items: &[T], cause: fn(&T) -> &String) -> BTreeMap<&str, Vec<&T>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    items.iter().for_each(|item| groups.entry(cause(item).as_str()).or_default().push(item));
    groups
}

fn list<'n>(names: impl Iterator<Item = &'n String>) -> String {
    let names = BTreeSet::from_iter(names.map(String::as_str));
    let first = Vec::from_iter(names.iter().copied().take(NAMED_MAX)).join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
