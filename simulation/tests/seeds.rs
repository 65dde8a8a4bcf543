//! A few seeds of each kind break no invariant. `soak.rs` runs more.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod common;

use common::{check_coverage, cluster, run_seeds};
use cvlan_simulation::runner::seeds;
use cvlan_simulation::setup::{Script, Setup};

#[test]
fn single_member_upholds_invariants() {
    let counts = run_seeds(1..=10, &Setup::alone());
    check_coverage(&counts, &[("in_recovery", 10), ("unsynced", 60), ("damaged_snapshots", 5)]);
}

#[test]
fn clusters_uphold_invariants() {
    // Seeds 26 and 30 trim history, 27 to 29 upgrade, and the even ones have vrouters.
    let counts = run_seeds(26..=30, &cluster());
    let due =
        [("snapshots", 10), ("trims", 40), ("upgrades", 1), ("keys_opened", 2), ("takeovers", 2)];
    check_coverage(&counts, &due);
    check_coverage(&counts, &[("past_states", 60)]);
}

/// Without the fence, entries with the right index and the wrong root reach the log.
#[test]
fn entries_decided_on_a_lost_head_are_skipped_at_scale() {
    let count = if std::env::var_os("CVLAN_SOAK").is_some() { 3 } else { 1 };
    let setup = Setup::scripted(Script::LostHead).with_injected_bug("no_fence").unwrap();
    for seed in 1..=count {
        let summary = seeds(seed..=seed, 1, &setup, false, &|_| {});
        assert_eq!(summary.failed.first_key_value(), None);
        check_coverage(&summary.counts, &[("skipped", 1)]);
    }
}

#[test]
fn a_voter_on_an_older_disk_loses_no_write_silently_at_scale() {
    // Only an even seed sends snapshots after the rollback.
    let count = if std::env::var_os("CVLAN_SOAK").is_some() { 4 } else { 2 };
    let mut setup = Setup { minutes: 2, commands: 100, rollback: true, ..Setup::cluster() };
    let summary = seeds(1..=count, 2, &setup, false, &|_| {});
    assert_eq!(summary.failed.first_key_value(), None);
    check_coverage(&summary.counts, &[("forks_reported", count), ("rollback_snapshots", 1)]);

    setup.faults.passive_fork_checks = true;
    let summary = seeds(1..=4, 1, &setup, true, &|_| {});
    let violation = summary.failed.values().next().expect("the checks miss a silent loss");
    assert!(violation.contains("after a rollback"), "{violation}");
}
