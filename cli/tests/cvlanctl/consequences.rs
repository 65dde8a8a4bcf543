//! What commands show before a deletion or a bulk change, and the access that they revoke.

use crate::common::{Controller, Shell, wg_key};
use crate::session::Terminal;
use cvlan_testkit::Machine;
use std::io::Write;

const PASSWORD: &str = "correct horse battery";

fn office(controller: &Controller, devices: &[&str]) -> Shell {
    let shell = Shell::admin(controller);
    for line in ["tenant create acme", "context tenant acme", "cvlan create office"] {
        shell.run(line).ok();
    }
    for (n, name) in (1..).zip(devices) {
        shell.args(&["node", "create", name, "--wg-public-key", &wg_key(n)]).ok();
    }
    shell
}

fn enrol(controller: &Controller, name: &str, token: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Machine::new(name).register(&controller.member, token.trim()));
}

/// Runs a command on a terminal and answers its questions. Returns the exit status, and the output
/// up to the last question.
fn run_interactive(shell: &Shell, line: &str, answers: &[&str]) -> (Option<i32>, String) {
    let mut terminal = Terminal::start(shell, &line.split(' ').collect::<Vec<_>>());
    let mut shown = String::new();
    for typed_answer in answers {
        shown += &terminal.read_until("[y/N] ");
        writeln!(terminal.master, "{typed_answer}").unwrap();
    }
    (terminal.exit(), shown)
}

#[test]
fn a_bulk_change_lists_its_nodes_and_asks_only_on_a_terminal() {
    let controller = Controller::start();
    let shell = office(&controller, &["db", "web-1", "web-2"]);
    let before = shell.run("node list -o json").json();
    for verb in ["update --add-tag lab", "disable", "enable", "delete"] {
        let (exit, shown) = run_interactive(&shell, &format!("node {verb} --where web"), &["n"]);
        assert!(shown.contains("web-1.office") && shown.contains("web-2.office"), "{shown}");
        assert_eq!((exit, shown.contains("db")), (Some(1), false), "{verb}: {shown}");
    }
    assert_eq!(shell.run("node list -o json").json(), before);
    assert_eq!(run_interactive(&shell, "node update --where web --add-tag a", &["y"]).0, Some(0));
    assert_eq!(
        run_interactive(&shell, "node update --where web --add-tag b --yes", &[]).0,
        Some(0)
    );
    shell.run("node update --where web --add-tag c").ok();
    assert_eq!(shell.run("node list tag a tag b tag c -o name").ok().out, "web-1\nweb-2\n");
}

#[test]
fn rules_are_named_before_a_deletion_and_show_the_last_name_after_it() {
    let controller = Controller::start();
    let shell = office(&controller, &["old-db", "web", "cache"]);
    shell.run("group create front --node web").ok();
    shell.run("policy deny any node:old-db all --except group:front --name db-closed").ok();
    shell.run("policy deny cvlan:office node:cache all --name cache-closed").ok();
    shell.run("node rename old-db db").ok();
    shell
        .run("group delete front --yes")
        .fails(1, "group front is used in the access rules: rule db-closed (group_in_use)");

    let output = shell.run("node delete db --yes").ok().err;
    assert!(output.contains("rule db-closed (deny) refers to node:db"), "{output}");
    shell.args(&["node", "create", "db", "--wg-public-key", &wg_key(9)]).ok();
    let output = shell.run("node delete web cache --yes").ok().err;
    for words in ["rule cache-closed (deny) refers to node:cache", "group front loses web"] {
        assert!(output.contains(words), "{output}");
    }
    let output = shell.run("cvlan delete office --with-nodes --yes").ok().err;
    assert!(output.contains("rule cache-closed (deny) refers to cvlan:office"), "{output}");

    let rules = shell.run("policy show").ok().out;
    for words in ["node:db (deleted)", "node:cache (deleted)", "cvlan:office (deleted)"] {
        assert!(rules.contains(words), "{rules}");
    }
    let file = shell.run("policy show -o yaml").ok().out;
    shell.with_stdin(&["policy", "apply", "-f", "-"], &file).ok();
    assert_eq!(shell.run("policy show").ok().out, rules);
}

#[test]
fn every_lockout_command_names_the_active_token() {
    let controller = Controller::start();
    let shell = office(&controller, &[]);
    let made = shell.run("token create --expires 1h --max-uses 5 -o json").json();
    enrol(&controller, "laptop", made["secret"].as_str().unwrap());
    let revoke = format!("token delete {} --yes", made["token"]["id"].as_str().unwrap());
    for line in [
        "node disable laptop",
        "node disable --where laptop",
        "node update laptop --status disabled",
        "node update laptop --status disabled --add-tag stolen",
        "node delete laptop --yes",
    ] {
        let output = shell.run(line).ok().err;
        assert!(
            output.contains("laptop can enrol again") && output.contains(&revoke),
            "{line}: {output}"
        );
    }
}

