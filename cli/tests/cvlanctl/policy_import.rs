//! `policy import` with subnets: what the printed file and `--apply` store.

use crate::common::{Controller, Shell};
use serde_json::json;

const TAILSCALE: &str = r#"{
  "hosts": {"printer": "192.168.5.9", "1": "fd00:1::/64"},
  "grants": [
    {"src": ["tag:ci"], "dst": ["printer", "1", "10.7.0.0/16"], "ip": ["tcp:80"]},
    {"src": ["tag:ci"], "dst": ["autogroup:internet"], "ip": ["tcp:443"]},
  ],
  "tests": [{"src": "tag:ci", "accept": ["printer:80"], "deny": ["192.168.5.9:22"]}],
}"#;

#[test]
fn the_printed_file_and_apply_store_the_same_subnets() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.with_stdin(&["policy", "import", "-", "--apply", "--yes"], TAILSCALE).ok();
    let applied = shell.run("policy show -o json").json();
    assert_eq!(applied["routers"], "separate");
    let subnets = json!([
        {"name": "1", "prefixes": ["fd00:1::/64"]},
        {"name": "global-addresses", "prefixes": ["0.0.0.0/0", "2000::/3"]},
        {"name": "printer", "prefixes": ["192.168.5.9/32"]},
    ]);
    assert_eq!(applied["subnets"]["items"], subnets);
    let to = json!(["subnet:printer", "subnet:1", "subnet:10.7.0.0/16"]);
    assert_eq!(applied["rules"][0]["to"], to);
    assert_eq!(applied["tests"][1]["to"], json!(["subnet:192.168.5.9/32"]));

    let open = shell.with_stdin(&["policy", "import", "-"], "{}").ok().err;
    assert!(open.contains("line 1: the destination * becomes any, but exit nodes"), "{open}");

    for format in ["yaml", "json"] {
        let reset = "{routers: include-subnets, subnets: {}, rules: []}";
        shell.with_stdin(&["policy", "apply", "-f", "-"], reset).ok();
        let file = shell.with_stdin(&["policy", "import", "-", "-o", format], TAILSCALE).ok().out;
        shell.with_stdin(&["policy", "apply", "-f", "-"], &file).ok();
        let stored = shell.run("policy show -o json").json();
        for field in ["routers", "subnets", "rules", "tests"] {
            assert_eq!(stored[field], applied[field], "{field} in {file}");
        }
    }
}

#[test]
fn users_and_tag_owners_are_imported_and_survive_show_and_apply_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    for name in ["ann", "bob"] {
        let create = ["-t", "acme", "user", "create", name, "--role", "basic", "--password-stdin"];
        shell.with_stdin(&create, "correct-horse-battery").ok();
    }
    let source = r#"{
      "groups": {"group:dba": ["ann@", "eve@example.com"]},
      "tagOwners": {"tag:db": ["group:dba", "ann@"]},
      "acls": [{"src": ["group:dba"], "dst": ["autogroup:self:22"]}],
    }"#;
    let import = |source: &str| {
        shell.with_stdin(&["policy", "import", "-", "--users", "--apply", "--yes"], source)
    };
    let assert_refused = |source: &str, cause: &str| {
        let result = import(source);
        assert!(result.exit == 2 && result.err.contains(cause), "{}", result.err);
    };
    assert_refused(&source.replace("ann@", "ann@partner.example"), "matches a user by name alone");
    let report = import(source).ok().err;
    assert!(report.contains("line 2: eve@example.com is skipped"), "{report}");
    assert_eq!(shell.run("group get dba -o json").json()["users"], 1);
    let applied = shell.run("policy show -o json").json();
    assert_eq!(applied["rules"][0]["from"], json!(["group:dba+is:personal"]));
    let tags = json!({"items": [{"name": "db", "owners": ["group:dba", "user:ann"]}]});
    assert_eq!(applied["tagOwners"], tags);

    let printed = shell.with_stdin(&["policy", "import", "-", "--users"], source).ok().out;
    let shown =
        ["yaml", "json"].map(|format| shell.args(&["policy", "show", "-o", format]).ok().out);
    let apply = |file: &str| shell.with_stdin(&["policy", "apply", "-f", "-", "--force"], file);
    for file in shown.iter().chain([&printed]) {
        apply("routers: separate\nrules: []\ntagOwners:\n").ok();
        assert!(shell.run("policy show -o json").json().get("tagOwners").is_none());
        apply(file).ok();
        assert_eq!(shell.run("policy show -o json").json()["tagOwners"], tags, "{file}");
    }
    apply("rules: []\ntagOwners:\n  db: tag:ci\n").fails(1, "line 3");

    apply("routers: separate\nrules: []\nautoApprovers: {exit-node: ['tag:db']}\n").ok();
    apply(&shell.with_stdin(&["policy", "import", "-", "--users"], source).ok().out).ok();
    assert!(shell.run("policy show -o json").json().get("autoApprovers").is_none());

    shell.run("group add dba --user bob").ok();
    assert_refused(source, "cvlanctl group remove dba --user bob");
    let report = shell.with_stdin(&["policy", "import", "-", "--users"], source).ok().err;
    assert!(report.contains("cvlanctl group remove dba --user bob"), "{report}");
    shell.run("group remove dba --user ann,bob").ok();
    assert!(import(source).ok().err.contains("cvlanctl group add dba --user ann"));
    shell.run("-t acme user delete ann --yes").ok();
    assert!(shell.run("policy show").ok().out.contains("group:dba,user:ann (deleted)"));
}
