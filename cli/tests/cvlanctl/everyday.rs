//! An administrator's routine: bulk approval, the warnings of a change, and queries about users and DNS records.

use crate::common::{Controller, Shell};
use cvlan_testkit::Machine;

/// A CVLAN with this approval mode and these machines, and the user ann.
fn office(controller: &Controller, approval: &str, machines: &[&str]) -> Shell {
    let shell = Shell::admin(controller);
    for line in ["tenant add acme", "context tenant acme", "cvlan add office --ipv4 10.20.0.0/24"] {
        shell.run(line).ok();
    }
    shell.run(&format!("cvlan update office --approval {approval}")).ok();
    let create = ["user", "add", "ann", "--role", "basic", "--password-stdin"];
    shell.with_stdin(&create, "correct horse battery").ok();

    let token = shell.run("token add --expires 1h --max-uses 9 -o name").ok().out;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for name in machines {
        runtime.block_on(Machine::new(name).register(&controller.member, token.trim()));
    }
    shell
}

#[track_caller]
fn warnings(shell: &Shell, line: &str) -> Vec<String> {
    let messages = shell.run(line).ok().err;
    messages.lines().filter_map(|it| it.strip_prefix("warning: ")).map(str::to_owned).collect()
}

#[test]
fn a_bulk_approval_is_atomic_and_skips_a_disabled_node() {
    let controller = Controller::start();
    let shell = office(&controller, "all", &["a", "b", "c", "kiosk", "stolen"]);
    let waiting = || shell.run("node list --status pending_approval -o name").ok().out;
    shell.run("node disable stolen").ok();

    shell.run("node approve a typo").fails(1, "typo");
    shell.run("node approve --all").fails(2, "--yes");
    shell.run("node approve a b --confirm-within 5m").fails(1, "approval");
    assert_eq!(shell.run("node approve").exit, 2);
    assert_eq!(waiting(), "a\nb\nc\nkiosk\n");

    assert_eq!(shell.run("node approve a b").ok().err, "approved 2 nodes: a, b\n");
    assert_eq!(shell.run("node approve --where kiosk --yes").ok().err, "approved 1 node: kiosk\n");
    assert_eq!(shell.run("node approve --all --yes").ok().err, "approved 1 node: c\n");
    assert_eq!(shell.run("node approve --all").ok().err, "no selected node awaits approval\n");
    shell.run("node enable stolen").ok();
    assert_eq!(waiting(), "stolen\n");
}

#[test]
fn a_change_has_only_the_warnings_that_it_causes() {
    let controller = Controller::start();
    let shell = office(&controller, "off", &["web", "db"]);
    let old =
        "rule old has no effect yet: from: tag:x matches no machine; to: tag:y matches no machine";
    assert_eq!(warnings(&shell, "policy allow tag:x tag:y 22 --name old"), [old]);
    assert_eq!(warnings(&shell, "policy allow tag:x tag:y 23 --name old --replace"), [old]);

    let tagged = shell.run("node tag web guest -o json").json();
    for line in
        ["policy deny tag:guest db all --name closed", "policy subnet add lan 192.168.1.0/24"]
    {
        assert_eq!(warnings(&shell, line), [""; 0], "{line}");
    }
    shell.run("policy subnet add lan 192.168.2.0/24").fails(2, "already exists");
    assert_eq!(shell.run("policy subnet show lan -o json").json()["prefixes"][0], "192.168.1.0/24");

    // The revert touches no rule, but leaves a deny without a machine.
    let closed = "rule closed has no effect yet: from: tag:guest matches no machine";
    let revert = format!("revert {} --yes", tagged["revision"].as_str().unwrap());
    assert_eq!(warnings(&shell, &revert), [closed]);
    assert_eq!(warnings(&shell, "policy check"), [closed, old]);
    assert_eq!(warnings(&shell, "policy allow any 192.168.9.0/24 22").len(), 1);
    assert_eq!(warnings(&shell, "policy remove closed --yes"), [""; 0]);
}

