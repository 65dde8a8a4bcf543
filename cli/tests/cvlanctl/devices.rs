//! Adding devices such as phones and printers, singly or from lists, with minimal input.

use crate::common::{Controller, Shell, wg_key};
use cvlan_testkit::{Machine, VRouter, random, until_blocking};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use x25519_dalek::StaticSecret;

#[test]
fn commands_need_only_minimal_arguments_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("cvlan list").fails(2, "no tenant exists yet");
    shell.run("tenant create acme").ok();
    shell.run("token create --expires 1h").fails(2, "no CVLAN exists yet");
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    shell.run("token create --install").fails(1, "(no_packages)");
    let refused = shell.run("token create --expires 1h --forward-trusted-only");
    assert!(refused.exit == 2 && refused.err.contains("--install"), "{}", refused.err);
    assert_eq!(shell.run("token list -o json").json(), json!({"items": []}));
    a_phone_gets_its_settings(&shell);
    names_are_found(&shell);
    lists_filter_by_tag_and_address(&shell);
    the_shell_completes_names(&shell);

    shell.run("cvlan create lab").ok();
    shell
        .run("token create --expires 1h")
        .fails(2, "more than one CVLAN exists (lab, office); select one with --cvlan");
    shell.run("cvlan delete office --yes").fails(1, "(cvlan_not_empty)");
    let output = shell.run("cvlan delete office --with-nodes --yes").ok();
    assert_eq!(output.err, "deleted CVLAN office, with 3 nodes\n");
    let output = shell.run("cvlan create wide --ipv4 8.8.8.0/24").ok();
    assert!(output.err.starts_with("warning: 8.8.8.0/24 is a public range"), "{}", output.err);
    shell.run("tenant create other").ok();
    shell
        .run("cvlan list")
        .fails(2, "more than one tenant exists (acme, other); select one with -t TENANT");
}

fn a_phone_gets_its_settings(shell: &Shell) {
    let output = shell.run("node create phone").ok();
    let line = |begin: &str| output.out.lines().any(|line| line.starts_with(begin));
    assert!(line("[Interface]") && line("PrivateKey = ") && line("Address = 10.20.0.2/24"));
    assert!(output.err.contains("Scan this") && output.err.contains('█'), "{}", output.err);

    let file = shell.dir.path().join("tv.conf");
    let create =
        ["node", "create", "tv", "--tag", "screen", "--config-file", file.to_str().unwrap()];
    let output = shell.args(&create).ok();
    assert!(output.out.contains("tv") && !output.out.contains("PrivateKey"), "{}", output.out);
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let settings = std::fs::read_to_string(&file).unwrap();
    let key = settings.lines().find_map(|line| line.strip_prefix("PrivateKey = ")).unwrap();
    assert!(settings.contains("\n# phone\n[Peer]\n"), "{settings}");
    // The file is not overwritten, and the key in it is the node's.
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
    // With a key that the device generated, no secret is printed.
    let output = shell.run(&format!("node create old --wg-public-key {}", wg_key(9))).ok();
    assert!(
        output.out.contains("old") && !output.out.contains("PrivateKey") && output.err.is_empty()
    );
    shell.run("node delete old --yes").ok();
}

fn names_are_found(shell: &Shell) {
    for (line, words) in [
        ("node get phne", "node \"phne\" not found in tenant acme; did you mean phone?"),
        (
            "token create --cvlan offcie --expires 1h",
            "CVLAN \"offcie\" not found in tenant acme; did you mean office?",
        ),
        ("node create x --cvlan offcie", "did you mean office?"),
        ("-t acne node list", "tenant \"acne\" not found; did you mean acme?"),
        ("--context 127.0.0.1 status", "context \"127.0.0.1\" not found; did you mean 127.0.0.1:"),
    ] {
        shell.run(line).fails(1, words);
    }
    assert_eq!(shell.run("node get 10.20.0.3 -o name").ok().out, "tv\n");
}

fn lists_filter_by_tag_and_address(shell: &Shell) {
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
    import(&["--dry-run", "--cvlan", "lab"]).fails(1, "CVLAN \"lab\" not found");
    assert_eq!(import(&["--skip-existing"]).ok().err, "nodes added: 1; already existing: 1\n");
    std::fs::write(&file, table(&[("a", 4)])).unwrap();
    import(&["--skip-existing"])
        .fails(1, "a different key already exists in the CVLAN (node_exists)");
}

