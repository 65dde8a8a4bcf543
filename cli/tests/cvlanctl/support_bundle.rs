//! Tests that `cvlanctl support-bundle` contains what troubleshooting needs, and no secrets.

use crate::common::{Controller, Shell};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

/// A secret in the controller's settings.
const SINK_PASSWORD: &str = "hush-4711";

/// The files of an archive, without the top-level directory.
fn unpacked(archive: &Path) -> BTreeMap<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("--strip-components=1").arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success());
    let (mut files, mut dirs) = (BTreeMap::new(), vec![dir.path().to_owned()]);
    while let Some(next) = dirs.pop() {
        for entry in std::fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                let name = path.strip_prefix(dir.path()).unwrap().display().to_string();
                files.insert(name, std::fs::read_to_string(&path).unwrap());
            }
        }
    }
    files
}

/// The contents of a controller's `keys/` as text: PEM lines, and anything else as hex.
fn private_keys(data: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(data.join("keys")).unwrap() {
        let bytes = std::fs::read(entry.unwrap().path()).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        if text.contains("PRIVATE KEY") {
            all.extend(text.lines().filter(|line| !line.starts_with("--")).map(str::to_owned));
        } else {
            all.push(text.trim().to_owned());
            all.push(bytes.iter().map(|byte| format!("{byte:02x}")).collect());
        }
    }
    all.retain(|key| key.len() > 16);
    all
}

#[tokio::test]
async fn a_support_bundle_has_no_secret() {
    let mut controller = Controller::start();
    // Nothing listens on this port, so the sink fails and logs the failure.
    controller.more =
        vec!["--sink".to_owned(), format!("http://ann:{SINK_PASSWORD}@127.0.0.1:9/in")];
    controller.kill();
    controller.start_again();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office").ok();
    let printed = |line: &str| shell.run(line).ok().out.trim().to_owned();
    let token = printed("token create --cvlan office --expires 1h -o name");
    let mut secrets = vec![SINK_PASSWORD.to_owned(), controller.password.clone(), token.clone()];
    secrets.push(printed("api-key create ci --role member -o name"));
    secrets.push(printed("cluster add m2 -o name"));
    for field in ["access_token", "refresh_token"] {
        secrets.push(shell.current(field).as_str().unwrap().to_owned());
    }
    let keys = private_keys(&controller.data());
    assert!(keys.len() > 3, "{keys:?}");
    secrets.extend(keys);

    controller.refuse_machine("lost-machine", &token).await;

    let path = shell.dir.path().join("bundle.tar.gz");
    let to = path.to_str().unwrap();
    let output = shell.args(&["support-bundle", "--to", to]).ok();
    assert_eq!(output.out.trim(), to);
    assert!(output.err.contains("names and addresses"), "{}", output.err);
    let files = unpacked(&path);
    for (name, part) in [
        ("README.txt", "names and addresses"),
        ("cluster.json", "\"epoch\""),
        ("members.json", "\"m2\""),
        ("log.json", "\"sinks\""),
        ("founder/health.txt", "ready"),
        ("founder/settings.yaml", "http://127.0.0.1:9/in"),
        ("founder/log.txt", "WARN"),
        ("founder/refused-machines.ndjson", "lost-machine"),
        ("founder/metrics.txt", "cvlan_writable 1"),
    ] {
        let text = files.get(name).unwrap_or_else(|| panic!("no {name}: {:?}", files.keys()));
        assert!(text.contains(part), "{part} is not in {name}: {text}");
    }
    for (name, text) in &files {
        for secret in &secrets {
            assert!(!text.contains(secret.as_str()), "{name} has the secret {secret}: {text}");
        }
    }
    // An existing file is not overwritten.
    shell.args(&["support-bundle", "--to", to]).fails(1, "exists");
}
