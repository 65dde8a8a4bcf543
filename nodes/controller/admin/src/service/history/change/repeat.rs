//! Rebuilds the response of an apply or a revert that is repeated with its `Idempotency-Key`.

use crate::service::history::change::access::compare;
use crate::service::history::change::revert::{origin_of, read_event};
use crate::service::history::past::head_at;
use crate::service::replay::{all, response_unavailable};
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::id::Seq;
use cvlan_core::machine::StateMachine;
use cvlan_core::rules::tenant_of;
use cvlan_core::settings::{SettingNames, diff_events};
use cvlan_core::{Actor, Rules};
use cvlan_proto::v1::{self, change_event::Kind, event::Body};
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::{App, Output};
use http::StatusCode;

/// The plan that the command at `first` applied. It has no notes, because the log does not record them.
pub async fn applied_plan(
    app: &App,
    actor: &Actor,
    first: Seq,
) -> Result<Output<v1::ChangePlan>, Problem> {
    let mut output = all(app, first).await?;
    let (events, last) = (std::mem::take(&mut output.body), output.at.seq);
    let event = events.first().ok_or_else(|| response_unavailable(first))?;
    let tenant = tenant_of(event);
    let mut plan = v1::ChangePlan { first_seq: first.0, last_seq: last.0, ..Default::default() };
    if let Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::Reverted(reverted)) })) =
        &event.body
    {
        // The reverted events may have been trimmed since.
        let seq = Seq(reverted.reverted_seq.max(reverted.to_seq));
        let source = read_event(app, seq).await.ok().flatten();
        let source = source.unwrap_or(v1::Event { seq: seq.0, ..Default::default() });
        match reverted.reverted_seq {
            0 => plan.to = Some(v1::Moment { seq: seq.0, time: source.time }),
            _ => plan.reverts = Some(origin_of(&source)),
        }
    }
    let unavailable = |problem: Problem| match problem.status {
        StatusCode::GONE => response_unavailable(first),
        _ => problem,
    };
    let before = head_at(app, tenant, Seq(first.0.saturating_sub(1))).await.map_err(unavailable)?;
    let shows_users = permit(&app.log.head().state, actor, Permission::UsersRead, tenant).is_ok();
    let time_ms = output.time_ms;
    let plan = app.analyses.run_admitted(tenant, Lane::Write, move || {
        let mut after = before.state.clone();
        events.iter().for_each(|event| Rules::apply(&mut after, event));
        let names = SettingNames { states: &[&after, &before.state], tenant, shows_users };
        let changes = diff_events(&before.state, &after, tenant, &events);
        plan.planned_at = before.checkpoint().to_string();
        plan.changes = changes.iter().map(|change| names.display(change)).collect();
        plan.access =
            Some(compare((&before.state, time_ms), (&after, time_ms), tenant, shows_users)?);
        Ok::<_, Problem>(plan)
    });
    let plan = plan.await??;
    Ok(output.map(|_| plan))
}
