//! The thread that keeps the views in sync with the log.
//!
//! ```text
//! push(state, checkpoint, events) ── never blocks; at most PENDING_MAX events are kept, the log has the others
//!     ▼
//! at once if idle, else ≤ 50 ms after the last fold (SQLite under load: 1 s), or when a reader wants it
//!     ▼
//! same epoch? ─ no ─► rebuild from the state ─► audit backfilled from the log, newest first, between folds
//!     │ yes
//!     ▼
//! events missing? ─ yes ─► read from the log ─ gone there? ─► rebuild
//!     │
//!     ▼
//! one transaction
//! ```

use crate::db::Views;
use crate::error::Error;
use crate::postgres::{Postgres, PostgresStatus, PostgresUrl};
use crate::target::Target;
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_proto::v1::Event;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::ops::Deref;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Maximum number of events buffered for the next fold. Beyond that, events are read from the log.
pub const PENDING_MAX: usize = 65_536;
/// Maximum number of events folded in one transaction.
const FOLD_MAX: usize = 16_384;
/// Events per step of the audit backfill.
const BACKFILL_BATCH: usize = 4_096;
/// Minimum interval between folds, unless a reader is waiting.
const COALESCE_INTERVAL: Duration = Duration::from_millis(50);
/// The same for a local view after a fold of at least [`BUSY_EVENTS`]. A larger transaction writes each page less often.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const BUSY_EVENTS: usize = 100;
/// Retry interval after a failure, and the interval between idle checks.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff for an unresponsive remote database: half the first delay, and the maximum delay.
const BACKOFF_BASE: Duration = Duration::from_millis(125);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Why the log cannot return the requested events.
#[derive(Debug)]
pub enum HistoryReadError {
    /// The events were trimmed. Holds the oldest remaining one.
    Trimmed(Seq),
    /// The log is temporarily unavailable.
    Unavailable(String),
}

/// Reads up to the given number of events from the log, in order, from a sequence number. An empty
/// result means that they do not exist yet. Called on the writer's thread, and may block.
pub type History = Box<dyn FnMut(Seq, usize) -> Result<Vec<Event>, HistoryReadError> + Send>;
/// Called on the writer's thread each time the views advance.
pub type Advanced = Box<dyn Fn(Checkpoint) + Send>;

type Batch = Box<dyn Deref<Target = [Event]> + Send>;

/// Keeps a view in sync with the log. Dropping it stops its thread: [`Views`] are flushed first,
/// PostgreSQL is not.
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// Interrupts a wait on a remote database.
    interrupt: Option<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct Shared {
    inbox: Mutex<Inbox>,
    /// Signalled when events are pushed or wanted, or the writer stops.
    pushed: Condvar,
    /// Signalled when the views advance.
    moved: Condvar,
}

#[derive(Default)]
struct Inbox {
    newest: Option<(Box<State>, Checkpoint)>,
    batches: Vec<Batch>,
    events: usize,
    wanted: Seq,
    done: Checkpoint,
    stop: bool,
}

impl Writer {
    /// Starts the thread. Push the current state once, without events, to bring the views up to
    /// date.
    pub fn start(views: Arc<Views>, history: History, advanced: Advanced) -> Result<Self, Error> {
        let done = views.checkpoint()?;
        Self::spawn("views", views, done, history, advanced, None)
    }

    /// Starts a writer for PostgreSQL without waiting for a connection. One of the configured
    /// members writes and the others stand by. `is_leader` returns whether this member has the newest
    /// log; only the leader replaces a view of a different epoch.
    pub fn postgres(
        url: PostgresUrl,
        history: History,
        is_leader: Box<dyn Fn() -> bool + Send>,
    ) -> Result<(Self, Arc<PostgresStatus>), Error> {
        let (database, interrupt) = Postgres::new(url, is_leader);
        let status = database.status();
        let (interrupt, advanced) = (Some(interrupt), Box::new(|_| {}));
        let writer =
            Self::spawn("postgres", database, Checkpoint::default(), history, advanced, interrupt)?;
        Ok((writer, status))
    }

