//! Injects bugs into the real code, and checks that each is found within a bounded number of seeds.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use cvlan_simulation::runner::seeds;
use cvlan_simulation::setup::{GatewayFaults, INJECTABLE_BUGS, Script, Setup};

/// Maximum number of seeds in which a bug must be found in a cluster.
const MAX_SEEDS: u64 = 40;

/// Random faults rarely expose these bugs, so each has a script.
const SCRIPTED_BUGS: [(&str, Script); 4] = [
    ("early_ack", Script::Blackout),
    ("wrong_root", Script::LostHead),
    ("level_early", Script::NewerLeader),
    ("cut_off_leader", Script::IsolatedLeader),
];

/// `wrong_root` needs this bug, because otherwise no entry with the right number and the wrong root
/// reaches a log. Alone it breaks nothing, because such entries are skipped.
const NO_FENCE: &str = "no_fence";

fn with_injected_bug(name: &str) -> Setup {
    let setup = Setup { minutes: 4, commands: 800, ..Setup::cluster() };
    let setup = setup.with_injected_bug(name).unwrap();
    // Gateway bugs show up in short seeds, because vrouter behaviour is repetitive.
    let is_of_gateways = setup.gateways != GatewayFaults::default();
    if is_of_gateways { Setup { minutes: 2, commands: 200, ..setup } } else { setup }
}

#[test]
fn every_bug_is_found_in_a_cluster() {
    let mut missed = Vec::new();
    for (name, _) in &INJECTABLE_BUGS {
        if *name == NO_FENCE || SCRIPTED_BUGS.iter().any(|(scripted, _)| scripted == name) {
            continue;
        }
        let summary = seeds(1..=MAX_SEEDS, 1, &with_injected_bug(name), true, &|_| {});
        match summary.failed.first_key_value() {
            Some((seed, violation)) => eprintln!("{name}, seed {seed}: {violation}"),
            None => missed.push(*name),
        }
    }
    assert!(missed.is_empty(), "not found in {MAX_SEEDS} seeds: {missed:?}");
}

#[test]
fn a_script_exposes_its_bug_in_every_seed_and_passes_without_it_at_scale() {
    let count = if std::env::var_os("CVLAN_SOAK").is_some() { 3 } else { 1 };
    for (name, script) in SCRIPTED_BUGS {
        let mut setup = Setup::scripted(script);
        setup.faults.no_fence = name == "wrong_root";
        let summary = seeds(1..=count, 1, &setup, false, &|_| {});
        assert_eq!(summary.failed.first_key_value(), None, "{script:?}");
        assert_eq!(summary.seeds, count, "{script:?}");

        let setup = setup.with_injected_bug(name).unwrap();
        let summary = seeds(1..=count, 1, &setup, false, &|_| {});
        assert_eq!(
            summary.failed.len() as u64,
            count,
            "{name} was found only in {:?}",
            summary.failed
        );
    }
}

#[test]
fn false_durability_is_found_in_most_single_member_seeds_at_scale() {
    let count = if std::env::var_os("CVLAN_SOAK").is_some() { 20 } else { 6 };
    for name in ["skip_fsync", "early_ack"] {
        let setup = Setup::alone().with_injected_bug(name).unwrap();
        let summary = seeds(1..=count, 1, &setup, false, &|_| {});
        eprintln!("{name}: found in {} of {} seeds", summary.failed.len(), summary.seeds);
        assert!(
            summary.failed.len() as u64 >= count / 2,
            "{name}: found in {} of {count} seeds",
            summary.failed.len()
        );
    }
}
