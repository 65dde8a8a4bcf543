//! Evaluates access rules against the flow logs: the replay of a change, each rule's usage, and a suggested policy.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::observations::flows::{Recorded, analyze_all};
use crate::service::observations::recording::take_recording;
use crate::service::policy::View;
use cvlan_core::Rejection;
use cvlan_core::auth::access::Permission;
use cvlan_core::policy::analysis::check::PolicySnapshot;
use cvlan_core::state::TenantState;
use cvlan_observations::{Conversation, DAY_MS, Window, timestamp};
use cvlan_operations as op;
use cvlan_operations::query::REPLAY_LIMIT_MAX;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use cvlan_runtime::service::observations::window;
use cvlan_traffic::recording::Recording;
use http::HeaderMap;
use http::header::USER_AGENT;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const REPLAY_DEFAULT_MS: u64 = 7 * DAY_MS;
const USAGE_DEFAULT_MS: u64 = 30 * DAY_MS;
const REPLAY_LIMIT_DEFAULT: u64 = 100;
/// Maximum number of summed scans in a replay.
const SCANS_MAX: usize = 100;

/// The parameter `replay` of a preview or a plan.
#[derive(Clone, Copy)]
pub struct ReplayRequest {
    window: Window,
    is_explicit: bool,
    offset: usize,
    limit: usize,
}

/// A tenant before and after a change.
pub struct ReplayedChange {
    pub before: Arc<TenantState>,
    pub after: Arc<TenantState>,
    pub now_ms: u64,
}

impl ReplayRequest {
    /// `None` if the response has no replay.
    pub fn of(cx: &CallContext) -> Result<Option<Self>, Problem> {
        let since = cx.query.get("replay");
        let may_read = cx.caller()?.has_permission(Permission::FlowsRead, cx.tenant_id());
        let has_logs = cx.tenant()?.cvlans.values().any(|cvlan| cvlan.record.flow_logs.is_on());
        match since {
            Some("off") => return Ok(None),
            Some(_) if !may_read => {
                let detail = "your role or API key cannot read flow logs; omit replay";
                return Err(Rejection::forbidden("forbidden", detail).into());
            }
            None if !may_read || !has_logs || is_strict_client(&cx.headers) => return Ok(None),
            Some(_) | None => {}
        }
        let window = window::parse(since, None, REPLAY_DEFAULT_MS).map_err(|_| {
            let since = since.unwrap_or_default();
            let detail = format!("replay is {since:?}; use an age such as 7d, a past time, or off");
            Problem::invalid("moment_invalid", detail)
        })?;
        let offset = cx.query.number("replayOffset", 0)? as usize;
        let limit = cx.query.number("replayLimit", REPLAY_LIMIT_DEFAULT)?;
        if !(1..=REPLAY_LIMIT_MAX).contains(&limit) {
            let detail = format!("replayLimit is {limit}; use 1 to {REPLAY_LIMIT_MAX}");
            return Err(Problem::invalid("query_invalid", detail));
        }
        Ok(Some(Self { window, is_explicit: since.is_some(), offset, limit: limit as usize }))
    }

    /// Adds the replay to a preview. The failure of a default replay becomes a warning.
    pub async fn add_to(
        self,
        preview: &mut v1::PolicyPreview,
        app: &App,
        change: ReplayedChange,
    ) -> Result<(), Problem> {
        let mut warnings = Vec::from(preview.warnings.take().unwrap_or_default());
        match change.replay(app, self).await {
            Ok((replay, more)) => {
                preview.replay = Some(replay);
                warnings.extend(more);
            }
            Err(problem) if self.is_explicit => return Err(problem),
            Err(problem) => {
                warnings.push(format!(
                    "the recorded traffic was not replayed, so this preview does not show which \
                     recent connections the change affects: {}",
                    problem.detail
                ));
            }
        }
        preview.warnings = Some(warnings.into());
        Ok(())
    }
}

/// Before 0.4, cvlanctl refuses a plan with a field that it does not know.
fn is_strict_client(headers: &HeaderMap) -> bool {
    ["cvlanctl/0.1.", "cvlanctl/0.2.", "cvlanctl/0.3."].iter().any(|old| is_client(headers, old))
}

fn is_client(headers: &HeaderMap, prefix: &str) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(prefix.as_bytes()))
}

