//! Queries of the recorded traffic.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::observations::coverage::{Coverage, Queried};
use crate::service::observations::filter::{Filter, Names, invalid};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::flows::End;
use cvlan_core::id::NodeId;
use cvlan_core::state::TenantState;
use cvlan_observations::{Conversation, DAY_MS, Timeline, Traffic, Window};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::observations::{replication, subjects, window};
use cvlan_runtime::service::{App, Output};
use cvlan_traffic::recording::Recording;
use sha2::{Digest, Sha256};
use std::cmp::Reverse;
use std::sync::Arc;

/// A tenant's conversations in a window, and what they lack.
pub struct Recorded {
    pub traffic: Traffic,
    pub coverage: v1::FlowCoverage,
    /// What analyses need of the coverage. It has no conversations.
    pub missing: Recording,
    pub window: Window,
    pub tenant: Arc<TenantState>,
}

impl Recorded {
    pub fn flow(&self, conversation: &Conversation) -> v1::Flow {
        let mut flow = self.traffic.flow(conversation);
        for end in flow.from.iter_mut().chain(&mut flow.to) {
            end.deleted =
                end.node_id.parse::<NodeId>().is_ok_and(|id| !self.tenant.nodes.contains_key(&id));
        }
        flow
    }
}

/// Analyses all conversations of the window, in the job that reads them, so that no result waits in a queue. The caller checks
/// the permission.
pub async fn analyze_all<T: Send + 'static>(
    app: &App,
    tenant: Arc<TenantState>,
    window: Window,
    analysis: impl FnOnce(Recorded) -> T + Send + 'static,
) -> Result<T, Problem> {
    scan(app, tenant, window, |_, _| Ok(Filter::default()), analysis).await
}

/// Applies a request's filters, and renders the result off the threads that serve requests.
pub(super) async fn query<T: Send + 'static>(
    cx: &CallContext,
    period_ms: fn(Window) -> Option<u64>,
    render: impl FnOnce(Recorded) -> T + Send + 'static,
) -> Result<T, Problem> {
    let window = window::parse(cx.query.get("since"), cx.query.get("until"), DAY_MS)?;
    let head = cx.head.clone();
    let params = cx.query.clone();
    let filter = move |tenant: &TenantState, timeline: &Timeline| {
        Filter::parse(&params, &Names { state: &head.state, tenant, timeline }, period_ms(window))
    };
    scan(&cx.app, cx.tenant.clone().ok_or_else(tenant_unknown)?, window, filter, render).await
}

async fn scan<T: Send + 'static>(
    app: &App,
    tenant: Arc<TenantState>,
    window: Window,
    filter: impl FnOnce(&TenantState, &Timeline) -> Result<Filter, Problem> + Send + 'static,
    render: impl FnOnce(Recorded) -> T + Send + 'static,
) -> Result<T, Problem> {
    let store = app.observations.store()?;
    // A store that cannot be written can still be read.
    let has_names = subjects::await_current(app).await.is_ok();
    let now_ms = now_ms().max(app.log.head().time_ms + 1);
    let queried = Queried {
        window: Window { until_ms: now_ms.clamp(window.since_ms, window.until_ms), ..window },
        retained_since_ms: now_ms.saturating_sub(app.observations.limits.flows_ms),
        is_current: replication::is_current(app),
        has_refused: !has_names || app.observations.has_refused(),
    };

    let id = tenant.record.id;
    let job = move || {
        let filter = filter(&tenant, &store.timeline(id))?;
        Ok::<_, Problem>(store.traffic(id, window, &filter).map(|traffic| {
            let Coverage { message, recording } = Coverage::of(&tenant, &traffic, queried);
            render(Recorded { traffic, coverage: message, missing: recording, window, tenant })
        }))
    };
    app.analyses.run(id, Lane::Flows, job).await??.map_err(|error| app.observations.fail(error))
}

pub async fn list(Call { cx, .. }: Call<op::FlowList>) -> Reply<v1::FlowList> {
    let page = Page::parse(&cx.query)?;
    let render = move |all: Recorded| (all.traffic.conversations.len(), page.render(all));
    let (total, list) = query(&cx, |_| None, render).await?;
    Ok(Output { total: Some(total as u64), ..cx.read(list) })
}

/// A conversation's place in a list: the sorted value, and a hash of its identity that all controllers share.
type Rank = Reverse<(u64, u64)>;

struct Page {
    value: fn(&Conversation) -> u64,
    after: Option<Rank>,
    limit: usize,
}

impl Page {
    fn parse(query: &Params) -> Result<Self, Problem> {
        let value: fn(&Conversation) -> u64 = match query.get("sort").unwrap_or_default() {
            "" | "last" => |it| it.last_ms,
            "connections" => |it| it.counters.connections,
            "bytes" => |it| it.counters.bytes(),
            other => {
                return Err(invalid(format!("sort: {other:?} is not last, connections or bytes")));
            }
        };
        let rank = |text: &str| {
            let (value, hash) = text.split_once('.')?;
            Some(Reverse((value.parse().ok()?, hash.parse().ok()?)))
        };
        let after = query.get("cursor").filter(|text| !text.is_empty()).map(|text| {
            let detail = "cursor must be the nextCursor of an earlier page";
            rank(text).ok_or_else(|| Problem::invalid("cursor_invalid", detail))
        });
        Ok(Self { value, after: after.transpose()?, limit: query.limit()? })
    }

    fn render(&self, recorded: Recorded) -> v1::FlowList {
        let traffic = &recorded.traffic;
        let rank = |it| Reverse(((self.value)(it), identity_hash(traffic, it)));
        let ranked = traffic.conversations.iter().map(|it| (rank(it), it));
        let mut rest: Vec<_> = ranked.filter(|(rank, _)| Some(*rank) > self.after).collect();
        rest.sort_unstable_by_key(|(rank, _)| *rank);
        let has_more = rest.len() > self.limit;
        rest.truncate(self.limit);

        let last = rest.last().filter(|_| has_more);
        let cursor = last.map(|(Reverse((value, hash)), _)| format!("{value}.{hash}"));
        v1::FlowList {
            items: rest.iter().map(|(_, it)| recorded.flow(it)).collect(),
            next_cursor: cursor.unwrap_or_default(),
            coverage: Some(recorded.coverage),
        }
    }
}

fn identity_hash(traffic: &Traffic, conversation: &Conversation) -> u64 {
    let Conversation { from, to, service, is_denied, .. } = *conversation;
    let mut hash = Sha256::new();
    for party in [from, to].map(|index| traffic.party(index)) {
        hash.update(party.end.to_bytes());
        match (party.end, &party.then) {
            (End::Node(_), Some(then)) => hash.update(then.since_ms.to_be_bytes()),
            _ => hash.update(party.cvlan.0),
        }
    }
    hash.update(service.port.to_be_bytes());
    hash.update([service.protocol, service.is_folded.into(), is_denied.into()]);
    u64::from_be_bytes(hash.finalize().first_chunk().copied().unwrap_or_default())
}