#[test]
fn a_new_route_outdates_a_file_until_it_is_issued_again_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let token = shell.run("token create --expires 1h -o name").ok().out;
    let early = shell.run("node create early").ok().err;
    assert!(early.contains("has no peer") && early.contains("setup HOST --gateway"), "{early}");
    runtime.block_on(Machine::new("nas").register(&controller.member, token.trim()));
    let token = shell.run("vrouter add edge -o name").ok().out;
    let vrouter =
        runtime.block_on(VRouter::join(&controller.member, token.trim(), "192.0.2.1:51900"));
    let cvlan = shell.run("gateway set edge -o json").json();
    let key = StaticSecret::from(random::<32>());
    runtime.block_on(vrouter.offer(&controller.member, cvlan["cvlanId"].as_str().unwrap(), &key));
    let old = shell.dir.path().join("phone.conf");
    let old = old.to_str().unwrap();
    shell.args(&["node", "create", "phone", "--config-file", old]).ok();
    shell.run(&format!("node create tv --wg-public-key {}", wg_key(1))).ok();
    let state =
        |name: &str| shell.run(&format!("node list {name} --columns config --no-headers")).ok().out;
    assert_eq!(
        ["phone", "tv", "early"].map(state),
        ["current\n", "unknown\n", "outdated: peers\n"]
    );

    let output = shell.run("route add 192.168.1.0/24 --via nas").ok().err;
    assert!(
        output.contains("file: early, phone\n") && output.contains("may lack this route: tv\n"),
        "{output}"
    );
    assert!(shell.run("node list phone").ok().out.contains("config outdated"));
    assert_eq!(
        shell.run("node list trouble not gateway not nas -o name").ok().out,
        "early\nphone\n"
    );
    let link = |ends: &str| {
        let chain = shell.run(&format!("why {ends} -o json")).json();
        let mut links = chain["links"].as_array().unwrap().iter();
        let link = links.find(|link| link["kind"].as_str().unwrap().ends_with("config"));
        link.map_or("none".to_owned(), |link| link["state"].as_str().unwrap().to_owned())
    };
    let ends = ["phone 192.168.1.7", "phone nas", "tv 192.168.1.7", "nas early"];
    assert_eq!(ends.map(link), ["broken", "unknown", "unknown", "broken"]);
    let chain = shell.run("why phone 192.168.1.7 -o json").json().to_string();
    for words in ["file on record for phone", "node config phone --mark-current"] {
        assert!(chain.contains(words), "{chain}");
    }

    // Neither viewing the settings nor a failed rotation changes the device.
    let before = shell.run("node get phone -o json").json();
    shell.run("node config phone").ok();
    shell.args(&["node", "config", "phone", "--new-key", "--config-file", old]).fails(2, "exists");
    shell.args(&["node", "config", "phone", "--new-key", "--qr-file", old]).fails(2, "exists");
    shell.run("node config nas --new-key").fails(1, "(node_runs_agent)");
    assert_eq!(shell.run("node get phone -o json").json(), before);

    let output = shell.run("node config phone --new-key").ok();
    assert!(
        output.out.contains("10.20.0.0/24, 192.168.1.0/24\n") && output.err.contains('█'),
        "{output:?}"
    );
    shell
        .args(&["node", "config", "phone", "--private-key", old])
        .fails(2, "does not contain the private key");
    assert_eq!((state("phone").as_str(), link(ends[0]).as_str()), ("current\n", "none"));
    shell.run("route delete 192.168.1.0/24 --yes").ok();
    assert_eq!(state("phone"), "current\n", "the file lacks nothing");
    std::fs::write(old, output.out).unwrap();
    shell.args(&["node", "config", "phone", "--private-key", old]).ok();
    shell.run("node config tv --mark-current").ok();
    assert_eq!(["phone", "tv"].map(state), ["current\n"; 2]);
    let history = shell.run("history node phone --columns what --no-headers").ok().out;
    assert_eq!(
        history.matches("was issued a WireGuard file with a new key").count(),
        1,
        "{history}"
    );
}

#[test]
fn a_file_that_is_too_long_for_a_qr_code_names_the_gateway() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office").ok();
    let rows: String = (0..30).map(|n| format!("d{n},{},192.0.2.{n}:1\n", wg_key(n))).collect();
    let file = shell.dir.path().join("devices.csv");
    std::fs::write(&file, format!("name,wgPublicKey,endpoints\n{rows}")).unwrap();
    shell.args(&["node", "import", file.to_str().unwrap()]).ok();
    let output = shell.run("node create phone").ok().err;
    assert!(
        output.contains("too long for a QR code") && output.contains("phone --through-gateway"),
        "{output}"
    );
}
