//! `cvlan-lab`: runs the benchmarks, the torture test and the power-loss test.

use clap::{Parser, Subcommand};
use cvlan_core::version;
use cvlan_lab::{bench, torture};
use std::path::PathBuf;
use std::process::ExitCode;

// The controller uses the same allocator, and its log is measured here.
use mimalloc as _;

const VERSION: &str = cvlan_version::version!();

/// Benchmarks and fault injection for CVLAN, with real processes, disks and networks.
#[derive(Parser)]
#[command(version = VERSION, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run the benchmarks with the real log on real files: prints a table and one CVLAN_BENCH line
    /// per result.
    Bench(bench::Options),
    /// Inject faults into three real controllers and their network under write load, and verify
    /// that no write was lost.
    Torture(torture::Options),
    /// Cut the power of a log's disk during writes, and check that no acknowledged entry is lost.
    Cut(torture::cut::Options),
    /// The writer process of `cut`.
    #[command(hide = true)]
    CutWriter(torture::cut::Writer),
    /// A process with simulated agents, for `bench`.
    #[command(hide = true)]
    FleetGenerator,
    /// An HTTPS listener with an empty handler, for `bench`.
    #[command(hide = true)]
    Floor {
        /// The directory into which it writes its port.
        dir: PathBuf,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    version::set(VERSION);
    match Cli::parse().verb {
        Verb::Bench(options) => bench::main(&options).map(|()| ExitCode::SUCCESS),
        Verb::Torture(options) => torture::main(&options),
        Verb::Cut(options) => torture::cut::main(&options),
        Verb::CutWriter(writer) => torture::cut::write(&writer),
        Verb::FleetGenerator => bench::run_generator().map(|()| ExitCode::SUCCESS),
        Verb::Floor { dir } => bench::floor_serve(&dir).map(|()| ExitCode::SUCCESS),
    }
}
