//! The same seed yields the same trace: in one process, across two, and for every scheduler step.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use cvlan_simulation::cluster::run;
use cvlan_simulation::setup::Setup;
use std::process::{Command, Output};

fn cvlan_sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_cvlan-sim")).args(arguments).output().unwrap()
}

fn last_line(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap().lines().last().unwrap_or_default().to_owned()
}

/// Runs the same seeds twice in this process, with every decision of the scheduler in the trace.
fn check_same(setup: Setup, seeds: impl IntoIterator<Item = u64>, lines_min: u64) {
    let setup = Setup { text: true, schedule: true, ..setup };
    for seed in seeds {
        let (one, two) = (run(seed, &setup), run(seed, &setup));
        let (one_text, two_text) = (one.text.unwrap_or_default(), two.text.unwrap_or_default());
        let differ = one_text.lines().zip(two_text.lines()).find(|(a, b)| a != b);
        assert_eq!(differ, None, "seed {seed}");
        assert_eq!((one.digest, one.lines), (two.digest, two.lines), "seed {seed}");
        assert!(one.lines > lines_min, "seed {seed}: {} lines", one.lines);
    }
}

#[test]
fn seed_is_deterministic_within_one_process_at_scale() {
    // Seed 11 has an upgrade, 21 has vrouters, and 28 has both.
    let (alone, cluster) = if std::env::var_os("CVLAN_SOAK").is_some() {
        (301..=304, vec![11, 21, 28])
    } else {
        (301..=302, vec![28])
    };
    check_same(Setup { minutes: 2, commands: 300, ..Setup::alone() }, alone, 10_000);
    check_same(Setup { minutes: 2, commands: 200, ..Setup::cluster() }, cluster, 50_000);
}

#[test]
fn seed_is_deterministic_across_processes_at_scale() {
    let commands = if std::env::var_os("CVLAN_SOAK").is_some() { "2000" } else { "200" };
    let one = cvlan_sim(&["run", "--commands", commands, "--minutes", "2", "--seeds", "21..23"]);
    let beside = cvlan_sim(&[
        "seeds",
        "--commands",
        commands,
        "--minutes",
        "2",
        "--from",
        "21",
        "--to",
        "22",
        "--threads",
        "3",
    ]);
    assert!(one.status.success(), "{}", String::from_utf8_lossy(&one.stdout));
    let digest = last_line(&one);
    assert!(digest.strip_prefix("digest ").is_some_and(|hex| hex.len() == 64), "{digest}");
    assert_eq!(digest, last_line(&beside));
}

#[test]
fn violation_sets_exit_code_and_prints_reproduce_command() {
    let output =
        cvlan_sim(&["run", "--alone", "--seeds", "1..20", "--no-shrink", "--plant", "skip_fsync"]);
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    let again = text
        .lines()
        .find(|line| {
            line.trim_start().starts_with("cargo run -q -p cvlan-simulation -- run --seed ")
        })
        .unwrap();
    let arguments: Vec<&str> = again.split(" -- ").nth(1).unwrap().split(' ').collect();
    let trace = std::env::temp_dir().join(format!("cvlan-sim-{}.txt", std::process::id()));
    let path = trace.to_str().unwrap();
    let arguments: Vec<&str> =
        arguments.into_iter().map(|a| if a == "trace.txt" { path } else { a }).collect();
    let repeated = cvlan_sim(&arguments);
    assert_eq!(repeated.status.code(), Some(1));
    let violation =
        |text: &str| text.lines().find(|line| line.contains("VIOLATION")).map(str::to_owned);
    assert_eq!(violation(&String::from_utf8(repeated.stdout).unwrap()), violation(&text));
    let written = std::fs::read_to_string(&trace).unwrap();
    std::fs::remove_file(&trace).unwrap();
    assert!(written.lines().count() > 100, "the trace has {} lines", written.lines().count());
}
