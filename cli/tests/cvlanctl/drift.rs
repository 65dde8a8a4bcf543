//! The pipeline of docs/configuration-as-code.md, and an administrator who applies by hand.

use crate::common::{Controller, Shell};
use crate::settings::{run, save};

const FILE: &str = "\
groups:
  ops: {description: agreed}
policy:
  rules:
  - {name: ssh, allow: tcp/22, from: any, to: 'tag:web'}
";
const PLAN: &str = "plan ./main.yaml --prune --out ./plan.json";

#[test]
fn a_failure_names_the_edits_and_prints_lines_that_end_it() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    save(&shell, "main.yaml", FILE);
    run(&shell, "apply ./main.yaml --yes").ok();
    shell.run("policy update ssh --ports tcp/2222 --reason moved").ok();
    shell.run("group update ops --description edited").ok();

    let failed = run(&shell, PLAN);
    assert!(failed.exit == 1 && failed.err.contains("(drift)"), "{failed:?}");
    assert!(!shell.dir.path().join("plan.json").exists());
    for text in [" by admin at ", ", reason: moved", "allow: tcp/2222 → tcp/22"] {
        assert!(failed.out.contains(text), "{failed:?}");
    }
    let json = run(&shell, &format!("{PLAN} -o json"));
    let report: serde_json::Value = serde_json::from_str(&json.out).unwrap();
    let [rule, group] = [0, 1].map(|at| report["drift"]["edits"][at]["event"].as_str().unwrap());
    assert!(failed.err.contains(&format!("--overwrite {rule} {group}")), "{failed:?}");
    let partial = run(&shell, &format!("{PLAN} --overwrite {rule}"));
    assert!(partial.err.contains(&format!("--overwrite {rule} {group}")), "{partial:?}");
    assert_eq!(run(&shell, &format!("{PLAN} --overwrite {rule},{group}")).exit, 3);

    // The printed lines are a whole file here.
    save(&shell, "main.yaml", failed.out.split_once("same name:").unwrap().1);
    run(&shell, PLAN).ok();
    run(&shell, "apply ./plan.json --fail-on-drift --strict-names --yes").ok();
    save(&shell, "main.yaml", FILE);
    assert_eq!(run(&shell, PLAN).exit, 3, "the files have agreed, so a commit may change both");
}

#[test]
fn an_export_applies_at_once_and_no_file_or_revert_deletes_a_later_deny_rule() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    let policy = shell.run("policy allow any tag:web tcp/22 --name ssh").ok();
    assert!(policy.out.contains("ssh"), "{policy:?}");
    let moment = shell.run("policy show -o json").json()["revision"].as_str().unwrap().to_owned();
    let export = shell.run("export").ok().out;
    save(&shell, "main.yaml", export.replace("tcp/22", "tcp/2222"));
    run(&shell, "export --out ./acme/").ok();
    let section = std::fs::read_to_string(shell.dir.path().join("acme/policy.yaml")).unwrap();
    save(&shell, "policy.yaml", section.replace("tcp/22", "tcp/2200"));
    assert_eq!(run(&shell, "plan ./main.yaml").exit, 3);
    run(&shell, "policy apply -f ./policy.yaml").ok();
    run(&shell, "apply ./main.yaml --yes").ok();

    shell.run("policy deny tag:ci any all --name incident").ok();
    let event = shell.run("policy show -o json").json()["revision"].as_str().unwrap().to_owned();
    for line in [
        "apply ./main.yaml --yes",
        "policy apply -f ./policy.yaml",
        &format!("revert --to {moment} --yes"),
        &format!("revert policy --to {moment} --yes"),
    ] {
        let failed = run(&shell, line);
        assert!(failed.exit == 1 && failed.out.contains("incident"), "{line}: {failed:?}");
        assert!(failed.err.contains(&event) && failed.err.contains("--overwrite"), "{failed:?}");
    }
    run(&shell, &format!("policy apply -f ./policy.yaml --overwrite {event}")).ok();
    assert!(!shell.run("policy show").ok().out.contains("incident"));
}

#[test]
fn a_rules_name_is_not_reused_and_a_timer_undoes_only_its_own_change() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    let trial = "policy allow any tag:wiki tcp/443 --name trial";
    shell.run(&format!("{trial} --confirm-within 5m")).ok();
    for _ in 0..2 {
        shell.run("policy deny tag:ci tag:db all --name db").ok();
    }
    for (line, code) in [
        ("policy allow any tag:db tcp/443 --name db", "rule_exists"),
        ("policy update trial --ports tcp/80", "policy_on_trial"),
        (trial, "policy_on_trial"),
    ] {
        let refused = shell.run(line);
        assert!(refused.exit == 1 && refused.err.contains(code), "{line}: {refused:?}");
    }
    shell.run("policy rollback").ok();
    assert_eq!(shell.run("policy show -o name").ok().out, "within-cvlan\ndb\n");
    shell.run("policy allow any tag:db tcp/443 --name db --replace").ok();
}
