//! Async access to the SQL views. The log's observer feeds them, and readers wait for them to catch
//! up.

use crate::Log;
use crate::base::problem::Problem;
use crate::base::quota::FairQueue;
use cvlan_core::id::{Checkpoint, Seq, TenantId};
use cvlan_core::machine::Machine;
use cvlan_core::{Rules, State};
use cvlan_projections::{Error, History, Past, PostgresStatus, PostgresUrl, Views, Writer};
use cvlan_proto::v1::Event;
use cvlan_raft::{Applied, Events, Head, HistoryError};
use http::StatusCode;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum time that a reader waits for the view to catch up.
pub const WAIT: Duration = Duration::from_secs(5);

/// Maximum concurrent reads per tenant, out of the view's four. A search in a large tenant takes
/// most of a second.
const READS_SHARE: usize = 2;

/// The views and their writer thread.
pub struct ViewFeed {
    views: Arc<Views>,
    lines: FairQueue,
    /// `None` before the start and after the stop.
    writer: Mutex<Option<Writer>>,
    moved: watch::Sender<Checkpoint>,
    /// The log position at startup. A rebuilt view is ready once it has reached it.
    begins: Mutex<Checkpoint>,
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
                Problem::later(StatusCode::SERVICE_UNAVAILABLE, e.code(), e.to_string(), 1)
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
        let moved = watch::channel(views.checkpoint()?).0;
        let (lines, writer, postgres) =
            (FairQueue::new(READS_SHARE), Mutex::new(None), Mutex::new(None));
        let begins = Mutex::default();
        Ok(Arc::new(Self { views, lines, writer, moved, begins, postgres }))
    }

    /// Starts following the log from the view's own checkpoint.
    pub fn start(self: &Arc<Self>, log: &Log) -> Result<(), Error> {
        let feed = self.clone();
        let advanced = move |checkpoint| {
            feed.moved.send_replace(checkpoint);
        };
        *lock(&self.begins) = log.head().checkpoint();
        let writer = Writer::start(self.views.clone(), history(log), Box::new(advanced))?;
        *self.writer() = Some(writer);
        newest(log, |head| self.push(head, NoEvents));
        Ok(())
    }

    /// Starts maintaining a PostgreSQL view, or standing by for the member that does. Does not
    /// block.
    pub fn start_postgres(&self, url: &PostgresUrl, log: &Log) -> Result<(), Error> {
        let leads = log.clone();
        let (writer, status) =
            Writer::postgres(url.clone(), history(log), Box::new(move || leads.leads()))?;
        *lock(&self.postgres) = Some(Postgres { url: url.to_string(), writer, status });
        newest(log, |head| self.push_postgres(head, NoEvents));
        Ok(())
    }

    /// Returns the PostgreSQL view's URL, without its password, and its status.
    pub fn postgres(&self) -> Option<(String, Arc<PostgresStatus>)> {
        lock(&self.postgres).as_ref().map(|p| (p.url.clone(), p.status.clone()))
    }

    /// Applies the queued events and stops. This blocks.
    pub fn stop(&self) {
        let (writer, postgres) = (self.writer().take(), lock(&self.postgres).take());
        drop((postgres, writer));
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        lock(&self.writer)
    }

    fn push_postgres(
        &self,
        head: &Head<State>,
        events: impl std::ops::Deref<Target = [Event]> + Send + 'static,
    ) {
        if let Some(postgres) = lock(&self.postgres).as_ref() {
            postgres.writer.push(head.machine.clone(), head.checkpoint(), events);
        }
    }

    fn push(
        &self,
        head: &Head<State>,
        events: impl std::ops::Deref<Target = [Event]> + Send + 'static,
    ) {
        if let Some(writer) = self.writer().as_ref() {
            writer.push(head.machine.clone(), head.checkpoint(), events);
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
        *self.moved.borrow()
    }

    /// Returns the checkpoint that the view must reach to be ready: the startup position, or the
    /// current head if the epoch has changed.
    fn due(&self, log: &Log) -> Checkpoint {
        let (begins, head) = (*lock(&self.begins), log.head().checkpoint());
        if begins.epoch == head.epoch { begins } else { head }
    }

    /// Returns true once the view has applied everything that the log had at startup.
    pub fn is_built(&self, log: &Log) -> bool {
        let (due, at) = (self.due(log), self.checkpoint());
        at.epoch == due.epoch && (at.seq >= due.seq || *lock(&self.begins) != due)
    }

    /// Waits until the view has applied everything up to this checkpoint.
    pub async fn reach(&self, wanted: Checkpoint) -> Result<(), Problem> {
        let there = |at: &Checkpoint| at.epoch == wanted.epoch && at.seq >= wanted.seq;
        if there(&self.moved.borrow()) {
            return Ok(());
        }
        let mut moved = self.moved.subscribe();
        if let Some(writer) = self.writer().as_ref() {
            writer.want(wanted.seq);
        }
        let behind = || {
            let (wanted, at) = (wanted.seq, self.checkpoint().seq);
            let detail = format!(
                "this controller's view is at event {at}, but the log is at event {wanted}; try \
                 again, or use another controller"
            );
            Problem::later(StatusCode::SERVICE_UNAVAILABLE, "view_behind", detail, 1)
        };
        match timeout(WAIT, moved.wait_for(there)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(behind()),
        }
    }

    /// Runs a read for this tenant on a blocking thread.
    pub async fn read<T: Send + 'static>(
        &self,
        home: TenantId,
        read: impl FnOnce(&Views) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Problem> {
        let turn = timeout(WAIT, self.lines.turn(home)).await.map_err(|_| Error::Busy)?;
        let views = self.views.clone();
        let read = move || {
            let found = read(&views);
            drop(turn);
            found
        };
        Ok(tokio::task::spawn_blocking(read).await.map_err(Problem::internal)??)
    }
}

/// Pushes the current head, because entries applied between recovery and the writer's start did not
/// reach it through the observer.
fn newest(log: &Log, push: impl Fn(&Head<State>)) {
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
            HistoryError::Gone { first } => Past::Gone(first),
            HistoryError::Damaged(_) | HistoryError::Stopped => Past::Unavailable(e.to_string()),
        })?;
        let decode = |(_, bytes): (Seq, bytes::Bytes)| Rules::decode(&bytes);
        page.into_iter()
            .map(decode)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| Past::Unavailable(e.to_string()))
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct NoEvents;

impl std::ops::Deref for NoEvents {
    type Target = [Event];
    fn deref(&self) -> &[Event] {
        &[]
    }
}
