//! Past states: resolves a moment to an event, and rebuilds the state after it.

use cvlan_core::id::{Checkpoint, Seq, TenantId};
use cvlan_core::log::entry_decode;
use cvlan_core::machine::StateMachine;
use cvlan_core::moment::Moment;
use cvlan_core::{Rules, State};
use cvlan_raft::{Head, PastError};
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use http::StatusCode;
use std::sync::Arc;

/// A time this far ahead still means the present, because the client's clock may run fast.
const CLOCK_TOLERANCE_MS: u64 = 5_000;

/// Maximum number of characters of a malformed moment that an error repeats.
const QUOTED_CHARS_MAX: usize = 64;

/// Resolves an event number, an RFC 3339 time or an age such as `2h` to the last event at or before it. Errors name
/// `parameter`. A time before the first event gives 0, the empty state. No state is rebuilt, so no quota is used.
pub async fn resolve_moment(
    app: &App,
    _reader: TenantId,
    parameter: &str,
    text: &str,
) -> Result<Seq, Problem> {
    let moment = text.parse().map_err(|error| {
        let quoted: String = text.chars().take(QUOTED_CHARS_MAX).collect();
        let detail = format!("{parameter}: {quoted:?} is not a moment; {error}");
        Problem::invalid("moment_invalid", detail)
    })?;
    match moment {
        Moment::Now => Ok(app.newest_head().await?.seq),
        Moment::Event(seq) => resolve_event(app, parameter, seq).await,
        Moment::Checkpoint(checkpoint) => resolve_checkpoint(app, parameter, checkpoint).await,
        Moment::Time(time_ms) => resolve_time(app, parameter, time_ms).await,
        Moment::Age(age_ms) => resolve_time(app, parameter, now_ms().saturating_sub(age_ms)).await,
    }
}

/// The state after event `seq`. It checks no permission. `reader` is the caller's own tenant, whose share of the replay
/// queue is used. The result counts against a memory bound until it is dropped, so do not hold it across a slow write.
pub async fn head_at(app: &App, reader: TenantId, seq: Seq) -> Result<Arc<Head<State>>, Problem> {
    if seq > app.log.head().seq {
        app.newest_head().await?;
    }
    match app.log.state_at(reader.0.as_u128(), seq).await {
        Ok(head) => Ok(head),
        Err(error) => Err(to_problem(app, &format!("event {seq}"), error).await),
    }
}

/// The first moment that [`head_at`] can rebuild, which is 0 unless history was trimmed or is being fetched. The time
/// is that of the next event, in milliseconds since 1970: history can be resolved by time from there on.
pub async fn earliest_moment(app: &App) -> Result<(Seq, u64), Problem> {
    // Without the pin, a trim could remove the next event before it is read.
    let _pin = app.log.pin_history(Seq(1));
    let seq = app.log.earliest_moment().await?;
    let time_ms = match app.log.history(Seq(seq.0 + 1), 1).await?.first() {
        Some((_, bytes)) => Rules::time_ms(&Rules::decode(bytes).map_err(Problem::internal)?),
        None => app.log.head().time_ms,
    };
    Ok((seq, time_ms))
}

async fn resolve_event(app: &App, parameter: &str, seq: Seq) -> Result<Seq, Problem> {
    let mut last = app.log.head().seq;
    if seq > last {
        last = app.newest_head().await?.seq;
    }
    let checked =
        if seq > last { Err(PastError::Future { last }) } else { app.log.check_moment(seq).await };
    match checked {
        Ok(()) => Ok(seq),
        Err(error) => Err(to_problem(app, &format!("{parameter}: event {seq}"), error).await),
    }
}

/// A checkpoint of an earlier epoch is valid only if its event survived the restore that ended that epoch.
async fn resolve_checkpoint(
    app: &App,
    parameter: &str,
    checkpoint: Checkpoint,
) -> Result<Seq, Problem> {
    let (head, seq) = (app.log.head(), checkpoint.seq);
    if checkpoint.epoch == head.epoch {
        return resolve_event(app, parameter, seq).await;
    }
    if seq <= head.seq {
        resolve_event(app, parameter, seq).await?;
        if let Some(entry) = app.log.entries_from(seq, 1).await?.first()
            && entry_decode(&entry.frame).map_err(Problem::internal)?.epoch == checkpoint.epoch.0
        {
            return Ok(seq);
        }
    }
    let detail = format!(
        "{parameter}: checkpoint {checkpoint} belongs to another cluster, or was lost in a restore; \
         use a time instead"
    );
    Err(Problem::invalid("moment_invalid", detail))
}

async fn resolve_time(app: &App, parameter: &str, time_ms: u64) -> Result<Seq, Problem> {
    let subject = format!("{parameter}: {}", rfc3339(time_ms));
    let mut last_ms = app.log.head().time_ms;
    // Other members may have later events before that time.
    if time_ms >= last_ms {
        last_ms = app.newest_head().await?.time_ms;
    }
    let clock_ms = now_ms();
    if time_ms > last_ms.max(clock_ms + CLOCK_TOLERANCE_MS) {
        let detail = format!(
            "{subject} is in the future; the controller's time is {}, and a time without an offset \
             means UTC",
            rfc3339(clock_ms)
        );
        return Err(Problem::invalid("moment_in_future", detail));
    }
    match app.log.moment_at_time(time_ms).await {
        Ok(seq) => Ok(seq),
        Err(error) => Err(to_problem(app, &subject, error).await),
    }
}

async fn to_problem(app: &App, subject: &str, error: PastError) -> Problem {
    match error {
        PastError::Future { last } => {
            let detail = format!("{subject} does not exist yet; the last event is {last}");
            Problem::invalid("moment_in_future", detail)
        }
        PastError::Trimmed { first } => {
            let by_time = earliest_moment(app).await.map(|(_, ms)| format!(", or {}", rfc3339(ms)));
            let detail = format!(
                "{subject} is before the retained history; the earliest moment is event {first}{}",
                by_time.unwrap_or_default()
            );
            Problem::new(StatusCode::GONE, "history_gone", detail)
        }
        PastError::Fetching => {
            let detail = format!(
                "{subject} is in history that this controller is still fetching; try again, or use \
                 another controller"
            );
            Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "history_fetching", detail, 10)
        }
        PastError::Busy => {
            let detail = "too many history queries are running; try again";
            Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
        }
        PastError::History(error) => error.into(),
    }
}
