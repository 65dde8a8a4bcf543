//! The simulation's campaign of `make soak`: enough seeds to reach every situation, and all seeds that
//! have ever failed.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod common;

use common::{check_coverage, cluster, run_seeds};
use cvlan_simulation::setup::Setup;
use std::sync::Mutex;

#[test]
fn single_member_upholds_invariants() {
    let seeds = 60;
    check_coverage(
        &run_seeds(1..=seeds, &Setup::alone()),
        &[
            ("lives", 8 * seeds),
            ("in_recovery", seeds / 2),
            ("unsynced", 3 * seeds),
            ("stops", seeds / 2),
            ("damaged_snapshots", seeds / 4),
            ("full_answers", 10),
            ("retries", seeds),
            ("repeated", seeds),
            ("refused", 50 * seeds),
            ("checkpoints", 2 * seeds),
            ("replays", seeds),
            ("times", seeds),
            ("events", 150 * seeds),
        ],
    );
}

#[test]
fn rollbacks_lose_no_write_silently() {
    let counts = run_seeds(26..=35, &Setup { rollback: true, ..cluster() });
    check_coverage(&counts, &[("forks_reported", 10), ("rollback_snapshots", 1)]);
}

#[test]
fn clusters_uphold_invariants() {
    let seeds = 25;
    check_coverage(
        &run_seeds(26..=25 + seeds, &cluster()),
        &[
            ("lives", 12 * seeds),
            ("unsynced", 2 * seeds),
            ("stops", seeds / 2),
            ("damaged_snapshots", seeds / 10),
            ("damaged_logs", seeds / 10),
            ("wiped", seeds / 10),
            ("replaced", seeds / 10),
            ("added", 3 * seeds),
            ("members_removed", seeds / 2),
            ("removed", seeds / 10),
            ("transfers", seeds / 10),
            ("retries", 10 * seeds),
            ("repeated", seeds),
            ("without_effect", seeds),
            ("reads", 300 * seeds),
            ("lookups", 10 * seeds),
            ("snapshots", seeds),
            ("checkpoints", 10 * seeds),
            ("streams", 50 * seeds),
            ("maps_checked", 20 * seeds),
            ("endpoints", seeds),
            ("events", 300 * seeds),
            ("proofs", 2 * seeds),
            ("last_replays", seeds),
            ("history_trimmed", seeds),
            ("trims", 4 * seeds),
            ("files_gone", 3 * seeds),
            ("events_gone", 300 * seeds),
            ("proofs_of_gone", seeds / 4),
            ("proofs_late", seeds / 10),
            ("exported", 10 * seeds),
            ("held", 10 * seeds),
            ("older_lives", seeds),
            ("upgrades", seeds / 2),
            ("levels_raised", seeds / 8),
            ("older_refused", seeds / 10),
            ("late_events", seeds),
            // Six of these seeds have vrouters.
            ("vrouter_faults", 20),
            ("leaders_alone", 3),
            ("keys_opened", 6),
            ("moves_silent", 6),
            ("takeovers", 6),
            ("routes_followed", 6),
        ],
    );
}

#[test]
fn entries_decided_on_a_lost_head_are_skipped() {
    let counts = run_seeds(1..=40, &cluster().with_injected_bug("no_fence").unwrap());
    check_coverage(&counts, &[("skipped", 1)]);
}

/// Replays every seed that ever failed with its original arguments. `tests/corpus/seeds.txt` has
/// one per line.
#[test]
fn seeds_that_failed_before_do_not_fail_again() {
    let corpus = include_str!("corpus/seeds.txt");
    let lines = corpus.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let waiting = Mutex::new(lines.filter(|line| !line.is_empty()));
    let next = || waiting.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| std::iter::from_fn(next).for_each(replay_seed));
        }
    });
}

fn replay_seed(line: &str) {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_cvlan-sim"))
        .args(["run", "--no-shrink"])
        .args(line.split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stdout));
}
