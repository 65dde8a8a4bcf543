//! Injects bugs into the real code, and checks that each is found within a bounded number of seeds.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use cvlan_sim::runner::seeds;
use cvlan_sim::setup::{GatewayFaults, INJECTABLE_BUGS, Setup};

/// Maximum number of seeds in which a bug must be found in a cluster.
const MAX_SEEDS: u64 = 40;

/// The search for a bug starts at the seed that found it last, or else at seed 1.
const FOUND_LAST: [(&str, u64); 4] =
    [("early_ack", 4), ("wrong_root", 18), ("level_early", 4), ("cut_off_leader", 20)];

/// `wrong_root` needs this bug, because otherwise no entry with the right number and the wrong root
/// reaches a log. Alone it breaks nothing, because such entries are skipped.
const NO_FENCE: &str = "no_fence";

fn with_injected_bugs(names: &[&str]) -> Setup {
    let setup = Setup { minutes: 4, commands: 800, ..Setup::cluster() };
    let setup = names.iter().fold(setup, |setup, name| setup.with_injected_bug(name).unwrap());
    // Gateway bugs show up in short seeds, because vrouter behaviour is repetitive.
    let is_of_gateways = setup.gateways != GatewayFaults::default();
    if is_of_gateways { Setup { minutes: 2, commands: 200, ..setup } } else { setup }
}

#[test]
fn every_bug_is_found_in_a_cluster() {
    let mut missed = Vec::new();
    for (name, _) in INJECTABLE_BUGS.iter().filter(|(name, _)| *name != NO_FENCE) {
        let first = FOUND_LAST.iter().find(|(known, _)| known == name).map_or(1, |(_, seed)| *seed);
        let setup = if *name == "wrong_root" {
            with_injected_bugs(&[name, NO_FENCE])
        } else {
            with_injected_bugs(&[name])
        };
        let summary = seeds(first..=first + MAX_SEEDS - 1, 1, &setup, true, &|_| {});
        match summary.failed.first_key_value() {
            Some((seed, violation)) if *seed == first => eprintln!("{name}: {violation}"),
            Some((seed, violation)) => {
                eprintln!("FOUND_LAST needs ({name:?}, {seed}): {violation}")
            }
            None => missed.push(*name),
        }
    }
    assert!(missed.is_empty(), "not found in {MAX_SEEDS} seeds: {missed:?}");
}

#[test]
fn false_durability_is_found_in_most_single_member_seeds() {
    for name in ["skip_fsync", "early_ack"] {
        let setup = Setup::alone().with_injected_bug(name).unwrap();
        let summary = seeds(1..=20, 1, &setup, false, &|_| {});
        eprintln!("{name}: found in {} of {} seeds", summary.failed.len(), summary.seeds);
        assert!(
            summary.failed.len() >= 10,
            "{name}: found in {} of 20 seeds",
            summary.failed.len()
        );
    }
}
