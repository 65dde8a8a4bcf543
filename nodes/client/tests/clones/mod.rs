//! A machine and its clone, which has a copy of both state directories.

use crate::namespaces::{Netns, tool, wait_for};
use crate::{Controller, Machine, Running, net, wire};
use cvlan_testkit::until_blocking;
use std::process::Stdio;

#[test]
fn clone_drops_its_peers_and_original_stays_reachable_in_soak() {
    let Some(net) = net() else { return };
    let [web, db, twin] = ["web", "db", "twin"].map(|name| Netns::new(name).unwrap());
    for (netns, host) in [(&web, 50), (&db, 60), (&twin, 70)] {
        wire(&net, netns, &format!("192.0.2.{host}/24"));
    }
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let (_web, original) = (Machine::start(&web, "web", &token), Machine::start(&db, "db", &token));
    controller.wait_for_nodes(2);
    let address = controller.address("db");
    web.wait_until_reachable(&address);

    // The daemons pause for the copy, as for the snapshot of a VM.
    let signal = |name: &str| {
        let all = original.daemons.iter().map(|daemon| daemon.0.id().to_string());
        all.for_each(|process| assert!(tool("kill", &[name, &process])));
    };
    let mut clone =
        Machine { netns: &twin, dir: tempfile::tempdir().unwrap(), daemons: Vec::new() };
    let [from, to] = [&original, &clone].map(|it| it.dir.path().to_str().unwrap().to_owned());
    signal("-STOP");
    let is_copied = tool("cp", &["-a", &format!("{from}/ctrl"), &format!("{from}/cvland"), &to]);
    signal("-CONT");
    assert!(is_copied);
    let mut cvland = twin.command(env!("CARGO_BIN_EXE_cvland"));
    cvland.args(["--socket", &format!("{to}/cvland.sock"), "--state-dir", &format!("{to}/cvland")]);
    clone.daemons.push(Running(cvland.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()));
    let has_tunnel = |netns: &Netns| tool("ip", &["-n", &netns.0, "link", "show", "cvlan0"]);
    wait_for("the clone runs the saved configuration", || has_tunnel(&twin));
    clone.start_ctrl("twin", &token, &[]);

    until_blocking("the list shows the fault", || {
        let list = controller.ctl("-t acme node list");
        if list.contains("online, duplicate identity") { Ok(()) } else { Err(list) }
    });
    let is_isolated = |machine: &Machine<'_>| machine.cli(&["status"]).contains("has no peers");
    wait_for("only one of them has peers", || is_isolated(&original) != is_isolated(&clone));
    web.wait_until_reachable(&address);
}
