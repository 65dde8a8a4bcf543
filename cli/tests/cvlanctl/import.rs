//! `cvlanctl node import`.

use crate::common::{Controller, Shell, wg_key};
use serde_json::json;

#[test]
fn devices_are_imported_from_a_file() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    shell.run("cvlan create warehouse --ipv4 10.30.0.0/16").ok();
    shell.run("cvlan create office").ok();
    let file = shell.dir.path().join("devices.json");
    let line = |n: u64| {
        json!({"name": format!("dev-{n}"), "wgPublicKey": wg_key(n), "tags": ["bulk"]}).to_string()
    };
    let lines: Vec<_> = (0..620).map(line).collect();
    std::fs::write(&file, lines.join("\n")).unwrap();
    let path = file.to_str().unwrap();
    shell
        .args(&["node", "import", path])
        .fails(2, "line 1, device \"dev-0\": more than one CVLAN exists");
    let output = shell.args(&["node", "import", path, "--cvlan", "warehouse"]).ok();
    assert_eq!((output.out.as_str(), output.err.as_str()), ("", "nodes added: 620\n"));
    // A second import adds nothing and explains why.
    let output =
        shell.args(&["node", "import", path, "--cvlan", "warehouse"]).fails(1, "(node_exists)");
    assert!(
        output.err.contains("line 1, device \"dev-0\"")
            && output.err.contains("0 of 620 were added"),
        "{}",
        output.err
    );
    std::fs::write(&file, "[7]").unwrap();
    shell
        .args(&["node", "import", path, "--cvlan", "warehouse"])
        .fails(2, "line 1: 7 is not a JSON object");
    std::fs::write(&file, "[{\"name\": \"a\", \"cvlan\": 7}]").unwrap();
    shell
        .args(&["node", "import", path, "--cvlan", "warehouse"])
        .fails(2, "line 1, device \"a\": its cvlan is 7");
    std::fs::write(&file, "{").unwrap();
    shell.args(&["node", "import", path, "--cvlan", "warehouse"]).fails(2, "devices.json: ");
    let listed =
        shell.run("node list --cvlan warehouse --columns name --no-headers --limit 1000").ok().out;
    assert_eq!(listed.lines().count(), 620);
}
