//! Tests the `route` commands: subnet routers and exit nodes.

use crate::common::{Controller, Shell, cells, without_seen};
use cvlan_testkit::Machine;

#[test]
fn subnet_routes_and_exit_nodes_are_managed() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    let token = shell.run("token create --expires 1h --max-uses 2 -o name").ok().out;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for name in ["nas", "nas-2"] {
        let machine = Machine::new(name);
        runtime.block_on(machine.register(&controller.member, token.trim()));
    }
    shell.run("node create tv").ok();

    let table = cells(&shell.run("route add 192.168.1.0/24 --via nas").ok().out);
    assert_eq!(table[0], ["PREFIX", "CVLAN", "VIA", "STATE", "MASQUERADE", "DESCRIPTION"]);
    assert_eq!(table[1][..5], ["192.168.1.0/24", "office", "nas", "offline", "true"]);
    shell.run("route add 192.168.1.0/24 --via nas-2 --masquerade=false").ok();
    let table = cells(&shell.run("route list --cvlan office --sort created").ok().out);
    assert_eq!((table[1][3].as_str(), table[2][3].as_str()), ("offline", "standby, offline"));

    shell.run("route add 192.168.1.9/24 --via nas").fails(1, "did you mean 192.168.1.0/24?");
    shell.run("route add 192.168.2.0/24 --via tv").fails(1, "plain WireGuard device");
    shell.run("route add 192.168.2.0/24 --via gateway").fails(1, "cvlanctl gateway set");
    // An exit node: other machines do not use it automatically.
    let table = cells(&shell.run("route add 0.0.0.0/0 --via nas").ok().out);
    assert_eq!(table[1][..4], ["0.0.0.0/0", "office", "nas", "offline"]);
    shell.run("route delete 0.0.0.0/0 --yes").ok();
    shell.run("route get 192.168.1.0/24").fails(1, "--via NODE");
    shell.run("route delete 192.168.1.0/24 --via tv --yes").fails(1, "cvlanctl route list");

    // A full-mesh WireGuard file lists the subnet only under its router.
    let settings = shell.run("node config tv").ok().out;
    assert_eq!(settings.matches("192.168.1.0/24").count(), 1, "{settings}");
    assert!(settings.contains("AllowedIPs = 10.20.0.2/32, 192.168.1.0/24\n"), "{settings}");

    shell.run("route update 192.168.1.0/24 --via nas --description lab --inbound").ok();
    let open = shell.run("route list --columns via,inbound --no-headers").ok().out;
    assert_eq!(cells(&open), [["nas", "true"], ["nas-2", "false"]]);
    shell.run("route delete 192.168.1.0/24 --via nas-2 --yes").ok();
    shell.run("route update 192.168.1.0/24 --new-via nas-2 --masquerade=false").ok();
    let sheet = shell.run("route get 192.168.1.0/24").ok().out;
    assert!(sheet.contains("via          nas-2\n") && sheet.contains("lab"), "{sheet}");
    let history = shell.run("history route 192.168.1.0/24 --columns what --no-headers").ok().out;
    for line in [
        "route 192.168.1.0/24 via nas added to office",
        "route 192.168.1.0/24 via nas allows inbound connections, described as \"lab\"",
        "route 192.168.1.0/24 via nas moved to nas-2, keeps source addresses",
    ] {
        assert!(history.contains(line), "{line} is not in: {history}");
    }
    let output = shell.run("route delete 192.168.1.0/24 --yes").ok().err;
    assert_eq!(output, "deleted the route to 192.168.1.0/24 via nas-2\n");

    // A device keeps its exit node until that machine is deleted.
    shell.run("route add 0.0.0.0/0 --via nas").ok();
    shell.run("node update tv --exit nas-2").fails(1, "(node_no_exit)");
    assert!(shell.run("node update tv --exit nas").ok().err.contains("tv needs a new file"));
    let settings = shell.run("node config tv").ok().out;
    assert!(settings.contains("AllowedIPs = 10.20.0.2/32, 0.0.0.0/0\n"), "{settings}");
    let output = shell.run("node delete nas --yes").ok().err;
    assert!(output.contains("lose their exit node: tv."), "{output}");
    assert!(output.ends_with("deleted node nas, with the route to 0.0.0.0/0\n"), "{output}");
    shell.run("node config tv").fails(2, "the exit node of tv has been deleted");
}

#[test]
fn a_route_names_the_rules_that_it_widens_and_the_files_that_need_it() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office").ok();
    let token = shell.run("token create --expires 1h --max-uses 2 --tag wiki -o name").ok().out;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for name in ["wiki", "wiki-2"] {
        runtime.block_on(Machine::new(name).register(&controller.member, token.trim()));
    }
    for tag in ["sales", "guest"] {
        shell.run(&format!("node create tv-{tag} --tag {tag}")).ok();
    }
    // A new peer outdates the files too.
    for name in ["tv-sales", "tv-guest"] {
        shell.run(&format!("node config {name} --mark-current")).ok();
    }
    shell.run("policy allow tag:sales tag:wiki tcp/443 --name web --yes").ok();
    shell.run("policy delete within-cvlan --yes").ok();

    let added = shell.run("route add 192.168.8.0/24 --via wiki").ok().err;
    assert!(added.contains("widens rule web from wiki to 192.168.8.0/24"), "{added}");
    assert!(added.contains("outdated WireGuard file: tv-sales\n"), "{added}");
    let standby = shell.run("route add 192.168.8.0/24 --via wiki-2").ok().err;
    assert!(!standby.contains("widens"), "{standby}");

    for via in ["wiki", "wiki-2"] {
        shell.run(&format!("route delete 192.168.8.0/24 --via {via} --yes")).ok();
    }
    shell.run("policy separate-routers --yes").ok();
    let separate = shell.run("route add 192.168.8.0/24 --via wiki").ok().err;
    assert!(!separate.contains("widens") && !separate.contains("outdated"), "{separate}");

    shell.run("cvlan update office --device-ranges 0.0.0.0/0").fails(1, "exit node");
    shell.run("cvlan update office --device-ranges 172.16.0.0/12,10.0.0.0/8").ok();
    let export = shell.run("export").ok().out;
    assert!(
        export.contains(r#"# cvlanctl: {deviceRanges: ["10.0.0.0/8", "172.16.0.0/12"]}"#),
        "{export}"
    );
    shell.run("cvlan update office --device-ranges none").ok();
    shell.with_stdin(&["apply", "-", "--yes"], &export).ok();
    assert_eq!(without_seen(&shell.run("export").ok().out), without_seen(&export));
}