    fn spawn(
        name: &str,
        target: impl Target,
        done: Checkpoint,
        history: History,
        advanced: Advanced,
        interrupt: Option<Box<dyn Fn() + Send + Sync>>,
    ) -> Result<Self, Error> {
        let shared = Arc::new(Shared {
            inbox: Mutex::new(Inbox { done, ..Inbox::default() }),
            ..Shared::default()
        });
        let worker = WriterThread::new(target, history, advanced, shared.clone());
        let thread =
            std::thread::Builder::new().name(name.to_owned()).spawn(move || worker.run())?;
        Ok(Self { shared, thread: Some(thread), interrupt })
    }

    /// Queues an applied entry: the resulting state, its checkpoint and its events. Never blocks.
    pub fn push(
        &self,
        state: State,
        checkpoint: Checkpoint,
        events: impl Deref<Target = [Event]> + Send + 'static,
    ) {
        let mut inbox = self.shared.inbox();
        inbox.events += events.len();
        inbox.batches.push(Box::new(events));
        let dropped = (inbox.events > PENDING_MAX).then(|| {
            inbox.events = 0;
            std::mem::take(&mut inbox.batches)
        });
        let old = inbox.newest.replace((Box::new(state), checkpoint));
        drop(inbox);
        // If work is already queued, the thread is waiting for its timer and needs no wakeup.
        if old.is_none() {
            self.shared.pushed.notify_one();
        }
        drop((dropped, old));
    }

    /// Returns the checkpoint that the views have reached.
    pub fn checkpoint(&self) -> Checkpoint {
        self.shared.inbox().done
    }

    /// Requests an immediate fold, because a reader is waiting for this event. [`Advanced`] reports
    /// when it is folded.
    pub fn request_fold(&self, seq: Seq) {
        let mut inbox = self.shared.inbox();
        inbox.wanted = inbox.wanted.max(seq);
        drop(inbox);
        self.shared.pushed.notify_one();
    }

    /// Blocks until the views reach `checkpoint`. Returns false after `limit`, or if the epoch
    /// differs.
    pub fn wait(&self, checkpoint: Checkpoint, limit: Duration) -> bool {
        self.request_fold(checkpoint.seq);
        let reached =
            |done: Checkpoint| done.epoch == checkpoint.epoch && done.seq >= checkpoint.seq;
        let mut inbox = self.shared.inbox();
        self.shared.moved.wait_while_for(&mut inbox, |inbox| !reached(inbox.done), limit);
        reached(inbox.done)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.inbox().stop = true;
        self.shared.pushed.notify_one();
        if let Some(interrupt) = &self.interrupt {
            interrupt();
        }
        if let Some(thread) = self.thread.take() {
            // A panic in the thread was already reported by the panic hook.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock()
    }

    fn sleep<'a>(
        &self,
        mut inbox: MutexGuard<'a, Inbox>,
        limit: Duration,
    ) -> MutexGuard<'a, Inbox> {
        self.pushed.wait_for(&mut inbox, limit);
        inbox
    }
}

enum Task {
    Fold { pushed: (Box<State>, Checkpoint), batches: Vec<Batch>, stop: bool },
    Idle,
    Stop,
}

/// The state of the writer thread.
struct WriterThread<T> {
    target: T,
    history: History,
    advanced: Advanced,
    shared: Arc<Shared>,
    /// The last state that was pushed.
    latest: Option<(Box<State>, Checkpoint)>,
    /// The audit backfill is complete.
    audit_done: bool,
    /// Earliest time of the next fold. A waiting reader overrides it, except after a failure.
    due: Instant,
    failed: bool,
    backoff: Duration,
    /// The last logged error code, to avoid repeating it.
    last_logged: &'static str,
    idle_due: Instant,
}

impl<T: Target> WriterThread<T> {
    fn new(target: T, history: History, advanced: Advanced, shared: Arc<Shared>) -> Self {
        let now = Instant::now();
        let (latest, audit_done, failed, last_logged) = (None, false, false, "");
        let (due, idle_due, backoff) = (now, now, BACKOFF_BASE);
        Self {
            target,
            history,
            advanced,
            shared,
            latest,
            audit_done,
            due,
            failed,
            backoff,
            last_logged,
            idle_due,
        }
    }

    fn run(mut self) {
        loop {
            match self.next() {
                // A remote database resumes from its own checkpoint under its next writer.
                Task::Fold { stop: true, .. } if !self.target.is_local() => return,
                Task::Fold { pushed, batches, stop } => {
                    self.latest = Some(pushed);
                    self.attempt(&batches);
                    if stop {
                        return;
                    }
                }
                Task::Idle => self.idle(),
                Task::Stop => return,
            }
        }
    }

