//! SSH rules as commands and in files, and their history.

use crate::common::{Controller, Shell};

const POLICY: &str = "\
rules: [{name: all, allow: all, from: any, to: any}]
ssh:
- {name: own, from: any, to: same-user, as: non-root}
- {name: ops, from: group:ops, to: [tag:db], as: [root, 007], check: 12h}
tests: [{from: tag:ci, to: tag:db, ssh: root, expect: deny}]
";

fn acme(controller: &Controller) -> Shell {
    let shell = Shell::admin(controller);
    for line in ["tenant create acme", "context tenant acme", "group create ops"] {
        shell.run(line).ok();
    }
    shell
}

fn names(shell: &Shell) -> String {
    Vec::from_iter(shell.run("policy ssh list -o name").ok().out.lines()).join(" ")
}

#[test]
fn rules_are_added_deleted_and_reverted() {
    let controller = Controller::start();
    let shell = acme(&controller);
    let allow =
        |rest: &str| shell.run(&format!("policy ssh allow ops tag:db {rest} -o json")).json();
    assert_eq!(allow("deploy")["name"], "ssh-1");
    assert!(allow("deploy --for 1h")["until"].is_string());
    assert_eq!(allow("deploy")["name"], "ssh-1");
    assert_eq!(allow("root --name ops --check 120m")["check"], "2h");
    let revision = shell.run("policy show -o json").json()["revision"].take();
    shell.run("group delete ops --yes").fails(1, "SSH rule");
    shell.run("policy ssh allow any any root --except=").fails(2, "--except is empty");

    shell.run("policy ssh delete ops --yes").ok();
    shell.run("policy ssh delete ops --yes").fails(1, "SSH rule \"ops\" not found");
    let events = shell.run("events").ok().out;
    assert!(
        events.contains("SSH: ops removed (from group:ops to tag:db as root check 2h)"),
        "{events}"
    );
    let history = shell.run("history ssh-rule ops").ok().out;
    assert!(history.contains("root") && !history.contains("deploy"), "{history}");

    shell.run(&format!("revert ssh-rule ops --to {} --yes", revision.as_str().unwrap())).ok();
    allow("admin --confirm-within 5m");
    shell.run("policy rollback").ok();
    assert_eq!(names(&shell), "ops ssh-1 ssh-2");
}

#[test]
fn files_round_trip_and_delete_the_rules_that_they_lack() {
    let controller = Controller::start();
    let shell = acme(&controller);
    let apply = |text: &str| shell.with_stdin(&["policy", "apply", "-f", "-"], text);
    let without_ssh = shell.run("export").ok().out;
    apply(POLICY).ok();
    let shown = shell.run("policy show -o yaml").ok().out;
    let line =
        r#"- {name: ops, from: ["group:ops"], to: ["tag:db"], as: [root, "007"], check: "12h"}"#;
    assert!(shown.contains(line), "{shown}");
    for text in [&shown, &shell.run("policy show -o json").ok().out, POLICY] {
        apply(text).ok();
        assert_eq!(shell.run("policy show -o yaml").ok().out, shown);
    }
    for export in ["export", "export -o json"] {
        shell.with_stdin(&["plan", "-"], &shell.run(export).ok().out).ok();
    }

    for (old, new, exit, words) in [
        ("12h", "", 2, "line 4: `check` of an SSH rule needs a value"),
        ("12h", "12h, except: ", 2, "line 4: `except` of an SSH rule needs a value"),
        ("12h", "12", 1, "line 4: SSH rule 2 of 2, \"ops\": check is \"12\""),
        ("check", "checkPeriod", 2, "line 4"),
        ("non-root", "0x10", 2, "in quotes"),
        ("deny", "no", 1, "line 5: test 1 of 1"),
    ] {
        apply(&POLICY.replace(old, new)).fails(exit, words);
    }

    let warnings = apply(POLICY.lines().next().unwrap()).ok().err;
    assert!(warnings.contains("this change deleted SSH rules ops, own"), "{warnings}");
    assert_eq!(names(&shell), "");
    apply(POLICY).ok();
    let older = without_ssh
        .replace("tagOwners: {}", "tagOwners: {ssh-rules-not-exported-upgrade-cvlanctl: []}");
    assert!(
        shell
            .with_stdin(&["plan", "-"], &older)
            .out
            .contains("ssh: this section of the policy stays")
    );
    shell.with_stdin(&["apply", "-", "--yes"], &without_ssh).ok();
    assert!(!shell.run("export").ok().out.contains("ssh"));
}
