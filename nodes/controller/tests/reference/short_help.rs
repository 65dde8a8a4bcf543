//! Walks every command that `--help` lists, and checks that its `-h` fits one screen.

use std::process::{Command, Output};

fn run(words: &[&str], flag: Option<&str>) -> Output {
    let mut command = Command::new(cvlan_testkit::program(words[0]).unwrap());
    command.env_clear().args(&words[1..]).args(flag).output().unwrap()
}

fn help(words: &[&str], flag: &str) -> String {
    let output = run(words, Some(flag));
    assert!(output.status.success(), "{words:?} {flag}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The entries between the usage and the first option. Their descriptions are indented further.
fn commands(help: &str) -> Vec<&str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let lines = lines.take_while(|line| !["Options:", "Arguments:"].contains(line));
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// Returns the number of commands that it has checked.
fn check(words: &[&str]) -> usize {
    let name = words.join(" ");
    let short = help(words, "-h");
    let rows: usize = short.lines().map(|line| line.chars().count().div_ceil(80).max(1)).sum();
    assert!(rows <= 45, "{name} needs a Page that selects fewer entries:\n{short}");
    let is_example = |line: &&str| {
        line.starts_with("  ") && line.split_whitespace().take(2).any(|word| word == words[0])
    };
    let notes = short.split("\n\n").filter(|it| !it.starts_with("Options:"));
    assert!(notes.flat_map(str::lines).filter(is_example).count() <= 5, "{short}");
    assert!(short.lines().last().unwrap().contains(&format!("`{name} --help`")), "{short}");
    if !short.contains("\nCommands:\n") {
        return 1;
    }

    let options = short.lines().filter(|line| line.starts_with("  -"));
    assert!(commands(&short).len() <= 15 && options.count() <= 4, "{short}");
    let long = help(words, "--help");
    let all = commands(&long);
    assert!(commands(&short).iter().all(|it| all.contains(it)), "{short}\n{long}");
    1 + all.iter().map(|command| check(&[words, &[*command]].concat())).sum::<usize>()
}

#[test]
fn every_command_of_cvlanctl_fits_one_screen_in_soak() {
    assert!(check(&["cvlanctl"]) > 150);
}

#[test]
fn every_command_of_the_other_programs_fits_one_screen() {
    for program in ["cvlancli", "cvlan-api"] {
        assert!(check(&[program]) > 15, "{program}");
    }
}

#[test]
fn a_missing_command_prints_the_short_help_as_a_usage_error() {
    for words in [&["cvlanctl"][..], &["cvlanctl", "policy"], &["cvlancli"], &["cvlan-api", "log"]]
    {
        let output = run(words, None);
        assert_eq!(output.status.code(), Some(2), "{words:?}");
        assert_eq!(String::from_utf8(output.stderr).unwrap(), help(words, "-h"));
    }
}

#[test]
fn a_duplicate_command_is_only_in_the_long_help() {
    for (flag, is_listed) in [("-h", false), ("--help", true)] {
        let text = help(&["cvlanctl", "policy"], flag);
        assert_eq!(commands(&text).contains(&"confirm"), is_listed, "{text}");
    }
}
