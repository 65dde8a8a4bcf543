//! The verdict of `cvlanctl status`, with real controllers and simulated agents.

use crate::common::{Controller, Shell};
use crate::ssh_state::office;
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::{FlowReporter, Member, request_as, until_blocking, wg_key};
use serde_json::json;

const PASSWORD: &str = "correct horse battery staple";

/// The lines above the details.
fn first_lines(shell: &Shell, command: &str) -> String {
    let out = shell.run(command).ok().out;
    out.split_once("\n\n").unwrap().0.to_owned()
}

#[track_caller]
fn until_all_right(shell: &Shell) {
    until_blocking("all right", || {
        let text = first_lines(shell, "status");
        if text == "status      all right" { Ok(()) } else { Err(text) }
    });
}

/// Waits for a warning, and runs its next command, if it has one.
#[track_caller]
fn until_warned(shell: &Shell, warning: &str, next: Option<&str>) {
    let command = next.map_or(String::new(), |it| format!("  next      cvlanctl {it}"));
    until_blocking(warning, || {
        let text = first_lines(shell, "status");
        let mut rest =
            text.lines().skip_while(|it| !(it.starts_with("WARNING") && it.contains(warning)));
        let is_shown =
            rest.next().is_some() && rest.next().unwrap_or_default().starts_with(&command);
        if is_shown && text.contains("attention") { Ok(()) } else { Err(text) }
    });
    if let Some(next) = next {
        shell.run(next).ok();
    }
}

fn back_up(shell: &Shell) {
    shell.run(&format!("cluster backup --to {}", shell.dir.path().join("backup").display())).ok();
}

fn log_in(controller: &Controller, admin: &Shell, tenant: &str, role: &str) -> Shell {
    let create = ["-t", tenant, "user", "create", role, "--role", role, "--password-stdin"];
    admin.with_stdin(&create, PASSWORD).ok();
    let shell = Shell::new();
    let Controller { url, pin, .. } = controller;
    let login = ["login", url, "--ca-pin", pin, "-t", tenant, "--name", role, "--password-stdin"];
    shell.with_stdin(&login, PASSWORD).ok();
    shell
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_of_machines_and_the_backup_come_first() {
    let controller = Controller::start();
    let (shell, [web, db]) = office(&controller).await;
    until_warned(&shell, "no controller reports a recent backup", None);
    back_up(&shell);
    until_all_right(&shell);
    assert_eq!(shell.run("status -o json").json()["report"]["verdict"], "ok");

    let mut agent = db.connect(&controller.member).await;
    let faults = vec![cvlan_core::fault::new_fault("tunnel_down", "cvland does not run")];
    let health = Some(v1::Health { faults, ..Default::default() });
    agent.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
    until_warned(&shell, "node db is connected, but no packets pass", Some("node get db"));

    let offer = json!({"prefixes": ["192.168.1.0/24"]}).to_string();
    let identity = (web.certificate.as_str(), &web.machine.key);
    let offered = request_as(&controller.member, identity, "POST /client/offers HTTP/1.1", &offer);
    assert_eq!(offered.await.0, 200);
    until_warned(&shell, "waiting for approval: 192.168.1.0/24 via web", Some("route list"));
    shell.run("route approve 192.168.1.0/24 --via web").ok();
    until_warned(&shell, "node web is offline, which cuts off a subnet", Some("node get web"));
    until_warned(&shell, "no route works to 192.168.1.0/24", Some("route list -o wide"));

    shell.run("cvlan update office --approval all").ok();
    let token = shell.run("token create --expires 1h --max-uses 2 -o name").ok().out;
    FlowReporter::enrol(&controller.member, token.trim(), "new-1").await;
    FlowReporter::enrol(&controller.member, token.trim(), "new-2").await;
    let list = "node list --status pending_approval";
    until_warned(&shell, "nodes new-1, new-2 are waiting for approval", Some(list));
    shell.run("node approve new-1").ok();
    until_warned(&shell, "node new-2 is waiting for approval", Some("node approve new-2"));
    assert!(!first_lines(&shell, "status").contains("approval"));
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_of_settings_come_first() {
    let controller = Controller::start();
    let (shell, _) = office(&controller).await;

    shell.run("api-key create ci --role member --expires 2d").ok();
    until_warned(&shell, "replace or delete them: ci", Some("api-key list"));
    shell.run("api-key create all --role tenantadmin").ok();
    until_warned(&shell, "API key all has no scopes", None);

    let policy = "rules: [{name: all, allow: all, from: any, to: any}]\n\
                  tests: [{from: tag:guest, to: node:db, port: 22, expect: deny}]";
    shell.with_stdin(&["policy", "apply", "-f", "-", "--yes"], policy).ok();
    let token = shell.run("token create --expires 1h --tag guest -o name").ok().out;
    FlowReporter::enrol(&controller.member, token.trim(), "guest").await;
    until_warned(&shell, "1 failing policy test", None);

    shell.run("cvlan create tiny --ipv4 10.9.0.0/29").ok();
    for n in 0..4 {
        let name = format!("printer-{n}");
        shell
            .args(&["node", "create", &name, "--cvlan", "tiny", "--wg-public-key", &wg_key()])
            .ok();
    }
    until_warned(&shell, "CVLAN tiny uses 4 of the", None);

    shell.run("node update web --description later --confirm-within 1h").ok();
    until_warned(&shell, "1 change will be rolled back unless confirmed", Some("change list"));
}

#[test]
fn a_caller_sees_only_the_problems_of_its_role_and_tenant() {
    let controller = Controller::start();
    let admin = Shell::admin(&controller);
    for tenant in ["acme", "other"] {
        admin.run(&format!("tenant create {tenant}")).ok();
        admin
            .run(&format!("-t {tenant} api-key create {tenant}-ci --role member --expires 2d"))
            .ok();
    }
    let all = first_lines(&admin, "status");
    for part in ["recent backup", "tenant acme: API keys", "cvlanctl -t other api-key list"] {
        assert!(all.contains(part), "{all}");
    }
    let selected = first_lines(&admin, "-t acme status");
    assert!(selected.contains("acme-ci") && !selected.contains("other"), "{selected}");
    let unknown = first_lines(&admin, "-t missing status");
    assert!(unknown.starts_with("status      unknown: "), "{unknown}");

    let own = first_lines(&log_in(&controller, &admin, "acme", "tenantadmin"), "status");
    assert!(own.contains("1 problem needs attention") && own.contains("acme-ci"), "{own}");
    let limited = first_lines(&log_in(&controller, &admin, "acme", "readonly"), "status");
    assert!(limited.contains("all right as far as your role can see"), "{limited}");
}

#[test]
fn a_silent_controller_and_a_lost_quorum_are_named_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    let tenant = log_in(&controller, &shell, "acme", "readonly");
    let [mut m2, mut m3] = ["m2", "m3"].map(|name| {
        let token = shell.run(&format!("cluster add {name} -o name")).ok().out;
        Member::on_free_ports(&shell.dir.path().join(name), Some(token.trim()), &[]).unwrap()
    });
    until_blocking("three voters", || {
        let out = shell.run("status").ok().out;
        if out.contains("3 of 3 members are voters") { Ok(()) } else { Err(out) }
    });
    back_up(&shell);
    until_all_right(&shell);

    m3.kill();
    until_warned(&shell, "controller m3 has been silent for", Some("cluster status"));
    assert!(!first_lines(&tenant, "status").contains("m3"));
    m2.kill();
    until_warned(&shell, "changes fail, and this report may be outdated", None);
    until_warned(&tenant, "the controller is not ready", None);
}
