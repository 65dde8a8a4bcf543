//! Exercises every noun, verb and output format.

use crate::common::{Controller, Shell, cells, wg_key};
use serde_json::json;

#[test]
fn an_operator_walks_through_everything_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    tenants_and_networks(&shell);
    tokens(&shell);
    nodes(&shell);
    targets(&shell);
    users(&shell);
    log_commands(&shell);
    teardown(&shell);
}

fn tenants_and_networks(shell: &Shell) {
    let made = shell
        .args(&["tenant", "create", "acme", "--display-name", "ACME Inc.", "-o", "json"])
        .json();
    assert_eq!((&made["slug"], &made["name"]), (&json!("acme"), &json!("ACME Inc.")));
    assert_eq!(shell.run("cvlan list").ok().err, "no cvlans\n", "there is one tenant");
    shell.run("context tenant acme").ok();
    let table = cells(&shell.run("context list").ok().out);
    assert_eq!(table[0], ["CURRENT", "NAME", "URL", "USER", "TENANT", "SESSION"]);
    assert_eq!(
        (table[1][0].as_str(), table[1][4].as_str(), table[1][5].as_str()),
        ("*", "acme", "logged in")
    );

    let table = cells(&shell.run("cvlan create office --ipv4 10.20.0.0/24 --ipv6 auto").ok().out);
    assert_eq!(table[0], ["NAME", "IPV4", "IPV6", "NODES", "CREATED"]);
    assert_eq!(table[1][..2], ["office", "10.20.0.0/24"]);
    assert!(table[1][2].starts_with("fd") && table[1][2].ends_with("::/64"), "{table:?}");
    let chosen = shell.run("-t acme cvlan create lab -o json").json();
    assert!(chosen["ipv4Cidr"].as_str().unwrap().ends_with("/24"), "the next free one: {chosen}");
    shell.run("cvlan rename lab workshop").ok();
    assert_eq!(shell.run("cvlan list -o name").ok().out, "office\nworkshop\n");
    assert_eq!(shell.run("tenant rename acme Acme --columns name --no-headers").ok().out, "Acme\n");
    let tenant = shell.run("tenant get acme").ok().out;
    assert!(
        tenant.starts_with("slug      acme\nname      Acme\ncvlans    2\nnodes     0\n"),
        "{tenant}"
    );
}

fn tokens(shell: &Shell) {
    let output =
        shell.run("token create --cvlan office --expires 1h --max-uses 3 --tag web -o name").ok();
    assert!(
        output.out.starts_with("cvj_")
            && output.out.trim_end().len() > 100
            && output.out.lines().count() == 1,
        "{}",
        output.out
    );
    assert!(
        output.err.starts_with("warning: the advertised node URL https://127.0.0.1:"),
        "{}",
        output.err
    );

    let output = shell
        .args(&[
            "token",
            "create",
            "--cvlan",
            "office",
            "--expires",
            "1d",
            "--note",
            "for the hall",
        ])
        .ok();
    let lines: Vec<_> = output.out.lines().collect();
    assert_eq!(lines[0], "cvland &");
    assert!(lines[1].starts_with("echo cvj_") && lines.len() == 2, "{}", output.out);
    assert!(output.err.contains("1 machine in CVLAN office, valid until 20"), "{}", output.err);

    let made = shell.run("token create --cvlan office --expires 90s -o json").json();
    assert!(
        made["secret"].as_str().unwrap().starts_with("cvj_") && made["warnings"][0].is_string(),
        "{made}"
    );
    let id = made["token"]["id"].as_str().unwrap();
    let found = shell.run(&format!("token get {} -o json", &id[..13])).json();
    assert_eq!(found["id"], id, "by the start of its id");
    let list = shell.run("token list --status active").ok().out;
    assert!(
        !list.contains("cvj_")
            && list.contains("office  active  0/3")
            && list.contains("for the hall"),
        "{list}"
    );
    shell.run(&format!("token delete {id} --yes")).ok();
    assert_eq!(shell.run("token list -o name").ok().out.lines().count(), 2);
    shell.run(&format!("token get {id}")).fails(1, "(token_not_found)");
}

