//! Completes the ledgers of tenants with events below feature level 11, by a replay of the log.

use crate::service::history::audit_permit;
use crate::service::history::past::{earliest_moment, head_at};
use cvlan_core::change::LedgerGap;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::{Context, StateMachine as _};
use cvlan_core::rules::{LEVEL_10, LedgerReplay};
use cvlan_core::settings::Scratch;
use cvlan_core::{Command, Meta, Rules, State};
use cvlan_raft::{Head, PastError};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::app::ledger_replay::Replay;
use cvlan_runtime::service::{App, Caller};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between attempts after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The state of `base`, with a ledger that covers the tenant's retained events after `since`.
pub(super) async fn with_complete_ledger(
    app: &App,
    reader: TenantId,
    base: &Head<State>,
    tenant: TenantId,
    since: Seq,
) -> Result<State, Problem> {
    if base.state.tenants.get(&tenant).is_none_or(|it| it.has_complete_ledger()) {
        return Ok(base.state.clone());
    }
    let since = since.max(earliest_moment(app).await?.0).min(base.seq);
    let is_usable =
        |it: &Replay| it.tenant == Some(tenant) && it.first <= since && it.last <= base.seq;
    let cached = app.ledger_replay.0.lock().clone().filter(is_usable);
    let replay = match cached {
        Some(replay) => replay,
        None => replay_after(app, reader, since, Some(tenant), LedgerGap::Entries).await?,
    };

    let _permit = audit_permit(app, reader).await?;
    let replay = replay.advance(app, base.seq).await?;
    let state = replay.ledgers.complete(&base.state, tenant);
    *app.ledger_replay.0.lock() = Some(replay);
    Ok(state)
}

/// Holds back a command that the complete ledger would decide otherwise, such as the creation of a revoked user. It needs
/// level 10, and waits for the leader to complete the ledger.
pub async fn await_if_needed(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    command: &Command,
) -> Result<(), Problem> {
    let is_complete =
        || app.log.head().state.tenants.get(&tenant).is_none_or(|it| it.has_complete_ledger());
    if is_complete() {
        return Ok(());
    }
    let head = app.log.head();
    let completed =
        with_complete_ledger(app, caller.session.tenant(), &head, tenant, Seq(0)).await?;
    let context = Context {
        epoch: head.epoch,
        next_seq: Seq(head.seq.0 + 1),
        time_ms: head.time_ms,
        clock_ms: head.time_ms,
        level: head.feature_level,
        supported_level: Rules::LEVEL,
    };
    let meta = Meta { actor: caller.actor(), ..Meta::default() };
    let decide = |state: &State| Scratch::new(state, &context, &meta).decide(command).ok();
    if decide(&completed) == decide(&head.state) {
        return Ok(());
    }

    app.require_level(LEVEL_10)?;
    let completion = async {
        while !is_complete() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::time::timeout(COMPLETION_TIMEOUT, completion).await.map_err(|_| {
        let detail = "the leader is still reading this tenant's earlier revocations; nothing was done, so retry";
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 5)
    })
}

/// Runs until it is dropped, and acts while this member is the leader.
pub async fn run_completion(app: Arc<App>) {
    // No gap opens at the newest level, so the search for gaps ends.
    let mut is_finished = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let head = app.log.head();
        app.ledger_replay.0.lock().take_if(|replay| {
            let tenant = replay.tenant.and_then(|id| head.state.tenants.get(&id));
            tenant.is_none_or(|it| it.has_complete_ledger())
        });
        let level = head.feature_level;
        is_finished = is_finished
            || level >= LedgerGap::Versions.level()
                && head.state.tenants.values().all(|it| LedgerGap::of(it, level).is_none());
        drop(head);
        if is_finished {
            continue;
        }

        if let Err(problem) = complete_ledgers(&app).await {
            tracing::info!(code = problem.code, detail = %problem.detail, "failed to complete the ledgers");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The tenants for which this member has to act.
fn incomplete_tenants(app: &App, gap: LedgerGap) -> Vec<TenantId> {
    let head = app.log.head();
    if head.feature_level < gap.level() || !app.log.is_leader() {
        return Vec::new();
    }
    let tenants =
        head.state.tenants.values().filter(|it| LedgerGap::of(it, gap.level()) == Some(gap));
    tenants.map(|it| it.record.id).collect()
}

async fn complete_ledgers(app: &App) -> Result<(), Problem> {
    fill_gap(app, LedgerGap::Entries).await?;
    fill_gap(app, LedgerGap::Versions).await
}

async fn fill_gap(app: &App, gap: LedgerGap) -> Result<(), Problem> {
    if incomplete_tenants(app, gap).is_empty() {
        return Ok(());
    }
    let (since, _) = earliest_moment(app).await?;
    // No command waits for versions, so they can wait for the history that other members have.
    if gap == LedgerGap::Versions && awaits_older_history(app, since).await {
        return Ok(());
    }
    let mut replay = replay_after(app, TenantId::default(), since, None, gap).await?;

    // A tenant needs another round if it has many entries, or has had an event meanwhile.
    while let tenants @ [_, ..] = incomplete_tenants(app, gap).as_slice() {
        for tenant in tenants {
            let head = app.log.head();
            replay = replay.advance(app, head.seq).await?;
            if let Some(command) = replay.ledgers.next_command(&head.state, *tenant) {
                app.command(Meta::default(), command).await?;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

async fn awaits_older_history(app: &App, moment: Seq) -> bool {
    let Some(before) = moment.0.checked_sub(1) else { return false };
    matches!(app.log.state_at(0, Seq(before)).await, Err(PastError::Fetching | PastError::Busy))
}

async fn replay_after(
    app: &App,
    reader: TenantId,
    last: Seq,
    tenant: Option<TenantId>,
    gap: LedgerGap,
) -> Result<Replay, Problem> {
    let start = match last {
        Seq(0) => State::default(),
        _ => head_at(app, reader, last).await?.state.clone(),
    };
    let converted = spawn_blocking(move || LedgerReplay::new(start, gap));
    Ok(Replay { ledgers: converted.await.map_err(Problem::internal)?, first: last, last, tenant })
}
