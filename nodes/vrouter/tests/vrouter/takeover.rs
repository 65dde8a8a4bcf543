//! Gateway failover between two vrouters: the second takes over when the first is killed or paused,
//! and the gateway fails back when the second is drained.
//!
//! ```text
//!   phone 192.0.2.20 ─┐                            ┌─ edge1 192.0.2.10
//!   phone 192.0.2.30 ─┼─ net 192.0.2.1: cvlan-api ─┤
//! machine 192.0.2.40 ─┘                            └─ edge2 192.0.2.11
//! ```

use crate::namespaces::wait_for;
use crate::phones::{
    Controller, Phone, Running, gateway_at, host, machine, net, wait_for_endpoints,
};
use crate::process::wait_for_status;
use crate::{real, real_vpp};
use cvlan_testkit::until_blocking;
use std::ffi::OsString;
use std::path::Path;

#[test]
fn the_second_vrouter_takes_over_in_soak() {
    run_scenario(None);
}

#[test]
fn the_second_vpp_takes_over() {
    if let Some(program) = real::program("the takeover of a gateway on VPP") {
        run_scenario(Some(program));
    }
}

/// Both vrouters use the software data plane, or each has this VPP next to it. VPP then has the
/// address that would be the vrouter's.
fn run_scenario(vpp: Option<OsString>) {
    let Some(net) = net() else { return };
    let edges = if vpp.is_some() { [12, 13] } else { [10, 11] };
    let [edge1, edge2] = edges.map(|n| host(&net, n));
    let [one, other, late] = [20, 30, 40].map(|n| host(&net, n));
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let controller = Controller::start(&net, dir);
    controller.ctl("tenant create acme");
    controller.ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();

    let dirs = ["edge1", "edge2"].map(|name| dir.join(name));
    let hosts = [("192.0.2.10:51820", &edge1), ("192.0.2.11:51820", &edge2)];
    let vpp_start = |n: usize| {
        let (endpoint, netns) = hosts[n];
        let address = endpoint.replace(":51820", "/24");
        vpp.as_ref().map(|program| real_vpp::start(program, netns, &dirs[n], &address))
    };
    if vpp.is_some() {
        hosts.iter().for_each(|(_, netns)| real_vpp::connect(netns, &net));
    }
    let (vpp1, _vpp2) = (vpp_start(0), vpp_start(1));
    let start = |n: usize, args: &[&str]| -> Running {
        let (endpoint, netns) = hosts[n];
        std::fs::create_dir_all(&dirs[n]).unwrap();
        let socket = real_vpp::socket(&dirs[n]);
        let plane = ["--vpp", socket.to_str().unwrap()];
        let args = [args, if vpp.is_some() { &plane } else { &[] }].concat();
        let commands = ["active", "standby"].map(|role| {
            let file = dirs[n].join(role);
            format!("echo $CVLAN_GATEWAY $CVLAN_GATEWAY_NUMBER >>{}", file.to_str().unwrap())
        });
        let [active, standby] = &commands;
        // The first `--on-active` of edge2 fails.
        let active = &format!("{active}; [ {n} = 0 ] || ! mkdir {}/failed", dirs[n].display());
        let args = [&args[..], &["--on-active", active, "--on-standby", standby]].concat();
        gateway_at(endpoint, netns, &dirs[n], &args)
    };
    let read_role = |n: usize, role: &str| std::fs::read_to_string(dirs[n].join(role));
    let join = |n: usize| {
        let printed = controller.ctl(&format!("vrouter add edge{} -o name", n + 1));
        start(n, &["--join-token", printed.trim()])
    };
    let (first, _second) = (join(0), join(1));
    wait_for("both vrouters have joined", || {
        let vrouters = controller.ctl("vrouter list -o json");
        vrouters.matches("\"joined\"").count() == 2
    });
    let gateway = || -> serde_json::Value {
        serde_json::from_str(&controller.ctl("-t acme gateway get --cvlan office -o json")).unwrap()
    };
    controller.ctl("-t acme gateway set --cvlan office edge1 edge2");
    wait_for("the second vrouter has the key", || gateway()["standbyReady"] == true);
    let has_role = |n: usize, active: bool| {
        let is_so = |gateway: &cvlan_vrouter::status::GatewayStatus| {
            gateway.active == active && gateway.connected && gateway.error.is_empty()
        };
        let dir: &Path = &dirs[n];
        runtime.block_on(wait_for_status(dir, |status| status.gateways.iter().any(is_so)));
    };
    has_role(0, true);
    has_role(1, false);

    let phone = |netns, name: &str| {
        let settings = controller.ctl(&format!("-t acme node create {name} --cvlan office"));
        assert!(settings.contains("Endpoint = 192.0.2.10:51820"), "{settings}");
        Phone::start(netns, dir, name, &settings)
    };
    let (a, b) = (phone(&one, "a"), phone(&other, "b"));
    let token = "-t acme token create --cvlan office --expires 24h --max-uses 1 -o name";
    let _machine = machine(&late, dir, &controller.ctl(token));
    let all_reach = || {
        for (from, to) in [(&one, &b), (&other, &a), (&late, &a)] {
            from.wait_until_reachable(&to.address);
        }
    };
    all_reach();
    let lines_are = |n: usize, role: &str, count: usize| {
        until_blocking(&format!("edge{} has run --on-{role} {count} times", n + 1), || {
            let lines = read_role(n, role).unwrap_or_default();
            // A standby that stalls under load returns, which repeats `--on-active`.
            let count = if role == "active" { count.max(lines.lines().count()) } else { count };
            if lines == "acme/office 0\n".repeat(count) { Ok(()) } else { Err(lines) }
        });
    };
    lines_are(0, "active", 1);
    assert!(read_role(1, "active").is_err());
    wait_for_endpoints(&dirs[1], 3);
    // From here on only a vrouter can initiate a session. By itself a phone would do so after 15 s.
    for netns in [&one, &other, &late] {
        netns.block_handshake_initiations();
    }

    drop((first, vpp1));
    all_reach();
    assert_eq!(gateway()["active"], "edge2");
    lines_are(1, "active", 2);

    // The first vrouter returns as the standby.
    let _vpp1 = vpp_start(0);
    assert!(read_role(0, "standby").is_err());
    let first = start(0, &[]);
    has_role(0, false);
    lines_are(0, "standby", 1);
    lines_are(1, "active", 3);
    all_reach();
    assert_eq!(gateway()["active"], "edge2");

    controller.ctl("vrouter drain edge2");
    wait_for("the gateway has failed back", || gateway()["active"] == "edge1");
    has_role(1, false);
    lines_are(0, "active", 2);
    all_reach();

    // A vrouter that was paused briefly continues as the active one, and peers roam to it.
    controller.ctl("vrouter drain edge2 --off");
    first.signal("-STOP");
    // VPP keeps forwarding in the meantime.
    wait_for("the other one has taken over", || gateway()["active"] == "edge2");
    lines_are(1, "active", 4);
    all_reach();
    first.signal("-CONT");
    has_role(0, false);
    lines_are(0, "standby", 2);
    all_reach();
    assert_eq!(gateway()["active"], "edge2");
    drop(first);
    assert!(one.first_ping_succeeds(&b.address));
}
