//! Evaluates access rules against the flow logs: the replay of a change, each rule's usage, and a suggested policy.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::observations::flows::{Recorded, analyze_all};
use crate::service::policy::View;
use cvlan_core::Rejection;
use cvlan_core::auth::access::Permission;
use cvlan_core::flows::End;
use cvlan_core::policy::analysis::check::PolicySnapshot;
use cvlan_core::state::TenantState;
use cvlan_observations::{Conversation, DAY_MS, Party, Traffic, Window};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use cvlan_runtime::service::observations::window;
use cvlan_traffic::recording::{Exchange, Host, Recording, Target, departed_node};
use http::HeaderMap;
use http::header::USER_AGENT;
use std::sync::Arc;

const REPLAY_DEFAULT_MS: u64 = 7 * DAY_MS;
const USAGE_DEFAULT_MS: u64 = 30 * DAY_MS;
/// Maximum number of conversations in each list of a replay.
const LISTED_MAX: usize = 100;

/// The parameter `replay` of a preview or a plan.
#[derive(Clone, Copy)]
pub struct ReplayRequest {
    window: Window,
    is_explicit: bool,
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
        Ok(Some(Self { window, is_explicit: since.is_some() }))
    }

    /// Adds the replay to a preview. The failure of a default replay becomes a warning.
    pub async fn add_to(
        self,
        preview: &mut v1::PolicyPreview,
        app: &App,
        change: ReplayedChange,
    ) -> Result<(), Problem> {
        let mut warnings = Vec::from(preview.warnings.take().unwrap_or_default());
        match change.replay(app, self.window).await {
            Ok((replay, more)) => {
                preview.replay = Some(replay);
                warnings.extend(more);
            }
            Err(problem) if self.is_explicit => return Err(problem),
            Err(problem) => {
                warnings.push(format!("the recorded traffic was not replayed: {}", problem.detail));
            }
        }
        preview.warnings = Some(warnings.into());
        Ok(())
    }
}

/// Before 0.4, cvlanctl refuses a plan with a field that it does not know.
fn is_strict_client(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    ["cvlanctl/0.1.", "cvlanctl/0.2.", "cvlanctl/0.3."].iter().any(|old| agent.starts_with(old))
}

impl ReplayedChange {
    async fn replay(
        self,
        app: &App,
        window: Window,
    ) -> Result<(v1::FlowReplay, Vec<String>), Problem> {
        let Self { before, after, now_ms } = self;
        let replayed = analyze_all(app, before.clone(), window, move |recorded| {
            let found = cvlan_traffic::replay::replay(
                PolicySnapshot { tenant: &before, policy: &before.policy() },
                PolicySnapshot { tenant: &after, policy: &after.policy() },
                &recording(&before, &recorded),
                now_ms,
            );
            let conversations = &recorded.traffic.conversations;
            let flows = |indexes: &[usize]| {
                let listed =
                    indexes.iter().take(LISTED_MAX).filter_map(|at| conversations.get(*at));
                listed.map(|conversation| recorded.flow(conversation)).collect()
            };
            let replay = v1::FlowReplay {
                blocked: flows(&found.blocked),
                blocked_count: found.blocked.len() as u32,
                unblocked: flows(&found.unblocked),
                unblocked_count: found.unblocked.len() as u32,
                conversations: conversations.len() as u32,
                coverage: Some(recorded.coverage),
            };
            (replay, found.warnings)
        });
        replayed.await
    }
}

pub async fn usage(Call { cx, .. }: Call<op::PolicyUsageGet>) -> Reply<v1::PolicyUsage> {
    analyze(&cx, |view, recording, coverage| {
        let snapshot = PolicySnapshot { tenant: &view.tenant, policy: &view.policy };
        let rules = cvlan_traffic::usage::usage(snapshot, recording, view.now_ms);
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
    let found = analyze_all(&cx.app, view.tenant.clone(), window, move |recorded| {
        analysis(&view, &recording(&view.tenant, &recorded), recorded.coverage)
    });
    Ok(cx.read(found.await?))
}

/// Its exchanges have the order of the conversations.
fn recording(tenant: &TenantState, recorded: &Recorded) -> Recording {
    let traffic = &recorded.traffic;
    let departed = traffic.parties.iter().filter_map(|party| match party.end {
        End::Node(id) if !tenant.nodes.contains_key(&id) => {
            Some((id, departed_node(tenant.record.id, id, party.last.as_ref()?)))
        }
        End::Node(_) | End::Address(_) | End::Internet => None,
    });
    Recording {
        exchanges: traffic.conversations.iter().map(|it| exchange(traffic, it)).collect(),
        departed: departed.collect(),
        unlogged: recorded.unlogged.clone(),
        unobserved: recorded.unobserved.clone(),
        incomplete: recorded.incomplete.clone(),
    }
}

fn exchange(traffic: &Traffic, conversation: &Conversation) -> Exchange {
    let Conversation { from, to, service, is_denied, counters, last_ms, .. } = *conversation;
    Exchange {
        from: host(traffic.party(from)),
        to: host(traffic.party(to)),
        target: match service.is_folded {
            true => Target::Folded,
            false => Target::of(service.protocol, service.port),
        },
        is_denied,
        connections: counters.connections,
        packets_sent: counters.packets_sent,
        packets_received: counters.packets_received,
        last_ms,
    }
}

fn host(party: &Party) -> Host {
    match party.end {
        End::Node(id) => Host::Node(id),
        End::Address(address) => Host::Address(party.cvlan, address),
        End::Internet => Host::Internet(party.cvlan),
    }
}
