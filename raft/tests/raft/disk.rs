//! A disk for tests with `start_paused`: real files, simulated latency, and injected faults.
//!
//! Each lane is a task. It waits for the simulated latency, hands one job to the real disk, and
//! blocks the runtime until the job is done. The simulated clock thus stands still during real I/O.

use cvlan_raft::{Disk, File, FileDisk, Files, Freed, Job, Lane, OpenError};
use cvlan_testkit::{TEST_TIMEOUT, until};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Simulated duration of a job.
const LATENCY: Duration = Duration::from_millis(1);

/// Linux error numbers.
const EMFILE: i32 = 24;
const EDQUOT: i32 = 122;

/// The faults of one disk. All are off at first.
#[derive(Default)]
pub struct Faults {
    /// No file can be created.
    pub full: AtomicBool,
    /// `full` affects only names with this prefix.
    pub full_prefix: Mutex<&'static str>,
    /// `full` also fails writes to existing files, as with sled or a copy-on-write file system.
    pub copy_on_write: AtomicBool,
    /// Every sync fails.
    pub broken: AtomicBool,
    /// A sync does not return, and no other job runs meanwhile.
    pub stalled: AtomicBool,
    /// No job of the log's lane starts.
    pub log_held: AtomicBool,
    /// Additional duration of each background job.
    pub work_ms: AtomicU64,
    /// Number of writes that succeed before all fail; `None` is no limit.
    pub writes_left: Mutex<Option<u64>>,
    pub gate: Gate,
}

/// Holds one job of the lanes `Read` and `Work`.
#[derive(Default)]
pub struct Gate {
    jobs_left: AtomicI64,
    closed: AtomicBool,
}

impl Gate {
    /// Holds the `job`th job from now on, counted from 1.
    pub fn close_at(&self, job: i64) {
        self.jobs_left.store(job, SeqCst);
        self.closed.store(true, SeqCst);
    }

    pub fn is_reached(&self) -> bool {
        self.jobs_left.load(SeqCst) <= 0
    }

    pub fn open(&self) {
        self.closed.store(false, SeqCst);
    }

    async fn pass(&self) {
        if self.jobs_left.fetch_sub(1, SeqCst) == 1 {
            wait_while(&self.closed).await;
        }
    }
}

async fn wait_while(fault: &AtomicBool) {
    while fault.load(SeqCst) {
        sleep(LATENCY).await;
    }
}

/// Opens the real disk of a directory. A killed member keeps the lock until its queued jobs are done.
pub async fn file_disk(directory: &Path) -> Arc<dyn Disk> {
    until("the directory is unlocked", async || match FileDisk::open(directory) {
        Err(error @ OpenError::Locked { .. }) => Err(error.to_string()),
        disk => Ok(disk.unwrap()),
    })
    .await
}

/// The queue of a lane, and the task that serves it.
type LaneTask = (UnboundedSender<Job>, JoinHandle<Arc<dyn Disk>>);

pub struct TestDisk {
    pub faults: Arc<Faults>,
    /// `None` once the disk is closed.
    lanes: Mutex<Option<[LaneTask; 4]>>,
}

impl TestDisk {
    pub async fn open(directory: &Path) -> Arc<Self> {
        Self::over(file_disk(directory).await)
    }

    pub fn over(real: Arc<dyn Disk>) -> Arc<Self> {
        let (faults, (progress, reports)) = (Arc::<Faults>::default(), channel());
        let injector = Injector { faults: faults.clone(), progress };
        let reports = Arc::new(tokio::sync::Mutex::new(reports));
        let lanes = [Lane::Log, Lane::Read, Lane::Work, Lane::Replay].map(|lane| {
            let (queue, jobs) = unbounded_channel();
            let task = run_lane(lane, jobs, real.clone(), injector.clone(), reports.clone());
            (queue, tokio::spawn(task))
        });
        Arc::new(Self { faults, lanes: Mutex::new(Some(lanes)) })
    }
}

impl Disk for TestDisk {
    fn run(&self, lane: Lane, job: Job) {
        // Dropping a job can queue another one, so the lock is released first.
        let queue = self.lanes.lock().unwrap().as_ref().map(|lanes| lanes[lane as usize].0.clone());
        if let Some(queue) = queue {
            let _ = queue.send(job);
        }
    }

