//! Runs many seeds on threads, with wall-time limits and panic capture.

use crate::cluster::run;
use crate::lock;
use crate::report::{Report, Tally};
use crate::runtime::{NodeRt, TaskPoll};
use crate::setup::{Setup, reproduce};
use crate::trace::Trace;
use openraft::AsyncRuntime;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};

/// The wall-time limit of one seed, excluding time spent waiting for a CPU. Only this limit catches
/// a livelock or a deadlock.
pub const WALL_LIMIT: Duration = Duration::from_secs(120);

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records every further panic on this thread, because the runtime hides a task's panic in its
/// handle.
fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let text = panic.to_string().replace('\n', " ");
            let watched = PANIC.try_with(|recorded| {
                recorded.borrow_mut().as_mut().map(|recorded| recorded.push_str(&text)).is_some()
            });
            if !watched.unwrap_or(false) {
                before(panic);
            }
        }));
    });
    PANIC.set(Some(String::new()));
}

/// Returns this thread's recorded panics, and stops recording.
fn take_panic() -> Option<String> {
    PANIC.take().filter(|text| !text.is_empty())
}

/// Runs a simulation on this thread in virtual time. Returns that time in ms, and the panic that
/// ended it, if any.
pub fn run_world(
    seed: u64,
    setup: &Setup,
    trace: &Trace,
    world: impl Future<Output = u64>,
) -> (u64, Option<String>) {
    watch_panics();
    let mut rt = NodeRt::with_seed(seed);
    if setup.schedule {
        rt.record_polls();
    }
    // A task's panic stays in its handle and is recorded by the hook. This catches a panic
    // of `world` itself.
    let virtual_ms = catch_unwind(AssertUnwindSafe(|| rt.block_on(world))).unwrap_or_default();
    for TaskPoll { task, at_us } in rt.take_polls() {
        trace.line(format_args!("poll task {task} at {at_us}"));
    }
    drop(rt);
    (virtual_ms, take_panic().map(|panic| format!("panic: {panic}")))
}

/// Checks that the seed has freed its memory: otherwise the next seeds would run out of it.
pub fn check_freed(mut report: Report, trace: &Trace) -> Report {
    let others = trace.other_refs();
    if others > 0 {
        report.violation.get_or_insert_with(|| {
            format!("{others} parts of the finished simulation were not freed")
        });
    }
    report
}

/// The result of many seeds.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of seeds run.
    pub seeds: u64,
    /// Violations by seed.
    pub failed: BTreeMap<u64, String>,
    /// Total virtual time, ms.
    pub virtual_ms: u64,
    pub wall: Duration,
    /// Counts of all seeds.
    pub counts: Tally,
}

impl Summary {
    /// Formats the summary as one line.
    pub fn line(&self) -> String {
        let seconds = self.wall.as_secs_f64().max(0.001);
        let commands = self.counts.get("done") + self.counts.get("refused");
        format!(
            "{} seeds, {} failed, {:.1} s: {:.0} seeds/h, {commands} commands, {} faults, {} events, {:.0} × real time",
            self.seeds,
            self.failed.len(),
            seconds,
            self.seeds as f64 * 3600.0 / seconds,
            self.counts.get("faults"),
            self.counts.get("events"),
            self.virtual_ms as f64 / 1000.0 / seconds,
        )
    }
}

/// Measures how long a thread has been running a seed.
struct SeedTimer {
    at: Instant,
    /// Time that the thread had already waited for a CPU at the start.
    waited: Duration,
    /// The kernel file with the thread's run time and run-queue wait time, ns. If it is
    /// unavailable, all wall time counts.
    schedstat: PathBuf,
}

impl SeedTimer {
    /// Starts timing the current thread.
    fn start() -> Self {
        let thread = std::fs::read_link("/proc/thread-self").unwrap_or_default();
        Self::of(Path::new("/proc").join(thread).join("schedstat"))
    }

    fn of(schedstat: PathBuf) -> Self {
        Self { at: Instant::now(), waited: waited(&schedstat), schedstat }
    }

