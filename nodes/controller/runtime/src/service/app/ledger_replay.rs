//! A replay of the log that builds the ledgers of revocations.

use crate::base::problem::Problem;
use crate::base::task::spawn_blocking;
use crate::service::App;
use cvlan_core::Rules;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::{LedgerReplay, tenant_of};
use parking_lot::Mutex;

/// Number of events per read.
const BATCH: usize = 4_096;

/// The replay of the last plan, which the next plan of that tenant continues.
#[derive(Default)]
pub struct ReplayCache(pub Mutex<Option<Replay>>);

#[derive(Clone)]
pub struct Replay {
    pub ledgers: LedgerReplay,
    /// It has the events after this one, up to `last`.
    pub first: Seq,
    pub last: Seq,
    /// `None` replays all tenants.
    pub tenant: Option<TenantId>,
}

impl Replay {
    /// Reads the log itself, because the audit view may lag or be incomplete.
    pub async fn advance(mut self, app: &App, end: Seq) -> Result<Self, Problem> {
        while self.last < end {
            let next = Seq(self.last.0 + 1);
            let mut page = app.log.history(next, BATCH).await?;
            page.retain(|(seq, _)| *seq <= end);
            if page.first().is_none_or(|(seq, _)| *seq != next) {
                return Err(Problem::internal(format!("the log lacks event {next}")));
            }

            let applied = spawn_blocking(move || {
                for (seq, bytes) in &page {
                    let event = Rules::decode(bytes).map_err(Problem::internal)?;
                    let owner = tenant_of(&event);
                    if owner.is_nil() || self.tenant.is_none_or(|it| it == owner) {
                        self.ledgers.apply(&event);
                    }
                    self.last = *seq;
                }
                Ok::<_, Problem>(self)
            });
            self = applied.await.map_err(Problem::internal)??;
        }
        Ok(self)
    }
}
