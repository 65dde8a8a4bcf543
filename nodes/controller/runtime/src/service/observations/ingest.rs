//! Checks and stores an agent's batch. A node reports only conversations that it is an end of, or forwards. Whatever is
//! refused leaves a gap under its name.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::observations::subjects;
use crate::service::observations::window::CLOCK_TOLERANCE_MS;
use cvlan_core::flows::{CLOCK_CORRECTION_MIN_S, End, FlowLogs};
use cvlan_core::net::internet::is_on_internet;
use cvlan_core::policy::topology::Topology;
use cvlan_core::state::Reached;
use cvlan_core::sync::network_map::{NodeView, node_view};
use cvlan_observations::{
    GAP_CLOCK, SubjectKey, Timeline, Vantage, Window, hour_of, loss_report, mark_clock_offset,
};
use cvlan_proto::v1::{self, observation::Kind};
use http::StatusCode;
use ipnet::IpNet;
use std::sync::OnceLock;

pub const GAP_REFUSED: &str = "refused";
/// A row expires by its reporter's clock, so a clock that is further ahead is not corrected.
const AHEAD_MAX_S: i64 = 7 * 86_400;

/// Returns the reporter's view if its CVLAN has flow logs. An agent drops a refused batch, so a lagging controller must not refuse.
pub async fn require_flow_logs(app: &App, mut view: NodeView) -> Result<NodeView, Problem> {
    if !view.cvlan.record.flow_logs.is_on() {
        view = newest_view(app, &view).await?;
    }
    match view.cvlan.record.flow_logs.is_on() {
        true => Ok(view),
        false => Err(Problem::new(StatusCode::CONFLICT, "flow_logs_off", "flow logs are off")),
    }
}

async fn newest_view(app: &App, view: &NodeView) -> Result<NodeView, Problem> {
    app.linearize().await?;
    Ok(node_view(&app.log.head().state, view.node.id)?)
}

/// Returns the local store's position after the batch.
pub async fn store(app: &App, view: NodeView, mut batch: v1::FlowBatch) -> Result<u64, Problem> {
    let now_ms = now_ms().saturating_add_signed(app.log.status().clock_offset_ms);
    let offset_s = clock_offset_s(batch.sent_ms, now_ms);
    let is_clock_wrong = batch.sent_ms.abs_diff(now_ms) > CLOCK_TOLERANCE_MS;
    // On the reporter's clock.
    let latest_ms = (now_ms + CLOCK_TOLERANCE_MS).saturating_add_signed(-offset_s * 1000);
    let oldest_ms = now_ms.saturating_sub(app.observations.limits.flows_ms);
    let retained = Window { since_ms: oldest_ms, until_ms: latest_ms };
    let untimely =
        batch.reports.extract_if(.., |it| hour_of(it).intersection(retained).is_none()).count();
    for report in &mut batch.reports {
        for loss in &mut report.losses {
            loss.until_ms = loss.until_ms.min(latest_ms);
            loss.since_ms = loss.since_ms.min(latest_ms);
        }
        if offset_s != 0 {
            mark_clock_offset(report, offset_s);
        }
    }
    batch.reports.extend((untimely > 0).then(|| present_gap(GAP_REFUSED)));

    // The store divides the records at the changes that it knows.
    subjects::await_current(app).await?;
    let mut reporter = Reporter::new(app, view, offset_s)?;
    if !batch.reports.iter_mut().all(|report| reporter.stamp_all(report)) {
        // The agent may know a node or a route before this controller does.
        let view = newest_view(app, &reporter.view).await?;
        subjects::await_current(app).await?;
        reporter = Reporter::new(app, view, offset_s)?;
        let gaps = Vec::from_iter(batch.reports.iter_mut().filter_map(|it| reporter.sift(it)));
        batch.reports.extend(gaps);
    }
    batch.reports.extend(is_clock_wrong.then(|| present_gap(GAP_CLOCK)));
    write(app, &reporter.view, batch.reports).await
}

/// The seconds to add to a reporter's times.
fn clock_offset_s(sent_ms: u64, now_ms: u64) -> i64 {
    let offset_s = now_ms
        .checked_signed_diff(sent_ms)
        .filter(|_| sent_ms > 0)
        .map(|ms| (ms + 500).div_euclid(1000));
    offset_s
        .filter(|s| s.unsigned_abs() >= CLOCK_CORRECTION_MIN_S && *s >= -AHEAD_MAX_S)
        .unwrap_or(0)
}

/// Records the gap of a batch that could not be read.
pub async fn store_refusal(app: &App, view: &NodeView) -> Result<u64, Problem> {
    write(app, view, vec![present_gap(GAP_REFUSED)]).await
}

fn present_gap(cause: &str) -> v1::FlowReport {
    let now_ms = now_ms();
    loss_report(cause, Window { since_ms: now_ms, until_ms: now_ms }, 0)
}

async fn write(app: &App, view: &NodeView, reports: Vec<v1::FlowReport>) -> Result<u64, Problem> {
    let observation = |report| {
        let flows = v1::ObservedFlows { reporter: view.node.id.0.into(), report: Some(report) };
        v1::Observation { tenant_id: view.node.tenant.0.into(), kind: Some(Kind::Flows(flows)) }
    };
    app.observations.write(reports.into_iter().map(observation).collect()).await
}

