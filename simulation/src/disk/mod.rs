//! A simulated disk for raft/, with latency, power loss and failing calls.
//!
//! ```text
//! Disk::run(lane, job) ─► the lane's queue ─► a task of the world: resumes the job until its next call
//!                                                 ▲ sleeps in virtual time       │ each call: pause, then its effect
//!                                                 └──────────────────────────────┘ on the [`Medium`]
//! ```
//! A job is blocking code that runs as a coroutine on its own stack. Each disk call yields for a
//! random time, so lanes and tasks interleave between any two calls, and the process can crash at
//! any call. A crash unwinds the stacks of its jobs, so that only `Drop` still runs.
//!
//! A disk call finds its coroutine through a thread-local slot. Each machine of a world has its own
//! seat on the thread, with one slot per lane: a machine runs one process at a time, and a lane one
//! job at a time.

mod medium;

pub use medium::{Inode, Medium, SECTOR};

use crate::lock;
use crate::runtime::{NodeRt, Process, ProcessScope, sleep_us};
use crate::trace::Trace;
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use cvlan_core::generator::Rng;
use cvlan_raft::{Disk, File, Files, Job, Lane};
use openraft::AsyncRuntime;
use scoped_tls::{ScopedKey, scoped_thread_local};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Arguments, Display};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

/// Why a job yields.
enum Pause {
    Wait(u64),
    Die,
}

type Running = Coroutine<(), Pause, ()>;
type Handle = Yielder<(), Pause>;

/// Maximum number of machines that a thread can simulate at once.
pub const SEATS: usize = 8;

type Slots = [&'static ScopedKey<Handle>; 4];

macro_rules! seats {
    ($($log:ident $read:ident $work:ident $replay:ident),*) => {
        $(scoped_thread_local!(static $log: Handle); scoped_thread_local!(static $read: Handle);
          scoped_thread_local!(static $work: Handle); scoped_thread_local!(static $replay: Handle);)*
        static SLOTS: [Slots; SEATS] = [$([&$log, &$read, &$work, &$replay]),*];
    };
}

seats!(
    L0 R0 W0 P0, L1 R1 W1 P1, L2 R2 W2 P2, L3 R3 W3 P3,
    L4 R4 W4 P4, L5 R5 W5 P5, L6 R6 W6 P6, L7 R7 W7 P7
);

/// Identifies a lane by the machine's seat.
type LaneKey = (usize, Lane);

thread_local! {
    /// The lane whose job runs now.
    static ACTIVE: Cell<Option<LaneKey>> = const { Cell::new(None) };
    /// Jobs that are suspended between two calls.
    static PARKED: RefCell<BTreeMap<LaneKey, Running>> = const { RefCell::new(BTreeMap::new()) };
    /// A pool of reusable stacks.
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

fn slot((seat, lane): LaneKey) -> &'static ScopedKey<Handle> {
    let [log, read, work, replay] =
        SLOTS.get(seat % SEATS).copied().unwrap_or([&L0, &R0, &W0, &P0]);
    match lane {
        Lane::Log => log,
        Lane::Read => read,
        Lane::Work => work,
        Lane::Replay => replay,
    }
}

/// The faults planned for one run of the process. Calls are counted from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// The process crashes at this call, in half of the cases after its effect.
    pub die_at: Option<u64>,
    /// This call fails.
    pub fail_at: Option<u64>,
    /// Calls are slow up to this one.
    pub slow_until: u64,
}

/// The disk during one run of a process. The medium outlives it.
pub struct SimDisk(Arc<Shared>);

struct Shared {
    seat: usize,
    medium: Arc<Mutex<Medium>>,
    process: Arc<Process>,
    trace: Trace,
    state: Mutex<State>,
}

struct State {
    dead: bool,
    lanes: BTreeMap<Lane, Queue>,
    rng: Rng,
    faults: Faults,
    calls: u64,
    /// The number of removed log segments. Files in `past/` do not count.
    removed_segments: u64,
    failed: bool,
    on_end: Vec<Box<dyn FnOnce() + Send>>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    busy: bool,
}

/// Kinds of calls, which have different latencies.
#[derive(Clone, Copy)]
enum CallKind {
    Read,
    Write,
    Entry,
    Sync,
}

impl SimDisk {
    /// Starts a disk for `process` on `medium`, for the machine on this seat.
    pub fn start(
        seat: usize,
        medium: Arc<Mutex<Medium>>,
        process: Arc<Process>,
        trace: Trace,
        rng: Rng,
        faults: Faults,
    ) -> Arc<Self> {
        let state = State {
            dead: false,
            lanes: BTreeMap::new(),
            rng,
            faults,
            calls: 0,
            removed_segments: 0,
            failed: false,
            on_end: Vec::new(),
        };
        Arc::new(Self(Arc::new(Shared { seat, medium, process, trace, state: Mutex::new(state) })))
    }

    /// Kills the process now, in the middle of its jobs.
    pub fn end(&self) {
        self.0.end();
    }

