//! Machines that are rebuilt, renumbered or ephemeral.

use crate::namespaces::{Netns, tool, wait_for};
use crate::{Controller, Machine, filter, net, wire};
use cvlan_testkit::until_blocking;

const LEAVE_ON_EXIT: [(&str, &str); 1] = [("CVLAN_LEAVE_ON_EXIT", "1")];

fn hosts<const N: usize>(net: &Netns, names: [&str; N]) -> [Netns; N] {
    let mut host = 50;
    names.map(|name| {
        let netns = Netns::new(name).unwrap();
        host += 1;
        wire(net, &netns, &format!("192.0.2.{host}/24"));
        netns
    })
}

fn token(controller: &Controller<'_>, options: &str) -> String {
    controller.ctl(&format!("-t acme token create --expires 1h -o name {options}"))
}

/// The node's id; empty if there is no such node.
fn node_id(controller: &Controller<'_>, name: &str) -> String {
    let list = controller.ctl("-t acme node list --columns name,id --no-headers");
    let id = list.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    id.unwrap_or_default().trim().to_owned()
}

fn wait_until_online(controller: &Controller<'_>, count: usize) {
    until_blocking(&format!("{count} nodes are online"), || {
        let names = controller.ctl("-t acme node list state online -o name");
        if names.lines().count() == count { Ok(()) } else { Err(names) }
    });
}

/// Waits until `cvlan-ctrl` exits, and returns its exit code.
fn exit_code(machine: &mut Machine<'_>) -> Option<i32> {
    let mut ctrl = machine.daemons.pop().unwrap();
    until_blocking("cvlan-ctrl exits", || ctrl.0.try_wait().unwrap().ok_or_else(String::new)).code()
}

fn stop(machine: &mut Machine<'_>) {
    assert!(tool("kill", &["-TERM", &machine.daemons[1].0.id().to_string()]));
    assert_eq!(exit_code(machine), Some(0));
}

#[test]
fn a_rebuilt_server_keeps_its_name_and_address_and_is_then_renumbered_in_soak() {
    let Some(net) = net() else { return };
    let [db, old, new] = hosts(&net, ["db", "old", "new"]);
    db.etc("hosts", "127.0.0.1 localhost\n");
    let dir = tempfile::tempdir().unwrap();
    let (controller, shared) = Controller::new(&net, dir.path(), 8444);
    let _db = Machine::start(&db, "db", &shared);
    let first = token(&controller, "--node web --address 10.20.0.80");
    let mut old_web = Machine::start(&old, "first", &first);
    db.wait_until_reachable("10.20.0.80");
    let (id, db_address) = (node_id(&controller, "web"), controller.address("db"));

    // The old machine misses its replacement, so it keeps its tunnel and its key.
    old_web.daemons.pop();
    let _web = Machine::start(&new, "second", &token(&controller, "--node web"));
    new.wait_until_reachable(&db_address);
    db.wait_until_reachable("web.office.internal");
    assert_eq!((node_id(&controller, "web"), controller.address("web")), (id, "10.20.0.80".into()));
    assert!(!old.pings(&db_address), "the peer accepts the old key");
    old_web.start_ctrl("first", &first, &[]);
    assert_eq!(exit_code(&mut old_web), Some(4));
    let status = old_web.cli(&["status"]);
    assert!(status.contains("another machine has replaced this one"), "{status}");

    // With this kernel default, removing an address also removes the later ones of its subnet.
    let settings = ["all", "cvlan0"].map(|it| format!("net.ipv4.conf.{it}.promote_secondaries=0"));
    assert!(new.command("sysctl").arg("-qw").args(settings).status().unwrap().success());
    controller.ctl("-t acme node update web --address 10.20.0.90");
    db.wait_until_reachable("10.20.0.90");
    db.wait_until_reachable("web.office.internal");
    new.wait_until_reachable(&db_address);
    assert!(!db.pings("10.20.0.80"));
    let shown = new.command("ip").args(["-4", "-br", "addr", "show", "cvlan0"]).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert_eq!(shown.split_whitespace().skip(2).collect::<Vec<_>>(), ["10.20.0.90/24"]);
}

