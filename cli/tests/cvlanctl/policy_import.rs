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