fn nodes(shell: &Shell) {
    let create = |name: &str, n: u64| {
        let key = wg_key(n);
        let args = [
            "node",
            "create",
            name,
            "--cvlan",
            "office",
            "--wg-public-key",
            &key,
            "--tag",
            "iot",
            "--tag",
            "red",
        ];
        let more =
            ["--endpoint", "192.0.2.1:51820", "--reason", "100 % für das Büro", "-o", "json"];
        shell.args(&[&args[..], &more].concat()).json()
    };
    let made = create("printer", 1);
    assert_eq!((&made["ipv4"], &made["tags"]), (&json!("10.20.0.2"), &json!(["iot", "red"])));
    assert_eq!(made["endpoints"], json!(["192.0.2.1:51820"]));
    create("web-1", 2);
    create("web-2", 3);

    let table = cells(&shell.run("node list").ok().out);
    assert_eq!(table[0], ["NAME", "CVLAN", "IPV4", "IPV6", "STATUS", "PRESENCE", "TAGS"]);
    assert_eq!(table[1][..3], ["printer", "office", "10.20.0.2"]);
    assert_eq!(table[1][4..], ["active", "not known", "iot,red"]);
    assert_eq!(table.len(), 4, "a line each");
    let list = shell.run("node list -o json").json();
    assert_eq!(
        (list["items"].as_array().unwrap().len(), &list["items"][1]["name"]),
        (3, &json!("web-1"))
    );
    assert_eq!(shell.run("node list --limit 2 --sort -name -o name").ok().out, "web-2\nweb-1\n");
    assert_eq!(
        shell.run("node list -q web --columns ipv4,name --no-headers").ok().out,
        "10.20.0.3  web-1\n10.20.0.4  web-2\n"
    );
    let yaml = shell.run("node get printer -o yaml").ok().out;
    assert!(
        yaml.contains("\nname: printer\n") && yaml.contains("\ntags:\n- iot\n- red\n"),
        "{yaml}"
    );
    assert!(shell.run("node list -o wide").ok().out.contains(&wg_key(1)));

    let disabled = shell.run("node disable web-1 -o json").json();
    assert_eq!(disabled["status"], "disabled");
    assert_eq!(shell.run("node list --status disabled -o name").ok().out, "web-1\n");
    let filtered = "node list not state disabled web --sort -name -o name";
    assert_eq!(shell.run(filtered).ok().out, "web-2\n");
    shell
        .run("node list off 30")
        .fails(2, "off: expected a unit after the number, for example: off 30 days");
    let revision = disabled["revision"].as_str().unwrap();
    shell.run(&format!("node enable web-1 --if-revision {revision}")).ok();
    shell
        .run(&format!("node rename web-1 web-9 --if-revision {revision}"))
        .fails(1, "(revision_mismatch)");
    assert_eq!(shell.run("node rename web-1 web-3 -o name").ok().out, "web-3\n");
    assert_eq!(shell.run("node list --cvlan workshop").ok().err, "no nodes\n");

    assert_eq!(
        shell.run("node tag printer floor-2 red- blue- -o json").json()["tags"],
        json!(["floor-2", "iot"])
    );
    std::thread::scope(|scope| {
        for tag in ["a", "b", "c", "d"] {
            let shell = &shell;
            scope.spawn(move || shell.run(&format!("node tag printer {tag}")).ok());
        }
    });
    shell.run("node tag printer e --if-revision 1").fails(1, "(revision_mismatch)");
    let tags = shell.run("node show printer -o json").json()["tags"].clone();
    assert_eq!(tags, json!(["a", "b", "c", "d", "floor-2", "iot"]));
    shell.run("node tag printer a- b- c- d-").ok();
    for change in [
        "tag printer Floor",
        "tag printer tag:iot-",
        "update printer --remove-tag tag:iot",
        "update printer --remove-tag iot,floor-2",
    ] {
        shell.run(&format!("node {change}")).fails(1, "(name_invalid)");
    }
    let reached = |at: &str| {
        shell.run(&format!("node endpoints printer {at} -o json")).json()["endpoints"].clone()
    };
    assert_eq!(
        reached("198.51.100.7:51820 192.0.2.1:51820"),
        json!(["198.51.100.7:51820", "192.0.2.1:51820"])
    );
    assert_eq!(shell.run("node endpoints printer").exit, 2, "clearing requires --none");
    assert!(reached("--none").as_array().is_none_or(Vec::is_empty), "it has none any more");
    several_nodes(shell);
}