    /// Returns the elapsed wall time minus run-queue waits, which can last minutes on a busy host.
    fn elapsed(&self) -> Duration {
        self.at.elapsed().saturating_sub(waited(&self.schedstat).saturating_sub(self.waited))
    }

    fn is_overdue(&self) -> bool {
        self.at.elapsed() > WALL_LIMIT && self.elapsed() > WALL_LIMIT
    }
}

/// Returns how long a thread was runnable but had no CPU.
fn waited(schedstat: &Path) -> Duration {
    let text = std::fs::read_to_string(schedstat).unwrap_or_default();
    Duration::from_nanos(
        text.split_whitespace().nth(1).and_then(|ns| ns.parse().ok()).unwrap_or_default(),
    )
}

/// Runs seeds on `threads` threads, stopping at the first failure if `first` is set. `each` is
/// called for every report, in any order. Exits the process if a seed exceeds [`WALL_LIMIT`].
pub fn seeds(
    range: RangeInclusive<u64>,
    threads: usize,
    setup: &Setup,
    first: bool,
    each: &(dyn Fn(&Report) + Sync),
) -> Summary {
    let started = Instant::now();
    let (next, done) = (AtomicU64::new(*range.start()), AtomicBool::new(false));
    let running: Mutex<BTreeMap<u64, SeedTimer>> = Mutex::default();
    let summary: Mutex<Summary> = Mutex::default();
    std::thread::scope(|scope| {
        scope.spawn(|| watchdog(&running, &done, setup));
        let workers: Vec<_> = (0..threads.max(1))
            .map(|_| {
                scope.spawn(|| {
                    while let Some(seed) =
                        Some(next.fetch_add(1, Relaxed)).filter(|seed| range.contains(seed))
                    {
                        let timer = SeedTimer::start();
                        lock(&running).insert(seed, timer);
                        let report = run(seed, setup);
                        lock(&running).remove(&seed);
                        lock(&summary).add(&report);
                        each(&report);
                        if first && report.violation.is_some() {
                            next.store(*range.end() + 1, Relaxed);
                        }
                    }
                })
            })
            .collect();
        for worker in workers {
            let _ = worker.join();
        }
        done.store(true, Relaxed);
    });
    let mut summary = summary.into_inner().unwrap_or_default();
    summary.wall = started.elapsed();
    summary
}

impl Summary {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.virtual_ms += report.virtual_ms;
        self.counts.merge(&report.counts);
        if let Some(violation) = &report.violation {
            self.failed.insert(report.seed, violation.clone());
        }
    }
}

fn watchdog(running: &Mutex<BTreeMap<u64, SeedTimer>>, done: &AtomicBool, setup: &Setup) {
    while !done.load(Relaxed) {
        std::thread::sleep(Duration::from_millis(20));
        let late =
            lock(running).iter().find(|(_, timer)| timer.is_overdue()).map(|(seed, _)| *seed);
        if let Some(seed) = late {
            eprintln!(
                "seed {seed}: VIOLATION: still running after {} s, not counting time spent waiting for a CPU\n  {}",
                WALL_LIMIT.as_secs(),
                reproduce(seed, setup)
            );
            std::process::exit(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_wait_time_does_not_count_towards_a_seed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("schedstat");
        let second = Duration::from_secs(1);
        let long_ago = |timer: SeedTimer| SeedTimer { at: timer.at - 2 * WALL_LIMIT, ..timer };
        std::fs::write(&file, "3000000000 7000000000 9\n").unwrap();
        let timer = long_ago(SeedTimer::of(file.clone()));
        assert_eq!(timer.waited, 7 * second);
        assert!(timer.is_overdue(), "what it waited before counts for nothing");
        std::fs::write(&file, "6000000000 240000000000 99\n").unwrap();
        assert!(timer.elapsed() >= 7 * second && !timer.is_overdue(), "{:?}", timer.elapsed());
        assert!(
            long_ago(SeedTimer::of(dir.path().join("none"))).is_overdue(),
            "no such file: all time counts"
        );
    }
}
