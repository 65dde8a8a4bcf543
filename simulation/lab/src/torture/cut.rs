//! Power-loss test: a process writes a log on its own file system. At a random moment the disk
//! image is copied, and the copy replaces it. Every acknowledged entry must be in the copy, byte
//! for byte and in order. The next process continues from there, so entries found after one cut
//! must also survive the next.
//!
//! ```text
//!  a.img ─ loop ─► a/ (ext4): disk.img ─ loop ─► disk/ (ext4): log ◄─ writes ─ a process ─ reports acknowledged writes ─► here
//!                  │ frozen while it is copied: nothing more reaches disk.img, in the middle of whatever disk/ was writing
//!  b.img ─ loop ─► b/ (ext4): disk.img ─ loop ─► disk/: opened (the journal is replayed), checked, written on, copied back to a/
//! ```
//! The freeze happens below the file system under test, which does not notice it and syncs nothing.
//! The copy has exactly what disk/ had sent to its device at one moment, even between two writes of
//! one `fsync`; its page cache is lost. This cannot simulate a disk that loses or reorders writes
//! (a volatile cache without a flush). sled is only tested with the synchronous attribute
//! (`chattr +S`).

use super::net::run;
use super::{SKIPPED, as_root};
use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use cvlan_core::generator::Rng;
use cvlan_raft::store::raw_log::BareLog;
use cvlan_raft::{FaultInjection, Limits, LogStore};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Size of the disk image, and of each of the two file systems that hold it. All are sparse.
const DISK_BYTES: u64 = 320 << 20;
const SIDE_BYTES: u64 = 512 << 20;
/// The log is started over if its disk is fuller than this percentage.
const FULL_PERCENT: u64 = 40;
/// Timeout for a writer to open its log.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Range of the delay between the writer's start and the cut, in ms.
const WRITES_MS: (u64, u64) = (10, 250);
/// Maximum size of a batch. The minimum is 1 byte.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Maximum number of entries in a batch.
const BATCH_ENTRIES_MAX: u64 = 8;
/// Maximum number of batches in flight.
const IN_FLIGHT_MAX: u64 = 4;
/// Small, so that segments rotate often.
const SEGMENT_BYTES: u64 = 2 << 20;

/// Options of the power-loss test.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// Number of power cuts per log store.
    #[arg(long, default_value_t = 100)]
    pub times: u64,
    /// Random seed for the timing of the cuts.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Test only this log store.
    #[arg(long, value_name = "wal|sled")]
    pub store: Option<LogStore>,
    /// Inject a bug that never syncs the log: the test fails unless a cut loses data.
    #[arg(long)]
    pub faults: bool,
    /// Directory for the disk images [default: the system's temporary directory]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Run in this directory.
    #[arg(long, hide = true)]
    pub inside: Option<PathBuf>,
}

/// The writer process that the power-loss test starts.
#[derive(clap::Args, Clone, Debug)]
pub struct Writer {
    /// The log store.
    #[arg(long)]
    pub store: LogStore,
    /// The data directory.
    #[arg(long)]
    pub data: PathBuf,
    /// Random seed for the batches.
    #[arg(long)]
    pub seed: u64,
    /// Never sync the log.
    #[arg(long)]
    pub faults: bool,
    /// Only verify the log, and write nothing.
    #[arg(long)]
    pub look: bool,
}

/// Runs the power-loss test in its own mount namespace.
pub fn main(options: &Options) -> anyhow::Result<ExitCode> {
    match &options.inside {
        Some(work) => run_in_namespace(options, work),
        None => spawn_in_namespace(options),
    }
}