    /// Registers a callback that runs once when the process crashes at a call.
    pub fn on_end(&self, call: impl FnOnce() + Send + 'static) {
        lock(&self.0.state).on_end.push(Box::new(call));
    }

    /// The number of calls so far.
    pub fn calls(&self) -> u64 {
        lock(&self.0.state).calls
    }

    /// The number of removed log segments.
    pub fn removed_segments(&self) -> u64 {
        lock(&self.0.state).removed_segments
    }

    /// Plans further faults. The closure receives the number of calls so far.
    pub fn plan(&self, plan: impl FnOnce(u64, &mut Faults)) {
        let state = &mut *lock(&self.0.state);
        plan(state.calls, &mut state.faults);
    }

    /// Returns true once an injected failure has hit a call.
    pub fn has_failed(&self) -> bool {
        lock(&self.0.state).failed
    }
}

impl Disk for SimDisk {
    fn run(&self, lane: Lane, job: Job) {
        let mut state = lock(&self.0.state);
        if state.dead {
            drop(state);
            drop(job);
            return;
        }
        let queue = state.lanes.entry(lane).or_default();
        queue.jobs.push_back(job);
        if !std::mem::replace(&mut queue.busy, true) {
            drop(state);
            // The disk belongs to the world: a killed process does not cancel the lanes' tasks.
            let _world = ProcessScope::enter(None);
            let _detached = NodeRt::spawn(self.0.clone().work(lane));
        }
    }
}

impl Shared {
    async fn work(self: Arc<Self>, lane: Lane) {
        loop {
            let latency = lock(&self.state).rng.below(30);
            sleep_us(latency).await;
            self.process.running().await;
            let Some(job) = self.next_job(lane) else { return };
            self.begin(lane, job);
            while let Some(us) = self.step(lane) {
                sleep_us(us).await;
                self.process.running().await;
            }
        }
    }

    fn next_job(&self, lane: Lane) -> Option<Job> {
        let mut state = lock(&self.state);
        let queue = state.lanes.get_mut(&lane)?;
        let job = queue.jobs.pop_front();
        queue.busy = job.is_some();
        job
    }

    fn begin(self: &Arc<Self>, lane: Lane, job: Job) {
        let stack = STACKS.with_borrow_mut(Vec::pop).unwrap_or_default();
        let (files, lane_key) = (SimFiles(self.clone()), (self.seat, lane));
        let job = Coroutine::with_stack(stack, move |handle: &Handle, ()| {
            slot(lane_key).set(handle, || job(&files))
        });
        PARKED.with_borrow_mut(|parked| parked.insert(lane_key, job));
    }

    /// Runs the lane's job up to its next call. Returns the call's latency, or `None` if the job
    /// has ended.
    fn step(&self, lane: Lane) -> Option<u64> {
        if lock(&self.state).dead {
            return None;
        }
        let lane_key = (self.seat, lane);
        let mut job = PARKED.with_borrow_mut(|parked| parked.remove(&lane_key))?;
        ACTIVE.set(Some(lane_key));
        // The panic hook has already seen a panic in a job, and failed the seed.
        let result = catch_unwind(AssertUnwindSafe(|| job.resume(())));
        ACTIVE.set(None);
        match result {
            Ok(CoroutineResult::Yield(Pause::Wait(us))) => {
                PARKED.with_borrow_mut(|parked| parked.insert(lane_key, job));
                return Some(us);
            }
            Ok(CoroutineResult::Yield(Pause::Die)) => {
                self.end();
                drop(job);
            }
            Ok(CoroutineResult::Return(())) => {
                STACKS.with_borrow_mut(|stacks| stacks.push(job.into_stack()))
            }
            Err(_) => drop(job),
        }
        None
    }

    fn end(&self) {
        let (queued, on_end) = {
            let mut state = lock(&self.state);
            if std::mem::replace(&mut state.dead, true) {
                return;
            }
            (std::mem::take(&mut state.lanes), std::mem::take(&mut state.on_end))
        };
        let mine = |(seat, _): &LaneKey| *seat == self.seat;
        let parked: Vec<_> = PARKED
            .with_borrow_mut(|all| all.extract_if(.., |lane_key, _| mine(lane_key)).collect());
        drop(parked);
        drop(queued);
        self.process.kill();
        on_end.into_iter().for_each(|call| call());
    }

