//! A policy as a file that administrators save, edit and apply, and its named subnets.

use crate::common::{CommandOutput, Controller, Shell, cells, overwrite_all, wg_key};
use serde_json::json;

const POLICY: &str = "\
routers: separate
subnets: {printer: 192.168.1.77}
rules:
- {name: print, allow: 631, from: laptop, to: printer}
- {name: browse, allow: all, from: any, to: internet}
- {name: visit, allow: all, from: any, to: any, until: 2020-01-01T00:00:00Z}
tests:
";

fn office(controller: &Controller) -> Shell {
    let shell = Shell::admin(controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    shell.args(&["node", "create", "laptop", "--wg-public-key", &wg_key(1)]).ok();
    shell
}

fn apply(shell: &Shell, file: &str, options: &[&str]) -> CommandOutput {
    shell.with_stdin(&[&["policy", "apply", "-f", "-"], options].concat(), file)
}

#[test]
fn a_saved_file_does_not_undo_a_later_change() {
    let controller = Controller::start();
    let shell = office(&controller);
    let applied = apply(&shell, POLICY, &["--yes"]).ok().err;
    assert!(applied.starts_with("the policy has 2 rules, 1 subnet and 0 tests\n"), "{applied}");
    assert!(applied.contains("warning: skipped rule visit: `until` is in the past"), "{applied}");

    let saved = shell.run("policy show -o yaml").ok().out;
    let line = "\n- {name: print, allow: [tcp/631], deny: [], from: [\"node:laptop\"], except: [], \
                to: [\"subnet:printer\"], toExcept: []}\n";
    assert!(saved.contains(line), "{saved}");
    let before = shell.run("policy show -o json").json();
    apply(&shell, &saved, &[]).ok();
    apply(&shell, &before.to_string(), &[]).ok();
    assert_eq!(shell.run("policy show -o json").json(), before);

    shell.run("policy deny laptop any all --name stolen").ok();
    let edited = saved.replace("tcp/631", "tcp/9100");
    let lost = "would delete deny rule stolen; overwrite allow rule print";
    let refused = apply(&shell, &edited, &["--yes"]).fails(1, lost).err;
    assert!(refused.contains("--force"), "{refused}");
    let preview = shell.with_stdin(&["policy", "preview", "-f", "-"], &edited).ok().err;
    assert!(preview.contains(lost), "{preview}");
    let stopped = apply(&shell, &edited, &["--force"]);
    assert!(stopped.exit == 1 && stopped.out.contains("- rule stolen"), "{stopped:?}");
    let forced =
        apply(&shell, &edited, &["--force", "--confirm-within", "1h", &overwrite_all()]).ok().err;
    assert!(forced.contains("warning: this change deleted deny rule stolen"), "{forced}");
    let confirmed = shell.run("policy confirm -o json").json();
    assert_eq!(confirmed["rules"][1]["allow"], json!(["tcp/9100"]));
    // Its revision is old, but it equals the policy.
    apply(&shell, &edited, &[]).ok();
}

#[test]
fn an_exported_policy_applies_and_deleted_tests_are_counted() {
    let controller = Controller::start();
    let shell = office(&controller);
    shell.args(&["node", "create", "db", "--wg-public-key", &wg_key(2)]).ok();
    let tests = || shell.run("policy show -o json").json()["tests"].clone();
    let tested = "\
rules: [{name: ssh, allow: 22, from: any, to: any}]
tests:
- {from: node:laptop, to: node:db, port: 22, expect: allow}
- {from: node:laptop, to: node:db, port: 23, expect: deny}
";
    apply(&shell, tested, &[]).ok();
    let before = tests();
    assert_eq!(before.as_array().unwrap().len(), 2);
    let directory = tempfile::tempdir().unwrap();
    shell.args(&["export", "--out", directory.path().to_str().unwrap()]).ok();

    let warned = apply(&shell, "rules: []", &[]).ok().err;
    assert!(warned.contains("deleted 2 tests"), "{warned}");
    assert_eq!(tests(), json!([]));
    let repeated = apply(&shell, "rules: []", &[]).ok().err;
    assert!(!repeated.contains("deleted"), "{repeated}");

    let exported = directory.path().join("policy.yaml");
    shell.args(&["policy", "apply", "-f", exported.to_str().unwrap()]).ok();
    assert_eq!(tests(), before);
}

#[test]
fn named_subnets_are_set_used_and_deleted() {
    let controller = Controller::start();
    let shell = office(&controller);
    let set = shell.run("policy subnet set lan 192.168.1.0/24 fd12::7").ok().out;
    assert_eq!(cells(&set)[1], ["lan", "192.168.1.0/24,fd12::7/128"]);
    shell.run("policy subnet set lan 192.168.1.7/24").fails(1, "use 192.168.1.0/24");
    shell.run("policy allow internet any all").fails(1, "`internet` cannot be a source");
    let denied =
        shell.run("policy deny laptop lan 22 --to-except subnet:192.168.1.1 --name ssh").ok();
    let row = ["ssh", "deny", "tcp/22", "node:laptop", "subnet:lan except subnet:192.168.1.1/32"];
    assert_eq!(cells(&denied.out)[1][..5], row);
    assert!(shell.run("policy show").ok().out.ends_with(&format!("\n\n{set}")));

    shell.run("policy subnet delete lan --yes").fails(1, "(subnet_in_use)");
    apply(&shell, "rules: []", &[&overwrite_all()]).ok();
    let who = |subnet: &str| shell.run(&format!("policy who {subnet} -o json")).ok().out;
    assert_eq!(who("lan"), who("subnet:lan"));
    assert_eq!(shell.run("policy subnet list -o name").ok().out, "lan\n");
    shell.run("policy subnet delete lan --yes --confirm-within 1h").ok();
    assert_eq!(shell.run("policy subnet list -o name").ok().out, "");
    shell.run("policy confirm --rollback").ok();
    shell.run("policy subnet delete lan --yes --confirm-within 1h").ok();
    shell.run("policy rollback").ok();
    assert_eq!(shell.run("policy subnet list -o name").ok().out, "lan\n");
}