    fn next(&self) -> Task {
        let mut inbox = self.shared.inbox();
        loop {
            let now = Instant::now();
            if inbox.newest.is_some() {
                let urgent = inbox.stop || inbox.wanted > inbox.done.seq && !self.failed;
                if now < self.due && !urgent {
                    inbox = self.shared.sleep(inbox, self.due - now);
                } else if let Some(pushed) = inbox.newest.take() {
                    inbox.events = 0;
                    return Task::Fold {
                        pushed,
                        batches: std::mem::take(&mut inbox.batches),
                        stop: inbox.stop,
                    };
                }
            } else if inbox.stop {
                return Task::Stop;
            } else if now >= self.idle_due {
                return Task::Idle;
            } else {
                inbox = self.shared.sleep(inbox, self.idle_due - now);
            }
        }
    }

    fn attempt(&mut self, batches: &[Batch]) {
        let Some((state, checkpoint)) = self.latest.clone() else { return };
        let mut result = self.catch_up(&state, checkpoint, batches);
        if result.is_err() && self.target.is_damaged() {
            result = self.rebuild(&state, checkpoint);
        }
        self.failed = result.is_err();
        let events: usize = batches.iter().map(|batch| batch.len()).sum();
        let delay = match result {
            Err(_) => self.retry_delay(&result),
            Ok(()) if self.target.is_local() && events >= BUSY_EVENTS => BUSY_INTERVAL,
            Ok(()) => COALESCE_INTERVAL,
        };
        self.due = Instant::now() + delay;
        match result {
            Ok(()) => {
                let mut inbox = self.shared.inbox();
                if inbox.done.epoch != checkpoint.epoch {
                    inbox.wanted = Seq(0);
                }
                inbox.done = checkpoint;
                drop(inbox);
                (self.last_logged, self.backoff) = ("", BACKOFF_BASE);
                self.shared.moved.notify_all();
                (self.advanced)(checkpoint);
            }
            Err(error) => {
                self.target.record_failure(&error);
                if self.target.is_local() || self.last_logged != error.code() {
                    self.last_logged = error.code();
                    log_error(&error, "failed to update the view; retrying");
                }
                // The events are in the log, so only the state must be kept.
                self.shared.inbox().newest.get_or_insert((state, checkpoint));
            }
        }
    }

    /// Returns the delay before the next attempt. A standby polls often; an unreachable database
    /// gets exponential backoff.
    fn retry_delay(&mut self, result: &Result<(), Error>) -> Duration {
        if matches!(result, Err(Error::Postgres(_))) {
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
            return self.backoff;
        }
        RETRY_INTERVAL
    }

    /// Advances the views to `to`, whose state is given, using the pushed events and the log.
    fn catch_up(&mut self, state: &State, to: Checkpoint, batches: &[Batch]) -> Result<(), Error> {
        if self.target.is_damaged() {
            return self.rebuild(state, to);
        }
        let (mut current, _) = self.target.meta()?;
        if current.epoch != to.epoch || self.target.is_local() && current.seq > to.seq {
            return self.rebuild(state, to);
        }
        if current.seq > to.seq {
            return Err(Error::Ahead { view_seq: current.seq, local_seq: to.seq });
        }
        let is_new = |e: &&Event| e.seq > current.seq.0 && e.seq <= to.seq.0;
        let pushed: Vec<&Event> =
            batches.iter().flat_map(|batch| batch.iter()).filter(is_new).collect();
        let missing_to = pushed.first().map_or(to.seq.0, |e| e.seq - 1);
        while current.seq.0 < missing_to {
            if self.shared.inbox().stop {
                return Err(Error::Log(
                    "interrupted by shutdown; the next start resumes from here".to_owned(),
                ));
            }
            let from = Seq(current.seq.0 + 1);
            let mut events = match (self.history)(from, FOLD_MAX) {
                Ok(events) => events,
                Err(HistoryReadError::Trimmed(_)) => return self.rebuild(state, to),
                Err(HistoryReadError::Unavailable(why)) => return Err(Error::Log(why)),
            };
            events.retain(|e| e.seq <= missing_to);
            if events.is_empty() {
                return Err(Error::Log(format!("event {from} is not available yet")));
            }
            current = self.target.fold(state, &events.iter().collect::<Vec<_>>())?;
        }
        for events in pushed.chunks(FOLD_MAX) {
            self.target.fold(state, events)?;
        }
        Ok(())
    }

