//! Tests exporting the log to a file, verifying it offline, and detecting tampering.

use crate::common::{Controller, Shell};
use cvlan_testkit::until_blocking;
use serde_json::{Value, json};
use std::path::PathBuf;

struct Fixture {
    shell: Shell,
    _controller: Controller,
}

impl Fixture {
    /// Sets up two tenants with a few nodes each, a file of the voters' keys, and a signed note
    /// saved halfway.
    fn new() -> Self {
        let controller = Controller::start();
        let shell = Shell::admin(&controller);
        let fixture = Self { shell, _controller: controller };
        for tenant in ["acme", "other"] {
            fixture.run(&format!("tenant create {tenant}"));
            fixture.run(&format!("-t {tenant} cvlan create office"));
        }
        fixture.run("log checkpoint");
        fixture.write("voters.keys", &fixture.run("log keys -o name"));
        fixture.write("held.note", &fixture.run("log note"));
        for n in 0..20 {
            let tenant = if n % 3 == 0 { "other" } else { "acme" };
            fixture.run(&format!(
                "-t {tenant} token create --cvlan office --expires 24h --max-uses {}",
                n + 1
            ));
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shell.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Splits a command line at spaces; @NAME expands to a file path.
    fn args(&self, line: &str) -> Vec<String> {
        let word = |word: &str| match word.strip_prefix('@') {
            Some(name) => self.path(name).display().to_string(),
            None => word.to_owned(),
        };
        line.split_whitespace().map(word).collect()
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let args = self.args(line);
        self.shell.args(&args.iter().map(String::as_str).collect::<Vec<_>>()).ok().out
    }

    #[track_caller]
    fn fails(&self, line: &str, words: &str) {
        let args = self.args(line);
        self.shell.args(&args.iter().map(String::as_str).collect::<Vec<_>>()).fails(1, words);
    }

    fn lines(&self, name: &str) -> Vec<Value> {
        self.read(name).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

#[test]
fn export_is_verified_offline_and_tampering_is_reported() {
    let fixture = Fixture::new();
    fixture.run("log export @all.ndjson");
    fixture.run("log export --form binary @all.cvx");
    let last: u64 = fixture.run("log note").lines().nth(1).unwrap().parse().unwrap();
    let old: u64 = fixture.read("held.note").lines().nth(1).unwrap().parse().unwrap();
    assert!(last > old);
    fixture.run(&format!("log export --from {last} @late.ndjson"));
    fixture.run(&format!("-t acme log export --since {old} @acme.ndjson"));
    fixture.run(&format!("-t acme log export --since {old} --form binary @acme.cvx"));

    let stats: Value = serde_json::from_str(&fixture.run("log stats -o json")).unwrap();
    assert_eq!(
        (stats["events"].as_str(), stats["firstSeq"].as_str()),
        (Some(last.to_string().as_str()), Some("1"))
    );
    let sheet = fixture.run("log stats");
    let output =
        |name: &str, value: &str| sheet.lines().any(|l| l.starts_with(name) && l.contains(value));
    assert!(
        output("events", &last.to_string())
            && output("first event", "1, ")
            && output("tree", "leaves, root"),
        "{sheet}"
    );

    for file in ["all.ndjson", "all.cvx", "acme.ndjson", "acme.cvx"] {
        let report = fixture
            .run(&format!("log verify @{file} --keys @voters.keys --held @held.note -o json"));
        let report: Value = serde_json::from_str(&report).unwrap();
        assert_eq!(
            (report["ok"].as_bool(), report["held"].as_str()),
            (Some(true), Some("1")),
            "{report}"
        );
        assert_eq!(report["signers"].as_array().unwrap().len(), 1);
        let hidden = report["hidden"].as_str().unwrap() != "0";
        assert_eq!(hidden, file.starts_with("acme"), "{report}");
    }
    fixture.fails("log verify @late.ndjson", &format!("if that is intended, pass --from {last}"));
    let sheet = fixture.run(&format!("log verify @late.ndjson --from {last}"));
    assert!(
        sheet.contains(&format!("1 shown, {} hidden", last - 1))
            && sheet.contains("pass the voters' keys"),
        "{sheet}"
    );
    fixture.fails(&format!("log verify @late.ndjson --from {last} --held @held.note"), "--since");

    // The export contains no secrets, and acme's export has no events of another tenant.
    let all = fixture.lines("all.ndjson");
    let redacted = all.iter().filter(|line| line["event"]["redacted"] == true).count();
    assert!(redacted >= 3, "the bootstrap, two tenants' keys: {redacted}");
    assert!(!fixture.read("all.ndjson").contains("$argon2"));
    let events = |name: &str| -> Vec<Value> {
        let lines = fixture.lines(name).into_iter();
        lines.filter_map(|line| line["event"].get("decoded").cloned()).collect()
    };
    let tenants: std::collections::BTreeSet<String> = events("acme.ndjson")
        .iter()
        .map(|event| event["tenantId"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(tenants.len(), 1);
    assert!(events("all.ndjson").len() > events("acme.ndjson").len() + 5);

    // Tamper with it as someone who has only the file.
    let verify = |lines: &[Value], words: &str| {
        let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        fixture.write("bad.ndjson", &text);
        fixture.fails("log verify @bad.ndjson --keys @voters.keys", words);
    };
    let mut bad = all.clone();
    bad[12]["event"]["decoded"]["reason"] = json!("another");
    verify(&bad, "record 13, event 12: the event was altered");
    bad.clone_from(&all);
    bad[12]["event"]["redacted"] = json!(true);
    verify(&bad, "has no secret");
    bad.clone_from(&all);
    bad.remove(12);
    verify(&bad, "event 12 is missing");
    bad.clone_from(&all);
    bad.swap(12, 14);
    verify(&bad, "events 12 to 13 are missing");
    bad.clone_from(&all);
    bad.truncate(12);
    verify(&bad, "the file is truncated: the end record is missing");
    fixture.write("cut.ndjson", &fixture.read("all.ndjson")[..2000]);
    fixture.fails("log verify @cut.ndjson", "it is truncated");
    let mut bytes = std::fs::read(fixture.path("all.cvx")).unwrap();
    // Flip a bit within an event: a flipped length would be reported differently.
    let at = bytes.windows(6).rposition(|window| window == b"office").unwrap();
    bytes[at] ^= 1;
    std::fs::write(fixture.path("bad.cvx"), bytes).unwrap();
    fixture.fails("log verify @bad.cvx", "the record's checksum does not match");
    fixture.fails("log verify @held.note", "does not start with CVLANEXP");
    fixture.fails("log verify @all.ndjson --keys @held.note", "is not a valid verifier key");
    fixture.fails("log verify @all.ndjson --held @voters.keys", "not a valid signed note");
    fixture.fails("log verify @nothing", "No such file");

    // A foreign key, and a note from a different history.
    let key = "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW";
    fixture.write("others.keys", key);
    fixture.fails("log verify @all.ndjson --keys @others.keys", "not signed by a majority");
    fixture.write("two.keys", &format!("# both\n{key}\n{}", fixture.read("voters.keys")));
    fixture.fails("log verify @all.ndjson --keys @two.keys", "not signed by a majority");
    let root = fixture.read("held.note").lines().nth(2).unwrap().to_owned();
    let first = if root.starts_with('A') { 'B' } else { 'A' };
    let other = fixture.read("held.note").replace(&root, &format!("{first}{}", &root[1..]));
    fixture.write("other.note", &other);
    fixture.fails("log verify @all.ndjson --held @other.note", "history was rewritten");
    fixture.fails("log verify --held @other.note", "history was rewritten");
    fixture.write(
        "later.note",
        &fixture.read("held.note").replacen(&format!("\n{old}\n"), "\n99999\n", 1),
    );
    fixture.fails("log verify @all.ndjson --held @later.note", "it was truncated, or requested");
    fixture.fails("log verify --held @later.note", "the log was truncated");
}

#[test]
fn live_log_is_verified_against_a_saved_note() {
    let fixture = Fixture::new();
    let sheet = fixture.run("log verify --keys @voters.keys --held @held.note");
    assert!(
        sheet.contains("signed by   cvlan/") && sheet.contains("continues   event "),
        "{sheet}"
    );
    let sheet = fixture.run("log proof 3 --keys @voters.keys --held @held.note");
    assert!(
        sheet.contains("ok: event 3 is in the log of ") && sheet.contains("signed by"),
        "{sheet}"
    );
    let proof: Value = serde_json::from_str(&fixture.run("log proof 3 --size 5 -o json")).unwrap();
    assert_eq!(
        (proof["size"].as_str(), proof["inclusion"].as_array().unwrap().len()),
        (Some("5"), 3)
    );
    fixture.fails("log proof 3 --size 2", "seq_beyond");
    fixture.fails("log proof 99999", "seq_beyond");
    fixture.fails("log note 99999", "seq_beyond");
    fixture.fails("log export --from 99999 @x", "seq_beyond");
    fixture.fails("-t nobody log export @x", "tenant_not_found");
    fixture.fails("log export @no/such/folder", "No such file");
    let table = fixture.run("log keys");
    assert!(table.contains("founder") && table.contains("true"), "{table}");
    // The new checkpoint is eventually signed and stored.
    until_blocking("the checkpoint is signed", || {
        let list = fixture.run("log checkpoints -o json");
        if list.contains("\\u2014 cvlan/") || list.contains("— cvlan/") {
            Ok(())
        } else {
            Err(list)
        }
    });
}
