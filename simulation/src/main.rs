//! `cvlan-sim`: runs seeds of the simulation.

use anyhow::{Context, bail};
use clap::builder::PossibleValuesParser;
use clap::{Args, Parser, Subcommand};
use cvlan_core::version;
use cvlan_simulation::cluster::run;
use cvlan_simulation::progress::Progress;
use cvlan_simulation::report::Report;
use cvlan_simulation::runner::{Summary, seeds};
use cvlan_simulation::setup::{INJECTABLE_BUGS, Script, Setup, reproduce};
use cvlan_simulation::{ledger::short, picture, shrink};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;

/// The file in a checkout that records failed seeds. A test replays them.
const CORPUS: &str = "simulation/tests/corpus/seeds.txt";

/// Prints a line to stdout, ignoring a closed pipe.
macro_rules! report {
    ($($text:tt)*) => {{
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

// Seeds allocate heavily, and run faster with the controller's allocator.
use mimalloc as _;

const VERSION: &str = cvlan_version::version!();

/// Deterministic simulation of CVLAN.
#[derive(Parser)]
#[command(version = VERSION, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run one or more seeds and print their counts. The same seed gives the same digest.
    Run(Run),
    /// Run many seeds and print the rate and the failures.
    Seeds(Seeds),
    /// Run seeds in this and another build of the program, and compare their digests.
    Same(Same),
}

#[derive(Args)]
struct SimOptions {
    /// Simulate a single member, with more disk, power and process faults.
    #[arg(long)]
    alone: bool,
    /// Minimum total number of commands that the clients send.
    #[arg(long)]
    commands: Option<u64>,
    /// Virtual time in minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// Keep all history and run the same version on all members, in every seed.
    #[arg(long)]
    plain: bool,
    /// End each seed with voters that restart from older copies of their disks.
    #[arg(long, conflicts_with = "alone")]
    rollback: bool,
    /// Inject a scripted fault instead of the random schedule.
    #[arg(long, conflicts_with_all = ["alone", "plain", "faults"])]
    script: Option<Script>,
    /// Inject only these faults, given by their index in the schedule.
    #[arg(long, value_delimiter = ',')]
    faults: Option<Vec<usize>>,
    /// Inject a bug that the checks should find; can be repeated.
    #[arg(long, value_parser = PossibleValuesParser::new(INJECTABLE_BUGS.map(|(name, _)| name)))]
    plant: Vec<String>,
}

impl SimOptions {
    fn setup(&self) -> Setup {
        let base = if self.alone { Setup::alone() } else { Setup::cluster() };
        let setup = Setup {
            commands: self.commands.unwrap_or(base.commands),
            minutes: self.minutes.unwrap_or(base.minutes).max(2),
            plain: self.plain || base.plain,
            rollback: self.rollback,
            script: self.script,
            only: self.faults.as_ref().map(|faults| BTreeSet::from_iter(faults.iter().copied())),
            ..base
        };
        // The parser has already validated the names.
        self.plant
            .iter()
            .fold(setup, |setup, name| setup.clone().with_injected_bug(name).unwrap_or(setup))
    }
}

#[derive(Args)]
struct Run {
    /// Seed to run.
    #[arg(long, default_value_t = 1, conflicts_with = "seeds")]
    seed: u64,
    /// Range of seeds, A..B (B is excluded).
    #[arg(long, value_parser = range)]
    seeds: Option<std::ops::Range<u64>>,
    /// Write the trace to a file.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Write the seed's space-time diagram to an HTML file; a failing seed is first shrunk to the
    /// fewest faults.
    #[arg(long)]
    html: Option<PathBuf>,
    /// Print a failing seed as is, without shrinking its faults.
    #[arg(long)]
    no_shrink: bool,
    /// Run each seed twice, with every scheduler decision in the digest, and compare.
    #[arg(long)]
    twice: bool,
    #[command(flatten)]
    options: SimOptions,
}

#[derive(Args)]
struct Seeds {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Last seed.
    #[arg(long)]
    to: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    #[command(flatten)]
    options: SimOptions,
}

#[derive(Args)]
struct Same {
    /// Path to the other build.
    #[arg(long)]
    other: PathBuf,
    /// Range of seeds, A..B (B is excluded).
    #[arg(long, value_parser = range, default_value = "1..4")]
    seeds: std::ops::Range<u64>,
    #[command(flatten)]
    options: SimOptions,
}

fn range(text: &str) -> Result<std::ops::Range<u64>, String> {
    let parse = |number: &str| number.parse().map_err(|e| format!("{number}: {e}"));
    let (from, to) = text.split_once("..").ok_or("expected a range A..B")?;
    Ok(parse(from)?..parse(to)?)
}

fn main() -> anyhow::Result<ExitCode> {
    version::set(VERSION);
    match Cli::parse().verb {
        Verb::Run(args) => run_sequentially(&args),
        Verb::Seeds(args) => run_many(&args),
        Verb::Same(args) => compare_builds(&args).map(|()| ExitCode::SUCCESS),
    }
}

fn run_sequentially(args: &Run) -> anyhow::Result<ExitCode> {
    let setup = Setup {
        text: args.trace.is_some() || args.html.is_some(),
        schedule: args.twice,
        ..args.options.setup()
    };
    let (mut all, mut text, mut violations) = (Vec::new(), String::new(), 0);
    let range = args.seeds.clone().unwrap_or(args.seed..args.seed.saturating_add(1));
    for seed in range.clone() {
        let report = run(seed, &setup);
        print(&report);
        if args.twice {
            let again = run(seed, &setup);
            if again.digest != report.digest {
                bail!(
                    "seed {seed}: the second run has digest {}, the first {}",
                    hex::encode(again.digest),
                    hex::encode(report.digest)
                );
            }
        }
        all.push(report.digest);
        let report = if report.violation.is_some() {
            violations += 1;
            report_failure(report, &setup, args.no_shrink)
        } else {
            (setup.clone(), report)
        };
        if let Some(path) = &args.html {
            write(path, &picture::html(&report.1, &report.0))?;
        }
        text.push_str(&report.1.text.unwrap_or_default());
    }
    if let Some(path) = &args.trace {
        write(path, &text)?;
    }
    report!("{}", digest_line(&all));
    Ok(if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs each seed in both builds concurrently.
fn compare_builds(args: &Same) -> anyhow::Result<()> {
    let setup = args.options.setup();
    for seed in args.seeds.clone() {
        let mut other = Command::new(&args.other);
        other
            .args(["run", "--no-shrink"])
            .args(setup.arguments(seed).split(' '))
            .stdout(Stdio::piped());
        let other = other.spawn().with_context(|| args.other.display().to_string())?;
        let report = run(seed, &setup);
        let stdout = String::from_utf8(other.wait_with_output()?.stdout)?;
        let (here, there) =
            (digest_line(&[report.digest]), stdout.lines().last().unwrap_or_default());
        if here != there {
            bail!("seed {seed}: {here} in this build, but {there:?} in {}", args.other.display());
        }
        report!(
            "seed {seed}: {here} in both builds, {} trace lines, {} ms",
            report.lines,
            report.virtual_ms
        );
    }
    Ok(())
}

/// Returns the combined digest of the seeds' digests, in order.
fn digest_line<'d>(digests: impl IntoIterator<Item = &'d [u8; 32]>) -> String {
    let mut all = Sha256::new();
    digests.into_iter().for_each(|digest| all.update(digest));
    format!("digest {}", hex::encode(all.finalize()))
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

/// Prints the violation and the smallest set of faults that causes it. Returns that run.
fn report_failure(report: Report, setup: &Setup, no_shrink: bool) -> (Setup, Report) {
    let seed = report.seed;
    report!(
        "seed {seed}: VIOLATION: {}\n  {}",
        report.violation.as_deref().unwrap_or_default(),
        reproduce(seed, setup)
    );
    if no_shrink {
        return (setup.clone(), report);
    }
    let progress = std::io::stderr().is_terminal();
    let (shrunk, report) = shrink::shrink(seed, setup, report, &|runs, left| {
        if progress {
            eprint!("\rshrinking: run {runs}, {left} faults left ");
        }
    });
    if progress {
        eprintln!();
    }
    let left = shrunk.only.clone().unwrap_or_default();
    report!("  with {} faults: {}", left.len(), report.violation.as_deref().unwrap_or_default());
    for index in &left {
        report!("    {index:>3} {}", report.faults.get(*index).map_or("", |fault| fault));
    }
    report!("  {}", reproduce(seed, &shrunk));
    (shrunk, report)
}

/// Appends a failed seed to the corpus, if this is a checkout, so that the tests replay it.
fn add_to_corpus(report: &Report, setup: &Setup) {
    let Some(violation) = report.violation.as_deref().filter(|_| setup.injected_bugs().is_empty())
    else {
        return;
    };
    if let Ok(mut file) = std::fs::OpenOptions::new().append(true).open(CORPUS) {
        let _ = writeln!(file, "{} # {violation}", setup.arguments(report.seed));
    }
}

fn print(report: &Report) {
    let Report { seed, lines, virtual_ms, counts, digest, .. } = report;
    report!(
        "seed {seed}: {lines} trace lines, {virtual_ms} ms, {}\n  {}",
        short(digest),
        counts.line()
    );
}

fn run_many(args: &Seeds) -> anyhow::Result<ExitCode> {
    let setup = args.options.setup();
    let total = (args.to + 1).saturating_sub(args.from);
    let progress = Progress::new(total);
    // Seeds finish in any order, but the digest uses seed order.
    let state: Mutex<(BTreeMap<u64, [u8; 32]>, u64)> = Mutex::default();
    let summary: Summary = seeds(args.from..=args.to, args.threads, &setup, false, &|report| {
        let mut state = state.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        state.0.insert(report.seed, report.digest);
        if let Some(violation) = &report.violation {
            state.1 += 1;
            add_to_corpus(report, &setup);
            progress.clear();
            report!(
                "seed {}: VIOLATION: {violation}\n  {}",
                report.seed,
                reproduce(report.seed, &setup)
            );
        }
        progress.report(state.0.len() as u64, state.1);
    });
    progress.clear();
    report!("{}", summary.line());
    let digests = state.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner).0;
    report!("{}", digest_line(digests.values()));
    Ok(if summary.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
