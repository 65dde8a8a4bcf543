//! Async access to the SQL views. The log's observer feeds them, and readers wait for them to catch
//! up.

use crate::Log;
use crate::base::problem::Problem;
use crate::base::quota::FairQueue;
use crate::base::task::spawn_blocking;
use cvlan_core::id::{Checkpoint, Seq, TenantId};
use cvlan_core::machine::StateMachine;
use cvlan_core::{Rules, State};
use cvlan_projections::{
    Error, History, HistoryReadError, PostgresStatus, PostgresUrl, Views, Writer,
};
use cvlan_proto::v1::Event;
use cvlan_raft::{Applied, Events, Head, HistoryError};
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum time that a reader waits for the view to catch up.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum concurrent reads per tenant, out of the view's four. A search in a large tenant takes
/// most of a second.
const READS_PER_TENANT: usize = 2;

/// The views and their writer thread.
pub struct ViewFeed {
    views: Arc<Views>,
    read_queue: FairQueue,
    /// `None` before the start and after the stop.
    writer: Mutex<Option<Writer>>,
    position: watch::Sender<Checkpoint>,
    /// The log position at startup. A rebuilt view is ready once it has reached it.
    startup_checkpoint: Mutex<Checkpoint>,
    /// The optional PostgreSQL view. No request waits for it.
    postgres: Mutex<Option<Postgres>>,
}

struct Postgres {
    url: String,
    writer: Writer,
    status: Arc<PostgresStatus>,
}

impl From<Error> for Problem {
    fn from(e: Error) -> Self {
        match e {
            Error::Busy
            | Error::Log(_)
            | Error::Gap { .. }
            | Error::Fenced
            | Error::Standby
            | Error::Ahead { .. } => {
                Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, e.code(), e.to_string(), 1)
            }
            Error::Cursor | Error::Sort { .. } | Error::Filter { .. } | Error::Search(_) => {
                Problem::invalid(e.code(), e.to_string())
            }
            Error::Sql(_) | Error::File(_) | Error::Column(_) => Problem::internal(e),
            Error::Postgres(_) | Error::Url(_) | Error::Foreign => Problem::internal(e),
        }
    }
}

impl ViewFeed {
    /// Opens the database file. This blocks.
    pub fn open(path: &Path) -> Result<Arc<Self>, Error> {
        let views = Arc::new(Views::open(path)?);
        let position = watch::channel(views.checkpoint()?).0;
        let (read_queue, writer, postgres) =
            (FairQueue::new(READS_PER_TENANT), Mutex::new(None), Mutex::new(None));
        let startup_checkpoint = Mutex::default();
        Ok(Arc::new(Self { views, read_queue, writer, position, startup_checkpoint, postgres }))
    }

    /// Starts following the log from the view's own checkpoint.
    pub fn start(self: &Arc<Self>, log: &Log) -> Result<(), Error> {
        let feed = self.clone();
        let advanced = move |checkpoint| {
            feed.position.send_replace(checkpoint);
        };
        *self.startup_checkpoint.lock() = log.head().checkpoint();
        let writer = Writer::start(self.views.clone(), history(log), Box::new(advanced))?;
        *self.writer() = Some(writer);
        push_current_head(log, |head| self.push(head, NoEvents));
        Ok(())
    }

    /// Starts maintaining a PostgreSQL view, or standing by for the member that does. Does not
    /// block.
    pub fn start_postgres(&self, url: &PostgresUrl, log: &Log) -> Result<(), Error> {
        let member = log.clone();
        let (writer, status) =
            Writer::postgres(url.clone(), history(log), Box::new(move || member.is_leader()))?;
        *self.postgres.lock() = Some(Postgres { url: url.to_string(), writer, status });
        push_current_head(log, |head| self.push_postgres(head, NoEvents));
        Ok(())
    }

    /// Returns the PostgreSQL view's URL, without its password, and its status.
    pub fn postgres(&self) -> Option<(String, Arc<PostgresStatus>)> {
        self.postgres.lock().as_ref().map(|p| (p.url.clone(), p.status.clone()))
    }

    /// Applies the queued events and stops. This blocks.
    pub fn stop(&self) {
        let (writer, postgres) = (self.writer().take(), self.postgres.lock().take());
        drop((postgres, writer));
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock()
    }

