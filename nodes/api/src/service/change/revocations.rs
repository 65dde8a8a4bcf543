//! Completes a tenant's ledger with the revocations from before feature level 9, by a replay of the log.

use crate::base::problem::Problem;
use crate::service::App;
use crate::service::history::audit_permit;
use crate::service::past::{earliest_moment, head_at};
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::{apply_with_ledger, tenant_of};
use cvlan_core::settings::{Action, ResourceKind};
use cvlan_core::{Rules, State};
use cvlan_proto::v1::ResourceChange;
use cvlan_raft::Head;
use std::sync::Arc;
use tokio::task::spawn_blocking;

/// Number of events per read.
const BATCH: usize = 4_096;

/// Returns true if the change could undo a revocation, which is worth a replay.
pub(super) fn may_undo_revocation(change: &ResourceChange) -> bool {
    matches!(ResourceKind::parse(&change.kind), Some(ResourceKind::Node | ResourceKind::User))
        && change.action != Action::Delete.as_str()
        && change.fields.iter().any(|it| {
            ["key", "role"].contains(&it.field.as_str())
                || it.field == "status" && it.after == ["active"]
        })
}

/// The state of `base`, with a ledger that covers the retained events after `since`. `None` if its own ledger does.
pub(super) async fn with_earlier_revocations(
    app: &App,
    reader: TenantId,
    base: &Head<State>,
    tenant: TenantId,
    since: Seq,
) -> Result<Option<State>, Problem> {
    let complete_after =
        base.state.tenants.get(&tenant).and_then(|it| it.ledger.complete_after).unwrap_or(base.seq);
    if complete_after <= since {
        return Ok(None);
    }
    let since = since.max(earliest_moment(app).await?.0);
    if complete_after <= since {
        return Ok(None);
    }

    let start = match since {
        Seq(0) => State::default(),
        _ => head_at(app, reader, since).await?.state.clone(),
    };
    let _permit = audit_permit(app, reader).await?;
    let replayed = replay(app, start, tenant, Seq(since.0 + 1), base.seq).await?;

    let mut state = base.state.clone();
    if let Some((current, replayed)) =
        state.tenants.get_mut(&tenant).zip(replayed.tenants.get(&tenant))
    {
        Arc::make_mut(&mut Arc::make_mut(current).ledger).add_earlier(&replayed.ledger);
    }
    Ok(Some(state))
}

/// Reads the log itself, because the audit view may lag or be incomplete.
async fn replay(
    app: &App,
    mut state: State,
    tenant: TenantId,
    mut next: Seq,
    last: Seq,
) -> Result<State, Problem> {
    while next <= last {
        let mut page = app.log.history(next, BATCH).await?;
        page.retain(|(seq, _)| *seq <= last);
        if page.first().is_none_or(|(seq, _)| *seq != next) {
            return Err(Problem::internal(format!("the log lacks event {next}")));
        }
        next = Seq(next.0 + page.len() as u64);

        let applied = spawn_blocking(move || {
            for (_, bytes) in &page {
                let event = Rules::decode(bytes).map_err(Problem::internal)?;
                if [tenant, TenantId::default()].contains(&tenant_of(&event)) {
                    apply_with_ledger(&mut state, &event);
                }
            }
            Ok::<_, Problem>(state)
        });
        state = applied.await.map_err(Problem::internal)??;
    }
    Ok(state)
}
