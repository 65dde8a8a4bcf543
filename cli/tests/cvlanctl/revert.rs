//! `cvlanctl revert`, and the story of docs/history.md.

use crate::common::{Controller, Shell, binary, wg_key};
use std::process::{Command, Stdio};

/// The event numbers in the manual: the change that opens the database, and its revert.
const OPENED: u64 = 4711;
const REVERTED: u64 = 4790;

/// Only app may reach the database.
fn office(controller: &Controller) -> Shell {
    let shell = Shell::admin(controller);
    shell.run("tenant create main").ok();
    shell.run("context tenant main").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    for (name, key) in ["app", "ci", "db", "laptop"].into_iter().zip(1..) {
        shell.args(&["node", "create", name, "--tag", name, "--wg-public-key", &wg_key(key)]).ok();
    }
    set_database_rule(&shell, "tag:app", "initial rules");
    shell
}

fn set_database_rule(shell: &Shell, from: &str, reason: &str) {
    let file =
        format!("rules: [{{name: database, allow: tcp/5432, from: '{from}', to: 'tag:db'}}]");
    shell.with_stdin(&["policy", "apply", "-f", "-", "--yes", "--reason", reason], &file).ok();
}

fn last_event(shell: &Shell) -> u64 {
    shell.current("checkpoint").as_str().unwrap().rsplit('.').next().unwrap().parse().unwrap()
}

/// The commands of the story, each with the output that the manual shows.
fn story() -> Vec<(&'static str, Vec<&'static str>)> {
    let text = include_str!("../../../docs/history.md").split_once("\n## Moments").unwrap().0;
    let mut steps: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in text.split("```").skip(1).step_by(2).flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push((command, Vec::new())),
            None => steps.iter_mut().last().into_iter().for_each(|(_, output)| output.push(line)),
        }
    }
    steps
}

/// Removes what differs between runs: column widths, and words with digits other than ports.
fn normalize(line: &str) -> String {
    let is_stable =
        |word: &&str| word.contains("tcp/") || !word.contains(|c: char| c.is_ascii_digit());
    line.split_whitespace().filter(is_stable).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_story_of_the_manual_runs_as_printed() {
    let controller = Controller::start();
    let (shell, dir) = (office(&controller), tempfile::tempdir().unwrap());
    set_database_rule(&shell, "any", "debug the nightly import");
    let opened = last_event(&shell);
    shell.run("group create later").ok();
    let reverted = last_event(&shell) + 1;
    let programs = binary().parent().unwrap().display().to_string();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let steps = story();
    assert!(steps.len() >= 8, "{steps:?}");
    for (command, shown) in steps {
        let numbers = [(OPENED - 1, opened - 1), (OPENED, opened), (REVERTED, reverted)];
        let line = numbers.iter().fold(command.to_owned(), |line, (printed, actual)| {
            line.replace(&printed.to_string(), &actual.to_string())
        });
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("exec 2>&1; {line}")]).current_dir(&dir).stdin(Stdio::null());
        let result = bash.env("PATH", &path).env("CVLAN_CONTEXT_DIR", shell.dir.path()).output();
        let result = result.unwrap();
        let output = String::from_utf8(result.stdout).unwrap();
        assert!(result.status.success(), "{line}: {output}");
        let actual: Vec<String> = output.lines().map(normalize).collect();
        for expected in shown.into_iter().filter(|line| !["", "…"].contains(line)) {
            assert!(actual.contains(&normalize(expected)), "{line} lacks {expected:?}:\n{output}");
        }
    }
    assert_eq!(shell.run("policy who db tcp/5432 -o name").ok().out, "app\n");
    shell.run("group get later").ok();
}

#[test]
fn a_script_applies_a_revert_only_with_yes() {
    let controller = Controller::start();
    let shell = office(&controller);
    let moment = last_event(&shell);
    shell.run("node delete app --yes").ok();
    let revert = format!("revert node app --to {moment}");
    let printed = shell.run(&revert).ok();
    assert!(printed.out.starts_with("+ node office/app\n"), "{}", printed.out);
    shell.run("node get app").fails(1, "node_not_found");

    let result = shell.run(&format!("{revert} --yes -o json")).json();
    assert_eq!(result["access"]["pairsGaining"], "1");
    shell.run("node get app").ok();
    let again = shell.run(&format!("{revert} --yes")).ok();
    assert_eq!(again.out, "");

    let undo = format!("revert {} --yes", result["firstSeq"].as_str().unwrap());
    shell.run(&format!("{undo} --max-lost 0")).fails(1, "max_lost_exceeded");
    set_database_rule(&shell, "any", "first");
    let overwritten = last_event(&shell);
    set_database_rule(&shell, "tag:ci", "second");
    let left_out = shell.run(&format!("revert {overwritten} --yes"));
    assert!(left_out.exit == 1 && left_out.out.contains("(changed_since)"), "{left_out:?}");
}

#[test]
fn a_revert_removes_only_its_revocation_and_enable_shows_the_others() {
    let controller = Controller::start();
    let shell = office(&controller);
    shell.run("node disable laptop ci --yes --reason incident").ok();
    let incident = last_event(&shell);
    shell.run("node disable laptop --reason stolen,gestohlen-ü").ok();
    shell.run("node disable laptop --reason audit").ok();
    shell.run(&format!("revert {incident} --yes")).ok();
    let status = |name| shell.run(&format!("node get {name} -o json")).json()["status"].clone();
    assert_eq!([status("laptop"), status("ci")], ["disabled", "active"]);

    let enabled = shell.run("node enable laptop");
    let reasons = enabled.err.lines().filter_map(|it| Some(it.split_once("reason: ")?.1));
    assert_eq!(Vec::from_iter(reasons), ["stolen,gestohlen-ü", "audit"]);
    assert_eq!(status("laptop"), "active");
}

#[test]
fn work_that_would_leave_more_access_is_reported() {
    let controller = Controller::start();
    let shell = office(&controller);
    shell.run("policy deny 10.20.0.2 any all --name held").ok();
    let moved = shell.run("node update app --address 10.20.0.99");
    assert!(moved.err.contains("warning: rule held"), "{}", moved.err);
    moved.ok();

    shell.with_stdin(&["apply", "-", "--yes"], &shell.run("export").ok().out).ok();
    let file = "{cvlans: {office: {ipv4: 10.20.0.0/23}}, policy: {rules: []}}";
    shell.with_stdin(&["apply", "-", "--yes", "--confirm-within", "10m"], file).ok();
    shell.run("cvlan update office --ipv4 10.20.0.0/22 --yes").ok();
    shell.run("policy rollback").fails(1, "except for ipv4 of cvlan office");
    assert_eq!(shell.run("policy show -o json").json()["rules"].as_array().unwrap().len(), 2);
}