    fn push_postgres(
        &self,
        head: &Head<State>,
        events: impl std::ops::Deref<Target = [Event]> + Send + 'static,
    ) {
        if let Some(postgres) = self.postgres.lock().as_ref() {
            postgres.writer.push(head.state.clone(), head.checkpoint(), events);
        }
    }

    fn push(
        &self,
        head: &Head<State>,
        events: impl std::ops::Deref<Target = [Event]> + Send + 'static,
    ) {
        if let Some(writer) = self.writer().as_ref() {
            writer.push(head.state.clone(), head.checkpoint(), events);
        }
    }

    /// Queues an applied entry. Never blocks.
    pub fn applied(&self, applied: &Applied<Rules>) {
        let events: Events<Event> = applied.events.clone();
        self.push_postgres(&applied.head, events.clone());
        self.push(&applied.head, events);
    }

    /// Returns the view's checkpoint.
    pub fn checkpoint(&self) -> Checkpoint {
        *self.position.borrow()
    }

    /// Returns the checkpoint that the view must reach to be ready: the startup position, or the
    /// current head if the epoch has changed.
    fn ready_checkpoint(&self, log: &Log) -> Checkpoint {
        let (startup_checkpoint, head) = (*self.startup_checkpoint.lock(), log.head().checkpoint());
        if startup_checkpoint.epoch == head.epoch { startup_checkpoint } else { head }
    }

    /// Returns true once the view has applied everything that the log had at startup.
    pub fn is_built(&self, log: &Log) -> bool {
        let (ready_checkpoint, at) = (self.ready_checkpoint(log), self.checkpoint());
        at.epoch == ready_checkpoint.epoch
            && (at.seq >= ready_checkpoint.seq
                || *self.startup_checkpoint.lock() != ready_checkpoint)
    }

    /// Waits until the view has applied everything up to this checkpoint.
    pub async fn wait_for(&self, wanted: Checkpoint) -> Result<(), Problem> {
        let is_reached = |at: &Checkpoint| at.epoch == wanted.epoch && at.seq >= wanted.seq;
        if is_reached(&self.position.borrow()) {
            return Ok(());
        }
        let mut position = self.position.subscribe();
        if let Some(writer) = self.writer().as_ref() {
            writer.request_fold(wanted.seq);
        }
        let behind = || {
            let (wanted, at) = (wanted.seq, self.checkpoint().seq);
            let detail = format!(
                "this controller's view is at event {at}, but the log is at event {wanted}, so \
                 the result would be outdated; try again, or use another controller"
            );
            Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "view_behind", detail, 1)
        };
        match timeout(WAIT_TIMEOUT, position.wait_for(is_reached)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(behind()),
        }
    }

    /// Runs a read for this tenant on a blocking thread.
    pub async fn read<T: Send + 'static>(
        &self,
        tenant: TenantId,
        read: impl FnOnce(&Views) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Problem> {
        let permit = timeout(WAIT_TIMEOUT, self.read_queue.acquire(tenant))
            .await
            .map_err(|_| Error::Busy)?;
        let views = self.views.clone();
        let read = move || {
            let found = read(&views);
            drop(permit);
            found
        };
        Ok(spawn_blocking(read).await.map_err(Problem::internal)??)
    }
}

/// Pushes the current head, because entries applied between recovery and the writer's start did not
/// reach it through the observer.
fn push_current_head(log: &Log, push: impl Fn(&Head<State>)) {
    loop {
        let head = log.head();
        push(&head);
        if log.head().seq == head.seq {
            return;
        }
    }
}

/// Returns the event source for a view's writer thread.
fn history(log: &Log) -> History {
    let (past, runtime) = (log.clone(), tokio::runtime::Handle::current());
    Box::new(move |from: Seq, limit: usize| {
        let page = runtime.block_on(past.history(from, limit)).map_err(|e| match e {
            HistoryError::Trimmed { first } => HistoryReadError::Trimmed(first),
            HistoryError::Damaged(_) | HistoryError::Stopped => {
                HistoryReadError::Unavailable(e.to_string())
            }
        })?;
        let decode = |(_, bytes): (Seq, bytes::Bytes)| Rules::decode(&bytes);
        page.into_iter()
            .map(decode)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| HistoryReadError::Unavailable(e.to_string()))
    })
}

struct NoEvents;

impl std::ops::Deref for NoEvents {
    type Target = [Event];
    fn deref(&self) -> &[Event] {
        &[]
    }
}
