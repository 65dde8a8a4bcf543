//! A histogram of a tenant's changes over time.

use super::{audit_permit, query_invalid};
use crate::service::call::{Call, Reply};
use crate::service::history::past::{earliest_moment, resolve_moment};
use cvlan_core::Rules;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::{StateMachine, present_ms};
use cvlan_core::moment::Moment;
use cvlan_core::rules::timestamp;
use cvlan_operations as op;
use cvlan_operations::query::BUCKETS_MAX;
use cvlan_projections::{ChangeFilter, Views};
use cvlan_proto::v1;
use cvlan_raft::HistoryError;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use cvlan_runtime::service::app::list::Params;

const BUCKETS_DEFAULT: u64 = 60;

/// GET /tenants/{t}/activity. The default range is the tenant's whole retained history.
pub async fn get(Call { cx, .. }: Call<op::ActivityGet>) -> Reply<v1::Activity> {
    let app = &cx.app;
    let tenant = cx.tenant()?;
    let params = &cx.query;
    let (reader, buckets) =
        (cx.caller()?.session.tenant(), params.number("buckets", BUCKETS_DEFAULT)?);
    if !(1..=BUCKETS_MAX).contains(&buckets) {
        return Err(query_invalid(format!("buckets must be between 1 and {BUCKETS_MAX}")));
    }
    let earliest_ms = earliest_moment(app).await?.1.max(tenant.record.created_ms);
    let until_ms = time_of(app, reader, params, "until").await?;
    let until_ms =
        until_ms.unwrap_or_else(|| present_ms(cx.head.time_ms, now_ms()).max(cx.head.time_ms));
    let since_ms =
        time_of(app, reader, params, "since").await?.unwrap_or(earliest_ms.min(until_ms));
    if since_ms > until_ms {
        return Err(query_invalid("since is after until; swap them"));
    }
    let _permit = audit_permit(app, reader).await?;
    let before = last_event_at(app, since_ms.saturating_sub(1)).await?;
    let first = Seq((before.0 + 1).max(app.log.status().history_from));
    let seqs = first..=last_event_at(app, until_ms).await?;
    let filter = ChangeFilter { tenant: Some(tenant.record.id), ..ChangeFilter::default() };
    let count = move |views: &Views| {
        views.change_histogram(&filter, &seqs, &(since_ms..=until_ms), buckets as usize)
    };
    let counts = app.read_view(reader, count).await?;
    let [since, until, earliest] = [since_ms, until_ms, earliest_ms].map(|ms| Some(timestamp(ms)));
    Ok(cx.read(v1::Activity { since, until, counts, earliest }))
}

/// A time or an age stands for itself, even outside the retained history. An event number stands for its event's time.
async fn time_of(
    app: &App,
    reader: TenantId,
    params: &Params,
    parameter: &str,
) -> Result<Option<u64>, Problem> {
    let Some(text) = params.get(parameter) else { return Ok(None) };
    Ok(Some(match text.parse() {
        Ok(Moment::Now) => now_ms(),
        Ok(Moment::Time(time_ms)) => time_ms,
        Ok(Moment::Age(age_ms)) => now_ms().saturating_sub(age_ms),
        Ok(Moment::Event(_) | Moment::Checkpoint(_)) | Err(_) => {
            let seq = resolve_moment(app, reader, parameter, text).await?;
            let seq = seq.0.max(app.log.status().history_from).max(1);
            app.retained_event(Seq(seq)).await?.as_ref().map_or(0, Rules::time_ms)
        }
    }))
}

/// Returns 0 for a time before the retained history.
async fn last_event_at(app: &App, time_ms: u64) -> Result<Seq, Problem> {
    match app.log.seq_at_time(time_ms).await {
        Err(HistoryError::Trimmed { .. }) => Ok(Seq(0)),
        seq => Ok(seq?),
    }
}