    /// Performs one disk call of a job.
    fn call<T>(
        &self,
        kind: CallKind,
        what: Arguments<'_>,
        effect: impl FnOnce(&mut Medium) -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(lane_key) = ACTIVE.get() else {
            return Err(io::Error::other("disk call outside of a job"));
        };
        let (call, dies, has_effect, fails, us) = {
            let mut state = lock(&self.state);
            if state.dead {
                return Err(io::Error::other("simulated power loss"));
            }
            state.calls += 1;
            let call = state.calls;
            let fails = state.faults.fail_at == Some(call);
            state.failed |= fails;
            (
                call,
                state.faults.die_at == Some(call),
                state.rng.one_in(2),
                fails,
                state.latency_us(kind),
            )
        };
        let (seat, lane) = lane_key;
        if dies {
            let done = if has_effect { effect(&mut lock(&self.medium)).is_ok() } else { false };
            self.trace.line(format_args!("s{seat} {lane:?} #{call} {what}: dies, done: {done}"));
            pause(lane_key, Pause::Die);
            return Err(io::Error::other("simulated power loss"));
        }
        pause(lane_key, Pause::Wait(us));
        if fails {
            self.trace.line(format_args!("s{seat} {lane:?} #{call} {what}: fails"));
            return Err(io::Error::other("the simulated disk failed"));
        }
        let result = effect(&mut lock(&self.medium));
        match &result {
            Ok(_) => self.trace.line(format_args!("s{seat} {lane:?} #{call} {what}")),
            Err(error) => self.trace.line(format_args!("s{seat} {lane:?} #{call} {what}: {error}")),
        }
        result
    }
}

fn pause(lane_key: LaneKey, pause: Pause) {
    slot(lane_key).with(|handle| handle.suspend(pause));
}

impl State {
    /// The latency of a call, in µs.
    fn latency_us(&mut self, kind: CallKind) -> u64 {
        let usual = match kind {
            CallKind::Read => 3 + self.rng.below(40),
            CallKind::Write => 5 + self.rng.below(60),
            CallKind::Entry => 10 + self.rng.below(150),
            CallKind::Sync => 80 + self.rng.below(800),
        };
        let slow = self.calls < self.faults.slow_until || self.rng.one_in(200);
        if slow { usual * (2 + self.rng.below(40)) } else { usual }
    }
}

/// The files that a job sees.
struct SimFiles(Arc<Shared>);

impl SimFiles {
    fn file(&self, name: &str, inode: Inode) -> Arc<dyn File> {
        Arc::new(SimFile { shared: self.0.clone(), name: name.to_owned(), inode })
    }
}

impl Files for SimFiles {
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.call(CallKind::Read, format_args!("list {dir}"), |medium| Ok(medium.list(dir)))
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.0.call(CallKind::Sync, format_args!("create directory {dir}"), |medium| {
            medium.make_dir(dir);
            Ok(())
        })
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let inode = self
            .0
            .call(CallKind::Entry, format_args!("open {name}"), |medium| medium.open(name))?;
        Ok(self.file(name, inode))
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn File>> {
        let what = format_args!("create {name} {len}");
        let inode =
            self.0.call(CallKind::Entry, what, |medium| medium.create(name, len as usize))?;
        Ok(self.file(name, inode))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.call(CallKind::Entry, format_args!("rename {from} {to}"), |medium| {
            medium.rename(from, to)
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0
            .call(CallKind::Entry, format_args!("remove {name}"), |medium| medium.remove(name))?;
        lock(&self.0.state).removed_segments +=
            u64::from(name.starts_with("log/") && name.ends_with(".seg"));
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        // A sync covers the changes that were pending when it began.
        let count = lock(&self.0.medium).pending_entries(dir);
        let what = format_args!("sync directory {dir} {count}");
        self.0.call(CallKind::Sync, what, |medium| medium.sync_dir(dir, count))
    }
}

struct SimFile {
    shared: Arc<Shared>,
    name: String,
    inode: Inode,
}

impl SimFile {
    fn call<T>(
        &self,
        kind: CallKind,
        what: impl Display,
        effect: impl FnOnce(&mut Medium) -> io::Result<T>,
    ) -> io::Result<T> {
        self.shared.call(kind, format_args!("{} {what}", self.name), effect)
    }
}

impl File for SimFile {
    fn len(&self) -> io::Result<u64> {
        self.call(CallKind::Read, "length", |medium| Ok(medium.len(self.inode)? as u64))
    }

    fn read_at(&self, at: u64, buf: &mut [u8]) -> io::Result<()> {
        let what = format_args!("read {at} +{}", buf.len()).to_string();
        self.call(CallKind::Read, what, |medium| medium.read(self.inode, at as usize, buf))
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let what = format!("write {at} +{} {:08x}", bytes.len(), crc32c::crc32c(bytes));
        self.call(CallKind::Write, what, |medium| medium.write(self.inode, at as usize, bytes))
    }

    fn sync(&self) -> io::Result<()> {
        let count = lock(&self.shared.medium).pending(self.inode);
        let (seed, before) = {
            let mut state = lock(&self.shared.state);
            (state.rng.next(), state.failed)
        };
        let result = self.call(CallKind::Sync, format_args!("sync {count}"), |medium| {
            medium.sync(self.inode, count)
        });
        let failed_now = result.is_err() && !before && lock(&self.shared.state).failed;
        if failed_now && seed.is_multiple_of(2) {
            lock(&self.shared.medium).sync_lost(self.inode, count, &mut Rng(seed))?;
        }
        result
    }
}
