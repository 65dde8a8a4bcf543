//! Locked machines, and routes through users' machines, with simulated agents.

use crate::common::Controller;
use crate::ssh_state::{office, printed, until_printed};
use cvlan_core::fault::{ROUTE_REFUSED, new_fault};
use cvlan_core::sync::agent_feature::SSH;
use cvlan_proto::v1::{self, LockReport, sync_frame::Frame};
use cvlan_testkit::Sync;

async fn report(agent: &mut Sync, lock: Option<LockReport>, faults: Vec<v1::Fault>) {
    let health = Some(v1::Health { lock, faults, ..Default::default() });
    agent.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
}

fn locked() -> LockReport {
    LockReport { locked: true, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_name_the_lock_in_soak() {
    let controller = Controller::start();
    let (shell, [web, db]) = office(&controller).await;
    shell.run("route add 192.168.7.0/24 --via db").ok();
    shell.run("route add 192.168.8.0/24 --via web").ok();
    let mut agent = db.connect(&controller.member).await;
    let ids = || vec![web.id.text()];
    for (lock, expected) in [
        (locked(), "whether it admits web"),
        (LockReport { refused: ids(), ..locked() }, "does not admit web"),
        (LockReport { admitted_count: 65, refused_count: 65, ..locked() }, "whether it admits web"),
        (LockReport { refused_count: 65, ..locked() }, "does not admit web"),
        (
            LockReport { admitted: vec!["no id".into()], refused_count: 65, ..locked() },
            "whether it",
        ),
    ] {
        report(&mut agent, Some(lock), Vec::new()).await;
        for ends in ["web db", "db web", "web 192.168.7.1", "db 192.168.8.1"] {
            until_printed(&shell, &format!("why {ends} -o json"), expected);
        }
    }

    report(&mut agent, Some(LockReport { admitted: ids(), ..locked() }), Vec::new()).await;
    until_printed(&shell, "why db 192.168.8.1 -o json", "the addresses behind web");
    assert!(!printed(&shell, "why web db").contains("is locked"));
    for ends in ["web db", "db web", "web 192.168.7.0/24"] {
        until_printed(&shell, &format!("policy explain {ends}"), "db is locked");
    }
    assert_eq!(shell.run("node list state locked not trouble -o name").ok().out, "db\n");

    report(&mut agent, Some(LockReport::default()), Vec::new()).await;
    until_printed(&shell, "node list not state locked -o name", "db\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_or_address_names_the_locked_machines() {
    let controller = Controller::start();
    let (shell, [_, db]) = office(&controller).await;
    shell.run("cvlan update office --ipv4 10.70.0.0/24 --ipv6 none --yes").ok();
    let mut agent = db.connect(&controller.member).await;
    report(&mut agent, Some(locked()), Vec::new()).await;
    until_printed(&shell, "node list state locked -o name", "db\n");

    let refusal = "list web, they refuse it until you enter its new key or address: db";
    for (command, expected) in [
        (
            "cvlan update office --ipv4 10.71.0.0/24 --dry-run",
            Some("add 10.71.0.3 to the line `self`"),
        ),
        ("cvlan update office --ipv4 10.70.0.0/23", Some("sends all of 10.70.0.0/23")),
        ("cvlan update office --ipv6 auto", Some("refuses the new IPv6 addresses")),
        ("node update db --address 10.70.0.9 --dry-run", Some("db is locked")),
        ("node update web --address 10.70.0.9", Some(refusal)),
        ("node update web --address 10.70.0.9", None),
        ("node update web --description text", None),
        ("token create --node web --expires 1h", Some(refusal)),
        ("token create --node new --expires 1h", None),
    ] {
        let output = shell.run(command).ok();
        let text = output.out + &output.err;
        assert_eq!(text.contains(" lock"), expected.is_some(), "{command}: {text}");
        assert!(text.contains(expected.unwrap_or_default()), "{command}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_outlasts_an_absent_report_and_many_faults_but_no_downgrade() {
    let controller = Controller::start();
    let (shell, [_, db]) = office(&controller).await;
    let mut agent = db.connect(&controller.member).await;
    report(&mut agent, Some(locked()), Vec::new()).await;
    until_printed(&shell, "node list state locked -o name", "db\n");
    drop(agent);

    let mut agent = db.connect(&controller.member).await;
    report(&mut agent, None, (0..8).map(|n| new_fault(&format!("fault_{n}"), "")).collect()).await;
    until_printed(&shell, "node get db -o json", "fault_7");
    let node = shell.run("node get db -o json").json();
    assert_eq!(node["locked"], true);
    assert_eq!(node["faults"].as_array().unwrap().len(), 8);
    drop(agent);

    let mut older = db.machine.sync(&controller.member, &db.certificate).await.unwrap();
    older.hello_with_features("", &[SSH]).await;
    until_printed(&shell, "node list not state locked -o name", "db\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_through_a_users_machine_names_the_owners_command() {
    let controller = Controller::start();
    let (shell, [web, _]) = office(&controller).await;
    let create = ["user", "create", "ann", "--role", "basic", "--password-stdin"];
    shell.run("context tenant acme").ok();
    shell.with_stdin(&create, "correct horse battery").ok();
    shell.run("node update web --owner ann").ok();
    let offers = serde_json::json!({"prefixes": ["0.0.0.0/0", "192.168.2.0/23"]});
    let sent = web.post_json(&controller.member, "/client/offers", &offers).await;
    assert_eq!(sent.0, 200);
    let id = shell.run("node list web --columns id --no-headers").ok().out;
    let check = |command: &str, added: Option<&str>| {
        let text = shell.run(&command.replace("web", id.trim())).ok().err;
        let offers = text.split("--offer-routes ").nth(1).and_then(|it| it.split('`').next());
        let expected = added.map(|it| format!("0.0.0.0/0,192.168.2.0/23,{it}"));
        assert_eq!(offers, expected.as_deref(), "{text}");
    };
    check("route add 192.168.7.0/24 --via db", None);
    check("route add 192.168.8.0/24 --via web --as 192.168.88.0/24", Some("192.168.8.0/24"));
    check("route update 192.168.7.0/24 --new-via web", Some("192.168.7.0/24,192.168.8.0/24"));

    let mut agent = web.connect(&controller.member).await;
    let networks = vec!["192.168.7.0/24".to_owned()];
    let refusal = v1::Fault { networks, ..new_fault(ROUTE_REFUSED, "not agreed") };
    report(&mut agent, None, vec![refusal]).await;
    until_printed(&shell, "route get 192.168.7.0/24 -o json", "not agreed");
    check("route add 192.168.9.0/24 --via web", Some("192.168.8.0/24,192.168.9.0/24"));
    check("route add 192.168.3.0/24 --via web", None);
}