#[test]
fn resources_created_by_a_key_are_listed_and_revoked_on_request_in_soak() {
    let controller = Controller::start();
    let shell = office(&controller, &["unrelated"]);
    let names = |list: &str| shell.run(&format!("{list} -o name")).ok().out;
    // ci ─► heir ─► key ─► token ─► machine
    let chain = |n: u8| {
        let key = shell.run("api-key create ci --role tenantadmin -o name").ok().out;
        let user = format!("heir{n}");
        let mut create =
            shell.command(&["user", "create", &user, "--role", "tenantadmin", "--password-stdin"]);
        let create = create.env("CVLAN_API_KEY", &key).stdin(std::process::Stdio::piped());
        let mut child = create.spawn().unwrap();
        child.stdin.take().unwrap().write_all(PASSWORD.as_bytes()).unwrap();
        assert!(child.wait_with_output().unwrap().status.success());
        let heir = Shell::new();
        let login = ["login", &controller.url, "--ca-pin", &controller.pin, "-t", "acme"];
        heir.with_stdin(&[&login[..], &["--name", &user, "--password-stdin"]].concat(), PASSWORD)
            .ok();
        let next = heir.run(&format!("api-key create next{n} --role member -o name")).ok().out;
        let token = heir.with_key(&next, "token create --expires 1h --max-uses 2 -o name").ok().out;
        enrol(&controller, &format!("m{n}"), &token);
        key
    };
    let left = || ["user list", "api-key list", "node list --status active"].map(names).concat();

    chain(1);
    let before = left();
    for (line, first) in [
        ("api-key delete ci --cascade", "delete 1 token, delete 1 user"),
        ("user role heir1 readonly --cascade", "delete 1 API key, delete 1 token"),
    ] {
        let (exit, shown) = run_interactive(&shell, line, &["n"]);
        let question = format!("{first}, disable 1 node? [y/N]");
        assert!(shown.contains("node m1 in office") && shown.contains(&question), "{shown}");
        assert_eq!((exit, left()), (Some(1), before.clone()), "{line}");
    }
    assert_eq!(shell.run("user get heir1 -o json").json()["role"], "tenantadmin");
    let (exit, shown) = run_interactive(&shell, "api-key delete ci", &["y", "y", "n"]);
    for words in ["user heir1", "API key next1", "1 more machine", "node m1 in office"] {
        assert!(shown.contains(words), "{shown}");
    }
    assert_eq!((exit, left().as_str()), (Some(0), "m1\nunrelated\n"));

    // The key deletes itself.
    shell.with_key(&chain(2), "api-key delete ci --yes --cascade").ok();
    assert_eq!((left().as_str(), names("token list").as_str()), ("m1\nunrelated\n", ""));

    // --with-tokens never deletes a user.
    chain(3);
    let output = shell.run("api-key delete ci --yes --with-tokens").ok().err;
    assert!(output.contains("cvlanctl -t acme user delete heir3 --yes"), "{output}");
    assert_eq!(left(), "heir3\nnext3\nm1\nm3\nunrelated\n");

    // One confirmation covers the whole cascade.
    assert_eq!(run_interactive(&shell, "user role heir3 readonly --cascade", &["y"]).0, Some(0));
    assert_eq!(left(), "heir3\nm1\nunrelated\n");

    let key = shell.run("api-key create ci --role member -o name").ok().out;
    shell.with_key(&key, "node config unrelated --new-key").ok();
    let output = shell.run("api-key delete ci --yes --cascade").ok().err;
    assert!(output.contains("the key of device unrelated in office was replaced"), "{output}");
    assert_eq!(left(), "heir3\nm1\n");
}

#[test]
fn a_refused_cvlan_delete_keeps_the_nodes() {
    let controller = Controller::start();
    let shell = office(&controller, &["web"]);
    shell.run("name add wiki.corp.example --to web").ok();
    let created = shell.run("api-key create ci --role member").ok().out;
    let key = created.lines().next().unwrap().strip_prefix("export CVLAN_API_KEY=").unwrap();
    let output = shell.with_key(key, "cvlan delete office --with-nodes --yes");
    assert!(output.exit == 1 && output.err.contains("(forbidden)"), "{output:?}");
    shell.run("node get web").ok();
}
