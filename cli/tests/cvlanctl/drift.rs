//! The pipeline of docs/configuration-as-code.md, with `--fail-on-drift`.

use crate::common::{Controller, Shell};
use crate::settings::{run, save};

const FILE: &str = "\
groups:
  ops: {description: agreed}
policy:
  rules:
  - {name: ssh, allow: tcp/22, from: any, to: 'tag:web'}
";
const PLAN: &str = "plan ./main.yaml --prune --fail-on-drift --out ./plan.json";

#[test]
fn a_failure_names_the_edits_and_prints_lines_that_end_it() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    save(&shell, "main.yaml", FILE);
    run(&shell, "apply ./main.yaml --fail-on-drift --yes").ok();
    shell.run("policy allow any tag:web tcp/2222 --name ssh --reason moved").ok();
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
    run(&shell, "apply ./plan.json --fail-on-drift --yes").ok();
    save(&shell, "main.yaml", FILE);
    assert_eq!(run(&shell, PLAN).exit, 3, "the files have agreed, so a commit may change both");
}

#[test]
fn a_deleted_users_name_is_freed_by_the_whole_repository_and_not_by_one_file() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    let create = ["user", "create", "ann", "--role", "basic", "--password-stdin"];
    shell.with_stdin(&create, "correct-horse-battery").ok();
    std::fs::create_dir(shell.dir.path().join("acme")).unwrap();
    let users = "users: {ann: {role: tenantadmin}}";
    save(&shell, "acme/main.yaml", FILE);
    save(&shell, "acme/users.yaml", users);
    let apply = |files: &str| run(&shell, &format!("apply {files} --fail-on-drift --yes"));
    apply("./acme").ok();

    shell.run("user delete ann --yes").ok();
    apply("./acme/main.yaml").ok();
    shell.with_stdin(&create, "correct-horse-battery").ok();
    let stale = apply("./acme");
    assert!(stale.exit == 1 && stale.err.contains("deleted user ann"), "{stale:?}");

    // A saved plan keeps what it was made from.
    std::fs::remove_file(shell.dir.path().join("acme/users.yaml")).unwrap();
    run(&shell, "plan ./acme --fail-on-drift --out ./plan.json").ok();
    apply("./plan.json").ok();
    save(&shell, "acme/users.yaml", users);
    assert!(apply("./acme --input-label other").err.contains("deleted user ann"));
    assert!(apply("./acme --strict-names").err.contains("deleted user ann"));
    apply("./acme/main.yaml ./acme/users.yaml").ok();
    assert_eq!(shell.run("user get ann -o json").json()["role"], "tenantadmin");
}
