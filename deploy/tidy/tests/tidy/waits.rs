//! Tests wait for states, not for time. `docs/testing.md` has the rules.

use crate::source::root;
use std::path::{Path, PathBuf};

/// Code that depends on how fast the machine is.
const REAL_TIME: [&str; 4] = ["sleep(", "sleep_until(", "elapsed() <", "waitForTimeout("];
/// Starts a comment that explains why a pause of any length cannot fail the test.
const REASON: &str = "// Real time: ";
/// A test with this word in its attribute runs on tokio's simulated clock. Other functions count as
/// simulated if their file has the word.
const SIMULATED: &str = "start_paused";
/// The simulation has its own clock, and the testkit implements the waiting.
const DIRECTORIES: [&str; 7] = ["cli", "core", "nodes", "projections", "proto", "raft", "ui/e2e"];

fn sources(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let is_source = |path: &PathBuf| path.extension().is_some_and(|e| e == "rs" || e == "mjs");
    let expand = |path: PathBuf| if path.is_dir() { sources(&path) } else { vec![path] };
    paths.filter(|path| !path.ends_with("target")).flat_map(expand).filter(is_source).collect()
}

/// The numbers of the lines of test code that depend on real time without a reason.
fn unexplained(path: &str, text: &str) -> Vec<usize> {
    let lines: Vec<&str> = text.lines().map(str::trim_start).collect();
    let is_test_file = ["/tests/", "tests.rs", "/e2e/"].iter().any(|part| path.contains(part));
    let module = lines.iter().position(|line| line.starts_with("mod tests {"));
    let first = if is_test_file { 0 } else { module.unwrap_or(lines.len()) };
    let is_simulated = |at: usize| {
        let is_function = |line: &&str| line.starts_with("fn ") || line.contains("async fn ");
        let function = lines[..at].iter().rposition(is_function).unwrap_or_default();
        let attribute = lines[..function].last().filter(|line| line.starts_with("#[tokio::test"));
        attribute.copied().unwrap_or(text).contains(SIMULATED)
    };
    let is_explained = |at: usize| {
        let above = || lines[..at].iter().rev();
        let mut comment = above().skip(1).take_while(|line| line.starts_with("//"));
        above().take(1).any(|line| line.starts_with(REASON))
            || comment.any(|line| line.starts_with(REASON))
    };
    let uses_real_time = |at: &usize| {
        !lines[*at].starts_with("//") && REAL_TIME.iter().any(|code| lines[*at].contains(code))
    };
    (first..lines.len())
        .filter(uses_real_time)
        .filter(|at| !is_explained(*at) && !is_simulated(*at))
        .map(|at| at + 1)
        .collect()
}

#[test]
fn no_test_depends_on_real_time_without_a_reason() {
    let root = &root();
    let paths: Vec<PathBuf> =
        DIRECTORIES.iter().flat_map(|name| sources(&root.join(name))).collect();
    assert!(paths.len() > 400, "only {} files were read", paths.len());
    let mut found = Vec::new();
    for path in paths {
        let name = path.strip_prefix(root).unwrap().display().to_string();
        let lines = unexplained(&name, &std::fs::read_to_string(&path).unwrap());
        found.extend(lines.iter().map(|line| format!("{name}:{line}")));
    }
    assert!(
        found.is_empty(),
        "wait for the state with `cvlan_testkit::until`, or write above the line `{REASON}` and \
         why no pause can fail the test:\n{}",
        found.join("\n")
    );
}

#[test]
fn a_sleep_and_a_time_limit_are_found() {
    let cases: [(&str, &str, &[usize]); 8] = [
        ("a/tests/b.rs", "// start_paused\n#[tokio::test]\nasync fn a() {\nsleep(SECOND);", &[4]),
        ("a/tests/b.rs", "start();\nsleep(SECOND);", &[2]),
        ("a/tests/b.rs", "assert!(at.elapsed() < SECOND);", &[1]),
        ("ui/e2e/a.mjs", "await page.waitForTimeout(50);", &[1]),
        ("a/src/b.rs", "sleep(RETRY);\nmod tests {\nsleep(SECOND);", &[3]),
        ("a/tests/b.rs", "// Real time: it only has\n// to expire.\nsleep(SECOND);", &[]),
        ("a/tests/b.rs", "// Real time: it expires.\na();\nb();\nsleep(SECOND);", &[4]),
        ("a/tests/b.rs", "#[tokio::test(start_paused = true)]\nsleep(SECOND);", &[]),
    ];
    for (path, text, lines) in cases {
        assert_eq!(unexplained(path, text), lines, "{text}");
    }
}