#[test]
fn the_replacement_of_a_disabled_machine_connects_once_the_node_is_enabled_in_soak() {
    let Some(net) = net() else { return };
    let [old, new] = hosts(&net, ["old", "new"]);
    let dir = tempfile::tempdir().unwrap();
    let (controller, first) = Controller::new(&net, dir.path(), 8444);
    let _old = Machine::start(&old, "web", &first);
    wait_until_online(&controller, 1);
    controller.ctl("-t acme node disable web");
    let web = Machine::start(&new, "rebuilt", &token(&controller, "--node web"));
    wait_for("the new machine is refused", || web.cli(&["status"]).contains("node_disabled"));
    controller.ctl("-t acme node enable web");
    // An address replies to its own machine once the tunnel is up.
    new.wait_until_reachable(&controller.address("web"));
}

#[test]
fn an_ephemeral_node_ends_with_leave_and_survives_a_restart_in_soak() {
    let Some(net) = net() else { return };
    let [job, server] = hosts(&net, ["job", "server"]);
    let dir = tempfile::tempdir().unwrap();
    let (controller, permanent) = Controller::new(&net, dir.path(), 8444);
    let ephemeral = token(&controller, "--ephemeral --max-uses 9");
    let mut server = Machine::start_with(&server, "server", &permanent, &LEAVE_ON_EXIT);
    let mut job = Machine::start(&job, "job", &ephemeral);
    wait_until_online(&controller, 2);
    let first = node_id(&controller, "job");
    stop(&mut server);
    stop(&mut job);
    wait_until_online(&controller, 0);

    job.start_ctrl("job", &ephemeral, &LEAVE_ON_EXIT);
    wait_until_online(&controller, 1);
    assert_eq!(node_id(&controller, "job"), first);
    stop(&mut job);
    assert_eq!(controller.ctl("-t acme node list -o name"), "server");

    job.start_ctrl("job", &ephemeral, &[]);
    wait_until_online(&controller, 1);
    let output = job.cli(&["leave", "--yes"]);
    assert!(output.contains("its ephemeral node is removed"), "{output}");
    let output = server.cli(&["leave", "--yes"]);
    assert!(output.contains("cvlanctl node delete server"), "{output}");
    assert_eq!(controller.ctl("-t acme node list -o name"), "server");
}

#[test]
fn an_agent_enrols_again_after_a_timeout_but_not_after_a_deletion_in_soak() {
    let Some(net) = net() else { return };
    let [steady, isolated, revoked] = hosts(&net, ["steady", "isolated", "revoked"]);
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, _) = Controller::new(&net, dir.path(), 8444);
    let ephemeral = token(&controller, "--ephemeral --max-uses 9");
    let _steady = Machine::start(&steady, "steady", &ephemeral);
    let _isolated = Machine::start(&isolated, "isolated", &ephemeral);
    let mut revoked = Machine::start(&revoked, "revoked", &ephemeral);
    wait_until_online(&controller, 3);
    let steady_id = node_id(&controller, "steady");
    controller.ctl("-t acme node delete revoked --yes");
    assert_eq!(exit_code(&mut revoked), Some(4));

    let block = "table inet cut { chain output { type filter hook output priority 0; \
                 tcp dport 8444 tcp flags syn reject; }; }\n";
    filter(&isolated, block);
    controller.process = None;
    controller.start_with(&["--ephemeral-timeout", "1"]);
    let list = || controller.try_ctl("-t acme node list -o name");
    wait_for("only the running node is left", || list().is_ok_and(|names| names == "steady"));
    filter(&isolated, "delete table inet cut\n");
    // Until the new node is online, it can time out again.
    wait_until_online(&controller, 2);
    steady.wait_until_reachable(&controller.address("isolated"));
    assert_eq!(node_id(&controller, "steady"), steady_id);
}
