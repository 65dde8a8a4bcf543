//! Phones, printers and whole lists of them, as a person adds them without reading much.

use crate::common::{Controller, Shell, wg_key};
use cvlan_testkit::until_blocking;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_person_says_no_more_than_is_needed() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("cvlan list").fails(2, "there is no tenant yet");
    shell.run("tenant create acme").ok();
    shell.run("token create --expires 1h").fails(2, "there is no CVLAN yet");
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    shell.run("token create --install").fails(1, "(no_packages)");
    assert_eq!(shell.run("token list -o json").json(), json!({"items": []}));
    a_phone_gets_its_settings(&shell);
    names_are_found(&shell);
    lists_know_tags_and_addresses(&shell);
    the_shell_completes_names(&shell);

    shell.run("cvlan create lab").ok();
    shell
        .run("token create --expires 1h")
        .fails(2, "which CVLAN? There are lab, office; say --cvlan");
    shell.run("cvlan delete office --yes").fails(1, "(cvlan_not_empty)");
    let said = shell.run("cvlan delete office --with-nodes --yes").ok();
    assert_eq!(said.err, "CVLAN office is deleted, with 3 nodes\n");
    let said = shell.run("cvlan create wide --ipv4 8.8.8.0/24").ok();
    assert!(said.err.starts_with("warning: 8.8.8.0/24 is a public range"), "{}", said.err);
    shell.run("tenant create other").ok();
    shell.run("cvlan list").fails(2, "which tenant? There are acme, other; say -t TENANT");
}

fn a_phone_gets_its_settings(shell: &Shell) {
    let said = shell.run("node create phone").ok();
    let line = |begin: &str| said.out.lines().any(|line| line.starts_with(begin));
    assert!(line("[Interface]") && line("PrivateKey = ") && line("Address = 10.20.0.2/24"));
    assert!(said.err.contains("Scan this") && said.err.contains('█'), "{}", said.err);

    let file = shell.dir.path().join("tv.conf");
    let create =
        ["node", "create", "tv", "--tag", "screen", "--config-file", file.to_str().unwrap()];
    let said = shell.args(&create).ok();
    assert!(said.out.contains("tv") && !said.out.contains("PrivateKey"), "{}", said.out);
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let settings = std::fs::read_to_string(&file).unwrap();
    let key = settings.lines().find_map(|line| line.strip_prefix("PrivateKey = ")).unwrap();
    assert!(settings.contains("\n# phone\n[Peer]\n"), "{settings}");
    // The file is not written over, and the key in it is the node's.
    shell
        .args(&["node", "create", "tv2", "--config-file", file.to_str().unwrap()])
        .fails(2, "exists");
    std::fs::write(&file, format!("\u{feff}{key}\r\n")).unwrap();
    let again = shell.args(&["node", "config", "tv", "--private-key", file.to_str().unwrap()]).ok();
    assert!(again.out.contains(key), "{}", again.out);

    let made = shell.run("node create radio -o json").json();
    assert!(made["config"].as_str().unwrap().contains("PrivateKey"), "{made}");
    assert_eq!((&made["cvlan"], &made["cvlanName"]), (&json!("office"), &json!("office")));
    shell.run("node create clock -o name").fails(2, "--config-file");
    // A key that the device made: nothing secret is printed, as before.
    let said = shell.run(&format!("node create old --wg-public-key {}", wg_key(9))).ok();
    assert!(said.out.contains("old") && !said.out.contains("PrivateKey") && said.err.is_empty());
    shell.run("node delete old --yes").ok();
}

fn names_are_found(shell: &Shell) {
    for (line, words) in [
        ("node get phne", "there is no node \"phne\" in tenant acme; did you mean phone?"),
        (
            "token create --cvlan offcie --expires 1h",
            "no CVLAN \"offcie\" in tenant acme; did you mean office?",
        ),
        ("node create x --cvlan offcie", "did you mean office?"),
        ("-t acne node list", "there is no tenant \"acne\"; did you mean acme?"),
        (
            "--context 127.0.0.1 status",
            "there is no context \"127.0.0.1\"; did you mean 127.0.0.1:",
        ),
    ] {
        shell.run(line).fails(1, words);
    }
    assert_eq!(shell.run("node get 10.20.0.3 -o name").ok().out, "tv\n");
}

fn lists_know_tags_and_addresses(shell: &Shell) {
    assert_eq!(shell.run("node list --tag screen -o name").ok().out, "tv\n");
    let sorted = shell.run("node list --sort -ipv4 --limit 2 -o json").json();
    let names: Vec<_> = sorted["items"].as_array().unwrap().iter().map(|n| &n["name"]).collect();
    assert_eq!(names, [&json!("radio"), &json!("tv")]);
    assert_eq!(sorted["items"][0]["cvlanName"], "office");
}

fn the_shell_completes_names(shell: &Shell) {
    shell.run("api-key create ci --role member").ok();
    for (line, wanted) in [
        ("cvlanctl api-key delete c", "ci"),
        ("cvlanctl node get ph", "phone"),
        ("cvlanctl node create x --cvlan o", "office"),
        ("cvlanctl -t a", "acme"),
        ("cvlanctl cvlan del", "delete"),
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let mut command = shell.command(&["--"]);
        command.args(&words).env("COMPLETE", "bash").env("_CLAP_IFS", "\n");
        command.env("_CLAP_COMPLETE_INDEX", (words.len() - 1).to_string());
        // Completion offers nothing if the controller takes more than two seconds.
        until_blocking(line, || {
            let output = command.output().unwrap();
            assert!(output.stderr.is_empty(), "{output:?}");
            let offered = String::from_utf8(output.stdout).unwrap();
            if offered.lines().any(|line| line.trim() == wanted) { Ok(()) } else { Err(offered) }
        });
    }
}

#[test]
fn a_spreadsheet_is_read_as_it_is_saved() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    let table = |rows: &[(&str, u64)]| {
        let rows = rows.iter().map(|(name, key)| format!("{name};{};\"a,b\"\r\n", wg_key(*key)));
        let text =
            format!("Devices;;\r\n\r\nName;WG Public Key;Tags\r\n{}", rows.collect::<String>());
        let units = text.encode_utf16().flat_map(u16::to_le_bytes);
        [0xff, 0xfe].into_iter().chain(units).collect::<Vec<u8>>()
    };
    let file = shell.dir.path().join("devices.csv");
    let import =
        |more: &[&str]| shell.args(&[&["node", "import", file.to_str().unwrap()], more].concat());
    std::fs::write(&file, table(&[("a", 1), ("b", 2)])).unwrap();
    assert_eq!(import(&["--dry-run"]).ok().out, "a\nb\n");
    assert_eq!(import(&[]).ok().err, "nodes added: 2\n");
    assert_eq!(shell.run("node get b -o json").json()["tags"], json!(["a", "b"]));

    std::fs::write(&file, table(&[("a", 1), ("c", 3)])).unwrap();
    import(&[]).fails(1, "line 4, device \"a\": ");
    import(&["--dry-run"]).fails(1, "line 4, device \"a\": ");
    assert_eq!(import(&["--dry-run", "--skip-existing"]).ok().out, "a\nc\n");
    import(&["--dry-run", "--cvlan", "lab"]).fails(1, "there is no CVLAN \"lab\"");
    assert_eq!(import(&["--skip-existing"]).ok().err, "nodes added: 1; there already: 1\n");
    std::fs::write(&file, table(&[("a", 4)])).unwrap();
    import(&["--skip-existing"]).fails(1, "another key (node_exists)");
}
