//! The torture test runs three real controllers in separate network namespaces, writes through all
//! their listeners and injects faults one at a time. Finally it checks every member's log: each
//! acknowledged write appears once, in real-time order, and no rejected write appears.
//!
//! ```text
//!  main, in the machine's own namespace: makes the network, removes it whatever happens
//!    └─ itself again, in the hub's namespace: members (processes) · load · faults ─► check
//! ```
//! Start reading at [`faults`] (the injected faults, with [`slow`]), [`load`] (the workload) and
//! [`check`] (the verification). [`cut`] simulates power loss for the log alone.

pub mod check;
pub mod cut;
pub mod failover;
pub mod faults;
pub mod load;
pub mod members;
pub mod net;
pub mod slow;

use anyhow::{Context, bail};
use failover::{FailoverStall, TENANT};
use faults::Torture;
use load::{Load, Outcome};
use members::Members;
use net::{MEMBERS, Net, run};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Exit code if this host lacks a required privilege or tool.
const SKIPPED: u8 = 77;
/// Grace period for an interrupted run to exit.
const EXIT_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Options of the torture test.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// Seconds during which new faults start; the fault in progress then runs to completion.
    #[arg(long, default_value_t = 1200)]
    pub seconds: u64,
    /// Seed for the order, targets and durations of the faults.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of writers, each in its own tenant.
    #[arg(long, default_value_t = 9)]
    pub writers: usize,
    /// Only measure failover: N times kill -9 and N times SIGTERM of the leader, without other
    /// faults or writers.
    #[arg(long, value_name = "N")]
    pub failover: Option<usize>,
    /// Parent of the members' data directories; must be on a disk, not in memory [default: the
    /// system's temporary directory]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Run in the hub namespace of this network, with this working directory.
    #[arg(long, hide = true, num_args = 2)]
    pub inside: Option<Vec<String>>,
}

/// Creates the network and runs the torture test in it.
pub fn main(options: &Options) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    match options.inside.as_deref() {
        Some([id, work]) => runtime.block_on(inside(options, Net::named(id), Path::new(work))),
        _ => runtime.block_on(outside(options)),
    }
}

/// Re-executes this program as root. Returns an exit code if that is not permitted, or `None` if
/// already root.
fn as_root(why: &str) -> anyhow::Result<Option<ExitCode>> {
    if rustix::process::getuid().is_root() {
        return Ok(None);
    }
    if run("sudo", &["-n", "true"]).is_err() {
        eprintln!("SKIPPED: the torture test {why}, which requires root: sudo -v && make torture");
        return Ok(Some(ExitCode::from(SKIPPED)));
    }
    let program = std::env::current_exe()?;
    let error =
        Command::new("sudo").arg("-n").arg(program).args(std::env::args_os().skip(1)).exec();
    Err(error).context("sudo")
}

/// Creates the network, runs this program inside it, and removes it.
async fn outside(options: &Options) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe()?;
    if let Some(skipped) = as_root("creates network namespaces")? {
        return Ok(skipped);
    }
    for tool in ["ip", "nft", "mkfs.ext4", "mount"] {
        if Command::new(tool).arg("-V").output().is_err() {
            eprintln!("SKIPPED: {tool} not found");
            return Ok(ExitCode::from(SKIPPED));
        }
    }
    let id = format!("cvt{}", std::process::id());
    let net = Net::named(&id);
    if let Err(error) = net.check_permitted() {
        eprintln!(
            "SKIPPED: the torture test creates network namespaces, which is not permitted on \
             this host: {error:#}"
        );
        return Ok(ExitCode::from(SKIPPED));
    }
    let result = match net.create() {
        Ok(()) => in_hub(options, &program, &id, &net).await,
        Err(error) => Err(error),
    };
    net.remove();
    result
}

async fn in_hub(
    options: &Options,
    program: &Path,
    id: &str,
    net: &Net,
) -> anyhow::Result<ExitCode> {
    let dir = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let work = tempfile::Builder::new().prefix("cvlan-torture-").tempdir_in(dir)?;
    // Catch both signals from here on, so that the network is always removed.
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &net.hub()]).arg(program).args(std::env::args_os().skip(1));
    let mut child =
        command.arg("--inside").arg(id).arg(work.path()).spawn().context("ip netns exec")?;
    let pid = Pid::from_raw(i32::try_from(child.id())?).context("no pid")?;
    let mut end: Option<Instant> = None;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if end.is_some_and(|end| Instant::now() > end) {
            child.kill()?;
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(50)) => continue,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        end.get_or_insert(Instant::now() + EXIT_GRACE_PERIOD);
        kill_process(pid, Signal::INT)?;
    };
    if status.success() {
        return Ok(ExitCode::SUCCESS);
    }
    if end.is_some() {
        return Ok(ExitCode::from(130));
    }
    let kept = work.keep();
    eprintln!(
        "kept: {} (mN.log is member N's output; mN.img is its disk, see mount -o loop,ro mN.img \
         DIR; without disks, mN is its directory)",
        kept.display()
    );
    Ok(ExitCode::FAILURE)
}

async fn inside(options: &Options, net: Net, work: &Path) -> anyhow::Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        result = torture(options, net, work) => {
            if let Err(error) = &result {
                eprintln!("FAILED: {error:#}");
            }
            Ok(if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        _ = interrupt.recv() => Ok(ExitCode::from(130)),
    }
}

