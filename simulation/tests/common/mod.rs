//! Runs ranges of seeds for `seeds.rs` and `soak.rs`.

use cvlan_simulation::report::Tally;
use cvlan_simulation::runner::seeds;
use cvlan_simulation::setup::{Setup, reproduce};
use std::ops::RangeInclusive;

const THREADS: usize = 2;

/// The setup of most tests: shorter than the default.
pub fn cluster() -> Setup {
    Setup { minutes: 4, commands: 800, ..Setup::cluster() }
}

/// Runs seeds, and returns the sum of their counts. No seed may fail, or skip its commands or faults.
pub fn run_seeds(range: RangeInclusive<u64>, setup: &Setup) -> Tally {
    let expected = range.end() - range.start() + 1;
    let idle = std::sync::Mutex::new(Vec::new());
    let summary = seeds(range, THREADS, setup, false, &|report| {
        let counts = &report.counts;
        let has_commands = counts.get("done") + counts.get("refused") >= setup.commands;
        if !has_commands || !(setup.alone || counts.get("faults") >= 20) {
            idle.lock().unwrap().push(format!("seed {}: {}", report.seed, counts.line()));
        }
    });
    eprintln!("{}\n  {}", summary.line(), summary.counts.line());
    if let Some((seed, violation)) = summary.failed.first_key_value() {
        let count = summary.failed.len();
        panic!("{count} seeds failed; seed {seed}: {violation}\n  {}", reproduce(*seed, setup));
    }
    assert_eq!(summary.seeds, expected, "a thread has panicked");
    assert_eq!(idle.into_inner().unwrap(), [""; 0], "too few commands or faults");
    summary.counts
}

/// Checks that the seeds together reached each situation often enough.
pub fn check_coverage(sum: &Tally, expected: &[(&str, u64)]) {
    for (what, least) in expected {
        let reached = sum.get(what);
        assert!(reached >= *least, "only {reached} × {what}; at least {least} were due");
    }
}