/// Re-executes this program in a private mount namespace, whose mounts disappear with its last
/// process.
fn spawn_in_namespace(options: &Options) -> anyhow::Result<ExitCode> {
    if let Some(skipped) = as_root("mounts file systems")? {
        return Ok(skipped);
    }
    for tool in ["mkfs.ext4", "mount", "umount", "unshare", "fsfreeze", "cp"] {
        if Command::new(tool).arg("-V").output().is_err() {
            eprintln!("SKIPPED: {tool} is missing");
            return Ok(ExitCode::from(SKIPPED));
        }
    }
    let dir = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let work = tempfile::Builder::new().prefix("cvlan-cut-").tempdir_in(dir)?;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--propagation", "private"])
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1));
    // This process forwards signals from the terminal.
    let mut child =
        command.arg("--inside").arg(work.path()).process_group(0).spawn().context("unshare")?;
    let pid = Pid::from_raw(i32::try_from(child.id())?).context("no pid")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(async {
        use tokio::signal::unix::{SignalKind, signal};
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        loop {
            if let Some(status) = child.try_wait()? {
                return anyhow::Ok(status);
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(50)) => continue,
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            kill_process(pid, Signal::INT)?;
        }
    })?;
    Ok(status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from))
}

fn run_in_namespace(options: &Options, work: &Path) -> anyhow::Result<ExitCode> {
    let stop = Arc::new(AtomicBool::new(false));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let stopped = stop.clone();
    runtime.spawn(async move {
        let _ = tokio::signal::ctrl_c().await;
        stopped.store(true, SeqCst);
    });
    let mut disk = match TestDisk::create(work) {
        Ok(disk) => disk,
        Err(error) => {
            eprintln!("SKIPPED: cannot mount a file system from a file: {error:#}");
            return Ok(ExitCode::from(SKIPPED));
        }
    };
    let mut failed = false;
    for store in [LogStore::Wal, LogStore::Sled] {
        if options.store.is_some_and(|only| only != store) {
            continue;
        }
        let mut cuts = Cuts {
            store,
            options,
            rng: Rng(options.seed),
            stop: &stop,
            stats: CutStats::default(),
        };
        let stats = cuts.run_all(&mut disk).with_context(|| store.to_string())?;
        if stop.load(SeqCst) {
            return Ok(ExitCode::from(130));
        }
        println!(
            "CVLAN_BENCH name=power_cuts value={} unit=cuts store={store} lost={} acknowledged={} mb={:.1} unacknowledged_kept={}",
            stats.cuts,
            stats.lost,
            stats.entries,
            stats.bytes as f64 / 1e6,
            stats.kept_unacknowledged
        );
        failed |= (stats.lost > 0) != options.faults;
    }
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// A disk whose image can be copied atomically.
struct TestDisk {
    work: PathBuf,
    /// Which of the two file systems holds the image.
    side: usize,
}

const SIDES: [&str; 2] = ["a", "b"];

impl TestDisk {
    fn create(work: &Path) -> anyhow::Result<Self> {
        let disk = Self { work: work.to_owned(), side: 0 };
        for side in SIDES {
            let image = disk.path_string(&format!("{side}.img"));
            File::create_new(&image)?.set_len(SIDE_BYTES)?;
            ext4(&image, &["-O", "^has_journal"])?;
            fs::create_dir(disk.work.join(side))?;
            run("mount", &["-o", "loop,noatime", &image, &disk.path_string(side)])?;
        }
        fs::create_dir(disk.work.join("disk"))?;
        Ok(disk)
    }

    fn path_string(&self, name: &str) -> String {
        self.work.join(name).display().to_string()
    }

    fn image(&self, side: usize) -> String {
        self.path_string(&format!("{}/disk.img", SIDES.get(side % 2).copied().unwrap_or_default()))
    }

    fn data(&self) -> PathBuf {
        self.work.join("disk/data")
    }

    /// Creates an empty disk.
    fn format(&mut self) -> anyhow::Result<()> {
        let image = self.image(self.side);
        File::create(&image)?.set_len(DISK_BYTES)?;
        ext4(&image, &[])
    }

    fn mount(&self) -> anyhow::Result<()> {
        run("mount", &["-o", "loop", &self.image(self.side), &self.path_string("disk")]).map(drop)
    }

    fn umount(&self) -> anyhow::Result<()> {
        run("umount", &[&self.path_string("disk")]).map(drop)
    }

    fn nearly_full(&self) -> anyhow::Result<bool> {
        let stats = rustix::fs::statvfs(self.work.join("disk"))?;
        Ok(stats.f_bavail * 100 < stats.f_blocks * (100 - FULL_PERCENT))
    }

    /// Copies the disk image to the other file system, atomically.
    fn copy(&self) -> anyhow::Result<()> {
        let side = self.path_string(SIDES.get(self.side % 2).copied().unwrap_or_default());
        let _thawed = Frozen::new(side)?;
        run("cp", &["--sparse=always", &self.image(self.side), &self.image(self.side + 1)])
            .map(drop)
    }
}

fn ext4(image: &str, more: &[&str]) -> anyhow::Result<()> {
    let usual = ["-q", "-F", "-m", "0", "-E", "lazy_itable_init=1"];
    run("mkfs.ext4", &[&usual[..], more, &[image]].concat()).map(drop)
}

/// A frozen file system. Dropping it thaws the file system.
struct Frozen(String);

impl Frozen {
    fn new(path: String) -> anyhow::Result<Self> {
        run("fsfreeze", &["-f", &path])?;
        Ok(Self(path))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Err(error) = run("fsfreeze", &["-u", &self.0]) {
            eprintln!("{error:#}");
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct CutStats {
    cuts: u64,
    /// Cuts that lost acknowledged entries.
    lost: u64,
    /// Acknowledged entries.
    entries: u64,
    bytes: u64,
    /// Cuts after which unacknowledged entries had survived.
    kept_unacknowledged: u64,
}

struct Cuts<'a> {
    store: LogStore,
    options: &'a Options,
    rng: Rng,
    stop: &'a AtomicBool,
    stats: CutStats,
}

/// The state that a writer has reported.
#[derive(Clone, Debug, Default)]
struct WriterReport {
    opened: Option<u64>,
    acked: u64,
    bytes: u64,
    failure: Option<String>,
    exited: bool,
}

impl Cuts<'_> {
    fn run_all(&mut self, disk: &mut TestDisk) -> anyhow::Result<CutStats> {
        let begun = Instant::now();
        // The number of entries that must exist.
        let mut expected = 0;
        disk.format()?;
        while self.stats.cuts < self.options.times && !self.stop.load(SeqCst) {
            disk.mount()?;
            let ends = self.run_writer(disk, expected);
            disk.umount()?;
            expected = match ends? {
                Some(expected) => {
                    disk.side += 1;
                    expected
                }
                None => {
                    disk.format()?;
                    0
                }
            };
        }
        disk.mount()?;
        let report = self.verify_last(disk, expected);
        disk.umount()?;
        report?;
        eprintln!(
            "{}: {} cuts in {:.1} s, {} entries ({:.1} MB) acknowledged, {} cuts lost data, {} \
             cuts kept unacknowledged entries",
            self.store,
            self.stats.cuts,
            begun.elapsed().as_secs_f64(),
            self.stats.entries,
            self.stats.bytes as f64 / 1e6,
            self.stats.lost,
            self.stats.kept_unacknowledged
        );
        Ok(self.stats)
    }

    /// Runs one writer up to the cut. Returns the number of entries that must survive; `None` if
    /// the log must be started over.
    fn run_writer(&mut self, disk: &TestDisk, expected: u64) -> anyhow::Result<Option<u64>> {
        if disk.nearly_full()? {
            return Ok(None);
        }
        let mut writer = Process::start(self, disk, false)?;
        let opened = match writer.opened(expected) {
            Ok(opened) => opened,
            Err(error) => {
                self.record_loss(&error);
                return Ok(None);
            }
        };
        self.stats.kept_unacknowledged += u64::from(opened > expected);
        std::thread::sleep(Duration::from_millis(
            WRITES_MS.0 + self.rng.below(WRITES_MS.1 - WRITES_MS.0),
        ));
        // Before the copy begins.
        let report = writer.report();
        disk.copy()?;
        self.stats.cuts += 1;
        let now = writer.report();
        ensure!(!now.exited, "the writer exited: {}", now.failure.unwrap_or_default());
        self.stats.entries += report.acked.saturating_sub(opened);
        self.stats.bytes += report.bytes;
        Ok(Some(report.acked.max(opened)))
    }

    /// Verifies the log after the last cut.
    fn verify_last(&mut self, disk: &TestDisk, expected: u64) -> anyhow::Result<()> {
        let mut writer = Process::start(self, disk, true)?;
        if let Err(error) = writer.opened(expected) {
            self.record_loss(&error);
        }
        Ok(())
    }

    fn record_loss(&mut self, error: &anyhow::Error) {
        self.stats.lost += 1;
        if !self.options.faults {
            eprintln!("VIOLATION: {}, after cut {}: {error:#}", self.store, self.stats.cuts);
        }
    }
}

/// A writer process. Dropping it kills the process.
struct Process {
    child: Child,
    report: Arc<(Mutex<WriterReport>, Condvar)>,
}

impl Process {
    fn start(cuts: &mut Cuts<'_>, disk: &TestDisk, verify_only: bool) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "cut-writer",
            "--store",
            &cuts.store.to_string(),
            "--seed",
            &cuts.rng.next().to_string(),
        ]);
        command.arg("--data").arg(disk.data());
        command
            .args(cuts.options.faults.then_some("--faults"))
            .args(verify_only.then_some("--look"));
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("the writer")?;
        let out = child.stdout.take().context("the writer has no stdout")?;
        let report = Arc::<(Mutex<WriterReport>, Condvar)>::default();
        let shared = report.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                let mut report = shared.0.lock().unwrap_or_else(PoisonError::into_inner);
                report.parse_line(&line);
                shared.1.notify_all();
            }
            shared.0.lock().unwrap_or_else(PoisonError::into_inner).exited = true;
            shared.1.notify_all();
        });
        Ok(Self { child, report })
    }

    fn report(&self) -> WriterReport {
        self.report.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until the writer has opened and verified its log. Fails if it has fewer than
    /// `expected` entries.
    fn opened(&mut self, expected: u64) -> anyhow::Result<u64> {
        let report = self.report.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_pending = |report: &mut WriterReport| {
            report.opened.is_none() && report.failure.is_none() && !report.exited
        };
        let waited = self.report.1.wait_timeout_while(report, OPEN_TIMEOUT, is_pending);
        let (report, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match (&report.failure, report.opened) {
            (Some(failure), _) => Err(anyhow!("{failure}")),
            (None, Some(opened)) if opened < expected => {
                bail!("only {opened} of {expected} acknowledged entries survived")
            }
            (None, Some(opened)) => Ok(opened),
            (None, None) => bail!("the writer did not open its log"),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl WriterReport {
    fn parse_line(&mut self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let (what, number) = (words.next(), words.next().and_then(|word| word.parse().ok()));
        match (what, number) {
            (Some("opened"), number @ Some(_)) => self.opened = number,
            (Some("acked"), Some(acked_count)) => {
                self.acked = acked_count;
                self.bytes = words.next().and_then(|word| word.parse().ok()).unwrap_or(self.bytes);
            }
            _ => self.failure = Some(line.to_owned()),
        }
    }
}

/// Opens the log, checks all of it, and writes until it is killed.
pub fn write(writer: &Writer) -> anyhow::Result<ExitCode> {
    match run_writer_loop(writer) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            println!("wrong: {error:#}");
            Ok(ExitCode::FAILURE)
        }
    }
}

fn run_writer_loop(writer: &Writer) -> anyhow::Result<()> {
    let faults = FaultInjection { skip_fsync: writer.faults, ..FaultInjection::default() };
    let limits = Limits { segment_bytes: SEGMENT_BYTES, ..Limits::default() };
    let log = BareLog::open(LogStore::open(Some(writer.store), &writer.data)?, &limits, faults)?;
    let failure = Arc::new(Mutex::new((0, None)));
    let found = failure.clone();
    log.read(move |n, bytes| {
        let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
        if found.1.is_none() && (n != found.0 || bytes != entry(n)) {
            found.1 = Some(format!(
                "found entry {n} instead of entry {}, or its contents are wrong",
                found.0
            ));
        }
        found.0 = n + 1;
    })?;
    let (read, failure) = failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
    if let Some(failure) = failure {
        bail!("{failure}");
    }
    ensure!(read == log.count(), "only {read} of {} entries can be read", log.count());
    print_line(&format!("opened {read}"))?;
    if writer.look {
        return Ok(());
    }
    let mut rng = Rng(writer.seed);
    let in_flight = Arc::<(Mutex<u64>, Condvar)>::default();
    let mut bytes = 0;
    loop {
        let (batch, limit) = (batch(&mut rng, log.count()), 1 + rng.below(IN_FLIGHT_MAX));
        {
            let count = in_flight.0.lock().unwrap_or_else(PoisonError::into_inner);
            let waited = in_flight.1.wait_while(count, |count| *count >= limit);
            *waited.unwrap_or_else(PoisonError::into_inner) += 1;
        }
        bytes += batch.iter().map(Bytes::len).sum::<usize>();
        let (completion, to) = (in_flight.clone(), log.count() + batch.len() as u64);
        log.append(batch, move |result| {
            let printed = match result {
                Ok(()) => print_line(&format!("acked {to} {bytes}")),
                Err(error) => print_line(&format!("wrong: {error}")),
            };
            if printed.is_err() {
                std::process::exit(1);
            }
            *completion.0.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
            completion.1.notify_all();
        })?;
    }
}

fn print_line(line: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}

/// Entries from `from` on: at least one, and otherwise at most [`BATCH_BYTES_MAX`] bytes in total.
fn batch(rng: &mut Rng, from: u64) -> Vec<Bytes> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for n in from..from + 1 + rng.below(BATCH_ENTRIES_MAX) {
        let entry = entry(n);
        bytes += entry.len();
        if bytes > BATCH_BYTES_MAX && !batch.is_empty() {
            break;
        }
        batch.push(entry);
    }
    batch
}

/// The `n`th entry: 1 byte to 64 KiB, small ones as often as large ones.
fn entry(n: u64) -> Bytes {
    let mut rng = Rng(n);
    let bits = rng.below(17);
    let len = 1 + rng.below(1 << bits) as usize;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend_from_slice(&rng.next().to_le_bytes());
    }
    bytes.truncate(len);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_have_1_byte_to_64_kib_and_entries_are_distinct() {
        let mut rng = Rng(1);
        let lens: Vec<usize> =
            (0..4000).map(|n| batch(&mut rng, n).iter().map(Bytes::len).sum()).collect();
        assert!(lens.iter().all(|len| (1..=BATCH_BYTES_MAX).contains(len)));
        assert!(
            lens.contains(&1) && lens.iter().any(|len| *len > BATCH_BYTES_MAX * 9 / 10),
            "{:?}",
            lens.iter().max()
        );
        assert_ne!(entry(1), entry(2));
        assert_eq!(entry(7), entry(7));
    }

    #[test]
    fn writer_output_is_parsed() {
        let mut report = WriterReport::default();
        for line in ["opened 5", "acked 9 1000", "acked 12 1500"] {
            report.parse_line(line);
        }
        assert_eq!(
            (report.opened, report.acked, report.bytes, report.failure.take()),
            (Some(5), 12, 1500, None)
        );
        report.parse_line("wrong: log/0000000001.seg is damaged");
        assert_eq!(report.failure.as_deref(), Some("wrong: log/0000000001.seg is damaged"));
    }
}
