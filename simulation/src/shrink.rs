//! Shrinks a failing seed to a smaller set of faults that still causes a violation.

use crate::cluster::run;
use crate::report::Report;
use crate::setup::Setup;
use std::collections::BTreeSet;

/// Maximum number of runs per search.
pub const MAX_RUNS: usize = 60;

/// Removes as many faults as possible from a failing seed's schedule, in chunks that halve in size
/// down to single faults. `each` is called after every run. Returns the setup with the remaining
/// faults, and its report.
pub fn shrink(
    seed: u64,
    setup: &Setup,
    failed: Report,
    each: &dyn Fn(usize, usize),
) -> (Setup, Report) {
    let mut best = failed;
    let mut remaining: Vec<usize> = match &setup.only {
        Some(only) => only.iter().copied().collect(),
        None => (0..best.faults.len()).collect(),
    };
    let with = |faults: &[usize]| Setup {
        only: Some(BTreeSet::from_iter(faults.iter().copied())),
        ..setup.clone()
    };
    let (mut runs, mut chunk) = (0, remaining.len());
    while chunk > 0 && runs < MAX_RUNS {
        let (mut at, mut shrunk) = (0, false);
        while at < remaining.len() && runs < MAX_RUNS {
            let fewer: Vec<usize> = remaining
                .iter()
                .enumerate()
                .filter(|(n, _)| !(at..at + chunk).contains(n))
                .map(|(_, f)| *f)
                .collect();
            runs += 1;
            let report = run(seed, &with(&fewer));
            each(runs, remaining.len());
            if report.violation.is_some() {
                (best, remaining, shrunk) = (report, fewer, true);
            } else {
                at += chunk;
            }
        }
        if chunk == 1 && !shrunk {
            break;
        }
        chunk = if shrunk && chunk == 1 { 1 } else { chunk / 2 };
    }
    (with(&remaining), best)
}