/// A bulk change is atomic.
fn several_nodes(shell: &Shell) {
    let tagged = || shell.run("node list --tag lab -o name").ok().out;
    shell.run("node update web-2 none --add-tag lab").fails(1, "(node_not_found)");
    shell
        .run("node update web-2 web-3 --name web")
        .fails(2, "cannot be combined with tag changes or multiple nodes");
    shell.args(&["node", "update", "--where", "tag", "--add-tag", "lab"]).fails(2, "tag db");
    shell.args(&["node", "update", "--where", "tag none", "--add-tag", "lab"]).fails(2, "no node");
    assert_eq!(tagged(), "");
    let done = shell.run("node update web-2 web-3 --add-tag lab").ok();
    assert_eq!(done.err, "updated 2 nodes: web-2, web-3\n");
    assert_eq!(tagged(), "web-2\nweb-3\n");
    shell.args(&["node", "disable", "--where", "tag lab"]).ok();
    assert_eq!(shell.run("node list --status disabled -o name").ok().out, "web-2\nweb-3\n");
    shell.run("node enable web-2 web-3").ok();
    shell.args(&["node", "update", "--where", "tag lab", "--remove-tag", "lab"]).ok();
    assert_eq!(tagged(), "");
    shell.args(&["node", "delete", "--where", "web"]).fails(2, "--yes");
}

fn targets(shell: &Shell) {
    let output = shell.run("node get web").fails(1, "\"web\" matches 2 nodes: web-2 (");
    assert!(
        output.err.contains("web-3 (") && output.err.contains("(name_ambiguous)"),
        "{}",
        output.err
    );
    shell.run("node delete web --yes").fails(1, "(name_ambiguous)").fails(1, "use the full name");
    // A name prefix is enough to show a node, but not for a script that changes it.
    for line in
        ["node delete pri --yes", "node disable pri", "token create --cvlan off --expires 1h"]
    {
        shell.run(line).fails(1, "the full name or id is required");
    }
    assert_eq!(shell.run("node get pri -o name").ok().out, "printer\n", "a unique name prefix");
    let id = shell.run("node get printer -o json").json()["id"].as_str().unwrap().to_owned();
    assert_eq!(shell.run(&format!("node get {id} -o name")).ok().out, "printer\n");
    assert_eq!(shell.run("node get 10.20.0.2 -o name").ok().out, "printer\n");
    shell.args(&["node", "get", ".."]).fails(2, "is not a valid name");
    shell.args(&["node", "get", "a/../b"]).fails(1, "(node_not_found)");

    // If two CVLANs have the same name, the exact name is ambiguous and the id is required.
    let key = wg_key(4);
    let twin = shell
        .args(&[
            "node",
            "create",
            "printer",
            "--cvlan",
            "workshop",
            "--wg-public-key",
            &key,
            "-o",
            "json",
        ])
        .json();
    shell.run("node get printer").fails(1, "\"printer\" matches 2 nodes: printer (");
    shell.run(&format!("node delete {} --yes", twin["id"].as_str().unwrap())).ok();
    shell.run("node get printer").ok();

    shell.run("node delete web-2").fails(2, "--yes");
    let output = shell.run("node delete web-2 --yes").ok();
    assert_eq!((output.out.as_str(), output.err.as_str()), ("", "deleted node web-2\n"));
    shell.run("node get web-2").fails(1, "(node_not_found)");
}

fn users(shell: &Shell) {
    let output = shell.with_stdin(
        &["user", "create", "ada", "--role", "tenantadmin", "--password-stdin"],
        "ada's long password\n",
    );
    assert!(output.ok().out.contains("ada   tenantadmin"), "NAME  ROLE");
    assert_eq!(shell.run("user list -o name").ok().out, "ada\n");
    assert_eq!(shell.run("user list --global -o name").ok().out, "admin\n");
    let short = shell
        .with_stdin(&["user", "create", "bob", "--role", "member", "--password-stdin"], "short");
    short.fails(1, "(password_weak)");
    assert_eq!(shell.run("user get ad -o json").json()["role"], "tenantadmin");
    assert_eq!(shell.run("user role ada readonly -o json").json()["role"], "readonly");
    shell.run("user role ada superadmin").fails(1, "(role_place)");
    shell.run("user role admin auditor --global").fails(1, "(last_superadmin)");
    shell.run("user delete ada --yes").ok();
    assert_eq!(shell.run("user list").ok().err, "no users\n");
}