struct Reporter {
    view: NodeView,
    cvlan_id: String,
    clock_offset_s: i64,
    timeline: Timeline,
    topology: OnceLock<Topology>,
}

/// The hour of a report, and the prefixes that its reporter routed in it.
struct ReportedHour {
    time: Window,
    routes: Vec<IpNet>,
}

impl Reporter {
    fn new(app: &App, view: NodeView, clock_offset_s: i64) -> Result<Self, Problem> {
        let timeline = app.observations.store()?.timeline(view.node.tenant);
        Ok(Self {
            cvlan_id: view.node.cvlan.text(),
            clock_offset_s,
            view,
            timeline,
            topology: OnceLock::new(),
        })
    }

    /// Returns false at the first record that it may not report.
    fn stamp_all(&self, report: &mut v1::FlowReport) -> bool {
        let hour = self.hour(report);
        report.records.iter_mut().all(|record| self.stamp(record, &hour))
    }

    /// Removes the records that it may not report, and returns their gap.
    fn sift(&self, report: &mut v1::FlowReport) -> Option<v1::FlowReport> {
        let hour = self.hour(report);
        let refused = report.records.extract_if(.., |record| !self.stamp(record, &hour));
        let connections = refused.map(|record| record.connections).reduce(u64::saturating_add)?;
        Some(loss_report(GAP_REFUSED, hour.time, connections))
    }

    fn hour(&self, report: &v1::FlowReport) -> ReportedHour {
        let time = hour_of(report).shifted(self.clock_offset_s * 1000);
        let around = Window {
            since_ms: time.since_ms.saturating_sub(CLOCK_TOLERANCE_MS),
            until_ms: time.until_ms + CLOCK_TOLERANCE_MS,
        };
        let spans = self.timeline.spans(SubjectKey::Node(self.view.node.id), around);
        let routes = spans.flat_map(|(_, node)| &node.routes).filter_map(|it| it.parse().ok());
        ReportedHour { time, routes: routes.collect() }
    }

    fn stamp(&self, record: &mut v1::FlowRecord, hour: &ReportedHour) -> bool {
        self.vantage(record, hour).inspect(|vantage| record.vantage = *vantage as u32).is_some()
    }

    fn vantage(&self, record: &v1::FlowRecord, hour: &ReportedHour) -> Option<Vantage> {
        let time_ms = hour.time.since_ms + u64::from(record.first_s) * 1000 + 999;
        let end = |bytes: &[u8]| Some(self.timeline.resolve(End::parse(bytes)?, time_ms));
        let from = end(&record.initiator).filter(|end| self.may_name(*end, hour))?;
        let to = end(&record.responder).filter(|end| self.may_name(*end, hour))?;

        let own = End::Node(self.view.node.id);
        let is_gateway = self.view.node.reached == Reached::AsGateway;
        if from == own {
            Some(Vantage::Initiator)
        } else if to == own {
            Some(Vantage::Responder)
        } else if is_gateway {
            [from, to].into_iter().any(|end| self.passes_gateway(end)).then_some(Vantage::Gateway)
        } else if self.routes(from, hour) {
            Some(Vantage::Initiator)
        } else {
            self.routes(to, hour).then_some(Vantage::Responder)
        }
    }

    /// A node must be of this tenant. An address on the internet needs the second setting of the switch.
    fn may_name(&self, end: End, hour: &ReportedHour) -> bool {
        let cvlan = &self.view.cvlan.record;
        match end {
            End::Node(id) => !self.timeline.entries(SubjectKey::Node(id)).is_empty(),
            End::Address(address) if is_on_internet(address) => {
                let ranges = [Some(cvlan.ipv4.into()), cvlan.ipv6.map(IpNet::from)];
                let mut subnets = ranges.iter().flatten().chain(&hour.routes);
                cvlan.flow_logs == FlowLogs::Internet
                    || subnets.any(|it| it.prefix_len() > 0 && it.contains(&address))
                    || !self.topology().is_internet(address)
            }
            End::Address(_) | End::Internet => true,
        }
    }

    /// A gateway never sees the packets between two nodes that are each other's peers.
    fn passes_gateway(&self, end: End) -> bool {
        let End::Node(id) = end else { return true };
        let mut entries = self.timeline.entries(SubjectKey::Node(id)).iter();
        entries.any(|node| node.behind_gateway && node.cvlan_id == self.cvlan_id)
    }

    /// A default route does not lead to the subnets of other routers.
    fn routes(&self, end: End, hour: &ReportedHour) -> bool {
        hour.routes.iter().any(|route| match (end, route.prefix_len()) {
            (End::Node(_), _) => false,
            (End::Internet, length) => length == 0,
            (End::Address(address), 0) => self.topology().longest_match(address).is_none(),
            (End::Address(address), _) => route.contains(&address),
        })
    }

    fn topology(&self) -> &Topology {
        self.topology.get_or_init(|| Topology::of(&self.view.tenant, self.view.node.cvlan))
    }
}