    fn close(&self, freed: Freed) {
        let Some(lanes) = self.lanes.lock().unwrap().take() else { return freed() };
        let [log, read, work, replay] = lanes.map(|(_, task)| task);
        tokio::spawn(async move {
            let (real, ..) = tokio::try_join!(log, read, work, replay).unwrap();
            let (closed, wait) = channel();
            real.close(Box::new(move || closed.send(()).unwrap()));
            wait.recv_timeout(TEST_TIMEOUT).expect("the real disk closes");
            freed();
        });
    }
}

/// A report from the real disk's thread to the lane that waits for it.
enum Progress {
    Done,
    /// The job continues when the sender is dropped.
    Stalled(Sender<()>),
}

/// Runs jobs until the queue is closed, and returns the real disk.
async fn run_lane(
    lane: Lane,
    mut jobs: UnboundedReceiver<Job>,
    real: Arc<dyn Disk>,
    injector: Injector,
    reports: Arc<tokio::sync::Mutex<Receiver<Progress>>>,
) -> Arc<dyn Disk> {
    let faults = &injector.faults;
    while let Some(job) = jobs.recv().await {
        let extra_ms = if lane == Lane::Work { faults.work_ms.load(SeqCst) } else { 0 };
        sleep(LATENCY + Duration::from_millis(extra_ms)).await;
        match lane {
            Lane::Log => wait_while(&faults.log_held).await,
            Lane::Read | Lane::Work | Lane::Replay => faults.gate.pass().await,
        }
        let (reports, injector) = (reports.lock().await, injector.clone());
        let job = move |inner: &dyn Files| {
            job(&FaultyFiles { inner, injector: &injector });
            let _ = injector.progress.send(Progress::Done);
        };
        // Only the thread of `Read` neither spins after a job nor has a low priority.
        real.run(Lane::Read, Box::new(job));
        loop {
            let report = reports.recv_timeout(TEST_TIMEOUT).expect("the job ends");
            let Progress::Stalled(_resume) = report else { break };
            wait_while(&faults.stalled).await;
        }
    }
    real
}

#[derive(Clone)]
struct Injector {
    faults: Arc<Faults>,
    progress: Sender<Progress>,
}

struct FaultyFiles<'a> {
    inner: &'a dyn Files,
    injector: &'a Injector,
}

impl FaultyFiles<'_> {
    fn wrap(&self, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(FaultyFile { inner, injector: self.injector.clone() })
    }
}

impl Files for FaultyFiles<'_> {
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.inner.create_dir(dir)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(self.inner.open(name)?))
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn File>> {
        static TURN: AtomicUsize = AtomicUsize::new(0);
        let faults = &self.injector.faults;
        if faults.full.load(SeqCst) && name.starts_with(*faults.full_prefix.lock().unwrap()) {
            // The product must treat all three errors alike.
            return Err(match TURN.fetch_add(1, SeqCst) % 3 {
                0 => io::ErrorKind::StorageFull.into(),
                1 => io::Error::from_raw_os_error(EMFILE),
                _ => io::Error::from_raw_os_error(EDQUOT),
            });
        }
        Ok(self.wrap(self.inner.create(name, len)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }
}

struct FaultyFile {
    inner: Arc<dyn File>,
    injector: Injector,
}

impl File for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, at: u64, buf: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(at, buf)
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let faults = &self.injector.faults;
        if let Some(left) = &mut *faults.writes_left.lock().unwrap() {
            *left = left.checked_sub(1).ok_or_else(|| io::Error::other("the disk is gone"))?;
        }
        if faults.copy_on_write.load(SeqCst) && faults.full.load(SeqCst) {
            return Err(io::Error::from_raw_os_error(EDQUOT));
        }
        self.inner.write_at(at, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let Injector { faults, progress } = &self.injector;
        if faults.stalled.load(SeqCst) {
            let (resume, wait) = channel();
            drop(progress.send(Progress::Stalled(resume)));
            let _ = wait.recv();
        }
        if faults.broken.load(SeqCst) {
            return Err(io::Error::other("input/output error"));
        }
        self.inner.sync()
    }
}