    fn rebuild(&mut self, state: &State, to: Checkpoint) -> Result<(), Error> {
        (self.audit_done, self.idle_due) = (false, Instant::now());
        self.target.rebuild(state, to)?;
        // Readers resume after the rebuild, and most of them want recent events.
        if self.target.is_local()
            && let Err(error) = self.backfill()
        {
            log_error(&error, "failed to backfill the audit table; retrying");
        }
        Ok(())
    }

    /// Between folds, repairs corruption that a reader detected, and backfills the audit table.
    fn idle(&mut self) {
        let more = if self.target.has_diverged() {
            self.attempt(&[]);
            !self.failed && self.latest.is_some()
        } else {
            !self.audit_done
                && self.backfill().unwrap_or_else(|error| {
                    self.target.record_failure(&error);
                    log_error(&error, "failed to backfill the audit table; retrying");
                    false
                })
        };
        self.idle_due = Instant::now() + if more { Duration::ZERO } else { RETRY_INTERVAL };
    }

    /// Runs one backfill step. Returns true if another step can follow immediately.
    fn backfill(&mut self) -> Result<bool, Error> {
        let end = self.target.meta()?.1.0;
        let mut from = end.saturating_sub(BACKFILL_BATCH as u64).max(1);
        let mut events: Vec<Event> = Vec::new();
        while from < end {
            match (self.history)(Seq(from), BACKFILL_BATCH) {
                Ok(page) if page.is_empty() => {
                    return Err(Error::Log(format!("event {from} is not available yet")));
                }
                Ok(page) => {
                    events.extend(page.into_iter().filter(|e| e.seq < end));
                    from = events.last().map_or(end, |e| e.seq + 1);
                }
                Err(HistoryReadError::Trimmed(first)) if first.0 > from && events.is_empty() => {
                    from = first.0
                }
                // Trimmed in the meantime.
                Err(HistoryReadError::Trimmed(_)) => return Ok(false),
                Err(HistoryReadError::Unavailable(why)) => return Err(Error::Log(why)),
            }
        }
        // A log that does not start at event 1 may be backfilled further later.
        self.audit_done = end <= 1;
        if events.is_empty() {
            return Ok(false);
        }
        self.target.backfill(&events)?;
        Ok(true)
    }
}

