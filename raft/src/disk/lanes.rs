//! One thread per lane, which runs jobs in order and passes each the files of its disk.

use super::{Files, Freed, Job, Lane};
use crate::error::OpenError;
use crate::sync::lock;
use rustix::process::setpriority_process;
use std::cell::Cell;
use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Niceness of the background threads (snapshots, preallocated segments, replays). At normal priority,
/// compressing a snapshot would take whole time slices from writers.
const WORK_NICE: i32 = 10;

/// The names of the threads.
const LANES: [&str; 4] = ["log", "log-read", WORK, REPLAY];
const WORK: &str = "log-work";
const REPLAY: &str = "log-replay";

/// How long the log thread spins (yielding the CPU) for the next job before it sleeps. For
/// sequential callers, thread wake-ups cost more than the disk, and spinning halves that. The price
/// is a busy core for this long after the last write.
const IDLE_SPIN: Duration = Duration::from_micros(500);

/// No spinning after a job that wrote more than this many bytes. Such a job served many callers,
/// which need the CPU along with the sequencer, and the kernel largely ignores a yield. No caller's
/// latency then depends on one wake-up.
const SPIN_WRITTEN_MAX: usize = 4096;

/// The lane threads. Dropping them finishes the queued jobs.
pub(super) struct Lanes {
    queues: [Arc<Queue>; 4],
    threads: Vec<JoinHandle<()>>,
    closing: Arc<Closing>,
}

/// The files shared by the lanes. The last lane to exit closes them, and dropping `_closed` then
/// signals that.
struct OpenFiles {
    files: Arc<dyn Files + Send + Sync>,
    _closed: Closed,
}

/// Callbacks to run once the files are closed; `None` afterwards.
struct Closing(Mutex<Option<Vec<Freed>>>);

struct Closed(Arc<Closing>);

impl Drop for Closed {
    fn drop(&mut self) {
        let waiting = lock(&self.0.0).take();
        waiting.into_iter().flatten().for_each(|freed| freed());
    }
}

#[derive(Default)]
struct Queue {
    jobs: Mutex<(VecDeque<Job>, bool)>,
    job_added: Condvar,
}

impl Lanes {
    /// Starts the threads. The last one to exit closes `files`.
    pub(super) fn start(files: Arc<dyn Files + Send + Sync>) -> Result<Self, OpenError> {
        let queues: [Arc<Queue>; 4] = Default::default();
        let closing = Arc::new(Closing(Mutex::new(Some(Vec::new()))));
        let open = Arc::new(OpenFiles { files, _closed: Closed(closing.clone()) });
        let mut threads = Vec::new();
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        for (queue, name) in queues.iter().zip(LANES) {
            let (queue, open) = (queue.clone(), open.clone());
            let nice = name == WORK || name == REPLAY;
            let poll = if name == LANES[0] && cores > 1 { IDLE_SPIN } else { Duration::ZERO };
            let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
                if nice && let Err(error) = setpriority_process(None, WORK_NICE) {
                    tracing::debug!(%error, "cannot lower the priority; snapshots are taken at normal priority");
                }
                queue.run_jobs(&*open.files, poll);
            });
            threads.push(thread.map_err(OpenError::io("starting a thread"))?);
        }
        Ok(Self { queues, threads, closing })
    }

    /// Queues a job.
    pub(super) fn run(&self, lane: Lane, job: Job) {
        let [log, read, work, replay] = &self.queues;
        let queue = match lane {
            Lane::Log => log,
            Lane::Read => read,
            Lane::Work => work,
            Lane::Replay => replay,
        };
        let mut jobs = lock(&queue.jobs);
        if jobs.1 {
            // Dropping the job may queue another one.
            drop(jobs);
            return;
        }
        jobs.0.push_back(job);
        drop(jobs);
        queue.job_added.notify_one();
    }

    /// Stops the lanes once their queues are empty.
    pub(super) fn close(&self, freed: Freed) {
        let mut closing = lock(&self.closing.0);
        match &mut *closing {
            Some(waiting) => waiting.push(freed),
            None => {
                drop(closing);
                return freed();
            }
        }
        drop(closing);
        self.stop();
    }

    fn stop(&self) {
        for queue in &self.queues {
            lock(&queue.jobs).1 = true;
            queue.job_added.notify_one();
        }
    }
}

/// Records that this thread's current job has written this many bytes.
pub(super) fn record_written(bytes: usize) {
    WRITTEN.set(WRITTEN.get().saturating_add(bytes));
}

thread_local! {
    /// Bytes written by this thread's current job.
    static WRITTEN: Cell<usize> = const { Cell::new(0) };
}

impl Queue {
    /// Runs jobs in order until the disk is closed. Spins for `poll` before it sleeps.
    fn run_jobs(&self, files: &dyn Files, poll: Duration) {
        loop {
            let sleep_at = Instant::now()
                + if WRITTEN.take() <= SPIN_WRITTEN_MAX { poll } else { Duration::ZERO };
            let job = {
                let mut jobs = lock(&self.jobs);
                while jobs.0.is_empty() && !jobs.1 && Instant::now() < sleep_at {
                    drop(jobs);
                    std::thread::yield_now();
                    jobs = lock(&self.jobs);
                }
                loop {
                    if let Some(job) = jobs.0.pop_front() {
                        break job;
                    }
                    if jobs.1 {
                        return;
                    }
                    jobs = self.job_added.wait(jobs).unwrap_or_else(PoisonError::into_inner);
                }
            };
            job(files);
        }
    }
}

impl Drop for Lanes {
    fn drop(&mut self) {
        self.stop();
        // The last owner may be a job on one of these threads.
        let me = std::thread::current().id();
        for thread in self.threads.drain(..) {
            if thread.thread().id() != me {
                let _ = thread.join();
            }
        }
    }
}