#[test]
fn the_suggested_rule_opens_a_blocked_dns_server() {
    let controller = Controller::start();
    let shell = office(&controller, "off", &["nas", "web"]);
    shell.run("route create 192.168.1.0/24 --via nas").ok();
    shell.run("policy delete within-cvlan --yes").ok();
    assert_eq!(warnings(&shell, "domain add . --servers 203.0.113.53"), [""; 0]);

    for server in ["192.168.1.77", "10.20.0.2"] {
        let update = format!("domain update . --servers {server}");
        let warning = warnings(&shell, &update).concat();
        assert!(warning.contains(&format!("block DNS to {server} for web;")), "{warning}");
        assert!(shell.run("domain list").ok().out.contains(&warning));

        shell.run(warning.split_once("`cvlanctl").unwrap().1.trim_end_matches('`')).ok();
        assert_eq!(warnings(&shell, &update), [""; 0]);
    }

    shell.run("policy deny web any udp --name quiet").ok();
    assert!(shell.run("domain show .").ok().out.contains("add an exception to deny rule quiet"));
}

#[test]
fn queries_accept_users_and_dns_records() {
    let controller = Controller::start();
    let shell = office(&controller, "off", &["ann-laptop", "phone", "web", "wiki-old"]);
    shell.run("why user:ann web").fails(1, "user ann owns no node");
    for line in [
        "policy deny phone web all",
        "node update ann-laptop --owner ann",
        "node update phone --owner ann",
        "name add wiki --to web",
        "name add *.apps --to web,wiki-old",
    ] {
        shell.run(line).ok();
    }

    for (ends, verdicts) in [
        ("phone wiki", "deny"),
        ("phone wiki-", "allow"),
        ("phone wiki.office.internal", "deny"),
        ("phone crm.apps.office.internal", "deny allow"),
        ("ann wiki", "allow deny"),
        ("user:ann phone", "allow"),
    ] {
        let found = shell.run(&format!("policy explain {ends} -o name")).ok().out;
        assert_eq!(found.trim().replace('\n', " "), verdicts, "{ends}");
    }
    assert_eq!(shell.run("why ann wiki -o json").json()["items"][1]["from"]["name"], "phone");
    assert_eq!(shell.run("why phone web -o json").json()["from"]["name"], "phone");
    assert_eq!(shell.run("policy who wiki -o name").ok().out, "ann-laptop\nwiki-old\n");
    assert!(shell.run("policy who ann --outbound").ok().out.contains("from phone:\n"));

    shell.run("node remove web --yes").ok();
    shell.run("why phone wiki").fails(1, "has no targets");
    shell.run("why phone nothing").fails(1, "(node_not_found)").fails(1, "`name list`");
}

#[test]
fn who_answers_by_user_before_the_first_machine() {
    let controller = Controller::start();
    let shell = office(&controller, "off", &["db", "ci", "laptop"]);
    shell.run("policy deny any any udp").ok();
    let outbound = shell.run("policy who ann tcp/22 --outbound -o name").ok();
    assert_eq!(outbound.out, "ci\ndb\nlaptop\n");
    assert!(outbound.err.contains("ann has no machine yet"), "{}", outbound.err);

    let users = |port: &str| shell.run(&format!("policy who db {port} --by user -o json")).json();
    let ann = |port: &str| {
        let found = users(port);
        let all = found["users"]["items"].as_array().unwrap();
        all.iter().find(|it| it["name"] == "ann").map(|it| it["machines"].to_string())
    };
    assert_eq!(ann("tcp/22").as_deref(), Some("[]"));
    assert_eq!(ann("udp/53"), None);

    shell.run("node update laptop --owner ann").ok();
    assert_eq!(ann("tcp/22").as_deref(), Some(r#"["laptop"]"#));
    assert_eq!(users("tcp/22")["items"].as_array().unwrap().len(), 1, "only ci has no owner");
    assert!(shell.run("policy who db").ok().out.contains("OWNER"));

    shell.run("user disable ann --yes").ok();
    assert_eq!(ann("tcp/22"), None);
}

#[test]
fn the_list_of_users_shows_their_groups() {
    let controller = Controller::start();
    let shell = office(&controller, "off", &[]);
    shell.run("group create ops --user ann").ok();
    assert_eq!(shell.run("user list --details --columns groups --no-headers").ok().out, "ops\n");
}