async fn torture(options: &Options, net: Net, work: &Path) -> anyhow::Result<()> {
    let begin = Instant::now();
    let mut members = Members::new(net.clone(), work, options.failover.is_none())?;
    let load = Load::new(members.bootstrap().await?);
    load.tenant(TENANT).await?;
    eprintln!(
        "three controllers are voters after {:.1} s; seed {}",
        begin.elapsed().as_secs_f64(),
        options.seed
    );
    let mut torture = Torture::new(net, members, load.clone(), options.seed)?;
    let writers = if options.failover.is_some() { 0 } else { options.writers };
    let tasks = load.start(writers, options.seed).await?;
    match options.failover {
        Some(times) => failovers(&mut torture, times).await?,
        None => {
            torture.wait_until_healthy().await?;
            let end = Instant::now() + Duration::from_secs(options.seconds);
            while Instant::now() < end {
                let fault = torture.draw();
                torture.inject(fault).await?;
            }
        }
    }
    load.stop();
    for task in tasks {
        task.await?;
    }
    verify_logs(&mut torture).await?;
    figures(&torture);
    Ok(())
}

/// Alternates kill -9 and SIGTERM of the leader.
async fn failovers(torture: &mut Torture, times: usize) -> anyhow::Result<()> {
    for n in 1..=times {
        torture.wait_until_healthy().await?;
        let at = torture.members.leader(&torture.load.listeners).await?;
        let seen = torture.kill_leader(at).await?;
        eprintln!("{n:>3} kill -9  next write after {:>4} ms", seen.next_us / 1000);
        torture.wait_until_healthy().await?;
        let at = torture.members.leader(&torture.load.listeners).await?;
        let seen = torture.stop_leader(at).await?;
        eprintln!(
            "{n:>3} SIGTERM  longest pause {:>4} ms, slowest write {:>4} ms, {} of {} failed",
            seen.gap_us / 1000,
            seen.slowest_us / 1000,
            seen.failed,
            seen.writes
        );
    }
    torture.wait_until_healthy().await
}

/// Stops all members and verifies their logs.
async fn verify_logs(torture: &mut Torture) -> anyhow::Result<()> {
    let Torture { members, load, .. } = torture;
    for at in 0..MEMBERS {
        members.ready(at).await?;
        // After a linearizable read the member has applied everything.
        load.listeners
            .request(at, "GET", "/cluster?consistency=linearizable", "")
            .await?
            .success()?;
    }
    load.listeners.request(0, "POST", "/log/checkpoint", "").await?.success()?;
    for at in 0..MEMBERS {
        members.terminate(at)?;
        members.wait_for_exit(at).await?;
    }
    let writes = load.writes();
    let last = writes
        .iter()
        .filter_map(|w| if let Outcome::Acked(seq) = w.outcome { seq } else { None })
        .max();
    let mut violations = load.violations();
    let mut first = None;
    for at in 0..MEMBERS {
        let name = members.name(at).to_owned();
        let (log, report) = check::read(&members.data(at)?).await?;
        eprintln!(
            "{name}: {} events, {} checkpoints attested, root {}",
            report.events,
            report.checkpoints.len(),
            hex::encode(report.root)
        );
        if (log.leaves.len() as u64) < last.unwrap_or(0) {
            violations.push(format!(
                "{name} has {} events, but {last:?} were acknowledged",
                log.leaves.len()
            ));
        }
        violations.extend(
            check::check_writes(&writes, &log.found)
                .into_iter()
                .map(|what| format!("{name}: {what}")),
        );
        match &first {
            None => first = Some((name, log, report)),
            Some((other, theirs, their_report)) => {
                violations.extend(check::compare_logs(
                    (other, theirs, their_report),
                    (&name, &log, &report),
                ));
            }
        }
    }
    if violations.is_empty() {
        let count = |of: &dyn Fn(Outcome) -> bool| writes.iter().filter(|w| of(w.outcome)).count();
        eprintln!(
            "verified: {} writes acknowledged, each in all three logs once and in order; {} \
             rejected or conflicting, none in the logs; {} with unknown outcome, none \
             duplicated; {} linearizable reads, each reflecting all writes acknowledged before it",
            count(&|outcome| matches!(outcome, Outcome::Acked(_))),
            count(&|outcome| matches!(outcome, Outcome::Refused | Outcome::Taken)),
            count(&|outcome| outcome == Outcome::Unknown),
            load.reads.load(std::sync::atomic::Ordering::SeqCst)
        );
        return Ok(());
    }
    violations.iter().take(20).for_each(|what| eprintln!("VIOLATION: {what}"));
    bail!("{} violations", violations.len())
}

/// Returns the median and maximum in ms, or `None` if empty.
fn median_and_max(seen: &[FailoverStall], of: fn(&FailoverStall) -> u64) -> Option<(f64, f64)> {
    let mut values: Vec<u64> = seen.iter().map(of).collect();
    values.sort_unstable();
    let middle = values.get(values.len().checked_sub(1)? / 2)?;
    Some((*middle as f64 / 1000.0, *values.last()? as f64 / 1000.0))
}

fn figures(torture: &Torture) {
    let Torture { kills, terms, load, .. } = torture;
    println!("CVLAN_BENCH name=torture_writes_acked value={} unit=writes", load.acks());
    if torture.faults > 0 {
        let longest = torture.longest.as_millis();
        println!(
            "CVLAN_BENCH name=torture_longest_pause_ms value={longest} unit=ms faults={}",
            torture.faults
        );
    }
    if let Some((median, max)) = median_and_max(kills, |seen| seen.next_us) {
        println!(
            "CVLAN_BENCH name=failover_ms value={median:.1} unit=ms max={max:.1} times={}",
            kills.len()
        );
    }
    if let Some((median, max)) = median_and_max(terms, |seen| seen.gap_us) {
        let (failed, writes) =
            terms.iter().fold((0, 0), |(f, w), seen| (f + seen.failed, w + seen.writes));
        println!(
            "CVLAN_BENCH name=sigterm_pause_ms value={median:.1} unit=ms max={max:.1} times={} failed={failed} writes={writes}",
            terms.len()
        );
    }
}