/// Logs an error. Standby is a normal state, so it is logged at info level.
fn log_error(error: &Error, what: &str) {
    match error {
        Error::Standby => tracing::info!(%error, code = error.code(), "standing by"),
        error => tracing::warn!(%error, code = error.code(), "{what}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, assert_views_match, dump};
    use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
    use std::path::Path;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A log that holds events from `first` on.
    fn log(world: &World, first: u64) -> History {
        let events = world.events.clone();
        Box::new(move |from, limit| {
            if from.0 < first {
                return Err(HistoryReadError::Trimmed(Seq(first)));
            }
            // Pages are shorter than requested, as a real log's may be.
            Ok(events.iter().skip(from.0 as usize - 1).take(limit.min(37)).cloned().collect())
        })
    }

    fn open(path: &Path, history: History) -> (Arc<Views>, Writer) {
        let views = Arc::new(Views::open(path).unwrap());
        let writer = Writer::start(views.clone(), history, Box::new(|_| {})).unwrap();
        (views, writer)
    }

    fn complete(views: &Views, from: u64) {
        until_blocking("the audit is complete", || match views.audit_from().unwrap() {
            first if first == Seq(from) => Ok(()),
            first => Err(format!("it starts at {first}")),
        });
    }

    /// Returns the expected view of the whole world.
    fn expected_view(world: &World, dir: &Path) -> Vec<String> {
        let path = dir.join("whole.db");
        let views = Views::open(&path).unwrap();
        views.rebuild(&world.state, world.checkpoint()).unwrap();
        views.audit_backfill(&world.events).unwrap();
        dump(&path)
    }

    #[test]
    fn pushed_events_are_visible_after_wait() {
        let world = World::new(1, 300);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let (views, writer) = open(&path, log(&world, 1));
        let mut from = 0;
        for to in (0..world.events.len()).step_by(17).chain([world.events.len()]) {
            let (state, checkpoint) = world.at(to);
            writer.push(state.clone(), checkpoint, world.events[from..to].to_vec());
            assert!(writer.wait(checkpoint, TEST_TIMEOUT));
            assert_eq!(views.checkpoint().unwrap(), checkpoint);
            assert_views_match(&views, &state, world.now_ms);
            from = to;
        }
        complete(&views, 1);
        drop(writer);
        assert_eq!(dump(&path), expected_view(&world, dir.path()));
    }

    #[test]
    fn rebuilt_view_has_recent_audit_rows_when_readers_resume() {
        let world = World::new(1, 20);
        let dir = tempfile::tempdir().unwrap();
        let views = Arc::new(Views::open(dir.path().join("views.db")).unwrap());
        let (reader, (sender, audit_from)) = (views.clone(), std::sync::mpsc::channel());
        let advanced = Box::new(move |_| sender.send(reader.audit_from().unwrap()).unwrap());
        let writer = Writer::start(views, log(&world, 1), advanced).unwrap();
        writer.push(world.state.clone(), world.checkpoint(), Vec::new());
        assert_eq!(audit_from.recv_timeout(TEST_TIMEOUT), Ok(Seq(1)));
    }

    #[test]
    fn wait_for_missing_event_times_out() {
        let world = World::new(1, 20);
        let dir = tempfile::tempdir().unwrap();
        let (_views, writer) = open(&dir.path().join("views.db"), log(&world, 1));
        writer.push(world.state.clone(), world.checkpoint(), Vec::new());
        let mut beyond = world.checkpoint();
        beyond.seq.0 += 1;
        assert!(!writer.wait(beyond, Duration::from_millis(80)));
        let other = Checkpoint { epoch: cvlan_core::id::Epoch([9; 16]), ..world.checkpoint() };
        assert!(!writer.wait(other, Duration::from_millis(80)));
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
    }

    #[test]
    fn pushes_are_coalesced() {
        let world = World::new(2, 400);
        let dir = tempfile::tempdir().unwrap();
        let views = Arc::new(Views::open(dir.path().join("views.db")).unwrap());
        let folds = Arc::new(AtomicU64::new(0));
        let counted = folds.clone();
        let count = Box::new(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        });
        let started = Instant::now();
        let writer = Writer::start(views, log(&world, 1), count).unwrap();
        let mut state = State::default();
        for event in &world.events {
            <cvlan_core::Rules as cvlan_core::machine::StateMachine>::apply(&mut state, event);
            let checkpoint = Checkpoint { epoch: world.epoch, seq: Seq(event.seq) };
            writer.push(state.clone(), checkpoint, vec![event.clone()]);
        }
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
        // The first fold, one per interval, and one that the wait triggers.
        let folds = u128::from(folds.load(Ordering::Relaxed));
        let intervals = started.elapsed().as_millis().div_ceil(COALESCE_INTERVAL.as_millis());
        assert!(folds <= intervals + 2, "{folds} folds in {intervals} intervals");
    }

    #[test]
    fn missing_events_are_read_from_the_log() {
        let world = World::new(3, 300);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let middle = world.events.len() / 2;
        let views = Views::open(&path).unwrap();
        let (state, checkpoint) = world.at(middle);
        views.rebuild(&state, checkpoint).unwrap();
        views.audit_backfill(&world.events[..middle]).unwrap();
        drop(views);
        // A gap between the view and the pushed events, and an overlap after it.
        let (_, writer) = open(&path, log(&world, 1));
        let (state, checkpoint) = world.at(middle + 60);
        writer.push(state, checkpoint, world.events[middle + 50..middle + 60].to_vec());
        assert!(writer.wait(checkpoint, TEST_TIMEOUT));
        writer.push(world.state.clone(), world.checkpoint(), world.events[middle + 55..].to_vec());
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
        drop(writer);
        assert_eq!(dump(&path), expected_view(&world, dir.path()));
    }

    #[test]
    fn duplicate_push_is_folded_once_without_reading_the_log() {
        let world = World::new(13, 100);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let (state, start) = world.at(0);
        Views::open(&path).unwrap().rebuild(&state, start).unwrap();
        let silent: History =
            Box::new(|_, _| Err(HistoryReadError::Unavailable("not asked for".into())));
        let (views, writer) = open(&path, silent);
        let (state, checkpoint) = world.at(50);
        writer.push(state, checkpoint, world.events[..50].to_vec());
        assert!(writer.wait(checkpoint, TEST_TIMEOUT));
        writer.push(world.state.clone(), world.checkpoint(), world.events[40..].to_vec());
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
        drop(writer);
        assert_eq!(views.audit_from().unwrap(), Seq(1));
        assert_eq!(dump(&path), expected_view(&world, dir.path()));
    }

    #[test]
    fn buffer_overflow_is_read_from_the_log() {
        let world = World::new(4, 200);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let (views, writer) = open(&path, log(&world, 1));
        // More pushes than the limit, before the thread has consumed any.
        let (state, checkpoint) = world.at(1);
        writer.push(state, checkpoint, world.events[..1].to_vec());
        assert!(writer.wait(checkpoint, TEST_TIMEOUT));
        writer.push(
            world.state.clone(),
            world.checkpoint(),
            vec![Event::default(); PENDING_MAX + 1],
        );
        assert_eq!(writer.shared.inbox().events, 0);
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
        complete(&views, 1);
        drop(writer);
        assert_eq!(dump(&path), expected_view(&world, dir.path()));
    }

    #[test]
    fn trimmed_log_causes_rebuild_and_audit_reports_its_start() {
        let world = World::new(5, 300);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let (state, checkpoint) = world.at(40);
        Views::open(&path).unwrap().rebuild(&state, checkpoint).unwrap();
        let (views, writer) = open(&path, log(&world, 101));
        writer.push(world.state.clone(), world.checkpoint(), Vec::new());
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
        assert_views_match(&views, &world.state, world.now_ms);
        complete(&views, 101);
        assert_eq!(views.audit(&crate::AuditQuery::default()).unwrap().complete_from, Seq(101));
    }

    #[test]
    fn different_epoch_or_older_state_causes_rebuild() {
        let (old, new) = (World::new(6, 200), World::new(7, 100));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let views = Views::open(&path).unwrap();
        views.rebuild(&old.state, old.checkpoint()).unwrap();
        views.audit_backfill(&old.events).unwrap();
        drop(views);
        let (views, writer) = open(&path, log(&new, 1));
        writer.push(new.state.clone(), new.checkpoint(), Vec::new());
        assert!(writer.wait(new.checkpoint(), TEST_TIMEOUT));
        complete(&views, 1);
        let (state, checkpoint) = new.at(50);
        writer.push(state.clone(), checkpoint, Vec::new());
        until_blocking("the view has the older state", || match writer.checkpoint() {
            at if at == checkpoint => Ok(()),
            at => Err(format!("it is at {at}")),
        });
        assert_views_match(&views, &state, new.now_ms);
    }

    #[test]
    fn a_crash_at_any_moment_resumes_from_a_checkpoint() {
        let world = World::new(8, 400);
        let dir = tempfile::tempdir().unwrap();
        let (path, crashed) = (dir.path().join("views.db"), dir.path().join("crashed.db"));
        let (views, writer) = open(&path, log(&world, 1));
        let expected = expected_view(&world, dir.path());
        let mut dice = World::new(9, 0);
        let (mut from, mut resumed_at) = (0, std::collections::BTreeSet::new());
        while from < world.events.len() {
            let to = (from + 1 + dice.below(40) as usize).min(world.events.len());
            let (state, checkpoint) = world.at(to);
            writer.push(state, checkpoint, world.events[from..to].to_vec());
            assert!(writer.wait(checkpoint, TEST_TIMEOUT));
            // The writer must be idle while its two files are copied.
            complete(&views, 1);
            from = to;
            // The disk contents after a power loss: the file and any prefix of its write-ahead log.
            std::fs::copy(&path, &crashed).unwrap();
            let wal = std::fs::read(dir.path().join("views.db-wal")).unwrap_or_default();
            let cut = dice.below(wal.len() as u64 + 1) as usize;
            std::fs::write(dir.path().join("crashed.db-wal"), &wal[..cut]).unwrap();
            let _ = std::fs::remove_file(dir.path().join("crashed.db-shm"));

            let (views, writer) = open(&crashed, log(&world, 1));
            let resumed = views.checkpoint().unwrap();
            assert!(resumed.seq <= checkpoint.seq);
            resumed_at.insert(resumed.seq);
            writer.push(world.state.clone(), world.checkpoint(), Vec::new());
            assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
            complete(&views, 1);
            drop((views, writer));
            assert_eq!(dump(&crashed), expected, "cut after {cut} of {} bytes", wal.len());
        }
        assert!(resumed_at.len() > 3, "{resumed_at:?}");
    }

    #[test]
    fn a_malformed_file_is_rebuilt() {
        let world = World::new(10, 300);
        let dir = tempfile::tempdir().unwrap();
        let expected = expected_view(&world, dir.path());
        let good = std::fs::read(dir.path().join("whole.db")).unwrap();
        let path = dir.path().join("views.db");
        let noise = |bytes: &mut Vec<u8>, from: usize, to: usize| {
            bytes[from..to].iter_mut().for_each(|b| *b ^= 0x5a)
        };
        let other_schema = {
            let db = dir.path().join("other.db");
            rusqlite::Connection::open(&db)
                .unwrap()
                .execute_batch("CREATE TABLE notes (id INTEGER)")
                .unwrap();
            std::fs::read(db).unwrap()
        };
        let newer = {
            let db = dir.path().join("newer.db");
            std::fs::write(&db, &good).unwrap();
            rusqlite::Connection::open(&db)
                .unwrap()
                .execute("UPDATE meta SET schema = schema + 1", [])
                .unwrap();
            std::fs::read(db).unwrap()
        };
        let mut cases = vec![
            b"not a database at all, but long enough to look at".to_vec(),
            Vec::new(),
            other_schema,
            newer,
        ];
        for (from, to) in [(0, 100), (100, 4096), (4096, 8192), (8192, good.len())] {
            let mut bytes = good.clone();
            noise(&mut bytes, from, to);
            cases.push(bytes);
        }
        cases.push(good[..good.len() / 2].to_vec());
        for (i, bytes) in cases.into_iter().enumerate() {
            std::fs::write(&path, bytes).unwrap();
            for tail in ["views.db-wal", "views.db-shm"] {
                let _ = std::fs::remove_file(dir.path().join(tail));
            }
            let (views, writer) = open(&path, log(&world, 1));
            // A list detects corruption that opening missed. The thread repairs it when idle.
            writer.push(world.state.clone(), world.checkpoint(), Vec::new());
            assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT), "case {i}");
            until_blocking("the view is repaired", || {
                let read = world.state.tenants.keys().all(|tenant| {
                    let query = crate::Query { sort: "-created".into(), ..crate::Query::default() };
                    let lists = (
                        views.nodes(*tenant, &query),
                        views.tokens(*tenant, &query),
                        views.cvlans(*tenant, &query),
                    );
                    lists.0.is_ok()
                        && lists.1.is_ok()
                        && lists.2.is_ok()
                        && views.users(*tenant, &query).is_ok()
                });
                let audit =
                    views.audit(&crate::AuditQuery { limit: 1000, ..crate::AuditQuery::default() });
                let is_audit_complete = audit.is_ok_and(|page| {
                    page.complete_from == Seq(1) && page.seqs.len() == world.audited()
                });
                let is_repaired = read && is_audit_complete && !views.is_damaged();
                if is_repaired { Ok(()) } else { Err(format!("case {i}")) }
            });
            assert_views_match(&views, &world.state, world.now_ms);
            drop((views, writer));
            assert_eq!(dump(&path), expected, "case {i}");
        }
    }

    #[test]
    fn temporary_log_failure_only_delays_the_view() {
        let world = World::new(12, 100);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let (state, checkpoint) = world.at(10);
        Views::open(&path).unwrap().rebuild(&state, checkpoint).unwrap();
        let (mut good, mut failures) = (log(&world, 1), 2);
        let history: History = Box::new(move |from, limit| {
            if failures > 0 {
                failures -= 1;
                return Err(HistoryReadError::Unavailable("the disk is asleep".into()));
            }
            good(from, limit)
        });
        let (views, writer) = open(&path, history);
        writer.push(world.state.clone(), world.checkpoint(), Vec::new());
        assert!(writer.wait(world.checkpoint(), TEST_TIMEOUT));
        assert_views_match(&views, &world.state, world.now_ms);
    }
}