fn log_commands(shell: &Shell) {
    let made = shell.run("log checkpoint -o json").json();
    let (seq, digest) = (made["seq"].as_str().unwrap(), made["digest"].as_str().unwrap());
    // The leader also writes a checkpoint every minute.
    let checkpoints = cells(&shell.run("log checkpoints").ok().out);
    assert_eq!(checkpoints[..2], [["SEQ", "DIGEST"], [seq, digest]]);
    let report = shell.run("log verify -o json").json();
    assert_eq!((&report["ok"], &report["checkpointDigest"]), (&json!(true), &json!(digest)));
    let sheet = shell.run("log verify").ok();
    assert!(
        sheet
            .out
            .starts_with("result      ok: replaying all events reproduces the live state\nevents "),
        "{}",
        sheet.out
    );
    assert_eq!(sheet.err, "", "no spinner without a terminal");

    let status = shell.run("status -o json").json();
    assert_eq!(
        (&status["role"], &status["tenants"], &status["digest"]),
        (&json!("leader"), &json!("1"), &json!(digest))
    );
    let sheet = shell.run("status").ok().out;
    for fact in [
        "user        admin (superadmin)",
        "tenant      acme",
        "nodes       0 of 2 online",
        "users       1",
    ] {
        assert!(sheet.lines().any(|l| l == fact), "{fact} is not in {sheet}");
    }
}

fn teardown(shell: &Shell) {
    shell.run("cvlan delete office --yes").fails(1, "(cvlan_not_empty)");
    for node in ["printer", "web-3"] {
        shell.run(&format!("node delete {node} --yes")).ok();
    }
    shell.run("tenant delete acme --yes").fails(1, "(tenant_not_empty)");
    for line in [
        "cvlan delete office --yes",
        "cvlan delete workshop --yes",
        "tenant delete acme --yes",
        "context tenant",
    ] {
        shell.run(line).ok();
    }
    assert_eq!(shell.run("tenant list").ok().err, "no tenants\n");
    assert_eq!(shell.run("tenant list -o json").json(), json!({"items": []}));
}

#[test]
fn list_longer_than_a_page_is_complete_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    // A page has 100 items by default. Two threads create 110.
    std::thread::scope(|scope| {
        for half in 0..2 {
            let shell = &shell;
            scope.spawn(move || {
                for n in 0..55 {
                    shell.run(&format!("-t acme cvlan create net-{half}-{n}")).ok();
                }
            });
        }
    });
    assert_eq!(shell.run("-t acme cvlan list -o name").ok().out.lines().count(), 110);
    let last: Vec<_> = shell.run("events -o json").json()["items"].as_array().unwrap().clone();
    assert_eq!(last.len(), 100, "the last 100 events");
    // The leader's periodic checkpoints are events too, so their number varies.
    let all = shell.run("events --from 1 -o json").json();
    let all = all["items"].as_array().unwrap();
    let seqs = all.iter().map(|event| event["seq"].as_str().unwrap().parse::<usize>().unwrap());
    assert!(seqs.eq(1..=all.len()), "a gap");
    assert_eq!(all.iter().filter(|event| event.get("cvlan").is_some()).count(), 110);
}

#[tokio::test]
async fn a_machine_that_was_refused_is_listed_with_the_reason() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    for line in ["tenant create acme", "cvlan create office"] {
        shell.run(line).ok();
    }
    assert_eq!(shell.run("node refusals").ok().err, "no refusals\n");
    let token = shell.run("token create --expires 1h -o name").ok().out;
    controller.refuse_machine("lost", token.trim()).await;
    let table = cells(&shell.run("node refusals").ok().out);
    assert_eq!(table[0], ["TIME", "HOSTNAME", "SOURCE", "WHY"]);
    assert_eq!(table[1][1..3], ["lost", "127.0.0.1"]);
    let columns = shell.run("node refusals --columns code,hostname --no-headers").ok().out;
    assert_eq!(columns, "csr_invalid  lost\n");
    shell.run("node refusals --columns ipv4").fails(2, "unknown column");
}

#[test]
fn every_shell_has_a_completion_script() {
    let shell = Shell::new();
    for name in ["bash", "zsh", "fish"] {
        let script = shell.run(&format!("completions {name}")).ok().out;
        assert!(script.contains("COMPLETE") && script.contains("cvlanctl"), "{name}: {script}");
    }
    let help = shell.run("--help").ok().out;
    assert!(
        help.contains("cvlanctl token create --cvlan office --expires 24h"),
        "help teaches with examples: {help}"
    );
}
