//! Reads the revocations that a revert has to keep.

use crate::base::problem::Problem;
use crate::service::App;
use crate::service::history::audit_permit;
use cvlan_core::Rules;
use cvlan_core::id::{NodeId, Seq, TenantId};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::settings::Revocations;
use cvlan_proto::v1::RevertRequest;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use tokio::task::spawn_blocking;

/// Number of events per read.
const BATCH: usize = 4_096;
const ALL: &str = "all";

/// The nodes whose revocations a request undoes.
pub(super) struct NamedNodes {
    is_all: bool,
    ids: BTreeSet<NodeId>,
}

impl NamedNodes {
    pub(super) fn parse(request: &RevertRequest) -> Result<Self, Problem> {
        let texts: Vec<String> = request.undo_revocations.clone().unwrap_or_default().into();
        let ids: Result<_, _> = texts.iter().filter(|it| *it != ALL).map(|it| it.parse()).collect();
        let ids = ids.map_err(|_| {
            Problem::invalid("revert_invalid", "`undoRevocations` takes the ids of nodes, or `all`")
        })?;
        // The revert of one resource names it.
        let is_all = !request.kind.is_empty() || texts.iter().any(|it| it == ALL);
        Ok(Self { is_all, ids })
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.is_all || self.ids.contains(&NodeId::of(id))
    }
}

/// Reads the log itself, because the audit view may lag or be incomplete.
pub(super) async fn read_revocations(
    app: &App,
    reader: TenantId,
    mut revocations: Revocations,
    seqs: RangeInclusive<Seq>,
) -> Result<Revocations, Problem> {
    if !revocations.needs_events() {
        return Ok(revocations);
    }

    let _permit = audit_permit(app, reader).await?;
    let mut next = *seqs.start();
    while seqs.contains(&next) {
        let mut page = app.log.history(next, BATCH).await?;
        page.retain(|(seq, _)| seqs.contains(seq));
        if page.first().is_none_or(|(seq, _)| *seq != next) {
            return Err(Problem::internal(format!("the log lacks event {next}")));
        }
        next = Seq(next.0 + page.len() as u64);

        let observed = spawn_blocking(move || {
            for (_, bytes) in &page {
                revocations.observe(&Rules::decode(bytes).map_err(Problem::internal)?);
            }
            Ok::<_, Problem>(revocations)
        });
        revocations = observed.await.map_err(Problem::internal)??;
    }
    Ok(revocations)
}