impl ReplayedChange {
    async fn replay(
        self,
        app: &App,
        ReplayRequest { window, offset, limit, .. }: ReplayRequest,
    ) -> Result<(v1::FlowReplay, Vec<String>), Problem> {
        let Self { before, after, now_ms } = self;
        let replayed = analyze_all(app, before.clone(), window, move |mut recorded| {
            let found = cvlan_traffic::replay::replay(
                PolicySnapshot { tenant: &before, policy: &before.policy() },
                PolicySnapshot { tenant: &after, policy: &after.policy() },
                &take_recording(&mut recorded),
                now_ms,
            );
            let conversations = &recorded.traffic.conversations;
            let flow = |index: &usize| {
                let probe = found.probes.contains(index).then_some(true);
                Some(v1::Flow { probe, ..recorded.flow(conversations.get(*index)?) })
            };
            let flows = |indexes: &[usize]| {
                indexes.iter().skip(offset).take(limit).filter_map(flow).collect()
            };
            let replay = v1::FlowReplay {
                blocked: flows(&found.blocked),
                blocked_count: found.blocked.len() as u32,
                unblocked: flows(&found.unblocked),
                unblocked_count: found.unblocked.len() as u32,
                conversations: conversations.len() as u32,
                scans: sum_scans(&recorded, &found.probes),
                coverage: Some(recorded.coverage),
            };
            (replay, found.warnings)
        });
        replayed.await
    }
}

fn sum_scans(recorded: &Recorded, probes: &BTreeSet<usize>) -> Vec<v1::FlowScan> {
    let mut scans = BTreeMap::<_, Vec<&Conversation>>::new();
    for probe in probes.iter().filter_map(|index| recorded.traffic.conversations.get(*index)) {
        scans.entry((probe.from, probe.is_denied)).or_default().push(probe);
    }
    let mut scans = Vec::from_iter(scans.into_values());
    scans.sort_by_key(|probes| Reverse(probes.len()));
    let sums = scans.iter().take(SCANS_MAX).filter_map(|probes| {
        let v1::Flow { from, to, verdict, .. } = recorded.flow(probes.first()?);
        let responders = BTreeSet::from_iter(probes.iter().map(|probe| probe.to)).len() as u32;
        Some(v1::FlowScan {
            from,
            to: to.filter(|_| responders == 1),
            responders,
            verdict,
            conversations: probes.len() as u32,
            connections: probes.iter().map(|probe| probe.counters.connections).sum(),
            last_at: probes.iter().map(|probe| probe.last_ms).max().map(timestamp),
        })
    });
    sums.collect()
}

pub async fn usage(Call { cx, .. }: Call<op::PolicyUsageGet>) -> Reply<v1::PolicyUsage> {
    analyze(&cx, |view, recording, coverage| {
        let snapshot = PolicySnapshot { tenant: &view.tenant, policy: &view.policy };
        let rules = cvlan_traffic::usage::review(snapshot, recording, &coverage, view.now_ms);
        v1::PolicyUsage { rules, coverage: Some(coverage) }
    })
    .await
}

pub async fn suggest(Call { cx, .. }: Call<op::PolicySuggest>) -> Reply<v1::PolicySuggestion> {
    analyze(&cx, |view, recording, coverage| v1::PolicySuggestion {
        coverage: Some(coverage),
        ..cvlan_traffic::suggest::suggest(&view.names(), recording, view.now_ms)
    })
    .await
}

async fn analyze<T: Send + 'static>(
    cx: &CallContext,
    analysis: fn(&View, &Recording, v1::FlowCoverage) -> T,
) -> Reply<T> {
    let view = View::of(cx)?;
    let window = window::parse(cx.query.get("since"), cx.query.get("until"), USAGE_DEFAULT_MS)?;
    let ignores_starts = is_client(&cx.headers, "cvlanctl/0.4.");
    let found = analyze_all(&cx.app, view.tenant.clone(), window, move |mut recorded| {
        let v1::FlowCoverage { starts, warnings, .. } = &mut recorded.coverage;
        warnings.extend(starts.iter().filter(|_| ignores_starts).map(|start| {
            format!(
                "recorded since {} in {}",
                start.since.unwrap_or_default().to_utc_text(),
                start.cvlan
            )
        }));
        analysis(&view, &take_recording(&mut recorded), recorded.coverage)
    });
    Ok(cx.read(found.await?))
}
