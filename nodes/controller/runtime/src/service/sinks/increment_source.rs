//! Reads closed increments of flows for a sink with the prefix `ecs+`. Its ledger is a file beside its position.

use super::observation_source::{ObservationSource, into_batches};
use super::source::{Next, SinkSource};
use super::target::Target;
use super::{OBSERVATIONS_DIR, SinkCursor, ecs_line, syslog_message};
use crate::base::blocking::blocking;
use crate::base::clock::now_ms;
use crate::base::disk::{DISK_FULL, DiskSpace};
use crate::service::App;
use crate::service::observations::shared_store::has_space;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_observations::increments::{Ledger, LinePage};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const LEDGER_EXTENSION: &str = "db";
const JOURNAL_EXTENSION: &str = "db-journal";
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub(super) struct IncrementSource {
    observations: ObservationSource,
    cursor: Arc<SinkCursor>,
    /// `None` before the first use, and after a failure.
    ledger: Arc<Mutex<Option<Ledger>>>,
}

impl SinkSource for IncrementSource {
    fn subscribe(&self) -> watch::Receiver<u64> {
        self.observations.subscribe()
    }

    fn head(&self) -> Result<Checkpoint, String> {
        self.observations.head()
    }

    fn can_resume(&self, stored: Checkpoint) -> bool {
        self.observations.can_resume(stored)
    }

    async fn read(&self, sent: Checkpoint, is_settled: bool) -> Result<Next, String> {
        let source = self.clone();
        blocking(move || source.read_page(sent, is_settled)).await
    }

    async fn acknowledge(&self, at: Checkpoint) -> Result<(), String> {
        let source = self.clone();
        blocking(move || source.with_ledger(|ledger| ledger.acknowledge(at.seq.0))).await
    }
}

impl IncrementSource {
    pub fn new(observations: ObservationSource, target: &Target) -> Self {
        let cursor = Arc::new(SinkCursor::new(&observations.app.site.data, target));
        Self { observations, cursor, ledger: Arc::default() }
    }

    fn read_page(&self, sent: Checkpoint, is_settled: bool) -> io::Result<Next> {
        let page = match self.with_ledger(|ledger| ledger.pending(sent.seq.0))? {
            Some(page) => page,
            None if has_space(DiskSpace::of(&self.cursor.data), true) => {
                self.count_page(sent.seq.0)?
            }
            // An acknowledgement frees the space of the lines in flight.
            None if !is_settled => return Ok(Next::Settle),
            None => {
                return Err(io::Error::other(format!("{DISK_FULL}, except for the log's reserve")));
            }
        };
        Ok(Next::Batches(into_batches(page.lines), Checkpoint { seq: Seq(page.position), ..sent }))
    }

    fn count_page(&self, after: u64) -> io::Result<LinePage> {
        let app = &self.observations.app;
        let store = app.observations.store().map_err(|problem| io::Error::other(problem.detail))?;
        let head = app.log.head();
        let host = self.observations.is_syslog.then(syslog_message::host);
        let now_ms = now_ms().saturating_add_signed(app.log.status().clock_offset_ms);
        let since_ms = now_ms.saturating_sub(app.observations.limits.flows_ms);
        self.with_ledger(|ledger| {
            ledger.count_page(&store, after, since_ms, |increment| {
                ecs_line::encode(increment, &head.state, app.member, host.as_deref())
            })
        })
    }

    fn with_ledger<T>(
        &self,
        job: impl FnOnce(&mut Ledger) -> cvlan_observations::Result<T>,
    ) -> io::Result<T> {
        let path = self.cursor.path().with_extension(LEDGER_EXTENSION);
        let failure = |error: cvlan_observations::Error| {
            io::Error::other(format!(
                "cannot use the sink's ledger {}, which tracks the exported flows: {error}; see \
                 docs/siem.md",
                path.display()
            ))
        };
        let mut slot = self.ledger.lock();
        let mut ledger = match slot.take() {
            Some(ledger) => ledger,
            None => {
                self.cursor.create_dir()?;
                Ledger::open(&path).map_err(failure)?
            }
        };
        let result = job(&mut ledger).map_err(failure)?;
        *slot = Some(ledger);
        Ok(result)
    }
}

/// Deletes the ledgers of removed sinks once their flows have expired. A sink that returns earlier needs its ledger.
pub async fn run_ledger_cleanup(app: Arc<App>) {
    loop {
        tokio::time::sleep(CLEANUP_INTERVAL).await;
        let app = app.clone();
        if let Err(error) = blocking(move || delete_expired_ledgers(&app)).await {
            tracing::warn!(
                error,
                "cannot delete the files in which removed sinks tracked their exported flows; \
                 retrying"
            );
        }
    }
}

fn delete_expired_ledgers(app: &App) -> io::Result<()> {
    let data = &app.site.data;
    let entries = match std::fs::read_dir(data.join(OBSERVATIONS_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let cursors: Vec<_> =
        app.copies.sinks.iter().map(|it| SinkCursor::new(data, &it.target).path()).collect();
    // The store retains whole hours.
    let retention = Duration::from_millis(app.observations.limits.flows_ms) + CLEANUP_INTERVAL;
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == LEDGER_EXTENSION || it == JOURNAL_EXTENSION)
            && !cursors.contains(&path.with_extension(""))
            && path.metadata()?.modified()?.elapsed().is_ok_and(|age| age > retention)
        {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}
